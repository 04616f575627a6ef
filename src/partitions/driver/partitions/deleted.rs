//! Removes deleted partitions from the background queues, and renames their directories: immediately, or on a background thread if there are many.
//!
//! The thread that applies commits also keeps the ensemble alive, and 100,000 renames take seconds. Invariant: a directory is renamed
//! before a new log is created in its place, and before a clean shutdown is recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::Partitions;
use crate::partition::Partition;
use dohle_base::error::ErrorCode;
use dohle_base::types::{TimestampMs, TopicPartition};
use dohle_log::{LogManager, MANY_LOGS};

/// Deleted partitions that are closed but not renamed yet. The lock is held during each rename.
pub(super) type Deleted = Arc<Mutex<BTreeMap<TopicPartition, (Arc<Partition>, TimestampMs)>>>;

/// Requests and threads can hold a removed partition for a while, so one sweep is not enough.
const SWEEPS_PER_REMOVAL: u32 = 60;

impl Partitions {
    /// Closes a partition that has left the table. Waiting requests fail with `code`.
    pub(super) fn close_removed(&self, partition: &Partition, code: ErrorCode) {
        partition.close(code);
        self.maker.remove(partition);
        self.upkeep
            .remaining_sweeps
            .store(SWEEPS_PER_REMOVAL, Relaxed);
    }

    /// Drops the flushers' weak references to removed partitions, each of which keeps kilobytes allocated. Called once per second.
    pub(crate) fn sweep_removed(&self) {
        if self.upkeep.remaining_sweeps.load(Relaxed) > 0 {
            self.upkeep.remaining_sweeps.fetch_sub(1, Relaxed);
            for place in self.dirs.places() {
                place.flusher.forget_dropped();
            }
        }
    }

    pub(super) fn note_deleted(&self, partition: &Arc<Partition>, now: TimestampMs) {
        let name = TopicPartition::new(Arc::clone(&partition.topic), partition.index.0);
        self.deleted
            .lock()
            .insert(name, (Arc::clone(partition), now));
    }

    /// Called after a commit that deleted topics.
    pub(super) fn schedule_renames(&self) {
        let (deleted, logs) = (Arc::clone(&self.deleted), Arc::clone(&self.logs));
        let (rename, supervisor) = (
            move || rename_all(&deleted, &logs),
            self.supervisor().clone(),
        );
        let thread = std::thread::Builder::new().name("log-delete".into());
        let is_few = self.deleted.lock().len() < MANY_LOGS;
        if is_few
            || thread
                .spawn(move || supervisor.run_until_done("log-delete", rename))
                .is_err()
        {
            self.rename_deleted();
        }
    }

    /// Renames all remaining partitions synchronously.
    pub(crate) fn rename_deleted(&self) {
        rename_all(&self.deleted, &self.logs);
    }

    /// Renames a deleted partition now, because a new topic needs its name.
    pub(super) fn release_name(&self, name: &TopicPartition) {
        let mut deleted = self.deleted.lock();
        if let Some((partition, at)) = deleted.remove(name) {
            rename(&self.logs, &partition, at);
        }
    }
}

fn rename_all(deleted: &Deleted, logs: &LogManager) {
    loop {
        let mut deleted = deleted.lock();
        let Some((_, (partition, at))) = deleted.pop_first() else {
            return;
        };
        rename(logs, &partition, at);
        // Unlock fairly. Otherwise, topics that are being created concurrently would each wait a long time for this lock.
        parking_lot::MutexGuard::unlock_fair(deleted);
    }
}

fn rename(logs: &LogManager, partition: &Partition, at: TimestampMs) {
    // If the directory is offline, the next startup finds the log as a stray.
    if partition.dir().is_online()
        && let Err(error) = partition.with_log(|log| logs.delete(log, at))
    {
        dohle_base::error!(%partition, %error, "failed to rename a deleted partition's directory");
    }
}
