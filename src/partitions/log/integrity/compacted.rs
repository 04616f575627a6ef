//! Fits another replica's batches into a compacted log. Replicas compact independently, so their logs cannot simply be spliced.
//!
//! * The source may be *behind*: it still has records that the local cleaner has removed. The cleaner would not remove them again, and their tombstones may
//!   have expired here. So the source's log is read up to the local compaction point, and superseded records are omitted.
//! * The source may be *ahead*: it has removed tombstones and markers from the damaged range, and this log still has the records that they
//!   refer to. So the earlier records that the source lacks are removed here too, oldest first, and before the repaired segment is swapped in: see `pruning` and `coverage`.
//!
//! Both rely on the cleaner's order: it removes a record before it removes that record's tombstone or marker. Neither is needed if a replica has the exact
//! batches that the block's checksum describes.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::ops::Range;

use bytes::Bytes;
use dohle_base::types::{NodeId, Offset, ProducerId};
use dohle_protocol::record_batch::BatchHeader;
use siphasher::sip128::SipHasher13;

use super::blocks::{Block, Point};
use super::coverage::Coverage;
use super::pruning::Pruner;
use super::repair_source::{Offer, ReplicaSource, Replicas};
use super::replica_reader::{ReadOutcome, ReplicaReader};
use super::scan::Depth;
use super::stored::{Part, StoredSegment, walk_log};
use crate::cleaner::{retain_records, without_records};
use crate::partition::append_as_leader::marker_of;
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::producers::producer_recovery::invalid;
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::memory::{Lease, Purpose, budget};

/// Above this number of keys, the damaged range is divided, and the source is read once for each part.
const MAX_KEYS: usize = if cfg!(test) { 20 } else { 1 << 20 };
/// A key's slot in a hash table that has just grown.
const BYTES_PER_KEY: usize = 80;

/// The memory for the keys of one repair. Several repairs can run at once.
fn lease_keys() -> Lease {
    let share = budget().usage(Purpose::Storage).share_bytes / 8;
    budget().charge(
        Purpose::Storage,
        share.clamp(BYTES_PER_KEY, MAX_KEYS * BYTES_PER_KEY),
    )
}

/// The state of a compacted log that its repair needs.
#[derive(Debug)]
pub(super) struct CompactedLog {
    pub segments: Vec<StoredSegment>,
    pub log_start: Offset,
    pub checkpoint: Offset,
    /// False if `cleanup.policy` has changed since the compaction. Newer records then do not supersede each other.
    pub is_still_compacted: bool,
    /// The last offsets of the batches whose headers must stay: each producer's last batch, and the log's.
    pub last_batches: HashSet<Offset>,
    /// A replay has crossed the damage, so any batch in it may be its producer's last.
    pub are_producers_unknown: bool,
}

impl CompactedLog {
    /// The entries of the intact transaction indexes that overlap the repaired segment.
    pub fn listed_aborts(&self) -> impl Iterator<Item = &AbortedTxn> {
        (self.segments.iter()).flat_map(|segment| segment.aborted.iter().flatten())
    }
}

/// How far the local log is compacted, from the damaged segment on.
#[derive(Debug)]
struct Progress {
    /// The offset up to which the log is compacted: the cleaner checkpoint, or the last evidence of compaction in the log if that is later. The checkpoint
    /// alone would miss an interrupted cleaning, and a log that was copied from a compacted leader.
    until: Offset,
    markers: HashSet<Offset>,
    damaged: Vec<Range<Offset>>,
}

impl Progress {
    fn of(log: &CompactedLog, from: Offset) -> io::Result<Self> {
        let mut progress = Self {
            until: log.checkpoint,
            markers: HashSet::new(),
            damaged: Vec::new(),
        };
        let mut next = from;
        walk_log(&log.segments, from, Depth::HEADERS, &mut |part| {
            match part {
                Part::Damage(start, block) => {
                    progress.damaged.push(start.offset..block.end.offset);
                    next = block.end.offset;
                }
                Part::Batch(batch, _) => {
                    let header = &batch.header;
                    // `dohle log skip` writes empty batches too.
                    let may_be_skip = header.records_count == 0 && !log.is_still_compacted;
                    if !has_all_records(header) && !may_be_skip || header.delete_horizon().is_some()
                    {
                        progress.until = progress.until.max(header.next_offset());
                    } else if header.base_offset > next {
                        progress.until = progress.until.max(header.base_offset);
                    }
                    let marker = batch.marker.map(|_| header.base_offset);
                    progress.markers.extend(marker);
                    next = header.next_offset();
                }
            }
            Ok(true)
        })?;
        Ok(progress)
    }

