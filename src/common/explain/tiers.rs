//! The sizes of tiered partitions, which the topic listings show. A broker returns them as JSON in a tagged field of DescribeCluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The tagged field: a `Query` in the request. The response omits the field if there is nothing to report.
pub const TAG: i32 = 9421;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// `Usages` of all tiered partitions, from the metadata. Only the remote sizes are known.
    Metadata,
    /// `Usages` of the tiered partitions that the broker leads.
    Leader,
    /// A list of `Problem` (`services/tiered/service/problem.rs`).
    Problems,
    /// The backup's list of `Problem`, which may be empty.
    Backup,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    pub subject: Subject,
    /// `None` selects all topics.
    pub topics: Option<BTreeSet<String>>,
}

impl Query {
    pub fn selects(&self, topic: &str) -> bool {
        self.topics.as_ref().is_none_or(|all| all.contains(topic))
    }
}

/// The optional fields come from the partition's leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub local_start: Option<i64>,
    /// The size of the leader's replica.
    pub local_bytes: Option<u64>,
    pub remote_bytes: u64,
    pub upload_lag_bytes: Option<u64>,
}

/// By topic and partition.
pub type Usages = BTreeMap<String, BTreeMap<i32, Usage>>;

impl Usage {
    /// Adds up the partitions' sizes. A sum is unknown if any of its terms is unknown.
    pub fn total(partitions: &BTreeMap<i32, Self>) -> Self {
        Self {
            local_start: None,
            local_bytes: partitions
                .values()
                .map(|partition| partition.local_bytes)
                .sum(),
            remote_bytes: partitions
                .values()
                .map(|partition| partition.remote_bytes)
                .sum(),
            upload_lag_bytes: partitions
                .values()
                .map(|partition| partition.upload_lag_bytes)
                .sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_total_omits_the_local_size_if_a_leader_is_missing() {
        let remote = Usage {
            remote_bytes: 7,
            ..Usage::default()
        };
        let led = Usage {
            local_bytes: Some(2),
            ..remote
        };
        let total = |second| Usage::total(&BTreeMap::from([(0, led), (1, second)]));
        assert_eq!(total(led).local_bytes, Some(4));
        assert_eq!(total(remote).local_bytes, None);
        assert_eq!(total(remote).remote_bytes, 14);
    }
}
