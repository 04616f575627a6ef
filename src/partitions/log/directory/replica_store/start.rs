//! Loads the logs of a log directory at startup, with their checkpointed state.
//!
//! After a clean shutdown, the logs are restored from the `summary`, or else opened without a scan.
//! After a crash, they are recovered and the journal is replayed into them. The journal is
//! then emptied, because the logs' own files have everything. Unrecognized entries are left untouched and logged once.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::blocked::StoredLog;
use super::checkpoints::{CheckpointKind, CheckpointedOffsets, LoadedCheckpoints, LogIncarnation};
use super::folders::{self, Named, STRAY_SUFFIX, holds_only_a_log};
use super::missing_files::OnlyReplica;
use super::{CheckpointDraft, ReplicaStore};
use crate::directory::checkpoint::{self, PartitionMetadata};
use crate::directory::journal;
use crate::directory::journal_replay::{self, JournalContents};
use crate::directory::journal_volume;
use crate::directory::log_manager::OpenError;
use crate::integrity::manifest::Manifest;
use crate::integrity::manifest_file::{has_manifest_file, read_manifest};
use crate::partition::flush::{MANY_LOGS, SYNC_THREADS, flushed_together};
use crate::partition::log_config::LogConfig;
use crate::partition::partition_log::PartitionLog;
use crate::startup::recovery::{self, OpenLog};
use crate::startup::recovery_progress::RecoveryProgress;
use dohle_base::cold::ColdSort;
use dohle_base::disk::log_dir_storage::{is_path_error, is_process_limit, is_shortage};
use dohle_base::disk::storage::{FileSystem, write_atomically};
use dohle_base::parallel;
use dohle_base::types::{Offset, TimestampMs, TopicId, TopicPartition};

/// The maximum number of ignored entries that are logged by name.
const MAX_LOGGED_NAMES: usize = 10;
/// The number of deleted logs that startup removes, to free space on a full disk. Thousands would take minutes, so the rest are removed while
/// the node is serving.
const MAX_INLINE_DELETIONS: usize = 32;

/// A log that was found at startup, with its checkpointed high watermark.
#[derive(Debug)]
pub struct FoundLog {
    pub log: PartitionLog,
    /// The log is a future replica, from an unfinished move to this directory.
    pub is_future: bool,
    pub high_watermark: Offset,
}

impl FoundLog {
    /// Whether the log ends below its checkpointed high watermark.
    pub fn is_short(&self) -> bool {
        !self.is_future && self.log.log_end_offset() < self.high_watermark
    }

    pub(super) fn lacks_committed_epoch(&self, checkpoints: &LoadedCheckpoints) -> bool {
        !self.is_future && checkpoints.is_of_later_epoch(&self.log, self.high_watermark)
    }
}

/// A log to be opened.
#[derive(Debug)]
struct Waiting {
    path: PathBuf,
    open: OpenLog,
    remembered: CheckpointedOffsets,
    after_checkpoint: u64,
    /// Checked only after a crash. Otherwise, the manifest lists every record, so that a missing segment counts as damage.
    lacks_segments: bool,
}

/// The logs that may have records.
fn present<'a>(
    restored: &'a [FoundLog],
    waiting: &'a [Waiting],
) -> HashMap<&'a TopicPartition, TopicId> {
    let restored = restored
        .iter()
        .map(|found| (found.log.topic_partition(), found.log.topic_id()));
    let waiting = waiting.iter().filter(|log| !log.lacks_segments);
    restored
        .chain(waiting.map(|log| (&log.open.topic_partition, log.open.topic_id)))
        .collect()
}

impl Waiting {
    fn stored(&self) -> StoredLog {
        StoredLog {
            name: self.open.topic_partition.clone(),
            topic_id: self.open.topic_id,
            path: self.path.clone(),
            offsets: self.remembered,
        }
    }
}

/// How a directory's logs are opened.
pub struct Opening<'a> {
    /// Recovery depends on the topic's config, because a compacted log has gaps.
    pub(crate) config_of: &'a dyn Fn(&str) -> LogConfig,
    /// Called only if a log is missing.
    pub(crate) only_replicas: &'a dyn Fn() -> Vec<OnlyReplica>,
    /// All of the node's directories.
    pub(crate) stores: &'a [ReplicaStore],
    pub threads: usize,
    pub progress: &'a RecoveryProgress,
}

