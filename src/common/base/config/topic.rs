//! Topic options: a topic's overrides, layered over the broker's defaults.

use super::BrokerConfig;
use super::options::{InvalidConfig, OptionSpec};
use super::overrides::ConfigOverrides;
use super::quorum_options::{QUORUM_OPTIONS, QuorumOptions};
use super::service_topic_options;
use super::topic_options::{TOPIC_OPTIONS, TopicConfig};
use super::value::Unit;

pub const DELIVERY_DELAY: &str = "delivery.delay.ms";

pub fn spec(name: &str) -> Option<&'static OptionSpec> {
    TOPIC_OPTIONS
        .iter()
        .chain(service_topic_options::specs())
        .chain(QUORUM_OPTIONS)
        .find(|spec| spec.name == name)
}

/// Checks that a topic's overrides are known and valid, individually and in combination. As in Kafka, unknown names are reported before invalid values.
pub fn validate(overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
    if let Some(unknown) = overrides.keys().find(|name| spec(name).is_none()) {
        return Err(InvalidConfig::UnknownTopicOption(unknown.to_string()));
    }
    service_topic_options::validate(overrides)?;
    QuorumOptions::validate(overrides)?;
    let mut config = TopicConfig::default();
    for (name, value) in overrides {
        if let Some(set) = config.set(name, value) {
            set?;
        }
    }
    check_combinations(&config)
}

/// Checks the constraints that depend on the broker's options and defaults, including those of tiered storage.
pub fn validate_beside(
    broker: &BrokerConfig,
    overrides: &ConfigOverrides,
) -> Result<(), InvalidConfig> {
    if super::tiered_topic::is_enabled(overrides) {
        super::tiered_topic::validate(broker, &resolve(broker, overrides))?;
    }
    if overrides.contains_key(DELIVERY_DELAY) {
        check_delivery_delay(&resolve(broker, overrides))?;
    }
    const BOUND: [&str; 2] = ["min.compaction.lag.ms", "max.compaction.lag.ms"];
    if !BOUND.iter().any(|name| overrides.contains_key(name)) {
        return Ok(());
    }
    check_combinations(&resolve(broker, overrides))
}

/// Raises a retention so that consumers have at least as long as the delay to read a record.
pub fn retention_with_delay(retention_ms: i64, delay_ms: i64) -> i64 {
    match retention_ms {
        ..0 => retention_ms,
        _ => retention_ms.max(delay_ms.saturating_mul(2)),
    }
}

/// Retention counts from a record's timestamp too, so the difference is the time that consumers have.
fn check_delivery_delay(config: &TopicConfig) -> Result<(), InvalidConfig> {
    let (delay_ms, retention_ms) = (config.delivery_delay_ms, config.retention_ms);
    if config.cleanup_policy.delete && retention_ms < retention_with_delay(retention_ms, delay_ms) {
        return Err(InvalidConfig::Other(format!(
            "retention.ms ({retention_ms}) must be at least twice {DELIVERY_DELAY} ({delay_ms}), or records would expire soon after they are due. Raise retention.ms, or lower the delay"
        )));
    }
    Ok(())
}

/// The checks of Kafka's `LogConfig` that involve several options.
fn check_combinations(config: &TopicConfig) -> Result<(), InvalidConfig> {
    if config.min_compaction_lag_ms > config.max_compaction_lag_ms {
        return Err(InvalidConfig::Other(format!(
            "conflict topic config setting min.compaction.lag.ms ({}) > max.compaction.lag.ms ({})",
            config.min_compaction_lag_ms, config.max_compaction_lag_ms
        )));
    }
    Ok(())
}

/// A topic's effective options: its own override, or else the broker's value, or else the default.
pub fn resolve(broker: &BrokerConfig, overrides: &ConfigOverrides) -> TopicConfig {
    let mut config = TopicConfig::default();
    for spec in TOPIC_OPTIONS {
        if let Some((_, value)) = broker_default(broker, spec) {
            // Ignore an error. The broker's value may be outside the topic option's range, and the default then applies.
            let _ = config.set(spec.name, &value);
        }
    }
    for (name, value) in overrides {
        // The value was validated when it was set. If only an older version accepted it, the default applies.
        let _ = config.set(name, value);
    }
    config
}

/// The broker option that provides a topic option's default, and its value in the topic option's unit.
pub(super) fn broker_default(
    broker: &BrokerConfig,
    spec: &OptionSpec,
) -> Option<(&'static str, String)> {
    spec.synonyms.iter().find_map(|name| {
        let value = broker.get(name)?;
        let from = super::broker::spec(name).map_or(Unit::None, |spec| spec.unit);
        let value = in_unit(&value, from, spec.unit);
        // In a broker option, any negative retention means unlimited.
        let is_endless = spec.name == "retention.ms" && value.starts_with('-');
        Some((*name, if is_endless { "-1".to_owned() } else { value }))
    })
}

fn in_unit(value: &str, from: Unit, to: Unit) -> String {
    let factor = match (from, to) {
        (Unit::Minutes, Unit::Ms) => 60_000,
        (Unit::Hours, Unit::Ms) => 3_600_000,
        _ => return value.to_owned(),
    };
    match value.parse::<i64>() {
        Ok(number) => number.saturating_mul(factor).to_string(),
        Err(_) => value.to_owned(),
    }
}

impl TopicConfig {
    /// `delivery.delay.ms`, unless delayed delivery is disabled.
    pub fn delivery_delay(&self) -> Option<i64> {
        Some(self.delivery_delay_ms).filter(|ms| *ms >= 0)
    }

