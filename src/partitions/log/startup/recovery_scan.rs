//! Crash recovery: scans the segments from the recovery point, rebuilds their indexes and producer state, and discards an incomplete write.
//!
//! Batches before the `resume_point` are skipped. Below the recovery point, only the headers of large batches are read. Invalid bytes count as an incomplete write if they are above the
//! recovery point and either contain an unwritten sector or have nothing intact after them. The log is truncated there. Any other invalid
//! bytes are damage: they are kept, along with everything after them.

use std::io;
use std::path::Path;

use super::failed_writes::{redo_auxiliary, redo_indexes};
use super::recovery::OpenLog;
use super::resume_point::ResumePoint;
use crate::integrity::blocks::{Block, Point};
use crate::integrity::lost_range::LostRange;
use crate::integrity::scan::{Depth, FoundBatch, Unchecked, looks_torn, scan_unchecked};
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::partition::partition_log::remove_files;
use crate::producers::expiry_marker::ExpiryMarker;
use crate::producers::producer_recovery::{ProducerSnapshots, Replayed, Sources, record_producer};
use crate::producers::producer_state_manager::ProducerStateManager;
use crate::segment::log_segment::{LARGEST_RELATIVE_OFFSET, LogSegment, WalkStep};
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::disk::storage::{File, Storage};
use dohle_base::types::{LeaderEpoch, Offset};

/// The index of the first segment to recover: the last one that starts before the recovery point. It is recovered even if it ends exactly at that point,
/// because it may have rolled later, and its indexes may not be synced.
pub(crate) fn first_to_read(bases: impl Iterator<Item = Offset>, recovery_point: Offset) -> usize {
    let before = bases.take_while(|base| *base < recovery_point).count();
    before.saturating_sub(1)
}

pub(crate) struct Recovery<'a> {
    pub(crate) storage: &'a dyn Storage,
    pub(crate) dir: &'a Path,
    pub(crate) open: &'a OpenLog,
    /// See `FolderContents::durable_end`.
    pub(crate) durable_end: Offset,
    /// The epochs from the manifest and the checkpoint.
    pub(crate) recorded_epochs: &'a LeaderEpochCache,
    /// Those with which the batches after the manifest's end must agree.
    pub(crate) unlisted_epochs: &'a LeaderEpochCache,
    /// Below this offset, `unlisted_epochs` has every epoch.
    pub(crate) epochs_known_below: Offset,
    pub(crate) epochs: LeaderEpochCache,
    /// The producer state as of the batch being read.
    pub(crate) producers: Replayed,
    pub(crate) expiry: ExpiryMarker,
    /// The producers at the end of the first segment to be read, if the manifest confirms that segment's transaction index.
    pub(crate) confirmed: Option<ProducerStateManager>,
    /// Applies to the first segment to be read.
    pub(crate) resume_point: Option<ResumePoint>,
    /// The previous entries of the current segment's transaction index. They are the only remaining evidence of a damaged marker.
    pub(crate) old_index: Vec<AbortedTxn>,
    pub(crate) last_epoch: Option<LeaderEpoch>,
    /// The end of the last batch. `None` at the start and after damage.
    pub(crate) last_end: Option<Offset>,
    /// The log is not known to be compacted, and no batch has followed a gap so far.
    pub(crate) is_dense: bool,
    /// The argument for `redo_auxiliary`, until that has run.
    pub(crate) auxiliary_from: Option<Offset>,
    pub(crate) progress: &'a dyn Fn(u64),
}

