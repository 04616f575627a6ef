//! When and how a log writes its manifest.
//!
//! Additions may be written late: by a log's first flush, by the flush that follows a roll, by the scrubber and at a clean shutdown. Removals are
//! written in advance, before the log truncates, deletes or replaces anything that the manifest lists. A log gets a manifest file before its second
//! segment, so recovery can distinguish a lost manifest from one that was not written yet.
//!
//! An update is written to `NEXT_MANIFEST` and renamed. A clean shutdown skips the rename, so a valid `NEXT_MANIFEST` is always the newer file.
//! After a roll, a long manifest is extended instead of rewritten: see `manifest_additions`.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::manifest::{Manifest, Replacement, SegmentEntry};
use super::manifest_additions::{ADDITIONS, Additions};
use crate::directory::checkpoint::{SmallFile, read_small_file};
use crate::partition::partition_log::{PartitionLog, remove_files};
use dohle_base::disk::log_dir_storage::{is_disk_full, is_process_limit};
use dohle_base::disk::storage::{File, OpenMode, Storage};
use dohle_base::types::Offset;

pub(crate) const MANIFEST: &str = "segments.manifest";
pub(crate) const NEXT_MANIFEST: &str = "segments.manifest.next";

pub(crate) fn has_manifest_file(storage: &dyn Storage, dir: &Path) -> bool {
    [MANIFEST, NEXT_MANIFEST]
        .iter()
        .any(|name| storage.exists(&dir.join(name)))
}

/// The manifest in a partition directory, if there is a valid one.
pub(crate) fn read_manifest(
    storage: &dyn Storage,
    dir: &Path,
    warns: bool,
) -> io::Result<Option<Manifest>> {
    for name in [NEXT_MANIFEST, MANIFEST] {
        let path = dir.join(name);
        let manifest = match read_small_file(storage, &path)? {
            SmallFile::Missing => continue,
            SmallFile::Unreadable => None,
            // The file was created, but not written or not synced.
            SmallFile::Bytes(bytes) if bytes.iter().all(|byte| *byte == 0) => continue,
            SmallFile::Bytes(bytes) => Manifest::decode(&bytes)
                .map(|manifest| Additions::to(&bytes).apply(storage, dir, manifest))
                .transpose()?,
        };
        if manifest.is_some() {
            return Ok(manifest);
        }
        if warns {
            dohle_base::warn!(file = %path.display(), "ignoring damaged segment manifest; it will be rebuilt");
        }
    }
    Ok(None)
}

#[derive(Debug, Default)]
struct Progress {
    /// Updates up to this number have been written or canceled.
    settled: u64,
    /// The newest update that is on disk.
    written: u64,
    has_failed: bool,
    /// Set if the last settled update is on disk and can be extended.
    additions: Option<Additions>,
}

#[derive(Debug, Default)]
pub(crate) struct ManifestFile {
    progress: Arc<Mutex<Progress>>,
    last_update: u64,
    /// The manifest files may list offsets up to this one. `None` if there are no manifest files.
    listed_until: Option<Offset>,
    /// The announced replacement, and the number of the first update that has it.
    replacement: Option<(Replacement, u64)>,
    pub is_stale: bool,
    /// The manifest lacks segments at its end. Unlike `is_stale`, this needs no rewrite.
    pub has_rolled: bool,
    /// The base offset of the last segment in the last update.
    last_listed: Option<Offset>,
    /// The log start offset in the last update, or at startup.
    pub listed_start: Offset,
}

/// Creates an empty next version, unless a manifest exists. Returns whether it did.
pub(crate) fn create_empty_manifest(storage: &dyn Storage, dir: &Path) -> io::Result<bool> {
    if storage.exists(&dir.join(MANIFEST)) {
        return Ok(false);
    }
    storage.open(&dir.join(NEXT_MANIFEST), OpenMode::Create)?;
    Ok(true)
}

impl ManifestFile {
    pub(crate) fn on_created_empty(&mut self) {
        self.listed_until.get_or_insert(Offset::ZERO);
    }

    /// For a log whose directory has manifest files, valid or not.
    pub fn found(listed_until: Offset) -> Self {
        Self {
            listed_until: Some(listed_until),
            ..Self::default()
        }
    }

    /// Cancels the updates in progress, because the log has moved or another log is taking its name.
    pub(crate) fn cancel_updates(&mut self) {
        let mut progress = self.progress.lock();
        self.is_stale |= progress.settled < self.last_update;
        progress.settled = self.last_update;
        progress.additions = None;
    }

