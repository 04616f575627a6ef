//! `dohle::explain` of release 0.1.

pub use dohle_explain::{Answer, Finding};

pub mod broker {
    pub use dohle_explain::broker::{BrokerFacts, State, explain, well, without_quorum};
}

pub mod client {
    pub use dohle_explain::client::{explain, well};
}

pub mod cluster {
    pub use dohle_explain::cluster::{PARTITIONS, WELL, explain};
}

pub mod disk {
    pub use dohle_explain::disk::{DirFacts, NAMED, TopicFacts, explain, well};
}

pub mod group {
    pub use dohle_explain::group::{
        GroupFacts, MemberFacts, NOT_READY, PartitionFacts, RECENT_MS, explain, explain_shared,
        well,
    };
}

pub mod inside {
    pub use dohle_explain::diagnostics::{
        ClientActivity, Health, Question, Rebalance, Stages, TAG, TopicActivity, merged,
    };
}

pub mod partition {
    pub use dohle_explain::partition::{PartitionFacts, explain, well};
}

pub mod retention {
    pub use dohle_explain::retention::{PartitionFacts, RetentionFacts, explain, well};
}
