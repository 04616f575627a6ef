//! A node's log directories: who owns them, which are online, and where to place the next log.
//!
//! Only one process can use a directory at a time (`.lock`). A failed directory goes offline while the others keep serving (KIP-112), except
//! that the node cannot run without the first directory, which holds the metadata. A `ReplicaStore` manages the contents of each directory.
//! All file access goes through `LogDirStorage`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::claim::{self, Admitted, StartingNode};
use super::journal_volume::VolumeError;
use super::replica_store::missing_files::{MissingFile, OnlyReplica};
use super::replica_store::{FoundLog, Opening, ReplicaStore};
use crate::partition::log_config::LogConfig;
use crate::partition::partition_log::PartitionLog;
use crate::partition::retention::FilesToDelete;
use crate::startup::recovery_progress::RecoveryProgress;
use dohle_base::cold::ColdSort;
use dohle_base::config::broker::absolute;
use dohle_base::disk::log_dir::{LogDir, LogDirFailureChannel};
use dohle_base::disk::log_dir_storage::{LogDirStorage, in_words_at, is_process_limit};
use dohle_base::disk::storage::{Lock, Space, Storage};
use dohle_base::types::{NodeId, TimestampMs, TopicId, TopicPartition};

/// The subdirectory of the first log directory that holds ZAB's files.
pub const ZAB_DIR: &str = "zab";

const LOCK: &str = ".lock";
/// How often startup logs its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Why the directories cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("log.dirs: {} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error("log.dirs: {} belongs to {what} {found}, not to {what} {wanted}", .dir.display())]
    Foreign {
        dir: PathBuf,
        what: &'static str,
        found: String,
        wanted: String,
    },
    #[error(
        "log.dirs: {} contains Apache Kafka data ({found}), which dohle cannot use in place. Give dohle its own directory. \
         To migrate the data, use dohle import for a stopped Kafka cluster or dohle link for a running one", .dir.display()
    )]
    Kafkas { dir: PathBuf, found: &'static str },
    #[error(
        "log.dirs: {} contains logs of cluster {cluster} but no cluster metadata (the zab directory). If another directory \
         has the metadata, list that one first. If it is on a disk that is not mounted, mount the disk. If the metadata is lost and the \
         cluster has other voters, set ensemble.voters; if it has none, run dohle standalone to recover the topics from their \
         directories. If these are Apache Kafka logs, dohle cannot use them in place: give dohle its own \
         directory, and migrate the data with dohle import for a stopped Kafka cluster or dohle link for a running one", .dir.display()
    )]
    NoMetadata { dir: PathBuf, cluster: String },
    #[error(
        "log.dirs: the cluster metadata is in {}, but {} is listed first. \
         List the directory with the metadata first. Neither directory was modified", .metadata.display(), .first.display()
    )]
    NotFirst { first: PathBuf, metadata: PathBuf },
    #[error(
        "log.dirs: {} is empty, but {} contains this node's logs for cluster {cluster}. The first log directory \
         should contain the cluster metadata. Do not modify {}. If the disk for {} is not mounted, mount it; if it was wiped or \
         replaced and the cluster has other voters, set ensemble.voters; if it has none, restore the disk from a backup, or run \
         dohle standalone to recover the remaining topics. Then start the node again. Neither directory was modified", .first.display(), .logs.display(), .logs.display(), .first.display()
    )]
    Emptied {
        first: PathBuf,
        logs: PathBuf,
        cluster: String,
    },
    #[error(
        "log.dirs: {} is not empty (found {found}) and is not a dohle log directory (no meta.properties). \
         If you copied a log directory into it, specify that subdirectory. \
         Otherwise, specify an empty or new directory, or set log.dirs.allow.other.files=true to use this one \
         and leave the existing files untouched", .dir.display()
    )]
    Filled { dir: PathBuf, found: String },
    #[error("log.dirs: {}: an import or a restore into this directory did not finish. Run the same dohle import or dohle restore command again", .dir.display())]
    Importing { dir: PathBuf },
    #[error("log.dirs: {} and {} have the same directory.id {id}: one is a copy of the other", .first.display(), .second.display())]
    SameId {
        first: PathBuf,
        second: PathBuf,
        id: TopicId,
    },
    #[error("log.dirs: {} was written by a newer release of dohle (storage format {format}): run that release instead", .dir.display())]
    NewerFormat { dir: PathBuf, format: u32 },
    #[error("log.dirs: {}: {}", .path.display(), in_words_at(.path, .error))]
    Io { path: PathBuf, error: io::Error },
}

