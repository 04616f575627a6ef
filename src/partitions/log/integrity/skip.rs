//! Builds the batches that replace a damaged range when an operator skips its records.
//!
//! A skip may lose records, but no other state. The range therefore gets its transaction markers back, along with the header of each producer's last
//! batch, which holds the sequence number. Empty batches cover the other offsets. Recovery, consumers and other replicas then need no knowledge of
//! the skip.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Range;

use super::lost_range::LostRange;
use super::scan::Depth;
use super::stored::{Part, StoredSegment, aborted_in, walk_log};
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::producers::producer_recovery::invalid;
use crate::producers::producer_state_manager::{ProducerEntry, ProducerStateManager};
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::cold::ColdSort;
use dohle_base::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_explain::damage::Outcome;
use dohle_protocol::compression::Compression;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{
    BatchBuilder, BatchHeader, compute_crc, increment_sequence, stored_prefix,
};

/// An operator's decision to discard damaged records.
#[derive(Debug, Clone)]
pub struct Skip {
    pub offsets: Range<Offset>,
    /// The outcome to apply to transactions whose real outcome is unknown. If it is `None`, a range that has such transactions is not skipped.
    pub undecided: Option<Outcome>,
    /// The operator has not named the offsets, so a range is not skipped if a reachable replica has records in it.
    pub keep_held: bool,
}

/// The result of a skip.
#[derive(Debug, Default)]
pub struct Skipped {
    pub offsets: Vec<Range<Offset>>,
    /// The first offset and producer of each transaction whose outcome is unknown, and for which no marker was written.
    pub undecided: Vec<(Offset, ProducerId)>,
}

#[derive(Debug)]
pub(super) struct SkipPlan {
    pub skip: Skip,
    /// The producer state at the log end.
    producers: ProducerStateManager,
    /// `producers` is complete: no batch was left out of it because of damage.
    are_producers_known: bool,
    /// The damaged segment, and all later ones.
    segments: Vec<StoredSegment>,
    aborted: Option<Vec<AbortedTxn>>,
}

#[derive(Debug, Default)]
pub(super) struct Replacement {
    /// Empty if the range must not be skipped.
    pub batches: Vec<Vec<u8>>,
    pub undecided: Vec<(Offset, ProducerId)>,
    /// The first offset of the transactions that the operator has decided.
    pub decided_from: Option<Offset>,
}

/// A marker whose original offset is unknown.
#[derive(Debug, Clone, Copy)]
struct UnplacedMarker {
    producer: ProducerId,
    first: Offset,
    committed: bool,
    is_proven: bool,
}

/// The batches that have been assigned an offset in the range, by base offset.
type PlacedBatches = BTreeMap<Offset, (BatchHeader, Vec<u8>)>;

impl SkipPlan {
    pub fn new(
        skip: Skip,
        producers: ProducerStateManager,
        are_producers_known: bool,
        segments: Vec<StoredSegment>,
    ) -> Self {
        Self {
            skip,
            producers,
            are_producers_known,
            aborted: aborted_in(&segments),
            segments,
        }
    }

