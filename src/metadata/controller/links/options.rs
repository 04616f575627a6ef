//! Selects the topic configs of another cluster that are valid in this one. Used by cluster links and by imports.

use dohle_base::config::quorum_options::QUORUM_ACKS;
use dohle_base::config::service_topic_options::handling;
use dohle_base::config::{ConfigOverrides, topic};

/// These configs refer to brokers of the other cluster.
const OF_BROKERS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Kept,
    /// Dropped silently.
    Dropped,
    /// Dropped and reported, because the config or its value is not supported.
    Named,
}

pub fn fate(key: &str, value: &str) -> Fate {
    // The operator sets `quorum.acks` separately in each cluster.
    if OF_BROKERS.contains(&key)
        || key == QUORUM_ACKS
        || handling(key).is_some_and(|service| !service.is_mirrored)
    {
        return Fate::Dropped;
    }
    // Remote storage settings apply only to the other cluster.
    let is_valid = topic::validate(&ConfigOverrides::from([(key, value)])).is_ok();
    match is_valid && !key.starts_with("remote.") {
        true => Fate::Kept,
        false => Fate::Named,
    }
}

/// Whether a cluster-wide config only has Kafka's default value. Kafka 4 stores this default as if a user had set it, and it must not override
/// dohle's own configuration.
pub fn is_no_choice(key: &str, value: &str) -> bool {
    (key, value) == ("min.insync.replicas", "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_option_prevents_mirroring_a_topic() {
        let table = [
            ("cleanup.policy", "compact", Fate::Kept),
            // Allowed before Kafka 4.0.
            ("segment.bytes", "1000", Fate::Named),
            ("message.format.version", "2.8-IV1", Fate::Named),
            ("remote.storage.enable", "true", Fate::Named),
            (OF_BROKERS[0], "0:1", Fate::Dropped),
            (QUORUM_ACKS, "true", Fate::Dropped),
            ("schema.registry.writable", "true", Fate::Dropped),
        ];
        for (key, value, expected) in table {
            assert_eq!(fate(key, value), expected, "{key}");
        }
    }
}
