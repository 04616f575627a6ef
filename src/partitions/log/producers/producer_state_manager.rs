//! A partition's producer state: each producer's epoch and last five batches (KIP-98), and the transactions that are open or whose marker
//! is not replicated yet.
//!
//! The log owns it and rebuilds it from a snapshot and the later batches. A batch is validated before the write and recorded after it, so a
//! failed write changes nothing. Only leader appends are validated; replicated batches are recorded as they are.
//!
//! The behavior follows Apache Kafka 4.4.0's `ProducerStateManager` and `ProducerAppendInfo`: an unknown producer may start at any sequence
//! (KIP-360), and a new epoch starts at 0. `verification` decides whether a transaction may begin.

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::memory_limit::{MIN_PRODUCER_EXPIRATION_MS, MemoryUse, by_priority, on_active_evicted};
use crate::integrity::verify::now;
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::types::AppendOrigin;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchHeader, increment_sequence};

/// The number of batches retained per producer, which equals its maximum number of in-flight requests.
const BATCHES_KEPT: usize = 5;

/// A replay knows no high watermark, so every transaction that it passes counts as unreplicated. Beyond this number, the oldest are merged.
const MAX_UNREPLICATED: usize = 4096;

/// The grace period before an overdue transaction counts as late.
const LATE_TRANSACTION_BUFFER_MS: i64 = 5 * 60 * 1000;

/// The first transaction version that bumps the epoch for every transaction (KIP-890).
const EPOCH_BUMPED_SINCE: i16 = 2;

/// One batch that a producer wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMetadata {
    pub last_sequence: i32,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: TimestampMs,
}

impl BatchMetadata {
    fn first_sequence(&self) -> i32 {
        increment_sequence(self.last_sequence, -self.offset_delta)
    }