    /// The base offset of the segment with which an addition must begin. `None` if the manifest must be rewritten.
    fn extendable_from(&self) -> Option<Offset> {
        let progress = self.progress.try_lock()?;
        let is_current =
            progress.settled == self.last_update && !self.is_stale && self.replacement.is_none();
        self.last_listed.filter(|_| {
            is_current
                && progress
                    .additions
                    .is_some_and(|additions| additions.has_room())
        })
    }

    pub(crate) fn forget_replacement(&mut self) {
        self.is_stale |= self.replacement.take().is_some();
    }
}

/// A new manifest, to be written without the partition's lock.
#[derive(Debug)]
#[must_use]
pub struct ManifestUpdate {
    storage: Arc<dyn Storage>,
    dir: Arc<Path>,
    bytes: Vec<u8>,
    number: u64,
    /// A log's first manifest is neither synced nor renamed, because thousands of logs may have their first flush at the same time.
    is_first: bool,
    /// `bytes` lists only the last segments.
    is_addition: bool,
    progress: Arc<Mutex<Progress>>,
}

impl ManifestUpdate {
    /// Blocks on disk I/O. A full disk or a deleted directory is not an error, and the log retries later.
    pub fn run(&self) -> io::Result<()> {
        match self.write() {
            Err(error) if can_wait(&error) || error.kind() == io::ErrorKind::NotFound => Ok(()),
            written => written,
        }
    }

    /// Whether this update or a later one is durable.
    pub(crate) fn is_written(&self) -> bool {
        self.progress.lock().written >= self.number
    }

    fn write(&self) -> io::Result<()> {
        let mut progress = self.progress.lock();
        if progress.settled >= self.number {
            return Ok(());
        }
        (progress.settled, progress.has_failed) = (self.number, true);
        let (storage, dir, additions) = (&*self.storage, &self.dir, progress.additions.take());
        if self.is_addition {
            let additions = additions
                .filter(|_| storage.exists(&dir.join(MANIFEST)))
                .ok_or(io::ErrorKind::NotFound)?;
            progress.additions = Some(additions.append(storage, dir, &self.bytes)?);
            (progress.written, progress.has_failed) = (self.number, false);
            return Ok(());
        }
        let file = self.write_next()?;
        if self.is_first {
            progress.has_failed = false;
            return Ok(());
        }
        file.sync_data()?;

        storage.rename(&dir.join(NEXT_MANIFEST), &dir.join(MANIFEST))?;
        // After a truncation, the new manifest can be identical to the one that the additions extend.
        remove_files(storage, &[dir.join(ADDITIONS)])?;
        storage.sync_dir(dir)?;
        progress.additions = Some(Additions::to(&self.bytes));
        (progress.written, progress.has_failed) = (self.number, false);
        Ok(())
    }

    fn write_next(&self) -> io::Result<Arc<dyn File>> {
        let path = self.dir.join(NEXT_MANIFEST);
        let file = self.storage.open(&path, OpenMode::Create)?;
        file.write_at(&mut [IoSlice::new(&self.bytes)], 0)?;
        if file.len()? > self.bytes.len() as u64 {
            file.truncate(self.bytes.len() as u64)?;
        }
        Ok(file)
    }
}

fn can_wait(error: &io::Error) -> bool {
    is_disk_full(error) || is_process_limit(error)
}

impl PartitionLog {
    /// Builds the manifest of everything below `durable`, from segment index `first` on. `is_closing` means that the active segment is complete too.
    fn build_manifest(&self, first: usize, durable: Offset, is_closing: bool) -> Manifest {
        let mut segments = Vec::new();
        for (at, segment) in self.segments.iter().enumerate().skip(first) {
            let end = self.end_of(at);
            let is_closed = at + 1 < self.segments.len() || is_closing;
            let mut entry = segment.manifest_entry();
            if !is_closed || end > durable {
                entry.summary = None;
                entry.blocks.truncate(entry.blocks.index_of(durable));
            }
            self.omit_unconfirmed_index(&mut entry, end);
            if !entry.blocks.list().is_empty() {
                segments.push(entry);
            }
        }
        let mut manifest = Manifest {
            owner: self.metadata(),
            log_start: self.storable_log_start(durable),
            epochs: self.epochs.entries().to_vec(),
            segments,
            replacement: (self.manifest.replacement.clone()).map(|(mut new, _)| {
                self.omit_unconfirmed_index(&mut new.segment, new.replaces_until);
                new
            }),
        };
        let end = manifest.end();
        manifest.epochs.retain(|(_, start)| *start < end);
        manifest
    }

