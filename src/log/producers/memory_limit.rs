//! Counts the memory of all producer state in the process, and decides how much of it a log may keep.
//!
//! A leader limits the state by rejecting new producers. Replication, recovery and restores cannot reject a batch, so they evict producers instead.
//! The budget's own account does not serve for that, because a log is charged only once it is open.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use dohle_base::memory::{Purpose, budget};

/// While memory is short, producers expire after this time. It exceeds the default delivery timeouts of the Java client and librdkafka.
pub const MIN_PRODUCER_EXPIRATION_MS: i64 = 10 * 60_000;
const MIN_KEPT: usize = 16;
/// For this many bytes of the share, one producer is safe from eviction. Those producers take about an eighth of the share.
const SHARE_BYTES_PER_KEPT: usize = 2048;

static BYTES: AtomicUsize = AtomicUsize::new(0);
static HOLDERS: AtomicUsize = AtomicUsize::new(0);

/// The producers that a log must evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Eviction {
    /// The number of most recent writers that stay, however old their clients' timestamps are. Other idle producers are evicted.
    pub kept: usize,
    /// The least recent quarter is evicted even if it is not idle.
    pub is_forced: bool,
}

impl Eviction {
    fn decide(bytes: usize, holders: usize, share_bytes: usize) -> Option<Self> {
        (bytes > share_bytes / 2).then(|| Self {
            kept: MIN_KEPT.max(share_bytes / SHARE_BYTES_PER_KEPT / holders.max(1)),
            // The margin lets a follower keep the producers that its leader has admitted.
            is_forced: bytes > share_bytes.saturating_add(share_bytes / 4),
        })
    }
}

fn share_bytes() -> usize {
    #[cfg(test)]
    if tests::IS_EXHAUSTED.get() {
        return 0;
    }
    budget().usage(Purpose::ProducerState).share_bytes
}

/// One log's part of the total. It is no part of the producer state, so all values are equal.
#[derive(Debug, Default)]
pub(super) struct MemoryUse {
    bytes: usize,
    /// The number of producers after the last check.
    pub checked_len: usize,
}

impl MemoryUse {
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            BYTES.fetch_add(bytes.wrapping_sub(before), Relaxed);
            HOLDERS.fetch_add(bytes.min(1).wrapping_sub(before.min(1)), Relaxed);
        }
    }

    /// Checks only after growth by an eighth, so that the cost per producer is constant.
    pub fn check(&mut self, len: usize) -> Option<Eviction> {
        if len < self.checked_len + MIN_KEPT.max(self.checked_len / 8) {
            return None;
        }
        self.checked_len = len;
        Eviction::decide(BYTES.load(Relaxed), HOLDERS.load(Relaxed), share_bytes())
    }
}

impl Clone for MemoryUse {
    fn clone(&self) -> Self {
        let mut copy = Self::default();
        copy.set(self.bytes);
        copy
    }
}

impl Drop for MemoryUse {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl PartialEq for MemoryUse {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for MemoryUse {}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::producers::producer_snapshot::{decode, encode};
    use crate::test_log::{DIR, config, log, open_log, read_bytes};
    use dohle_base::disk::memory::MemStorage;
    use dohle_base::disk::storage::Storage;
    use dohle_base::types::{
        AppendOrigin, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs,
    };
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    thread_local! {
        pub(super) static IS_EXHAUSTED: Cell<bool> = const { Cell::new(false) };
    }

    #[test]
    fn active_producers_are_evicted_only_beyond_the_share() {
        let decisions =
            [50, 51, 125, 126].map(|bytes| Some(Eviction::decide(bytes, 1, 100)?.is_forced));
        assert_eq!(decisions, [None, Some(false), Some(false), Some(true)]);
    }

    #[test]
    fn replication_recovery_and_snapshots_keep_only_recent_writers_and_open_transactions() {
        IS_EXHAUSTED.set(true);
        for (now, limit) in [(TimestampMs(1), 34), (TimestampMs(1 << 50), 80)] {
            let [disk, other] =
                [(); 2].map(|()| Arc::new(MemStorage::default()) as Arc<dyn Storage>);
            let (mut leader, mut follower) = (log(&disk, config()), log(&other, config()));
            for id in 0..500 {
                let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None)
                    .producer(ProducerId(id), ProducerEpoch(0), 0)
                    .transactional(id == 0);
                batch.append(now, None, None, &[]);
                leader
                    .append_as_leader(
                        &batch.build(),
                        LeaderEpoch(0),
                        AppendOrigin::Coordinator,
                        now,
                    )
                    .unwrap();
            }
            assert_eq!(leader.producers().len(), 500);
            let records = read_bytes(&leader, 0, 1 << 20, 500, true);
            follower
                .append_as_follower(&records, LeaderEpoch(0), now)
                .unwrap();
            let recovered =
                crate::open(disk, Path::new(DIR), open_log(config(), false, 0), &|_| {}).unwrap();
            let loaded = decode(&encode(leader.producers())).unwrap();
            for state in [follower.producers(), recovered.producers(), &loaded] {
                assert!(state.len() <= limit, "{}", state.len());
                assert!(
                    (484..500)
                        .chain([0])
                        .all(|id| state.remembers(ProducerId(id)))
                );
            }
        }
        IS_EXHAUSTED.set(false);
    }
}
