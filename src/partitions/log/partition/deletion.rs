//! Deletes a log's oldest segments in short steps, so that producers never wait for more than a few renames.
//!
//! 1. The log start offset moves past the segments. They remain in the log, as after DeleteRecords.
//! 2. While appends continue, the directory is synced and the manifest records the new log start offset.
//! 3. A few segments at a time leave the log, and their files are renamed. Reads and flushes continue.
//! 4. The directory is synced again, and the transaction indexes are renamed. A segment that reappeared after a crash without its transaction index
//!    would expose aborted records.
//!
//! The log is valid after every step. A truncation, a move or a compaction in between ends the deletion, and the next one deletes the rest.
//! A deletion also ends at a segment that cannot be removed. Continuing would leave a gap, which recovery could take for the end of the log.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::appender::Appender;
use super::partition_log::{PartitionLog, remove_files};
use super::retention::{DELETED, FilesToDelete};
use crate::directory::replica_store::unless_full;
use crate::integrity::{DamagedRange, ManifestUpdate};
use crate::producers::earlier_batches::EARLIER_BATCHES;
use crate::producers::producer_recovery::sync_snapshot;
use crate::segment::log_segment::{LogSegment, file_name};
use dohle_base::disk::is_disk_full;
use dohle_base::disk::storage::Storage;
use dohle_base::types::{Offset, TimestampMs};

const SEGMENTS_PER_STEP: usize = if cfg!(test) { 2 } else { 8 };
const TRANSACTION_INDEX: &str = ".txnindex";

#[derive(Debug)]
enum Phase {
    WriteManifest(ManifestUpdate),
    /// The manifest could not be written, for example because the disk is full.
    RetractManifest,
    RenameSegments,
    SyncRenames,
    RenameTransactionIndexes,
}

/// A deletion in progress. Call `sync` and `Appender::continue_deletion` in turn, and then `into_files`.
#[derive(Debug)]
#[must_use]
pub struct Deletion {
    storage: Arc<dyn Storage>,
    dir: Arc<Path>,
    is_stale: Arc<AtomicBool>,
    until: Offset,
    /// The producer snapshot at `until` may not be durable yet, and will be the only source of the producer state.
    syncs_snapshot: bool,
    phase: Phase,
    /// The deleted segments whose transaction indexes are not renamed yet.
    with_aborts: Vec<Offset>,
    files: FilesToDelete,
}

impl Deletion {
    /// Does the disk I/O that needs no lock.
    pub fn sync(&mut self) -> io::Result<()> {
        match self.try_sync() {
            // The partition was deleted meanwhile.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && self.is_stale.load(Ordering::Acquire) =>
            {
                Ok(())
            }
            synced => synced,
        }
    }

    fn try_sync(&mut self) -> io::Result<()> {
        match &self.phase {
            Phase::WriteManifest(update) => {
                if self.syncs_snapshot {
                    sync_snapshot(&*self.storage, &self.dir, self.until)?;
                }
                // A new segment's directory entry must be durable before the old ones are removed.
                self.storage.sync_dir(&self.dir)?;
                update.run()?;
                self.phase = match update.is_written() {
                    true => Phase::RenameSegments,
                    false => Phase::RetractManifest,
                };
            }
            Phase::SyncRenames => {
                self.storage.sync_dir(&self.dir)?;
                self.phase = Phase::RenameTransactionIndexes;
            }
            Phase::RetractManifest | Phase::RenameSegments | Phase::RenameTransactionIndexes => {}
        }
        Ok(())
    }

    /// The files that have been renamed.
    pub fn into_files(self) -> FilesToDelete {
        self.files
    }

    /// Leaves the segments whose `.log` file still exists in `segments`.
    fn rename_all(&mut self, segments: &mut VecDeque<LogSegment>) -> io::Result<()> {
        while let Some(segment) = segments.front() {
            let (base_offset, has_aborted) = (segment.base_offset(), segment.has_aborted());
            self.rename(base_offset, ".log")?;
            segments.pop_front();
            for suffix in [".index", ".timeindex", ".snapshot"] {
                self.rename(base_offset, suffix)?;
            }
            // Deleted at once, because the file has no name for a delayed deletion.
            let earlier = file_name(base_offset, EARLIER_BATCHES);
            remove_files(&*self.storage, &[self.dir.join(earlier)])?;
            match has_aborted {
                true => self.with_aborts.push(base_offset),
                false => self.rename(base_offset, TRANSACTION_INDEX)?,
            }
        }
        Ok(())
    }

    fn rename(&mut self, base_offset: Offset, suffix: &str) -> io::Result<()> {
        let name = file_name(base_offset, suffix);
        let (from, to) = (self.dir.join(&name), self.dir.join(name + DELETED));
        match self.storage.rename(&from, &to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            // The new name needs space. Reads in progress keep their open file.
            Err(error) if is_disk_full(&error) => remove_files(&*self.storage, &[from]),
            Err(error) => Err(io::Error::new(
                error.kind(),
                format!("cannot rename {}: {error}", from.display()),
            )),
            Ok(()) => {
                self.files.paths.push(to);
                Ok(())
            }
        }
    }
}

