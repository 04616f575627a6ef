//! Apache Kafka options that dohle does not implement: their update mode in Kafka, and how dohle treats them.
//!
//! Each row of `kafka_only_options.txt` has the option's name, its update mode in Kafka, and a keyword for the reason why it has no
//! effect. The mode `none` means that Kafka 4.4 lacks the option too: it belongs to an older version or to a class that Kafka loads.
//! To implement an option, move it from that file to `core_options` or to a service; loading needs no other change.

use super::options::UpdateMode;
use super::topic_options::TOPIC_OPTIONS;
use super::{BrokerConfig, SecurityProtocol};

const TABLE: &str = include_str!("kafka_only_options.txt");

/// How a Kafka-only option can be changed dynamically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaOnly {
    Mode(UpdateMode),
    /// Secrets and stores, which can be changed only with the `listener.name.` prefix.
    PerListener,
}

/// Returns `None` if dohle has the option, or Kafka's brokers do not.
pub fn kafka_only(name: &str) -> Option<KafkaOnly> {
    Some(match row(name)?.0 {
        "cluster-wide" => KafkaOnly::Mode(UpdateMode::ClusterWide),
        "per-broker" => KafkaOnly::Mode(UpdateMode::PerBroker),
        "per-listener" => KafkaOnly::PerListener,
        "none" => return None,
        _ => KafkaOnly::Mode(UpdateMode::ReadOnly),
    })
}

/// A configured option that has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WithoutEffect {
    pub name: String,
    pub reason: &'static str,
    topic: &'static str,
    /// The option that the user may have meant.
    suggestion: Option<&'static str>,
}

/// Returns `None` if dohle has the option, or Kafka does not.
pub(super) fn without_effect(name: &str) -> Option<WithoutEffect> {
    let topic = row(name).map(|(_, topic)| topic).or_else(|| {
        let (_, option) = per_listener(name)?;
        match row(option) {
            Some((_, topic)) => Some(topic),
            None => super::broker::spec(option).map(|_| "listener"),
        }
    });
    // The parameters of a config provider can have any name.
    let topic = topic.or_else(|| name.starts_with("config.providers.").then_some("providers"))?;
    Some(WithoutEffect {
        name: name.to_owned(),
        reason: reason(topic),
        topic,
        suggestion: None,
    })
}

/// An option in a Kafka config file that is meant for a plugin class, and can have any name.
pub(super) fn for_plugin(name: &str) -> WithoutEffect {
    WithoutEffect {
        name: name.to_owned(),
        reason: "unknown to both dohle and Apache Kafka; possibly an option of a Java plugin",
        topic: "java",
        suggestion: None,
    }
}

/// A topic option in a Kafka config file, whose broker-level default has a different name.
pub(super) fn of_topics(name: &str) -> Option<WithoutEffect> {
    let spec = TOPIC_OPTIONS.iter().find(|spec| spec.name == name)?;
    Some(WithoutEffect {
        name: name.to_owned(),
        reason: reason("topics"),
        topic: "topics",
        suggestion: spec.synonyms.first().copied(),
    })
}

/// Describes a per-listener option that applies to no listener. `topic` selects the reason: `capitals` or `absent`.
pub(super) fn ignored_option(name: &str, topic: &'static str) -> WithoutEffect {
    WithoutEffect {
        name: name.to_owned(),
        reason: reason(topic),
        topic,
        suggestion: None,
    }
}

/// An environment variable that matches no option, and the option that the user may have meant.
pub(super) fn for_variable(variable: &str, suggestion: Option<&'static str>) -> WithoutEffect {
    let topic = match variable.contains("_LISTENER_NAME_") {
        true => "underscores",
        false => "environment",
    };
    WithoutEffect {
        suggestion,
        ..ignored_option(variable, topic)
    }
}

/// The names of current and former Kafka broker options.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let rows = rows().filter(|(.., topic)| *topic != "client");
    rows.map(|(name, ..)| name)
}

