//! Flushes logs through their own files, on a small pool of threads, so that the journal's rounds never wait for a segment.
//!
//! Two kinds of logs come here. A log with a large write skips the journal, so that bulk data is written once. A log's first flush after startup or a roll
//! writes and renames small files, which the journal cannot do. Thousands of first flushes take seconds, so they have a queue of their own.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::partition::Partition;
use crate::storage::disk_status::Progress;
use dohle_base::disk::storage::FileSystem;
use dohle_base::metrics::Metrics;
use dohle_base::parallel;
use dohle_log::{FlushWork, Journal, flushed_together};

/// The number of logs that are synced concurrently.
const THREADS: usize = 8;
/// A thread exits after being idle for this long.
const IDLE: Duration = Duration::from_secs(10);
/// With this many logs or more, the whole file system is synced instead.
pub(super) const MANY_FILES: usize = 32;

/// The means to sync the logs of one directory.
#[derive(Debug)]
pub(super) struct Disk {
    /// Opened before anything is written, so that a sync reports every later write error.
    pub file_system: Option<Arc<dyn FileSystem>>,
    /// Identifies the directory.
    pub journal: Option<Arc<Journal>>,
    pub metrics: Arc<Metrics>,
}

impl Disk {
    /// False if the log has moved since it was queued or journaled. It cannot move while its flush is in progress.
    fn holds(&self, partition: &Partition) -> bool {
        partition.flusher().journal.as_ref().map(Arc::as_ptr)
            == self.journal.as_ref().map(Arc::as_ptr)
    }

    /// Many logs share a sync of the file system, because separate syncs would each wait for their own commit.
    pub fn flush(&self, mut files: Vec<(Arc<Partition>, FlushWork)>) {
        let moved = files.extract_if(.., |(partition, _)| !self.holds(partition));
        self.flush_each(moved.collect());
        if files.len() >= MANY_FILES
            && let Some(file_system) = &self.file_system
        {
            let started = Instant::now();
            match FlushWork::run_together(files.iter_mut().map(|(_, work)| work), &**file_system) {
                Ok(()) => {
                    for (partition, work) in files {
                        partition.finish_flush(work.up_to, Ok(()));
                    }
                    return self.metrics.log_flushed(started.elapsed());
                }
                // The error may concern other files, so sync these individually to find out.
                Err(error) => dohle_base::debug!(%error, "failed to sync the file system"),
            }
        }
        self.flush_each(files);
    }

    fn flush_each(&self, files: Vec<(Arc<Partition>, FlushWork)>) {
        let threads = files.len().div_ceil(4).min(THREADS);
        parallel::for_each(files, threads, |(partition, work)| {
            let started = Instant::now();
            partition.finish_flush(work.up_to, work.run());
            self.metrics.log_flushed(started.elapsed());
        });
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    regular: VecDeque<Arc<Partition>>,
    first: VecDeque<Arc<Partition>>,
    /// A thread is running many first flushes. Further ones accumulate meanwhile.
    is_flushing_many: bool,
    /// The two queues take turns.
    took_first: bool,
    threads: usize,
    busy_threads: usize,
    is_stopping: bool,
}

#[derive(Debug, Default)]
pub(super) struct FileFlushes {
    pub queue: Mutex<Queue>,
    filled: Condvar,
}

impl FileFlushes {
    pub fn add(&self, partitions: Vec<Arc<Partition>>) {
        let (first, regular): (Vec<_>, Vec<_>) = partitions
            .into_iter()
            .partition(|partition| partition.needs_first_flush());
        let mut queue = self.queue.lock();
        for _ in 0..(first.len() + regular.len()).min(THREADS) {
            self.filled.notify_one();
        }
        queue.first.extend(first);
        queue.regular.extend(regular);
    }

    /// Calls `spawn` for each missing thread, which must call `run`. If no thread can be started, the caller does the work.
    pub fn start_threads(&self, spawn: impl Fn() -> bool, disk: &Disk, progress: &Progress) {
        let mut queue = self.queue.lock();
        let wanted = queue.busy_threads + queue.regular.len() + queue.first.len();
        while queue.threads < wanted.min(THREADS) && spawn() {
            queue.threads += 1;
        }
        while queue.threads == 0 && Self::step(&mut queue, disk, progress) {}
    }

    /// Lets the threads exit once the queues are empty.
    pub fn stop(&self) {
        self.queue.lock().is_stopping = true;
        self.filled.notify_all();
    }

    pub fn run(&self, disk: &Disk, progress: &Progress) {
        let (mut queue, mut is_idle) = (self.queue.lock(), false);
        loop {
            if Self::step(&mut queue, disk, progress) {
                is_idle = false;
            } else if is_idle || queue.is_stopping {
                queue.threads -= 1;
                return;
            } else {
                is_idle = self.filled.wait_for(&mut queue, IDLE).timed_out();
            }
        }
    }

    /// Flushes one log, or many together. Returns false if none was waiting.
    pub fn step(queue: &mut MutexGuard<'_, Queue>, disk: &Disk, progress: &Progress) -> bool {
        let is_first = !queue.first.is_empty()
            && !queue.is_flushing_many
            && (queue.regular.is_empty() || !queue.took_first);
        let waiting = if is_first {
            &mut queue.first
        } else {
            &mut queue.regular
        };
        let count = match waiting.len() {
            0 => return false,
            many if many >= MANY_FILES && disk.file_system.is_some() => {
                many.min(flushed_together())
            }
            _ => 1,
        };
        let logs: Vec<_> = waiting.drain(..count).collect();
        let is_many_first = is_first && count > 1;
        queue.is_flushing_many |= is_many_first;
        queue.took_first = is_first;
        queue.busy_threads += 1;
        MutexGuard::unlocked(queue, || match is_many_first {
            // This takes long on a healthy disk too, so the watchdog must not time it.
            true => flush(logs, disk),
            false => progress.during(|| flush(logs, disk)),
        });
        queue.busy_threads -= 1;
        queue.is_flushing_many &= !is_many_first;
        true
    }
}

fn flush(logs: Vec<Arc<Partition>>, disk: &Disk) {
    let begun = logs
        .iter()
        .filter_map(|log| Some((Arc::clone(log), log.begin_file_flush()?)));
    disk.flush(begun.collect());
    logs.iter().for_each(Partition::end_file_flush);
}