impl ReplicaStore {
    /// Opens every log. The steps are ordered so that startup can be repeated after a crash at any point:
    ///
    /// 1. Remove the clean shutdown marker. The directory is now in use.
    /// 2. Recover the logs, replay the journal, and flush.
    /// 3. Record the logs that have lost records, because the next steps overwrite the evidence.
    /// 4. Delete the list of required files. Rewrite stale checkpoints. The recovery points must be written before a new journal can exist, because from then on a gap above a
    ///    recovery point means lost data.
    /// 5. Empty the journal.
    pub fn load(&self, opening: &Opening<'_>) -> Result<Vec<FoundLog>, OpenError> {
        let (storage, dir) = (&*self.storage, self.path());
        let at_dir = || OpenError::at(dir);
        self.file_system
            .get_or_init(|| storage.file_system(dir).ok());
        let mark = dir.join(checkpoint::CLEAN_SHUTDOWN);
        let clean = storage.exists(&mark);
        if !clean {
            self.settle_replacements().map_err(at_dir())?;
        }
        let found = self.read_checkpoints().map_err(at_dir())?;
        self.losses.load().map_err(at_dir())?;
        self.count.resume_from(found.last_number());
        let mut logs = match clean {
            true => self.summarized_logs(&found, opening),
            false => Vec::new(),
        };
        self.remove_summary().map_err(at_dir())?;
        let waiting = self.find_logs(&found, clean, opening, &logs)?;
        let waiting = self.with_bytes_to_read(waiting, opening)?;
        let mut journal = match clean {
            true => JournalContents::default(),
            false => journal_replay::read(storage, dir).map_err(at_dir())?,
        };
        journal.has_gaps |= self.lost_journal.get().is_some();
        let accepted =
            self.check_only_replicas(&present(&logs, &waiting), (&found, &journal), opening)?;
        let empty_journal = || journal_replay::discard(storage, dir).map_err(at_dir());
        if clean {
            self.release_journal().map_err(at_dir())?;
            empty_journal()?;
            storage.remove_file(&mark).map_err(OpenError::at(&mark))?;
            storage.sync_dir(dir).map_err(at_dir())?;
        } else if !waiting.is_empty() {
            dohle_base::info!(dir = %dir.display(), logs = waiting.len(), "recovering logs after an unclean shutdown");
            // A killed process may have removed the marker or replaced a checkpoint without syncing the directory.
            storage.sync_dir(dir).map_err(at_dir())?;
            self.write_back_if_many(waiting.len());
        }
        let mut opened = self.open_all(waiting, &journal, opening)?;
        match logs.is_empty() {
            true => logs = opened,
            false => logs.append(&mut opened),
        }
        if !clean {
            self.flush_recovered(&mut logs, &found, &journal, opening.threads)?;
        }
        self.note_vanished(&found, &logs, clean);
        // The checkpoints forget an accepted loss, or the next start would ask for consent again.
        for replica in &accepted {
            self.vanished.lock().remove(&replica.name);
        }
        self.record_losses(&found, &logs, &journal, clean)
            .map_err(at_dir())?;
        self.release_journal().map_err(at_dir())?;
        self.rewrite_stale_checkpoints(&found, &mut logs, clean)
            .map_err(at_dir())?;
        empty_journal()?;
        logs.iter().for_each(|_| self.dir.log_added());
        Ok(logs)
    }