impl OpenError {
    pub fn at(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
        let path = path.to_owned();
        move |error| OpenError::Io { path, error }
    }
}

#[derive(Debug)]
pub struct LogManager {
    storage: Arc<dyn Storage>,
    dirs: Vec<Arc<LogDir>>,
    /// The replica state of each directory, in the same order.
    stores: Vec<ReplicaStore>,
    failures: Arc<LogDirFailureChannel>,
    admitted: Admitted,
    /// Held until the process exits.
    _locks: Vec<Box<dyn std::any::Any + Send + Sync>>,
    /// The lock files that this process created.
    new_locks: Vec<PathBuf>,
}

fn take(storage: &dyn Storage, dir: &Path) -> Result<Lock, OpenError> {
    storage.create_dir_all(dir).map_err(OpenError::at(dir))?;
    let path = dir.join(LOCK);
    let lock = storage.lock(&path).map_err(OpenError::at(&path))?;
    lock.ok_or_else(|| OpenError::InUse(dir.to_owned()))
}

impl LogManager {
    /// Locks the directories, and creates the missing ones. `load` opens their logs.
    pub fn open(plain: Arc<dyn Storage>, dirs: Vec<PathBuf>) -> Result<Self, OpenError> {
        let failures = Arc::new(LogDirFailureChannel::default());
        let dirs: Vec<Arc<LogDir>> = dirs
            .into_iter()
            .map(|dir| Arc::new(LogDir::new(dir, Arc::clone(&failures))))
            .collect();
        let storage: Arc<dyn Storage> =
            Arc::new(LogDirStorage::new(Arc::clone(&plain), dirs.clone()));
        let store = |dir: &Arc<LogDir>| ReplicaStore::new(Arc::clone(&storage), Arc::clone(dir));
        let mut logs = Self {
            stores: dirs.iter().map(store).collect(),
            storage,
            dirs,
            failures,
            admitted: Admitted::default(),
            _locks: Vec::new(),
            new_locks: Vec::new(),
        };
        let (mut locks, mut new_locks) = (Vec::new(), Vec::new());
        logs.for_each_online(|dir| {
            let path = dir.path().join(LOCK);
            let is_new = !logs.storage.exists(&path);
            // Bypass failure detection: a path that cannot be locked is not a failed disk.
            locks.push(take(&*plain, dir.path())?);
            new_locks.extend(is_new.then_some(path));
            Ok(())
        })?;
        (logs._locks, logs.new_locks) = (locks, new_locks);
        Ok(logs)
    }

    /// Runs `act` on every online directory. A directory that fails goes offline, unless it is the first. Any error other than a disk failure
    /// stops the iteration.
    pub(super) fn for_each_online(
        &self,
        mut act: impl FnMut(&Arc<LogDir>) -> Result<(), OpenError>,
    ) -> Result<(), OpenError> {
        for (at, dir) in self.dirs.iter().enumerate() {
            if at > 0 && !dir.is_online() {
                continue;
            }
            match act(dir) {
                Err(error) if MissingFile::of(&error).is_some() => return Err(error),
                Err(OpenError::Io { path, error })
                    if at > 0 && !is_process_limit(&error) && !VolumeError::is_cause_of(&error) =>
                {
                    dir.fail(&format!("cannot use {}", path.display()), &error);
                }
                other => other?,
            }
        }
        Ok(())
    }

    /// All file access in the log directories goes through this storage.
    pub fn storage(&self) -> &Arc<dyn Storage> {
        &self.storage
    }

    /// The directories, in configured order. The first holds the metadata.
    pub fn dirs(&self) -> &[Arc<LogDir>] {
        &self.dirs
    }

    pub fn online_paths(&self) -> impl Iterator<Item = &Path> {
        let online = self.dirs.iter().filter(|dir| dir.is_online());
        online.map(|dir| dir.path())
    }

