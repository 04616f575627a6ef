//! The balancer's state on every node: the time of its last load report, the controller's overview, and the metrics.

use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Instant;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use dohle_controller::balance::overview::Overview;

#[derive(Debug, Default)]
pub(crate) struct Balancing {
    /// Locked while a report is built, so that a hanging disk blocks only one thread.
    pub(super) last_report: Mutex<LastReport>,
    pub(super) overview: Mutex<Option<Published>>,
    /// The planned work; 0 unless this node is the active controller.
    pub(crate) replicas_to_copy: AtomicUsize,
    pub(crate) remaining_bytes: AtomicU64,
    pub(crate) plans: AtomicU64,
}

#[derive(Debug)]
pub(super) struct LastReport {
    pub(super) at: Instant,
    pub(super) cluster_uptime_ms: u64,
}

impl Default for LastReport {
    fn default() -> Self {
        Self {
            at: Instant::now(),
            cluster_uptime_ms: 0,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Published {
    /// The ensemble's epoch. An overview is stale once there is a new controller.
    pub(super) epoch: u32,
    pub(super) overview: Overview,
}
