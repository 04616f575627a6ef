//! The partitions of this node: appends, fetches, replication and leadership.

pub mod fetch;
pub mod fetch_waiter;
pub mod follower_watch;
pub mod handover;
pub mod isolation;
pub mod isr_changes;
pub mod leadership_check;
pub mod lease;
pub mod partition;
pub(crate) mod partition_read;
pub mod partitions;
pub mod remote_log;
pub mod replica_fetcher;
pub mod replication_quotas;
