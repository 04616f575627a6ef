//! The table of the options that brokers compare. It decides which broker is suspect, and `server/broker/option_drift` reports any other difference.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use crate::image::MetadataImage;
use crate::records::ConfigResourceType;
use dohle_base::config::table_options::WAREHOUSE_URL;
use dohle_base::config::{BrokerConfig, ConfigOverrides, TOPIC_OPTIONS, topic};
use dohle_base::types::NodeId;

pub const AUDIT_RETENTION: &str = "audit.log.topic.retention.ms";
pub(super) const RETENTION_MS: &str = "log.retention.ms";
pub(super) const RETENTION_BYTES: &str = "log.retention.bytes";
pub(super) const POLICY: &str = "log.cleanup.policy";
pub(super) const CLEANER: &str = "log.cleaner.enable";
/// Its value is empty if tiered storage is disabled. A leader with another store cannot read a partition's history.
pub const STORE: &str = "remote.log.storage.url";
pub(super) const AUTHORIZER: &str = "authorizer.class.name";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
const SUPER_USERS: &str = "super.users";
/// Compared for each SASL listener, under its name with that listener's prefix.
const MECHANISMS: &str = "sasl.enabled.mechanisms";

/// The effect of a deviating value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Harm {
    /// The broker is suspect, and applies the others' value.
    Deletes,
    /// The broker is suspect.
    Rejects,
    /// The broker is suspect only while it is new, so that a rolling change of the security options raises no objection.
    ChangesAccess,
}

/// How a broker's value must relate to that of most others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand {
    /// It keeps or accepts at least as much.
    AtLeast,
    /// It is the same, unless theirs is empty.
    Same,
    /// It is a list with this separator, and has their items.
    Includes(char),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Rule(pub &'static str, pub Harm, pub Demand);

pub(super) const RULES: [Rule; 21] = {
    use Demand::{AtLeast, Includes, Same};
    use Harm::{ChangesAccess, Deletes, Rejects};
    [
        Rule(RETENTION_MS, Deletes, AtLeast),
        Rule(RETENTION_BYTES, Deletes, AtLeast),
        Rule(POLICY, Deletes, AtLeast),
        Rule(CLEANER, Deletes, AtLeast),
        Rule("log.cleaner.delete.retention.ms", Deletes, AtLeast),
        Rule("log.cleaner.min.compaction.lag.ms", Deletes, AtLeast),
        // CreateTime lets old timestamps expire at once, and LogAppendTime overwrites the producer's timestamps.
        Rule("log.message.timestamp.type", Deletes, Same),
        Rule("offsets.retention.minutes", Deletes, AtLeast),
        Rule("transactional.id.expiration.ms", Deletes, AtLeast),
        Rule(AUDIT_RETENTION, Deletes, AtLeast),
        Rule("message.max.bytes", Rejects, AtLeast),
        Rule("max.decompressed.message.bytes", Rejects, AtLeast),
        Rule("socket.request.max.bytes", Rejects, AtLeast),
        Rule("log.message.timestamp.before.max.ms", Rejects, AtLeast),
        Rule("log.message.timestamp.after.max.ms", Rejects, AtLeast),
        Rule(STORE, Rejects, Same),
        Rule(WAREHOUSE_URL, Rejects, Same),
        Rule(AUTHORIZER, ChangesAccess, Same),
        Rule(ALLOW_EVERYONE, ChangesAccess, Same),
        Rule(SUPER_USERS, ChangesAccess, Includes(';')),
        Rule(MECHANISMS, ChangesAccess, Includes(',')),
    ]
};

pub(super) type Values = BTreeMap<String, String>;

pub(super) fn rule(option: &str) -> Option<Rule> {
    let name = match option.ends_with(MECHANISMS) {
        true => MECHANISMS,
        false => option,
    };
    RULES.into_iter().find(|rule| rule.0 == name)
}

pub fn is_compared(option: &str) -> bool {
    rule(option).is_some()
}

pub fn deletes(option: &str) -> bool {
    rule(option).is_some_and(|rule| rule.1 == Harm::Deletes)
}

/// Like `deletes`, for a topic config or a dynamic broker config.
pub fn config_deletes(name: &str) -> bool {
    let mut options = TOPIC_OPTIONS.iter();
    let default = options.find(|option| option.name == name);
    deletes(
        default
            .and_then(|option| option.synonyms.first())
            .unwrap_or(&name),
    )
}

pub(super) fn items(list: &str, separator: char) -> BTreeSet<&str> {
    let all = list.split(separator).map(str::trim);
    all.filter(|item| !item.is_empty()).collect()
}

pub(super) fn joined(items: BTreeSet<&str>, separator: char) -> String {
    Vec::from_iter(items).join(&separator.to_string())
}

/// One spelling of a warehouse's location. The value is published before its service validates it, so anything that could be a secret is removed.
fn warehouse(location: &str) -> String {
    let location = location.split(['?', '#']).next().unwrap_or_default();
    let location = location.trim_end_matches('/');
    let (scheme, rest) = match location.split_once(':') {
        _ if location.starts_with('/') => ("file".to_owned(), location),
        Some((scheme, rest)) => (
            scheme.to_ascii_lowercase(),
            rest.trim_start_matches("//localhost/"),
        ),
        None => return location.to_owned(),
    };
    let rest = rest.trim_start_matches('/');
    let (user, host) = rest.rsplit_once('@').unwrap_or(("", rest));
    match scheme.as_str() {
        "file" => format!("file:///{rest}"),
        // In Azure, the container precedes the account.
        "abfs" | "abfss" | "wasb" | "wasbs" if !user.contains(':') => format!("abfss://{rest}"),
        "s3a" | "s3n" => format!("s3://{host}"),
        "gcs" => format!("gs://{host}"),
        _ => format!("{scheme}://{host}"),
    }
}

/// The static values, in a form that does not depend on spelling or order. Access options without an effect are omitted.
pub fn values(config: &BrokerConfig) -> BTreeMap<String, String> {
    let config = config.before_changes();
    let has_authorizer = config.get(AUTHORIZER).is_some_and(|name| !name.is_empty());
    let value = |option: &str| match option {
        // The option has synonyms in other units.
        RETENTION_MS => {
            let defaults = topic::resolve(&config, &ConfigOverrides::new());
            Some(defaults.retention_ms.to_string())
        }
        STORE => {
            let url = config.remote_log_storage_url.as_deref();
            let url = url.filter(|_| config.remote_log_storage_system_enable);
            Some(url.unwrap_or_default().trim_end_matches('/').to_owned())
        }
        WAREHOUSE_URL => Some(warehouse(&config.get(option).unwrap_or_default())),
        AUDIT_RETENTION if config.get("audit.log.topic.enable").as_deref() == Some("false") => None,
        ALLOW_EVERYONE | SUPER_USERS if !has_authorizer => None,
        SUPER_USERS => Some(joined(items(&config.super_users, ';'), ';')),
        MECHANISMS => None,
        _ => config.get(option),
    };
    let mut values = Values::new();
    for Rule(option, ..) in RULES {
        values.extend(value(option).map(|value| (option.to_owned(), value)));
    }
    for listener in &config.listeners {
        let protocol = config.listener_security_protocol_map.get(&listener.name);
        if protocol.is_some_and(|protocol| protocol.has_sasl()) {
            let options = config.for_listener(&listener.name, None);
            let enabled = options.sasl_enabled_mechanisms.iter().map(String::as_str);
            let name = listener.name.to_ascii_lowercase();
            values.insert(
                format!("listener.name.{name}.{MECHANISMS}"),
                joined(enabled.collect(), ','),
            );
        }
    }
    values
}

/// The values of a broker without options.
pub fn defaults() -> &'static BTreeMap<String, String> {
    static DEFAULTS: LazyLock<Values> = LazyLock::new(|| values(&BrokerConfig::default()));
    &DEFAULTS
}

