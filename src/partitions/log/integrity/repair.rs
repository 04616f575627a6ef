//! Repairs a segment by writing a new one: intact blocks are copied, damaged ones are refilled, and all indexes are rebuilt.
//!
//! The new segment is swapped in like a compacted one, and a repair reserves the log as the cleaner does: retention waits for the repair, and a
//! truncation or a move cancels it. The copy runs without the partition's lock. A range that cannot be refilled keeps its bytes and stays damaged.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::blocks::{Block, BlockState, Point, add_to_checksum};
use super::lost_range::LostRange;
use super::repair_source::{Offer, ReplicaSource, Replicas, correct_marker, relabel, salvage};
use super::repair_target::Target;
use super::scan::{Depth, FoundBatch};
use super::skip::{Skip, SkipPlan, Skipped};
use super::stored::{BEGINNING, Part, StoredSegment};
use super::verify::DamagedIndexes;
use crate::cleaner::CleanedSegment;
use crate::cleaner::swap::remove_cleaned;
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::partition::partition_log::PartitionLog;
use crate::producers::producer_state_manager::ProducerStateManager;
use dohle_base::disk::storage::{File, read_exact_at};
use dohle_base::shortfall::Shortfall;
use dohle_base::types::{Offset, TimestampMs};

/// Everything that the repair of one segment needs from its log.
#[derive(Debug)]
pub struct RepairPlan {
    segment: StoredSegment,
    /// The log's own file descriptor, which can still read the file if it was deleted.
    file: Arc<dyn File>,
    has_damaged_index: bool,
    /// The producer state at the segment's start, if `Target` needs it.
    producers: Option<ProducerStateManager>,
    is_compacted: bool,
    /// No cleaner is known to have changed the batches from this offset on.
    uncleaned_from: Offset,
    skip: Option<SkipPlan>,
    epochs: LeaderEpochCache,
    log_start: Offset,
    high_watermark: Offset,
    index_interval: u32,
}

/// A new segment, and what the log has to do before it is swapped in: see `PartitionLog::prepare_swap`.
#[derive(Debug)]
pub struct Rewritten {
    segment: CleanedSegment,
    /// The other replicas have deleted all records below this offset.
    log_start: Option<Offset>,
    /// Transactions from this offset on may have a different outcome than the log has assumed.
    replay_from: Option<Offset>,
    /// The end of the damaged batches below the log start that the new segment lacks.
    discarded_until: Option<Offset>,
}

/// Swaps a new segment in, or deletes it and returns an error.
pub type Swap<'a> = &'a mut dyn FnMut(Rewritten) -> io::Result<()>;

#[derive(Debug, Default)]
pub struct Repaired {
    /// False if nothing could be improved.
    pub is_rewritten: bool,
    pub skipped: Skipped,
    /// A suspected gap was accepted, because no replica has records there.
    pub has_accepted_gap: bool,
    /// Set if damage remains.
    pub shortfall: Option<Shortfall>,
    log_start: Option<Offset>,
    replay_from: Option<Offset>,
    discarded_until: Option<Offset>,
}

/// A part of the new segment that takes the place of damaged bytes.
#[derive(Debug)]
enum Piece {
    Batches(Vec<Bytes>),
    Deleted(Offset),
    /// A suspected gap that no replica can fill.
    Gap(Range<Offset>),
    /// A range that the operator has skipped. Holds the position and offsets of the old bytes.
    Skipped(Point, Block),
    StillDamaged(Point, Block),
}

impl PartitionLog {
    /// Closes the segment at `base_offset` if it is the active one. The log must be flushed before `begin_repair`.
    pub fn prepare_repair(&mut self, base_offset: Offset) -> io::Result<()> {
        self.cleaning.abort();
        self.restore_folder()?;
        let (active, storage) = self.active_with_storage()?;
        if active.base_offset() != base_offset {
            return Ok(());
        }
        if active.state().blocks.list().is_empty() {
            // An empty segment cannot be closed, and its indexes need no entries.
            active.reset_aborted(storage)?;
            active.state().damaged_indexes = DamagedIndexes::default();
        }
        self.roll()
    }