    fn has_removed_marker(&self, offset: Offset) -> bool {
        offset < self.until
            && !self.markers.contains(&offset)
            && !self.damaged.iter().any(|range| range.contains(&offset))
    }
}

fn has_all_records(header: &BatchHeader) -> bool {
    header.records_count > header.last_offset_delta
}

#[derive(Debug, Default)]
struct OpenTransaction {
    /// The base offsets of the transaction's batches within `Obsolete::offsets`.
    batches: Vec<Offset>,
    records: Vec<(u128, Offset)>,
}

/// The records of one replica, within a range of offsets, that the local cleaner would have removed.
#[derive(Debug)]
struct Obsolete {
    offsets: Range<Offset>,
    hasher: SipHasher13,
    /// For each key of the range, its last committed record below `Progress::until`.
    latest: HashMap<u128, Offset>,
    memory: Lease,
    aborted: HashSet<Offset>,
    /// Batches whose marker the local cleaner has already removed. All of their records except tombstones are superseded.
    unmarked: HashSet<Offset>,
    open: HashMap<ProducerId, OpenTransaction>,
    /// The batches of the transactions that may have ended in a range that both replicas lack. They are kept.
    undecided: HashMap<ProducerId, Vec<Offset>>,
    /// The local cleaner may have removed the markers of these batches, so they can be neither kept nor omitted.
    ambiguous: HashSet<Offset>,
    /// The end of the last range that the replica lacks. The local cleaner may have removed tombstones from that range.
    incomplete_until: Offset,
}

impl Obsolete {
    fn observe(&mut self, header: &BatchHeader, batch: &[u8], local: &Progress) -> io::Result<()> {
        let offset = header.base_offset;
        if header.is_control() {
            let marker = marker_of(header, batch).map_err(invalid)?;
            let ended = self.open.remove(&header.producer_id).unwrap_or_default();
            let undecided = self.undecided.remove(&header.producer_id);
            if local.has_removed_marker(offset) {
                self.unmarked.extend(&ended.batches);
                self.ambiguous.extend(undecided.into_iter().flatten());
            }
            match marker.is_some_and(|marker| marker.committed) {
                true => self.commit(ended.records),
                false => self.aborted.extend(ended.batches),
            }
            return Ok(());
        }
        if offset >= local.until {
            return Ok(());
        }
        if self.latest.len() >= self.memory.bytes() / BYTES_PER_KEY {
            self.offsets.end = self.offsets.end.min(offset);
        }
        let (is_within, mut records) = (offset < self.offsets.end, Vec::new());
        retain_records(header, batch, |record| {
            let key = record.key.filter(|_| record.offset < local.until);
            let key = key.map(|key| self.hasher.hash(key).as_u128());
            let key = key.filter(|key| is_within || self.latest.contains_key(key));
            records.extend(key.map(|key| (key, record.offset)));
            true
        })
        .map_err(invalid)?;
        for (key, _) in records.iter().filter(|_| is_within) {
            self.latest.entry(*key).or_insert(Offset(-1));
        }
        if header.is_transactional() {
            let open = self.open.entry(header.producer_id).or_default();
            open.batches.extend(is_within.then_some(offset));
            open.records.extend(records);
        } else {
            self.commit(records);
        }
        Ok(())
    }

    /// The range may hide markers. An open transaction must not take the outcome of its producer's next one.
    fn on_missing_range(&mut self) {
        for (producer, txn) in self.open.drain() {
            let batches = self.undecided.entry(producer).or_default();
            batches.extend(txn.batches);
        }
    }

    /// The local cleaner may have removed a marker from a range that the replica lacks.
    fn on_local_gap(&mut self, gap: Range<Offset>) {
        if !gap.is_empty() {
            self.on_missing_range();
            let undecided = self.undecided.drain();
            self.ambiguous
                .extend(undecided.flat_map(|(_, batches)| batches));
        }
    }

