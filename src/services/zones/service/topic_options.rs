//! The topic option that selects how records travel between zones. It is not in `TopicConfig`, which cannot get new fields, and DescribeConfigs lists it
//! only where it is set.

use super::options::Valid::Any;
use super::options::{InvalidConfig, option_table};
use super::overrides::ConfigOverrides;
use super::value::{ReplicationTransport, trim};

pub const TRANSPORT: &str = "replication.transport";
/// A broker option of the zone service, for crates that cannot depend on that service.
pub const BUCKET_URL: &str = "zone.bucket.url";
/// Like `BUCKET_URL`.
pub const ADDRESS_RANGES: &str = "zone.client.address.ranges";

option_table! {
    /// A topic's options for traffic between zones.
    #[non_exhaustive]
    pub struct TRANSPORT_OPTIONS as TransportOptions {
        transport: ReplicationTransport = "replication.transport" "direct" Any, None, ClusterWide, [] "How records reach replicas in other zones: direct, or bucket to send them through the object store, which costs less and delays acknowledgments.";
    }
}

impl TransportOptions {
    pub(super) fn parse(overrides: &ConfigOverrides) -> Result<Self, InvalidConfig> {
        let mut options = Self::default();
        for (name, value) in overrides {
            options.set(name, value).transpose()?;
        }
        Ok(options)
    }
}

/// Whether a topic has `replication.transport=bucket`. The option has no broker default.
pub fn uses_bucket(overrides: &ConfigOverrides) -> bool {
    overrides
        .get(TRANSPORT)
        .is_some_and(|value| trim(value.as_str()) == "bucket")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::topic_policy::EffectiveConfigs;
    use crate::config::{BrokerConfig, describe, topic};

    #[test]
    fn only_direct_and_bucket_are_valid() {
        for (value, expected) in [
            ("direct", Some(false)),
            (" bucket ", Some(true)),
            ("Bucket", None),
            ("", None),
        ] {
            let overrides = ConfigOverrides::from([(TRANSPORT, value)]);
            assert_eq!(
                topic::validate(&overrides)
                    .ok()
                    .map(|()| uses_bucket(&overrides)),
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn the_default_applies_to_policies_but_is_not_described() {
        let (broker, unset) = (BrokerConfig::default(), ConfigOverrides::new());
        let described = |overrides: &ConfigOverrides| {
            describe::topic(&broker, overrides)
                .into_iter()
                .find(|entry| entry.name == TRANSPORT)
        };
        assert_eq!(described(&unset), None);
        let entry = described(&ConfigOverrides::from([(TRANSPORT, "bucket")]));
        assert_eq!(entry.unwrap().value.unwrap(), "bucket");
        assert_eq!(
            EffectiveConfigs::new(&broker, &unset)
                .get(TRANSPORT)
                .unwrap(),
            "direct"
        );
    }
}