    /// Reserves the log as the cleaner does, until `end_repair`. Returns `None` if the segment is gone or not ready.
    pub fn begin_repair(
        &mut self,
        base_offset: Offset,
        high_watermark: Offset,
        skip: Option<&Skip>,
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
            .filter(|entry| is_ready && entry.base_offset() == base_offset)
        else {
            return Ok(None);
        };
        let stored = self.stored(segment)?;
        let needs_producers = stored.aborted.is_none() || skip.is_some();
        let producers = needs_producers.then(|| self.producers_before(base_offset));
        let later = self.segments.iter().skip(at).filter(|_| skip.is_some());
        let later: Vec<_> = later
            .map(|other| self.stored_beside(other, &(base_offset..self.end_of(at))))
            .collect::<Result<_, _>>()?;
        if self.storage.exists(&segment.path(".log")) {
            // Close the file so that it is reopened, because an operator may have restored it.
            segment.close_file();
        }
        let has_damaged_index = segment.state().damaged_indexes.any();
        let plan = RepairPlan {
            segment: stored,
            file: segment.file(&*self.storage)?,
            has_damaged_index,
            producers: producers.transpose()?,
            is_compacted: self.may_be_compacted(),
            uncleaned_from: match self.cleaning.cleaned_below() {
                Offset::ZERO if self.cleaning.was_compacted => self.log_end,
                offset => offset,
            },
            skip: skip.map(|skip| {
                let producers = self.producers.clone();
                SkipPlan::new(
                    skip.clone(),
                    producers,
                    !self.are_producers_unknown(),
                    later,
                )
            }),
            epochs: self.epochs.clone(),
            log_start: self.log_start,
            high_watermark,
            index_interval: self.config.index_interval_bytes,
        };
        self.cleaning.begin();
        Ok(Some(plan))
    }

    /// Returns the segment for `swap_cleaned`. `restore_producers` must follow the swap.
    pub fn prepare_swap(&mut self, new: Rewritten) -> io::Result<CleanedSegment> {
        if self.may_continue_cleaning() {
            if let Some(log_start) = new.log_start {
                self.delete_records_before(log_start)?;
            }
            if let Some(end) = new.discarded_until {
                self.expire_before_loss(end)?;
            }
            if let Some(from) = new.replay_from {
                self.forget_producers(new.segment.base_offset(), from)?;
            }
        }
        Ok(new.segment)
    }

    /// Performs all steps of a swap. No other thread may use the log meanwhile. Blocks on the disk.
    pub(crate) fn swap_now(&mut self, new: Rewritten) -> io::Result<()> {
        let segment = self.prepare_swap(new)?;
        let old = self.swap_cleaned(segment, TimestampMs(0));
        let old = old.map_err(io::Error::other)?;
        self.storage.sync_dir(&self.dir)?;
        old.remove(&*self.storage)
    }

    /// Deletes a new segment that will not be swapped in.
    pub fn discard_rewritten(&self, base_offset: Offset) {
        // The next start deletes whatever is left.
        let _ = remove_cleaned(&*self.storage, &self.dir, base_offset);
    }

    pub fn end_repair(&mut self) {
        self.end_cleaning(None);
    }
}

impl Rewritten {
    pub fn base_offset(&self) -> Offset {
        self.segment.base_offset()
    }
}

impl RepairPlan {
    /// Blocks on the disk and on the other replicas.
    pub fn run(&self, source: &dyn ReplicaSource, swap: Swap<'_>) -> io::Result<Repaired> {
        let mut refill = Refill {
            plan: self,
            replicas: Replicas {
                source,
                epochs: &self.epochs,
                is_compacted: self.is_compacted,
                high_watermark: self.high_watermark,
                shortfall: Shortfall::default(),
                unused: HashMap::new(),
            },
        };
        let (mut repaired, mut is_sound) = (Repaired::default(), false);
        if refill.is_worthwhile()? {
            let segment = refill.rewrite(&mut repaired).inspect_err(|_| {
                let old = &self.segment.verifier;
                // The next startup deletes any remaining files.
                let _ = remove_cleaned(&*old.storage, &old.dir, old.base_offset);
            })?;
            is_sound = segment.segment.damaged_ranges().is_empty();
            repaired.is_rewritten = true;
            swap(Rewritten {
                segment,
                log_start: repaired.log_start,
                replay_from: repaired.replay_from,
                discarded_until: repaired.discarded_until,
            })?;
        }
        repaired.shortfall = (!is_sound).then_some(refill.replicas.shortfall);
        Ok(repaired)
    }

