//! Repairs a segment by writing a new one: sound blocks are copied, damaged ones are refilled, and all indexes are rebuilt.
//!
//! The new segment is swapped in like a compacted one, and a repair takes the cleaner's slot: retention waits for it, and a truncation or
//! a move cancels it. The copy runs without the partition's lock. A range that cannot be refilled keeps its bytes and stays damaged.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::blocks::{Block, BlockState, Blocks, Point};
use super::repair_source::{Offer, ReplicaSource, Replicas, relabel, salvage};
use super::scan::{Depth, FoundBatch};
use super::verify::SegmentVerifier;
use super::window::{CHUNK_BYTES, PAGE_BYTES, Window};
use crate::cleaner::CleanedSegment;
use crate::cleaner::swap::{CLEANED, remove_cleaned};
use crate::partition::append_as_leader::marker_of;
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::partition::partition_log::PartitionLog;
use crate::producers::producer_recovery::{invalid, record_producer};
use crate::producers::producer_state_manager::ProducerStateManager;
use crate::segment::log_segment::LogSegment;
use crate::segment::transaction_index::{AbortedTxn, TransactionIndex};
use dohle_base::disk::storage::{File, OpenMode, read_exact_at};
use dohle_base::shortfall::Shortfall;
use dohle_base::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::record_batch::{
    BatchHeader, HEADER_BYTES, LOG_OVERHEAD, MAGIC, NO_SEQUENCE, compute_crc,
};

const WRITE_BYTES: usize = 1 << 20;

/// Where the new segment's transaction index comes from.
#[derive(Debug)]
enum Aborts {
    Kept(Vec<AbortedTxn>),
    /// The old index is damaged. Holds the producers as of the segment's start.
    Replayed(ProducerStateManager),
}

/// Everything that the repair of one segment needs from its log.
#[derive(Debug)]
pub struct RepairPlan {
    verifier: SegmentVerifier,
    /// The log's own descriptor, which still reads a file that was deleted.
    file: Arc<dyn File>,
    blocks: Blocks,
    has_damaged_index: bool,
    aborts: Aborts,
    /// Of the whole log, for a compacted one whose indexes are sound.
    all_aborted: Option<Vec<AbortedTxn>>,
    epochs: LeaderEpochCache,
    log_start: Offset,
    high_watermark: Offset,
    is_compacted: bool,
    index_interval: u32,
    last_written: Option<TimestampMs>,
}

#[derive(Debug, Default)]
pub struct Repaired {
    /// `None` if nothing could be improved.
    pub segment: Option<CleanedSegment>,
    /// The other replicas have deleted everything below. To be applied before the swap.
    pub log_start: Option<Offset>,
    pub skipped: Vec<Range<Offset>>,
    /// A suspected gap was accepted, because no replica has records there.
    pub has_accepted_gap: bool,
    /// Set if damage remains.
    pub shortfall: Option<Shortfall>,
}

/// A part of the new segment that stands for damaged bytes.
#[derive(Debug)]
enum Piece {
    Batches(Vec<Bytes>),
    Deleted(Offset),
    /// A suspected gap that no replica can fill.
    Gap(Range<Offset>),
    Skipped(Range<Offset>),
    /// Holds the old bytes to keep, where the offsets end, and the checksum that they should have.
    StillDamaged(Range<u32>, Offset, Option<u32>),
}

impl PartitionLog {
    /// Closes the segment at `base_offset` if it is the active one. The log must be flushed before `begin_repair`.
    pub fn prepare_repair(&mut self, base_offset: Offset) -> io::Result<()> {
        self.cleaning.abort();
        self.restore_folder()?;
        match self.active()?.base_offset() == base_offset {
            true => self.roll(),
            false => Ok(()),
        }
    }

