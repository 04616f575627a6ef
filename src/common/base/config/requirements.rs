//! Requirements that involve several broker options, or that an option's own range cannot express.

use std::path::PathBuf;

use super::broker::{ALL_CORDONED, BrokerConfig, absolute};
use super::options::InvalidConfig;
use super::overrides::ConfigOverrides;

/// A requirement that a configuration does not meet.
pub struct Violation {
    /// The option to change.
    pub(super) key: String,
    /// The error text that follows the option's name.
    pub(super) reason: String,
    /// Apache Kafka's message, which is returned to clients that alter configs.
    kafka_message: String,
}

impl From<Violation> for InvalidConfig {
    fn from(violation: Violation) -> Self {
        Self::Other(violation.kafka_message)
    }
}

/// `reason` follows the name `key` in the error message.
pub fn require(holds: bool, key: &str, reason: &str) -> Result<(), Violation> {
    if holds {
        return Ok(());
    }
    Err(Violation {
        key: key.to_owned(),
        reason: reason.to_owned(),
        kafka_message: format!("requirement failed: {key} {reason}"),
    })
}

/// Returns the first violation, in the order in which Kafka checks.
pub(super) fn check(config: &BrokerConfig) -> Result<(), Violation> {
    require(
        config.log_roll_ms.is_none_or(|ms| ms >= 1),
        "log.roll.ms",
        "must be greater than or equal to 1",
    )?;
    require(
        config.log_roll_jitter_ms.is_none_or(|ms| ms >= 0),
        "log.roll.jitter.ms",
        "must be greater than or equal to 0",
    )?;
    require(
        super::topic::resolve(config, &ConfigOverrides::new()).retention_ms != 0,
        "log.retention.ms",
        "must be unlimited (-1) or, greater than or equal to 1",
    )?;
    require(
        config.max_connections_per_ip > 0 || !config.max_connections_per_ip_overrides.is_empty(),
        "max.connections.per.ip",
        "can be set to zero only if max.connections.per.ip.overrides property is set.",
    )?;
    require(
        config.memory_budget_bytes == 0 || config.memory_budget_bytes >= 16 << 20,
        "memory.budget.bytes",
        "must be 0 or at least 16777216 (16 MiB)",
    )?;
    require(
        !config.remote_log_storage_system_enable || config.remote_log_storage_url.is_some(),
        "remote.log.storage.url",
        "must be set when remote.log.storage.system.enable is true, for example to s3://bucket/prefix or file:///directory",
    )?;
    require(
        !config.log_quorum_acks || config.log_durable_acks,
        "log.quorum.acks",
        "cannot be true while log.durable.acks is false",
    )?;
    super::service_options::check(config)?;
    cordoned_log_dirs(config)?;
    assignment_intervals(config)?;
    let threads = i64::from(config.log_cleaner_threads);
    let per_thread = config.log_cleaner_dedupe_buffer_size.checked_div(threads);
    require(
        per_thread.is_none_or(|bytes| bytes > 1 << 20),
        "log.cleaner.dedupe.buffer.size",
        "must be at least 1MB per cleaner thread.",
    )?;
    let min = config.log_cleaner_min_compaction_lag_ms;
    let max = config.log_cleaner_max_compaction_lag_ms;
    if min > max {
        return Err(Violation {
            key: "log.cleaner.min.compaction.lag.ms".to_owned(),
            reason: format!("must not exceed log.cleaner.max.compaction.lag.ms ({max})"),
            kafka_message: format!(
                "conflict topic config setting min.compaction.lag.ms ({min}) > max.compaction.lag.ms ({max})"
            ),
        });
    }
    Ok(())
}

fn cordoned_log_dirs(config: &BrokerConfig) -> Result<(), Violation> {
    let violation = |reason: String, kafka_message: &str| Violation {
        key: "cordoned.log.dirs".to_owned(),
        reason,
        kafka_message: format!("requirement failed: {kafka_message}"),
    };
    let cordoned = &config.cordoned_log_dirs;
    if cordoned.iter().any(|dir| dir.as_os_str() == ALL_CORDONED) {
        if cordoned.len() == 1 {
            return Ok(());
        }
        return Err(violation(
            "* cannot be combined with other directories".to_owned(),
            "When cordoned.log.dirs is set to *, it must not contain other values",
        ));
    }
    let dirs: Vec<PathBuf> = config.log_dirs.iter().map(|dir| absolute(dir)).collect();
    let unknown = cordoned.iter().filter(|dir| !dirs.contains(&absolute(dir)));
    let unknown: Vec<String> = unknown.map(|dir| dir.display().to_string()).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    let unknown = unknown.join(", ");
    Err(violation(
        format!("these directories are not in log.dirs: {unknown}"),
        &format!(
            "All entries in cordoned.log.dirs must be present in log.dirs or log.dir. Missing entries : {unknown}"
        ),
    ))
}

fn assignment_intervals(broker: &BrokerConfig) -> Result<(), Violation> {
    let intervals = [
        (
            "consumer",
            broker.group_consumer_assignment_interval_ms,
            broker.group_consumer_min_assignment_interval_ms,
            broker.group_consumer_max_assignment_interval_ms,
        ),
        (
            "share",
            broker.group_share_assignment_interval_ms,
            broker.group_share_min_assignment_interval_ms,
            broker.group_share_max_assignment_interval_ms,
        ),
        (
            "streams",
            broker.group_streams_assignment_interval_ms,
            broker.group_streams_min_assignment_interval_ms,
            broker.group_streams_max_assignment_interval_ms,
        ),
    ];
    for (kind, interval_ms, min_ms, max_ms) in intervals {
        let (how, which) = if interval_ms > max_ms {
            ("less", "max")
        } else if interval_ms < min_ms {
            ("greater", "min")
        } else {
            continue;
        };
        let key = format!("group.{kind}.assignment.interval.ms");
        let reason =
            format!("must be {how} than or equal to group.{kind}.{which}.assignment.interval.ms");
        return Err(Violation {
            kafka_message: format!("{key} {reason}"),
            key,
            reason,
        });
    }
    Ok(())
}