    fn rewrite_stale_checkpoints(
        &self,
        found: &LoadedCheckpoints,
        logs: &mut [FoundLog],
        clean: bool,
    ) -> io::Result<()> {
        // A high watermark beyond a log's end, or of another history, would cover records that are not committed.
        let mut is_any_wrong =
            logs.iter().any(FoundLog::is_short) || self.lost_partition.get().is_some();
        for opened in &mut *logs {
            if opened.lacks_committed_epoch(found) {
                opened.high_watermark = opened.log.log_start_offset();
                is_any_wrong = true;
            }
        }
        for kind in CheckpointKind::ALL {
            let is_due = kind == CheckpointKind::RecoveryPoint
                && (!clean || found.is_of_earlier_release())
                || kind == CheckpointKind::HighWatermark && is_any_wrong;
            if !is_due && !found.is_unnumbered(kind) {
                continue;
            }
            let gather = |draft: &mut CheckpointDraft| {
                for FoundLog {
                    log,
                    high_watermark,
                    ..
                } in &*logs
                {
                    draft.add(log, log.log_end_offset().min(*high_watermark));
                }
                // Only the caller can tell whether these logs are lost, deleted, or in another directory.
                for (name, vanished) in &*self.vanished.lock() {
                    draft.add_missing(name, *vanished);
                }
            };
            unless_full(
                self.checkpoint(kind, gather),
                self.path(),
                "cannot write the log directory's checkpoints yet; continuing startup",
            )?;
        }
        Ok(())
    }

    /// Speeds up the syncs with which recovery begins. Recovery finds failed writes by itself, so an error is ignored.
    fn write_back_if_many(&self, logs: usize) {
        if logs >= MANY_LOGS
            && let Ok(file_system) = self.storage.file_system(self.path())
        {
            let _ = file_system.sync();
        }
    }

    /// The names of the subdirectories, except those of `restored`.
    fn other_folders(&self, restored: &[FoundLog]) -> io::Result<Vec<String>> {
        let known: HashSet<_> = restored
            .iter()
            .filter_map(|found| found.log.directory().file_name()?.to_str())
            .collect();
        let entries = self.storage.list(self.path())?.into_iter();
        Ok(entries
            .filter(|entry| entry.is_dir && !known.contains(&*entry.name))
            .map(|entry| entry.name)
            .collect())
    }

    fn find_logs(
        &self,
        found: &LoadedCheckpoints,
        clean: bool,
        opening: &Opening<'_>,
        restored: &[FoundLog],
    ) -> Result<Vec<Waiting>, OpenError> {
        let (storage, dir) = (&*self.storage, self.path());
        // Without the recovery points, gaps cannot be interpreted as lost data.
        let has_journal =
            journal::exists(storage, dir) && found.is_readable(CheckpointKind::RecoveryPoint);
        let is_numbered = found.is_readable(CheckpointKind::RecoveryPoint)
            && !found.is_unnumbered(CheckpointKind::RecoveryPoint);
        let (mut waiting, mut strays, mut others) = (Vec::new(), 0, Vec::new());
        let mut deleted = 0;
        for name in self.other_folders(restored).map_err(OpenError::at(dir))? {
            let path = dir.join(&name);
            let at_path = || OpenError::at(&path);
            let (log, is_copy) = match folders::named(&name) {
                Named::Log(log) => (log, false),
                Named::Copy(log) => (log, true),
                Named::Deleted if self.find_kept(&path, opening).map_err(at_path())? => continue,
                Named::Deleted => {
                    deleted += 1;
                    if deleted > MAX_INLINE_DELETIONS {
                        self.doomed
                            .lock()
                            .folders
                            .push((path.clone(), TimestampMs(0)));
                    } else {
                        match self.remove_log(&path) {
                            Ok(true) => {}
                            Ok(false) => others.push(name),
                            Err(error) if is_path_error(&error) => {
                                dohle_base::warn!(dir = %path.display(), %error, "cannot remove the directory of a deleted log")
                            }
                            Err(error) => return Err(at_path()(error)),
                        }
                    }
                    continue;
                }
                Named::Stray => {
                    strays += 1;
                    continue;
                }
                Named::KnownNonLog => continue,
                Named::Other if self.is_for_journals(&name) => continue,
                Named::Other => {
                    others.push(name);
                    continue;
                }
            };
            let Some(metadata) = self.folder_owner(&path, &log).map_err(at_path())? else {
                // A new log that was never flushed can leave an empty directory.
                if !storage.list(&path).is_ok_and(|files| files.is_empty()) {
                    others.push(name);
                }
                continue;
            };
            self.count.resume_from(metadata.after_checkpoint);
            let mut remembered = found.of(&log, metadata.after_checkpoint);
            if is_copy {
                // A future replica is fully recovered: see `CheckpointDraft::add`.
                remembered.recovery_point = Offset::ZERO;
            }
            // A directory gets its journal late, or never. A log with a manifest under dohle's own checkpoint has no gaps from Kafka's cleaner either.
            let has_journal =
                has_journal || !clean && is_numbered && has_manifest_file(storage, &path);
            waiting.push(Waiting {
                path,
                open: OpenLog {
                    topic_id: metadata.topic_id,
                    config: (opening.config_of)(&log.topic),
                    recovery_point: remembered.recovery_point,
                    log_start: remembered.log_start,
                    clean,
                    has_journal,
                    topic_partition: log,
                    was_compacted: remembered.cleaned.is_some(),
                    cleaned_below: remembered.cleaned.unwrap_or_default(),
                },
                remembered,
                after_checkpoint: metadata.after_checkpoint,
                lacks_segments: false,
            });
        }
        self.log_ignored(strays, &others);
        Ok(waiting)
    }

