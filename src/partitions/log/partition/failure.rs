//! Closes a log whose operation has failed after its point of no return, and recovers the log from its files.
//!
//! Nothing is undone. Every operation orders its steps so that a crash leaves valid files, so the code that runs after a crash can open them after an
//! error too. Until then, the state in memory may disagree with the files, and every access to them fails.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::partition_log::PartitionLog;
use super::schedule::LogTask;
use crate::directory::checkpoint::{PARTITION_METADATA, read_intact_metadata};
use crate::directory::journal_replay::JournalContents;
use crate::directory::replica_store::unless_full;
use crate::startup::recovery::{self, OpenLog};
use dohle_base::disk::META_PROPERTIES;
use dohle_base::disk::storage::{DirEntry, File, Lock, OpenMode, Space, Storage, write_atomically};
use dohle_base::types::Offset;

/// The error for any access to a log that needs recovery.
#[derive(Debug, thiserror::Error)]
#[error("the log is closed until it is recovered from its files")]
pub struct NeedsRecovery;

impl NeedsRecovery {
    pub(super) fn error() -> io::Error {
        io::Error::new(io::ErrorKind::ResourceBusy, Self)
    }

    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

#[derive(Debug)]
pub(super) struct Closed {
    /// The log's real storage.
    pub storage: Arc<dyn Storage>,
    intact_below: Offset,
}

impl PartitionLog {
    pub fn needs_recovery(&self) -> bool {
        self.closed.is_some()
    }

    /// The offset below which a recovery must find every record. The failed operation was meant to remove the later ones.
    pub fn intact_below(&self) -> Offset {
        self.closed
            .as_ref()
            .map_or(self.log_end, |closed| closed.intact_below)
    }

    /// Closes the log until it is recovered. Does no disk I/O.
    pub fn require_recovery(&mut self) {
        self.close_for_recovery(self.log_end);
    }

    /// Runs the steps that follow an operation's point of no return. They may remove the records from `removes_from` on.
    pub(crate) fn irreversibly<T>(
        &mut self,
        removes_from: Offset,
        steps: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        self.active()?;
        steps(self).inspect_err(|_| self.close_for_recovery(removes_from))
    }

    fn close_for_recovery(&mut self, intact_below: Offset) {
        let intact_below = intact_below.min(self.intact_below());
        let own = std::mem::replace(&mut self.storage, Arc::new(ClosedStorage));
        self.closed = Some(Box::new(Closed {
            storage: self.closed.take().map_or(own, |closed| closed.storage),
            intact_below,
        }));
        self.segments
            .iter()
            .for_each(|segment| segment.close_all_files());
        // Checkpoints continue, and must not describe records that may be gone.
        for offset in [&mut self.log_start, &mut self.flushed, &mut self.durable] {
            *offset = intact_below.min(*offset);
        }
        self.flushes.on_truncated(intact_below);
        self.cleaning.on_truncated(intact_below);
        self.on_changed();
        self.reschedule(LogTask::Recovery);
    }

    /// Whether the flushes and the cleaning that began before the error have ended.
    pub fn is_ready_for_recovery(&self) -> bool {
        self.needs_recovery() && !self.is_flushing() && !self.is_being_cleaned()
    }

    /// Lets the recovery continue with an empty log if another program has deleted the directory. Only for a replica that can fetch its records again.
    pub fn recreate_lost_directory(&mut self) -> io::Result<()> {
        let Some(Closed { storage, .. }) = self.closed.as_deref() else {
            return Ok(());
        };
        // An earlier attempt may have created only the directory. Without the second file, the whole disk may have been unmounted.
        let path = self.dir.join(PARTITION_METADATA);
        if storage.exists(&path) || !storage.exists(&self.dir.with_file_name(META_PROPERTIES)) {
            return Ok(());
        }
        if self.has_lost_directory() {
            self.segments.clear();
            storage.create_dir_all(&self.dir)?;
        }
        if let Some(parent) = self.dir.parent() {
            storage.sync_dir(parent)?;
        }
        write_atomically(&**storage, &path, self.metadata().to_string().as_bytes())
    }

    /// Recovers a future replica, if necessary. It has no journal entries and no checkpointed offsets beyond its start.
    pub fn recover_copy(&mut self) -> io::Result<()> {
        match self.needs_recovery() {
            true => self.recover(&|| Ok(JournalContents::default())),
            false => Ok(()),
        }
    }

    /// Replaces this log with the one in its files. After an error, it still needs recovery. `journal` reads the entries of the log's directory.
    pub(crate) fn recover(
        &mut self,
        journal: &dyn Fn() -> io::Result<JournalContents>,
    ) -> io::Result<()> {
        let storage = self
            .closed
            .as_ref()
            .map(|closed| Arc::clone(&closed.storage));
        let storage = storage.filter(|_| self.is_ready_for_recovery());
        let storage = storage.ok_or_else(NeedsRecovery::error)?;
        self.cancel_epochs_in_flight();
        self.manifest.cancel_updates();
        if let Some(active) = self.segments.last()
            && let Some(tail) = active.begin_tail_write(&*storage)?
        {
            let written = tail.run();
            active.close_all_files();
            written?;
        }
        let mut log = self.open_files(&storage)?;
        // The files have every record, unless the disk has lost a write.
        if self.flushed < self.durable && (log.log_end < self.durable || !log.damage().is_empty()) {
            journal()?.unreleased(self).append_to(&mut log)?;
        }
        // On a full disk, the log must open, so that retention can free space.
        unless_full(
            log.flush_now(),
            &self.dir,
            "cannot flush a recovered log yet",
        )?;
        log.succeed(self);
        (log.tracking, log.is_journaled) = (self.tracking.take(), self.is_journaled);
        *self = log;
        self.on_changed();
        self.reschedule(LogTask::Recovery);
        Ok(())
    }

    fn open_files(&self, storage: &Arc<dyn Storage>) -> io::Result<Self> {
        let state = OpenLog {
            topic_partition: self.topic_partition.clone(),
            topic_id: self.topic_id(),
            config: self.config.clone(),
            recovery_point: self.flushed,
            log_start: self.log_start_for_checkpoint(),
            clean: false,
            has_journal: true,
            was_compacted: self.cleaning.was_compacted,
            cleaned_below: self.cleaning.cleaned_below(),
        };
        let mut log = recovery::open(Arc::clone(storage), &self.dir, state, &|_| {})?;
        log.incarnation = self.incarnation.clone();
        // A reset may have failed after it has started a new incarnation.
        if let Some(stored) = read_intact_metadata(&**storage, &self.dir)? {
            log.incarnation.after_checkpoint = stored.after_checkpoint;
        }
        Ok(log)
    }
}

/// The storage of a log that needs recovery.
#[derive(Debug)]
struct ClosedStorage;

impl Storage for ClosedStorage {
    fn open(&self, _: &Path, _: OpenMode) -> io::Result<Arc<dyn File>> {
        Err(NeedsRecovery::error())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<DirEntry>> {
        Err(NeedsRecovery::error())
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Err(NeedsRecovery::error())
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(NeedsRecovery::error())
    }

    fn remove_file(&self, _: &Path) -> io::Result<()> {
        Err(NeedsRecovery::error())
    }

    fn remove_dir_all(&self, _: &Path) -> io::Result<()> {
        Err(NeedsRecovery::error())
    }

    /// Nothing is known to be missing.
    fn exists(&self, _: &Path) -> bool {
        true
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Err(NeedsRecovery::error())
    }

    fn lock(&self, _: &Path) -> io::Result<Option<Lock>> {
        Err(NeedsRecovery::error())
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        Err(NeedsRecovery::error())
    }
}