impl PartitionLog {
    /// Starts to delete the segments that `retention.ms`, `retention.bytes` or the log start have expired. Records at or above `bound`, the high
    /// watermark, are kept. Without `applies_retention`, only segments below the log start offset are deleted.
    pub fn begin_deletion(
        &mut self,
        bound: Offset,
        now: TimestampMs,
        applies_retention: bool,
    ) -> io::Result<Option<Deletion>> {
        let count = self.select_for_deletion(bound, now, applies_retention)?;
        let Some(until) = count.checked_sub(1).map(|last| self.end_of(last)) else {
            return Ok(None);
        };
        if self.is_tiered {
            self.adopt_expiry(self.expiry_marker());
            self.sync_before_deletion(count)?;
            if until > self.flushed {
                self.storage.sync_dir(&self.dir)?;
                self.synced_start = until;
            }
        }
        self.delete_records_before(until)?;
        self.before_deleting_damage(count)?;
        Ok(Some(Deletion {
            storage: Arc::clone(&self.storage),
            dir: Arc::clone(&self.dir),
            is_stale: self.flushes.stale_flag(),
            until,
            syncs_snapshot: !self.is_tiered && until >= self.flushed && !self.producers.is_empty(),
            phase: Phase::WriteManifest(self.manifest_without_first(count)),
            with_aborts: Vec::new(),
            files: FilesToDelete {
                paths: Vec::new(),
                remove_at: TimestampMs(now.0.saturating_add(self.config.file_delete_delay_ms)),
            },
        }))
    }

    /// Does nothing unless one of the first `count` segments is damaged.
    fn before_deleting_damage(&mut self, count: usize) -> io::Result<()> {
        let deleted = self.segments.iter().take(count);
        let ranges: Vec<_> = deleted.flat_map(LogSegment::damaged_ranges).collect();
        if !ranges.is_empty() {
            self.resume_cleaning();
        }
        // Unless a replay has crossed the damage, the producer state has seen those batches.
        let from = self.producers_unknown_from;
        let is_crossed = |range: &&DamagedRange| {
            range.has_records() && from.is_some_and(|from| from < range.end)
        };
        let Some(last) = ranges.iter().rfind(is_crossed) else {
            return Ok(());
        };
        let expired = self.expire_before_loss(last.end.min(self.log_start));
        unless_full(
            expired,
            &self.dir,
            "cannot store the producer expiry marker",
        )
    }

    /// See `Appender::continue_deletion`.
    pub(crate) fn continue_deletion(&mut self, deletion: &mut Deletion) -> io::Result<bool> {
        Appender::new(self).continue_deletion(deletion)
    }

    /// Runs a whole deletion, for callers with exclusive access to the log.
    pub fn delete_segments(
        &mut self,
        bound: Offset,
        now: TimestampMs,
        applies_retention: bool,
    ) -> io::Result<Option<FilesToDelete>> {
        let Some(mut deletion) = self.begin_deletion(bound, now, applies_retention)? else {
            return Ok(None);
        };
        while self.continue_deletion(&mut deletion)? {
            deletion.sync()?;
        }
        Ok(Some(deletion.into_files()))
    }
}

impl Appender<'_> {
    /// Takes one step. Returns whether more remain.
    pub fn continue_deletion(&mut self, deletion: &mut Deletion) -> io::Result<bool> {
        if deletion.is_stale.load(Ordering::Acquire) || !Arc::ptr_eq(&self.dir, &deletion.dir) {
            // The manifest no longer lists the remaining segments.
            self.manifest.is_stale = true;
            return Ok(false);
        }
        match deletion.phase {
            Phase::WriteManifest(_) | Phase::SyncRenames => {}
            Phase::RetractManifest => {
                self.detached(PartitionLog::record_log_start)?;
                deletion.phase = Phase::RenameSegments;
            }
            Phase::RenameSegments => {
                if self.cleaning.is_running() || !self.rename_segments(deletion)? {
                    deletion.phase = Phase::SyncRenames;
                    return Ok(!deletion.with_aborts.is_empty());
                }
            }
            Phase::RenameTransactionIndexes => {
                let remaining = deletion.with_aborts.len().saturating_sub(SEGMENTS_PER_STEP);
                let mut step = deletion.with_aborts.split_off(remaining).into_iter();
                self.unlocked(|| {
                    step.try_for_each(|base| deletion.rename(base, TRANSACTION_INDEX))
                })?;
                return Ok(remaining > 0);
            }
        }
        Ok(true)
    }

    /// Returns false if no segment remained to be renamed.
    fn rename_segments(&mut self, deletion: &mut Deletion) -> io::Result<bool> {
        let successors = self.segments.iter().skip(1).take(SEGMENTS_PER_STEP);
        let count = successors
            .take_while(|next| next.base_offset() <= deletion.until)
            .count();
        if count == 0 {
            return Ok(false);
        }
        if self.is_tiered {
            self.detached(|log| log.replace_missing_snapshots(count))?;
        }
        // A flush must not reopen these segments meanwhile, because that would create their files again.
        let mut leaving: VecDeque<_> = self.segments.drain(..count).collect();
        let bytes = |segments: &VecDeque<LogSegment>| -> u64 {
            segments
                .iter()
                .map(|segment| u64::from(segment.size()))
                .sum()
        };
        self.retired_bytes -= bytes(&leaving);
        let renamed = self.unlocked(|| deletion.rename_all(&mut leaving));
        self.retired_bytes += bytes(&leaving);
        self.segments.splice(..0, leaving);
        let capacity = self.segments.len().next_power_of_two();
        self.segments.shrink_to(capacity);
        self.on_changed();
        renamed.map(|()| true)
    }
}
