//! Deletes segments that exceed the retention time or size, or that DeleteRecords has put below the log start offset.
//!
//! Whole segments are deleted, oldest first. The active segment is never deleted: it is rolled first. Files are renamed immediately and
//! removed after `file.delete.delay.ms`, when they are no longer being read.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::partition_log::{PartitionLog, remove_files};
use crate::segment::log_segment::{LogSegment, file_name};
use dohle_base::disk::log_dir_storage::is_disk_full;
use dohle_base::types::{Offset, TimestampMs};

#[doc(hidden)]
pub use self::FilesToDelete as DoomedFiles;

/// Renamed files that may be deleted after the deletion delay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilesToDelete {
    pub paths: Vec<PathBuf>,
    pub remove_at: TimestampMs,
}

pub(crate) const DELETED: &str = ".deleted";
/// All but the transaction index.
const DOOMED_FIRST: [&str; 4] = [".log", ".index", ".timeindex", ".snapshot"];

impl PartitionLog {
    /// Moves the log start up. The caller has bounded it by the high watermark.
    pub fn delete_records_before(&mut self, offset: Offset) -> io::Result<()> {
        if offset > self.log_start {
            self.log_start = offset.min(self.log_end);
            self.producers.decided_below(self.log_start);
            self.epochs_dirty |= self.epochs.truncate_from_start(self.log_start);
        }
        Ok(())
    }

    /// Renames what `retention.ms`, `retention.bytes` and the log start let go. `bound` is the high watermark:
    /// nothing at or above it goes.
    pub fn delete_old_segments(
        &mut self,
        bound: Offset,
        now: TimestampMs,
    ) -> io::Result<Option<FilesToDelete>> {
        self.delete_segments(bound, now, true)
    }

    /// Like `delete_old_segments`. Without `applies_retention`, only segments below the log start offset are deleted.
    #[doc(hidden)]
    pub fn delete_segments(
        &mut self,
        bound: Offset,
        now: TimestampMs,
        applies_retention: bool,
    ) -> io::Result<Option<FilesToDelete>> {
        // Nothing was ever in it, or what it holds is being replaced.
        if self.log_end == Offset::ZERO || self.cleaning.is_running() {
            return Ok(None);
        }
        let mut count = self.count_below_log_start(bound);
        if applies_retention && self.config.cleanup_policy.delete {
            count = count
                .max(self.count_expired(bound, now)?)
                .max(self.count_oversized(bound));
        }
        if count == 0 {
            return Ok(None);
        }
        if count == self.segments.len()
            && let Err(error) = self.roll()
        {
            if !is_disk_full(&error) {
                return Err(error);
            }
            // There is no room for a new segment before the older ones have made it.
            count -= 1;
        }
        if count == 0 {
            return Ok(None);
        }
        if self.is_tiered {
            self.sync_before_deletion(count)?;
        }
        // The new name must be there before the old ones go.
        self.storage.sync_dir(&self.dir)?;
        let mut paths = Vec::new();
        let gone: Vec<_> = self.segments.drain(..count).collect();
        self.retired_bytes -= gone
            .iter()
            .map(|segment| u64::from(segment.size()))
            .sum::<u64>();
        if let Some(first) = self.segments.first() {
            self.log_start = self.log_start.max(first.base_offset());
        }
        self.producers.decided_below(self.log_start);
        self.epochs_dirty |= self.epochs.truncate_from_start(self.log_start);
        self.record_log_start()?;
        for segment in &gone {
            paths.extend(self.rename_doomed(segment.base_offset(), &DOOMED_FIRST)?);
        }
        if gone.iter().any(LogSegment::has_aborted) {
            // A log that came back after a crash without it would show what was aborted.
            self.storage.sync_dir(&self.dir)?;
        }
        for segment in &gone {
            paths.extend(self.rename_doomed(segment.base_offset(), &[".txnindex"])?);
        }
        Ok(Some(FilesToDelete {
            paths,
            remove_at: TimestampMs(now.0.saturating_add(self.config.file_delete_delay_ms)),
        }))
    }

    /// The offset below which `retention.ms` and `retention.bytes` would delete this log's segments, each on its own.
    #[doc(hidden)]
    pub fn retention_offsets(
        &mut self,
        bound: Offset,
        now: TimestampMs,
    ) -> io::Result<(Offset, Offset)> {
        if !self.config.cleanup_policy.delete {
            return Ok((Offset::ZERO, Offset::ZERO));
        }
        let (expired, oversized) = (self.count_expired(bound, now)?, self.count_oversized(bound));
        let end = |count: usize| {
            count
                .checked_sub(1)
                .map_or(Offset::ZERO, |last| self.end_of(last))
        };
        Ok((end(expired), end(oversized)))
    }

