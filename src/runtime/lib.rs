//! The tokio runtime layer: the tasks, threads and locks that own the pure state machines and the logs.
//!
//! Every request gets the same `Node` handle. Decisions belong in the state machines, where they can be tested without sockets or clocks.

pub mod clients;
pub mod clock;
pub mod coordinators;
pub mod ensemble;
pub mod hooks;
pub mod links;
pub mod long_work;
pub mod monitoring;
mod node;
pub mod peer_requests;
pub mod peers;
mod quorum_wait;
pub mod replicas;
pub mod storage;
#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;
pub mod topic_lists;

pub use clock::{monotonic_clock, wall_clock};
pub use node::{CheckListeners, Node, NodeParts, authorizer};

/// Builds the main async runtime: work stealing across `worker.threads` threads, by default one per processor. This is the only place that
/// configures it.
pub fn build(worker_threads: usize) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if worker_threads > 0 {
        builder.worker_threads(worker_threads);
    }
    builder.thread_name("dohle-worker").enable_all().build()
}

#[cfg(test)]
mod tests;