/// The dynamic config that overrides a broker's static value.
pub fn dynamic<'a>(image: &'a MetadataImage, id: NodeId, option: &str) -> Option<&'a str> {
    let own = image.configs(ConfigResourceType::Broker, &id.to_string());
    let shared = image.configs(ConfigResourceType::Broker, "");
    let unprefixed = || own.get(rule(option)?.0);
    let value = own.get(option).or_else(unprefixed);
    Some(value.or_else(|| shared.get(option))?.as_str())
}

/// The value of more than half of the brokers.
pub(super) fn majority(mut values: Vec<&str>) -> Option<&str> {
    values.sort_unstable();
    let middle = *values.get(values.len() / 2)?;
    let count = values.iter().filter(|value| **value == middle).count();
    (count * 2 > values.len()).then_some(middle)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The broker defaults of topic configs that make no broker suspect, by reason.
    const EXEMPT: [(&str, &str); 5] = [
        (
            "it changes only how the same records are stored",
            "compression.type compression.gzip.level compression.lz4.level compression.zstd.level log.index.interval.bytes \
             log.index.size.max.bytes log.preallocate",
        ),
        (
            "it changes only when data is removed that the retention or the cleanup policy has given up",
            "log.segment.bytes log.roll.ms log.roll.jitter.ms log.segment.delete.delay.ms log.cleaner.max.compaction.lag.ms \
             log.cleaner.min.cleanable.ratio",
        ),
        (
            "a local segment is deleted only after its upload",
            "log.local.retention.bytes log.local.retention.ms log.remote.copy.lag.bytes log.remote.copy.lag.ms",
        ),
        (
            "it loses nothing without a crash, and a less safe value is reported as a difference",
            "log.durable.acks log.flush.interval.messages log.flush.interval.ms",
        ),
        (
            "the cluster's stored value, or the active controller's, applies",
            "min.insync.replicas unclean.leader.election.enable",
        ),
    ];

    #[test]
    fn every_broker_default_of_a_topic_config_is_compared_or_exempt() {
        let exempt = EXEMPT.iter().flat_map(|(_, names)| names.split(' '));
        let defaults = TOPIC_OPTIONS.iter();
        let defaults = defaults.filter_map(|option| option.synonyms.first().copied());
        assert_eq!(
            BTreeSet::from_iter(defaults.filter(|name| !is_compared(name))),
            BTreeSet::from_iter(exempt)
        );
    }

    #[test]
    fn a_warehouse_is_published_in_one_spelling_and_without_secrets() {
        for (expected, spellings) in [
            (
                "file:///a/b",
                "/a/b/ file:/a/b FILE:///a/b file://localhost/a/b",
            ),
            (
                "s3://b/p",
                "s3a://b/p/ s3://key:se/cr@et@b/p s3://b/p?sig=secret",
            ),
            ("abfss://c@a.net/p", "wasbs://c@a.net/p#secret"),
            ("", ""),
        ] {
            for spelling in spellings.split(' ') {
                assert_eq!(warehouse(spelling), expected, "{spelling}");
            }
        }
    }

    #[test]
    fn every_compared_option_exists() {
        // The options of services are declared in other crates.
        let reference = include_str!("../../../../../config/dohle.reference.toml");
        let exists = |name: &str| reference.contains(&format!("#\"{name}"));
        let compared = RULES.into_iter().map(|rule| rule.0);
        for name in compared.chain(super::super::missing_lines::NEEDED) {
            assert!(exists(name), "{name}");
        }
    }
}
