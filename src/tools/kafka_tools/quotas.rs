//! The part of `kafka-configs` that handles quotas for users, clients and IP addresses, and SCRAM credentials.

use std::collections::BTreeMap;

use dohle_base::cold::CollectMap;
use dohle_client::{Client, Refusal, To};
use dohle_command::admin::quotas::alter_quotas;
use dohle_command::admin::users::{self, credential, credentials};
use dohle_command::terminal::println_line;
use dohle_command::terminal::secrets::HIDDEN;
use dohle_protocol::messages::alter_client_quotas_request::OpData;
use dohle_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use dohle_protocol::messages::describe_client_quotas_request::ComponentData;
use dohle_protocol::messages::describe_client_quotas_response::EntityData;
use dohle_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeClientQuotasRequest, text,
};
use dohle_security::quota::QuotaKey;
use dohle_security::scram::{MIN_ITERATIONS, ScramMechanism};

use super::configs::{Change, Entities};
use super::{ToolExit, java, joined};

/// Each entity type's name on the command line, in requests and in output.
const KINDS: [(&str, &str, &str); 3] = [
    ("users", "user", "user-principal"),
    ("clients", "client-id", "client-id"),
    ("ips", "ip", "ip"),
];

const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

fn kind_in_requests(kind: &str) -> &'static str {
    let found = KINDS.iter().find(|(known, ..)| *known == kind);
    found.map_or("", |(_, kind, _)| kind)
}

/// An entity's quotas by their names.
type Quotas = BTreeMap<String, f64>;

/// The quotas of the entities that have exactly these components.
async fn quotas(
    client: &Client,
    entities: &Entities,
) -> Result<Vec<(Vec<EntityData>, Quotas)>, ToolExit> {
    let names = entities
        .names
        .iter()
        .map(Some)
        .chain(std::iter::repeat(None));
    let components = entities.kinds.iter().zip(names).map(|(kind, name)| {
        let component = ComponentData::default().with_entity_type(text(kind_in_requests(kind)));
        match name.map(String::as_str) {
            None => component.with_match_type(ANY).with_match(None),
            Some("") => component.with_match_type(DEFAULT).with_match(None),
            Some(name) => component
                .with_match_type(EXACT)
                .with_match(Some(text(name))),
        }
    });
    let request = DescribeClientQuotasRequest::default()
        .with_components(components.collect())
        .with_strict(true);
    let response = client.call(To::Any, &request).await?;
    if let Some(refusal) = Refusal::of(response.error_code, response.error_message.as_deref()) {
        return Err(refusal.about("the quotas").into());
    }
    let entries = response.entries.unwrap_or_default().into_iter();
    let entries = entries.map(|entry| {
        let values = entry.values.iter();
        let values = values.map(|value| (value.key.to_string(), value.value));
        (entry.entity, values.collect_map())
    });
    Ok(entries.collect())
}

fn shown(entity: &[EntityData], quotas: &Quotas) -> String {
    let parts = KINDS.iter().filter_map(|(_, kind, word)| {
        let part = entity
            .iter()
            .find(|part| part.entity_type.as_str() == *kind)?;
        Some(match &part.entity_name {
            Some(name) => format!("{word} '{}'", name.as_str()),
            None => format!("the default {word}"),
        })
    });
    let values = quotas.iter();
    let values = values.map(|(key, value)| format!("{key}={}", java::number(*value)));
    let (parts, values) = (joined(parts, ", "), joined(values, ", "));
    format!("Quota configs for {parts} are {values}")
}

pub async fn describe(client: &Client, entities: &Entities) -> Result<(), ToolExit> {
    for (entity, quotas) in quotas(client, entities).await? {
        println_line(&shown(&entity, &quotas));
    }
    if entities.kinds != ["users"] || entities.names.iter().any(String::is_empty) {
        return Ok(());
    }
    let user = entities.names.first().map(String::as_str);
    let mut by_user: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (user, mechanism, iterations) in credentials(client, user).await? {
        let of_user = by_user.entry(user).or_default();
        of_user.push(format!("{}=iterations={iterations}", mechanism.name()));
    }
    for (user, configs) in by_user {
        let configs = configs.join(", ");
        println_line(&format!(
            "SCRAM credential configs for user-principal '{user}' are {configs}"
        ));
    }
    Ok(())
}

