//! Limits the unflushed bytes of large produce requests in one log directory.
//!
//! Every flush waits for the writes that are ahead of it on the disk. Large requests therefore queue here instead, before their append, where
//! applications take turns and small requests pass. The window grows while flushes are fast, and shrinks while they are slow. Only the local disk
//! counts, so a slow follower delays no other partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use dohle_base::state_machine::Tick;
use dohle_host::monotonic_clock;
use dohle_host::sharing::{Application, Permits};

const MIN_BYTES: usize = 1 << 20;
/// One request can always be appended while another is flushed.
const MIN_WRITES: usize = 2;
/// A flush within this time is fast. On a slower disk, the limit is three times the baseline.
const TARGET_MS: u64 = 20;
const BASELINE_LIFETIME_MS: u64 = 10_000;
/// An older write no longer counts. Its disk may have stalled, or its log may have been truncated.
const EXPIRY_MS: u64 = 1000;
const EXPIRY_CHECK: Duration = Duration::from_millis(100);

/// The decisions, without a clock or a lock.
#[derive(Debug, Default)]
struct Window {
    /// The window's size above `MIN_BYTES`.
    extra_bytes: usize,
    unflushed_bytes: usize,
    /// Oldest first.
    writes: BTreeMap<u64, Write>,
    last_id: u64,
    /// The last write beyond the smallest window. It may share a flush with earlier writes, so only later ones measure the baseline.
    last_extra_id: u64,
    /// The average flush time with the smallest window, and when it was last measured.
    baseline_ms: Option<(u64, Tick)>,
    last_flush: Option<Tick>,
    /// A stalled disk has no limit, because its waiters would hold the request memory that other disks need.
    is_stalled: bool,
}

#[derive(Debug)]
struct Write {
    bytes: usize,
    started: Tick,
}

impl Window {
    fn admit(&mut self, bytes: usize, now: Tick) -> Option<u64> {
        while let Some((&id, oldest)) = self.writes.first_key_value()
            && oldest.started.0 + EXPIRY_MS <= now.0
        {
            self.is_stalled = self.last_flush <= Some(oldest.started);
            self.extra_bytes = self.extra_bytes.saturating_sub(oldest.bytes / 2);
            self.remove(id);
        }
        let fits = |window| self.writes.len() < MIN_WRITES || self.unflushed_bytes < window;
        if !self.is_stalled && !fits(MIN_BYTES + self.extra_bytes) {
            return None;
        }
        let write = Write {
            bytes,
            started: now,
        };
        if !fits(MIN_BYTES) {
            self.last_extra_id = self.last_id + 1;
        }
        self.last_id += 1;
        self.unflushed_bytes += bytes;
        self.writes.insert(self.last_id, write);
        Some(self.last_id)
    }

    fn remove(&mut self, id: u64) -> Option<Write> {
        let write = self.writes.remove(&id)?;
        self.unflushed_bytes -= write.bytes;
        assert!(
            !self.writes.is_empty() || self.unflushed_bytes == 0,
            "an empty write window has unflushed bytes"
        );
        Some(write)
    }

    fn on_flushed(&mut self, id: u64, now: Tick) {
        (self.last_flush, self.is_stalled) = (Some(now), false);
        let is_in_use = self.unflushed_bytes >= (MIN_BYTES + self.extra_bytes) / 2;
        let Some(write) = self.remove(id) else {
            return;
        };
        let elapsed_ms = now.0.saturating_sub(write.started.0);
        self.baseline_ms
            .take_if(|(_, at)| elapsed_ms > TARGET_MS && at.0 + BASELINE_LIFETIME_MS < now.0);
        if id > self.last_extra_id {
            let previous = self.baseline_ms.map_or(elapsed_ms, |(ms, _)| ms);
            self.baseline_ms = Some(((3 * previous + elapsed_ms) / 4, now));
        }
        let Some((baseline_ms, _)) = self.baseline_ms else {
            // Only the smallest window measures a new baseline.
            self.extra_bytes = 0;
            return;
        };
        if elapsed_ms > TARGET_MS.max(baseline_ms * 3) {
            self.extra_bytes = self.extra_bytes.saturating_sub(write.bytes / 2);
        } else if is_in_use {
            self.extra_bytes += write.bytes;
        }
    }
}

#[derive(Debug, Default)]
pub struct WriteWindow {
    window: Mutex<Window>,
    /// Held by the first waiter.
    queue: tokio::sync::Mutex<()>,
    released: Notify,
}

/// A request's part of the window, which is released on drop.
#[derive(Debug)]
pub struct WritePermit {
    owner: Arc<WriteWindow>,
    id: u64,
}

impl WriteWindow {
    /// Completes on its first poll if the window has room and no waiters. Returns `None` only when the process exits.
    pub async fn acquire(
        self: Arc<Self>,
        application: Application,
        bytes: usize,
    ) -> Option<WritePermit> {
        static TURNS: Permits = Permits::new(1);
        if self.queue.try_lock().is_ok()
            && let Some(permit) = self.admit(bytes)
        {
            return Some(permit);
        }
        let application = application.part(Arc::as_ptr(&self));
        // A connection does not poll its requests while it reads a response from disk, so the wait needs its own task.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let turn = TURNS.acquire(application).await;
            let _first = self.queue.lock().await;
            // The application's next request queues now. Otherwise, new requests would find the queue empty and overtake it.
            drop(turn);
            loop {
                if let Some(permit) = self.admit(bytes) {
                    return permit;
                }
                let _ = tokio::time::timeout(EXPIRY_CHECK, self.released.notified()).await;
            }
        });
        task.join_next().await?.ok()
    }

    fn admit(self: &Arc<Self>, bytes: usize) -> Option<WritePermit> {
        let id = self.window.lock().admit(bytes, monotonic_clock())?;
        Some(WritePermit {
            owner: Arc::clone(self),
            id,
        })
    }
}

impl WritePermit {
    pub(crate) fn on_flushed(self) {
        self.owner
            .window
            .lock()
            .on_flushed(self.id, monotonic_clock());
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.owner.window.lock().remove(self.id);
        self.owner.released.notify_one();
    }
}

#[cfg(test)]
mod tests;