    /// `before` has the producers as of the range's start.
    pub fn replace(
        &self,
        lost: &LostRange,
        before: &ProducerStateManager,
        epochs: &LeaderEpochCache,
    ) -> io::Result<Replacement> {
        let (offsets, mut replacement) = (&lost.offsets, Replacement::default());
        let mut endings = match lost.may_have_markers() {
            true => self.endings(offsets, before),
            false => Vec::new(),
        };
        let unproven = endings.iter().filter(|ending| !ending.is_proven);
        if self.skip.undecided.is_none() && unproven.clone().next().is_some() {
            replacement.undecided = unproven
                .map(|transaction| (transaction.first, transaction.producer))
                .collect();
            return Ok(replacement);
        }
        replacement.decided_from = unproven.map(|ending| ending.first).min();
        let mut placed = PlacedBatches::new();
        for (producer, entry) in self.producers.entries() {
            if let Some((at, batch)) = last_header(producer, entry, offsets)? {
                place(&mut placed, at, batch, epochs)?;
            }
        }
        let aborts = self
            .segments
            .first()
            .and_then(|segment| segment.aborted.as_ref());
        for txn in aborts.into_iter().flatten() {
            if !txn.is_placeholder() && offsets.contains(&txn.last_offset) {
                let marker = self.marker(txn.producer_id, false, txn.last_offset, before);
                place(&mut placed, txn.last_offset, marker, epochs)?;
            }
        }
        // A marker must precede its producer's later transactions in the range.
        let limit = |placed: &PlacedBatches, ending: &UnplacedMarker| {
            let mut headers = placed.values().map(|(header, _)| header);
            let own = headers.find(|batch_header| {
                batch_header.producer_id == ending.producer && batch_header.is_transactional()
            });
            own.map_or(offsets.end, |header| header.base_offset)
        };
        let (next, has_seen_all) = self.next_markers(offsets.end, &endings)?;
        // The range may have no free offset, so omit a marker if the producer's next marker has the same effect.
        endings.retain(|item| {
            limit(&placed, item) < offsets.end || next.get(&item.producer) != Some(&item.committed)
        });
        endings.cold_sort_by_key(|item| {
            let is_needed = item.is_proven && (has_seen_all || next.contains_key(&item.producer));
            (limit(&placed, item), !is_needed)
        });
        for ending in endings {
            let free = free_ranges(&placed, offsets).first().map(|free| free.start);
            match free.filter(|at| *at < limit(&placed, &ending)) {
                Some(at) => {
                    let marker = self.marker(ending.producer, ending.committed, at, before);
                    place(&mut placed, at, marker, epochs)?;
                }
                // The marker was not in this range.
                None if ending.is_proven => {}
                None => replacement.undecided.push((ending.first, ending.producer)),
            }
        }
        for free in free_ranges(&placed, offsets) {
            fill(&mut placed, free, epochs)?;
        }
        replacement.batches = placed.into_values().map(|(_, batch)| batch).collect();
        Ok(replacement)
    }

    /// The markers that the damaged range may have held: one for each transaction that is open at its start, unless that transaction was aborted or is still
    /// open.
    fn endings(
        &self,
        offsets: &Range<Offset>,
        before: &ProducerStateManager,
    ) -> Vec<UnplacedMarker> {
        let index = self.aborted.as_deref().unwrap_or_default();
        let own = self
            .segments
            .first()
            .and_then(|segment| segment.aborted.as_deref());
        let ending = |(first, producer): (Offset, ProducerId)| {
            // Earlier damage may hide the marker of the transaction that began at `first`.
            let last = before.entry(producer)?.batches.back();
            let last = last.map_or(first, |batch| batch.last_offset.max(first));
            let aborts_it = |txn: &AbortedTxn| {
                txn.producer_id == producer && (txn.first_offset..txn.last_offset).contains(&last)
            };
            if own.into_iter().flatten().chain(index).any(aborts_it) {
                return None;
            }
            let hides_it =
                |txn: &AbortedTxn| txn.is_placeholder() && txn.overlaps(&(last..offsets.end));
            let is_proven =
                self.are_producers_known && self.aborted.is_some() && !index.iter().any(hides_it);
            let open_from = self.producers.entry(producer);
            let open_from = open_from.and_then(|entry| entry.current_txn_first_offset);
            let is_open = open_from.is_some_and(|from| from <= last);
            (!is_open).then_some(UnplacedMarker {
                producer,
                first,
                committed: is_proven || self.skip.undecided == Some(Outcome::Commit),
                is_proven,
            })
        };
        let open = before.open_transactions().into_iter();
        open.filter_map(ending).collect()
    }

    /// For each producer, whether its first marker from `offset` on is a commit. Also returns whether the search was complete, meaning that it met no
    /// damage.
    fn next_markers(
        &self,
        offset: Offset,
        endings: &[UnplacedMarker],
    ) -> io::Result<(HashMap<ProducerId, bool>, bool)> {
        let (mut next, mut has_seen_all) = (HashMap::new(), true);
        walk_log(&self.segments, offset, Depth::HEADERS, &mut |part| {
            let Part::Batch(batch, _) = part else {
                has_seen_all = false;
                return Ok(false);
            };
            let producer = batch.header.producer_id;
            if let Some(marker) = batch.marker
                && endings.iter().any(|ending| ending.producer == producer)
            {
                next.entry(producer).or_insert(marker.committed);
            }
            Ok(next.len() < endings.len())
        })?;
        Ok((next, has_seen_all))
    }

