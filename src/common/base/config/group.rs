//! Group options. A group's overrides replace the broker's defaults, within the bounds that the broker's options set.

use super::broker::BrokerConfig;
use super::describe::{self, ConfigEntry, ConfigSource, ConfigSynonym};
use super::group_options::{GROUP_OPTIONS, GroupConfig};
use super::options::{InvalidConfig, OptionSpec};
use super::overrides::ConfigOverrides;
use crate::cold::CollectMap;

/// The minimum and maximum of each group option, unless the broker's options set other bounds.
const BOUNDS: [(&str, i64, i64); 15] = [
    ("consumer.assignment.interval.ms", 0, 15_000),
    ("consumer.heartbeat.interval.ms", 5_000, 15_000),
    ("consumer.session.timeout.ms", 45_000, 60_000),
    ("share.assignment.interval.ms", 0, 15_000),
    ("share.delivery.count.limit", 2, 10),
    ("share.heartbeat.interval.ms", 5_000, 15_000),
    ("share.partition.max.record.locks", 100, 4_000),
    ("share.record.lock.duration.ms", 15_000, 60_000),
    ("share.session.timeout.ms", 45_000, 60_000),
    ("streams.assignment.interval.ms", 0, 15_000),
    ("streams.heartbeat.interval.ms", 5_000, 15_000),
    ("streams.session.timeout.ms", 45_000, 60_000),
    ("streams.num.standby.replicas", 0, 2),
    ("streams.num.warmup.replicas", 0, 20),
    ("streams.task.offset.interval.ms", 15_000, i64::MAX),
];
const STREAMS_ASSIGNORS: [&str; 1] = ["sticky"];
/// The values that `group.consumer.assignors` accepts: short names, or Kafka's class names, which older files use.
pub const CONSUMER_ASSIGNORS: [&str; 4] = [
    "uniform",
    "range",
    "org.apache.kafka.coordinator.group.assignor.UniformAssignor",
    "org.apache.kafka.coordinator.group.assignor.RangeAssignor",
];

pub fn spec(name: &str) -> Option<&'static OptionSpec> {
    GROUP_OPTIONS.iter().find(|spec| spec.name == name)
}

/// The options of a group without overrides.
fn defaults(broker: &BrokerConfig) -> GroupConfig {
    let mut config = GroupConfig::default();
    for spec in GROUP_OPTIONS {
        if let Some(value) = spec.synonyms.first().and_then(|name| broker.get(name)) {
            let _ = config.set(spec.name, &value);
        }
    }
    // There is only one streams assignor, whatever the broker's option lists.
    config.streams_assignor_name = STREAMS_ASSIGNORS.first().map(|name| (*name).to_owned());
    config
}

/// The bound that the broker's `group.<kind>.min.…` or `group.<kind>.max.…` sets.
fn bound(broker: &BrokerConfig, name: &str, which: &str, default: i64) -> i64 {
    let parts = name.split_once('.');
    let option = parts.map(|(kind, rest)| {
        let rest = rest.strip_prefix("num.").unwrap_or(rest);
        format!("group.{kind}.{which}.{rest}")
    });
    let value = option.and_then(|option| broker.get(&option)?.parse().ok());
    value.unwrap_or(default)
}

/// A group's effective options.
pub fn resolve(broker: &BrokerConfig, overrides: &ConfigOverrides) -> GroupConfig {
    let mut config = defaults(broker);
    for (name, value) in overrides {
        // The value was validated when it was set.
        let _ = config.set(name, value);
    }
    config
}

