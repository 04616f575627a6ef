//! Closes all logs within the time allowed for a clean shutdown.
//!
//! A small number of logs are flushed file by file, many in parallel so that they share file system commits. That costs four syncs per log,
//! so if a directory has many modified logs, their files are only written and the whole file system is synced instead.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::partition::Partition;
use crate::partitions::Partitions;
use dohle_base::disk::storage::FileSystem;
use dohle_base::parallel;
use dohle_log::{FlushWork, MANY_LOGS, PartitionLog, ReplicaStore, flushed_together};

const THREADS: usize = 64;

impl Partitions {
    /// Flushes and closes every log. Returns the directories in which that failed.
    pub fn close_all(&self) -> BTreeSet<PathBuf> {
        self.rename_deleted();
        let unclean = parking_lot::Mutex::new(BTreeSet::new());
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
}

/// Returns whether the next startup can trust all of these logs.
fn close_dir(store: &ReplicaStore, logs: Vec<Arc<Partition>>) -> bool {
    let written = logs
        .iter()
        .filter(|partition| partition.with_log(|log| log.lacks_snapshot()));
    let Some(file_system) = store.file_system().filter(|_| written.count() >= MANY_LOGS) else {
        return close_each(logs, PartitionLog::close_clean);
    };
    for some in logs.chunks(flushed_together()) {
        flush_together(some, file_system);
    }
    let are_closed = close_each(logs, PartitionLog::close_unsynced);
    let synced = file_system.sync().inspect_err(|error| {
        dohle_base::error!(dir = %store.dir().path().display(), %error, "failed to flush closed logs");
    });
    are_closed && synced.is_ok()
}

fn flush_together(logs: &[Arc<Partition>], file_system: &dyn FileSystem) {
    let begun = logs
        .iter()
        .filter_map(|log| Some((log, log.begin_last_flush()?)));
    let mut begun: Vec<_> = begun.collect();
    let works = begun.iter_mut().map(|(_, work)| work);
    let is_done = works.len() == 0 || FlushWork::run_together(works, file_system).is_ok();
    for (partition, work) in begun {
        // The error may concern other files, so sync each log individually to find out.
        partition.finish_flush(work.up_to, if is_done { Ok(()) } else { work.run() });
    }
}

fn close_each(
    logs: Vec<Arc<Partition>>,
    close: fn(&mut PartitionLog) -> std::io::Result<()>,
) -> bool {
    let are_closed = AtomicBool::new(true);
    parallel::for_each(logs, THREADS, |partition| {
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
