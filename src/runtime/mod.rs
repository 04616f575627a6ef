//! What runs on tokio: the tasks, threads and locks that own the pure machines and the logs.
//!
//! `Node` is the one handle that every request gets. Nothing here decides what a test would need a
//! socket or a clock for; that is in the machines below.

pub mod balancer;
mod bell;
pub mod broker_connection;
mod broker_pool;
pub mod checkpoints;
pub mod client_activity;
pub mod client_metrics;
pub mod client_quotas;
pub(crate) mod clock;
mod closing;
pub mod cold_reads;
pub mod collectors;
pub mod coordinator;
mod denials;
pub mod directory_assignments;
pub(crate) mod disk_monitor;
pub mod fetch;
#[cfg(test)]
mod fetch_tests;
mod fetch_waiter;
pub mod file_shares;
pub mod flusher;
mod gathered;
pub mod group_coordinator;
pub mod group_lag;
pub(crate) mod handover;
pub mod heirs;
pub mod internal_topics;
pub(crate) mod isolation;
pub mod isr_changes;
pub mod lease;
pub mod links;
pub(crate) mod listen;
pub mod log_cleaner;
pub mod log_dirs;
pub(crate) mod log_limit;
pub mod log_maker;
pub(crate) mod long_work;
pub mod maintenance;
pub(crate) mod metadata_repair;
pub mod networks;
mod node;
pub mod partition;
mod partition_read;
pub mod partitions;
mod patience;
pub mod producer_id_manager;
pub mod rates;
#[cfg(test)]
mod read_committed_tests;
pub mod readiness;
mod repair_guard;
pub(crate) mod repairs;
pub mod replica_fetcher;
pub mod replica_mover;
pub mod replication_quotas;
mod settling;
pub mod share_coordinator;
pub mod share_groups;
pub mod share_partitions;
pub mod share_progress;
mod share_state;
pub(crate) mod signing_key;
pub mod space_watch;
pub mod standalone;
pub mod story;
pub mod topic_lists;
pub mod txn_coordinator;
pub mod txn_markers;
pub mod txn_partitions;
pub mod zab_link;
pub mod zab_peer;
pub mod zab_settings;

pub use clock::{monotonic_clock, wall_clock};
pub use node::{CheckListeners, Node, NodeParts, authorizer};

/// The runtime that everything asynchronous runs on: work stealing over `worker.threads` (by default
/// one for each processor). The one place that decides it.
pub fn build(worker_threads: usize) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if worker_threads > 0 {
        builder.worker_threads(worker_threads);
    }
    builder.thread_name("dohle-worker").enable_all().build()
}