/// A broker option whose value makes some type of group unusable, and the reason.
pub(super) fn unusable(broker: &BrokerConfig) -> Option<(&'static str, String)> {
    let mut assignors = broker.group_consumer_assignors.iter();
    if let Some(unknown) = assignors.find(|name| !CONSUMER_ASSIGNORS.contains(&name.as_str())) {
        let message = format!("unknown assignor {unknown}: use uniform or range");
        return Some(("group.consumer.assignors", message));
    }
    let session_ms = broker.group_consumer_session_timeout_ms;
    let message = format!("must be less than group.consumer.session.timeout.ms ({session_ms})");
    if broker.group_consumer_heartbeat_interval_ms >= session_ms {
        return Some(("group.consumer.heartbeat.interval.ms", message));
    }
    let session_ms = broker.group_streams_session_timeout_ms;
    let message = format!("must be less than group.streams.session.timeout.ms ({session_ms})");
    if broker.group_streams_heartbeat_interval_ms >= session_ms {
        return Some(("group.streams.heartbeat.interval.ms", message));
    }
    let session_ms = broker.group_share_session_timeout_ms;
    let message = format!("must be less than group.share.session.timeout.ms ({session_ms})");
    let is_silent = broker.group_share_heartbeat_interval_ms >= session_ms;
    is_silent.then_some(("group.share.heartbeat.interval.ms", message))
}

/// Checks that a group's overrides are known and valid on this broker, individually and in combination.
pub fn validate(broker: &BrokerConfig, overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
    let other = |reason: String| Err(InvalidConfig::Other(reason));
    let mut config = defaults(broker);
    if let Some(unknown) = overrides.keys().find(|name| spec(name).is_none()) {
        return other(format!("Unknown group config name: {unknown}"));
    }
    let tags = overrides.get("streams.rack.aware.assignment.tags");
    let tags = tags.map_or_else(Vec::new, |text| super::value::items(text));
    if tags.iter().collect_set().len() != tags.len() {
        return other(
            "streams.rack.aware.assignment.tags must not contain duplicate tag keys.".to_owned(),
        );
    }
    for (name, value) in overrides {
        if let Some(set) = config.set(name, value) {
            set?;
        }
    }
    words(&config)?;
    for (name, min, max) in BOUNDS {
        let Some(value) = overrides.get(name).and_then(|_| config.get(name)) else {
            continue;
        };
        let min = bound(broker, name, "min", min);
        let max = bound(broker, name, "max", max);
        if value
            .parse()
            .is_ok_and(|value: i64| (min..=max).contains(&value))
        {
            continue;
        }
        return other(match name {
            "streams.num.standby.replicas" | "streams.num.warmup.replicas" => {
                format!("{name} must be less than or equal to {max}")
            }
            "streams.task.offset.interval.ms" => {
                format!("{name} must be greater than or equal to {min}")
            }
            _ => format!("{name} must be in the range {min} to {max} inclusive."),
        });
    }
    for (kind, session, heartbeat) in [
        (
            "consumer",
            config.consumer_session_timeout_ms,
            config.consumer_heartbeat_interval_ms,
        ),
        (
            "share",
            config.share_session_timeout_ms,
            config.share_heartbeat_interval_ms,
        ),
        (
            "streams",
            config.streams_session_timeout_ms,
            config.streams_heartbeat_interval_ms,
        ),
    ] {
        if session <= heartbeat {
            return other(format!(
                "{kind}.session.timeout.ms must be greater than {kind}.heartbeat.interval.ms"
            ));
        }
    }
    Ok(())
}

/// Every option of a group with these `overrides`, as DescribeConfigs returns it.
pub fn describe(broker: &BrokerConfig, overrides: &ConfigOverrides) -> Vec<ConfigEntry> {
    let resolved = resolve(broker, overrides);
    let shown = GROUP_OPTIONS
        .iter()
        .filter(|spec| !spec.is_internal() || overrides.contains_key(spec.name));
    let entries = shown.map(|spec| {
        let own = overrides.get(spec.name).map(|value| ConfigSynonym {
            name: spec.name.to_owned(),
            value: resolved.get(spec.name).or_else(|| Some(value.to_string())),
            source: ConfigSource::Group,
        });
        let mut defaults = describe::places(broker, spec.synonyms);
        if defaults.is_empty() {
            // dohle has no broker option for this default, although Kafka may have one, so report the built-in default.
            defaults.push(ConfigSynonym {
                name: spec.synonyms.first().unwrap_or(&spec.name).to_string(),
                value: Some(spec.default.to_owned()),
                source: ConfigSource::Default,
            });
        }
        let synonyms: Vec<ConfigSynonym> = own.into_iter().chain(defaults).collect();
        ConfigEntry {
            name: spec.name.to_owned(),
            value: resolved.get(spec.name),
            source: synonyms
                .first()
                .map_or(ConfigSource::Default, |synonym| synonym.source),
            is_sensitive: false,
            read_only: false,
            config_type: spec.config_type,
            documentation: spec.doc,
            synonyms,
        }
    });
    entries.collect()
}

