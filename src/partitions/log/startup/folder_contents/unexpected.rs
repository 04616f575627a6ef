//! Handles segment files that have the wrong name, that should not exist, or that are missing when there is no manifest to prove it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::FolderContents;
use crate::integrity::blocks::{Block, BlockState, Point};
use crate::integrity::manifest::{Manifest, SegmentEntry};
use crate::partition::partition_log::remove_files;
use crate::segment::log_segment::{LogSegment, file_name};
use crate::startup::recovery::OpenLog;
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::disk::storage::{DirEntry, Storage};
use dohle_base::types::Offset;

/// The offsets in the names of the files that end in `suffix`.
fn offsets_in_names(entries: &[DirEntry], suffix: &str) -> BTreeSet<Offset> {
    let stems = entries
        .iter()
        .filter_map(|entry| entry.name.strip_suffix(suffix));
    stems
        .filter_map(|stem| stem.parse().ok().map(Offset))
        .collect_set()
}

fn offsets_of(entry: &SegmentEntry) -> std::ops::Range<Offset> {
    entry.base_offset()..entry.blocks.end().offset
}

fn is_listed(manifest: &Manifest, segment: &LogSegment) -> bool {
    let found = manifest
        .segments
        .binary_search_by_key(&segment.base_offset(), SegmentEntry::base_offset);
    found.is_ok()
}

