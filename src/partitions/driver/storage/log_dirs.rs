//! The log directories of a running node, their flushers, and the handling of directory failures.
//!
//! A partition in a failed directory returns an error immediately, based on the directory's flag. The thread in `directory_failures` then takes the
//! directory's other partitions offline, wakes their waiters, and notifies the controller. If the metadata directory or the last online
//! directory fails, the node is told to stop. A directory that is deleted, unmounted or replaced counts as failed.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::directory_assignments::DirectoryAssignments;
use super::flusher::Flusher;
use dohle_base::disk::identity::is_displaced;
use dohle_base::disk::log_dir::META_PROPERTIES;
use dohle_base::disk::storage::{File, OpenMode};
use dohle_base::disk::{LogDir, Refused};
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_controller::command::ApiError;
use dohle_controller::records::DirectoryId;
use dohle_host::supervisor::Supervisor;
use dohle_log::{LogManager, ReplicaStore};

/// A log directory and its flusher.
#[derive(Debug, Clone)]
pub struct Place {
    pub dir: Arc<LogDir>,
    pub flusher: Arc<Flusher>,
}

impl Place {
    pub fn id(&self) -> Option<DirectoryId> {
        self.dir.id().map(|id| DirectoryId(id.0))
    }
}

/// The maximum number of preferred directories that are remembered for partitions that are not on this node.
const PREFERRED_AT_MOST: usize = 10_000;

#[derive(Debug)]
pub struct LogDirs {
    /// The directories, in configured order. The first holds the metadata.
    places: Vec<Place>,
    /// The open `meta.properties` file of each directory. While the file is open, no other file can get its inode number.
    identities: Vec<(Arc<LogDir>, Arc<dyn File>)>,
    fatal: watch::Sender<Option<String>>,
    pub(crate) assignments: Arc<DirectoryAssignments>,
    pub(crate) supervisor: Supervisor,
    /// The directories that AlterReplicaLogDirs requested for logs that do not exist yet.
    preferred: Mutex<HashMap<TopicPartition, Arc<LogDir>>>,
}

impl LogDirs {
    /// `journal_bytes` is the size of a journal file. 0 disables journals.
    pub fn new(logs: &LogManager, journal_bytes: u64) -> Self {
        let assignments = Arc::default();
        let supervisor = Supervisor::default();
        let place = |store: &ReplicaStore| {
            let journal = (journal_bytes > 0).then(|| store.begin_journal(journal_bytes));
            Place {
                dir: Arc::clone(store.dir()),
                flusher: Arc::new(
                    Flusher::new(journal)
                        .in_dir(store.dir(), &supervisor)
                        .reporting_to(&assignments),
                ),
            }
        };
        let places = logs.stores().iter().map(place).collect();
        let identified = logs.dirs().iter().filter(|dir| dir.id().is_some());
        let identities = identified.filter_map(|dir| {
            let path = dir.path().join(META_PROPERTIES);
            // `claim` has just read the file. Without it, a displaced directory fails at its next missing file instead.
            let file = logs.storage().open(&path, OpenMode::Read).ok()?;
            Some((Arc::clone(dir), file))
        });
        Self {
            places,
            identities: identities.collect(),
            fatal: watch::Sender::new(None),
            supervisor,
            preferred: Mutex::default(),
            assignments,
        }
    }

    pub fn places(&self) -> &[Place] {
        &self.places
    }

    /// Takes a directory offline if it is no longer at its configured path. This check is needed because writes to its open files would still
    /// succeed. Blocks on the disk.
    pub fn fail_displaced(&self) {
        for (dir, file) in &self.identities {
            if dir.is_online() && is_displaced(&**file, &dir.path().join(META_PROPERTIES)) {
                let error = io::Error::other(
                    "its meta.properties is no longer the file that this node opened",
                );
                dir.fail("the directory was deleted, unmounted or replaced", &error);
            }
        }
    }

    /// The log directory that contains `path`.
    pub fn place_of(&self, path: &Path) -> Option<&Place> {
        self.places
            .iter()
            .find(|place| path.starts_with(place.dir.path()))
    }

    pub(crate) fn prefer(&self, name: &TopicPartition, place: &Place) {
        let mut preferred = self.preferred.lock();
        if preferred.len() < PREFERRED_AT_MOST || preferred.contains_key(name) {
            preferred.insert(name.clone(), Arc::clone(&place.dir));
        }
    }

    pub(crate) fn take_preferred(&self, name: &TopicPartition) -> Option<Arc<LogDir>> {
        self.preferred.lock().remove(name)
    }

    pub fn offline(&self) -> usize {
        self.places
            .iter()
            .filter(|place| !place.dir.is_online())
            .count()
    }

    /// The directories that get no new logs.
    pub fn cordoned(&self) -> Vec<DirectoryId> {
        let cordoned = self.places.iter().filter(|place| place.dir.is_cordoned());
        cordoned.filter_map(Place::id).collect()
    }

    pub fn all_online(&self) -> bool {
        self.offline() == 0
    }

    /// Returns an error if nothing may be created, because the metadata directory reserves its remaining space for essential writes.
    pub fn refuse_creation(&self) -> Option<ApiError> {
        let dir = &self.places.first()?.dir;
        (dir.space().refused() == Refused::CoordinatorsToo).then(|| {
            let free = match dir.space().low_inodes() {
                Some(inodes) => format!("{inodes} inodes"),
                None => format!("{} bytes", dir.space().usable()),
            };
            ApiError::new(
                ErrorCode::KafkaStorageError,
                format!(
                    "The log directory {} is too full: {free} are free. Delete topics or records, or enlarge the disk.",
                    dir.path().display(),
                ),
            )
        })
    }

    /// Returns an error if the directories of this many new replicas would use the inodes that are reserved for essential writes.
    pub(crate) fn refuse_replicas(&self, count: u64) -> Option<ApiError> {
        /// The directory and its `partition.metadata`.
        const INODES_PER_REPLICA: u64 = 2;
        let dirs = self.places.iter().map(|place| &place.dir);
        let spare = dirs.map(|dir| dir.space().spare_inodes());
        let spare: u64 = spare.sum::<Option<u64>>()?;
        (count.saturating_mul(INODES_PER_REPLICA) > spare).then(|| {
            ApiError::new(
                ErrorCode::KafkaStorageError,
                format!(
                    "The broker has too few free inodes for {count} more replicas: {spare} are free above the minimum (see df -i). Create fewer partitions, delete topics, or enlarge the file system."
                ),
            )
        })
    }

    /// Resolves when a directory failure forces the node to stop.
    pub async fn failed(&self) -> String {
        let mut fatal = self.fatal.subscribe();
        match fatal.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            // The sender lives as long as `self`.
            Err(_) => std::future::pending().await,
        }
    }

    pub(super) fn on_failure(&self, dir: &LogDir, partitions: usize) {
        let dir_path = dir.path().display();
        dohle_base::error!(dir = %dir_path, count = partitions, "partitions are offline because their log directory failed");
        let reason = dir.failure().unwrap_or_default();
        let first = self.places.first().map(|place| &place.dir);
        let fatal = if let Some(first) = first.filter(|first| !first.is_online()) {
            format!(
                "the log directory {}, which holds the cluster's metadata, has failed ({})",
                first.path().display(),
                first.failure().unwrap_or_default()
            )
        } else if self.offline() == self.places.len() {
            format!("all log directories have failed; the last to fail was {dir_path} ({reason})")
        } else {
            return;
        };
        // The receiver stops the node.
        self.fatal.send_replace(Some(fatal));
    }
}

#[cfg(test)]
mod tests;