    /// Takes the cleaner's slot, which `end_repair` frees. `None` if the segment is gone or not ready.
    pub fn begin_repair(
        &mut self,
        base_offset: Offset,
        high_watermark: Offset,
    ) -> io::Result<Option<RepairPlan>> {
        let at = self
            .segments
            .partition_point(|segment| segment.base_offset() < base_offset);
        let is_ready = at + 1 < self.segments.len()
            && self.end_of(at) <= self.flushed
            && !self.is_being_cleaned();
        let Some(segment) = self
            .segments
            .get(at)
            .filter(|one| is_ready && one.base_offset() == base_offset)
        else {
            return Ok(None);
        };
        let storage = &*self.storage;
        // A gap may stand for a whole segment, whose transaction index is lost with it.
        let has_gap = segment
            .state()
            .blocks
            .iter_from(0)
            .any(|(start, block)| block.is_suspected_gap(start));
        let aborts = match segment.verified_aborted(storage)?.filter(|_| !has_gap) {
            Some(aborted) => Aborts::Kept(aborted),
            None => Aborts::Replayed(self.producers_before(base_offset)?),
        };
        let is_compacted = self.config.cleanup_policy.compact;
        let knows_aborts = is_compacted && self.producers_unknown_from.is_none();
        let mut all_aborted = knows_aborts.then(Vec::new);
        for later in self.segments.iter().skip(at).take_while(|_| knows_aborts) {
            let both = all_aborted.zip(later.verified_aborted(storage)?);
            all_aborted = both.map(|(all, more)| [all, more].concat());
        }
        if storage.exists(&segment.path(".log")) {
            // An operator may have restored the file.
            segment.close_file();
        }
        let file = segment.file(storage)?;
        let verifier = segment.verifier(&self.storage, &self.epochs);
        let state = segment.state();
        let plan = RepairPlan {
            verifier,
            last_written: file.modified()?,
            file,
            blocks: state.blocks.clone(),
            has_damaged_index: state.damaged_index.is_some(),
            aborts,
            all_aborted,
            epochs: self.epochs.clone(),
            log_start: self.log_start,
            high_watermark,
            is_compacted,
            index_interval: self.config.index_interval_bytes,
        };
        drop(state);
        self.cleaning.begin();
        Ok(Some(plan))
    }

    pub fn end_repair(&mut self) {
        self.end_cleaning(None);
    }
}

impl RepairPlan {
    /// Blocks on the disk and on the other replicas. Offsets in `skip` that no replica has are replaced with an empty batch.
    pub fn run(
        &self,
        source: &dyn ReplicaSource,
        skip: Option<&Range<Offset>>,
    ) -> io::Result<Repaired> {
        let mut refill = Refill {
            plan: self,
            skip,
            replicas: Replicas {
                source,
                epochs: &self.epochs,
                is_compacted: self.is_compacted,
                aborted: self.all_aborted.as_deref(),
                high_watermark: self.high_watermark,
                shortfall: Shortfall::default(),
            },
        };
        let mut repaired = Repaired::default();
        if refill.is_worthwhile()? {
            refill
                .rewrite(&mut repaired)
                .inspect_err(|_| self.discard_copy())?;
        }
        let is_sound = repaired
            .segment
            .as_ref()
            .is_some_and(|new| new.segment.damaged_ranges().is_empty());
        repaired.shortfall = (!is_sound).then_some(refill.replicas.shortfall);
        Ok(repaired)
    }

    /// Deletes a new segment that will not be swapped in.
    pub fn discard_copy(&self) {
        let SegmentVerifier {
            storage,
            dir,
            base_offset,
            ..
        } = &self.verifier;
        // The next start deletes whatever is left.
        let _ = remove_cleaned(&**storage, dir, *base_offset);
    }

    fn read(&self, batch: &FoundBatch) -> io::Result<Bytes> {
        let mut bytes = vec![0; batch.size as usize];
        read_exact_at(&*self.file, &mut bytes, u64::from(batch.position))?;
        Ok(bytes.into())
    }
}

struct Refill<'a> {
    plan: &'a RepairPlan,
    skip: Option<&'a Range<Offset>>,
    replicas: Replicas<'a>,
}

/// Receives the pieces of a damaged block, and returns whether it wants more.
type Sink<'a> = &'a mut dyn FnMut(Piece) -> io::Result<bool>;

