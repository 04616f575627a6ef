//! Drivers of the group, share and transaction coordinators.

pub mod coordinator;
pub mod group_coordinator;
pub mod group_lag;
pub mod internal_topics;
pub mod producer_id_manager;
pub mod share_coordinator;
pub mod share_groups;
pub mod share_partitions;
pub mod share_progress;
pub(crate) mod share_state;
pub mod txn_coordinator;
pub mod txn_markers;
pub mod txn_partitions;
