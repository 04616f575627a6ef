//! The thread that moves journaled records to their segments and releases journal files. `write_back` decides when, and a pool shares each step.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Part;
use super::file_flushes::Disk;
use super::write_back::{FULL, Key, Step, WriteBack};
use crate::partition::Partition;
use dohle_base::disk::open_files::max_held_files;
use dohle_base::memory::{Purpose, budget};
use dohle_base::state_machine::Tick;
use dohle_host::monotonic_clock;
use dohle_log::SYNC_THREADS;

/// Another thread helps for every so many tails that are due together.
const MIN_SHARE_TAILS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct State {
    pub machine: WriteBack<Weak<Partition>>,
    /// False in a simulation, and if the thread could not be started. `release` then does the work itself.
    has_thread: bool,
}

#[derive(Debug, Default)]
pub(super) struct SegmentWriter {
    pub state: Mutex<State>,
    has_work: Condvar,
    synced: Condvar,
}

impl SegmentWriter {
    /// Reports a durable group: its parts, each with the size of its log's tail.
    pub fn on_journaled(&self, logs: &[(&Part, usize)], level: u64) {
        let (usage, now) = (budget().usage(Purpose::LogTails), monotonic_clock());
        let is_short = budget().available_bytes(Purpose::LogTails) < usage.used_bytes;
        let machine = &mut self.state.lock().machine;
        if machine.set_level(level) {
            self.has_work.notify_one();
        }
        machine.set_memory_short(is_short);
        for ((log, part), tail_bytes) in logs {
            if machine.on_journaled(
                (log.topic_id, log.index),
                Arc::downgrade(log),
                part.bytes(),
                *tail_bytes > 0,
                now,
            ) {
                self.has_work.notify_one();
            }
        }
    }

    pub fn throttle(&self) -> Duration {
        self.state.lock().machine.throttle()
    }

    pub fn is_released(&self) -> bool {
        self.state.lock().machine.is_released()
    }

    /// Waits for the release of the other journal file. On success, returns the number of logs in the next release, and the caller must switch files.
    pub fn release(&self, disk: &Arc<Disk>) -> Option<usize> {
        let mut state = self.state.lock();
        state.machine.set_level(FULL);
        self.has_work.notify_one();
        while !state.has_thread
            && !state.machine.is_released()
            && self.step(&mut state, disk, monotonic_clock()).is_ok()
        {}
        while !state.machine.is_released() {
            if state.machine.is_blocked() || !state.has_thread {
                return None;
            }
            self.synced.wait(&mut state);
        }
        self.has_work.notify_one();
        Some(state.machine.on_switched())
    }

    /// Set this before `run`, and clear it to let `run` return. Unsynced records stay in the journal.
    pub fn set_has_thread(&self, has_thread: bool) {
        self.state.lock().has_thread = has_thread;
        self.has_work.notify_one();
    }

    pub fn run(&self, disk: &Arc<Disk>) {
        let mut state = self.state.lock();
        while state.has_thread {
            let now = monotonic_clock();
            match self.step(&mut state, disk, now) {
                Ok(()) => {}
                Err(Some(due)) => {
                    _ = self.has_work.wait_for(
                        &mut state,
                        Duration::from_millis(due.0.saturating_sub(now.0)),
                    )
                }
                Err(None) => self.has_work.wait(&mut state),
            }
        }
    }

    /// Takes the next step, or returns when one will be due.
    pub fn step(
        &self,
        state: &mut MutexGuard<'_, State>,
        disk: &Arc<Disk>,
        now: Tick,
    ) -> Result<(), Option<Tick>> {
        match state.machine.next(now) {
            // After a failure, the next append, flush or release retries the write.
            Step::WriteTails(logs) => {
                let threads = disk.busy_threads.min(logs.len().div_ceil(MIN_SHARE_TAILS));
                let write = |log: Weak<Partition>| {
                    if let Some(log) = log.upgrade().filter(|log| log.write_tail().is_ok()) {
                        log.write_full_indexes();
                    }
                };
                MutexGuard::unlocked(state, || disk.sync_pool.map(logs, threads, write));
            }
            Step::Sync(logs) => {
                let threads = match state.has_thread {
                    true => logs
                        .len()
                        .div_ceil(2)
                        .min(SYNC_THREADS)
                        .min(max_held_files()),
                    false => 1,
                };
                let failed = MutexGuard::unlocked(state, || sync(logs, threads, disk));
                state.machine.on_synced(&failed, monotonic_clock());
                self.synced.notify_one();
            }
            Step::Wait(due) => return Err(due),
        }
        Ok(())
    }
}

/// Returns the logs that still depend on the journal.
fn sync(logs: Vec<Weak<Partition>>, threads: usize, disk: &Arc<Disk>) -> Vec<Key> {
    let shared = Arc::clone(disk);
    let failed = disk.sync_pool.map(logs, threads, move |log| {
        let log = log.upgrade()?;
        let is_synced = match log.begin_release() {
            Ok(Some(work)) => shared.sync(&log, work),
            other => other.is_ok(),
        };
        log.write_full_indexes();
        (!is_synced && !log.has_lost_directory()).then_some((log.topic_id, log.index))
    });
    failed.into_iter().flatten().collect()
}
