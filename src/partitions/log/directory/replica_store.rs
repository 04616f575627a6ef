//! All the replica state in one log directory. Only this module knows how the parts relate.
//!
//! | state | stored in | keyed by |
//! | --- | --- | --- |
//! | segments, epochs, producers, topic id | the partition directory | partition name |
//! | the most recent batches | the journal | topic id and partition |
//! | recovery point, high watermark, log start, cleaner offset | the checkpoints | partition name and checkpoint number |
//! | the journal files that must exist | `required.files` | |
//! | the run number | `journal.run`, and the journal's volume | |
//! | a loss of records | the loss checkpoint | topic id and partition |
//!
//! A replica can be truncated, reset to another offset, deleted, recreated and moved. Each operation is one function here or in a submodule,
//! whose head comment gives the order in which its steps become durable. A crash at any point leaves the replica in its old or new state.
//! Names are reused, and so are topic ids when a replica leaves and returns, but a replica never inherits state from an earlier one.
//!
//! `LogManager` owns one store per directory. The caller owns the logs, and passes them in either locked or not yet shared.

mod blocked;
pub(crate) mod checkpoint_changes;
mod checkpoints;
mod cuts;
mod file_removal;
mod folders;
pub(crate) mod inventory;
pub(crate) mod kept;
mod loss_evidence;
pub(crate) mod losses;
pub(crate) mod missing_files;
mod moves;
mod old_snapshots;
mod relocated;
mod replaced;
pub(crate) mod retention_checkpoint;
mod start;
pub(crate) mod stopped;
pub(crate) mod stray_list;
mod strays;
pub(crate) mod summary;
mod unassigned;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

pub(crate) use self::checkpoints::LogIncarnation;
pub use self::checkpoints::{CheckpointDraft, CheckpointKind};
pub use self::cuts::CutLog;
use self::file_removal::FileRemoval;
pub(crate) use self::folders::{
    DELETE_SUFFIX, FUTURE_SUFFIX, is_log_folder, is_system_entry, retired_name,
};
use self::folders::{STRAY_SUFFIX, holds_only_a_log};

use self::losses::LossCheckpoint;
pub use self::start::FoundLog;
pub(crate) use self::start::{Opening, unless_full};
use super::checkpoint::PARTITION_METADATA;
use super::journal::{Journal, JournalError};
use super::journal_volume::{self, JournalFolder};
use super::log_manager::OpenError;
use super::run_number::{RunFiles, RunNumber};
use crate::partition::log_config::LogConfig;
use crate::partition::partition_log::PartitionLog;
use crate::partition::retention::FilesToDelete;
use crate::startup::recovery;
use dohle_base::disk::is_shortage;
use dohle_base::disk::log_dir::{LogDir, LogDirOffline};
use dohle_base::disk::storage::{FileSystem, Storage};
use dohle_base::types::{TimestampMs, TopicId, TopicPartition};

/// Renamed files and directories that are deleted after their last reader has finished.
#[derive(Debug, Default)]
struct PendingDeletions {
    may_truncate: bool,
    files: Vec<FilesToDelete>,
    folders: Vec<(PathBuf, TimestampMs)>,
}

#[derive(Debug)]
pub struct ReplicaStore {
    storage: Arc<dyn Storage>,
    dir: Arc<LogDir>,
    count: Arc<checkpoints::CheckpointCount>,
    written: Mutex<checkpoints::Written>,
    /// The number of logs that have left the directory.
    removals: AtomicU64,
    journal: OnceLock<Arc<Journal>>,
    /// `log.durable.journal.dir`, as an absolute path.
    pub(super) journal_dir: Option<PathBuf>,
    /// The folder to replay, and after `place_journal` the folder to write.
    journal_folder: Mutex<Option<JournalFolder>>,
    /// Set by `place_journal`, and taken by the journal.
    run: Mutex<Option<RunNumber>>,
    /// The handle for syncing the whole file system, or `None` if that is not possible. It is opened before any write, so that a sync reports every
    /// later error.
    file_system: OnceLock<Option<Arc<dyn FileSystem>>>,
    doomed: Mutex<PendingDeletions>,
    blocked: Mutex<blocked::BlockedLogs>,
    renaming: Mutex<()>,
    losses: Arc<LossCheckpoint>,
    /// Startup found no readable high watermark checkpoint, and none has been written since.
    lacks_high_watermarks: AtomicBool,
    /// Logs that had committed records and are missing.
    vanished: Mutex<HashMap<TopicPartition, checkpoints::Vanished>>,
    /// The directory has passed `LogManager::check_files`.
    is_checked: AtomicBool,
    lost_journal: OnceLock<PathBuf>,
    lost_partition: OnceLock<PathBuf>,
    strays: Mutex<BTreeMap<PathBuf, stray_list::Stray>>,
    kept: Mutex<kept::Inventory>,
}

