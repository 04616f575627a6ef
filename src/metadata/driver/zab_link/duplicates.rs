//! What this node has seen of two processes with one node id, for `dohle explain`, the metrics and its own startup.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::sync::watch;

use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_host::monotonic_clock;

/// How long a rejected process is reported. It has usually exited long before, but its service manager may start it again.
const REPORTED_FOR_MS: i64 = 300_000;

/// A process that claimed the id of a running node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DuplicateProcess {
    pub node: NodeId,
    pub address: IpAddr,
    pub seen_at: Tick,
}

#[derive(Debug)]
pub struct Duplicates {
    /// The last one for each id. Only connected nodes and this node get an entry.
    seen: Mutex<BTreeMap<NodeId, DuplicateProcess>>,
    /// The peer that has rejected this process, because another one has its id.
    rejected_by: watch::Sender<Option<NodeId>>,
}

impl Default for Duplicates {
    fn default() -> Self {
        Self {
            seen: Mutex::default(),
            rejected_by: watch::Sender::new(None),
        }
    }
}

impl Duplicates {
    pub(super) fn record(&self, node: NodeId, address: IpAddr) {
        let is_known = |seen: &DuplicateProcess| (seen.node, seen.address) == (node, address);
        if !self.recent().iter().any(is_known) {
            dohle_base::warn!(
                node = node.0,
                %address,
                "rejected a second process with the node.id of a running node; stop that process, and give it its own node.id and log directory"
            );
        }
        let duplicate = DuplicateProcess {
            node,
            address,
            seen_at: monotonic_clock(),
        };
        self.seen.lock().insert(node, duplicate);
    }

    pub fn recent(&self) -> Vec<DuplicateProcess> {
        let (mut seen, now) = (self.seen.lock(), monotonic_clock());
        seen.retain(|_, duplicate| now < duplicate.seen_at.plus_ms(REPORTED_FOR_MS));
        seen.values().copied().collect()
    }

    pub(super) fn on_rejected_by(&self, peer: NodeId) {
        self.rejected_by.send_replace(Some(peer));
    }

    pub fn rejected_by(&self) -> watch::Receiver<Option<NodeId>> {
        self.rejected_by.subscribe()
    }
}
