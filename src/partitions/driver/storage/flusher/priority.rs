//! Registers flushes with the scheduler of their disk. A new log's first flush syncs five files and directories, so it yields to the flushes of other logs.

use std::sync::Arc;

use crate::partition::Partition;
use dohle_base::disk::background::Work;
use dohle_base::parallel;
use dohle_log::SYNC_THREADS;

/// An urgent first flush joins the regular flushes while fewer than this many are queued. Thousands of logs can roll together.
const SHORT_QUEUE: usize = 32;

type Logs = Vec<Arc<Partition>>;

/// Separates first flushes from regular ones, of which `queued` are waiting. An urgent one, as after a roll, counts as regular, so that it does not wait for a new topic's logs.
pub(super) fn split_first(logs: Logs, queued: impl Fn() -> usize) -> (Logs, Logs) {
    let mut urgent = 0;
    logs.into_iter().partition(|log| {
        if !log.needs_first_flush() {
            return false;
        }
        let is_urgent = !log.may_delay_flush();
        urgent += usize::from(is_urgent);
        !is_urgent || queued() + urgent > SHORT_QUEUE
    })
}

/// Runs a flush to which the background work on the disk of `log` yields.
pub(super) fn foreground<T>(log: Option<&Arc<Partition>>, flush: impl FnOnce() -> T) -> T {
    match log {
        Some(log) => log.dir().scheduler().foreground(flush),
        None => flush(),
    }
}

pub(super) fn flush_files(logs: Logs, is_first: bool, flush: impl Fn(Logs) + Sync) {
    if !is_first {
        return foreground(logs.first().cloned().as_ref(), || flush(logs));
    }
    let threads = logs.len().div_ceil(4).min(SYNC_THREADS);
    parallel::for_each(logs, threads, |log| {
        let dir = log.dir();
        let _step = log
            .may_delay_flush()
            .then(|| dir.scheduler().step(Work::FirstFlush));
        flush(vec![log]);
    });
}
