//! Makes the background work of a log directory yield to the flushes that producers wait for.
//!
//! `schedule` decides, and `DiskScheduler` blocks the threads that do the work. A job either takes each `Step` itself, or calls `run_as`, which turns
//! its large reads and writes into steps. Neither may happen under a partition's lock, because that partition's producers would wait too.

mod file_steps;
mod schedule;

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, FairMutex, Mutex, MutexGuard};

pub use self::schedule::Work;
use self::schedule::{Decision, PerWork, Schedule};

thread_local! {
    static CURRENT: Cell<Option<Work>> = const { Cell::new(None) };
}

/// Runs `job`, and schedules its reads and writes in any log directory as `work`. `None` exempts a part of an enclosing job.
pub fn run_as<T>(work: impl Into<Option<Work>>, job: impl FnOnce() -> T) -> T {
    struct Restore(Option<Work>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let _restore = Restore(CURRENT.replace(work.into()));
    job()
}

#[derive(Debug)]
pub struct DiskScheduler {
    schedule: Mutex<Schedule>,
    changed: Condvar,
    /// Held by the first queued step of each kind, so that a flush wakes few threads.
    queues: PerWork<FairMutex<()>>,
    /// The writes that `schedule` has not counted yet.
    written_bytes: AtomicU64,
    origin: Instant,
}

impl Default for DiskScheduler {
    fn default() -> Self {
        Self {
            schedule: Mutex::default(),
            changed: Condvar::new(),
            queues: PerWork::default(),
            written_bytes: AtomicU64::new(0),
            origin: Instant::now(),
        }
    }
}

impl DiskScheduler {
    /// Runs a flush that acknowledgments wait for. It starts at once.
    pub fn foreground<T>(&self, flush: impl FnOnce() -> T) -> T {
        let started = {
            let (mut schedule, now) = self.lock();
            schedule.on_flush_started(now)
        };
        let result = flush();
        let (mut schedule, now) = self.lock();
        schedule.on_flush_ended(started, now);
        self.changed.notify_all();
        result
    }

    /// Blocks until `work` may use the disk.
    pub fn step(&self, work: Work) -> Step<'_> {
        {
            let (mut schedule, now) = self.lock();
            schedule.on_step_queued(work, now);
        }
        let _first = self.queues.get(work).lock();
        loop {
            let (mut schedule, now) = self.lock();
            match schedule.decide(work, now) {
                Decision::WaitUntil(due) => _ = self.changed.wait_for(&mut schedule, due - now),
                Decision::Start(max_bytes) => {
                    return Step {
                        scheduler: self,
                        work,
                        max_bytes,
                        bytes: 0,
                    };
                }
            }
        }
    }

    /// Whether the steps of `work` currently wait for flushes.
    pub fn must_yield(&self, work: Work) -> bool {
        let (schedule, now) = self.lock();
        schedule.must_yield(work, now)
    }

    /// Reports that `work` has this many more bytes to do, so that it stops yielding before it falls behind for good.
    pub fn on_backlog_grown(&self, work: Work, bytes: u64) {
        self.lock().0.on_backlog_grown(work, bytes);
    }

    pub(super) fn on_written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Reads the clock under the lock, so that the schedule's time never decreases.
    fn lock(&self) -> (MutexGuard<'_, Schedule>, Duration) {
        let mut schedule = self.schedule.lock();
        schedule.on_written(self.written_bytes.swap(0, Ordering::Relaxed));
        (schedule, self.origin.elapsed())
    }
}

/// The permission to use the disk, which ends on drop.
#[derive(Debug)]
#[must_use]
pub struct Step<'a> {
    scheduler: &'a DiskScheduler,
    work: Work,
    max_bytes: Option<u64>,
    bytes: u64,
}

impl Step<'_> {
    /// How much the step should read or write. `None` if the work need not yield.
    pub fn max_bytes(&self) -> Option<u64> {
        self.max_bytes
    }

    /// Ends a step that has read, written or freed this many bytes.
    pub fn finish(mut self, bytes: u64) {
        self.bytes = bytes;
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        let (mut schedule, now) = self.scheduler.lock();
        schedule.on_step_ended(self.work, self.bytes, now);
        drop(schedule);
        self.scheduler.changed.notify_all();
    }
}

#[cfg(test)]
mod tests;