    fn commit(&mut self, records: Vec<(u128, Offset)>) {
        for (key, offset) in records {
            if let Some(latest) = self.latest.get_mut(&key) {
                *latest = offset.max(*latest);
            }
        }
    }

    fn awaits_marker(&self) -> bool {
        let mut open = self.open.values();
        open.any(|txn| !txn.batches.is_empty() || !txn.records.is_empty())
    }

    fn filter(&self, batch: Bytes, log: &CompactedLog) -> io::Result<Option<Bytes>> {
        let header = BatchHeader::parse(&batch).map_err(invalid)?;
        if header.is_control() {
            return Ok(Some(batch));
        }
        let is_aborted = self.aborted.contains(&header.base_offset);
        let is_unmarked = self.unmarked.contains(&header.base_offset);
        // The records that supersede those of an unmarked batch may be in a range that the replica lacks.
        let is_removed = is_aborted || is_unmarked && header.base_offset < self.incomplete_until;
        let rewritten = match is_removed && header.records_count > 0 {
            true => without_records(&header).map(Some),
            false => retain_records(&header, &batch, |record| {
                let key = record.key.map(|key| self.hasher.hash(key).as_u128());
                let latest = key.and_then(|key| self.latest.get(&key));
                latest.is_none_or(|latest| *latest <= record.offset)
                    && (record.has_value || !is_unmarked)
            }),
        };
        let batch = rewritten.map_err(invalid)?.map_or(batch, Bytes::from);
        let has_records = BatchHeader::parse(&batch).map_err(invalid)?.records_count > 0;
        let may_be_last = log.last_batches.contains(&header.last_offset())
            || log.are_producers_unknown && header.has_producer_id();
        // Without its marker, even an empty batch would leave a transaction open forever.
        let retains_header = may_be_last && !is_unmarked;
        Ok((has_records || retains_header).then_some(batch))
    }
}

/// The batches that one replica has for a damaged range.
#[derive(Debug)]
struct Candidate {
    replica: NodeId,
    batches: Vec<Bytes>,
    offsets: Range<Offset>,
    /// The batches are exactly as large as the damaged bytes, so both cleaners have kept the same batches there.
    has_same_size: bool,
}

/// Why a replica's batches are not used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refusal {
    /// The replica lacks another range, without which its batches could change a key or the outcome of a transaction.
    Damaged,
    /// The replica has deleted the first batches of a transaction, or its log has changed during the repair.
    NotNow,
    /// The replica does not respond, or its log is too short. Unlike the other reasons, this applies to all ranges.
    Unreachable,
}

/// Fits other replicas' batches into one segment of a compacted log during its repair.
pub(super) struct Splice<'a> {
    log: &'a CompactedLog,
    source: &'a dyn ReplicaSource,
    epochs: &'a LeaderEpochCache,
    /// From the segment's start to the end of its last known damage.
    span: Range<Offset>,
    progress: Option<Progress>,
    obsolete: HashMap<NodeId, Obsolete>,
    coverage: HashMap<NodeId, Coverage>,
    /// The replicas that may have compacted further than this log, as gaps in their batches show. The value is the end offset of the last such batches.
    ahead: BTreeMap<NodeId, Offset>,
    /// Pruning has started, so `ahead` can no longer grow.
    has_pruned: bool,
    /// The last range that only damaged sources could supply. Without it, every salvaged batch would cost a fetch.
    blocked: Range<Offset>,
}

impl<'a> Splice<'a> {
    pub fn new(
        log: &'a CompactedLog,
        source: &'a dyn ReplicaSource,
        epochs: &'a LeaderEpochCache,
        span: Range<Offset>,
    ) -> Self {
        Self {
            log,
            source,
            epochs,
            span,
            progress: None,
            obsolete: HashMap::new(),
            coverage: HashMap::new(),
            ahead: BTreeMap::new(),
            has_pruned: false,
            blocked: Offset::ZERO..Offset::ZERO,
        }
    }

