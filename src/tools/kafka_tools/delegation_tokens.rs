//! `kafka-delegation-tokens`: creates, renews, expires and describes delegation tokens.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dohle_client::{Client, To};
use dohle_command::terminal::{print_text, println_line};
use dohle_protocol::messages::create_delegation_token_request::CreatableRenewers;
use dohle_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use dohle_protocol::messages::{
    CreateDelegationTokenRequest, DescribeDelegationTokenRequest, ExpireDelegationTokenRequest,
    RenewDelegationTokenRequest, StrBytes,
};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, check_response, client, joined, run_async};

const OWNER: &str = "owner-principal";
const RENEWER: &str = "renewer-principal";
const LIFETIME: &str = "max-life-time-period";
const RENEW_PERIOD: &str = "renew-time-period";
const EXPIRY_PERIOD: &str = "expiry-time-period";
const HMAC: &str = "hmac";

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("create", Arity::Nothing),
    ("renew", Arity::Nothing),
    ("expire", Arity::Nothing),
    ("describe", Arity::Nothing),
    (OWNER, Arity::Value),
    (RENEWER, Arity::Value),
    (LIFETIME, Arity::Value),
    (RENEW_PERIOD, Arity::Value),
    (EXPIRY_PERIOD, Arity::Value),
    (HMAC, Arity::Value),
];

/// The type and the name, as in `User:alice`.
type Principal = (StrBytes, StrBytes);

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let action = args.action(&["create", "renew", "expire", "describe"])?;
    args.needs(&["bootstrap-server", "command-config"])?;
    args.once(&[HMAC, LIFETIME, RENEW_PERIOD, EXPIRY_PERIOD])?;
    args.check_exclusive("create", &[HMAC, RENEW_PERIOD, EXPIRY_PERIOD])?;
    args.check_exclusive("renew", &[RENEWER, LIFETIME, EXPIRY_PERIOD, OWNER])?;
    args.check_exclusive("expire", &[LIFETIME, RENEW_PERIOD, OWNER])?;
    args.check_exclusive("describe", &[RENEW_PERIOD, LIFETIME, HMAC, EXPIRY_PERIOD])?;
    let client = client(args)?;
    run_async(async {
        match action {
            "create" => create(&client, args).await,
            "renew" => renew(&client, args).await,
            "expire" => expire(&client, args).await,
            _ => describe(&client, args).await,
        }
    })
}

fn principals(args: &ToolArgs, option: &str) -> Result<Vec<Principal>, ToolExit> {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    let principals =
        args.all(option)
            .iter()
            .map(|principal| match principal.trim().split_once(':') {
                Some((kind, name)) => Ok((text(kind), text(name))),
                None => Err(ToolExit::failed(format!(
                    "expected a string in format principalType:principalName but got {principal}"
                ))),
            });
    principals.collect()
}

fn principal(kind: &str, name: &str) -> String {
    format!("{kind}:{name}")
}

fn principal_list(principals: &[Principal]) -> String {
    let names = principals.iter().map(|(kind, name)| principal(kind, name));
    format!("[{}]", joined(names, ", "))
}

fn period_ms(args: &ToolArgs, option: &str) -> Result<i64, ToolExit> {
    args.needs(&[option])?;
    Ok(args.number(option)?.unwrap_or(-1))
}

/// Returns the HMAC argument both as typed and as decoded bytes.
fn hmac(args: &ToolArgs) -> Result<(&str, Bytes), ToolExit> {
    args.needs(&[HMAC])?;
    let text = args.text(HMAC).unwrap_or_default();
    match STANDARD.decode(text) {
        Ok(bytes) => Ok((text, Bytes::from(bytes))),
        Err(_) => Err(ToolExit::failed("the value of --hmac is not valid Base64")),
    }
}

/// Local time, to the minute.
fn date(ms: i64) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) => {
            let time = time.to_zoned_datetime(TimeZone::system());
            time.strftime("%Y-%m-%dT%H:%M").to_string()
        }
        Err(_) => ms.to_string(),
    }
}

fn print_row(cells: [&str; 8]) {
    let [id, hmac, owner, requester, renewers, issued, expiry, max] = cells;
    println_line(&format!(
        "\n{id:15} {hmac:30} {owner:15} {requester:15} {renewers:25} {issued:15} {expiry:15} {max:15}"
    ));
}

fn print_header() {
    print_row([
        "TOKENID",
        "HMAC",
        "OWNER",
        "REQUESTER",
        "RENEWERS",
        "ISSUEDATE",
        "EXPIRYDATE",
        "MAXDATE",
    ]);
}