    /// The log directory that contains `path`.
    pub fn dir_of(&self, path: &Path) -> Option<&Arc<LogDir>> {
        self.dirs.iter().find(|dir| path.starts_with(dir.path()))
    }

    /// The replica state of each directory.
    pub fn stores(&self) -> &[ReplicaStore] {
        &self.stores
    }

    /// The replica state of the directory that contains `path`.
    pub fn store_of(&self, path: &Path) -> io::Result<&ReplicaStore> {
        let mut stores = self.stores.iter();
        let store = stores.find(|store| path.starts_with(store.dir().path()));
        store.ok_or_else(|| {
            io::Error::other(format!("{} is not in any log directory", path.display()))
        })
    }

    pub fn failures(&self) -> &LogDirFailureChannel {
        &self.failures
    }

    /// The candidate directories for a new log, best first: of those with free space, the one with the fewest logs. Cordoned directories are
    /// used only if all are cordoned, because an assigned replica must be stored somewhere.
    pub fn dirs_for_new_log(&self) -> Vec<Arc<LogDir>> {
        let online = self.dirs.iter().filter(|dir| dir.is_online());
        let mut dirs: Vec<Arc<LogDir>> = online.cloned().collect();
        if dirs.iter().any(|dir| !dir.is_cordoned()) {
            dirs.retain(|dir| !dir.is_cordoned());
        }
        dirs.cold_sort_by_key(|dir| (dir.space().refused(), dir.log_count()));
        dirs
    }

    /// Total and usable bytes of the file system under a directory.
    pub fn space(&self, dir: &Path) -> io::Result<Space> {
        self.storage.space(dir)
    }

    pub fn inodes(&self, dir: &Path) -> io::Result<Option<Space>> {
        self.storage.inodes(dir)
    }

    /// Sets the exceptions that let startup accept directories that it would otherwise reject.
    pub fn admitting(mut self, admitted: Admitted) -> Self {
        self.admitted = admitted;
        self
    }

    /// Applies `log.durable.journal.dir`, which may be empty. `check_files` looks for the journals there, and `load` puts the new ones there.
    pub fn with_journal_dir(mut self, dir: &str) -> Self {
        for store in &mut self.stores {
            store.journal_dir = (!dir.is_empty()).then(|| absolute(Path::new(dir)));
        }
        self
    }

    /// Checks that the directories belong to this node and cluster, and writes `meta.properties` to new ones. Before the node has joined a
    /// cluster, checks only that they can belong to it. Returns the ids of the online directories.
    pub fn claim(&self, node: NodeId, cluster_id: Option<&str>) -> Result<Vec<TopicId>, OpenError> {
        let claimant = StartingNode {
            node,
            cluster: cluster_id,
            admitted: self.admitted,
        };
        let mut seen = Vec::new();
        self.for_each_online(|dir| {
            seen.push(claim::inspect(&*self.storage, dir.path())?);
            Ok(())
        })?;
        claim::validate(&seen, claimant).inspect_err(|_| self.remove_foreign_locks(&seen))?;
        let mut claimed = Vec::new();
        self.for_each_online(|dir| {
            if let Some(seen) = seen.iter().find(|seen| seen.path == dir.path()) {
                let id = claim::mark(&*self.storage, seen, claimant)?;
                dir.identify(id);
                claimed.push(id);
            }
            Ok(())
        })?;
        Ok(claimed)
    }

    /// Removes the lock file from directories that do not belong to dohle.
    fn remove_foreign_locks(&self, seen: &[claim::InspectedDir]) {
        let foreign = seen.iter().filter(|dir| dir.is_foreign());
        for lock in foreign.map(|dir| dir.path.join(LOCK)) {
            if self.new_locks.contains(&lock) {
                // Startup is already failing with a more useful error.
                let _ = self.storage.remove_file(&lock);
            }
        }
    }

    /// Limits the number of open segment files.
    pub fn limit_open_files(&self, limit: usize) {
        if let Some(files) = self.storage.open_files() {
            files.set_limit(limit);
        }
    }

    /// Closes the segment files that have not been used since the last call.
    pub fn close_idle_files(&self) {
        if let Some(files) = self.storage.open_files() {
            files.close_idle();
        }
    }

