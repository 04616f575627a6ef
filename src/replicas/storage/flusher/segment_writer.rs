//! The thread that moves journaled records to their segments and releases journal files. `write_back` decides when.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Part;
use super::file_flushes::Disk;
use super::write_back::{Step, WriteBack};
use crate::partition::Partition;
use dohle_base::disk::open_files::max_held_files;
use dohle_base::memory::{Purpose, budget};
use dohle_base::state_machine::Tick;
use dohle_host::monotonic_clock;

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
    pub fn on_journaled(&self, logs: &[(&Part, usize)], filled_percent: u64) {
        let (usage, now) = (budget().usage(Purpose::LogTails), monotonic_clock());
        let is_short = budget().available_bytes(Purpose::LogTails) < usage.used_bytes;
        let machine = &mut self.state.lock().machine;
        machine.set_filled(filled_percent);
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

    /// Waits for the release of the other journal file. If this returns true, the caller must switch to that file.
    pub fn release(&self, disk: &Disk) -> bool {
        let mut state = self.state.lock();
        state.machine.set_filled(100);
        self.has_work.notify_one();
        while !state.has_thread
            && !state.machine.is_released()
            && self.step(&mut state, disk, monotonic_clock()).is_ok()
        {}
        while !state.machine.is_released() {
            if state.machine.is_blocked() || !state.has_thread {
                return false;
            }
            self.synced.wait(&mut state);
        }
        state.machine.on_switched();
        self.has_work.notify_one();
        true
    }

    /// Set this before `run`, and clear it to let `run` return. Unsynced records stay in the journal.
    pub fn set_has_thread(&self, has_thread: bool) {
        self.state.lock().has_thread = has_thread;
        self.has_work.notify_one();
    }

    pub fn run(&self, disk: &Disk) {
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
        disk: &Disk,
        now: Tick,
    ) -> Result<(), Option<Tick>> {
        match state.machine.next(now) {
            // After a failure, the next append, flush or release retries the write.
            Step::WriteTail(log) => {
                MutexGuard::unlocked(state, || _ = log.upgrade().map(|log| log.write_tail()))
            }
            Step::SyncPiece(log) => MutexGuard::unlocked(state, || _ = sync(&[log], disk)),
            Step::Sync(logs) => {
                let failed = MutexGuard::unlocked(state, || sync(&logs, disk));
                state.machine.on_synced(failed, monotonic_clock());
                self.synced.notify_one();
            }
            Step::Wait(due) => return Err(due),
        }
        Ok(())
    }
}

/// Returns the logs that still depend on the journal.
fn sync(logs: &[Weak<Partition>], disk: &Disk) -> Vec<Weak<Partition>> {
    let mut failed = Vec::new();
    for logs in logs.chunks(max_held_files()) {
        let mut files = Vec::new();
        for partition in logs.iter().filter_map(Weak::upgrade) {
            match partition.begin_release() {
                Ok(work) => files.extend(work.map(|work| (partition, work))),
                Err(_) => failed.push(Arc::downgrade(&partition)),
            }
        }
        failed.extend(disk.flush(files).iter().map(Arc::downgrade));
    }
    failed
}
