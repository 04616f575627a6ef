//! The brokers that have stopped fetching from this leader. Partitions report them, and `server/node/follower_probes.rs` finds out which are unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use parking_lot::Mutex;
use tokio::sync::Notify;

use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;

#[derive(Debug, Default)]
pub struct SilentFollowers {
    /// The time without a fetch after which a follower is reported, or 0 for never. Unset until the probing task starts.
    silent_ms: OnceLock<i64>,
    reported: Mutex<BTreeSet<NodeId>>,
    added: Notify,
    unreachable_until: Mutex<BTreeMap<NodeId, Tick>>,
}

impl SilentFollowers {
    pub fn report_after(&self, silent_ms: i64) {
        self.silent_ms.get_or_init(|| silent_ms);
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.silent_ms.get().is_some()
    }

    pub(crate) fn silent_ms(&self) -> Option<i64> {
        self.silent_ms.get().copied().filter(|ms| *ms > 0)
    }

    /// Requests a probe, and returns whether a recent one has failed.
    pub(crate) fn report(&self, node: NodeId, now: Tick) -> bool {
        if self.reported.lock().insert(node) {
            self.added.notify_one();
        }
        self.is_unreachable(node, now)
    }

    pub fn is_unreachable(&self, node: NodeId, now: Tick) -> bool {
        self.unreachable_until
            .lock()
            .get(&node)
            .is_some_and(|until| now < *until)
    }

    /// Waits for reports.
    pub async fn take(&self) -> BTreeSet<NodeId> {
        self.added.notified().await;
        std::mem::take(&mut *self.reported.lock())
    }

    pub fn set_unreachable_until(&self, node: NodeId, until: Tick) {
        self.unreachable_until.lock().insert(node, until);
    }
}
