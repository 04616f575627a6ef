//! A fetch without a session that is waiting for data; the equivalent of Kafka's fetch purgatory.
//!
//! The waiter is registered with every partition that it reads. Each partition reports how many bytes have become readable, and the waiter
//! wakes when there are enough or when another event needs its attention. A follower is notified of all appends, readable or not. A
//! `read_committed` consumer is notified when the last stable offset advances, and then checks how much it can read.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::partition_read::Isolation;
use dohle_protocol::durable_offsets::FetchId;

#[derive(Debug)]
pub struct FetchWaiter {
    isolation: Isolation,
    missing: AtomicI64,
    woken: Notify,
}

impl FetchWaiter {
    /// Creates a waiter that wakes once `missing` more bytes are readable.
    pub fn new(missing: usize, isolation: Isolation) -> Self {
        Self {
            isolation,
            missing: AtomicI64::new(i64::try_from(missing).unwrap_or(i64::MAX)),
            woken: Notify::new(),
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
        self.woken.notify_one();
    }

    pub async fn wait(&self) {
        self.woken.notified().await;
    }
}

/// The last interrupt on a follower's connection. It names its fetch, because it can arrive before that fetch waits, or after the response.
#[derive(Debug, Default)]
pub struct FetchInterrupt {
    fetch: Mutex<Option<FetchId>>,
    received: Notify,
}

impl FetchInterrupt {
    pub fn interrupt(&self, fetch: FetchId) {
        *self.fetch.lock() = Some(fetch);
        self.received.notify_one();
    }

    /// Never resolves for a fetch without an id.
    pub async fn wait(&self, fetch: Option<FetchId>) {
        while fetch.is_none() || *self.fetch.lock() != fetch {
            self.received.notified().await;
        }
    }
}
