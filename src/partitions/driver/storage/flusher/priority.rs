//! Registers flushes with the scheduler of their disk. A new log's first flush syncs five files and directories, so it yields to the flushes of other logs.
//! So does the flush of a replica that is catching up.

use std::sync::Arc;

use super::file_flushes::Disk;
use crate::partition::{FileFlush, Partition};
use crate::storage::disk_status::Progress;
use dohle_base::disk::LogDir;
use dohle_base::disk::background::Work;
use dohle_log::SYNC_THREADS;

/// An urgent first flush joins the regular flushes while fewer than this many are queued. Thousands of logs can roll together.
const SHORT_QUEUE: usize = 32;

/// Whether a flush joins the regular ones, of which `queued` are waiting. An urgent first flush does, as after a roll, so that it does not wait for a new
/// topic's logs.
pub(super) fn is_regular(kind: FileFlush, queued: usize) -> bool {
    kind == FileFlush::Regular || kind == FileFlush::UrgentFirst && queued < SHORT_QUEUE
}

/// Runs a flush to which the background work on the disk of `dir` yields.
pub(super) fn foreground<T>(dir: Option<&LogDir>, flush: impl FnOnce() -> T) -> T {
    match dir {
        Some(dir) => dir.scheduler().foreground(flush),
        None => flush(),
    }
}

pub(super) fn flush_files(logs: Vec<Arc<Partition>>, is_first: bool, disk: &Arc<Disk>) {
    let threads = logs.len().div_ceil(4).min(SYNC_THREADS);
    let (dir, shared) = (logs.first().map(|log| log.dir()), Arc::clone(disk));
    if !is_first {
        let flush = move |log| shared.flush_files(&log);
        return foreground(dir.as_deref(), || {
            _ = disk.sync_pool.map(logs, threads, flush)
        });
    }
    disk.sync_pool.map(logs, threads, move |log| {
        let dir = log.dir();
        let _step = log
            .may_delay_flush()
            .then(|| dir.scheduler().step(Work::FirstFlush));
        shared.flush_files(&log);
    });
}

pub(super) fn flush_copy(log: &Arc<Partition>, disk: &Disk, progress: &Progress) {
    let dir = log.dir();
    let step = dir.scheduler().step(Work::Copy);
    let bytes = log.pending_bytes();
    progress.during(|| disk.flush_files(log));
    step.finish(bytes);
    log.drop_cached_copy();
}