    /// Whether this config requires more than `before` to acknowledge a record: a higher `min.insync.replicas`, or `durable.acks`.
    pub fn is_stricter_than(&self, before: &Self) -> bool {
        self.min_insync_replicas > before.min_insync_replicas
            || self.durable_acks && !before.durable_acks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overrides(pairs: &[(&str, &str)]) -> ConfigOverrides {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    fn refusal(name: &str, value: &str) -> String {
        match validate(&overrides(&[(name, value)])) {
            Ok(()) => "taken".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_retention_must_be_twice_the_delivery_delay() {
        for (delay, other, is_valid) in [
            ("500", ("retention.ms", "1000"), true),
            ("501", ("retention.ms", "1000"), false),
            ("1000", ("retention.ms", "-1"), true),
            ("-1", ("retention.ms", "0"), true),
            ("604800000", ("cleanup.policy", "delete"), false),
            ("604800000", ("cleanup.policy", "compact"), true),
        ] {
            let set = overrides(&[(DELIVERY_DELAY, delay), other]);
            let outcome = validate_beside(&BrokerConfig::default(), &set);
            assert_eq!(outcome.is_ok(), is_valid, "{delay} {other:?}");
        }
    }

    #[test]
    fn refusals_are_in_kafkas_words() {
        let table = [
            (
                "retention.ms",
                "-2",
                "Invalid value -2 for configuration retention.ms: Value must be at least -1",
            ),
            (
                "retention.ms",
                "soon",
                "Invalid value soon for configuration retention.ms: Not a number of type LONG",
            ),
            (
                "segment.bytes",
                "13",
                "Invalid value 13 for configuration segment.bytes: Value must be at least 1048576",
            ),
            (
                "cleanup.policy",
                "shred",
                "Invalid value shred for configuration cleanup.policy: String must be one of: compact, delete",
            ),
            (
                "compression.type",
                "zip",
                "Invalid value zip for configuration compression.type: String must be one of: uncompressed, zstd, lz4, snappy, gzip, producer",
            ),
            (
                "preallocate",
                "yes",
                "Invalid value yes for configuration preallocate: Expected value to be either true or false",
            ),
            (
                "min.cleanable.dirty.ratio",
                "1.5",
                "Invalid value 1.5 for configuration min.cleanable.dirty.ratio: Value must be no more than 1",
            ),
            (
                "retention.ms",
                "7d",
                "Invalid value 7d for configuration retention.ms: Not a number of type LONG",
            ),
            (
                "compression.gzip.level",
                "0",
                "Invalid value 0 for configuration compression.gzip.level: Value must be between 1 and 9 or equal to -1",
            ),
            ("compression.gzip.level", "-1", "taken"),
            (
                "no.such.thing",
                "1",
                "Unknown topic config name: no.such.thing",
            ),
            ("leader.replication.throttled.replicas", "0:1,2:3", "taken"),
            ("leader.replication.throttled.replicas", "*", "taken"),
        ];
        for (name, value, expected) in table {
            assert_eq!(refusal(name, value), expected);
        }
        let unknown_first = overrides(&[("cleanup.policy", "shred"), ("no.such.thing", "1")]);
        assert_eq!(
            validate(&unknown_first).unwrap_err().to_string(),
            "Unknown topic config name: no.such.thing"
        );
        let both = overrides(&[
            ("min.compaction.lag.ms", "10"),
            ("max.compaction.lag.ms", "5"),
        ]);
        assert!(validate(&both).is_err());
    }

    #[test]
    fn a_topics_lag_is_held_to_its_brokers() {
        let mut broker = BrokerConfig::default();
        let half = |name, value| overrides(&[(name, value)]);
        let (min, max) = (
            half("min.compaction.lag.ms", "6000"),
            half("max.compaction.lag.ms", "5000"),
        );
        assert!(validate_beside(&broker, &min).is_ok() && validate_beside(&broker, &max).is_ok());
        for (name, value) in [
            ("log.cleaner.max.compaction.lag.ms", "5500"),
            ("log.cleaner.min.compaction.lag.ms", "5200"),
        ] {
            let origin = super::super::Origin::File;
            broker.set_static(name, value, origin).unwrap();
        }
        assert_eq!(
            validate_beside(&broker, &min).unwrap_err().to_string(),
            "conflict topic config setting min.compaction.lag.ms (6000) > max.compaction.lag.ms (5500)"
        );
        assert!(validate_beside(&broker, &max).is_err());
        assert!(validate_beside(&broker, &half("retention.ms", "1")).is_ok());
    }

    #[test]
    fn a_topic_option_comes_from_the_first_synonym_that_is_set() {
        let resolved = |broker: &[(&str, &str)], topic: &[(&str, &str)]| {
            let mut config = BrokerConfig::default();
            for (name, value) in broker {
                config
                    .set_static(name, value, super::super::Origin::File)
                    .unwrap();
            }
            resolve(&config, &overrides(topic))
        };
        assert_eq!(resolved(&[], &[]), TopicConfig::default());
        assert_eq!(
            resolved(&[("log.retention.hours", "1")], &[]).retention_ms,
            3_600_000
        );
        let both = [("log.retention.hours", "1"), ("log.retention.minutes", "2")];
        assert_eq!(resolved(&both, &[]).retention_ms, 120_000);
        assert_eq!(resolved(&both, &[("retention.ms", "5")]).retention_ms, 5);
        for (name, value) in [("log.retention.hours", "-1"), ("log.retention.ms", "-2")] {
            assert_eq!(resolved(&[(name, value)], &[]).retention_ms, -1, "{name}");
        }
        assert!(!resolved(&[("log.durable.acks", "false")], &[]).durable_acks);
        assert_eq!(
            resolved(&[("message.max.bytes", "7")], &[]).max_message_bytes,
            7
        );
    }
}
