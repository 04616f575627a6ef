//! Frees a journal file by flushing the segment files of every log that has batches in it.
//!
//! Nothing waits for this work until the other journal file is full, whereas producers wait for every journal sync on the same disk. Logs are
//! therefore flushed one at a time with pauses, only as fast as the other file fills. The remaining logs are flushed together if the work falls
//! behind or must finish now. Owned by the directory's flusher.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::flusher::{flush_files, run_flush};
use crate::partition::Partition;
use dohle_base::disk::storage::FileSystem;
use dohle_base::metrics::Metrics;
use dohle_log::FlushWork;

/// The pause after each log, when there is time.
const PAUSE: Duration = Duration::from_millis(2);
/// All logs should be flushed by the time that the other journal file is this full. At the next constant's level, the remaining logs are flushed at once.
const DONE_AT_PERCENT: u64 = 50;
const HURRY_AT_PERCENT: u64 = 75;
/// If flushing falls behind by 1/BEHIND_SHARE of all logs, it cannot catch up one log at a time, so the rest are synced together.
const BEHIND_SHARE: u64 = 4;

/// Tracks how full the other journal file is.
#[derive(Debug, Default)]
struct Pace {
    filled_percent: Mutex<u64>,
    is_abandoned: AtomicBool,
    changed: Condvar,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Flush one more log after a pause.
    Pause,
    One,
    AllRemaining,
}

impl Pace {
    fn next(&self, done: usize, total: usize) -> Step {
        let filled = *self.filled_percent.lock();
        let total = total as u64;
        let due = (filled.saturating_mul(total) / DONE_AT_PERCENT).min(total);
        let behind = due.saturating_sub(done as u64);
        if filled >= HURRY_AT_PERCENT || behind * BEHIND_SHARE > total {
            Step::AllRemaining
        } else if behind == 0 {
            Step::Pause
        } else {
            Step::One
        }
    }

    fn pause(&self) {
        self.changed
            .wait_for(&mut self.filled_percent.lock(), PAUSE);
    }
}

/// A running flush of the logs in a journal file. Dropping it waits for the thread.
#[derive(Debug)]
pub(crate) struct Settling {
    pace: Arc<Pace>,
    thread: Option<JoinHandle<()>>,
}

impl Settling {
    pub(crate) fn begin(
        members: impl Iterator<Item = Weak<Partition>>,
        file_system: Option<Arc<dyn FileSystem>>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let pace = Arc::new(Pace::default());
        let mut members: Vec<_> = members.collect();
        // Sort, so that logs that are adjacent on disk are flushed consecutively.
        members.sort_by_cached_key(|member| member.upgrade().map(|member| member.to_string()));
        let settler = JournalFlusher {
            members,
            file_system,
            pace: Arc::clone(&pace),
            metrics: Arc::clone(metrics),
        };
        let settle = move || settler.run();
        let thread = match spawn(settle.clone()) {
            Ok(thread) => Some(thread),
            Err(_) => {
                *pace.filled_percent.lock() = u64::MAX;
                settle();
                None
            }
        };
        Self { pace, thread }
    }

    /// Stops early. The remaining data stays in the journal.
    pub(crate) fn give_up(self) {
        self.pace.is_abandoned.store(true, Ordering::Relaxed);
    }

    /// Reports how full the other file is.
    pub(crate) fn keep_up_with(&self, filled_percent: u64) {
        *self.pace.filled_percent.lock() = filled_percent;
    }
}

impl Drop for Settling {
    fn drop(&mut self) {
        *self.pace.filled_percent.lock() = u64::MAX;
        self.pace.changed.notify_one();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            dohle_base::error!("the thread that flushes journaled logs panicked");
        }
    }
}

/// Fails in a simulation, which has no threads.
fn spawn(settle: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    #[cfg(any(test, feature = "test-hooks"))]
    if dohle_host::clock::testing::SIMULATED.get().is_some() {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let thread = std::thread::Builder::new().name("journal-settle".into());
    thread.spawn(settle)
}

#[derive(Debug, Clone)]
struct JournalFlusher {
    members: Vec<Weak<Partition>>,
    file_system: Option<Arc<dyn FileSystem>>,
    pace: Arc<Pace>,
    metrics: Arc<Metrics>,
}

impl JournalFlusher {
    fn run(&self) {
        let total = self.members.len();
        for (done, member) in self.members.iter().enumerate() {
            if self.pace.is_abandoned.load(Ordering::Relaxed) {
                return;
            }
            match self.pace.next(done, total) {
                Step::AllRemaining => return self.hurry(done),
                Step::Pause => self.pace.pause(),
                Step::One => {}
            }
            if let Some((partition, work)) = begin(member) {
                run_flush(&partition, work, &self.metrics);
            }
        }
    }

    fn hurry(&self, done: usize) {
        let left = self.members.iter().skip(done);
        let works = left.filter_map(begin).collect();
        flush_files(works, self.file_system.as_deref(), &self.metrics);
    }
}

fn begin(member: &Weak<Partition>) -> Option<(Arc<Partition>, FlushWork)> {
    let partition = member.upgrade()?;
    let work = partition.begin_settling()?;
    Some((partition, work))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settling_goes_as_fast_as_the_other_file_fills_and_no_faster() {
        let pace = Pace::default();
        let next = |filled, done| {
            *pace.filled_percent.lock() = filled;
            pace.next(done, 100)
        };
        assert_eq!(next(0, 0), Step::Pause);
        assert_eq!(next(10, 10), Step::One);
        assert_eq!(next(10, 19), Step::One);
        assert_eq!(next(10, 20), Step::Pause);
        assert_eq!(next(20, 15), Step::One);
        assert_eq!(next(20, 14), Step::AllRemaining);
        assert_eq!(next(74, 99), Step::One);
        assert_eq!(next(75, 99), Step::AllRemaining);
        assert_eq!(next(u64::MAX, 0), Step::AllRemaining);
    }
}