impl ReplicaStore {
    pub fn new(storage: Arc<dyn Storage>, dir: Arc<LogDir>) -> Self {
        Self {
            losses: Arc::new(LossCheckpoint::new(Arc::clone(&storage), dir.path())),
            storage,
            dir,
            count: Arc::default(),
            written: Mutex::default(),
            removals: AtomicU64::new(0),
            journal: OnceLock::new(),
            journal_dir: None,
            journal_folder: Mutex::default(),
            run: Mutex::default(),
            file_system: OnceLock::new(),
            doomed: Mutex::default(),
            blocked: Mutex::default(),
            renaming: Mutex::default(),
            lacks_high_watermarks: AtomicBool::new(false),
            vanished: Mutex::default(),
            is_checked: AtomicBool::new(false),
            lost_journal: OnceLock::new(),
            lost_partition: OnceLock::new(),
            strays: Mutex::default(),
            kept: Mutex::default(),
        }
    }

    pub fn dir(&self) -> &Arc<LogDir> {
        &self.dir
    }

    pub fn losses(&self) -> &Arc<LossCheckpoint> {
        &self.losses
    }

    pub fn file_system(&self) -> Option<&dyn FileSystem> {
        self.file_system.get()?.as_deref()
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The directory's journal, with files of `capacity` bytes. The first call creates it.
    pub fn begin_journal(&self, capacity: u64) -> Arc<Journal> {
        let journal = || {
            let storage = Arc::clone(&self.storage);
            let journal = Journal::new(storage, self.path().to_owned(), capacity);
            let journal = journal.with_run(self.run.lock().take());
            let folder = self.journal_folder.lock();
            Arc::new(journal.in_folder(folder.as_ref().map(|folder| folder.path.clone())))
        };
        Arc::clone(self.journal.get_or_init(journal))
    }

    /// Moves the journal to `journal_dir`, or else into the log directory. Call this between `load` and `begin_journal`.
    pub(super) fn place_journal(&self) -> Result<(), OpenError> {
        let (storage, dir) = (&*self.storage, self.path());
        let mut folder = self.journal_folder.lock();
        if let Some(replayed) = folder.take() {
            journal_volume::remove_older(storage, &replayed.path);
        }
        if let Some(volume) = &self.journal_dir {
            *folder = JournalFolder::create(storage, volume, &self.dir)?;
        }
        if let Some((files, id)) = self.run_files().zip(self.dir.id()) {
            *self.run.lock() = files.begin(id)?;
        }
        journal_volume::relink(storage, dir, folder.as_ref().map(|new| &*new.path))
            .map_err(OpenError::at(dir))
    }

    fn run_files(&self) -> Option<RunFiles<'_>> {
        Some(RunFiles {
            storage: &*self.storage,
            dir: self.path(),
            volume: self.journal_dir.as_deref()?,
        })
    }

    /// Call this after a clean shutdown.
    pub(super) fn remove_journal_folder(&self) -> io::Result<()> {
        journal_volume::relink(&*self.storage, self.path(), None)?;
        if let Some(folder) = self.journal_folder.lock().take() {
            folder.remove(&*self.storage);
        }
        Ok(())
    }