fn is_scram(key: &str) -> bool {
    ScramMechanism::named(key).is_some()
}

fn is_ip_quota_key(key: &str) -> bool {
    QuotaKey::named(key).is_some_and(QuotaKey::is_of_ips)
}

fn is_client_quota_key(key: &str) -> bool {
    QuotaKey::named(key).is_some_and(|key| !key.is_of_ips())
}

/// Rejects configs that the entity type does not support, and changes that mix quotas with passwords.
fn check(entities: &Entities, change: &Change) -> Result<(), ToolExit> {
    let added: Vec<&String> = change.added.keys().collect();
    let deleted: Vec<&String> = change.deleted.iter().collect();
    let is_user = entities.kinds == ["users"];
    let of_ip = entities.kinds == ["ips"];
    let fits = |key: &str| match (of_ip, is_user) {
        (true, _) => is_ip_quota_key(key),
        (_, true) => is_client_quota_key(key) || is_scram(key),
        _ => is_client_quota_key(key),
    };
    for (keys, done, kind_of_set) in [(&added, "added", "Set"), (&deleted, "deleted", "List")] {
        let odd: Vec<&&String> = keys.iter().filter(|key| !fits(key)).collect();
        if odd.is_empty() {
            continue;
        }
        let odd = match of_ip {
            true => joined(odd, ","),
            false => format!("{kind_of_set}({})", joined(odd, ", ")),
        };
        let what = match (of_ip, is_user) {
            (true, _) => "connection quota configs can be added for 'ips'".to_owned(),
            (_, true) => format!("quota and SCRAM credential configs can be {done} for 'users'"),
            _ => format!("quota configs can be {done} for 'clients'"),
        };
        return Err(ToolExit::failed(format!(
            "Only {what} using --bootstrap-server. Unexpected config names: {odd}"
        )));
    }
    let all = || added.iter().chain(&deleted);
    if !all().any(|key| is_scram(key)) {
        return Ok(());
    }
    let message = match () {
        () if entities.names.iter().any(String::is_empty) => {
            "The use of --entity-default or --user-defaults is not allowed with User SCRAM Credentials using --bootstrap-server."
        }
        () if all().any(|key| is_client_quota_key(key)) => {
            "Cannot alter both quota and SCRAM credential configs simultaneously for 'users' using --bootstrap-server."
        }
        () => return Ok(()),
    };
    Err(ToolExit::failed(message))
}

pub async fn alter(client: &Client, entities: &Entities, change: &Change) -> Result<(), ToolExit> {
    check(entities, change)?;
    let changes_scram = change
        .added
        .keys()
        .chain(&change.deleted)
        .any(|key| is_scram(key));
    if changes_scram {
        let user = entities.names.first().map_or("", String::as_str);
        return alter_scram(client, user, change).await;
    }
    let before = quotas(client, entities).await?.into_iter().next();
    let before = before.map_or(Quotas::new(), |(_, quotas)| quotas);
    let missing: Vec<&String> = change
        .deleted
        .iter()
        .filter(|key| !before.contains_key(*key))
        .collect();
    if !missing.is_empty() {
        let missing = joined(missing, ",");
        return Err(ToolExit::failed(format!("Invalid config(s): {missing}")));
    }
    let set = change.added.iter().map(|(key, value)| {
        let number = value.parse();
        let number = number.map_err(|_| {
            ToolExit::failed(format!(
                "Cannot parse quota configuration value for {key}: {value}"
            ))
        });
        let op = OpData::default().with_key(text(key));
        Ok::<_, ToolExit>(op.with_value(number?))
    });
    let mut ops: Vec<OpData> = set.collect::<Result<_, _>>()?;
    ops.extend(change.deleted.iter().map(|key| {
        let op = OpData::default().with_key(text(key));
        op.with_remove(true)
    }));
    let parts = entities.kinds.iter().zip(&entities.names);
    let parts = parts.map(|(kind, name)| {
        let name = Some(name.as_str()).filter(|name| !name.is_empty());
        (kind_in_requests(kind), name)
    });
    Ok(alter_quotas(client, &parts.collect::<Vec<_>>(), ops).await?)
}

