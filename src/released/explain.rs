//! `dohle::explain` of release 0.1.

pub use dohle_explain::{Answer, Finding};

pub mod broker {
    pub use dohle_explain::broker::{
        BrokerFacts, State, explain, healthy_summary as well, without_quorum,
    };
}

pub mod client {
    pub use dohle_explain::client::{explain, healthy_summary as well};
}

pub mod cluster {
    pub use dohle_explain::cluster::{HEALTHY_SUMMARY as WELL, PARTITIONS};

    use std::collections::BTreeMap;

    use super::Finding;
    use super::broker::BrokerFacts;
    use super::disk::{self, DirFacts, TopicFacts};
    use super::partition::PartitionFacts;

    pub fn explain(
        brokers: &[BrokerFacts],
        partitions: &[PartitionFacts],
        disks: &(Vec<DirFacts>, BTreeMap<String, TopicFacts>),
    ) -> Vec<Finding> {
        dohle_explain::cluster::explain(brokers, partitions, disk::explain(&disks.0, &disks.1))
    }
}

pub mod disk {
    pub use dohle_explain::disk::{DirFacts, NAMED, TopicFacts, healthy_summary as well};

    use std::collections::{BTreeMap, BTreeSet};

    pub fn explain(
        dirs: &[DirFacts],
        topics: &BTreeMap<String, TopicFacts>,
    ) -> Vec<super::Finding> {
        dohle_explain::disk::explain(dirs, topics, &BTreeSet::new())
    }
}

pub mod group {
    pub use dohle_explain::group::{
        GroupFacts, MemberFacts, NOT_READY, PartitionFacts, RECENT_MS, explain, explain_shared,
        healthy_summary as well,
    };
}

pub mod inside {
    pub use dohle_explain::diagnostics::{
        ClientActivity, Health, Question, Rebalance, Stages, TAG, TopicActivity, merged,
    };
}

pub mod partition {
    pub use dohle_explain::partition::{PartitionFacts, explain, healthy_summary as well};
}

pub mod retention {
    pub use dohle_explain::retention::{
        PartitionFacts, RetentionFacts, explain, healthy_summary as well,
    };
}
