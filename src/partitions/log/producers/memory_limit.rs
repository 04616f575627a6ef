//! Counts the memory of all producer state in the process, and decides how much of it a log may keep.
//!
//! A leader limits the state by rejecting new producers, also for its followers. Replication, recovery and restores cannot reject a batch, so they evict producers instead.
//! The budget's own account does not serve for that, because a log is charged only once it is open.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::producer_state_manager::Producer;
use dohle_base::memory::{Purpose, budget};
use dohle_base::types::ProducerId;

/// While memory is short, producers expire after this time. It exceeds the default delivery timeouts of the Java client and librdkafka.
pub const MIN_PRODUCER_EXPIRATION_MS: i64 = 10 * 60_000;
/// The memory of one producer in one log: its allocation, and its part of a hash table that is two thirds full.
pub(crate) const PRODUCER_BYTES: usize = size_of::<Producer>() + 16 + 26;
const MIN_KEPT: usize = 16;

/// The sums of `MemoryUse::counts` over all logs.
static TOTALS: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];

/// The producers that a log must evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Eviction {
    /// The number of producers that stay, however long they have been idle. Other idle producers are evicted.
    pub kept: usize,
    /// The log shrinks by a quarter, even if that evicts active producers.
    pub is_forced: bool,
}

impl Eviction {
    /// `share` and its maximum, `capacity`, are in producers. `own_active` is the number of this log's active producers.
    ///
    /// Other stored state reduces only the share, so it never evicts an active producer.
    fn decide(
        [logs, all, active, squares]: [u64; 4],
        own_active: u64,
        [share, capacity]: [u64; 2],
    ) -> Option<Self> {
        // `squares / active` is the size of the log that an average active producer writes to.
        let is_large = own_active >= squares / active.max(1) / 2;
        (all > share).then(|| Self {
            kept: MIN_KEPT.max((capacity / 16 / logs.max(1)) as usize),
            // A leader admits fewer active producers than its capacity, so its own recovery and an equally large follower keep them all.
            is_forced: is_large && active > capacity || active > capacity + capacity / 4,
        })
    }
}

/// Orders a log's producers so that the last one is evicted first.
///
/// Batches do not name their client, but the producers that one application abandons have written similar numbers of records. The largest group of
/// similar producers therefore loses its least recent ones first.
pub(super) fn by_priority(
    producers: &HashMap<ProducerId, Box<Producer>>,
    is_idle: impl Fn(&Producer) -> bool,
) -> Vec<(u32, ProducerId)> {
    let magnitude = |count: i32| count.saturating_add(1).leading_zeros() as u8;
    let mut order: Vec<_> = producers
        .iter()
        .map(|(id, producer)| {
            let last = producer.entry.batches.back();
            let records =
                last.map(|batch| [batch.last_sequence, batch.offset_delta].map(magnitude));
            let group = (records, is_idle(producer));
            (
                group,
                Reverse(last.map_or(-1, |batch| batch.last_offset.0)),
                *id,
            )
        })
        .collect();
    order.sort_unstable();
    let mut ranked = Vec::with_capacity(order.len());
    for similar in order.chunk_by(|a, b| a.0 == b.0) {
        ranked.extend((0..).zip(similar).map(|(rank, (.., id))| (rank, *id)));
    }
    ranked.sort_unstable();
    ranked
}

/// Logs the first eviction of an active producer, and then each doubling of their number.
pub(super) fn on_active_evicted(producer: ProducerId) {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let total = COUNT.fetch_add(1, Relaxed) + 1;
    if total.is_power_of_two() {
        dohle_base::warn!(%producer, total, "evicted an active producer for lack of memory; its retries may be stored twice. Reuse producers, or raise memory.budget.bytes");
    }
}

/// The part of the pool that other state leaves, and the part of the budget that partitions leave.
fn share_bytes() -> [usize; 2] {
    #[cfg(test)]
    if let Some(shares) = tests::SHARES.get() {
        return shares;
    }
    let (limit, partitions) = (budget().limit_bytes(), budget().usage(Purpose::Partitions));
    [
        budget().usage(Purpose::ProducerState).share_bytes,
        limit - partitions.used_bytes.min(limit / 2),
    ]
}

/// Whether the producers exceed what a leader can admit, even from the reserve.
pub(super) fn exceeds_reserve() -> bool {
    let ([_, all, ..], [share, capacity]) = (&TOTALS, share_bytes());
    all.load(Relaxed) as usize * PRODUCER_BYTES > share + capacity / 8
}

/// One log's part of the total. It is no part of the producer state, so all values are equal.
#[derive(Debug, Default)]
pub(super) struct MemoryUse {
    len: usize,
    /// The number of producers, and of idle producers, at the last check.
    checked_len: usize,
    idle: usize,
    /// The number of producers that are charged to a client.
    pub with_client: usize,
}

impl MemoryUse {
    fn active(&self) -> u64 {
        self.len.saturating_sub(self.idle) as u64
    }

    /// Logs with producers, producers, active producers, and the square of the latter.
    fn counts(&self) -> [u64; 4] {
        let (len, active) = (self.len as u64, self.active());
        [len.min(1), len, active, active * active]
    }

    fn set(&mut self, len: usize, idle: usize) {
        let before = self.counts();
        (self.len, self.idle) = (len, idle);
        for ((total, before), after) in TOTALS.iter().zip(before).zip(self.counts()) {
            if before != after {
                total.fetch_add(after.wrapping_sub(before), Relaxed);
            }
        }
    }

    pub fn set_len(&mut self, len: usize) {
        self.set(len, self.idle);
    }