    /// Opens all logs, and recovers them after a crash. Recovery depends on the topic's config, because a compacted log has gaps.
    pub fn load(
        &self,
        config_of: &dyn Fn(&str) -> LogConfig,
        recovery_threads: usize,
        progress: &RecoveryProgress,
    ) -> Result<Vec<FoundLog>, OpenError> {
        self.load_requiring(&Vec::new, config_of, recovery_threads, progress)
    }

    /// Like `load`, but fails with a `MissingFile` if one of `only_replicas` has lost its directory.
    pub fn load_requiring(
        &self,
        only_replicas: &dyn Fn() -> Vec<OnlyReplica>,
        config_of: &dyn Fn(&str) -> LogConfig,
        recovery_threads: usize,
        progress: &RecoveryProgress,
    ) -> Result<Vec<FoundLog>, OpenError> {
        self.check_files()?;
        let opening = Opening {
            only_replicas,
            stores: &self.stores,
            config_of,
            threads: recovery_threads.max(1),
            progress,
        };
        let mut found = Vec::new();
        let load = || {
            self.replay_relocated(&opening)?;
            self.for_each_online(|dir| {
                let store = self
                    .store_of(dir.path())
                    .map_err(OpenError::at(dir.path()))?;
                let logs = store.load(&opening)?;
                store.place_journal()?;
                found.extend(logs);
                Ok(())
            })
        };
        progress.during(
            PROGRESS_INTERVAL,
            |state| dohle_base::info!("{state}"),
            load,
        )?;
        Ok(found)
    }

    /// See `replica_store::relocated`. A failed replay stops the startup, which would otherwise empty the journal.
    fn replay_relocated(&self, opening: &Opening<'_>) -> Result<(), OpenError> {
        if self.stores.len() < 2 || !self.stores.iter().any(ReplicaStore::may_need_replay) {
            return Ok(());
        }
        let (mut logs, mut journals) = (Vec::new(), Vec::new());
        self.for_each_online(|dir| {
            let unlisted = self
                .store_of(dir.path())
                .and_then(ReplicaStore::unlisted_logs);
            logs.extend(unlisted.map_err(OpenError::at(dir.path()))?);
            Ok(())
        })?;
        if logs.is_empty() {
            return Ok(());
        }
        self.for_each_online(|dir| {
            let at_dir = || OpenError::at(dir.path());
            let store = self.store_of(dir.path()).map_err(at_dir())?;
            journals.push((store, store.journal_for_relocated().map_err(at_dir())?));
            Ok(())
        })?;
        for log in logs {
            log.replay(&journals, opening)?;
        }
        Ok(())
    }

    /// See `ReplicaStore::make`.
    pub fn create(
        &self,
        topic_partition: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        dir: &LogDir,
    ) -> io::Result<PartitionLog> {
        let store = self.store_of(dir.path())?;
        self.check_opened(topic_partition, topic_id)?;
        // After a crash, the new log must not look like an earlier replica that was relocated. A failure of another disk must not prevent its creation.
        for other in self
            .stores
            .iter()
            .filter(|other| other.dir().is_online() && other.dir().path() != dir.path())
        {
            let _ = other.forget_journaled(topic_partition, topic_id);
        }
        store.make(topic_partition, topic_id, config)
    }

    /// See `ReplicaStore::delete`.
    pub fn delete(&self, log: &mut PartitionLog, now: TimestampMs) -> io::Result<()> {
        self.store_of(log.directory())?.delete(log, now)
    }

    /// See `ReplicaStore::put_aside`.
    pub fn put_stray_aside(
        &self,
        log: PartitionLog,
        reason: &str,
        now: TimestampMs,
    ) -> io::Result<()> {
        self.store_of(log.directory())?.put_aside(log, reason, now)
    }

    /// Schedules the deletion of files that retention has renamed.
    pub fn doom(&self, files: FilesToDelete) {
        let first = files.paths.first().map(|path| self.store_of(path));
        if let Some(Ok(store)) = first {
            store.doom(files);
        }
    }

    /// Deletes all renamed files in a directory without waiting for the delay, because its disk is full.
    pub fn remove_doomed_in(&self, dir: &LogDir) {
        if let Ok(store) = self.store_of(dir.path()) {
            store.remove_pending_while(|_| true, || true);
        }
    }
}

#[cfg(test)]
mod tests;
