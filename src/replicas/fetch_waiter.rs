//! A fetch that is waiting for data; the equivalent of Kafka's fetch purgatory.
//!
//! The waiter is registered with every partition that it reads. Each partition reports how many bytes have become readable, and the waiter
//! wakes when there are enough or when another event needs its attention. A follower is notified of all appends, readable or not. A
//! `read_committed` consumer is notified when the last stable offset advances, and then checks how much it can read.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::partition_read::Isolation;
use dohle_replication::fetch_session::FetchKey;

#[derive(Debug)]
pub struct FetchWaiter {
    isolation: Isolation,
    missing: AtomicI64,
    woken: Notify,
    /// Set if this waiter watches one partition of a follower's fetch session, across fetches.
    session: Option<(Arc<ChangedPartitions>, FetchKey)>,
}

/// The partitions of a follower's session that have changed since they were last read.
#[derive(Debug, Default)]
pub(crate) struct ChangedPartitions {
    keys: Mutex<HashSet<FetchKey>>,
    added: Notify,
}

impl ChangedPartitions {
    pub(crate) fn take(&self) -> HashSet<FetchKey> {
        std::mem::take(&mut self.keys.lock())
    }

    pub(crate) async fn wait(&self) {
        while self.keys.lock().is_empty() {
            self.added.notified().await;
        }
    }
}

impl FetchWaiter {
    /// Creates a waiter that wakes once `missing` more bytes are readable.
    pub fn new(missing: usize, isolation: Isolation) -> Self {
        Self {
            isolation,
            missing: AtomicI64::new(i64::try_from(missing).unwrap_or(i64::MAX)),
            woken: Notify::new(),
            session: None,
        }
    }

    /// Creates a waiter that, instead of waking a follower's fetch directly, adds `key` to `changed`.
    pub(crate) fn for_session(changed: &Arc<ChangedPartitions>, key: FetchKey) -> Self {
        Self {
            session: Some((Arc::clone(changed), key)),
            ..Self::new(1, Isolation::LogEnd)
        }
    }

    pub fn isolation(&self) -> Isolation {
        self.isolation
    }

    pub fn bytes_readable(&self, bytes: u64) {
        if self.isolation == Isolation::ReadCommitted {
            return;
        }
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.missing.fetch_sub(bytes, Ordering::AcqRel) <= bytes {
            self.wake();
        }
    }

    /// The last stable offset has moved.
    pub fn on_last_stable_advanced(&self) {
        if self.isolation == Isolation::ReadCommitted {
            self.wake();
        }
    }

    pub fn wake(&self) {
        match &self.session {
            None => self.woken.notify_one(),
            Some((changed, key)) => {
                if changed.keys.lock().insert(key.clone()) {
                    changed.added.notify_one();
                }
            }
        }
    }

    pub async fn wait(&self) {
        self.woken.notified().await;
    }
}
