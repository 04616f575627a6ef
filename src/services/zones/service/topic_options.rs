//! The topic option that selects how records travel between zones.

use dohle_base::config::Valid::Any;
use dohle_base::config::service_topic_options::Handling;

dohle_base::topic_options! {
    /// A topic's options for traffic between zones.
    pub struct TransportOptions {
        transport: ReplicationTransport = "replication.transport" "direct" Any, None, "How records reach replicas in other zones: direct, or bucket to send them through the object store, which costs less and delays acknowledgments.";
    }
    with Handling {
        title: "zones",
        position: 20,
        is_mirrored: false,
        audits_values: true,
    };
}

dohle_base::choice! {
    /// `replication.transport`.
    ReplicationTransport { Direct = "direct", Bucket = "bucket" }
    "direct, bucket"
}

#[cfg(test)]
mod tests {
    use dohle_base::config::topic_policy::EffectiveConfigs;
    use dohle_base::config::transport_options::{TRANSPORT, uses_bucket};
    use dohle_base::config::{BrokerConfig, ConfigOverrides, describe, topic};
    use dohle_controller::links::options::{Fate, fate};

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

    #[test]
    fn cluster_links_drop_the_option() {
        assert_eq!(fate(TRANSPORT, "bucket"), Fate::Dropped);
    }
}
