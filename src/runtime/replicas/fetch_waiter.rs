//! A fetch that is waiting for data; the equivalent of Kafka's fetch purgatory.
//!
//! The waiter is registered with every partition that it reads. Each partition reports how many bytes have become readable, and the waiter
//! wakes when there are enough or when another event needs its attention. A follower is notified of all appends, readable or not. A
//! `read_committed` consumer is notified when the last stable offset advances, and then checks how much it can read.

use std::sync::atomic::{AtomicI64, Ordering};

use tokio::sync::Notify;

use super::partition::Isolation;

#[derive(Debug)]
pub struct FetchWaiter {
    isolation: Isolation,
    missing: AtomicI64,
    woken: Notify,
}

impl FetchWaiter {
    /// Wakes after `missing` more bytes.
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
    pub fn more_is_stable(&self) {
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