async fn create(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let lifetime_ms = period_ms(args, LIFETIME)?;
    let renewers = principals(args, RENEWER)?;
    let listed = principal_list(&renewers);
    println_line(&format!(
        "Calling create token operation with renewers :{listed} , max-life-time-period :{lifetime_ms}"
    ));
    let renewers = renewers.into_iter().map(|(kind, name)| {
        CreatableRenewers::default()
            .with_principal_type(kind)
            .with_principal_name(name)
    });
    let mut request = CreateDelegationTokenRequest::default()
        .with_renewers(renewers.collect())
        .with_max_lifetime_ms(lifetime_ms);
    if let Some((kind, name)) = principals(args, OWNER)?.into_iter().next() {
        request.owner_principal_type = Some(kind);
        request.owner_principal_name = Some(name);
    }
    let token = client.call(To::Any, &request).await?;
    check_response(token.error_code, None)?;
    let id = token.token_id.as_str();
    println_line(&format!("Created delegation token with tokenId : {id}"));
    print_header();
    print_row([
        id,
        &STANDARD.encode(&token.hmac),
        &principal(&token.principal_type, &token.principal_name),
        &principal(
            &token.token_requester_principal_type,
            &token.token_requester_principal_name,
        ),
        &listed,
        &date(token.issue_timestamp_ms),
        &date(token.expiry_timestamp_ms),
        &date(token.max_timestamp_ms),
    ]);
    Ok(())
}

async fn renew(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let (text, hmac) = hmac(args)?;
    let period_ms = period_ms(args, RENEW_PERIOD)?;
    println_line(&format!(
        "Calling renew token operation with hmac :{text} , renew-time-period :{period_ms}"
    ));
    let request = RenewDelegationTokenRequest::default()
        .with_hmac(hmac)
        .with_renew_period_ms(period_ms);
    let response = client.call(To::Any, &request).await?;
    check_response(response.error_code, None)?;
    let expiry = date(response.expiry_timestamp_ms);
    print_text(&format!(
        "Completed renew operation. New expiry date : {expiry}"
    ));
    Ok(())
}

async fn expire(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let (text, hmac) = hmac(args)?;
    let period_ms = period_ms(args, EXPIRY_PERIOD)?;
    println_line(&format!(
        "Calling expire token operation with hmac :{text} , expire-time-period :{period_ms}"
    ));
    let request = ExpireDelegationTokenRequest::default()
        .with_hmac(hmac)
        .with_expiry_time_period_ms(period_ms);
    let response = client.call(To::Any, &request).await?;
    check_response(response.error_code, None)?;
    let expiry = date(response.expiry_timestamp_ms);
    print_text(&format!(
        "Completed expire operation. New expiry date : {expiry}"
    ));
    Ok(())
}

async fn describe(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let owners = principals(args, OWNER)?;
    match owners.is_empty() {
        true => println_line("Calling describe token operation for current user."),
        false => println_line(&format!(
            "Calling describe token operation for owners: {}",
            principal_list(&owners)
        )),
    }
    let owners = owners.into_iter().map(|(kind, name)| {
        DescribeDelegationTokenOwner::default()
            .with_principal_type(kind)
            .with_principal_name(name)
    });
    let owners: Vec<DescribeDelegationTokenOwner> = owners.collect();
    // An empty list would select no tokens.
    let owners = (!owners.is_empty()).then_some(owners);
    let request = DescribeDelegationTokenRequest::default().with_owners(owners);
    let response = client.call(To::Any, &request).await?;
    check_response(response.error_code, None)?;
    let count = response.tokens.len();
    print_text(&format!("Total number of tokens : {count}"));
    print_header();
    for token in &response.tokens {
        let renewers = token.renewers.iter();
        let renewers = renewers.map(|renewer| {
            (
                renewer.principal_type.clone(),
                renewer.principal_name.clone(),
            )
        });
        let renewers: Vec<Principal> = renewers.collect();
        print_row([
            token.token_id.as_str(),
            &STANDARD.encode(&token.hmac),
            &principal(&token.principal_type, &token.principal_name),
            &principal(
                &token.token_requester_principal_type,
                &token.token_requester_principal_name,
            ),
            &principal_list(&renewers),
            &date(token.issue_timestamp),
            &date(token.expiry_timestamp),
            &date(token.max_timestamp),
        ]);
    }
    Ok(())
}
