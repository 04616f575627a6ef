//! The options for share groups: broker defaults and per-group overrides.

use super::partition::Limits;
use dohle_base::config::{BrokerConfig, ConfigOverrides, GroupConfig};

/// The effective settings of a share group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareSettings {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i32,
    pub max_size: usize,
    pub initialize_retry_interval_ms: i64,
}

/// `group.share.*`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareGroupConfig {
    defaults: ShareSettings,
    /// The bounds for a group's own settings.
    session_timeout_ms: (i32, i32),
    heartbeat_interval_ms: (i32, i32),
    assignment_interval_ms: (i32, i32),
}

impl ShareGroupConfig {
    pub fn of_broker(config: &BrokerConfig) -> Self {
        Self {
            defaults: ShareSettings {
                session_timeout_ms: config.group_share_session_timeout_ms,
                heartbeat_interval_ms: config.group_share_heartbeat_interval_ms,
                assignment_interval_ms: config.group_share_assignment_interval_ms,
                max_size: usize::try_from(config.group_share_max_size).unwrap_or(0),
                initialize_retry_interval_ms: i64::from(
                    config.group_share_initialize_retry_interval_ms,
                ),
            },
            session_timeout_ms: (
                config.group_share_min_session_timeout_ms,
                config.group_share_max_session_timeout_ms,
            ),
            heartbeat_interval_ms: (
                config.group_share_min_heartbeat_interval_ms,
                config.group_share_max_heartbeat_interval_ms,
            ),
            assignment_interval_ms: (
                config.group_share_min_assignment_interval_ms,
                config.group_share_max_assignment_interval_ms,
            ),
        }
    }

    /// Applies the group's overrides and the dynamic cluster-wide configs.
    pub fn settings(
        &self,
        overrides: &ConfigOverrides,
        brokers: &ConfigOverrides,
    ) -> ShareSettings {
        let set = |among: &ConfigOverrides, name: &str, (min, max): (i32, i32)| {
            let set = among.get(name).and_then(|value| value.trim().parse().ok());
            set.map(|value: i32| value.min(max).max(min))
        };
        let own = |name: &str, bounds| set(overrides, name, bounds);
        let of_all = "group.share.assignment.interval.ms";
        let defaults = self.defaults;
        ShareSettings {
            session_timeout_ms: own("share.session.timeout.ms", self.session_timeout_ms)
                .unwrap_or(defaults.session_timeout_ms),
            heartbeat_interval_ms: own("share.heartbeat.interval.ms", self.heartbeat_interval_ms)
                .unwrap_or(defaults.heartbeat_interval_ms),
            assignment_interval_ms: own(
                "share.assignment.interval.ms",
                self.assignment_interval_ms,
            )
            .or_else(|| set(brokers, of_all, self.assignment_interval_ms))
            .unwrap_or(defaults.assignment_interval_ms),
            ..defaults
        }
    }
}

/// The limits that apply to a group's records in one partition.
pub fn limits(broker: &BrokerConfig, overrides: &ConfigOverrides, group: &GroupConfig) -> Limits {
    let own = |name: &str, of_all: i32, min: i32, max: i32| {
        let own = overrides
            .get(name)
            .and_then(|value| value.trim().parse().ok());
        own.map_or(of_all, |own: i32| own.min(max).max(min))
    };
    let deliveries = own(
        "share.delivery.count.limit",
        broker.group_share_delivery_count_limit,
        broker.group_share_min_delivery_count_limit,
        broker.group_share_max_delivery_count_limit,
    );
    let lock_ms = own(
        "share.record.lock.duration.ms",
        broker.group_share_record_lock_duration_ms,
        broker.group_share_min_record_lock_duration_ms,
        broker.group_share_max_record_lock_duration_ms,
    );
    let locks = own(
        "share.partition.max.record.locks",
        broker.group_share_partition_max_record_locks,
        broker.group_share_min_partition_max_record_locks,
        broker.group_share_max_partition_max_record_locks,
    );
    Limits {
        lock_ms: i64::from(lock_ms),
        deliveries: i16::try_from(deliveries).unwrap_or(i16::MAX),
        locks: i64::from(locks),
        renews: group.share_renew_acknowledge_enable,
        buries: !group.errors_deadletterqueue_topic_name.is_empty(),
        rest_ms: (
            i64::from(group.share_redelivery_delay_ms),
            i64::from(group.share_redelivery_delay_max_ms),
        ),
    }
}