/// Parses `iterations=8192,password=…`.
fn parse_credential(name: &str, value: &str) -> Result<(i32, String), ToolExit> {
    let invalid = || ToolExit::failed(format!("Invalid credential property {name}={HIDDEN}"));
    let (iterations, rest) = match value.strip_prefix("iterations=") {
        Some(rest) => rest.split_once(',').ok_or_else(invalid)?,
        None => ("-1", value),
    };
    let password = rest.strip_prefix("password=").ok_or_else(invalid)?;
    let iterations = match iterations.parse().map_err(|_| invalid())? {
        -1 => MIN_ITERATIONS,
        iterations => iterations,
    };
    match iterations < MIN_ITERATIONS {
        true => Err(ToolExit::failed(format!(
            "Iterations {iterations} is less than the minimum {MIN_ITERATIONS} required for {name}"
        ))),
        false => Ok((iterations, password.to_owned())),
    }
}

async fn alter_scram(client: &Client, user: &str, change: &Change) -> Result<(), ToolExit> {
    let mut request = AlterUserScramCredentialsRequest::default();
    for (name, value) in &change.added {
        if let Some(mechanism) = ScramMechanism::named(name) {
            let (iterations, password) = parse_credential(name, value)?;
            let credential = credential(user, mechanism, iterations, &password);
            request.upsertions.push(credential);
        }
    }
    let deleted = change.deleted.iter();
    request.deletions = deleted
        .filter_map(|name| ScramMechanism::named(name))
        .map(|mechanism| {
            let deletion = ScramCredentialDeletion::default().with_name(text(user));
            deletion.with_mechanism(mechanism.code())
        })
        .collect();
    Ok(users::alter(client, &request).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_by_kafka() {
        let parse = |value| parse_credential("SCRAM-SHA-256", value).map_err(|ended| ended.message);
        let pair = |iterations, password: &str| Ok((iterations, password.to_owned()));
        assert_eq!(parse("iterations=8192,password=a,b"), pair(8192, "a,b"));
        assert_eq!(parse("password=a"), pair(4096, "a"));
        assert!(
            parse("iterations=1,password=a")
                .unwrap_err()
                .contains("less than")
        );
        assert!(
            parse("secret=a")
                .unwrap_err()
                .contains("Invalid credential")
        );
    }

    #[test]
    fn an_entity_takes_what_it_has() {
        let entities = |kinds: &[&str], name: &str| Entities {
            kinds: kinds.iter().map(|kind| (*kind).to_owned()).collect(),
            names: vec![name.to_owned(); kinds.len()],
        };
        type Words = &'static [&'static str];
        let table: [(Words, &str, Words, Option<&str>); 8] = [
            (&["users"], "a", &["producer_byte_rate"], None),
            (&["users"], "a", &["SCRAM-SHA-256"], None),
            (&["ips"], "a", &["connection_creation_rate"], None),
            (&["users"], "a", &["retention.ms"], Some("quota and SCRAM")),
            (
                &["clients"],
                "a",
                &["SCRAM-SHA-256"],
                Some("Only quota configs"),
            ),
            (
                &["ips"],
                "a",
                &["producer_byte_rate"],
                Some("connection quota"),
            ),
            (&["users"], "", &["SCRAM-SHA-256"], Some("is not allowed")),
            (
                &["users"],
                "a",
                &["SCRAM-SHA-256", "producer_byte_rate"],
                Some("both quota"),
            ),
        ];
        for (kinds, name, keys, expected) in table {
            let added = keys.iter().map(|key| ((*key).to_owned(), String::new()));
            let change = Change {
                added: added.collect(),
                deleted: Vec::new(),
            };
            let rendered = check(&entities(kinds, name), &change).map_err(|ended| ended.message);
            match expected {
                None => assert_eq!(rendered, Ok(()), "{keys:?}"),
                Some(part) => assert!(rendered.unwrap_err().contains(part), "{keys:?}"),
            }
        }
    }
}
