//! The node: it connects the ensemble, the replicas and the coordinators.
//!
//! Every request gets the same `Node` handle. Decisions belong in the state machines, where they can be tested without sockets or clocks.

pub mod clients;
pub mod ensemble;
pub mod follower_probes;
pub mod hooks;
pub mod monitoring;
mod node;
pub mod peer_clocks;
pub mod peer_requests;
pub mod reachability;
pub mod strays;
#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;
pub mod topic_lists;

pub use node::{CheckListeners, Node, NodeParts};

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