    /// Makes the next startup rebuild the transaction index of a segment that ends at `end`, if `restore_producers` has yet to do so.
    fn omit_unconfirmed_index(&self, entry: &mut SegmentEntry, end: Offset) {
        if let Some(summary) = &mut entry.summary
            && self.producers_unknown_from.is_some_and(|from| from < end)
        {
            summary.aborted = None;
        }
    }

    pub(crate) fn prepare_manifest(&mut self, durable: Offset, is_closing: bool) -> ManifestUpdate {
        self.prepare_update(&self.build_manifest(0, durable, is_closing), durable)
    }

    /// The update that must be on disk before the first `count` segments are deleted.
    pub(crate) fn manifest_without_first(&mut self, count: usize) -> ManifestUpdate {
        self.prepare_update(
            &self.build_manifest(count, self.flushed, false),
            self.flushed,
        )
    }

    fn prepare_addition(&mut self, durable: Offset) -> Option<ManifestUpdate> {
        let from = self.manifest.extendable_from()?;
        let first = self
            .segments
            .binary_search_by_key(&from, |segment| segment.base_offset())
            .ok()?;
        let addition = self.build_manifest(first, durable, false);
        (addition.segments.first()?.base_offset() == from).then(|| ManifestUpdate {
            is_addition: true,
            ..self.prepare_update(&addition, durable)
        })
    }

    fn prepare_update(&mut self, manifest: &Manifest, durable: Offset) -> ManifestUpdate {
        let lacks_segment = self.has_closed_segment_above(durable);
        let file = &mut self.manifest;
        file.last_update += 1;
        (file.is_stale, file.has_rolled) = (false, lacks_segment);
        file.last_listed = manifest.segments.last().map(SegmentEntry::base_offset);
        file.listed_start = manifest.log_start;
        self.closed_at = None;
        file.listed_until = file
            .listed_until
            .max(Some(manifest.end().max(manifest.log_start)));
        ManifestUpdate {
            storage: Arc::clone(&self.storage),
            dir: Arc::clone(&self.dir),
            bytes: manifest.encode(),
            number: file.last_update,
            is_first: false,
            is_addition: false,
            progress: Arc::clone(&file.progress),
        }
    }

    fn has_closed_segment_above(&self, offset: Offset) -> bool {
        let active = self.segments.last().filter(|_| self.segments.len() > 1);
        active.is_some_and(|active| active.base_offset() > offset)
    }

    pub(crate) fn is_manifest_stale(&self) -> bool {
        // A busy lock means that an update is being written.
        let progress = self.manifest.progress.try_lock();
        let is_unwritten = progress.is_some_and(|progress| {
            progress.has_failed || progress.settled < self.manifest.last_update
        });
        self.manifest.is_stale
            || self.manifest.has_rolled
            || is_unwritten
            || self
                .segments
                .iter()
                .any(|segment| segment.state().is_changed)
    }

    /// The update that the manifest needs, if any. After a roll, the update is left to the flush that makes the closed segment durable.
    pub fn manifest_update(&mut self) -> Option<ManifestUpdate> {
        let is_due = self.is_made()
            && !self.has_closed_segment_above(self.flushed)
            && self.is_manifest_stale();
        is_due.then(|| self.prepare_manifest(self.flushed, false))
    }

    /// Makes the next `manifest_update` store the log start offset, if it has moved. Returns whether it has.
    pub fn require_start_in_manifest(&mut self) -> bool {
        let has_moved = !self.is_tiered && self.manifest.listed_start < self.log_start;
        self.manifest.is_stale |= has_moved;
        has_moved
    }

    /// Makes the log start offset durable without a checkpoint, unless the name of the first segment implies it. Blocks on disk I/O.
    pub fn store_start_in_manifest(&mut self) -> io::Result<()> {
        match self.log_start > self.first_base_offset() {
            true => self.store_manifest(),
            false => Ok(()),
        }
    }

    pub(crate) fn store_manifest(&mut self) -> io::Result<()> {
        self.prepare_manifest(self.flushed, false).write()
    }

