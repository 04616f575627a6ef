//! The topic option `quorum.acks`. It is not in `TopicConfig`, which cannot get new fields, and DescribeConfigs lists it only where the topic or the
//! broker sets it.

use super::options::Valid::Any;
use super::options::{InvalidConfig, option_table};
use super::value::OptionValue;
use super::{BrokerConfig, ConfigOverrides};

pub const QUORUM_ACKS: &str = "quorum.acks";
pub const LOG_QUORUM_ACKS: &str = "log.quorum.acks";

option_table! {
    /// A topic's options for quorum acknowledgments.
    #[non_exhaustive]
    pub struct QUORUM_OPTIONS as QuorumOptions {
        quorum_acks: bool = "quorum.acks" "false" Any, None, ClusterWide, ["log.quorum.acks"] "Whether a record is committed once all in-sync replicas but one, and at least min.insync.replicas, have flushed it. One slow replica then delays no write, but an acknowledged record may have one copy fewer. Requires durable.acks, and min.insync.replicas of at least 2.";
    }
}

impl QuorumOptions {
    pub(super) fn validate(overrides: &ConfigOverrides) -> Result<(), InvalidConfig> {
        let value = overrides.get(QUORUM_ACKS);
        value
            .and_then(|value| Self::default().set(QUORUM_ACKS, value))
            .unwrap_or(Ok(()))
    }

    pub(super) fn of(broker: &BrokerConfig, overrides: &ConfigOverrides) -> Self {
        Self {
            quorum_acks: is_requested(broker, overrides),
        }
    }
}

/// The value that a topic sets itself.
pub fn own_value(overrides: &ConfigOverrides) -> Option<bool> {
    bool::parse(overrides.get(QUORUM_ACKS)?).ok()
}

/// The topic's `quorum.acks`, or else the broker's `log.quorum.acks`. The topic's other options may still rule out quorum acknowledgments.
pub fn is_requested(broker: &BrokerConfig, overrides: &ConfigOverrides) -> bool {
    own_value(overrides).unwrap_or(broker.log_quorum_acks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Origin, describe, topic};

    #[test]
    fn the_option_is_described_only_where_it_is_set() {
        let described = |broker: &BrokerConfig, overrides: &ConfigOverrides| {
            let mut entries = describe::topic(broker, overrides).into_iter();
            entries.find(|entry| entry.name == QUORUM_ACKS)?.value
        };
        let (mut broker, unset) = (BrokerConfig::default(), ConfigOverrides::new());
        assert_eq!(described(&broker, &unset), None);
        broker
            .set_static(LOG_QUORUM_ACKS, "true", Origin::File)
            .unwrap();
        assert_eq!(described(&broker, &unset).unwrap(), "true");
        let disabled = ConfigOverrides::from([(QUORUM_ACKS, " False ")]);
        assert_eq!(described(&broker, &disabled).unwrap(), "false");
        assert!(topic::validate(&disabled).is_ok());
        assert!(topic::validate(&ConfigOverrides::from([(QUORUM_ACKS, "yes")])).is_err());
    }
}
