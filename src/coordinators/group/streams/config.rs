//! The options for streams groups: broker defaults and per-group overrides.

use std::str::FromStr;
use std::sync::Arc;

use super::topology::Pairs;
use dohle_base::config::{BrokerConfig, ConfigOverrides};

/// The effective settings of a streams group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsSettings {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i32,
    pub initial_rebalance_delay_ms: i32,
    pub task_offset_interval_ms: i32,
    pub acceptable_recovery_lag: i64,
    pub standby_replicas: i32,
    pub warmup_replicas: i32,
    /// The copies of a task should be on members that differ in these tags.
    pub spread_over: Vec<Arc<str>>,
    pub max_size: usize,
    pub stores_descriptions: bool,
}

impl StreamsSettings {
    /// The settings stored with each epoch, under Kafka's names. A change triggers a new assignment.
    pub fn assignment_configs(&self) -> Pairs {
        let standby = self.standby_replicas.to_string();
        let mut configs = vec![("num.standby.replicas".into(), standby.into())];
        if !self.spread_over.is_empty() {
            let tags = self.spread_over.join(",");
            configs.push(("rack.aware.assignment.tags".into(), tags.into()));
        }
        configs
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Bounds<T> {
    min: T,
    max: T,
}

/// `group.streams.*`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsGroupConfig {
    defaults: StreamsSettings,
    /// The bounds for a group's own settings.
    session_timeout_ms: Bounds<i32>,
    heartbeat_interval_ms: Bounds<i32>,
    assignment_interval_ms: Bounds<i32>,
    min_task_offset_interval_ms: i32,
    max_standby_replicas: i32,
    max_warmup_replicas: i32,
}

impl StreamsGroupConfig {
    pub fn of_broker(config: &BrokerConfig) -> Self {
        let tags = config.group_streams_rack_aware_assignment_tags.iter();
        Self {
            defaults: StreamsSettings {
                session_timeout_ms: config.group_streams_session_timeout_ms,
                heartbeat_interval_ms: config.group_streams_heartbeat_interval_ms,
                assignment_interval_ms: config.group_streams_assignment_interval_ms,
                initial_rebalance_delay_ms: config.group_streams_initial_rebalance_delay_ms,
                task_offset_interval_ms: config.group_streams_task_offset_interval_ms,
                acceptable_recovery_lag: config.group_streams_acceptable_recovery_lag,
                standby_replicas: config.group_streams_num_standby_replicas,
                warmup_replicas: config.group_streams_num_warmup_replicas,
                spread_over: tags.map(|tag| tag.as_str().into()).collect(),
                max_size: usize::try_from(config.group_streams_max_size).unwrap_or(0),
                stores_descriptions: config
                    .group_streams_topology_description_plugin_class
                    .is_some(),
            },
            session_timeout_ms: Bounds {
                min: config.group_streams_min_session_timeout_ms,
                max: config.group_streams_max_session_timeout_ms,
            },
            heartbeat_interval_ms: Bounds {
                min: config.group_streams_min_heartbeat_interval_ms,
                max: config.group_streams_max_heartbeat_interval_ms,
            },
            assignment_interval_ms: Bounds {
                min: config.group_streams_min_assignment_interval_ms,
                max: config.group_streams_max_assignment_interval_ms,
            },
            min_task_offset_interval_ms: config.group_streams_min_task_offset_interval_ms,
            max_standby_replicas: config.group_streams_max_standby_replicas,
            max_warmup_replicas: config.group_streams_max_warmup_replicas,
        }
    }

    /// Applies the group's overrides and the dynamic cluster-wide configs, within the bounds.
    pub fn settings(&self, group: &ConfigOverrides, brokers: &ConfigOverrides) -> StreamsSettings {
        let own = |name: &str, bounds, default: i32| set(group, name, bounds).unwrap_or(default);
        let all = &self.defaults;
        let interval = self.assignment_interval_ms;
        let of_all = set(brokers, "group.streams.assignment.interval.ms", interval);
        let tags = group.get("streams.rack.aware.assignment.tags").map(|tags| {
            let tags = tags.split(',').map(str::trim).filter(|tag| !tag.is_empty());
            tags.map(Into::into).collect()
        });
        StreamsSettings {
            session_timeout_ms: own(
                "streams.session.timeout.ms",
                self.session_timeout_ms,
                all.session_timeout_ms,
            ),
            heartbeat_interval_ms: own(
                "streams.heartbeat.interval.ms",
                self.heartbeat_interval_ms,
                all.heartbeat_interval_ms,
            ),
            assignment_interval_ms: own(
                "streams.assignment.interval.ms",
                interval,
                of_all.unwrap_or(all.assignment_interval_ms),
            ),
            initial_rebalance_delay_ms: own(
                "streams.initial.rebalance.delay.ms",
                Bounds {
                    min: 0,
                    max: i32::MAX,
                },
                all.initial_rebalance_delay_ms,
            ),
            task_offset_interval_ms: own(
                "streams.task.offset.interval.ms",
                Bounds {
                    min: self.min_task_offset_interval_ms,
                    max: i32::MAX,
                },
                all.task_offset_interval_ms,
            ),
            acceptable_recovery_lag: set(
                group,
                "streams.acceptable.recovery.lag",
                Bounds {
                    min: 0,
                    max: i64::MAX,
                },
            )
            .unwrap_or(all.acceptable_recovery_lag),
            standby_replicas: own(
                "streams.num.standby.replicas",
                Bounds {
                    min: 0,
                    max: self.max_standby_replicas,
                },
                all.standby_replicas,
            ),
            warmup_replicas: own(
                "streams.num.warmup.replicas",
                Bounds {
                    min: 0,
                    max: self.max_warmup_replicas,
                },
                all.warmup_replicas,
            ),
            spread_over: tags.unwrap_or_else(|| all.spread_over.clone()),
            max_size: all.max_size,
            stores_descriptions: all.stores_descriptions,
        }
    }
}

fn set<T: FromStr + Ord>(among: &ConfigOverrides, name: &str, bounds: Bounds<T>) -> Option<T> {
    let value: T = among.get(name)?.trim().parse().ok()?;
    Some(value.min(bounds.max).max(bounds.min))
}