    /// Like `Replicas::fetch`, with batches that fit this log's compaction. `from` is within the damaged block.
    pub fn fetch(
        &mut self,
        replicas: &mut Replicas<'_>,
        from: Offset,
        (start, block): (Point, Block),
    ) -> io::Result<Offer> {
        let (wanted, end) = (from.max(self.log.log_start), block.end.offset);
        if self.blocked.contains(&wanted) {
            return Ok(Offer::local_until(self.blocked.end));
        }
        let mut refused = BTreeMap::new();
        let mut is_last_resort = false;
        loop {
            let offer = match replicas.fetch(from, wanted, end, block.is_suspected_gap(start)) {
                Offer::Batches(replica, batches, reached) => {
                    let size: usize = batches.iter().map(Bytes::len).sum();
                    let candidate = Candidate {
                        replica,
                        batches,
                        offsets: wanted..reached,
                        has_same_size: (wanted, reached) == (start.offset, end)
                            && size == (block.end.position - start.position) as usize,
                    };
                    match self.adapt(candidate, replicas.aborted, is_last_resort)? {
                        Ok((batches, reached)) => Offer::Batches(replica, batches, reached),
                        Err(refusal) => {
                            refused.insert(replica, refusal);
                            replicas.shortfall.unreachable.insert(replica);
                            continue;
                        }
                    }
                }
                offer => offer,
            };
            refused.retain(|_, why| *why != Refusal::Unreachable);
            (replicas.shortfall.unreachable).retain(|replica| !refused.contains_key(replica));
            if matches!(offer, Offer::Batches(..)) {
                return Ok(offer);
            }
            let damaged = refused.iter().filter(|(_, why)| **why == Refusal::Damaged);
            let damaged: Vec<NodeId> = damaged.map(|(replica, _)| *replica).collect();
            if !damaged.is_empty() && !is_last_resort {
                refused.clear();
                is_last_resort = true;
                continue;
            }
            replicas.unusable.extend(refused.keys());
            replicas.shortfall.equally_damaged.extend(&damaged);
            return Ok(match offer {
                // The damaged source may need the intact local batches for its own repair.
                Offer::Nothing { until, .. } if !damaged.is_empty() => {
                    self.blocked = wanted..until;
                    Offer::local_until(until)
                }
                offer => offer,
            });
        }
    }

    /// Adapts a replica's batches to this log's state of compaction. Returns the batches to write, and the offset up to which they are complete.
    /// A replica that is damaged elsewhere is only the last resort, because its batches can bring back a deleted key.
    fn adapt(
        &mut self,
        candidate: Candidate,
        all_aborted: Option<&[AbortedTxn]>,
        is_last_resort: bool,
    ) -> io::Result<Result<(Vec<Bytes>, Offset), Refusal>> {
        let (replica, offsets) = (candidate.replica, &candidate.offsets);
        let headers = (candidate.batches.iter()).map(|batch| BatchHeader::parse(batch));
        let headers: Vec<_> = headers.collect::<Result<_, _>>().map_err(invalid)?;
        let records: i64 = headers
            .iter()
            .map(|batch_header| i64::from(batch_header.records_count))
            .sum();
        let first = headers
            .first()
            .map_or(offsets.start, |batch_header| batch_header.base_offset);
        let has_gaps = records < offsets.end.0 - first.min(offsets.start).0;
        let is_uncovered = has_gaps && self.ahead.get(&replica) < Some(&offsets.end);
        if has_gaps && !self.coverage.contains_key(&replica) {
            let reader = ReplicaReader::new(self.source, replica, self.epochs);
            let Some(coverage) = Coverage::of(reader, self.log, self.span.end)? else {
                return Ok(Err(Refusal::Unreachable));
            };
            self.coverage.insert(replica, coverage);
        }
        let is_known = self.find_obsolete(replica, offsets)?;
        let Some(obsolete) = self.obsolete.get(&replica).filter(|_| is_known) else {
            return Ok(Err(Refusal::Unreachable));
        };
        let mut is_complete = offsets.start >= obsolete.incomplete_until;
        let mut endangers_outcome =
            (headers.iter()).any(|header| obsolete.ambiguous.contains(&header.base_offset));
        if let Some(coverage) = self.coverage.get_mut(&replica) {
            for (header, batch) in headers.iter().zip(&candidate.batches) {
                if let Some(marker) = marker_of(header, batch).map_err(invalid)? {
                    coverage.on_marker(header, marker.committed);
                }
            }
            is_complete &= !has_gaps || offsets.start < coverage.intact_until;
            endangers_outcome |= (gaps_between(&headers, offsets).iter())
                .any(|gap| coverage.endangers_outcome(gap, self.log, all_aborted));
        }
        endangers_outcome &= !candidate.has_same_size;
        if !is_complete && (endangers_outcome || !is_last_resort) {
            return Ok(Err(Refusal::Damaged));
        }
        if endangers_outcome || is_uncovered && self.has_pruned {
            return Ok(Err(Refusal::NotNow));
        }
        if is_uncovered {
            self.ahead.insert(replica, offsets.end);
        }
        let (mut kept, end) = (Vec::new(), offsets.end.min(obsolete.offsets.end));
        for (header, batch) in headers.iter().zip(candidate.batches) {
            if header.base_offset < end {
                kept.extend(obsolete.filter(batch, self.log)?);
            }
        }
        Ok(Ok((kept, end)))
    }

