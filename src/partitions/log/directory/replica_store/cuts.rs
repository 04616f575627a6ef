//! Truncates a replica to match its leader, or resets it to start empty at another offset.
//!
//! The steps, in order:
//!
//! 1. With the log detached, truncate its files (`PartitionLog::cut_to`), or reset the log so that earlier checkpoints no longer apply
//!    (`begin_anew_at`). Appends are blocked from here on.
//! 2. Sync the files of all logs that were truncated together, so that they contain all remaining records.
//! 3. Void their journal entries, with one sync.
//! 4. Rewrite the checkpoints that point beyond the new end.
//! 5. Allow appends again.
//!
//! The recovery of a log after an error ends with the same steps, because the log may have been partly truncated.
//!
//! A crash before step 3 restores the original log, because the journal supplies the truncated end. A later crash leaves the log truncated.
//! A recovery point beyond the log end is ignored, which is safe as long as nothing has been appended since.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{CheckpointDraft, CheckpointKind, ReplicaStore};
use crate::directory::journal::JournalKey;
use crate::directory::journal_replay::JournalContents;
use crate::partition::flush::SYNC_THREADS;
use crate::partition::partition_log::PartitionLog;
use dohle_base::disk::storage::File;
use dohle_base::parallel;
use dohle_base::types::Offset;

/// The remaining work after a log's truncation: see `ReplicaStore::settle_cuts`.
#[derive(Debug)]
pub struct CutLog {
    id: JournalKey,
    is_journaled: bool,
    files: Vec<Arc<dyn File>>,
    /// The partition directory, if its entries have changed.
    folder: Option<PathBuf>,
}

impl PartitionLog {
    /// Truncates the log to `end`. Returns `None` if no work remains, because nothing was removed or no log directory manages the log.
    pub fn cut_to(&mut self, end: Offset) -> io::Result<Option<CutLog>> {
        if !self.incarnation.is_kept() {
            self.truncate_to(end)?;
            return Ok(None);
        }
        match self.truncate_files(end)? {
            true => self.irreversibly(self.log_end_offset(), |log| log.after_truncation()),
            false => Ok(None),
        }
    }

    /// Empties the log. The next batch starts at `offset`.
    pub fn begin_anew_at(&mut self, offset: Offset) -> io::Result<Option<CutLog>> {
        self.truncate_fully_and_start_at(offset)?;
        self.irreversibly(offset, |log| log.after_truncation())
    }

    /// Like `begin_anew_at`, for a tiered log. `producers` is a snapshot of the producer state at `offset`.
    pub fn restart_with_producers(
        &mut self,
        offset: Offset,
        producers: &[u8],
    ) -> io::Result<Option<CutLog>> {
        self.reset_with_snapshot(offset, producers)?;
        self.irreversibly(offset, |log| log.after_truncation())
    }

    pub(super) fn after_truncation(&self) -> io::Result<Option<CutLog>> {
        if !self.incarnation.is_kept() {
            return Ok(None);
        }
        Ok(Some(CutLog {
            id: (self.topic_id(), self.topic_partition().partition),
            is_journaled: self.is_journaled,
            files: self.unflushed_segments()?,
            folder: self.names_dirty.then(|| self.directory().to_owned()),
        }))
    }

    /// Records that the journal has no more entries for this log.
    pub fn cut_settled(&mut self) {
        self.is_journaled = false;
    }
}

impl ReplicaStore {
    /// Recovers a log of this directory that `is_ready_for_recovery`. Blocks on disk I/O, and can be repeated after an error.
    pub fn recover(&self, log: &mut PartitionLog) -> io::Result<Option<CutLog>> {
        let journal = self.journal.get();
        log.recover(&|| {
            journal.map_or(Ok(JournalContents::default()), |journal| journal.contents())
        })?;
        log.irreversibly(log.log_end_offset(), |log| log.after_truncation())
    }

    /// Performs steps 2 to 4 of the module documentation for logs of this directory that were truncated together. Blocks on disk I/O. After an
    /// error, the logs must stay closed to appends, and the call can be repeated. `gather` adds every log of the directory to a checkpoint.
    pub fn settle_cuts(
        &self,
        cuts: &[&CutLog],
        gather: &dyn Fn(&mut CheckpointDraft),
    ) -> io::Result<()> {
        self.sync_cuts(cuts)?;
        if let Some(journal) = self.journal.get() {
            let journaled = cuts.iter().filter(|cut| cut.is_journaled);
            let journaled: Vec<JournalKey> = journaled.map(|cut| cut.id).collect();
            journal.void(&journaled)?;
        }
        for kind in CheckpointKind::ALL {
            self.correct_checkpoint(kind, gather)?;
        }
        Ok(())
    }

    fn sync_cuts(&self, cuts: &[&CutLog]) -> io::Result<()> {
        let failed = Mutex::new(None);
        parallel::for_each(cuts.to_vec(), SYNC_THREADS, |cut| {
            let files = cut.files.iter().try_for_each(|file| file.sync_data());
            let synced = files.and_then(|()| match &cut.folder {
                Some(folder) => self.storage.sync_dir(folder),
                None => Ok(()),
            });
            if let Err(error) = synced {
                *failed.lock() = Some(error);
            }
        });
        failed.into_inner().map_or(Ok(()), Err)
    }
}
