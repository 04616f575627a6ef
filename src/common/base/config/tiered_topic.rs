//! Validation of the topic options of tiered storage, with Kafka's messages.

use super::options::InvalidConfig;
use super::{BrokerConfig, ConfigOverrides, TopicConfig};

/// The local retention value that means "same as the total retention".
const AS_TOTAL: i64 = -2;

fn is_true(overrides: &ConfigOverrides, name: &str) -> bool {
    let value = overrides.get(name);
    value.is_some_and(|value| value.as_str().trim().eq_ignore_ascii_case("true"))
}

/// Whether these options enable tiered storage. `remote.storage.enable` has no broker default.
pub fn is_enabled(overrides: &ConfigOverrides) -> bool {
    is_true(overrides, "remote.storage.enable")
}

/// Rejects a change that disables tiered storage without consent to delete the remote data.
pub fn validate_change(
    before: &ConfigOverrides,
    after: &ConfigOverrides,
) -> Result<(), InvalidConfig> {
    if is_enabled(before) && !is_enabled(after) && !is_true(after, "remote.log.delete.on.disable") {
        return Err(InvalidConfig::Other(
            "It is invalid to disable remote storage without deleting remote data. \
             If you want to keep the remote data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. \
             If you want to disable remote storage and delete all remote data, please set `remote.storage.enable=false,remote.log.delete.on.disable=true`."
                .to_owned(),
        ));
    }
    Ok(())
}

/// The limits of a topic in one unit.
struct Limits {
    /// The suffix of the options' names.
    unit: &'static str,
    total: i64,
    local: i64,
    lag: i64,
}

/// Checks the effective options of a topic that enables tiered storage.
pub(super) fn validate(broker: &BrokerConfig, topic: &TopicConfig) -> Result<(), InvalidConfig> {
    let refuse = |message: &str| Err(InvalidConfig::Other(message.to_owned()));
    if !broker.remote_log_storage_system_enable {
        return refuse(
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.",
        );
    }
    if topic.cleanup_policy.compact {
        return refuse(
            "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list.",
        );
    }
    let limits = [
        Limits {
            unit: "bytes",
            total: topic.retention_bytes,
            local: topic.local_retention_bytes,
            lag: topic.remote_copy_lag_bytes,
        },
        Limits {
            unit: "ms",
            total: topic.retention_ms,
            local: topic.local_retention_ms,
            lag: topic.remote_copy_lag_ms,
        },
    ];
    limits.iter().try_for_each(Limits::check_local)?;
    limits.iter().try_for_each(Limits::check_lag)?;
    if topic.remote_log_copy_disable {
        limits.iter().try_for_each(Limits::check_frozen)?;
    }
    Ok(())
}

impl Limits {
    fn check_local(&self) -> Result<(), InvalidConfig> {
        let Self {
            unit, total, local, ..
        } = *self;
        let reason = if total < 0 {
            return Ok(());
        } else if local == -1 {
            format!("Value must not be -1 as retention.{unit} value is set as {total}.")
        } else if local > total {
            format!("Value must not be more than retention.{unit} property value: {total}")
        } else {
            return Ok(());
        };
        Err(InvalidConfig::value(
            &format!("local.retention.{unit}"),
            &local.to_string(),
            reason,
        ))
    }

    fn check_lag(&self) -> Result<(), InvalidConfig> {
        let Self {
            unit,
            total,
            local,
            lag,
        } = *self;
        let effective = if local == AS_TOTAL { total } else { local };
        if effective < 0 || lag <= effective {
            return Ok(());
        }
        let reason =
            format!("Value must not exceed local.retention.{unit} (effective value: {effective})");
        Err(InvalidConfig::value(
            &format!("remote.copy.lag.{unit}"),
            &lag.to_string(),
            reason,
        ))
    }

    fn check_frozen(&self) -> Result<(), InvalidConfig> {
        if self.local == AS_TOTAL || self.local == self.total {
            return Ok(());
        }
        let unit = self.unit;
        Err(InvalidConfig::Other(format!(
            "When `remote.log.copy.disable` is set to true, the `local.retention.{unit}` and `retention.{unit}` must be set to the \
             identical value because there will be no more logs copied to the remote storage."
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Origin, topic};

    fn overrides(text: &str) -> ConfigOverrides {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn a_tiered_topic_is_validated_against_the_broker() {
        let mut broker = BrokerConfig::default();
        let plain = overrides("remote.storage.enable=true");
        assert!(topic::validate_beside(&broker, &plain).is_err());
        broker
            .set_static("remote.log.storage.system.enable", "true", Origin::File)
            .unwrap();
        for (options, expected) in [
            ("local.retention.ms=5", "accepted"),
            (
                "retention.ms=-1 local.retention.ms=-1 remote.copy.lag.ms=9",
                "accepted",
            ),
            ("cleanup.policy=compact,delete", "only supports"),
            ("local.retention.ms=-1", "must not be -1"),
            (
                "retention.bytes=5 local.retention.bytes=6",
                "must not be more",
            ),
            ("retention.ms=5 remote.copy.lag.ms=6", "must not exceed"),
            ("remote.log.copy.disable=true", "accepted"),
            (
                "remote.log.copy.disable=true local.retention.ms=5",
                "identical",
            ),
        ] {
            let set = overrides(&format!("remote.storage.enable=true {options}"));
            let outcome = topic::validate_beside(&broker, &set);
            let outcome =
                outcome.map_or_else(|error| error.to_string(), |()| "accepted".to_owned());
            assert!(outcome.contains(expected), "{options}: {outcome}");
        }
    }

    #[test]
    fn disabling_requires_consent() {
        let before = overrides("remote.storage.enable=TRUE");
        assert!(validate_change(&before, &overrides("")).is_err());
        assert!(validate_change(&before, &overrides("remote.log.delete.on.disable=true")).is_ok());
        assert!(validate_change(&overrides(""), &overrides("remote.storage.enable=false")).is_ok());
    }
}