    fn read(&self, batch: &FoundBatch) -> io::Result<Bytes> {
        let mut bytes = vec![0; batch.size as usize];
        read_exact_at(&*self.file, &mut bytes, u64::from(batch.position))?;
        Ok(bytes.into())
    }

    fn add(
        &self,
        piece: Piece,
        target: &mut Target<'_>,
        repaired: &mut Repaired,
    ) -> io::Result<()> {
        match piece {
            Piece::Batches(batches) => batches.iter().try_for_each(|batch| target.append(batch))?,
            Piece::Deleted(log_start) => repaired.log_start = Some(log_start),
            Piece::Gap(offsets) => {
                let file = self.segment.verifier.path(".log");
                repaired.has_accepted_gap = true;
                dohle_base::warn!(file = %file.display(), first = offsets.start.0, last = offsets.end.0 - 1, "no replica has these offsets; assuming that compaction or retention removed them");
                if offsets.start <= repaired.log_start.unwrap_or(self.log_start) {
                    repaired.log_start = Some(offsets.end);
                }
            }
            Piece::Skipped(start, block) => {
                let (Some(skip), Some(before)) = (&self.skip, &target.producers) else {
                    return target.keep_damaged(start, block);
                };
                let lost = LostRange::read(&*self.file, start, block.end)?;
                let new = skip.replace(&lost, before, &self.epochs)?;
                repaired.skipped.undecided.extend(new.undecided);
                if new.batches.is_empty() {
                    return target.keep_damaged(start, block);
                }
                new.batches
                    .iter()
                    .try_for_each(|entry| target.append(entry))?;
                let from = repaired.replay_from.into_iter().chain(new.decided_from);
                repaired.replay_from = from.min();
                repaired.skipped.offsets.push(lost.offsets);
            }
            Piece::StillDamaged(start, block) => target.keep_damaged(start, block)?,
        }
        Ok(())
    }
}

struct Refill<'a> {
    plan: &'a RepairPlan,
    replicas: Replicas<'a>,
}

enum BackupOffer {
    /// The batches that the block had before the damage.
    Block(Vec<Bytes>),
    Nothing,
    Unreachable,
}

/// Receives the pieces of a damaged block, and returns whether it wants more.
type Sink<'a> = &'a mut dyn FnMut(Piece) -> io::Result<bool>;