impl Refill<'_> {
    /// Whether a rewrite would improve anything. Without this check, every retry would copy the whole segment.
    fn is_worthwhile(&mut self) -> io::Result<bool> {
        let plan = self.plan;
        for damaged in plan
            .blocks
            .iter_from(0)
            .filter(|(_, block)| block.is_damaged())
        {
            let (_, scanned) = plan.verifier.files().check(
                Some(&*plan.file),
                damaged,
                damaged.0.offset,
                Depth::Full,
            )?;
            let mut improves = !scanned.batches.is_empty()
                || damaged.1.end.offset <= plan.log_start.max(damaged.0.offset);
            if !improves {
                self.refill(damaged, &mut |piece| {
                    improves = !matches!(piece, Piece::StillDamaged(..));
                    Ok(!improves)
                })?;
            }
            if improves {
                return Ok(true);
            }
        }
        Ok(plan.has_damaged_index && self.can_index(plan.blocks.has_damage()))
    }

    /// Abort markers may be among the damaged batches. The transaction index waits for them as long as they may still turn up.
    fn can_index(&self, has_damage: bool) -> bool {
        matches!(self.plan.aborts, Aborts::Kept(_))
            || !has_damage
            || self.replicas.shortfall.unreachable.is_empty()
    }

    fn rewrite(&mut self, repaired: &mut Repaired) -> io::Result<()> {
        let plan = self.plan;
        let mut target = Target::create(plan)?;
        let mut queue: VecDeque<(Point, Block)> = plan.blocks.iter_from(0).collect();
        while let Some(old) = queue.pop_front() {
            if self.replicas.source.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let (_, scanned) =
                plan.verifier
                    .files()
                    .check(Some(&*plan.file), old, old.0.offset, Depth::Full)?;
            let (mut start, mut batches) = (old.0, scanned.batches.iter().peekable());
            let mut window = Window::new(Some(&*plan.file), old.1.end.position, CHUNK_BYTES)?;
            for part in scanned.blocks {
                if part.is_damaged() {
                    self.refill((start, part), &mut |piece| {
                        target.add(piece, repaired).map(|()| true)
                    })?;
                }
                while let Some(batch) = batches.next_if(|batch| batch.end() <= part.end.position) {
                    let bytes = window.bytes(batch.position, batch.size)?;
                    target.append(bytes.ok_or(io::ErrorKind::UnexpectedEof)?)?;
                }
                start = part.end;
            }
            if start.position < old.1.end.position {
                queue.push_front((start, old.1));
            }
        }
        let can_index = self.can_index(target.segment.state().blocks.has_damage());
        repaired.segment = Some(target.finish(can_index)?);
        Ok(())
    }

    /// Finds batches for one damaged block.
    fn refill(&mut self, (start, block): (Point, Block), sink: Sink<'_>) -> io::Result<()> {
        let (plan, end) = (self.plan, block.end.offset);
        let relabelled = || relabel(&*plan.file, (start, block), &plan.epochs);
        if block.checksum().is_some()
            && let Some(batches) = relabelled()?
        {
            return sink(Piece::Batches(batches)).map(drop);
        }
        let (mut next, mut salvaged) = (start.offset, None);
        let is_suspected = block.is_suspected_gap(start);
        while next.max(plan.log_start) < end {
            let wanted = next.max(plan.log_start);
            let (piece, reached) = match self.replicas.ask(next, wanted, end, is_suspected) {
                Offer::Batches(batches, reached) => (Piece::Batches(batches), reached),
                Offer::Deleted(log_start) => (Piece::Deleted(log_start), log_start),
                Offer::Gap(until) => (Piece::Gap(wanted..until), until),
                Offer::Nothing {
                    is_final: false, ..
                } if self.skip.is_none() => {
                    let checksum = block
                        .checksum()
                        .filter(|_| next == start.offset || is_suspected);
                    (
                        Piece::StillDamaged(start.position..block.end.position, end, checksum),
                        end,
                    )
                }
                Offer::Nothing { until, is_gap, .. } => {
                    // If another replica has the gap, the base offset behind it is correct.
                    if next == start.offset
                        && !is_gap
                        && let Some(batches) = relabelled()?
                    {
                        return sink(Piece::Batches(batches)).map(drop);
                    }
                    let local = match &mut salvaged {
                        Some(local) => local,
                        none => none.insert(salvage(
                            &*plan.file,
                            plan.verifier.base_offset,
                            (start, block),
                            &plan.epochs,
                        )?),
                    };
                    self.without_replicas(local, (start, block), wanted..until, is_gap)?
                }
            };
            if !sink(piece)? {
                break;
            }
            next = reached;
        }
        Ok(())
    }

    /// The piece at the start of `missing`, which no other replica has, and the offset at which it ends.
    fn without_replicas(
        &self,
        salvaged: &[FoundBatch],
        (start, block): (Point, Block),
        missing: Range<Offset>,
        is_gap: bool,
    ) -> io::Result<(Piece, Offset)> {
        let at = salvaged.partition_point(|batch| batch.header.next_offset() <= missing.start);
        let previous = at.checked_sub(1).and_then(|at| salvaged.get(at));
        let from = previous.map_or(start.position, FoundBatch::end);
        let (mut until, mut to) = (missing.end, block.end.position);
        if let Some(next) = salvaged.get(at) {
            let follows = next.position == from && next.header.base_offset < missing.end;
            if follows || next.header.base_offset <= missing.start {
                return Ok((
                    Piece::Batches(vec![self.plan.read(next)?]),
                    next.header.next_offset(),
                ));
            }
            (until, to) = (until.min(next.header.base_offset), next.position);
        }
        let piece = match self.skip {
            _ if is_gap => Piece::Batches(Vec::new()),
            Some(skip) if skip.start <= missing.start && until <= skip.end => {
                Piece::Skipped(missing.start..until)
            }
            _ => {
                let is_whole = missing.start == start.offset && until == block.end.offset;
                Piece::StillDamaged(from..to, until, block.checksum().filter(|_| is_whole))
            }
        };
        Ok((piece, until))
    }
}

