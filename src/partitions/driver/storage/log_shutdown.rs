//! Closes all logs within the time allowed for a clean shutdown.
//!
//! Logs are flushed file by file, many in parallel so that they share file system commits. Closing costs four more syncs per log, for files that
//! startup can verify and rebuild. If a directory has many modified logs, one sync of the file system covers those files, unless it has ever reported an
//! error. Beyond `MAX_FULL_CLOSES`, logs leave their newest indexes and producer state to the directory's summary.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::partition::Partition;
use crate::partitions::Partitions;
use dohle_base::disk::storage::FileSystem;
use dohle_base::parallel;
use dohle_log::{FlushWork, MANY_LOGS, PartitionLog, ReplicaStore, SYNC_THREADS, flushed_together};

/// More threads only contend with each other when no log waits for a sync.
const UNSYNCED_THREADS: usize = 8;
/// The number of logs per directory that create their index files and producer snapshot.
const MAX_FULL_CLOSES: usize = if cfg!(test) { MANY_LOGS } else { 2000 };

impl Partitions {
    /// Flushes and closes every log. Returns the directories in which that failed.
    pub fn close_all(&self) -> BTreeSet<PathBuf> {
        self.rename_deleted();
        // The next start compares its options with the checkpoint that this writes.
        self.review_retention();
        let unclean = parking_lot::Mutex::new(self.retry_cuts());
        let stores = self.logs().stores();
        parallel::for_each(stores.iter().collect(), stores.len(), |store| {
            let mut logs = self.all();
            logs.retain(|partition| Arc::ptr_eq(&partition.dir(), store.dir()));
            if !close_dir(store, logs) {
                unclean.lock().insert(store.dir().path().to_owned());
            }
        });
        unclean.into_inner()
    }

    /// Writes the summary of a directory whose logs are closed and checkpointed. Without a summary, the next startup is only slower.
    pub fn write_summary(&self, store: &ReplicaStore) {
        let written = store.begin_summary().and_then(|mut summary| {
            for partition in self
                .all()
                .iter()
                .filter(|partition| Arc::ptr_eq(&partition.dir(), store.dir()))
            {
                partition.with_log(|log| summary.add(log))?;
            }
            summary.finish()
        });
        if let Err(error) = written {
            dohle_base::warn!(dir = %store.dir().path().display(), %error, "cannot write the shutdown summary; the next startup will open every log");
        }
    }
}

/// Returns whether the next startup can trust all of these logs.
fn close_dir(store: &ReplicaStore, logs: Vec<Arc<Partition>>) -> bool {
    let (mut written, mut others): (Vec<_>, Vec<_>) = logs
        .iter()
        .cloned()
        .partition(|partition| partition.with_log(|log| log.lacks_snapshot()));
    let file_system = store.file_system().filter(|_| written.len() >= MANY_LOGS);
    let Some(file_system) = file_system.filter(|whole| whole.sync().is_ok()) else {
        return close_each(logs, SYNC_THREADS, PartitionLog::close_clean);
    };
    let mut flushes = logs
        .iter()
        .filter_map(|log| Some((log, log.begin_last_flush()?)))
        .peekable();
    while flushes.peek().is_some() {
        flush_together(
            flushes.by_ref().take(flushed_together()).collect(),
            file_system,
        );
    }
    others.extend(written.drain(..written.len().min(MAX_FULL_CLOSES)));
    let are_closed = close_each(others, UNSYNCED_THREADS, PartitionLog::close_unsynced)
        & close_each(written, UNSYNCED_THREADS, PartitionLog::close_for_summary);
    let synced = file_system.sync().inspect_err(|error| {
        dohle_base::error!(dir = %store.dir().path().display(), %error, "failed to flush closed logs");
    });
    are_closed && synced.is_ok()
}

fn flush_together(begun: Vec<(&Arc<Partition>, FlushWork)>, file_system: &dyn FileSystem) {
    // This only speeds up the syncs below. The last sync of `close_dir` repeats any error.
    let _ = file_system.sync();
    parallel::for_each(begun, SYNC_THREADS, |(partition, work)| {
        partition.finish_flush(work.up_to, work.run());
    });
}

fn close_each(
    logs: Vec<Arc<Partition>>,
    threads: usize,
    close: fn(&mut PartitionLog) -> std::io::Result<()>,
) -> bool {
    let are_closed = AtomicBool::new(true);
    parallel::for_each(logs, threads, |partition| {
        if let Err(error) = partition.close_by(close)
            && partition.dir().is_online()
        {
            dohle_base::error!(%partition, %error, "failed to close log");
            are_closed.store(false, Ordering::Relaxed);
        }
    });
    are_closed.into_inner()
}

#[cfg(test)]
mod tests;