    /// Extends `obsolete` to cover the start of `offsets`. Returns false if the replica is unreachable, or lacks records that are needed to do so.
    fn find_obsolete(&mut self, replica: NodeId, offsets: &Range<Offset>) -> io::Result<bool> {
        let known = self.obsolete.get(&replica);
        if known.is_some_and(|known| known.offsets.contains(&offsets.start)) {
            return Ok(true);
        }
        self.obsolete.remove(&replica);
        let local = match &mut self.progress {
            Some(progress) => &*progress,
            none => none.insert(Progress::of(self.log, self.span.start)?),
        };
        let mut obsolete = Obsolete {
            offsets: offsets.start..offsets.end.max(self.span.end),
            hasher: SipHasher13::new_with_keys(rand::random(), rand::random()),
            latest: HashMap::new(),
            memory: lease_keys(),
            aborted: HashSet::new(),
            unmarked: HashSet::new(),
            open: HashMap::new(),
            undecided: HashMap::new(),
            ambiguous: HashSet::new(),
            incomplete_until: offsets.start,
        };
        let mut reader = ReplicaReader::new(self.source, replica, self.epochs);
        let mut next = offsets.start;
        while next < local.until || obsolete.awaits_marker() {
            next = match reader.seek(next) {
                ReadOutcome::Batch(header, batch) => {
                    obsolete.observe(&header, &batch, local)?;
                    header.next_offset()
                }
                // The replica lacks this range, so use the local log's batches for it. Replicas that are damaged in different places must still be
                // able to repair each other.
                ReadOutcome::Unknown(until) => {
                    let mut covered = next;
                    walk_log(
                        &self.log.segments,
                        next,
                        Depth::Full,
                        &mut |part| match part {
                            Part::Batch(batch, bytes) if batch.header.base_offset < until => {
                                obsolete.on_local_gap(covered..batch.header.base_offset);
                                covered = batch.header.next_offset();
                                obsolete.observe(&batch.header, bytes, local).map(|()| true)
                            }
                            Part::Batch(..) => Ok(false),
                            Part::Damage(start, block) if start.offset < until => {
                                obsolete.on_local_gap(covered..start.offset);
                                covered = block.end.offset;
                                obsolete.on_missing_range();
                                Ok(true)
                            }
                            Part::Damage(..) => Ok(false),
                        },
                    )?;
                    obsolete.on_local_gap(covered..until);
                    obsolete.incomplete_until = until;
                    until
                }
                ReadOutcome::End | ReadOutcome::Unreachable => return Ok(false),
            };
        }
        self.obsolete.insert(replica, obsolete);
        Ok(true)
    }

    /// Call after `adapt` has seen all batches once. Each pruner makes one pass through the log.
    pub(crate) fn pruner(&mut self) -> Pruner<'a> {
        self.has_pruned = true;
        let readers = self.ahead.iter().map(|(replica, until)| {
            let reader = ReplicaReader::new(self.source, *replica, self.epochs);
            (reader, *until)
        });
        Pruner::new(readers.collect(), self.log, &self.span)
    }
}

/// The parts of `offsets` that may have had a transaction marker: those without a batch, and empty control batches.
fn gaps_between(headers: &[BatchHeader], offsets: &Range<Offset>) -> Vec<Range<Offset>> {
    let (mut gaps, mut next) = (Vec::new(), offsets.start);
    for header in headers {
        if !header.is_control() || header.records_count > 0 {
            gaps.push(next..header.base_offset);
            next = header.next_offset();
        }
    }
    gaps.push(next..offsets.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}