    /// The update for a flush up to `durable`.
    pub(crate) fn manifest_for_flush(&mut self, durable: Offset) -> Option<ManifestUpdate> {
        let has_rolled = self.segments.len() > 1;
        let is_due = match has_rolled {
            true => self.manifest.is_stale || self.manifest.has_rolled,
            false => self.manifest.listed_until.is_none() && durable > self.log_start,
        };
        if is_due
            && has_rolled
            && let Some(addition) = self.prepare_addition(durable)
        {
            return Some(addition);
        }
        is_due.then(|| ManifestUpdate {
            is_first: !has_rolled,
            ..self.prepare_manifest(durable, false)
        })
    }

    /// For a clean shutdown. The caller syncs the file and the directory.
    pub(crate) fn write_closing_manifest(&mut self) -> io::Result<()> {
        let update = self.prepare_manifest(self.log_end, true);
        self.manifest.cancel_updates();
        let file = update.write_next()?;
        self.manifest.is_stale = false;
        self.unsynced.push(file);
        Ok(())
    }

    /// Writes the manifest of everything below `until` now. On a full disk the manifest is deleted instead, so that retention can free space.
    pub(crate) fn retract_manifest(&mut self, until: Offset) -> io::Result<()> {
        if self.manifest.listed_until.is_none() {
            self.manifest.is_stale = true;
            return Ok(());
        }
        let log_start = self.log_start;
        self.log_start = log_start.min(until);
        self.manifest.listed_until = None;
        let update = self.prepare_manifest(until.min(self.flushed), false);
        self.log_start = log_start;
        match update.write() {
            Err(error) if can_wait(&error) => self
                .remove_manifest()
                .and_then(|()| self.storage.sync_dir(&self.dir)),
            written => written,
        }
    }

    /// Call before retention deletes segments, so that the next startup does not consider them lost.
    pub(crate) fn record_log_start(&mut self) -> io::Result<()> {
        self.manifest.listed_until.get_or_insert(Offset::ZERO);
        self.retract_manifest(self.log_end)
    }

    /// Call before the log is truncated to `offset`.
    pub(crate) fn retract_manifest_for_truncation(&mut self, offset: Offset) -> io::Result<()> {
        // The manifest may list a closed segment only as a replacement, which startup recognizes by its size. Appends would change that size.
        if self.has_closed_segment_above(offset.plus(-1)) {
            self.manifest.listed_until = self
                .manifest
                .listed_until
                .map(|listed| listed.max(offset.plus(1)));
        }
        self.retract_manifest_from(offset)
    }

    /// Rewrites the manifest if it lists `offset`.
    pub(crate) fn retract_manifest_from(&mut self, offset: Offset) -> io::Result<()> {
        if self
            .manifest
            .listed_until
            .is_some_and(|listed| listed > offset)
        {
            self.manifest.forget_replacement();
            self.retract_manifest(offset)?;
            self.manifest.is_stale = true;
        }
        Ok(())
    }

    /// Deletes the manifest files, without syncing the directory.
    pub(crate) fn remove_manifest(&mut self) -> io::Result<()> {
        self.manifest.cancel_updates();
        self.manifest.forget_replacement();
        if self.manifest.listed_until.is_some() {
            let paths = [ADDITIONS, MANIFEST, NEXT_MANIFEST].map(|name| self.dir.join(name));
            remove_files(&*self.storage, &paths)?;
            (self.manifest.listed_until, self.manifest.is_stale) = (None, true);
        }
        Ok(())
    }

    /// Adds a segment that is about to be swapped in. If the caller runs the returned update, `require_replacement` does not have to write while the
    /// log is detached.
    pub(crate) fn announce_replacement(
        &mut self,
        segment: SegmentEntry,
        replaces_until: Offset,
    ) -> ManifestUpdate {
        let replacement = Replacement {
            segment,
            replaces_until,
        };
        self.manifest.replacement = Some((replacement, self.manifest.last_update + 1));
        self.prepare_manifest(self.flushed, false)
    }

    /// Returns once the manifest on disk accepts both the old segments and their replacement.
    pub(crate) fn require_replacement(
        &mut self,
        segment: SegmentEntry,
        replaces_until: Offset,
    ) -> io::Result<()> {
        let written = self.manifest.progress.lock().written;
        let announced = self.manifest.replacement.as_ref();
        if announced.is_some_and(|(replacement, update)| {
            replacement.segment == segment && *update <= written
        }) {
            return Ok(());
        }
        drop(self.announce_replacement(segment, replaces_until));
        self.retract_manifest(self.log_end)
    }
}
