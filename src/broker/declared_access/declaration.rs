//! Parses and validates the options that declare users, ACLs and quotas. An error never contains a password.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::plan::alter_quota;
use crate::access_syntax::{Operations, Pattern, Principal, parse_quota_name};
use crate::import::access::rejection;
use dohle_base::config::Valid::Any;
use dohle_base::config::service_options::{Violation, require};
use dohle_base::config::{AuthorizerClass, BrokerConfig, Password, Unit, without_unit};
use dohle_security::acl::{Acl, PatternType, Permission, WILDCARD};
use dohle_security::quota::{EntityName, Limit, QuotaEntity, QuotaKey};

pub(super) const USERS: &str = "declared.users";
pub(super) const ACLS: &str = "declared.acls";
pub(super) const QUOTAS: &str = "declared.quotas";
/// Keeps the record of managed entries well below `ensemble.request.max.bytes`.
const MAX_ENTRIES: usize = 5000;

dohle_base::service_options! {
    /// The unparsed declarations.
    struct OPTIONS as DeclaredOptions {
        after "create.topics" {
            declared_users: Option<Password> = "declared.users" "" Any, None, ReadOnly, "Comma-separated SCRAM users, as NAME=PASSWORD. The active controller creates and updates them, and deletes a user who is removed from the list. The value none is the empty list. If unset, no user is changed.";
            declared_acls: Option<String> = "declared.acls" "" Any, None, ReadOnly, "ACLs, separated by semicolons or line breaks, such as: allow User:alice read,write topic/orders. The active controller creates them, and deletes an ACL that is removed from the list. The value none is the empty list. If unset, no ACL is changed.";
            declared_quotas: Option<String> = "declared.quotas" "" Any, None, ReadOnly, "Client quotas, separated by semicolons or line breaks, such as: user=alice produce=10MiB. The active controller sets them, and deletes a quota that is removed from the list. The value none is the empty list. If unset, no quota is changed.";
        }
    }
    requires check;
}

pub(super) type QuotaId = (QuotaEntity, QuotaKey);

/// A field is `None` if its option is unset.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Declaration {
    /// Passwords by user name.
    pub(super) users: Option<BTreeMap<String, String>>,
    pub(super) acls: Option<BTreeSet<Acl>>,
    pub(super) quotas: Option<BTreeMap<QuotaId, Limit>>,
}

impl Declaration {
    pub(super) fn of(config: &BrokerConfig) -> Result<Self, Violation> {
        let options = DeclaredOptions::of(config);
        Ok(Self {
            users: parse(
                USERS,
                options.declared_users.as_ref().map(Password::text),
                users,
            )?,
            acls: parse(ACLS, options.declared_acls.as_deref(), acls)?,
            quotas: parse(QUOTAS, options.declared_quotas.as_deref(), quotas)?,
        })
    }
}

pub(crate) fn declares_users(config: &BrokerConfig) -> bool {
    let users = Declaration::of(config).unwrap_or_default().users;
    users.is_some_and(|users| !users.is_empty())
}

fn check(config: &BrokerConfig) -> Result<(), Violation> {
    let acls = Declaration::of(config)?.acls.unwrap_or_default();
    require(
        acls.is_empty() || config.authorizer_class_name == AuthorizerClass::Standard,
        "authorizer.class.name",
        "must be set when declared.acls is set, because ACLs have no effect without it",
    )
}

