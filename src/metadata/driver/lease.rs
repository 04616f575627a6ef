//! The node's lease as request handlers see it: the time until which no other node can lead this node's partitions.
//!
//! A handler must check the lease *after* reading the data for its response, while still holding the lock under which a leadership change
//! would be applied. The lease is extended only after the node has applied all committed metadata. `controller::lease` determines its
//! length.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::time::Instant;

use dohle_base::state_machine::Tick;
use dohle_controller::MetadataImage;
use dohle_host::clock::clock_with_sleep;

/// The longest wait for a lease renewal. After a process pause, the lease is renewed within this time. A node that is cut off from the ensemble gets
/// no renewal, and redirects its clients.
const MAX_WAIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub struct HeldLease {
    until: AtomicU64,
    /// The start of the current uninterrupted lease period.
    since: AtomicU64,
    /// The expiry time that the lease had when a wait for its renewal last timed out.
    timed_out_expiry: AtomicU64,
    /// Until when the ensemble is known to be in contact with this node. This is later than `until` while this node's disk lags behind the ensemble.
    heard_until: AtomicU64,
    /// See `Member::preview`.
    preview: ArcSwapOption<MetadataImage>,
}

/// The unlimited lease of a single node.
impl Default for HeldLease {
    fn default() -> Self {
        Self::until(u64::MAX)
    }
}

impl HeldLease {
    /// The initial state of a node that has peers.
    pub fn none() -> Self {
        Self::until(0)
    }

    fn until(until: u64) -> Self {
        Self {
            until: AtomicU64::new(until),
            since: AtomicU64::new(0),
            timed_out_expiry: AtomicU64::new(u64::MAX),
            heard_until: AtomicU64::new(0),
            preview: ArcSwapOption::empty(),
        }
    }

    pub fn holds(&self) -> bool {
        self.held_for().is_some()
    }

    /// Whether the ensemble is in contact with this node, even if the node has not applied all committed metadata. This proves nothing about
    /// partition leadership.
    pub fn is_in_contact(&self) -> bool {
        self.holds() || clock_with_sleep().0 < self.heard_until.load(Ordering::Acquire)
    }

    pub(crate) fn set_preview(&self, preview: Option<Arc<MetadataImage>>, heard_until: Tick) {
        self.preview.store(preview);
        self.heard_until.store(heard_until.0, Ordering::Release);
    }

    /// Committed metadata that is newer than the applied image.
    pub(crate) fn preview_after(&self, applied: &MetadataImage) -> Option<Arc<MetadataImage>> {
        let preview = self.preview.load_full();
        preview.filter(|preview| preview.applied() > applied.applied())
    }

    /// How long the lease has been held without interruption, or `None` if it has expired.
    pub fn held_for(&self) -> Option<Duration> {
        let now = clock_with_sleep();
        let holds = now < Tick(self.until.load(Ordering::Acquire));
        let since = self.since.load(Ordering::Acquire);
        holds.then(|| Duration::from_millis(now.0.saturating_sub(since)))
    }

    /// Waits until the lease holds, for at most about one round trip to the ensemble. After one timeout, later calls return immediately, so
    /// that requests do not keep waiting while there is no quorum.
    pub async fn wait(&self) {
        let started = Instant::now();
        let over = self.until.load(Ordering::Acquire);
        while !self.holds() && self.timed_out_expiry.load(Ordering::Relaxed) != over {
            if started.elapsed() >= MAX_WAIT {
                self.timed_out_expiry.store(over, Ordering::Relaxed);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sets the lease's expiry time.
    pub fn set(&self, until: Tick) {
        let now = clock_with_sleep();
        if now.0 >= self.until.load(Ordering::Acquire) {
            self.since.store(now.0, Ordering::Release);
        }
        self.timed_out_expiry.store(u64::MAX, Ordering::Relaxed);
        self.until.store(until.0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn where_no_quorum_answers_one_waits_and_the_others_do_not() {
        let lease = HeldLease::none();
        let waited = async || {
            let started = Instant::now();
            lease.wait().await;
            started.elapsed()
        };
        assert!(waited().await >= MAX_WAIT);
        assert_eq!(waited().await, Duration::ZERO);
        lease.set(Tick(0));
        assert!(waited().await >= MAX_WAIT, "there was an answer since");
    }
}
