//! The retention hold: after a restore or an import, nothing expires until an operator has reviewed what would be deleted.
//!
//! The hold is a cluster-wide dynamic option. Changing it is therefore authorized and audited like any other option, and releases that do not know it
//! store it without effect. No file and no single broker can override it.

use super::{ConfigOverrides, InvalidConfig, TopicConfig};

pub const OPTION: &str = "log.retention.hold.enable";

/// The value of `local.retention.*` that means "the same as `retention.*`".
const AS_TOTAL: i64 = -2;
const UNLIMITED: i64 = -1;

/// Whether this value of the option sets the hold.
pub fn is_on(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

/// Whether the hold is set. `cluster_wide` has the dynamic options that apply to all brokers.
pub fn is_set(cluster_wide: &ConfigOverrides) -> bool {
    cluster_wide.get(OPTION).is_some_and(|value| is_on(value))
}

pub(super) fn not_cluster_wide() -> InvalidConfig {
    InvalidConfig::Other(format!(
        "{OPTION} can be set only at runtime, for all brokers: run `dohle configs set broker {OPTION}=true`"
    ))
}

/// Changes a topic's options so that no record expires or is compacted. Local segments that are already in the object store are still deleted.
pub fn apply(config: &mut TopicConfig) {
    for (total, local) in [
        (&mut config.retention_ms, &mut config.local_retention_ms),
        (
            &mut config.retention_bytes,
            &mut config.local_retention_bytes,
        ),
    ] {
        if *local == AS_TOTAL {
            *local = (*total).max(UNLIMITED);
        }
        *total = UNLIMITED;
    }
    // Leave the cleanup policy unchanged, because it also decides how a log is recovered and which records are valid.
    config.min_compaction_lag_ms = i64::MAX;
    config.max_compaction_lag_ms = i64::MAX;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::broker::validate_overrides;
    use crate::config::{BrokerConfig, Origin};

    #[test]
    fn local_retention_outlasts_the_hold() {
        let mut config = TopicConfig {
            retention_ms: 5,
            retention_bytes: 9,
            local_retention_bytes: 3,
            ..TopicConfig::default()
        };
        apply(&mut config);
        assert_eq!((config.retention_ms, config.retention_bytes), (-1, -1));
        let local = (config.local_retention_ms, config.local_retention_bytes);
        assert_eq!(local, (5, 3));
    }

    #[test]
    fn only_the_whole_cluster_has_a_hold() {
        let mut config = BrokerConfig::default();
        assert!(config.set_static(OPTION, "true", Origin::File).is_err());
        let overrides = [(OPTION.to_owned(), "true".to_owned())].into();
        assert!(validate_overrides(&config, &overrides, true).is_err());
        assert!(validate_overrides(&config, &overrides, false).is_ok());
    }
}
