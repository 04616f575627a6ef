//! The partitions that have changed since a subscriber last looked. The subscriber is a fetch session or a `ChangeFeed`.
//!
//! Partitions write to the inbox under their own locks (`partition/subscribers.rs`). A subscriber never visits its partitions to unsubscribe when it
//! ends: it closes the inbox, and each partition drops its entry later.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Wake;

use indexmap::IndexSet;
use parking_lot::Mutex;
use tokio::sync::Notify;

use dohle_base::collections::SmallVec;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_host::wakeups::{Wakeup, wake};
use dohle_partition_logic::fetch_session::FetchKey;
use dohle_partition_logic::partition_changes::{Change, Interest};

/// This many changes need no allocation.
const KEPT_KEYS: usize = 4;

#[derive(Debug)]
pub(crate) struct ChangeInbox {
    pub(crate) interest: Interest,
    /// Set for a follower's session.
    pub(crate) follower: Option<NodeId>,
    heartbeat: AtomicU64,
    is_closed: AtomicBool,
    changes: Mutex<Changes>,
    is_due: Notify,
}

#[derive(Debug, Default)]
struct Changes {
    keys: IndexSet<FetchKey>,
    bytes: u64,
    /// The subscriber is woken when `bytes` reaches this value. Between two calls of `take`, it only decreases.
    wanted_bytes: u64,
}

/// The subscriber's handle, which closes the inbox when it is dropped.
#[derive(Debug)]
pub(crate) struct OwnedInbox(Arc<ChangeInbox>);

impl OwnedInbox {
    pub(crate) fn new(interest: Interest, follower: Option<NodeId>) -> Self {
        Self(Arc::new(ChangeInbox {
            interest,
            follower,
            heartbeat: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            changes: Mutex::default(),
            is_due: Notify::new(),
        }))
    }
}

impl Deref for OwnedInbox {
    type Target = Arc<ChangeInbox>;

    fn deref(&self) -> &Arc<ChangeInbox> {
        &self.0
    }
}

impl Drop for OwnedInbox {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Release);
        self.take(0);
    }
}

impl Wake for ChangeInbox {
    fn wake(self: Arc<Self>) {
        self.is_due.notify_one();
    }
}

impl ChangeInbox {
    /// Returns whether the subscriber needs further changes of this partition. A subscriber that has been woken does not: it subscribes again
    /// before it reads. A stalled consumer therefore adds nothing to the cost of an append.
    pub(crate) fn add(self: &Arc<Self>, key: &FetchKey, change: Change) -> bool {
        if self.is_closed() {
            return false;
        }
        let mut changes = self.changes.lock();
        changes.keys.insert(key.clone());
        changes.bytes = match change {
            Change::Bytes(bytes) => changes.bytes.saturating_add(bytes),
            Change::Urgent => u64::MAX,
        };
        let is_due = changes.bytes >= changes.wanted_bytes;
        drop(changes);
        if is_due {
            wake(Wakeup::Waker(Arc::clone(self).into()));
        }
        !is_due
    }

    /// Empties the inbox. `min_bytes` is the most that the next `wait` may ask for.
    pub(crate) fn take(&self, min_bytes: usize) -> SmallVec<FetchKey, KEPT_KEYS> {
        let mut changes = self.changes.lock();
        (changes.bytes, changes.wanted_bytes) = (0, min_bytes.max(1) as u64);
        let keys = changes.keys.drain(..).collect();
        if changes.keys.capacity() > 4 * KEPT_KEYS {
            changes.keys = IndexSet::new();
        }
        keys
    }

    /// Waits for an urgent change, or until this many bytes have become readable since `take`.
    pub(crate) async fn wait(&self, bytes: usize) {
        let is_due = || {
            let mut changes = self.changes.lock();
            changes.wanted_bytes = changes.wanted_bytes.min(bytes.max(1) as u64);
            changes.bytes >= changes.wanted_bytes
        };
        while !is_due() {
            self.is_due.notified().await;
        }
    }

    /// The time of the session's last fetch.
    pub(crate) fn heartbeat(&self) -> Tick {
        Tick(self.heartbeat.load(Ordering::Acquire))
    }

    pub(crate) fn set_heartbeat(&self, at: Tick) {
        self.heartbeat.store(at.0, Ordering::Release);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}