fn parse<T: Default>(
    option: &'static str,
    text: Option<&str>,
    parser: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, Violation> {
    match text.unwrap_or_default().trim() {
        "" => Ok(None),
        "none" => Ok(Some(T::default())),
        text => match parser(text) {
            Ok(parsed) => Ok(Some(parsed)),
            Err(reason) => require(false, option, &reason).map(|()| None),
        },
    }
}

/// A list of only separators is probably the result of undefined variables, and must not delete anything.
fn check_count(count: usize) -> Result<(), String> {
    match count {
        0 => Err("has no entries; to delete all declared entries, use the value none".to_owned()),
        1..=MAX_ENTRIES => Ok(()),
        _ => Err(format!(
            "has {count} entries, but the limit is {MAX_ENTRIES}"
        )),
    }
}

fn users(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut users = BTreeMap::new();
    let entries = text.split([',', ';', '\n']).map(str::trim);
    for (number, entry) in (1..).zip(entries.filter(|entry| !entry.is_empty())) {
        let (name, password) = entry.split_once('=').unwrap_or_default();
        if name.is_empty() || password.is_empty() || entry.contains(' ') {
            return Err(format!(
                "entry {number} must have the form NAME=PASSWORD, without commas, semicolons or spaces"
            ));
        }
        if users.insert(name.to_owned(), password.to_owned()).is_some() {
            return Err(format!("entry {number} repeats a user name"));
        }
    }
    check_count(users.len()).map(|()| users)
}

/// Splits a list into entries of words. Double quotes protect spaces and separators. A TOML array arrives joined by commas, so a comma also ends
/// an entry if `starts_entry` accepts the text after it.
fn entries(text: &str, starts_entry: fn(&str) -> bool) -> Result<Vec<Vec<String>>, String> {
    let (mut entries, mut words, mut word) = (Vec::new(), Vec::new(), String::new());
    let text = format!("{text}\n");
    let (mut rest, mut is_quoted) = (text.chars(), false);
    while let Some(next) = rest.next() {
        let ends_entry =
            matches!(next, ';' | '\n') || (next == ',' && starts_entry(rest.as_str().trim_start()));
        if next == '"' {
            is_quoted = !is_quoted;
        } else if is_quoted || !(ends_entry || next.is_whitespace()) {
            word.push(next);
        } else {
            if !word.is_empty() {
                words.push(std::mem::take(&mut word));
            }
            if ends_entry && !words.is_empty() {
                entries.push(std::mem::take(&mut words));
            }
        }
    }
    match is_quoted {
        true => Err("a closing double quote is missing".to_owned()),
        false => Ok(entries),
    }
}

fn acls(text: &str) -> Result<BTreeSet<Acl>, String> {
    let mut acls = BTreeSet::new();
    for words in entries(text, |rest| {
        rest.starts_with("allow ") || rest.starts_with("deny ")
    })? {
        acls.extend(
            acl_entry(&words).map_err(|reason| format!("`{}`: {reason}", words.join(" ")))?,
        );
    }
    check_count(acls.len()).map(|()| acls)
}

fn acl_entry(words: &[String]) -> Result<Vec<Acl>, String> {
    const FORM: &str = "expected allow|deny PRINCIPAL OPERATIONS RESOURCE [host=ADDRESS]";
    let ([permission, principal, operations, resource], rest) =
        words.split_first_chunk().ok_or(FORM)?;
    let permission = match permission.as_str() {
        "allow" => Permission::Allow,
        "deny" => Permission::Deny,
        _ => return Err(FORM.to_owned()),
    };
    let host = match rest {
        [] => WILDCARD,
        [host] => host.strip_prefix("host=").ok_or(FORM)?,
        _ => return Err(FORM.to_owned()),
    };
    if host != WILDCARD && !is_address_range(host) {
        return Err("the host must be an IP address or a CIDR range".to_owned());
    }
    let (principal, resource): (Principal, Pattern) = (principal.parse()?, resource.parse()?);
    let acl = |operation| Acl {
        resource: resource.kind,
        pattern: match resource.is_prefix {
            true => PatternType::Prefixed,
            false => PatternType::Literal,
        },
        name: resource.name.clone(),
        principal: principal.0.clone(),
        host: host.to_owned(),
        operation,
        permission,
    };
    Ok(operations
        .parse::<Operations>()?
        .0
        .into_iter()
        .map(acl)
        .collect())
}

fn is_address_range(text: &str) -> bool {
    let (address, bits) = text.split_once('/').unwrap_or((text, "0"));
    matches!(
        (address.parse(), bits.parse::<u8>()),
        (Ok(IpAddr::V4(_)), Ok(..=32)) | (Ok(IpAddr::V6(_)), Ok(..=128))
    )
}

fn quotas(text: &str) -> Result<BTreeMap<QuotaId, Limit>, String> {
    let mut quotas = BTreeMap::new();
    for words in entries(text, |_| true)? {
        add_quota_entry(&words, &mut quotas)
            .map_err(|reason| format!("`{}`: {reason}", words.join(" ")))?;
    }
    check_count(quotas.len()).map(|()| quotas)
}

fn add_quota_entry(words: &[String], quotas: &mut BTreeMap<QuotaId, Limit>) -> Result<(), String> {
    const FORM: &str = "expected user=NAME, client=ID or ip=ADDRESS, followed by QUOTA=VALUE";
    let (mut entity, mut limits) = (QuotaEntity::default(), Vec::new());
    for word in words {
        let (name, value) = word.split_once('=').ok_or(FORM)?;
        let part = match name {
            "user" => &mut entity.user,
            "client" => &mut entity.client_id,
            "ip" => &mut entity.ip,
            _ => {
                let key = QuotaKey::named(parse_quota_name(name)?).ok_or(FORM)?;
                limits.push((key, limit(key, value)?));
                continue;
            }
        };
        let value = match value {
            "default" => EntityName::Default,
            _ => EntityName::Named(value.to_owned()),
        };
        if part.replace(value).is_some() {
            return Err(format!("{name} appears twice"));
        }
    }
    if limits.is_empty() || entity == QuotaEntity::default() {
        return Err(FORM.to_owned());
    }
    for (key, limit) in limits {
        let id = (entity.clone(), key);
        if let Some(error) = rejection(&alter_quota(&id, Some(limit))) {
            return Err(error.to_string());
        }
        if quotas.insert(id, limit).is_some() {
            return Err(format!("{} is declared twice", key.name()));
        }
    }
    Ok(())
}

fn limit(key: QuotaKey, text: &str) -> Result<Limit, String> {
    let number = match key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => without_unit(text, Unit::Bytes)?,
        _ => text.to_owned(),
    };
    number
        .parse()
        .map(Limit::new)
        .map_err(|_| format!("{text} is not a number"))
}
