//! Closes a log at a clean shutdown, so that the next startup need not recover it.

use std::io;
use std::sync::Arc;

use super::appender::Appender;
use super::partition_log::PartitionLog;
use dohle_base::types::Offset;

impl PartitionLog {
    /// Writes and syncs the files that let the next startup skip recovery. Only this log's files are synced, to avoid waiting for other
    /// writers. The caller must have flushed the log. After an error, the shutdown must not be marked as clean.
    pub fn close_clean(&mut self) -> io::Result<()> {
        self.write_for_next_start(true)?;
        self.sync_rest()
    }

    /// Like `close_clean`, for a caller that syncs the file system afterwards.
    pub fn close_unsynced(&mut self) -> io::Result<()> {
        self.write_for_next_start(true)?;
        self.unsynced.clear();
        Ok(())
    }

    /// Like `close_unsynced`, but creates no producer snapshot and no index files, which takes most of the time. The shutdown summary has their
    /// contents. A startup that does not use the summary rebuilds them from the active segment.
    pub fn close_for_summary(&mut self) -> io::Result<()> {
        self.write_for_next_start(self.active()?.size() == 0 || !self.can_be_summarized())?;
        self.unsynced.clear();
        Ok(())
    }

    /// Whether a clean close must also write a producer snapshot.
    pub fn lacks_snapshot(&self) -> bool {
        self.snapshot_offset != Some(self.log_end) && self.log_end != Offset::ZERO
    }

    fn write_for_next_start(&mut self, creates_files: bool) -> io::Result<()> {
        Appender::new(self).discard_excess()?;
        if self.flushed < self.log_end {
            return Err(io::Error::other(
                "cannot close a log that has unflushed records",
            ));
        }
        if !self.is_made() {
            return Ok(());
        }
        if self.has_epoch_changes() || self.epoch_file.is_in_flight() {
            self.write_epochs()?;
        }
        // Damage in the active segment's indexes is recorded only in the manifest that is written at close.
        let needs_manifest =
            self.is_manifest_stale() || self.active()?.state().damaged_indexes.any();
        let is_incomplete =
            self.lacks_snapshot() && (creates_files || self.closed_at != Some(self.log_end));
        if is_incomplete || self.log_end != Offset::ZERO && needs_manifest {
            let storage = Arc::clone(&self.storage);
            let active = self.active_mut()?;
            active.release_reserve(&*storage)?;
            // Existing index files are always updated, because a reader without the manifest would trust stale ones.
            if creates_files || active.has_index_files(&*storage) {
                let indexes = active.write_indexes(&*storage, "")?;
                self.unsynced.extend(indexes);
            } else {
                active.state().index_checksums = None;
            }
            let aborted = self.active()?.aborted_file(&*storage)?;
            self.unsynced.extend(aborted);
            if creates_files {
                Appender::new(self).write_producer_snapshot()?;
            }
            self.write_closing_manifest()?;
            self.write_closing_resume_point();
            self.closed_at = Some(self.log_end);
        }
        Ok(())
    }

    /// Syncs the auxiliary files. An empty index is equivalent to a missing one.
    fn sync_rest(&mut self) -> io::Result<()> {
        let files = std::mem::take(&mut self.unsynced);
        if files.is_empty() {
            return Ok(());
        }
        for file in files {
            if !file.is_empty()? {
                file.sync_data()?;
            }
        }
        self.storage.sync_dir(&self.dir)
    }
}