/// Splits `listener.name.inside.ssl.provider` into the listener and the option `ssl.provider`. A mechanism may come between them:
/// `listener.name.inside.oauthbearer.sasl.oauthbearer.jwt.validator.class`.
fn per_listener(name: &str) -> Option<(&str, &str)> {
    let (listener, option) = name.strip_prefix("listener.name.")?.split_once('.')?;
    let is_known = |option: &str| row(option).is_some() || super::broker::spec(option).is_some();
    match option.split_once('.') {
        Some((_mechanism, rest)) if !is_known(option) => Some((listener, rest)),
        _ => Some((listener, option)),
    }
}

fn rows() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    TABLE.lines().filter_map(|line| {
        let (name, rest) = line.split_once(' ')?;
        let (mode, topic) = rest.split_once(' ')?;
        Some((name, mode, topic))
    })
}

fn row(name: &str) -> Option<(&'static str, &'static str)> {
    let mut rows = rows();
    rows.find(|(known, ..)| *known == name)
        .map(|(_, mode, topic)| (mode, topic))
}

/// Why options in this category have no effect. The categories `authorizer`, `policy`, `tls` and `sasl` affect security, and `guard` checks them.
fn reason(topic: &str) -> &'static str {
    match topic {
        "absent" => "no listener with this name is configured in listeners",
        "authorizer" => "no authorizer is set",
        "capitals" => {
            "listener and mechanism names must be lowercase in option names, as in Apache Kafka: listener.name.sasl_ssl.plain.…"
        }
        "client" => "this is a client option, not a broker option",
        "environment" => "no broker option has this name",
        "groups" => "dohle's group coordinator does not use this option",
        "java" | "policy" => "dohle does not load Java classes",
        "listener" => "this option applies to all listeners and cannot be set per listener",
        "listeners" => "ignored by Apache Kafka since 3.0; use listeners and advertised.listeners",
        "metadata" => "dohle stores metadata in its own log, in the first directory of log.dirs",
        "metrics" => "dohle serves metrics over HTTP; see http.listen",
        "providers" => "dohle does not load Java config providers, and no value refers to one",
        "quorum" => "dohle uses a ZAB ensemble instead of a KRaft quorum; see ensemble.*",
        "quotas" => "dohle's quotas do not use this option",
        "replication" => "dohle's replication does not use this option",
        "sasl" => "no listener uses SASL",
        "sasl-client" => "this node does not use these SASL client options",
        "start" => "read only at startup, to derive ensemble.* and node.id",
        "threads" => "dohle has no dedicated request threads or queues; see worker.threads",
        "tier-metadata" => {
            "dohle keeps the metadata of remote segments in its own metadata and in the object store"
        }
        "tier-plugin" => {
            "dohle's tiered storage is built in and needs no plugin; see remote.log.storage.url"
        }
        "tiers" => "dohle's tiered storage does not use this option",
        "tls" => "no listener uses TLS",
        "token-key" => {
            "renamed to delegation.token.secret.key; delegation tokens are disabled unless that option is set"
        }
        "tokens" => "delegation tokens become invalid as soon as they expire",
        "topics" => "this is a topic option, not a broker option",
        "transactions" => "dohle's transaction coordinator does not use this option",
        "underscores" => {
            "no option has this name; in a listener name, write __ for an underscore and ___ for a dash"
        }
        "versions" => "removed in Apache Kafka 4.0; this version is no longer configurable",
        "zookeeper" => "dohle does not use ZooKeeper, and neither does Apache Kafka since 4.0",
        _ => "dohle does not need this option",
    }
}

/// Kafka classes whose behavior dohle has built in, so naming them changes nothing.
const AS_HERE: [(&str, &str); 6] = [
    (
        "principal.builder.class",
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
    ),
    (
        "ssl.engine.factory.class",
        "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory",
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        "org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator",
    ),
    ("ssl.trustmanager.algorithm", "PKIX"),
    ("ssl.trustmanager.algorithm", "SunX509"),
];

/// Whether this global or per-listener option is set to dohle's built-in behavior.
pub(super) fn matches_built_in(name: &str, value: &str) -> bool {
    let option = per_listener(name).map_or(name, |(_, option)| option);
    AS_HERE.contains(&(option, value.trim()))
}

