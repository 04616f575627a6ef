//! Counts a partition's client traffic for load reports. A partition lists itself when it has traffic, so a report need not visit idle ones.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use super::Partition;
use dohle_controller::balance::reports::{PartitionKey, Sample};

/// A partition on a hanging disk is omitted from a report after this wait for its lock.
const LOCK_WITHIN: Duration = Duration::from_millis(500);
/// Bounds the list while no controller requests reports. Further traffic appears in the next report of all partitions.
const MAX_LISTED: usize = 1 << 17;

/// The partitions that have had traffic since the last report.
pub(crate) type BusyPartitions = Mutex<Vec<PartitionKey>>;

#[derive(Debug, Default)]
pub(crate) struct LoadCounters {
    produced_bytes: AtomicU64,
    consumed_bytes: AtomicU64,
    is_listed: AtomicBool,
    list: OnceLock<Arc<BusyPartitions>>,
    /// A user has chosen the log's directory since this broker started.
    pub(crate) has_manual_directory: AtomicBool,
    /// The log end offset when the balancer started the last move between directories. 0 if a user started it.
    pub(crate) throttled_below: AtomicI64,
}

impl Partition {
    pub(crate) fn report_traffic_to(&self, list: &Arc<BusyPartitions>) {
        self.load.list.get_or_init(|| Arc::clone(list));
    }

    /// Whether `auto.rebalance.throttled.rate` limits the next step of a move between directories. Records that arrive during the move are exempt,
    /// because the copy of a busy log would otherwise never catch up.
    pub(crate) fn is_move_throttled(&self) -> bool {
        let below = self.load.throttled_below.load(Ordering::Relaxed);
        self.future()
            .is_some_and(|future| future.with_log(|log| log.log_end_offset().0) < below)
    }

    pub(super) fn count_produced(&self, bytes: u64) {
        self.count_traffic(&self.load.produced_bytes, bytes);
    }

    pub fn count_consumed(&self, bytes: u64) {
        self.count_traffic(&self.load.consumed_bytes, bytes);
    }

    fn count_traffic(&self, counter: &AtomicU64, bytes: u64) {
        counter.fetch_add(bytes, Ordering::SeqCst);
        if !self.load.is_listed.load(Ordering::SeqCst)
            && !self.load.is_listed.swap(true, Ordering::SeqCst)
            && let Some(mut list) = self.load.list.get().map(|list| list.lock())
            && list.len() < MAX_LISTED
        {
            list.push((self.topic_id, self.index));
        }
    }

    /// Resets the counters. Returns `None` on a follower, because a leader change would not move its consumers.
    pub(crate) fn take_sample(&self) -> Option<Sample> {
        self.load.is_listed.store(false, Ordering::SeqCst);
        let state = self.state.try_lock_for(LOCK_WITHIN)?;
        let produced_bytes = self.load.produced_bytes.swap(0, Ordering::SeqCst);
        let consumed_bytes = self.load.consumed_bytes.swap(0, Ordering::SeqCst);
        let has_led = state.role.leads() || produced_bytes > 0;
        has_led.then(|| Sample {
            local_bytes: state.log.size_bytes(),
            produced_bytes,
            consumed_bytes,
        })
    }

    /// The size of the log, without the remote tier. `None` if the disk hangs.
    pub fn local_bytes(&self) -> Option<u64> {
        Some(self.state.try_lock_for(LOCK_WITHIN)?.log.size_bytes())
    }
}