    pub fn set_checked(&mut self, len: usize, idle: usize) {
        self.set(len, idle);
        self.checked_len = len;
    }

    /// A check is due only after growth by an eighth, so that its cost is spread over many producers.
    pub fn is_check_due(&self) -> bool {
        self.len >= self.checked_len + MIN_KEPT.max(self.checked_len / 8)
    }

    pub fn eviction(&self) -> Option<Eviction> {
        let totals = TOTALS.each_ref().map(|total| total.load(Relaxed));
        Eviction::decide(
            totals,
            self.active(),
            share_bytes().map(|bytes| (bytes / PRODUCER_BYTES) as u64),
        )
    }
}

impl Clone for MemoryUse {
    /// A copy is temporary, and must not cause the eviction of active producers, so its producers count as idle.
    fn clone(&self) -> Self {
        let mut copy = Self::default();
        copy.set(self.len, self.len);
        copy
    }
}

impl Drop for MemoryUse {
    fn drop(&mut self) {
        self.set(0, 0);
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
    use crate::integrity::verify;
    use crate::producers::producer_snapshot::{decode_complete, encode_complete};
    use crate::test_log::{DIR, config, log, open_log, read_bytes};
    use dohle_base::disk::memory::MemStorage;
    use dohle_base::disk::storage::Storage;
    use dohle_base::types::{
        AppendOrigin, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs,
    };
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    thread_local! {
        pub(super) static SHARES: Cell<Option<[usize; 2]>> = const { Cell::new(None) };
    }

    #[test]
    fn active_producers_are_evicted_only_from_large_logs_beyond_the_share() {
        for (all, active, own, expected) in [
            (85, 85, 85, None),
            (100, 100, 100, Some(false)),
            (101, 101, 101, Some(true)),
            (160, 100, 100, Some(false)),
            (125, 125, 20, Some(false)),
            (126, 126, 20, Some(true)),
        ] {
            let squares = own * own + (active - own) * (active - own);
            let eviction = Eviction::decide([2, all, active, squares], own, [87, 100]);
            assert_eq!(eviction.map(|eviction| eviction.is_forced), expected);
            let reduced = Eviction::decide([2, all, active, squares], own, [12, 100]);
            assert_eq!(reduced.unwrap().is_forced, expected == Some(true));
        }
    }

    #[test]
    fn replication_recovery_and_snapshots_evict_only_leaked_producers() {
        SHARES.set(Some([0; 2]));
        for (now, limit) in [(TimestampMs(1), 34), (verify::now(), 80)] {
            let [disk, other] =
                [(); 2].map(|()| Arc::new(MemStorage::default()) as Arc<dyn Storage>);
            let (mut leader, mut follower) = (log(&disk, config()), log(&other, config()));
            // Producer 0 has an open transaction, and producer 1 has written before.
            for id in 0..500 {
                let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None)
                    .producer(ProducerId(id), ProducerEpoch(0), i32::from(id == 1))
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
            let loaded = decode_complete(&encode_complete(leader.producers())).unwrap();
            // Replayed producers count as active.
            for (state, limit) in [
                (follower.producers(), limit),
                (recovered.producers(), 80),
                (&loaded, limit),
            ] {
                assert!(state.len() <= limit, "{}", state.len());
                assert!(
                    (485..500)
                        .chain([0, 1])
                        .all(|id| state.remembers(ProducerId(id)))
                );
            }
        }
        SHARES.set(None);
    }

    #[test]
    fn a_marker_adds_no_producer_while_memory_is_short() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = log(&storage, config());
        let marker = dohle_protocol::end_txn_marker::EndTxnMarker {
            committed: false,
            coordinator_epoch: 0,
        };
        for (id, shares) in [(1, None), (2, Some([0; 2]))] {
            SHARES.set(shares);
            let batch = marker.to_batch(ProducerId(id), ProducerEpoch(0), verify::now());
            let origin = AppendOrigin::Marker {
                transaction_version: 0,
            };
            log.append_as_leader(&batch, LeaderEpoch(0), origin, verify::now())
                .unwrap();
            assert_eq!(log.producers().len(), 1);
        }
        SHARES.set(None);
    }

    #[test]
    fn running_producers_survive_a_shortage_whatever_their_timestamps() {
        const CAPACITY: usize = 12_000;
        // Other stored state has used up the share, but the producers are far below its maximum.
        SHARES.set(Some([0, CAPACITY * PRODUCER_BYTES]));
        let now = verify::now();
        for timestamp in [TimestampMs::NONE, TimestampMs(1), now] {
            let [disk, other] =
                [(); 2].map(|()| Arc::new(MemStorage::default()) as Arc<dyn Storage>);
            let (mut leader, mut follower) = (log(&disk, config()), log(&other, config()));
            for id in 0..CAPACITY as i64 / 6 {
                let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None).producer(
                    ProducerId(id),
                    ProducerEpoch(0),
                    0,
                );
                batch.append(timestamp, None, None, &[]);
                leader
                    .append_as_leader(&batch.build(), LeaderEpoch(0), AppendOrigin::Client, now)
                    .unwrap();
            }
            let records = read_bytes(&leader, 0, 1 << 20, leader.log_end_offset().0, true);
            follower
                .append_as_follower(&records, LeaderEpoch(0), now)
                .unwrap();
            let recovered =
                crate::open(disk, Path::new(DIR), open_log(config(), false, 0), &|_| {}).unwrap();
            let loaded = decode_complete(&encode_complete(leader.producers())).unwrap();
            for state in [follower.producers(), recovered.producers(), &loaded] {
                assert_eq!(state.len(), leader.producers().len());
            }
        }
        SHARES.set(None);
    }
}
