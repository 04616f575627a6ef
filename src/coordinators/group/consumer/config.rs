//! The options for consumer groups: broker defaults and per-group overrides.

use super::draft::GroupSettings;
use crate::assignor::Assignor;
use dohle_base::config::{BrokerConfig, ConfigOverrides, MigrationPolicy};

/// `group.consumer.*`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupConfig {
    pub defaults: GroupSettings,
    /// The bounds for a group's own settings.
    pub min: GroupSettings,
    pub max: GroupSettings,
    pub max_size: usize,
    /// In order of preference.
    pub assignors: Vec<Assignor>,
    pub migration_policy: MigrationPolicy,
    pub regex_refresh_interval_ms: i64,
}

impl ConsumerGroupConfig {
    pub fn of_broker(config: &BrokerConfig) -> Self {
        let names = config.group_consumer_assignors.iter();
        Self {
            defaults: GroupSettings {
                session_timeout_ms: config.group_consumer_session_timeout_ms,
                heartbeat_interval_ms: config.group_consumer_heartbeat_interval_ms,
                assignment_interval_ms: config.group_consumer_assignment_interval_ms,
            },
            min: GroupSettings {
                session_timeout_ms: config.group_consumer_min_session_timeout_ms,
                heartbeat_interval_ms: config.group_consumer_min_heartbeat_interval_ms,
                assignment_interval_ms: config.group_consumer_min_assignment_interval_ms,
            },
            max: GroupSettings {
                session_timeout_ms: config.group_consumer_max_session_timeout_ms,
                heartbeat_interval_ms: config.group_consumer_max_heartbeat_interval_ms,
                assignment_interval_ms: config.group_consumer_max_assignment_interval_ms,
            },
            max_size: usize::try_from(config.group_consumer_max_size).unwrap_or(0),
            assignors: names.filter_map(|name| Assignor::from_name(name)).collect(),
            migration_policy: config.group_consumer_migration_policy,
            regex_refresh_interval_ms: i64::from(config.group_consumer_regex_refresh_interval_ms),
        }
    }

    /// Applies the group's overrides and the dynamic cluster-wide configs, within the bounds.
    pub fn settings(
        &self,
        overrides: &ConfigOverrides,
        brokers: &ConfigOverrides,
    ) -> GroupSettings {
        let set = |among: &ConfigOverrides, name: &str, of: fn(&GroupSettings) -> i32| {
            let set = among.get(name).and_then(|value| value.trim().parse().ok());
            set.map(|value: i32| value.min(of(&self.max)).max(of(&self.min)))
        };
        let own = |name: &str, of: fn(&GroupSettings) -> i32| {
            let of_all = || set(brokers, &format!("group.{name}"), of);
            let set = set(overrides, name, of).or_else(of_all);
            set.unwrap_or(of(&self.defaults))
        };
        GroupSettings {
            session_timeout_ms: own("consumer.session.timeout.ms", |of| of.session_timeout_ms),
            heartbeat_interval_ms: own("consumer.heartbeat.interval.ms", |of| {
                of.heartbeat_interval_ms
            }),
            assignment_interval_ms: own("consumer.assignment.interval.ms", |of| {
                of.assignment_interval_ms
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_comes_before_all_brokers_and_both_keep_to_the_bounds() {
        let config = ConsumerGroupConfig::of_broker(&BrokerConfig::default());
        let set = |name: &str, value: &str| -> ConfigOverrides {
            [(name.to_owned(), value.to_owned())].into()
        };
        let interval = |own: &ConfigOverrides, brokers: &ConfigOverrides| {
            config.settings(own, brokers).assignment_interval_ms
        };
        let nothing = ConfigOverrides::new();
        let brokers = set("group.consumer.assignment.interval.ms", "3000");
        let own = set("consumer.assignment.interval.ms", "4000");
        assert_eq!(interval(&nothing, &nothing), 1_000);
        assert_eq!(interval(&nothing, &brokers), 3_000);
        assert_eq!(interval(&own, &brokers), 4_000);
        let too_long = set("group.consumer.assignment.interval.ms", "99999");
        assert_eq!(interval(&nothing, &too_long), 15_000);
    }
}