/// Validates the options whose values are keywords.
fn words(config: &GroupConfig) -> Result<(), InvalidConfig> {
    let isolation = config.share_isolation_level.as_str();
    if !matches!(isolation, "read_committed" | "read_uncommitted") {
        return Err(InvalidConfig::value(
            "share.isolation.level",
            isolation,
            "String must be one of: read_committed, read_uncommitted",
        ));
    }
    let reset = config.share_auto_offset_reset.as_str();
    // Kafka rejects a negative duration, and forms such as `1h`.
    let is_known = matches!(reset, "earliest" | "latest")
        || reset.strip_prefix("by_duration:").is_some_and(|text| {
            text.starts_with(['P', 'p']) && crate::units::duration_ms(text).is_some()
        });
    if !is_known {
        return Err(InvalidConfig::value(
            "share.auto.offset.reset",
            reset,
            format!(
                "Invalid value `{reset}` for configuration share.auto.offset.reset. The value must be either 'earliest', 'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'."
            ),
        ));
    }
    if let Some(assignor) = &config.streams_assignor_name
        && !STREAMS_ASSIGNORS.contains(&assignor.as_str())
    {
        return Err(InvalidConfig::Other(format!(
            "streams.assignor.name '{assignor}' is not a registered task assignor. Registered assignors are: [{}].",
            STREAMS_ASSIGNORS.join(", ")
        )));
    }
    if config.errors_deadletterqueue_topic_name.starts_with("__") {
        return Err(InvalidConfig::Other(
            "errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'".to_owned(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;

    #[test]
    fn refusals_are_in_kafkas_words() {
        let table = [
            ("consumer.session.timeout.ms", "50000", "taken"),
            ("share.auto.offset.reset", "earliest", "taken"),
            ("share.auto.offset.reset", "by_duration:P1DT2H3.5S", "taken"),
            (
                "share.auto.offset.reset",
                "by_duration:PT-1S",
                "share.auto.offset.reset",
            ),
            (
                "share.auto.offset.reset",
                "by_duration:PT",
                "share.auto.offset.reset",
            ),
            (
                "share.auto.offset.reset",
                "by_duration:-PT1S",
                "share.auto.offset.reset",
            ),
            (
                "share.auto.offset.reset",
                "by_duration:1h",
                "share.auto.offset.reset",
            ),
            ("no.such", "1", "Unknown group config name: no.such"),
            (
                "consumer.session.timeout.ms",
                "1",
                "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
            ),
            (
                "streams.num.standby.replicas",
                "3",
                "streams.num.standby.replicas must be less than or equal to 2",
            ),
            (
                "share.delivery.count.limit",
                "1",
                "Invalid value 1 for configuration share.delivery.count.limit: Value must be at least 2",
            ),
            (
                "share.isolation.level",
                "none",
                "String must be one of: read_committed, read_uncommitted",
            ),
            (
                "streams.rack.aware.assignment.tags",
                "a,b,a",
                "must not contain duplicate",
            ),
            (
                "streams.assignor.name",
                "none",
                "is not a registered task assignor",
            ),
            (
                "errors.deadletterqueue.topic.name",
                "__x",
                "must not start with '__'",
            ),
        ];
        for (name, value, expected) in table {
            let overrides = ConfigOverrides::from([(name.to_owned(), value.to_owned())]);
            let rendered = match validate(&BrokerConfig::default(), &overrides) {
                Ok(()) => "taken".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(rendered.contains(expected), "{name}={value}: {rendered}");
        }
        let nothing = ConfigOverrides::new();
        assert_eq!(
            resolve(&BrokerConfig::default(), &nothing),
            GroupConfig {
                streams_assignor_name: Some("sticky".to_owned()),
                ..GroupConfig::default()
            }
        );
    }

    #[test]
    fn a_group_shows_what_it_set_over_the_default() {
        let overrides = [("share.delivery.count.limit".to_owned(), "7".to_owned())];
        let entries = describe(&BrokerConfig::default(), &overrides.into());
        let internal = GROUP_OPTIONS
            .iter()
            .filter(|spec| spec.is_internal())
            .count();
        assert_eq!(
            (entries.len() + internal, internal),
            (GROUP_OPTIONS.len(), 6)
        );
        let find = |name: &str| entries.iter().find(|entry| entry.name == name).unwrap();
        let set = find("share.delivery.count.limit");
        assert_eq!(
            (set.value.as_deref(), set.source),
            (Some("7"), ConfigSource::Group)
        );
        assert_eq!(set.synonyms[1].name, "group.share.delivery.count.limit");
        assert_eq!(set.synonyms[1].value.as_deref(), Some("5"));
        assert_eq!(
            find("share.session.timeout.ms").source,
            ConfigSource::Default
        );
    }

    #[test]
    fn the_brokers_own_options_are_the_defaults_and_the_bounds() {
        let mut broker = BrokerConfig::default();
        for (name, value) in [
            ("group.consumer.min.session.timeout.ms", "5000"),
            ("group.consumer.max.session.timeout.ms", "20000"),
            ("group.consumer.session.timeout.ms", "10000"),
            ("group.streams.max.standby.replicas", "4"),
        ] {
            broker.set_static(name, value, Origin::File).unwrap();
        }
        let rendered = |name: &str, value: &str| {
            let overrides = ConfigOverrides::from([(name.to_owned(), value.to_owned())]);
            let rendered = validate(&broker, &overrides);
            rendered.map_or_else(|error| error.to_string(), |()| "taken".to_owned())
        };
        assert_eq!(rendered("consumer.session.timeout.ms", "6000"), "taken");
        assert_eq!(rendered("streams.num.standby.replicas", "4"), "taken");
        assert_eq!(
            rendered("consumer.session.timeout.ms", "45000"),
            "consumer.session.timeout.ms must be in the range 5000 to 20000 inclusive."
        );
        // Checked against the broker's session timeout, not against Kafka's default.
        assert_eq!(
            rendered("consumer.heartbeat.interval.ms", "12000"),
            "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms"
        );
        let entries = describe(&broker, &ConfigOverrides::new());
        let mut entries = entries.iter();
        let shown = entries.find(|entry| entry.name == "consumer.session.timeout.ms");
        let shown = shown.unwrap();
        assert_eq!(shown.value.as_deref(), Some("10000"));
        assert_eq!(shown.source, ConfigSource::StaticBroker);
        let names = shown.synonyms.iter().map(|synonym| synonym.name.as_str());
        assert!(names.eq(["group.consumer.session.timeout.ms"; 2]));
    }

    #[test]
    fn what_no_group_can_be_run_by_is_named() {
        let rendered = |name: &str, value: &str| {
            let mut broker = BrokerConfig::default();
            broker.set_static(name, value, Origin::File).unwrap();
            unusable(&broker).map(|(key, _)| key)
        };
        let assignors = "group.consumer.assignors";
        assert_eq!(rendered(assignors, &CONSUMER_ASSIGNORS.join(",")), None);
        assert_eq!(rendered(assignors, "uniform,mine"), Some(assignors));
        let heartbeat = "group.consumer.heartbeat.interval.ms";
        assert_eq!(rendered(heartbeat, "45000"), Some(heartbeat));
    }
}
