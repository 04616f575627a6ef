//! Topic options: a topic's overrides, layered over the broker's defaults.

use super::BrokerConfig;
use super::options::{InvalidConfig, OptionSpec};
use super::overrides::ConfigOverrides;
use super::quorum_options::{QUORUM_OPTIONS, QuorumOptions};
use super::service_topic_options;
use super::topic_options::{TOPIC_OPTIONS, TopicConfig};
use super::value::{TimestampType, Unit};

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

/// The `retention.ms` that the topic needs, if it has less. Retention counts from the timestamp too, so twice the longest wait leaves
/// consumers half of that time, even if the record before theirs is trimmed, or the delay is removed.
fn needed_retention(config: &TopicConfig) -> Option<i64> {
    let schedule_ms = match config.message_timestamp_type {
        TimestampType::CreateTime => config.message_timestamp_after_max_ms,
        TimestampType::LogAppendTime => 0,
    };
    let wait_ms = config.delivery_delay()?.saturating_add(schedule_ms);
    let needed_ms = wait_ms.saturating_mul(2);
    (config.cleanup_policy.delete && (0..needed_ms).contains(&config.retention_ms))
        .then_some(needed_ms)
}

fn check_delivery_delay(config: &TopicConfig) -> Result<(), InvalidConfig> {
    let Some(needed_ms) = needed_retention(config) else {
        return Ok(());
    };
    let delay = format!("{DELIVERY_DELAY} ({})", config.delivery_delay_ms);
    let wait = match config.message_timestamp_type {
        TimestampType::CreateTime => format!(
            "the sum of {delay} and message.timestamp.after.max.ms ({})",
            config.message_timestamp_after_max_ms
        ),
        TimestampType::LogAppendTime => delay,
    };
    Err(InvalidConfig::Other(format!(
        "retention.ms ({}) must be at least twice {wait}, or records could expire as soon as they are due. Set retention.ms to {needed_ms} or more, or shorten that wait",
        config.retention_ms
    )))
}

/// A topic can inherit too short a retention. Its pending records then remain only because of the delay, so a shorter delay needs a new retention.
pub fn validate_delay_change(
    broker: &BrokerConfig,
    before: &ConfigOverrides,
    after: &ConfigOverrides,
) -> Result<(), InvalidConfig> {
    if !before.contains_key(DELIVERY_DELAY) {
        return Ok(());
    }
    let (old, new) = (resolve(broker, before), resolve(broker, after));
    let is_exposed = new.delivery_delay_ms < old.delivery_delay_ms
        && new.retention_ms == old.retention_ms
        && new.cleanup_policy.delete;
    match needed_retention(&old).filter(|_| is_exposed) {
        Some(needed_ms) => Err(InvalidConfig::Other(format!(
            "a shorter delay would let pending records expire, because the topic inherits retention.ms={}. Also set retention.ms={needed_ms}, and remove it when consumers have read them",
            old.retention_ms
        ))),
        None => Ok(()),
    }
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

    /// `retention.ms`, raised to the minimum that a delayed topic needs.
    pub fn retention_with_delay(&self) -> i64 {
        needed_retention(self).unwrap_or(self.retention_ms)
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

    fn configs(line: &str) -> ConfigOverrides {
        overrides(&Vec::from_iter(
            line.split(' ').filter_map(|pair| pair.split_once('=')),
        ))
    }

    #[test]
    fn the_retention_must_be_twice_the_longest_wait() {
        let (append_time, ahead) = (
            "message.timestamp.type=LogAppendTime",
            "message.timestamp.after.max.ms",
        );
        for (delay, others, is_valid) in [
            (500, format!("retention.ms=1000 {append_time}"), true),
            (501, format!("retention.ms=1000 {append_time}"), false),
            (400, format!("retention.ms=1000 {ahead}=100"), true),
            (400, format!("retention.ms=1000 {ahead}=101"), false),
            (0, "retention.ms=3600000".to_owned(), false),
            (0, format!("{ahead}={}", i64::MAX), false),
            (0, format!("{ahead}={} retention.ms=-1", i64::MAX), true),
            (-1, "retention.ms=0".to_owned(), true),
            (604_800_000, "cleanup.policy=delete".to_owned(), false),
            (604_800_000, "cleanup.policy=compact".to_owned(), true),
        ] {
            let set = configs(&format!("{DELIVERY_DELAY}={delay} {others}"));
            let outcome = validate_beside(&BrokerConfig::default(), &set);
            assert_eq!(outcome.is_ok(), is_valid, "{delay} {others}");
        }
    }

    #[test]
    fn a_shorter_delay_does_not_shorten_the_retention() {
        let short = crate::config::load(None, &["log.retention.ms=1000".to_owned()]).unwrap();
        let before = configs("delivery.delay.ms=60000");
        for (after, is_valid) in [
            ("", false),
            ("delivery.delay.ms=-1", false),
            ("delivery.delay.ms=1", false),
            ("delivery.delay.ms=60001", true),
            ("retention.ms=7320000", true),
            ("cleanup.policy=compact", true),
        ] {
            let check = |broker| validate_delay_change(broker, &before, &configs(after));
            assert_eq!(check(&short).is_ok(), is_valid, "{after}");
            assert!(check(&BrokerConfig::default()).is_ok(), "{after}");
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
