//! Reports whether the node is ready and, if not, why. Used by `/health/ready`, `/metrics` and the code that starts the node.
//!
//! A node is ready while it can serve every kind of client request. A node that has lost the quorum or is fenced is not ready, but it still
//! serves reads (`/health/reads`), and a restart would not help (`/health/live`). A node whose disk hangs or is far slower than its peers'
//! is not ready either. A node that has lost a background task serves nothing.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use serde_json::{Value, json};

use dohle_base::disk::Refused;
use dohle_base::metrics::{Collect, Samples, table};
use dohle_controller::disk_health::Speed;
use dohle_host::supervisor::Supervisor;
use dohle_log::RecoveryProgress;
use dohle_metadata_driver::zab_peer::{Contact, MetadataHandle};
use dohle_partition_driver::partitions::Partitions;

/// A node's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    Starting = 0,
    Ready = 1,
    ShuttingDown = 2,
    /// The node is waiting for a quorum of voters.
    Joining = 3,
}

/// Shared between the broker, which updates it, and the health endpoints.
#[derive(Debug, Default)]
pub struct Readiness {
    phase: AtomicU8,
    lacks_topics: AtomicBool,
    lacks_capacity: AtomicBool,
    lacks_listener: AtomicBool,
    lacks_token_keys: AtomicBool,
    pub recovery: Arc<RecoveryProgress>,
    partitions: OnceLock<Weak<Partitions>>,
    metadata: OnceLock<MetadataHandle>,
    supervisor: Supervisor,
}

/// The status string of `/health/ready`.
fn status(phase: Phase, contact: Contact) -> &'static str {
    match (phase, contact) {
        (Phase::Starting, _) => "starting",
        (Phase::Joining, _) => "waiting for a quorum",
        (Phase::Ready, Contact::Kept) => READY,
        (Phase::Ready, Contact::Lost) => "without a quorum",
        (Phase::Ready, Contact::Fenced) => "fenced",
        (Phase::ShuttingDown, _) => "shutting down",
    }
}

const READY: &str = "ready";

impl Readiness {
    pub fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// Sets whether the node is unready because a topic in `create.topics` is missing.
    pub fn wait_for_topics(&self, is_waiting: bool) {
        self.lacks_topics.store(is_waiting, Ordering::Release);
    }

    /// Sets whether the startup waits for topics to be deleted.
    pub fn wait_for_capacity(&self, is_waiting: bool) {
        self.lacks_capacity.store(is_waiting, Ordering::Release);
    }

    /// Sets whether a listener that the broker needs is not open.
    pub fn wait_for_listener(&self, is_waiting: bool) {
        self.lacks_listener.store(is_waiting, Ordering::Release);
    }

    /// Sets whether a listener has had no OAUTHBEARER verification keys since the start.
    pub fn wait_for_token_keys(&self, is_waiting: bool) {
        self.lacks_token_keys.store(is_waiting, Ordering::Release);
    }

    /// Adds the state of the log directories to the report.
    pub fn show_log_dirs(&self, partitions: &Arc<Partitions>) {
        // A node has the same partition table for its whole lifetime.
        let _ = self.partitions.set(Arc::downgrade(partitions));
    }

    /// The node's supervisor, which exists before any of its tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Adds the node's contact with its cluster, and the failures of its tasks, to the report.
    pub fn show_contact(&self, metadata: &MetadataHandle) {
        metadata.supervisor().report_to(&self.supervisor);
        let _ = self.metadata.set(metadata.clone());
    }