/// Returns an error if ignoring an option would weaken security. The text is meant to follow the option's name.
pub(super) fn guard(option: &WithoutEffect, config: &BrokerConfig) -> Option<String> {
    let speaks = |what: fn(SecurityProtocol) -> bool| {
        let mut listeners = config.listeners.iter();
        listeners.any(|listener| {
            let protocol = config.listener_security_protocol_map.get(&listener.name);
            protocol.is_some_and(what)
        })
    };
    let authorizes = || {
        let class = config.get("authorizer.class.name");
        class.is_some_and(|class| !class.is_empty())
    };
    let needed = match option.topic {
        "authorizer" => authorizes().then_some("the authorizer"),
        "policy" => Some("the cluster"),
        "tls" => speaks(SecurityProtocol::has_tls).then_some("a TLS listener"),
        "sasl" => speaks(SecurityProtocol::has_sasl).then_some("a SASL listener"),
        _ => None,
    };
    let advice = match option.name.ends_with(".policy.class.name") {
        true => "; express its rules with the topic.policy.* options instead",
        false => "",
    };
    needed.map(|who| format!("not supported, and ignoring it would make {who} less strict{advice}"))
}

/// One line per reason, which lists the options and explains why they have no effect.
pub fn explain(options: &[WithoutEffect]) -> Vec<String> {
    let mut lines: Vec<(&str, Vec<String>)> = Vec::new();
    for option in options {
        let name = match option.suggestion {
            Some(meant) => format!("{} (did you mean {meant}?)", option.name),
            None => option.name.clone(),
        };
        match lines.iter_mut().find(|(known, _)| *known == option.reason) {
            Some((_, names)) => names.push(name),
            None => lines.push((option.reason, vec![name])),
        }
    }
    let lines = lines.into_iter();
    lines
        .map(|(reason, names)| format!("{}: {reason}", names.join(", ")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_a_way_to_change_it_and_a_reason() {
        let modes = [
            "read-only",
            "per-broker",
            "per-listener",
            "cluster-wide",
            "none",
        ];
        let mut before = "";
        for line in TABLE.lines() {
            let [name, mode, topic] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{line}");
            };
            assert!(before < name, "{name}: the rows are in order");
            assert!(modes.contains(&mode), "{line}");
            assert!(
                topic == "other" || reason(topic) != reason("other"),
                "{line}"
            );
            assert!(super::super::broker::spec(name).is_none(), "{name} is here");
            before = name;
        }
        let all = Some(KafkaOnly::Mode(UpdateMode::ClusterWide));
        assert_eq!(kafka_only("num.network.threads"), all);
        assert_eq!(kafka_only("zookeeper.connect"), None);
    }

    #[test]
    fn an_option_of_one_listener_is_known_by_its_end() {
        let reason = |name| without_effect(name).map(|option| option.reason);
        let table = [
            ("listener.name.a.connections.max.idle.ms", "listener"),
            (
                "listener.name.a.oauthbearer.sasl.oauthbearer.jwt.validator.class",
                "sasl",
            ),
            ("listener.name.a.ssl.engine.factory.class", "tls"),
            ("config.providers.env.class", "providers"),
        ];
        for (name, topic) in table {
            assert_eq!(reason(name), Some(super::reason(topic)), "{name}");
        }
        assert_eq!(reason("listener.name.a.ssl.engine.factory.clas"), None);
        assert_eq!(reason("num.partitions"), None);
    }

    #[test]
    fn what_is_of_topics_has_another_name_here() {
        let options = ["retention.ms", "cleanup.policy"].map(|name| of_topics(name).unwrap());
        assert_eq!(
            explain(&options),
            [
                "retention.ms (did you mean log.retention.ms?), cleanup.policy (did you mean log.cleanup.policy?): this is a topic option, not a broker option"
            ]
        );
        assert_eq!(of_topics("retention"), None);
    }

    #[test]
    fn a_reason_is_reported_once() {
        let names = [
            "zookeeper.connect",
            "num.network.threads",
            "zookeeper.set.acl",
        ];
        let options: Vec<_> = names
            .iter()
            .filter_map(|name| without_effect(name))
            .collect();
        let lines = explain(&options);
        assert_eq!(lines.len(), 2);
        assert!(lines[0].starts_with("zookeeper.connect, zookeeper.set.acl: dohle does not use Z"));
    }
}