    pub fn first_offset(&self) -> Offset {
        self.last_offset.plus(-i64::from(self.offset_delta))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerEntry {
    pub epoch: ProducerEpoch,
    pub batches: VecDeque<BatchMetadata>,
    pub last_timestamp: TimestampMs,
    /// The coordinator epoch of the last marker, or -1 before the first.
    pub coordinator_epoch: i32,
    pub current_txn_first_offset: Option<Offset>,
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

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProducerStateManager {
    producers: HashMap<ProducerId, ProducerEntry>,
    /// Open transactions by their first offset.
    ongoing: BTreeMap<Offset, ProducerId>,
    /// Transactions whose marker may not be below the high watermark yet. Maps the first offset to the marker's offset.
    unreplicated: BTreeMap<Offset, Offset>,
    memory: MemoryUse,
}

impl ProducerStateManager {
    pub(crate) fn from_entries(
        entries: impl IntoIterator<Item = (ProducerId, ProducerEntry)>,
    ) -> Self {
        let mut state = Self::default();
        for (id, entry) in entries {
            state
                .ongoing
                .extend(entry.current_txn_first_offset.map(|first| (first, id)));
            state.producers.insert(id, entry);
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
        let (mut kept, is_idle) = (0, idle_test());
        for (_, id) in by_priority(&self.producers, &is_idle) {
            let is_kept = |entry: &ProducerEntry| {
                kept < eviction.kept
                    || kept < max_len && !is_idle(entry)
                    || entry.current_txn_first_offset.is_some()
            };
            if self.producers.get(&id).is_some_and(is_kept) {
                kept += 1;
            } else if self
                .producers
                .remove(&id)
                .is_some_and(|entry| !is_idle(&entry))
            {
                on_active_evicted(id);
            }
        }
        self.shrink();
    }

    fn count_idle(&mut self) {
        let is_idle = idle_test();
        let idle = self.producers.values().filter(|entry| is_idle(entry));
        self.memory.set_checked(self.producers.len(), idle.count());
    }

    fn shrink(&mut self) {
        self.producers.shrink_to(self.len() + self.len() / 4);
        self.count_idle();
    }

    /// The producer state that a log starting at `offset` cannot rebuild from its own batches. The result has no open transactions: those that began
    /// below the start of a tiered log are complete, and later ones are in the log's batches.
    pub(crate) fn before(&self, offset: Offset) -> Self {
        Self::from_entries(self.producers.iter().filter_map(|(id, entry)| {
            let mut earlier = entry.clone();
            earlier.batches.retain(|batch| batch.last_offset < offset);
            earlier.current_txn_first_offset = None;
            (entry.batches.is_empty() || !earlier.batches.is_empty()).then_some((*id, earlier))
        }))
    }

    /// Adds the producers that only `earlier` knows. `earlier` must be a result of `before`.
    pub(crate) fn add_missing(&mut self, earlier: Self) {
        for (id, entry) in earlier.producers {
            self.producers.entry(id).or_insert(entry);
            self.enforce_limit();
        }
    }

    /// Adds a batch that precedes a producer's retained batches.
    pub(super) fn add_earlier_batch(&mut self, producer: ProducerId, batch: BatchMetadata) {
        if let Some(ProducerEntry { batches, .. }) = self.producers.get_mut(&producer)
            && (1..BATCHES_KEPT).contains(&batches.len())
        {
            batches.reserve_exact(BATCHES_KEPT - batches.len());
            batches.push_front(batch);
        }
    }

    pub fn len(&self) -> usize {
        self.producers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    pub fn entry(&self, producer: ProducerId) -> Option<&ProducerEntry> {
        self.producers.get(&producer)
    }

    /// Sorted by producer id.
    pub fn entries(&self) -> Vec<(ProducerId, &ProducerEntry)> {
        let mut entries: Vec<_> = self.producers.iter().map(|(id, e)| (*id, e)).collect();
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
        let oldest = self.ongoing.first_key_value();
        let producer = oldest.and_then(|(_, producer)| self.producers.get(producer));
        producer.is_some_and(|entry| {
            let last = entry.last_timestamp.0;
            last > 0 && now.0.saturating_sub(last) > max_timeout_ms + LATE_TRANSACTION_BUFFER_MS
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
        match self.producers.get(&producer) {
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
        let entry = self.producers.get(&producer);
        entry.is_some_and(|entry| !entry.batches.is_empty())
    }

    /// Whether this broker, as the leader, may append a batch.
    pub fn check(
        &self,
        batch: &BatchHeader,
        marker: Option<EndTxnMarker>,
        origin: AppendOrigin,
    ) -> Result<Checked, ProducerStateError> {
        let Some(entry) = self.producers.get(&batch.producer_id) else {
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
        let first_offset = self.producers.get(&producer_id)?.current_txn_first_offset?;
        let next_open = self.ongoing.iter().find(|(_, id)| **id != producer_id);
        Some(AbortedTxn {
            producer_id,
            first_offset,
            last_offset: batch.base_offset,
            last_stable_offset: next_open.map_or(batch.base_offset.plus(1), |(first, _)| *first),
        })
    }

    /// Records a batch that is in the log. If memory is short, other producers may be evicted.
    pub fn update(&mut self, batch: &ProducerBatch<'_>) {
        self.apply(batch);
        self.enforce_limit();
    }

    /// Like `update`, for a leader, which rejects new producers instead of evicting known ones.
    pub(crate) fn update_without_eviction(&mut self, batch: &ProducerBatch<'_>) {
        self.apply(batch);
        self.memory.set_len(self.len());
    }

    fn apply(&mut self, batch: &ProducerBatch<'_>) {
        let header = batch.header;
        // An empty control batch has no effect.
        if !header.has_producer_id() || (header.is_control() && batch.marker.is_none()) {
            return;
        }
        let entry = self
            .producers
            .entry(header.producer_id)
            .or_insert_with(|| ProducerEntry {
                epoch: header.producer_epoch,
                batches: VecDeque::with_capacity(1),
                last_timestamp: header.max_timestamp,
                coordinator_epoch: -1,
                current_txn_first_offset: None,
            });
        if entry.epoch != header.producer_epoch {
            entry.epoch = header.producer_epoch;
            entry.batches.clear();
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
        if entry.batches.len() == BATCHES_KEPT {
            entry.batches.pop_front();
        }
        if entry.batches.len() == entry.batches.capacity() {
            entry
                .batches
                .reserve_exact(BATCHES_KEPT.saturating_sub(entry.batches.len()));
        }
        entry.batches.push_back(BatchMetadata {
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

    /// Ends a transaction whose marker is damaged.
    pub(crate) fn end_transaction(&mut self, producer: ProducerId) {
        let entry = self.producers.get_mut(&producer);
        if let Some(first) = entry.and_then(|entry| entry.current_txn_first_offset.take()) {
            self.ongoing.remove(&first);
        }
    }

    /// Records the sequence numbers of a damaged batch, if they continue those of its producer. No other field of the batch is trusted.
    pub(crate) fn record_if_next(&mut self, header: &BatchHeader) {
        let Some(entry) = self.producers.get(&header.producer_id) else {
            return;
        };
        let is_next = entry.epoch == header.producer_epoch && entry.check_sequence(header).is_ok();
        if is_next && header.records_count.checked_sub(1) == Some(header.last_offset_delta) {
            let header = BatchHeader {
                attributes: 0,
                max_timestamp: entry.last_timestamp,
                ..*header
            };
            self.update(&ProducerBatch {
                header: &header,
                base_offset: header.base_offset,
                last_offset: header.last_offset(),
                marker: None,
            });
        }
    }

    /// Removes idle producers, unless they have an open transaction.
    pub fn expire(&mut self, silent_since: TimestampMs) {
        self.expire_below(Offset(i64::MAX), silent_since);
    }

    /// Like `expire`, but keeps every producer that has a batch at or beyond `offset`.
    pub(crate) fn expire_below(&mut self, offset: Offset, silent_since: TimestampMs) {
        self.producers.retain(|_, entry| {
            let last_batch = entry.batches.back();
            entry.last_timestamp > silent_since
                || last_batch.is_some_and(|batch| batch.last_offset >= offset)
                || entry.current_txn_first_offset.is_some()
        });
        self.shrink();
    }

    pub(crate) fn oldest_timestamp(&self) -> Option<TimestampMs> {
        self.producers
            .values()
            .map(|entry| entry.last_timestamp)
            .min()
    }

    /// An estimate, which assumes that every producer has all of its batches.
    pub(crate) fn heap_bytes(&self) -> usize {
        // A hash table fills at most seven eighths of its slots.
        self.producers.capacity() * size_of::<(ProducerId, ProducerEntry)>() * 8 / 7
            + self.producers.len() * BATCHES_KEPT * size_of::<BatchMetadata>()
    }
}

/// Tests whether a producer has been silent for longer than clients retry.
fn idle_test() -> impl Fn(&ProducerEntry) -> bool {
    let silent_since = TimestampMs(now().0 - MIN_PRODUCER_EXPIRATION_MS);
    move |entry| entry.last_timestamp <= silent_since
}

impl ProducerEntry {
    fn check_epoch(&self, batch: &BatchHeader) -> Result<(), ProducerStateError> {
        if batch.producer_epoch < self.epoch {
            return Err(self.stale(batch));
        }
        Ok(())
    }

    fn stale(&self, batch: &BatchHeader) -> ProducerStateError {
        ProducerStateError::StaleEpoch {
            producer: batch.producer_id,
            epoch: batch.producer_epoch,
            seen: self.epoch,
        }
    }

    fn duplicate_of(&self, batch: &BatchHeader) -> Option<BatchMetadata> {
        let same = |known: &&BatchMetadata| {
            known.first_sequence() == batch.base_sequence
                && known.last_sequence == batch.last_sequence()
        };
        let batches = self.batches.iter().find(same).copied();
        batches.filter(|_| batch.producer_epoch == self.epoch)
    }

    fn check_sequence(&self, batch: &BatchHeader) -> Result<(), ProducerStateError> {
        let last = self.batches.back();
        let (expected, current) = match last {
            Some(last) if batch.producer_epoch == self.epoch => (
                increment_sequence(last.last_sequence, 1),
                last.last_sequence,
            ),
            // Either a new epoch, or a producer that has no batches, as after a transaction marker.
            _ => (0, -1),
        };
        if batch.base_sequence == expected {
            return Ok(());
        }
        Err(ProducerStateError::OutOfOrder {
            producer: batch.producer_id,
            incoming: batch.base_sequence,
            current,
        })
    }

    fn check_marker(
        &self,
        batch: &BatchHeader,
        marker: EndTxnMarker,
        origin: AppendOrigin,
    ) -> Result<Checked, ProducerStateError> {
        self.check_epoch(batch)?;
        let bumped = matches!(origin, AppendOrigin::Marker { transaction_version } if transaction_version >= EPOCH_BUMPED_SINCE);
        // With transaction version 2, a marker's epoch is one higher than that of its batches. An equal epoch is valid only if the coordinator is retrying the
        // marker, or the producer's epochs are exhausted.
        let repeated = self.current_txn_first_offset.is_none()
            || batch.producer_epoch == ProducerEpoch(i16::MAX);
        if bumped && batch.producer_epoch == self.epoch && !repeated {
            return Err(self.stale(batch));
        }
        if self.coordinator_epoch > marker.coordinator_epoch {
            return Err(ProducerStateError::CoordinatorFenced {
                producer: batch.producer_id,
                epoch: marker.coordinator_epoch,
                seen: self.coordinator_epoch,
            });
        }
        Ok(Checked::Fresh)
    }
}

#[cfg(test)]
mod tests;