    fn status(&self) -> &'static str {
        let contact = self.metadata.get().map(MetadataHandle::contact);
        match status(self.phase(), contact.unwrap_or_default()) {
            _ if self.supervisor.failure().is_some() => "internal error",
            _ if self.lacks_capacity.load(Ordering::Acquire) => "over partition capacity",
            READY if self.lacks_listener.load(Ordering::Acquire) => "without a listener",
            READY if self.has_degraded_disk() => "stalled disk",
            READY if self.lacks_topics.load(Ordering::Acquire) => "waiting for declared topics",
            READY if self.lacks_token_keys.load(Ordering::Acquire) => "waiting for OAuth keys",
            status => status,
        }
    }

    fn has_degraded_disk(&self) -> bool {
        let partitions = self.partitions.get().and_then(Weak::upgrade);
        partitions.is_some_and(|partitions| {
            let mut places = partitions.log_dirs().places().iter();
            places.any(|place| place.flusher.monitor().status().is_degraded)
        })
    }

    pub fn is_ready(&self) -> bool {
        self.status() == READY
    }

    /// Whether the node serves reads, even if other operations fail.
    pub fn serves_readers(&self) -> bool {
        self.phase() == Phase::Ready && self.supervisor.failure().is_none()
    }

    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Starting,
            1 => Phase::Ready,
            3 => Phase::Joining,
            _ => Phase::ShuttingDown,
        }
    }

    /// The response of `/health/ready`.
    pub fn describe(&self) -> Value {
        let recovery = self.recovery.state();
        json!({
            "status": self.status(),
            "reads": self.serves_readers(),
            "logs": recovery.logs,
            "logs_opened": recovery.logs_done,
            "bytes_to_recover": recovery.bytes,
            "bytes_recovered": recovery.bytes_done,
            "seconds_left": recovery.left.map(|left| left.as_secs_f64().ceil()),
            "log_dirs": self.log_dirs(),
        })
    }

    /// A failed log directory is reported, but the node keeps running and stays ready.
    fn log_dirs(&self) -> Vec<Value> {
        let Some(partitions) = self.partitions.get().and_then(Weak::upgrade) else {
            return Vec::new();
        };
        let places = partitions.log_dirs().places().iter();
        places
            .map(|place| {
                let dir = place.dir.path().display().to_string();
                let speed = place.flusher.monitor().status().health.speed;
                match place.dir.failure() {
                    Some(reason) => json!({ "dir": dir, "state": "offline", "why": reason }),
                    None => json!({
                        "dir": dir,
                        "state": match place.dir.space().refused() {
                            _ if speed == Speed::Stalled => "stalled",
                            Refused::Nobody if speed == Speed::Recovering => "recovering",
                            Refused::Nobody => "online",
                            Refused::Producers => "too full for producers",
                            Refused::CoordinatorsToo => "too full",
                        },
                        "free_bytes": place.dir.space().usable(),
                        "floor_bytes": place.dir.space().floor(),
                    }),
                }
            })
            .collect()
    }
}

impl Collect for Readiness {
    fn collect(&self, samples: &mut Samples) {
        samples.push(table::READY, &[], f64::from(u8::from(self.is_ready())));
        self.supervisor.collect(samples);
        let recovery = self.recovery.state();
        let logs = recovery.logs.saturating_sub(recovery.logs_done);
        samples.push(table::RECOVERY_LOGS, &[], logs as f64);
        let bytes = recovery.bytes.saturating_sub(recovery.bytes_done);
        samples.push(table::RECOVERY_BYTES, &[], bytes as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_can_do_everything_is_ready() {
        for (phase, contact, expected) in [
            (Phase::Joining, Contact::Lost, "waiting for a quorum"),
            (Phase::Ready, Contact::Kept, "ready"),
            (Phase::Ready, Contact::Lost, "without a quorum"),
            (Phase::Ready, Contact::Fenced, "fenced"),
            (Phase::ShuttingDown, Contact::Fenced, "shutting down"),
        ] {
            assert_eq!(status(phase, contact), expected);
        }
    }

    #[test]
    fn a_node_without_one_of_its_threads_is_not_ready() {
        let readiness = Readiness::default();
        readiness.enter(Phase::Ready);
        readiness.supervisor().run_until_shutdown("a", || {});
        assert_eq!(readiness.describe()["status"], "internal error");
        assert!(!readiness.is_ready() && !readiness.serves_readers());
    }

    #[test]
    fn a_node_reports_its_readiness_state() {
        let readiness = Readiness::default();
        assert_eq!(readiness.describe()["status"], "starting");
        readiness.enter(Phase::Ready);
        assert_eq!(readiness.describe()["status"], "ready");
        readiness.enter(Phase::ShuttingDown);
        assert_eq!(readiness.phase(), Phase::ShuttingDown);
    }
}