    /// Creates a replica. The directory may have held the same replica before, or another with the same name. The steps are:
    ///
    /// 1. Durably invalidate the journal entries of an earlier incarnation.
    /// 2. Rename any existing directory with this name.
    /// 3. On the first append or `ensure_made`, create the partition directory with the topic id and checkpoint number. It is not synced until
    ///    the log's first flush: nothing has been acknowledged by then, and the committed metadata would recreate it.
    pub fn make(
        &self,
        name: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
    ) -> io::Result<PartitionLog> {
        if !self.dir.is_online() {
            return Err(LogDirOffline::error());
        }
        self.forget_journaled(name, topic_id)?;
        let path = self.path().join(name.to_string());
        self.clear(&path, name)?;
        self.dir.log_added();
        let storage = Arc::clone(&self.storage);
        let mut log = recovery::without_directory(storage, &path, name.clone(), topic_id, config);
        log.incarnation = LogIncarnation::new(&self.count);
        Ok(log)
    }

    pub(super) fn forget_journaled(
        &self,
        name: &TopicPartition,
        topic_id: TopicId,
    ) -> io::Result<()> {
        match self.journal.get() {
            Some(journal) => Ok(journal.log_comes((topic_id, name.partition))?),
            None => Ok(()),
        }
    }

    /// Frees a log's directory name. A directory that does not contain a log is left in place.
    fn clear(&self, path: &Path, name: &TopicPartition) -> io::Result<()> {
        self.release_path(path)?;
        if !self.storage.exists(path) {
            return Ok(());
        }
        let entries = self.storage.list(path)?;
        let is_known = entries.iter().any(|entry| entry.name == PARTITION_METADATA);
        if !is_known && !holds_only_a_log(&entries) {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!(
                    "{} already exists and is not a partition directory of this broker; it was left untouched. \
                 Move it elsewhere and restart the broker",
                    path.display()
                ),
            ));
        }
        if entries.is_empty() {
            return Ok(());
        }
        self.rename_aside(path, name, "its directory name is needed for a new log")
    }

    /// Deletes a replica. Its directory is renamed, and the files are deleted after the delay, when reads have finished.
    ///
    /// Nothing is synced and nothing else is written: the next log with this name ignores the existing checkpoints, and `make` invalidates the
    /// journal entries if this replica returns. After a crash, the directory may reappear although the metadata no longer lists it.
    /// A failed rename is retried in the background.
    pub fn delete(&self, log: &mut PartitionLog, now: TimestampMs) -> io::Result<()> {
        self.release(log);
        if !log.is_made() {
            return Ok(());
        }
        let to = retired_name(log.topic_partition(), DELETE_SUFFIX);
        let to = self.path().join(to);
        let remove_at = TimestampMs(now.0.saturating_add(log.config().file_delete_delay_ms));
        match self.storage.rename(log.directory(), &to) {
            Ok(()) => {}
            // Another program has deleted the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => {
                self.rename_later(log.directory(), log.topic_partition(), remove_at);
                // Journal entries that cannot be replayed would stop the next startup.
                self.forget_journaled(log.topic_partition(), log.topic_id())?;
                return Err(error);
            }
        }
        log.moved_to(to.clone());
        // After an error, the manifest is removed with the other files.
        let _ = log.remove_manifest();
        let mut pending_deletions = self.doomed.lock();
        pending_deletions.folders.push((to, remove_at));
        Ok(())
    }

    /// Ends the directory's responsibility for a log.
    fn release(&self, log: &mut PartitionLog) {
        self.dir.log_removed();
        self.removals.fetch_add(1, Ordering::SeqCst);
        log.mark_out_of_use();
        if let Some(journal) = self.journal.get().filter(|_| log.is_journaled) {
            journal.log_left((log.topic_id(), log.topic_partition().partition));
        }
    }

    /// Renames a log that belongs to no partition on this broker. No deletion was requested, so its records are kept until they prove redundant, or an operator
    /// deletes them. An empty log is deleted.
    pub fn put_aside(
        &self,
        mut log: PartitionLog,
        reason: &str,
        now: TimestampMs,
    ) -> io::Result<()> {
        if log.size_bytes() == 0 {
            return self.delete(&mut log, now);
        }
        // The checkpoints have no entries for strays.
        unless_full(
            log.store_start_in_manifest(),
            log.directory(),
            "cannot store the log start offset of a stray log; adopting it would restore deleted records",
        )?;
        self.rename_aside(log.directory(), log.topic_partition(), reason)?;
        self.dir.log_removed();
        self.removals.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    fn rename_aside(&self, path: &Path, name: &TopicPartition, reason: &str) -> io::Result<()> {
        let stray = self.path().join(retired_name(name, STRAY_SUFFIX));
        self.storage.rename(path, &stray)?;
        dohle_base::warn!(
            log = %path.display(),
            to = %stray.display(),
            "renamed a stray log and kept its records: {reason}. To serve them again, see `dohle log adopt --help`"
        );
        self.dir.strays_added(1);
        Ok(())
    }

    /// Schedules the deletion of files that retention has renamed.
    pub fn doom(&self, files: FilesToDelete) {
        self.doomed.lock().files.push(files);
    }

    /// Deletes the renamed files whose delay has expired.
    ///
    /// If this stops early, the next startup finds the remaining files by their names.
    pub fn remove_pending_while(
        &self,
        is_due: impl Fn(TimestampMs) -> bool,
        continues: impl Fn() -> bool,
    ) {
        // `delete` has reported the first failure, and the next call retries.
        let _ = self.retry_renames();
        let (files, folders) = {
            let mut pending_deletions = self.doomed.lock();
            let files: Vec<_> = pending_deletions
                .files
                .extract_if(.., |files| is_due(files.remove_at))
                .collect();
            let folders = pending_deletions
                .folders
                .extract_if(.., |(_, remove_at)| is_due(*remove_at));
            let folders: Vec<_> = folders.map(|(folder, _)| folder).collect();
            (files, folders)
        };
        if !self.dir.is_online() {
            return;
        }
        let mut removal = FileRemoval::new(&*self.storage, &self.dir, &continues);
        if !self.doomed.lock().may_truncate {
            removal.forbid_truncation();
        }
        for files in files.into_iter().take_while(|_| continues()) {
            if let Err(error) = files
                .paths
                .iter()
                .try_for_each(|path| removal.remove_file(path))
            {
                dohle_base::warn!(%error, "cannot remove the files of deleted segments");
            }
        }
        for folder in folders.into_iter().take_while(|_| continues()) {
            match removal.remove_log(&folder) {
                Ok(true) => {}
                Err(error) if is_shortage(&error) => {
                    self.doomed.lock().folders.push((folder, TimestampMs(0)))
                }
                Ok(false) => {
                    dohle_base::warn!(dir = %folder.display(), "keeping the directory of a deleted log because it contains unrecognized files");
                }
                Err(error) => {
                    dohle_base::warn!(dir = %folder.display(), %error, "cannot remove the directory of a deleted log");
                }
            }
        }
        removal.free_unlinked();
    }

    /// Applies `log.segment.delete.gradually`.
    pub fn set_gradual_deletion(&self, is_enabled: bool) {
        self.doomed.lock().may_truncate = is_enabled;
    }

    /// Whether the delay of any renamed file has expired.
    pub fn has_due_removals(&self, now: TimestampMs) -> bool {
        let has_due_renames = self.blocked.lock().has_due_renames(now);
        let pending = self.doomed.lock();
        has_due_renames
            || pending.files.iter().any(|files| files.remove_at <= now)
            || pending
                .folders
                .iter()
                .any(|(_, remove_at)| *remove_at <= now)
    }

    /// Like `FileRemoval::remove_log`, without yielding.
    fn remove_log(&self, folder: &Path) -> io::Result<bool> {
        FileRemoval::new(&*self.storage, &self.dir, &|| false).remove_log(folder)
    }
}

impl From<JournalError> for io::Error {
    fn from(error: JournalError) -> Self {
        match error {
            JournalError::Write(error) | JournalError::Sync(error) => error,
        }
    }
}

#[cfg(test)]
mod tests;