    /// The largest timestamp of the segment at index `at`, or the time of its last write if that timestamp is missing or in the future.
    #[doc(hidden)]
    pub fn segment_write_time(&mut self, at: usize, now: TimestampMs) -> io::Result<TimestampMs> {
        let storage = &*self.storage;
        let Some(segment) = self.segments.get_mut(at).filter(|one| one.size() > 0) else {
            return Ok(TimestampMs::NONE);
        };
        let newest = segment.last_written(storage)?.unwrap_or(now);
        Ok(match newest > now {
            true => segment.file(storage)?.modified()?.unwrap_or(newest),
            false => newest,
        })
    }

    /// Gives back what `preallocate` has reserved, once it is turned off.
    pub fn release_unwanted_reserve(&mut self) -> io::Result<()> {
        if !self.config.preallocate && self.active()?.holds_reserve() {
            let storage = Arc::clone(&self.storage);
            self.active_mut()?.release_reserve(&*storage)?;
        }
        Ok(())
    }

    /// Ends the active segment when DeleteRecords has left nothing of it. Kafka keeps such a segment until it is
    /// full or old; on a full disk it is what takes the room.
    pub fn roll_if_all_deleted(&mut self) -> io::Result<()> {
        if self.log_start == self.log_end && self.active()?.size() > 0 {
            self.roll()?;
        }
        Ok(())
    }

    fn rename_doomed(&self, base_offset: Offset, suffixes: &[&str]) -> io::Result<Vec<PathBuf>> {
        let mut renamed = Vec::new();
        for suffix in suffixes {
            let name = file_name(base_offset, suffix);
            let from = self.dir.join(&name);
            let to = self.dir.join(name + DELETED);
            match self.storage.rename(&from, &to) {
                Ok(()) => renamed.push(to),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(renamed)
    }

    /// Where the segment after the one at `at` begins.
    pub fn end_of(&self, at: usize) -> Offset {
        self.segments
            .get(at + 1)
            .map_or(self.log_end, |next| next.base_offset())
    }

    fn count_below_log_start(&self, bound: Offset) -> usize {
        (0..self.segments.len().saturating_sub(1))
            .take_while(|at| self.end_of(*at) <= self.log_start && self.end_of(*at) <= bound)
            .count()
    }

    fn count_expired(&mut self, bound: Offset, now: TimestampMs) -> io::Result<usize> {
        let retention_ms = self.config.retention_ms;
        if retention_ms < 0 {
            return Ok(0);
        }
        let storage = Arc::clone(&self.storage);
        let (mut count, mut expired_count) = (0, 0);
        let last = self.segments.len().saturating_sub(1);
        while let Some(end) = (count < self.segments.len()).then(|| self.end_of(count)) {
            let Some(segment) = self.segments.get_mut(count) else {
                break;
            };
            let empty = segment.size() == 0;
            if end > bound || (empty && count == last) {
                break;
            }
            let written = if empty {
                None
            } else {
                segment.last_written(&*storage)?
            };
            let expired = written.is_some_and(|at| now.0.saturating_sub(at.0) > retention_ms);
            if !expired && !empty {
                break;
            }
            count += 1;
            // Lost records expire together with a later segment.
            if !segment.has_unknown_loss() && (expired || expired_count + 1 == count) {
                expired_count = count;
            }
        }
        Ok(expired_count)
    }

    fn count_oversized(&self, bound: Offset) -> usize {
        let Ok(limit) = u64::try_from(self.config.retention_bytes) else {
            return 0;
        };
        let Some(mut excess) = self.size_bytes().checked_sub(limit) else {
            return 0;
        };
        let mut count = 0;
        let last = self.segments.len().saturating_sub(1);
        for (at, segment) in self.segments.iter().enumerate() {
            let size = u64::from(segment.size());
            // One that compaction has emptied goes with those before and behind it.
            let is_fresh = size == 0 && at == last;
            if is_fresh || size > excess || self.end_of(at) > bound {
                break;
            }
            excess -= size;
            if !segment.has_unknown_loss() && (size > 0 || count == at) {
                count = at + 1;
            }
        }
        count
    }
}

impl FilesToDelete {
    pub fn remove(&self, storage: &dyn dohle_base::disk::storage::Storage) -> io::Result<()> {
        remove_files(storage, &self.paths)
    }
}

#[cfg(test)]
mod tests;