impl FolderContents<'_> {
    /// Marks offsets as possibly lost if the other files suggest that they existed, but neither a segment nor the manifest accounts for them.
    pub(super) fn add_unlisted_losses(
        &mut self,
        dir: &Arc<Path>,
        entries: &[DirEntry],
        open: &OpenLog,
    ) {
        if self.manifest.is_none() && open.clean {
            self.add_indexed_segments(dir, entries, Offset(i64::MAX));
        } else if self.manifest.is_none()
            && self.is_dense
            && offsets_in_names(entries, ".log.deleted").is_empty()
        {
            self.add_indexed_segments(dir, entries, open.recovery_point);
        }
        let listed_end = self.manifest.as_ref().map_or(Offset::ZERO, Manifest::end);
        if listed_end == Offset::ZERO {
            self.add_lost_beginning(dir, entries, open);
        }
        let (mut next, durable_end) = (None, self.durable_end);
        for segment in self.segments.iter_mut().rev() {
            segment.state().is_dense = self.is_dense;
            // Above the recovery point, an empty segment is an unfinished write.
            let is_durable = |end: &Offset| open.clean || *end <= durable_end;
            let end = next.replace(segment.base_offset()).filter(is_durable);
            // An empty segment with a nonempty index has lost data. The cleaner may empty a segment, but it then empties the index too.
            let is_indexed = || {
                let name = file_name(segment.base_offset(), ".index");
                entries
                    .iter()
                    .any(|entry| entry.name == name && entry.len > 0)
            };
            if let Some(end) =
                end.filter(|end| segment.size() == 0 && *end > listed_end.max(self.log_start))
                && (self.is_dense || is_indexed())
            {
                segment.suspect_gap_until(end);
            }
        }
    }

    /// An offset index without its segment proves a loss, unless a crash has interrupted a deletion, or the segment was not yet `durable`.
    fn add_indexed_segments(&mut self, dir: &Arc<Path>, entries: &[DirEntry], durable: Offset) {
        for base in offsets_in_names(entries, ".index").into_iter().rev() {
            let Err(at) = self.index_of(base) else {
                continue;
            };
            let next = self.segments.get(at).map(LogSegment::base_offset);
            if let Some(offset) = next.filter(|next| *next > self.log_start && *next <= durable) {
                let mut segment = LogSegment::new(Arc::clone(dir), base, 0);
                let (end, state) = (
                    Point {
                        position: 0,
                        offset,
                    },
                    BlockState::Damaged(None),
                );
                segment.record_block(Block { end, state });
                self.segments.insert(at, segment);
            }
        }
    }

    /// Adds a suspected gap if the first segment begins after the first leader epoch, which begins at the log start.
    ///
    /// The earlier segments are lost, or retention deleted them just before a crash. The log start offset stays unchanged until the other replicas have
    /// responded.
    fn add_lost_beginning(&mut self, dir: &Arc<Path>, entries: &[DirEntry], open: &OpenLog) {
        let Some(mut end) = self.segments.first().map(LogSegment::base_offset) else {
            return;
        };
        let start = match self.checkpointed_epochs.first() {
            Some((_, first_epoch)) => self.log_start.max(*first_epoch),
            // A log that was flushed has leader epochs, so the epoch file was lost too.
            None if open.recovery_point > end => self.log_start,
            None => return,
        };
        // Renamed files without a new index mean that retention deleted the segment. The cleaner and a repair leave renamed files too, but they also
        // write a new index.
        let exists = |suffix| {
            offsets_in_names(entries, suffix)
                .first()
                .is_some_and(|base| *base <= start)
        };
        let was_deleted = self.is_dense
            && exists(".log.deleted")
            && exists(".index.deleted")
            && !exists(".index");
        if was_deleted || self.segments.iter().all(|segment| segment.size() == 0) {
            return;
        }
        // Add one segment for each index or snapshot file that remains, because the relative offsets of a single segment might not span the whole gap.
        let mut bases = offsets_in_names(entries, ".index");
        bases.extend(offsets_in_names(entries, ".snapshot"));
        while start < end {
            let base = bases.range(..end).next_back().copied().unwrap_or(start);
            let mut segment = LogSegment::new(Arc::clone(dir), base, 0);
            segment.suspect_gap_until(end);
            self.segments.insert(0, segment);
            (end, self.log_start) = (base, start);
        }
    }

    /// If a file has the size and the first offset of a missing segment, renames it to that segment's name. Its blocks are verified like any others.
    pub(super) fn restore_names(
        &mut self,
        storage: &dyn Storage,
        dir: &Arc<Path>,
        manifest: &Manifest,
    ) -> io::Result<()> {
        for entry in &manifest.segments {
            if self.index_of(entry.base_offset()).is_ok() {
                continue;
            }
            let is_candidate = |segment: &&mut LogSegment| {
                segment.size() == entry.size() && !is_listed(manifest, segment)
            };
            for segment in self.segments.iter_mut().filter(is_candidate) {
                let first = match segment.scan(storage, 0)?.next().transpose() {
                    Err(error) if is_damage(&error) => None,
                    first => first?,
                };
                if first.is_some_and(|batch| offsets_of(entry).contains(&batch.header.base_offset))
                {
                    let restored =
                        LogSegment::new(Arc::clone(dir), entry.base_offset(), entry.size());
                    let (from, to) = (segment.path(".log"), restored.path(".log"));
                    dohle_base::warn!(file = %from.display(), to = %to.display(), "segment has the wrong name; renaming it");
                    storage.rename(&from, &to)?;
                    storage.sync_dir(dir)?;
                    *segment = restored;
                    break;
                }
            }
            self.segments.cold_sort_by_key(LogSegment::base_offset);
        }
        Ok(())
    }

    /// Deletes empty segment files whose base offset lies inside a segment that the manifest lists. They would hide the rest of that segment.
    pub(super) fn remove_empty_within(
        &mut self,
        storage: &dyn Storage,
        manifest: &Manifest,
    ) -> io::Result<()> {
        let is_foreign = |segment: &mut LogSegment| {
            let covers = |entry: &SegmentEntry| offsets_of(entry).contains(&segment.base_offset());
            segment.size() == 0
                && !is_listed(manifest, segment)
                && manifest.segments.iter().any(covers)
        };
        let foreign: Vec<LogSegment> = self.segments.extract_if(.., is_foreign).collect();
        foreign
            .iter()
            .try_for_each(|segment| remove_foreign(storage, segment))
    }

    /// Deletes empty segment files whose base offset lies beyond the end of a cleanly closed log. They would move the log end.
    pub(super) fn remove_empty_beyond(
        &mut self,
        storage: &dyn Storage,
        recovery_point: Offset,
    ) -> io::Result<()> {
        let listed_end = self.manifest.as_ref().map_or(Offset::ZERO, Manifest::end);
        let end = recovery_point.max(listed_end).max(self.log_start);
        while let [.., _, last] = self.segments.as_slice()
            && recovery_point > Offset::ZERO
            && last.size() == 0
            && last.base_offset() > end
        {
            remove_foreign(storage, last)?;
            self.segments.pop();
        }
        Ok(())
    }
}

fn remove_foreign(storage: &dyn Storage, segment: &LogSegment) -> io::Result<()> {
    dohle_base::warn!(file = %segment.path(".log").display(), "deleting an empty segment that does not belong to the log");
    remove_files(storage, &segment.files())
}
