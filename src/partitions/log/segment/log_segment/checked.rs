//! The segment operations that depend on checksum blocks: iterating over verified batches, truncating, and rebuilding indexes around damage.
//!
//! Everything here runs with exclusive use of the log, so detected damage takes effect immediately.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::{LogSegment, MaxTimestamp, open_existing};
use crate::integrity::blocks::{Block, Point};
use crate::integrity::manifest::{SegmentEntry, Summary};
use crate::integrity::scan::{Depth, FoundBatch};
use crate::integrity::verify::{SegmentFiles, SegmentState};
use crate::integrity::{DamagedRange, SegmentVerifier};
use crate::partition::leader_epoch_cache::LeaderEpochCache;
use crate::segment::transaction_index::AbortedTxn;
use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::disk::storage::Storage;
use dohle_base::types::Offset;

/// One step of a walk through a segment.
#[derive(Debug)]
pub(crate) enum WalkStep {
    Batches(Vec<FoundBatch>),
    /// The start and the end of a damaged block.
    Damage(Point, Point),
}

impl LogSegment {
    /// Applies the results of finished verifications first, so the caller must have exclusive use of the log.
    pub fn state(&self) -> MutexGuard<'_, SegmentState> {
        let mut state = self.state.lock();
        state.apply_findings();
        state
    }

    pub(crate) fn verifier(
        &self,
        storage: &Arc<dyn Storage>,
        epochs: &LeaderEpochCache,
    ) -> SegmentVerifier {
        SegmentVerifier::new(
            Arc::clone(storage),
            Arc::clone(&self.dir),
            &self.state,
            epochs.clone(),
            self.aborted.checksum(),
            self.indexes.is_some(),
        )
    }

    /// Adjacent damaged blocks are merged into one range.
    pub fn damaged_ranges(&self) -> Vec<DamagedRange> {
        let state = self.state();
        let mut ranges: Vec<DamagedRange> = Vec::new();
        let mut previous_end = None;
        for (start, block) in state
            .blocks
            .iter_from(0)
            .filter(|(_, block)| block.is_damaged())
        {
            let is_suspected = block.is_suspected_gap(start);
            let continues = |range: &&mut DamagedRange| {
                previous_end == Some(start) && range.is_suspected == is_suspected
            };
            match ranges.last_mut().filter(continues) {
                Some(range) => range.end = block.end.offset,
                None => ranges.push(DamagedRange {
                    is_suspected,
                    ..DamagedRange::new(self.path(".log"), start, block.end)
                }),
            }
            previous_end = Some(block.end);
        }
        let indexes = state.damaged_indexes.suffixes();
        ranges.extend(indexes.map(|suffix| self.index_damage(suffix)));
        ranges
    }

    pub(crate) fn index_damage(&self, suffix: &str) -> DamagedRange {
        let start = Point {
            position: 0,
            offset: self.base_offset,
        };
        DamagedRange::new(self.path(suffix), start, start)
    }

    pub(crate) fn manifest_entry(&self) -> SegmentEntry {
        let mut state = self.state();
        state.is_changed = false;
        SegmentEntry {
            blocks: state.blocks.clone(),
            summary: Some(self.summary_with(&state)),
        }
    }

    /// What the manifest must list for this segment, once it is closed.
    pub(crate) fn manifest_summary(&self) -> Summary {
        self.summary_with(&self.state())
    }

    fn summary_with(&self, state: &SegmentState) -> Summary {
        Summary {
            largest: self.confirmed_largest(),
            indexes: state.index_checksums,
            aborted: self
                .aborted
                .checksum()
                .filter(|_| !state.damaged_indexes.aborted),
        }
    }

    /// Applies the segment's manifest entry. Blocks that extend beyond the end of the file are damaged.
    pub fn expect(&mut self, entry: &SegmentEntry) {
        let mut state = self.state.lock();
        state.blocks = entry.blocks.clone();
        state.is_changed = state.blocks.mark_missing_beyond(self.size);
        self.size = self.size.max(entry.size());
        if let Some(summary) = entry.summary.filter(|_| self.size == entry.size()) {
            state.index_checksums = summary.indexes;
            self.largest = summary.largest;
            self.is_largest_confirmed = summary.largest.is_some();
        }
    }

    /// Adds an unchecked block for the bytes that the manifest does not list. `end` is an upper bound of their offsets.
    pub(crate) fn cover_unchecked(&self, end: Offset) {
        self.state().blocks.extend_unchecked(Point {
            position: self.size,
            offset: end,
        });
    }

    /// Whether records of unknown size and age are missing. Retention cannot evaluate such a segment on its own.
    pub(crate) fn has_unknown_loss(&self) -> bool {
        let state = self.state();
        let mut blocks = state.blocks.iter_from(0);
        blocks.any(|(start, block)| block.is_damaged() && start.position == block.end.position)
    }

    /// Marks the offsets between the last block and `end` as a suspected gap, if there are any.
    pub(crate) fn suspect_gap_until(&mut self, end: Offset) {
        let reached = self.state().blocks.end();
        if reached.offset < end {
            self.record_block(Block::suspected_gap(Point {
                offset: end,
                ..reached
            }));
        }
    }

    /// Adds a block whose bytes are in the file already.
    pub(crate) fn record_block(&mut self, block: Block) {
        let mut state = self.state.lock();
        state.blocks.push(block);
        state.is_changed |= block.is_damaged();
        self.size = self.size.max(block.end.position);
    }

    /// Checks the block that holds the start of `offsets`, and advances that start. `None` at the end of the segment or of the range.
    /// The first batches may lie before the range.
    pub(crate) fn walk(
        &self,
        storage: &dyn Storage,
        epochs: &LeaderEpochCache,
        offsets: &mut Range<Offset>,
    ) -> io::Result<Option<WalkStep>> {
        loop {
            let found = {
                let state = self.state();
                state
                    .blocks
                    .iter_from(state.blocks.index_of(offsets.start))
                    .next()
            };
            let Some((start, block)) =
                found.filter(|(start, _)| start.offset.max(offsets.start) < offsets.end)
            else {
                return Ok(None);
            };
            if block.is_damaged() {
                offsets.start = block.end.offset;
                return Ok(Some(WalkStep::Damage(start, block.end)));
            }
            let file = self.file(storage)?;
            let files = SegmentFiles {
                storage,
                dir: &self.dir,
                base_offset: self.base_offset,
                epochs,
                is_dense: self.state().is_dense,
            };
            let (verdict, scanned) =
                files.check(Some(&*file), start, block, offsets.start, Depth::HEADERS)?;
            self.state().apply(verdict);
            // If the check found damage, the block has now been split, and the loop visits its parts one by one.
            if !scanned.has_damage()
                && let Some(last) = scanned
                    .blocks
                    .last()
                    .filter(|last| last.end.offset > offsets.start)
            {
                offsets.start = last.end.offset;
                return Ok(Some(WalkStep::Batches(scanned.batches)));
            }
        }
    }

    pub(crate) fn all_offsets(&self) -> Range<Offset> {
        self.base_offset..Offset(i64::MAX)
    }

    /// Builds the offset and time indexes in memory from the sound batches.
    pub(crate) fn rebuild_indexes(
        &mut self,
        storage: &dyn Storage,
        epochs: &LeaderEpochCache,
        interval: u32,
    ) -> io::Result<()> {
        let known = self.confirmed_largest();
        self.start_empty();
        let mut offsets = self.all_offsets();
        while let Some(step) = self.walk(storage, epochs, &mut offsets)? {
            if let WalkStep::Batches(batches) = step {
                batches
                    .iter()
                    .for_each(|batch| self.index_batch(batch.position, &batch.header, interval));
            }
        }
        self.keep_largest(known);
        Ok(())
    }

    /// If the segment is damaged, keeps the previously known largest timestamp. The newest record may be among the damaged ones, and retention
    /// depends on its timestamp.
    pub(crate) fn keep_largest(&mut self, known: Option<MaxTimestamp>) {
        let is_newer = |known: &MaxTimestamp| {
            self.largest
                .is_none_or(|found| found.timestamp < known.timestamp)
        };
        if self.state().blocks.has_damage() {
            self.largest = known.filter(is_newer).or(self.largest);
        }
    }

    pub(crate) fn confirmed_largest(&self) -> Option<MaxTimestamp> {
        self.largest.filter(|_| self.is_largest_confirmed)
    }

    /// Searches the batches after `known` for a larger timestamp.
    pub(super) fn recount_largest(
        &mut self,
        storage: &dyn Storage,
        known: MaxTimestamp,
    ) -> io::Result<()> {
        let (mut largest, epochs) = (known, LeaderEpochCache::default());
        let mut offsets = known.offset..Offset(i64::MAX);
        while let Some(step) = self.walk(storage, &epochs, &mut offsets)? {
            let WalkStep::Batches(batches) = step else {
                continue;
            };
            for FoundBatch { header, .. } in batches {
                if header.max_timestamp > largest.timestamp {
                    largest = MaxTimestamp {
                        timestamp: header.max_timestamp,
                        offset: header.last_offset(),
                    };
                }
            }
        }
        (self.largest, self.is_largest_confirmed) = (Some(largest), true);
        Ok(())
    }

    /// The entries of the transaction index; `None` if they do not match their checksum.
    pub(crate) fn verified_aborted(
        &self,
        storage: &dyn Storage,
    ) -> io::Result<Option<Vec<AbortedTxn>>> {
        self.aborted.close_file();
        let found = self
            .aborted
            .read_checksum(storage, &self.path(".txnindex"))?;
        let is_incomplete = self.state().damaged_indexes.aborted;
        match found.is_some() && found == self.aborted.checksum() && !is_incomplete {
            true => self.aborted(storage).map(Some),
            false => Ok(None),
        }
    }

    /// Checks the transaction index of a segment that is being opened and ends at `end`. Returns whether it can be used.
    pub(crate) fn adopt_aborted(
        &mut self,
        storage: &dyn Storage,
        summary: Option<&Summary>,
        end: Offset,
    ) -> io::Result<bool> {
        let path = self.path(".txnindex");
        let found = self.aborted.read_checksum(storage, &path)?;
        let is_sound = found.is_some()
            && match summary {
                Some(summary) => summary.aborted == found,
                // If the other indexes are missing, the transaction index may have been lost too.
                None if self.lacks_indexes && self.size > 0 => false,
                None => match self
                    .aborted
                    .sanity_check(storage, &path, self.base_offset, end)
                {
                    Err(error) if is_damage(&error) => false,
                    checked => checked.map(|()| true)?,
                },
            };
        self.aborted.set_checksum(found.filter(|_| is_sound));
        Ok(is_sound)
    }

    /// Makes `read_committed` readers get an error until a repair has rebuilt the transaction index.
    pub(crate) fn mark_aborted_incomplete(&mut self) {
        self.aborted.set_checksum(None);
        self.state().damaged_indexes.aborted = true;
    }

    /// Removes the batches that end at or after `offset`, and returns the new log end. A damaged range at that offset is removed entirely. The
    /// file must be synced before the next append, so that no old batch follows a new one after a crash.
    pub fn truncate(
        &mut self,
        storage: &dyn Storage,
        epochs: &LeaderEpochCache,
        offset: Offset,
        index_interval: u32,
    ) -> io::Result<Offset> {
        let Some(step) = self.walk(storage, epochs, &mut (offset..Offset(i64::MAX)))? else {
            return Ok(offset);
        };
        let mut blocks = self.state().blocks.clone();
        let index = blocks.index_of(offset);
        let start = blocks.start_of(index);
        blocks.truncate(index);
        let mut end = start.offset.min(offset);
        if let WalkStep::Batches(batches) = step {
            for FoundBatch { header, .. } in batches
                .iter()
                .filter(|batch| batch.position >= start.position)
            {
                if header.last_offset() >= offset {
                    // In a gap that compaction has left, the next batch begins beyond the offset.
                    end = header.base_offset.min(offset);
                    break;
                }
                blocks.append(header);
            }
        }
        let is_aborted_sound = self.verified_aborted(storage)?.is_some();
        self.file(storage)?
            .truncate(u64::from(blocks.end().position))?;
        self.size = blocks.end().position;
        {
            let mut state = self.state();
            state.blocks = blocks;
            state.on_files_changed();
        }
        if self.size == 0 {
            (self.first_timestamp, self.first_age_check) = (None, None);
        }

        let path = self.path(".txnindex");
        match is_aborted_sound {
            true => self.aborted.truncate(storage, &path, end)?,
            false => self.mark_aborted_incomplete(),
        }
        if !self.truncate_indexes(storage, end)? {
            self.largest = None;
            self.rebuild_indexes(storage, epochs, index_interval)?;
        }
        self.set_bytes_since_resume_point(self.size);
        let indexed = self
            .indexes
            .as_ref()
            .and_then(|indexes| indexes.times.last());
        self.recount_largest(storage, self.largest_of(indexed))?;
        Ok(end)
    }

    /// Returns false if the indexes are damaged.
    fn truncate_indexes(&mut self, storage: &dyn Storage, end: Offset) -> io::Result<bool> {
        let (relative, offsets, times) = (
            self.relative(end),
            self.path(".index"),
            self.path(".timeindex"),
        );
        let Some(indexes) = &mut self.indexes else {
            return Ok(true);
        };
        indexes.bytes_since_entry = 0;
        Ok(indexes
            .offsets
            .truncate(&|| open_existing(storage, &offsets), relative)?
            && indexes
                .times
                .truncate(&|| open_existing(storage, &times), relative)?)
    }

    /// Drops the bytes after the last block, which come from a write that a crash interrupted.
    pub(crate) fn truncate_to_blocks(&mut self, storage: &dyn Storage) -> io::Result<()> {
        let size = self.state().blocks.end().position;
        let file = self.file(storage)?;
        file.truncate(u64::from(size))?;
        self.size = size;
        file.sync_data()
    }
}