/// The new segment, while it is written.
struct Target<'a> {
    plan: &'a RepairPlan,
    segment: LogSegment,
    file: Arc<dyn File>,
    buffer: Vec<u8>,
    written: u64,
    aborted: Vec<AbortedTxn>,
    producers: Option<ProducerStateManager>,
}

impl<'a> Target<'a> {
    fn create(plan: &'a RepairPlan) -> io::Result<Self> {
        let SegmentVerifier {
            storage,
            dir,
            base_offset,
            ..
        } = &plan.verifier;
        remove_cleaned(&**storage, dir, *base_offset)?;
        let mut segment = LogSegment::new(Arc::clone(dir), *base_offset, 0);
        segment.start_empty();
        let (aborted, producers) = match &plan.aborts {
            Aborts::Kept(aborted) => (aborted.clone(), None),
            Aborts::Replayed(producers) => (Vec::new(), Some(producers.clone())),
        };
        Ok(Self {
            plan,
            file: storage.open(&segment.path(&format!(".log{CLEANED}")), OpenMode::Create)?,
            segment,
            buffer: Vec::new(),
            written: 0,
            aborted,
            producers,
        })
    }

    fn add(&mut self, piece: Piece, repaired: &mut Repaired) -> io::Result<()> {
        match piece {
            Piece::Batches(batches) => batches.iter().try_for_each(|batch| self.append(batch))?,
            Piece::Deleted(log_start) => repaired.log_start = Some(log_start),
            Piece::Gap(offsets) => {
                let file = self.segment.path(".log");
                repaired.has_accepted_gap = true;
                dohle_base::warn!(file = %file.display(), first = offsets.start.0, last = offsets.end.0 - 1, "no replica has these offsets; assuming that compaction or retention removed them");
                if offsets.start <= repaired.log_start.unwrap_or(self.plan.log_start) {
                    repaired.log_start = Some(offsets.end);
                }
            }
            Piece::Skipped(offsets) => {
                let epoch = self.plan.epochs.epoch_of(offsets.start);
                self.append(&empty_batch(
                    &offsets,
                    epoch.unwrap_or(LeaderEpoch::UNKNOWN),
                ))?;
                repaired.skipped.push(offsets);
            }
            Piece::StillDamaged(bytes, end, checksum) => self.keep_damaged(bytes, end, checksum)?,
        }
        Ok(())
    }

    fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        let header = BatchHeader::parse(batch).map_err(invalid)?;
        if let Some(producers) = &mut self.producers {
            let marker = marker_of(&header, batch).map_err(invalid)?;
            self.aborted
                .extend(record_producer(producers, &header, marker));
        }
        self.write(batch)?;
        self.segment.record(&header, self.plan.index_interval);
        Ok(())
    }

    /// Copies what exists of the damaged bytes. Unreadable pages become zeroes.
    fn keep_damaged(
        &mut self,
        bytes: Range<u32>,
        end: Offset,
        checksum: Option<u32>,
    ) -> io::Result<()> {
        let mut window = Window::new(Some(&*self.plan.file), bytes.end, CHUNK_BYTES)?;
        let kept = bytes.start..window.end().max(bytes.start);
        for position in kept.clone().step_by(PAGE_BYTES as usize) {
            let len = PAGE_BYTES.min(kept.end - position);
            let zeroes = [0; PAGE_BYTES as usize];
            self.write(
                window
                    .bytes(position, len)?
                    .or(zeroes.get(..len as usize))
                    .unwrap_or_default(),
            )?;
        }
        self.segment.record_block(Block {
            end: Point {
                position: self.segment.size() + (kept.end - kept.start),
                offset: end,
            },
            state: BlockState::Damaged(checksum.filter(|_| kept == bytes)),
        });
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.written + (self.buffer.len() + bytes.len()) as u64 > i32::MAX as u64 {
            return Err(io::Error::other("the repaired segment would exceed 2 GiB"));
        }
        self.buffer.extend_from_slice(bytes);
        match self.buffer.len() >= WRITE_BYTES {
            true => self.drain(),
            false => Ok(()),
        }
    }

    fn drain(&mut self) -> io::Result<()> {
        self.file
            .write_at(&mut [IoSlice::new(&self.buffer)], self.written)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Returns when all files are durable.
    fn finish(mut self, can_index: bool) -> io::Result<CleanedSegment> {
        let storage = &*self.plan.verifier.storage;
        self.drain()?;
        // Records without timestamps are as old as their file.
        if let Some(at) = self.plan.last_written {
            self.file.set_modified(at)?;
        }
        let (mut index, path) = (
            TransactionIndex::default(),
            self.segment.path(&format!(".txnindex{CLEANED}")),
        );
        for aborted in self.aborted {
            index.append(storage, &path, aborted)?;
        }
        self.segment.set_transaction_index(index);
        if !can_index {
            self.segment.mark_aborted_incomplete();
        }
        for file in self
            .segment
            .retire_as(storage, CLEANED)?
            .iter()
            .chain([&self.file])
        {
            file.sync_data()?;
        }
        Ok(CleanedSegment {
            replaced: vec![(self.segment.base_offset(), self.plan.blocks.end().position)],
            segment: self.segment,
        })
    }
}

/// A batch without records, as compaction leaves them. Consumers move past its offsets, and other replicas copy it.
fn empty_batch(offsets: &Range<Offset>, leader_epoch: LeaderEpoch) -> [u8; HEADER_BYTES] {
    let mut header = BatchHeader {
        base_offset: offsets.start,
        batch_length: (HEADER_BYTES - LOG_OVERHEAD) as i32,
        leader_epoch,
        magic: MAGIC,
        crc: 0,
        attributes: 0,
        last_offset_delta: i32::try_from(offsets.end.0 - offsets.start.0 - 1).unwrap_or(i32::MAX),
        base_timestamp: TimestampMs::NONE,
        max_timestamp: TimestampMs::NONE,
        producer_id: ProducerId::NONE,
        producer_epoch: ProducerEpoch::NONE,
        base_sequence: NO_SEQUENCE,
        records_count: 0,
    };
    header.crc = compute_crc(&header.to_bytes()).unwrap_or(0);
    header.to_bytes()
}