    fn marker(
        &self,
        producer: ProducerId,
        committed: bool,
        at: Offset,
        before: &ProducerStateManager,
    ) -> Vec<u8> {
        // The original marker may have bumped the producer epoch. Unless a later batch has the new epoch too, the replacement marker has to fence the
        // old epoch.
        let has_no_later_batch = |entry: &&ProducerEntry| {
            entry
                .batches
                .back()
                .is_none_or(|batch| batch.last_offset < at)
        };
        let entry = self.producers.entry(producer).filter(has_no_later_batch);
        let entry = entry.or(before.entry(producer));
        let marker = EndTxnMarker {
            committed,
            coordinator_epoch: entry.map_or(0, |entry| entry.coordinator_epoch.max(0)),
        };
        marker.to_batch(
            producer,
            entry.map_or(ProducerEpoch(0), |entry| entry.epoch),
            entry.map_or(TimestampMs::NONE, |entry| entry.last_timestamp),
        )
    }
}

/// The header of the producer's last batch, as an empty batch, if that batch is within `offsets`.
fn last_header(
    producer: ProducerId,
    entry: &ProducerEntry,
    offsets: &Range<Offset>,
) -> io::Result<Option<(Offset, Vec<u8>)>> {
    let last = entry.batches.back();
    let Some(last) =
        last.filter(|last| offsets.start <= last.first_offset() && last.last_offset < offsets.end)
    else {
        return Ok(None);
    };
    let sequence = increment_sequence(last.last_sequence, -last.offset_delta);
    let empty = BatchBuilder::new(last.first_offset(), Compression::None)
        .producer(producer, entry.epoch, sequence)
        .transactional(entry.current_txn_first_offset.is_some())
        .last_offset(last.last_offset)
        .build();
    let mut header = BatchHeader::parse(&empty).map_err(invalid)?;
    // The response to a retry has this timestamp.
    header.max_timestamp = last.timestamp;
    header.crc = compute_crc(&header.to_bytes()).unwrap_or(0);
    Ok(Some((last.first_offset(), header.to_bytes().to_vec())))
}

fn place(
    placed: &mut PlacedBatches,
    at: Offset,
    mut batch: Vec<u8>,
    epochs: &LeaderEpochCache,
) -> io::Result<()> {
    let epoch = epochs.epoch_of(at).unwrap_or(LeaderEpoch::UNKNOWN);
    let prefix = stored_prefix(&batch, at, epoch);
    batch.splice(..prefix.len(), prefix);
    placed.insert(at, (BatchHeader::parse(&batch).map_err(invalid)?, batch));
    Ok(())
}

fn free_ranges(placed: &PlacedBatches, offsets: &Range<Offset>) -> Vec<Range<Offset>> {
    let headers = || placed.values().map(|(header, _)| header);
    let starts = [offsets.start]
        .into_iter()
        .chain(headers().map(BatchHeader::next_offset));
    let ends = headers()
        .map(|batch_header| batch_header.base_offset)
        .chain([offsets.end]);
    let ranges = starts.zip(ends).map(|(start, end)| start..end);
    ranges.filter(|range| !range.is_empty()).collect()
}

/// Adds one empty batch per leader epoch. Consumers move past its offsets, and other replicas copy it.
fn fill(
    placed: &mut PlacedBatches,
    free: Range<Offset>,
    epochs: &LeaderEpochCache,
) -> io::Result<()> {
    let changes = epochs.entries().iter().map(|(_, start)| *start);
    let ends = changes.filter(|start| free.start < *start && *start < free.end);
    let mut start = free.start;
    for end in ends.chain([free.end]) {
        let last = end.plus(-1).min(start.plus(i64::from(i32::MAX)));
        let empty = BatchBuilder::new(start, Compression::None).last_offset(last);
        place(placed, start, empty.build(), epochs)?;
        start = end;
    }
    Ok(())
}