    /// Whether a subdirectory is a journal folder, or contains `log.durable.journal.dir`.
    fn is_for_journals(&self, name: &str) -> bool {
        let volume = self.journal_dir.as_ref();
        journal_volume::parse_name(name).is_some()
            || volume.is_some_and(|volume| volume.starts_with(self.path().join(name)))
    }

    /// Determines the topic that a partition directory belongs to. Returns `None` if it does not, or no longer, belong to any.
    fn folder_owner(
        &self,
        path: &Path,
        name: &TopicPartition,
    ) -> io::Result<Option<PartitionMetadata>> {
        let found = match checkpoint::read_partition_metadata(&*self.storage, path) {
            Err(error) if is_process_limit(&error) => return Err(error),
            found => found,
        };
        if let Some(owner) = self.restore_owner(path, &found)? {
            return Ok(Some(owner));
        }
        match found {
            Ok(Some(metadata)) => Ok(Some(metadata)),
            // A log without this file is still a log. Its topic id is unknown until one is assigned.
            Ok(None) => {
                let files = self.storage.list(path)?;
                let is_log = !files.is_empty() && holds_only_a_log(&files);
                Ok(is_log.then(PartitionMetadata::default))
            }
            // The file is synced with the first flush. Before that, a crash may leave any contents in it.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.set_damaged_aside(path, name, &error)?;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Rewrites `partition.metadata` from the manifest if the two disagree: only the manifest has a checksum.
    fn restore_owner(
        &self,
        path: &Path,
        found: &io::Result<Option<PartitionMetadata>>,
    ) -> io::Result<Option<PartitionMetadata>> {
        let Some(Manifest { owner, .. }) = read_manifest(&*self.storage, path, false)? else {
            return Ok(None);
        };
        if !found.as_ref().is_ok_and(|found| *found == Some(owner)) {
            let file = path.join(checkpoint::PARTITION_METADATA);
            dohle_base::warn!(file = %file.display(), "file is damaged or missing; restoring it from the segment manifest");
            let written = write_atomically(&*self.storage, &file, owner.to_string().as_bytes());
            unless_full(
                written,
                &file,
                "cannot restore the file yet; continuing startup",
            )?;
        }
        Ok(Some(owner))
    }

    /// Renames a log whose topic cannot be identified, or deletes it if it has no records.
    fn set_damaged_aside(
        &self,
        path: &Path,
        name: &TopicPartition,
        error: &io::Error,
    ) -> io::Result<()> {
        if !self.has_records(path)? && self.remove_log(path)? {
            dohle_base::info!(%error, "removed an empty log that was never fully written to disk");
            return Ok(());
        }
        self.rename_aside(path, name, "its topic ID is missing or unreadable")
    }

    fn has_records(&self, path: &Path) -> io::Result<bool> {
        let entries = self.storage.list(path)?;
        let mut entries = entries.iter();
        Ok(entries.any(|entry| entry.name.ends_with(".log") && entry.len > 0))
    }

    fn log_ignored(&self, strays: usize, others: &[String]) {
        let dir = self.path().display();
        if strays > 0 {
            self.dir.strays_added(strays);
            dohle_base::warn!(%dir, strays, "found stray logs (*{STRAY_SUFFIX}); they are not used, and are deleted only if other replicas have their records. `dohle explain` reports the others. To serve their records again, see `dohle log adopt --help`");
        }
        if !others.is_empty() {
            let mut names = others.get(..MAX_LOGGED_NAMES).unwrap_or(others).join(", ");
            if others.len() > MAX_LOGGED_NAMES {
                names += ", …";
            }
            dohle_base::warn!(%dir, folders = others.len(), "ignoring directories that are not partition logs of this broker: {names}");
        }
    }

    /// Sorts the logs so that those with the most bytes to read are at the end, and are opened first. This keeps one thread from finishing long
    /// after the others.
    fn with_bytes_to_read(
        &self,
        waiting: Vec<Waiting>,
        opening: &Opening<'_>,
    ) -> Result<Vec<Waiting>, OpenError> {
        let sized = Mutex::new(Vec::new());
        let errors = Mutex::new(None);
        let measure = |waiting: &mut Waiting| {
            let bytes = recovery::bytes_to_read(&*self.storage, &waiting.path, &waiting.open)?;
            waiting.lacks_segments =
                bytes == 0 && !waiting.open.clean && !self.has_segments(&waiting.path)?;
            io::Result::Ok(bytes)
        };
        parallel::for_each(waiting, opening.threads, |mut waiting| {
            match measure(&mut waiting) {
                Ok(bytes) => sized.lock().push((bytes, waiting)),
                Err(error) => *errors.lock() = Some(OpenError::at(&waiting.path)(error)),
            }
        });
        if let Some(error) = errors.into_inner() {
            return Err(error);
        }
        let mut sized = sized.into_inner();
        let bytes = sized.iter().map(|(bytes, _)| bytes).sum();
        opening.progress.expect(sized.len(), bytes);
        sized.cold_sort_by_key(|(bytes, _)| *bytes);
        Ok(sized.into_iter().map(|(_, waiting)| waiting).collect())
    }

    fn open_all(
        &self,
        waiting: Vec<Waiting>,
        journal: &JournalContents,
        opening: &Opening<'_>,
    ) -> Result<Vec<FoundLog>, OpenError> {
        let results = Mutex::new(Vec::new());
        parallel::for_each(waiting, opening.threads, |waiting| {
            let stored = waiting.stored();
            let log = match self.open(waiting, journal, opening.progress) {
                Ok(log) => Some(Ok(log)),
                Err(error) => self.skip_log(stored, journal, error).err().map(Err),
            };
            opening.progress.log_opened();
            results.lock().extend(log);
        });
        results.into_inner().into_iter().collect()
    }

    fn open(
        &self,
        waiting: Waiting,
        journal: &JournalContents,
        progress: &RecoveryProgress,
    ) -> io::Result<FoundLog> {
        let bytes_read = |bytes| progress.bytes_read(bytes);
        let storage = Arc::clone(&self.storage);
        let mut log = recovery::open_with_journal(
            storage,
            &waiting.path,
            waiting.open,
            &bytes_read,
            journal,
        )?;
        log.incarnation = LogIncarnation::since(waiting.after_checkpoint, &self.count);
        let is_future = log.is_future();
        // The journal has no entries for future replicas.
        if !is_future {
            journal.append_to(&mut log)?;
        }
        log.set_cleaner_checkpoint(waiting.remembered.cleaned);
        Ok(FoundLog {
            log,
            is_future,
            high_watermark: waiting.remembered.high_watermark,
        })
    }

    /// Recovers one log of a stopped broker, so that its own files durably contain its records from the journal.
    pub(super) fn replay_into(
        &self,
        path: &Path,
        name: &TopicPartition,
        journal: &JournalContents,
        config: LogConfig,
    ) -> io::Result<()> {
        let found = self.read_checkpoints()?;
        self.open_stopped((path, name), &found, Some(journal), config)?
            .flush_now()
    }

    /// `journal` is `None` after a clean shutdown.
    pub(super) fn open_stopped(
        &self,
        (path, name): (&Path, &TopicPartition),
        found: &LoadedCheckpoints,
        journal: Option<&JournalContents>,
        config: LogConfig,
    ) -> io::Result<PartitionLog> {
        let owner = self
            .folder_owner(path, name)?
            .ok_or(io::ErrorKind::NotFound)?;
        let remembered = found.of(name, owner.after_checkpoint);
        let waiting = Waiting {
            path: path.to_owned(),
            open: OpenLog {
                topic_partition: name.clone(),
                topic_id: owner.topic_id,
                config,
                recovery_point: remembered.recovery_point,
                log_start: remembered.log_start,
                clean: journal.is_none(),
                has_journal: found.is_readable(CheckpointKind::RecoveryPoint),
                was_compacted: remembered.cleaned.is_some(),
                cleaned_below: remembered.cleaned.unwrap_or_default(),
            },
            remembered,
            after_checkpoint: owner.after_checkpoint,
            lacks_segments: false,
        };
        Ok(self
            .open(
                waiting,
                journal.unwrap_or(&JournalContents::default()),
                &RecoveryProgress::default(),
            )?
            .log)
    }

    /// After a process crash, data in the page cache may not be durable. Flush it now, so that readers need not wait once the broker leads the
    /// log. On a full disk, the flusher does this later, unless some of the data is only in the journal.
    fn flush_recovered(
        &self,
        logs: &mut Vec<FoundLog>,
        found: &LoadedCheckpoints,
        journal: &JournalContents,
        threads: usize,
    ) -> Result<(), OpenError> {
        let mut unflushed: Vec<&mut FoundLog> = logs.iter_mut().collect();
        unflushed.retain(|opened| opened.log.recovery_point() < opened.log.log_end_offset());
        if let Some(file_system) = self.file_system().filter(|_| unflushed.len() >= MANY_LOGS) {
            for some in unflushed.chunks_mut(flushed_together()) {
                flush_together(some, file_system);
            }
        }
        let failures = Mutex::new(Vec::new());
        parallel::for_each(unflushed, threads, |FoundLog { log, is_future, .. }| {
            let mut flushed = log.flush_now();
            if *is_future || !journal.knows(log) {
                flushed = unless_full(
                    flushed,
                    log.directory(),
                    "cannot flush a recovered log yet; continuing startup",
                );
            }
            if let Err(error) = flushed {
                let stored = StoredLog {
                    name: log.topic_partition().clone(),
                    topic_id: log.topic_id(),
                    path: log.directory().to_owned(),
                    offsets: found.of(log.topic_partition(), log.metadata().after_checkpoint),
                };
                failures.lock().push((stored, error));
            }
        });
        for (stored, error) in failures.into_inner() {
            logs.retain(|opened| opened.log.directory() != stored.path);
            self.skip_log(stored, journal, error)?;
        }
        Ok(())
    }
}

/// Leaves a log unflushed after an error.
fn flush_together(logs: &mut [&mut FoundLog], file_system: &dyn FileSystem) {
    let begun = logs
        .iter_mut()
        .filter_map(|log| Some((log.log.begin_flush().ok()??, log)));
    let begun: Vec<_> = begun.collect();
    // An error that concerns one of these logs also fails that log's own sync.
    let _ = file_system.sync();
    parallel::for_each(begun, SYNC_THREADS, |(work, opened)| {
        let up_to = work.up_to;
        match work.run() {
            Ok(()) => opened.log.finish_flush(up_to),
            // The caller flushes the log again, and classifies the error. After a failed sync, the directory is offline.
            Err(_) => opened.log.on_flush_failed(),
        }
    });
}

/// Tolerates a full disk or a process limit, for work that can be done later.
pub(crate) fn unless_full(done: io::Result<()>, at: &Path, what: &str) -> io::Result<()> {
    match done {
        Err(error) if is_shortage(&error) => {
            dohle_base::warn!(at = %at.display(), %error, "{what}");
            Ok(())
        }
        done => done,
    }
}