impl Refill<'_> {
    /// Whether a rewrite would improve anything. Without this check, every retry would copy the whole segment.
    fn is_worthwhile(&mut self) -> io::Result<bool> {
        let (plan, segment) = (self.plan, &self.plan.segment);
        for (start, block) in segment
            .blocks
            .iter_from(0)
            .filter(|(_, block)| block.is_damaged())
        {
            let (_, scanned) = segment.verifier.files().check(
                Some(&*plan.file),
                start,
                block,
                start.offset,
                Depth::Full,
            )?;
            let mut improves =
                !scanned.batches.is_empty() || block.end.offset <= plan.log_start.max(start.offset);
            if !improves {
                self.refill(start, block, &mut |piece| {
                    improves = !matches!(piece, Piece::StillDamaged(..));
                    Ok(!improves)
                })?;
            }
            if improves {
                return Ok(true);
            }
        }
        Ok(plan.has_damaged_index && self.can_index(segment.blocks.has_damage()))
    }

    /// Whether the transaction index can be rebuilt now. Abort markers may be among the damaged batches, so the rebuild is postponed while an
    /// unreachable replica may still supply them.
    fn can_index(&self, has_damage: bool) -> bool {
        self.plan.segment.aborted.is_some()
            || !has_damage
            || self.replicas.shortfall.unreachable.is_empty()
    }

    fn rewrite(&mut self, repaired: &mut Repaired) -> io::Result<CleanedSegment> {
        let (plan, old) = (self.plan, &self.plan.segment);
        let placeholders = old.aborted.iter().flatten();
        let placeholders = placeholders.filter(|txn| txn.is_placeholder());
        repaired.replay_from = placeholders.map(|txn| txn.first_offset).min();
        let mut target = Target::create(old, &*plan.file, plan.index_interval)?;
        target.producers.clone_from(&plan.producers);
        old.walk(Some(&*plan.file), BEGINNING, Depth::Full, &mut |part| {
            if self.replicas.source.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            match part {
                Part::Batch(_, bytes) => target.append(bytes)?,
                Part::Damage(start, block) => {
                    let size_before = target.size();
                    self.refill(start, block, &mut |piece| {
                        plan.add(piece, &mut target, repaired).map(|()| true)
                    })?;
                    let size = block.end.position - start.position;
                    let is_restored = size > 0 && target.size() - size_before == size;
                    let log_start = repaired.log_start.unwrap_or(plan.log_start);
                    if start.offset < log_start && !is_restored {
                        repaired.discarded_until = Some(block.end.offset.min(log_start));
                    }
                }
            }
            Ok(true)
        })?;
        let can_index = self.can_index(target.has_damage());
        target.finish(can_index)
    }

    /// The backup may end within the block. The remaining batches then come from the local bytes.
    fn fetch_from_backup(&mut self, start: Point, block: Block) -> io::Result<BackupOffer> {
        if block.checksum().is_none() || start.position == block.end.position {
            return Ok(BackupOffer::Nothing);
        }
        let Some(mut batches) = self.replicas.backed_up(start, block) else {
            return Ok(BackupOffer::Unreachable);
        };
        let plan = self.plan;
        let size: u32 = batches.iter().map(|(_, batch)| batch.len() as u32).sum();
        if batches.is_empty() {
            return Ok(BackupOffer::Nothing);
        }
        let segment = plan.segment.verifier.base_offset;
        for local in salvage(&*plan.file, segment, start, block, &plan.epochs)? {
            if local.position >= start.position + size {
                batches.push((local.header, plan.read(&local)?));
            }
        }
        let headers = batches.iter().map(|(header, _)| header);
        Ok(
            match Some(headers.fold(0, add_to_checksum)) == block.checksum() {
                true => BackupOffer::Block(batches.into_iter().map(|(_, batch)| batch).collect()),
                false => BackupOffer::Nothing,
            },
        )
    }

    /// Other logs take each batch from any source, so only a compacted log needs the proofs that do not rely on one replica's whole block.
    fn exact_copy(&mut self, start: Point, block: Block) -> io::Result<Option<Vec<Bytes>>> {
        let (plan, mut local) = (self.plan, HashMap::new());
        let is_uncleaned = plan.is_compacted && start.offset >= plan.uncleaned_from;
        if block.checksum().is_none() && !is_uncleaned {
            return Ok(None);
        }
        if block.checksum().is_some() && plan.is_compacted {
            let segment = plan.segment.verifier.base_offset;
            for batch in salvage(&*plan.file, segment, start, block, &plan.epochs)? {
                local.insert(batch.position, (batch.header, plan.read(&batch)?));
            }
        }
        Ok(self.replicas.exact_copy(start, block, &local))
    }

    /// Finds batches for one damaged block.
    fn refill(&mut self, start: Point, block: Block, sink: Sink<'_>) -> io::Result<()> {
        let (plan, end) = (self.plan, block.end.offset);
        let relabelled = || relabel(&*plan.file, start, block, &plan.epochs);
        if block.checksum().is_some()
            && let Some(batches) = relabelled()?
        {
            return sink(Piece::Batches(batches)).map(drop);
        }
        if let Some(batches) = self.exact_copy(start, block)? {
            return sink(Piece::Batches(batches)).map(drop);
        }
        let (mut next, mut salvaged) = (start.offset, None);
        while next.max(plan.log_start) < end {
            let wanted = next.max(plan.log_start);
            let mut offer = self.replicas.fetch(next, wanted, start, block);
            if let Offer::Nothing { is_final, .. } = &mut offer
                && next == start.offset
            {
                match self.fetch_from_backup(start, block)? {
                    BackupOffer::Block(batches) => return sink(Piece::Batches(batches)).map(drop),
                    // Wait for the backup. Salvaging would split the block, and the whole block's checksum is needed to verify the backup's batches.
                    BackupOffer::Unreachable => *is_final = false,
                    BackupOffer::Nothing => {}
                }
            }
            let (piece, reached) = match offer {
                Offer::Batches(batches, reached) => (Piece::Batches(batches), reached),
                Offer::Deleted(log_start) => (Piece::Deleted(log_start), log_start),
                Offer::Gap(until) => (Piece::Gap(wanted..until), until),
                Offer::Nothing {
                    is_final: false, ..
                } if plan.skip.is_none() => {
                    let is_whole = next == start.offset || block.is_suspected_gap(start);
                    let state = BlockState::Damaged(block.checksum().filter(|_| is_whole));
                    let from = Point {
                        offset: next,
                        ..start
                    };
                    (Piece::StillDamaged(from, Block { state, ..block }), end)
                }
                Offer::Nothing { until, is_gap, .. } => {
                    // If another replica has the same gap, the base offset after it is correct.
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
                            plan.segment.verifier.base_offset,
                            start,
                            block,
                            &plan.epochs,
                        )?),
                    };
                    self.without_replicas(local, start, block, wanted..until, is_gap)?
                }
            };
            if !sink(piece)? {
                break;
            }
            next = reached;
        }
        Ok(())
    }

    /// Returns the piece to write at the start of `missing`, a range that no other replica has, and the offset at which that piece ends.
    fn without_replicas(
        &self,
        salvaged: &[FoundBatch],
        start: Point,
        block: Block,
        missing: Range<Offset>,
        is_gap: bool,
    ) -> io::Result<(Piece, Offset)> {
        let at = salvaged.partition_point(|batch| batch.header.next_offset() <= missing.start);
        let previous = at.checked_sub(1).and_then(|at| salvaged.get(at));
        let from = Point {
            position: previous.map_or(start.position, FoundBatch::end),
            offset: missing.start,
        };
        let mut end = Point {
            offset: missing.end,
            ..block.end
        };
        if let Some(next) = salvaged.get(at) {
            // If no bytes are missing from a compacted log, neither are records.
            let reach = missing.end.plus(self.plan.is_compacted.into());
            let follows = next.position == from.position && next.header.base_offset < reach;
            if follows || next.header.base_offset <= missing.start {
                return Ok((
                    Piece::Batches(vec![self.plan.read(next)?]),
                    next.header.next_offset(),
                ));
            }
            (end.position, end.offset) = (next.position, end.offset.min(next.header.base_offset));
        }
        if is_gap {
            return Ok((Piece::Batches(Vec::new()), end.offset));
        }
        if let Some(marker) = correct_marker(&*self.plan.file, from, end)? {
            return Ok((Piece::Batches(vec![marker]), end.offset));
        }
        let is_whole = from.offset == start.offset && end.offset == block.end.offset;
        let state = BlockState::Damaged(block.checksum().filter(|_| is_whole));
        let mut held = self.replicas.shortfall.held.range(from.offset..);
        let is_held = held.next().is_some_and(|at| *at < end.offset);
        let skip = self.plan.skip.as_ref().map(|plan| &plan.skip);
        let skip = skip.filter(|skip| !(skip.keep_held && is_held));
        let skip = skip.map(|skip| &skip.offsets);
        let piece =
            match skip.is_some_and(|range| range.start <= from.offset && end.offset <= range.end) {
                true => Piece::Skipped(from, Block { end, state }),
                false => Piece::StillDamaged(from, Block { end, state }),
            };
        Ok((piece, end.offset))
    }
}