impl Recovery<'_> {
    /// Reads the segments from index `first` on, and returns the log end.
    pub(crate) fn run(
        &mut self,
        segments: &mut Vec<LogSegment>,
        first: usize,
        found: &mut ProducerSnapshots<'_>,
    ) -> io::Result<Offset> {
        let from = segments
            .get(first)
            .map_or(Offset::ZERO, LogSegment::base_offset);
        // Snapshots beyond this offset may predate a truncation of the log.
        found.remove_beyond(from)?;
        if first + 1 < segments.len() {
            // A roll leaves unsynced files even if all records are flushed.
            self.redo_auxiliary_once()?;
        }
        let sources = Sources {
            storage: self.storage,
            snapshots: found,
            epochs: self.recorded_epochs,
            log_start: self.open.log_start,
            replay_start: self.open.log_start,
            expiry: self.expiry,
            cleaned_below: self.open.cleaned(),
        };
        (self.producers, _) = sources.producers_at(segments, from)?;
        self.last_epoch = self.recorded_epochs.epoch_of(from.plus(-1));
        let (mut at, mut end, mut before) = (first, Offset::ZERO, Offset::ZERO);
        let mut snapshots = Vec::new();
        loop {
            let next_base = segments.get(at + 1).map(LogSegment::base_offset);
            let Some(segment) = segments.get_mut(at) else {
                break;
            };
            let base_offset = segment.base_offset();
            // A gap before this segment normally means that the end of the previous segment was lost. There are two exceptions: compaction may have made the
            // gap, or the previous segment's relative offsets could not span it. Unlike dohle, Kafka also compacts above the recovery point.
            let by_kafka = self.open.cleaned().is_some() && !self.open.has_journal;
            let could_reach = base_offset.0.saturating_sub(before.0) - 1 <= LARGEST_RELATIVE_OFFSET;
            let durable = match self.is_dense {
                true => self.durable_end,
                false => self.open.recovery_point,
            };
            let is_gap = base_offset > end && base_offset > durable && could_reach && !by_kafka;
            before = base_offset;
            if at > first && (base_offset < end || is_gap) {
                break;
            }
            if at > first {
                snapshots.extend(self.producers.write_snapshot(
                    (self.storage, self.dir),
                    base_offset,
                    self.open.log_start,
                )?);
            }
            let is_whole = self.recover(segment, next_base)?;
            end = segment.state().blocks.end().offset;
            // Only the last segment is appended to. The others will not be recovered again, so their indexes are synced below.
            if let Some(previous) = at.checked_sub(1).and_then(|at| segments.get_mut(at)) {
                snapshots.extend(previous.retire(self.storage)?);
            }
            at += 1;
            if !is_whole {
                break;
            }
        }
        for segment in segments.drain(at.max(1)..) {
            dohle_base::warn!(file = %segment.path(".log").display(), "deleting a segment beyond the recovered end of the log");
            remove_files(self.storage, &segment.files())?;
        }
        if let Some(active) = segments.last_mut() {
            active.spill_indexes(self.storage);
        }
        snapshots.iter().try_for_each(|file| file.sync_data())?;
        Ok(end)
    }

    /// Returns false if the segment's end was an unfinished write.
    fn recover(&mut self, segment: &mut LogSegment, next_base: Option<Offset>) -> io::Result<bool> {
        let known_largest = segment.confirmed_largest();
        segment.start_empty();
        segment.set_lacks_indexes(false);
        segment.suspect_reserve();
        redo_indexes(self.storage, segment)?;
        self.old_index = match segment.aborted(self.storage) {
            Err(error) if is_damage(&error) => Vec::new(),
            entries => entries?,
        };
        let from = self.start_scan(segment)?;
        let unknown_before = self.producers.unknown_from;
        let (mut listed, damaged_indexes) =
            (from..Offset(i64::MAX), segment.state().damaged_indexes);
        while let Some(step) = segment.walk(self.storage, self.recorded_epochs, &mut listed)? {
            match step {
                WalkStep::Batches(batches) => batches
                    .iter()
                    .filter(|batch| batch.header.next_offset() > from)
                    .try_for_each(|batch| self.record(segment, batch))?,
                WalkStep::Damage(start, end) => self.on_damage(segment, start, end)?,
            }
        }
        let has_damage = segment.state().blocks.has_damage();
        if let Some(confirmed) = self.confirmed.take().filter(|_| has_damage) {
            self.producers.resume_from(confirmed);
            self.producers.unknown_from = unknown_before;
            segment.reset_aborted(self.storage)?;
            for aborted in &self.old_index {
                segment.record_aborted(self.storage, *aborted)?;
            }
        }
        // Discard any index damage that the walk has reported, because it compared the batches with an index that was still being rebuilt.
        segment.state().damaged_indexes = damaged_indexes;
        segment.keep_largest(known_largest);
        let is_unlisted = segment.state().blocks.end().position < segment.size();
        let is_whole = self.recover_unlisted(segment, next_base)?;
        let end = segment.state().blocks.end();
        if let Some(next) = next_base.filter(|next| end.offset < *next && *next <= self.durable_end)
            && is_whole
            && is_unlisted
            && self.is_dense
        {
            segment.suspect_gap_until(next);
            let gap_end = Point {
                offset: next,
                ..end
            };
            self.on_damage(segment, end, gap_end)?;
        }
        if !is_whole {
            let valid = segment.state().blocks.end().position;
            dohle_base::warn!(
                file = %segment.path(".log").display(),
                bytes = segment.size() - valid,
                "truncating an incomplete write at the end of the log"
            );
            segment.truncate_to_blocks(self.storage)?;
        }
        Ok(is_whole)
    }

    /// Prepares the indexes and the producer state, and returns the offset from which the segment must be scanned.
    fn start_scan(&mut self, segment: &mut LogSegment) -> io::Result<Offset> {
        let point = self.resume_point.take();
        let Some(point) = point.filter(|_| self.producers.unknown_from.is_none()) else {
            segment.reset_aborted(self.storage)?;
            return Ok(segment.base_offset());
        };
        (self.progress)(point.segment.size().into());
        segment.resume_from(self.storage, point.segment)?;
        self.producers.resume_from(point.producers);
        self.last_epoch = self.recorded_epochs.epoch_of(point.end.plus(-1));
        self.last_end = Some(point.end);
        Ok(point.end)
    }

    /// Scans the bytes after the last block in the manifest.
    fn recover_unlisted(
        &mut self,
        segment: &mut LogSegment,
        next_base: Option<Offset>,
    ) -> io::Result<bool> {
        let (mut file, recovery_point) = (segment.file(self.storage)?, self.open.recovery_point);
        let end = Point {
            position: segment.size(),
            offset: next_base
                .filter(|next| *next <= self.durable_end)
                .unwrap_or(Offset(i64::MAX)),
        };
        let mut is_on_disk = false;
        loop {
            let mut start = segment.state().blocks.end();
            if start.position >= end.position {
                return Ok(true);
            }
            let stretch = Unchecked {
                segment: segment.base_offset(),
                start,
                end,
                previous_epoch: self.last_epoch,
                epochs: self.unlisted_epochs,
                epochs_known_below: self.epochs_known_below,
                is_dense_tail: self.is_dense
                    && next_base.is_none()
                    && start.offset >= self.open.log_start,
            };
            let scanned =
                scan_unchecked(Some(&*file), &stretch, Depth::HeadersBelow(recovery_point))?;
            if !is_on_disk
                && scanned
                    .blocks
                    .iter()
                    .any(|block| block.end.offset > recovery_point)
            {
                let flushed = scanned
                    .batches
                    .iter()
                    .rfind(|batch| batch.header.next_offset() <= recovery_point);
                self.redo_failed_writes(segment, flushed.map_or(start.position, FoundBatch::end))?;
                // A descriptor that was already open would report the old error again.
                segment.close_file();
                file = segment.file(self.storage)?;
                is_on_disk = true;
                // Scan again, because a failed page may have left the cache before it was compared.
                continue;
            }
            let mut batches = scanned.batches.iter().peekable();
            for mut block in scanned.blocks {
                if block.is_damaged() {
                    let Some(offset) = self.end_of_damage(&*file, start, block)? else {
                        return Ok(false);
                    };
                    block.end.offset = offset;
                    self.on_damage(segment, start, block.end)?;
                }
                while let Some(batch) = batches.next_if(|batch| batch.end() <= block.end.position) {
                    self.record(segment, batch)?;
                }
                segment.record_block(block);
                start = block.end;
            }
        }
    }

    fn redo_failed_writes(&mut self, segment: &LogSegment, from: u32) -> io::Result<()> {
        self.storage
            .redo_failed_writes(&segment.path(".log"), from.into())?;
        self.redo_auxiliary_once()
    }

    fn redo_auxiliary_once(&mut self) -> io::Result<()> {
        match self.auxiliary_from.take() {
            Some(first) => redo_auxiliary(self.storage, self.dir, first),
            None => Ok(()),
        }
    }

    /// The offset at which bad bytes end; `None` if they are an unfinished write.
    fn end_of_damage(
        &self,
        file: &dyn File,
        start: Point,
        block: Block,
    ) -> io::Result<Option<Offset>> {
        let is_open_ended = block.end.offset == Offset(i64::MAX);
        if start.offset < self.durable_end {
            return Ok(Some(if is_open_ended {
                self.durable_end
            } else {
                block.end.offset
            }));
        }
        let is_unfinished = is_open_ended || looks_torn(file, start.position, block.end.position)?;
        Ok((!is_unfinished).then_some(block.end.offset))
    }

    fn on_damage(&mut self, segment: &mut LogSegment, start: Point, end: Point) -> io::Result<()> {
        let lost = LostRange::read(&*segment.file(self.storage)?, start, end)?;
        let log = (self.recorded_epochs, self.open.log_start);
        for aborted in self.producers.on_damage(&lost, &self.old_index, log) {
            segment.record_aborted(self.storage, aborted)?;
        }
        self.last_end = None;
        Ok(())
    }

    fn record(&mut self, segment: &mut LogSegment, batch: &FoundBatch) -> io::Result<()> {
        let header = &batch.header;
        let previous = self.last_end.replace(header.next_offset());
        self.is_dense &= previous.is_none_or(|end| end == header.base_offset);
        if let Some(aborted) = record_producer(&mut self.producers.state, header, batch.marker) {
            segment.record_aborted(self.storage, aborted)?;
        }
        (self.progress)(u64::from(batch.size));
        let (epoch, from) = (header.leader_epoch, header.base_offset);
        if self.epochs.epoch_of(from) != Some(epoch) {
            // The checkpoint's entries from this offset on predate a truncation, unless it only lacks the epochs below the log start. Those entries
            // must stay, because they may be the only record of a damaged batch's epoch.
            let (log_start, mut later) = (self.open.log_start, self.epochs.entries().to_vec());
            later.retain(|(_, start)| from < log_start && *start >= log_start);
            self.epochs.truncate_from_end(from);
            for (epoch, start) in [(epoch, from)].into_iter().chain(later) {
                self.epochs.assign(epoch, start);
            }
        }
        self.last_epoch = Some(epoch);
        segment.index_batch(
            batch.position,
            header,
            self.open.config.index_interval_bytes,
        );
        Ok(())
    }
}
