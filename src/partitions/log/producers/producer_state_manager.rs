//! A partition's producer state: each producer's epoch and last five batches (KIP-98), and the transactions that are open or whose marker
//! is not replicated yet.
//!
//! The log owns it and rebuilds it from a snapshot and the later batches. A batch is validated before the write and recorded after it, so a
//! failed write changes nothing. Only leader appends are validated; replicated batches are recorded as they are.
//!
//! The behavior follows Apache Kafka 4.4.0's `ProducerStateManager` and `ProducerAppendInfo`: an unknown producer may start at any sequence
//! (KIP-360), and a new epoch starts at 0. `verification` decides whether a transaction may begin.
//!
//! Unlike in Kafka, a producer's idle time does not depend on its records' timestamps. It starts when this broker appends or replays the
//! producer's last batch, and snapshots preserve it (`earlier_batches`). A replay skips the producers that have expired (`expiry_marker`).

use std::collections::{BTreeMap, HashMap};

use super::expiry_marker::ExpiryMarker;
use super::memory_limit::{
    MIN_PRODUCER_EXPIRATION_MS, MemoryUse, by_priority, exceeds_reserve, on_active_evicted,
};
use super::retained_batches::RetainedBatches;
use crate::integrity::verify::now;
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::fairness::Holding;
use dohle_base::memory::{Purpose, budget};
use dohle_base::types::AppendOrigin;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchHeader, increment_sequence};

/// A replay knows no high watermark, so every transaction that it passes counts as unreplicated. Beyond this number, the oldest are merged.
const MAX_UNREPLICATED: usize = 4096;

/// The grace period before an overdue transaction counts as late.
const LATE_TRANSACTION_BUFFER_MS: i64 = 5 * 60 * 1000;

/// A producer's last offset, if its snapshot does not have it. No expiry marker is beyond this offset.
pub(super) const UNKNOWN_OFFSET: Offset = Offset(i64::MAX);

/// One batch that a producer wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMetadata {
    pub last_sequence: i32,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: TimestampMs,
}

impl BatchMetadata {
    pub(super) fn first_sequence(&self) -> i32 {
        increment_sequence(self.last_sequence, -self.offset_delta)
    }

    pub fn first_offset(&self) -> Offset {
        self.last_offset.plus(-i64::from(self.offset_delta))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerEntry {
    pub epoch: ProducerEpoch,
    pub batches: RetainedBatches,
    /// The largest timestamp of the last batch, which the client chooses.
    pub last_timestamp: TimestampMs,
    /// The coordinator epoch of the last marker, or -1 before the first.
    pub coordinator_epoch: i32,
    pub current_txn_first_offset: Option<Offset>,
}

/// A producer's entry, and the time of its last batch by the broker's clock.
#[derive(Debug)]
pub(super) struct Producer {
    pub entry: ProducerEntry,
    pub active_at: TimestampMs,
    /// The last offset of the producer's last batch or marker.
    pub last_offset: Offset,
    /// The charge to the client that wrote the first batch. Batches do not name their client, so a replicated or recovered producer has none.
    holding: Option<Holding>,
}

impl Producer {
    pub fn new(entry: ProducerEntry, active_at: TimestampMs) -> Self {
        Self {
            last_offset: (entry.batches.back()).map_or(UNKNOWN_OFFSET, |last| last.last_offset),
            entry,
            active_at,
            holding: None,
        }
    }

    fn is_only_from(&self, offset: Offset) -> bool {
        match self.entry.batches.first() {
            Some(oldest) => oldest.last_offset >= offset,
            // A producer without batches has only the epoch of its last marker.
            None => (offset..UNKNOWN_OFFSET).contains(&self.last_offset),
        }
    }
}

impl Clone for Producer {
    fn clone(&self) -> Self {
        Self {
            last_offset: self.last_offset,
            ..Self::new(self.entry.clone(), self.active_at)
        }
    }
}

impl Eq for Producer {}

/// Replicas of one log have equal producers, although each has appended the batches at another time.
impl PartialEq for Producer {
    fn eq(&self, other: &Self) -> bool {
        self.entry == other.entry
    }
}

/// Why a producer's batch may not be appended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProducerStateError {
    #[error("epoch of producer {producer} is {epoch}, and the last seen epoch is {seen}")]
    StaleEpoch {
        producer: ProducerId,
        epoch: ProducerEpoch,
        seen: ProducerEpoch,
    },
    #[error(
        "out of order sequence number for producer {producer}: {incoming} (incoming sequence number), {current} (current end sequence number)"
    )]
    OutOfOrder {
        producer: ProducerId,
        incoming: i32,
        current: i32,
    },
    #[error("producer {producer} sent a non-transactional batch while it has an open transaction")]
    NotTransactional { producer: ProducerId },
    #[error("the batch from producer {producer} is not part of an ongoing transaction")]
    NotInTransaction { producer: ProducerId },
    #[error(
        "invalid coordinator epoch for producer {producer}: {epoch} (zombie), {seen} (current)"
    )]
    CoordinatorFenced {
        producer: ProducerId,
        epoch: i32,
        seen: i32,
    },
}

/// The result of checking a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checked {
    Fresh,
    /// The batch is already in the log.
    Duplicate(BatchMetadata),
}

/// A batch that is in the log, or is about to be.
#[derive(Debug, Clone, Copy)]
pub struct ProducerBatch<'a> {
    pub header: &'a BatchHeader,
    /// The batch's offset in the log, which may differ from the one in the header.
    pub base_offset: Offset,
    pub last_offset: Offset,
    pub marker: Option<EndTxnMarker>,
}

impl<'a> ProducerBatch<'a> {
    /// A batch whose header has its offsets in the log.
    pub(crate) fn stored(header: &'a BatchHeader, marker: Option<EndTxnMarker>) -> Self {
        Self {
            header,
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            marker,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProducerStateManager {
    /// Boxed, because up to half of the slots are unused.
    producers: HashMap<ProducerId, Box<Producer>>,
    /// Open transactions by their first offset.
    ongoing: BTreeMap<Offset, ProducerId>,
    /// Transactions whose marker may not be below the high watermark yet. Maps the first offset to the marker's offset.
    unreplicated: BTreeMap<Offset, Offset>,
    expiry: ExpiryMarker,
    memory: MemoryUse,
}

impl ProducerStateManager {
    pub(super) fn from_producers(
        producers: impl IntoIterator<Item = (ProducerId, Producer)>,
    ) -> Self {
        let mut state = Self::default();
        for (id, producer) in producers {
            let open = producer.entry.current_txn_first_offset;
            state.ongoing.extend(open.map(|first| (first, id)));
            state.producers.insert(id, Box::new(producer));
            state.enforce_limit();
        }
        state
    }

    /// Evicts producers while memory is short. A producer with an open transaction always stays.
    pub(crate) fn enforce_limit(&mut self) {
        // Two merged transactions become stable together, when both markers are below the high watermark.
        if self.unreplicated.len() > MAX_UNREPLICATED
            && let Some((first, marker)) = self.unreplicated.pop_first()
            && let Some((_, next_marker)) = self.unreplicated.pop_first()
        {
            self.unreplicated.insert(first, marker.max(next_marker));
        }
        self.memory.set_len(self.len());
        if !self.memory.is_check_due() {
            return;
        }
        self.count_idle();
        let Some(eviction) = self
            .memory
            .eviction()
            .filter(|eviction| eviction.kept < self.len())
        else {
            return;
        };
        let max_len = self.len() - usize::from(eviction.is_forced) * self.len() / 4;
        let (before, mut kept, is_idle) = (self.len(), 0, idle_test());
        for (_, id) in by_priority(&self.producers, &is_idle) {
            let is_kept = |producer: &Producer| {
                kept < eviction.kept
                    || kept < max_len && !is_idle(producer)
                    || producer.entry.current_txn_first_offset.is_some()
            };
            if self
                .producers
                .get(&id)
                .map(Box::as_ref)
                .is_some_and(is_kept)
            {
                kept += 1;
            } else if self
                .producers
                .remove(&id)
                .is_some_and(|producer| !is_idle(&producer))
            {
                on_active_evicted(id);
            }
        }
        budget().on_expired_early(Purpose::ProducerState, before - self.len());
        self.shrink();
    }

    fn count_idle(&mut self) {
        let is_idle = idle_test();
        let idle = self.producers.values().filter(|producer| is_idle(producer));
        self.memory.set_checked(self.producers.len(), idle.count());
    }

    fn shrink(&mut self) {
        self.producers.shrink_to(self.len() + self.len() / 4);
        self.count_idle();
        self.memory.with_client = self
            .producers
            .values()
            .filter(|producer| producer.holding.is_some())
            .count();
    }

    /// Charges a producer to its client, if it exists.
    pub(crate) fn charge(&mut self, id: ProducerId, holding: impl FnOnce() -> Holding) {
        if let Some(producer) = self.producers.get_mut(&id) {
            self.memory.with_client += usize::from(producer.holding.replace(holding()).is_none());
        }
    }

    /// The number of producers that are charged to no client.
    pub(crate) fn len_without_client(&self) -> usize {
        self.len() - self.memory.with_client
    }

    /// The producers whose retained state reaches below `offset`, without their later batches. The result has no open transactions: those that began
    /// below the start of a tiered log are complete, and later ones are in the log's batches.
    pub(crate) fn before(&self, offset: Offset) -> Self {
        let known = self.producers.iter();
        let known = known.filter(|(_, producer)| !producer.is_only_from(offset));
        Self::from_producers(known.map(|(id, producer)| {
            let mut earlier = Producer::clone(producer);
            let entry = &mut earlier.entry;
            entry.batches.0.retain(|batch| batch.last_offset < offset);
            entry.current_txn_first_offset = None;
            if let Some(last) = entry
                .batches
                .back()
                .filter(|_| producer.last_offset >= offset)
            {
                earlier.last_offset = last.last_offset;
            }
            (*id, earlier)
        }))
    }

    /// Whether a producer is known, but none of its retained state is from below `offset`.
    pub(crate) fn is_only_from(&self, id: ProducerId, offset: Offset) -> bool {
        self.producer(id)
            .is_some_and(|producer| producer.is_only_from(offset))
    }

    /// Adds the producers that only `earlier` knows. `earlier` must be a result of `before`.
    pub(crate) fn add_missing(&mut self, earlier: Self) {
        for (id, producer) in earlier.producers {
            self.producers.entry(id).or_insert(producer);
            self.enforce_limit();
        }
    }

    /// Lets the expiry marker reach the producers whose last offset a snapshot at `offset` does not have.
    pub(super) fn assume_written_below(&mut self, offset: Offset) {
        for producer in self.producers.values_mut() {
            if producer.last_offset == UNKNOWN_OFFSET {
                producer.last_offset = offset.plus(-1);
            }
        }
    }

    /// Adds a batch that precedes a producer's retained batches.
    pub(super) fn add_earlier_batch(&mut self, producer: ProducerId, batch: BatchMetadata) {
        if let Some(entry) = self.entry_mut(producer) {
            entry.batches.push_earlier(batch);
        }
    }

    pub fn len(&self) -> usize {
        self.producers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    pub fn entry(&self, producer: ProducerId) -> Option<&ProducerEntry> {
        self.producers.get(&producer).map(|found| &found.entry)
    }

    fn entry_mut(&mut self, producer: ProducerId) -> Option<&mut ProducerEntry> {
        self.producers
            .get_mut(&producer)
            .map(|found| &mut found.entry)
    }

    pub(super) fn producer(&self, id: ProducerId) -> Option<&Producer> {
        self.producers.get(&id).map(Box::as_ref)
    }

    /// Sorted by producer id.
    pub fn entries(&self) -> Vec<(ProducerId, &ProducerEntry)> {
        let producers = self.producers.iter();
        let mut entries: Vec<_> = producers.map(|(id, found)| (*id, &found.entry)).collect();
        entries.sort_unstable_by_key(|(id, _)| *id);
        entries
    }

    /// The first offset of the earliest transaction that is open, or whose marker could still be lost.
    pub fn first_unstable_offset(&self) -> Option<Offset> {
        let open = self.ongoing.keys().next();
        let unreplicated = self.unreplicated.keys().next();
        open.into_iter().chain(unreplicated).min().copied()
    }

    /// The producer of the earliest open transaction.
    pub fn first_undecided_producer(&self) -> Option<ProducerId> {
        self.ongoing.values().next().copied()
    }

    /// The first offset of the earliest open transaction. The cleaner stops there.
    pub fn first_undecided_offset(&self) -> Option<Offset> {
        self.ongoing.keys().next().copied()
    }

    /// Whether the oldest open transaction is overdue (Kafka's `hasLateTransaction`): its producer has written nothing for longer than the
    /// maximum transaction timeout.
    pub fn has_late_transaction(&self, now: TimestampMs, max_timeout_ms: i64) -> bool {
        let producer = self.first_undecided_producer();
        producer
            .and_then(|id| Some(self.producer(id)?.active_at))
            .is_some_and(|last| {
                now.0.saturating_sub(last.0) > max_timeout_ms + LATE_TRANSACTION_BUFFER_MS
            })
    }

    /// Marks transactions that ended below `offset` as stable. `offset` is the high watermark or the log start.
    pub(crate) fn decided_below(&mut self, offset: Offset) {
        if !self.unreplicated.is_empty() {
            self.unreplicated.retain(|_, marker| *marker >= offset);
        }
    }

    /// Whether a producer has an open transaction in this epoch. Fails if a later epoch has been seen.
    pub(crate) fn has_ongoing_transaction(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<bool, ProducerStateError> {
        match self.entry(producer) {
            Some(entry) if epoch < entry.epoch => Err(ProducerStateError::StaleEpoch {
                producer,
                epoch,
                seen: entry.epoch,
            }),
            Some(entry) => Ok(epoch == entry.epoch && entry.current_txn_first_offset.is_some()),
            None => Ok(false),
        }
    }

    /// Whether the producer's last batches are retained.
    pub(crate) fn remembers(&self, producer: ProducerId) -> bool {
        let entry = self.entry(producer);
        entry.is_some_and(|entry| !entry.batches.is_empty())
    }

    /// Whether this broker, as the leader, may append a batch.
    pub fn check(
        &self,
        batch: &BatchHeader,
        marker: Option<EndTxnMarker>,
        origin: AppendOrigin,
    ) -> Result<Checked, ProducerStateError> {
        let Some(entry) = self.entry(batch.producer_id) else {
            return Ok(Checked::Fresh);
        };
        if let Some(marker) = marker {
            return entry.check_marker(batch, marker, origin);
        }
        entry.check_epoch(batch)?;
        if origin == AppendOrigin::Client {
            if let Some(known) = entry.duplicate_of(batch) {
                return Ok(Checked::Duplicate(known));
            }
            entry.check_sequence(batch)?;
        }
        if entry.current_txn_first_offset.is_some() && !batch.is_transactional() {
            return Err(ProducerStateError::NotTransactional {
                producer: batch.producer_id,
            });
        }
        Ok(Checked::Fresh)
    }

    /// The transaction that a batch would abort.
    pub(crate) fn aborted_by(&self, batch: &ProducerBatch<'_>) -> Option<AbortedTxn> {
        batch.marker.filter(|marker| !marker.committed)?;
        let producer_id = batch.header.producer_id;
        let first_offset = self.entry(producer_id)?.current_txn_first_offset?;
        let next_open = self.ongoing.iter().find(|(_, id)| **id != producer_id);
        Some(AbortedTxn {
            producer_id,
            first_offset,
            last_offset: batch.base_offset,
            last_stable_offset: next_open.map_or(batch.base_offset.plus(1), |(first, _)| *first),
        })
    }

    /// Records a batch that is in the log. If memory is short, other producers may be evicted.
    pub fn update(&mut self, batch: &ProducerBatch<'_>, now: TimestampMs) {
        self.apply(batch, now);
        self.enforce_limit();
    }

    /// Like `update`, for a leader, which rejects new producers instead of evicting known ones.
    pub(crate) fn update_without_eviction(&mut self, batch: &ProducerBatch<'_>, now: TimestampMs) {
        self.apply(batch, now);
        self.memory.set_len(self.len());
    }

    fn apply(&mut self, batch: &ProducerBatch<'_>, now: TimestampMs) {
        let header = batch.header;
        if header.leader_epoch > self.expiry.epoch {
            self.limit_expiry_marker(batch.base_offset);
        }
        self.apply_to_producer(batch, now);
        let is_open = |entry: &ProducerEntry| entry.current_txn_first_offset.is_some();
        if batch.last_offset < self.expiry.offset
            && !self.entry(header.producer_id).is_some_and(is_open)
        {
            let expired = self.producers.remove(&header.producer_id);
            self.memory.with_client -=
                usize::from(expired.is_some_and(|gone| gone.holding.is_some()));
        }
    }

    fn apply_to_producer(&mut self, batch: &ProducerBatch<'_>, now: TimestampMs) {
        let header = batch.header;
        // An empty control batch has no effect.
        if !header.has_producer_id() || (header.is_control() && batch.marker.is_none()) {
            return;
        }
        // A marker cannot be rejected. A transaction that wrote nothing here leaves only an epoch, which verification makes unnecessary. A full pool enforces verification.
        if batch.marker.is_some() && self.entry(header.producer_id).is_none() && exceeds_reserve() {
            return;
        }
        let producer = self.producers.entry(header.producer_id).or_insert_with(|| {
            let entry = ProducerEntry {
                epoch: header.producer_epoch,
                batches: RetainedBatches::default(),
                last_timestamp: header.max_timestamp,
                coordinator_epoch: -1,
                current_txn_first_offset: None,
            };
            Box::new(Producer::new(entry, now))
        });
        (producer.active_at, producer.last_offset) = (now, batch.last_offset);
        let entry = &mut producer.entry;
        if entry.epoch != header.producer_epoch {
            entry.epoch = header.producer_epoch;
            entry.batches.0.clear();
        }
        entry.last_timestamp = header.max_timestamp;
        if let Some(marker) = batch.marker {
            entry.coordinator_epoch = marker.coordinator_epoch;
            if let Some(first) = entry.current_txn_first_offset.take() {
                self.ongoing.remove(&first);
                self.unreplicated.insert(first, batch.base_offset);
            }
            return;
        }
        entry.batches.push(BatchMetadata {
            last_sequence: header.last_sequence(),
            last_offset: batch.last_offset,
            offset_delta: header.last_offset_delta,
            timestamp: header.max_timestamp,
        });
        if header.is_transactional() && entry.current_txn_first_offset.is_none() {
            entry.current_txn_first_offset = Some(batch.base_offset);
            self.ongoing.insert(batch.base_offset, header.producer_id);
        }
    }

    /// The first offset and producer of each open transaction, oldest first.
    pub fn open_transactions(&self) -> Vec<(Offset, ProducerId)> {
        self.ongoing.iter().map(|(at, id)| (*at, *id)).collect()
    }

    /// The last offset of the producer's last batch or marker.
    pub(crate) fn last_offset(&self, id: ProducerId) -> Option<Offset> {
        self.producer(id).map(|producer| producer.last_offset)
    }

    /// Ends a transaction whose marker is damaged or removed.
    pub(crate) fn end_transaction(&mut self, producer: ProducerId) {
        let entry = self.entry_mut(producer);
        if let Some(first) = entry.and_then(|entry| entry.current_txn_first_offset.take()) {
            self.ongoing.remove(&first);
        }
    }

    /// Ends the transactions whose markers a repair may have discarded below the log start: see `expire_before_loss`.
    pub(crate) fn end_discarded_transactions(&mut self, log_start: Offset) {
        let offset = log_start.min(self.expiry.offset);
        for (_, id) in self.open_transactions() {
            if self.last_offset(id).is_some_and(|last| last < offset) {
                self.end_transaction(id);
            }
        }
    }

    /// Records the sequence numbers of a damaged batch, if they continue those of its producer. No other field of the batch is trusted.
    pub(crate) fn record_if_next(&mut self, header: &BatchHeader) {
        let Some(entry) = self.entry(header.producer_id) else {
            return;
        };
        let is_next = entry.epoch == header.producer_epoch && entry.check_sequence(header).is_ok();
        if is_next && header.records_count.checked_sub(1) == Some(header.last_offset_delta) {
            let header = BatchHeader {
                attributes: 0,
                max_timestamp: entry.last_timestamp,
                ..*header
            };
            self.update(&ProducerBatch::stored(&header, None), now());
        }
    }

    /// Removes the producers that have been idle since `silent_since`, unless they have an open transaction.
    pub fn expire(&mut self, silent_since: TimestampMs) {
        self.expire_if(|active_at| active_at <= silent_since);
    }

    /// Like `expire`, for the producers whose time of last activity passes a test. Returns the offset for the expiry marker: it follows the producers
    /// that have expired, but passes none that stays. The two differ if the clock has fallen.
    pub(crate) fn expire_if(&mut self, mut expires: impl FnMut(TimestampMs) -> bool) -> Offset {
        let (mut after_expired, mut first_kept) = (Offset::ZERO, UNKNOWN_OFFSET);
        self.producers.retain(|_, producer| {
            if producer.entry.current_txn_first_offset.is_some() {
                return true;
            }
            let is_kept = !expires(producer.active_at);
            if is_kept {
                first_kept = first_kept.min(producer.last_offset);
            } else if producer.last_offset != UNKNOWN_OFFSET {
                after_expired = after_expired.max(producer.last_offset.plus(1));
            }
            is_kept
        });
        self.shrink();
        after_expired.min(first_kept)
    }

    pub(crate) fn expiry_marker(&self) -> ExpiryMarker {
        self.expiry
    }

    /// Removes the producers that have expired by `marker`.
    pub(crate) fn set_expiry_marker(&mut self, marker: ExpiryMarker) {
        self.expiry = marker;
        if marker.offset > Offset::ZERO {
            self.producers.retain(|_, producer| {
                producer.last_offset >= marker.offset
                    || producer.entry.current_txn_first_offset.is_some()
            });
            self.shrink();
        }
    }

    /// Like `set_expiry_marker`, but ignores a lower marker.
    pub(crate) fn raise_expiry_marker(&mut self, marker: ExpiryMarker) {
        if marker.offset > self.expiry.offset {
            self.set_expiry_marker(marker);
        }
    }

    /// The batches from `offset` on are not those that the marker was set for.
    pub(crate) fn limit_expiry_marker(&mut self, offset: Offset) {
        self.expiry = self.expiry.up_to(offset);
    }

    /// When the producer that has been idle for longest was last active.
    pub(crate) fn oldest_activity(&self) -> Option<TimestampMs> {
        self.producers
            .values()
            .map(|producer| producer.active_at)
            .min()
    }
}

/// Tests whether a producer has been silent for longer than clients retry.
fn idle_test() -> impl Fn(&Producer) -> bool {
    let silent_since = TimestampMs(now().0 - MIN_PRODUCER_EXPIRATION_MS);
    move |producer| producer.active_at <= silent_since
}

#[cfg(test)]
mod tests;
