//! A partition's lock, which is never held during disk I/O. Its holder has two ways to release it for such work, and both keep other writers out:
//!
//! * `LockedLog::unlocked` leaves the log in place. Reads and flushes continue, so the work must not change what they see.
//! * `StateGuard::detached` takes the log along. Flushes wait for it, and fetches continue with their other partitions.
//!
//! Nothing polls a partition, so a missed notification would stall a reader forever. The lock therefore does that work, and no other code can forget it:
//!
//! * Acquiring the lock applies the heartbeats of the followers' sessions, so the followers' fetch times are always current.
//! * Releasing the lock notifies the subscribers of any change. It also asserts the order of the offsets.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::State;
use super::log_slot::LogSlot;
use dohle_base::disk::short_lock::ShortLock;
use dohle_host::{long_work, wakeups};
use dohle_log::{LockedLog, PartitionLog};

/// Most logs are attached again sooner. A fetch that skipped them would cost its client another request.
const DETACHED_LOG_WAIT: Duration = Duration::from_millis(1);

/// A writer may be stuck on a hanging disk, so a worker thread hands its connections to another thread before a long wait.
#[derive(Debug)]
pub(super) struct StateLock {
    state: Mutex<State>,
    written: Condvar,
}

impl StateLock {
    pub(super) fn new(state: State) -> Self {
        Self {
            state: Mutex::new(state),
            written: Condvar::new(),
        }
    }

    /// Waits until no other thread works on the log's files.
    pub(super) fn lock(&self) -> StateGuard<'_> {
        self.lock_unless(|state| state.is_writing)
    }

    pub(super) fn try_lock_for(&self, timeout: Duration) -> Option<StateGuard<'_>> {
        self.try_lock_unless(|state| state.is_writing, timeout)
    }

    /// Waits for a detached log, but not for an append's write. The caller may read and flush the log and track followers, but must not change the
    /// log's records or the partition's role, except to close it.
    pub(super) fn lock_during_write(&self) -> StateGuard<'_> {
        self.lock_unless(|state| state.log.is_detached())
    }

    pub(super) fn try_lock_during_write(&self, timeout: Duration) -> Option<StateGuard<'_>> {
        self.try_lock_unless(|state| state.log.is_detached(), timeout)
    }

    /// Never waits for the disk. The caller must change neither the log, nor the role, nor the high watermark. See `LogSlot`.
    pub(super) fn lock_while_detached(&self) -> StateGuard<'_> {
        self.guard(long_work::lock(&self.state))
    }

    /// Like `lock_while_detached`, but the first reader to find the log detached waits briefly for it.
    pub(super) fn lock_for_reader(&self) -> StateGuard<'_> {
        let mut state = long_work::lock(&self.state);
        let may_wait = |state: &mut State| state.log.is_detached() && !state.log.is_awaited();
        if may_wait(&mut state) {
            self.written
                .wait_while_for(&mut state, may_wait, DETACHED_LOG_WAIT);
        }
        self.guard(state)
    }

    fn lock_unless(&self, is_busy: fn(&mut State) -> bool) -> StateGuard<'_> {
        let mut state = long_work::lock(&self.state);
        if is_busy(&mut state) {
            long_work::wait_while(&self.written, &mut state, is_busy);
        }
        self.guard(state)
    }

    fn try_lock_unless(
        &self,
        is_busy: fn(&mut State) -> bool,
        timeout: Duration,
    ) -> Option<StateGuard<'_>> {
        let mut state = self.state.try_lock_for(timeout)?;
        if is_busy(&mut state) {
            self.written.wait_while_for(&mut state, is_busy, timeout);
        }
        (!is_busy(&mut state)).then(|| self.guard(state))
    }

    fn guard<'a>(&'a self, mut state: MutexGuard<'a, State>) -> StateGuard<'a> {
        state.apply_heartbeats();
        StateGuard {
            state,
            written: &self.written,
            may_have_changed: false,
            forbids_io: Some(ShortLock::acquired()),
            _wakeups: wakeups::delay(),
        }
    }
}

pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, State>,
    written: &'a Condvar,
    may_have_changed: bool,
    forbids_io: Option<ShortLock>,
    /// Dropped after `state`, so that a woken thread finds the lock free.
    _wakeups: wakeups::Delay,
}

impl StateGuard<'_> {
    /// Runs `work` without the lock, and with exclusive use of the log. Only the followers' progress and the waiting readers can change meanwhile.
    /// The guard must come from `StateLock::lock`.
    pub(super) fn detached<T>(&mut self, work: impl FnOnce(&mut PartitionLog) -> T) -> T {
        let (mut work, mut output) = (Some(work), None);
        self.detach(&mut |log| output = work.take().map(|work| work(log)));
        output.unwrap_or_else(|| unreachable!("the work runs exactly once"))
    }

    /// For a change that subscribers cannot see.
    pub(super) fn quietly(&mut self) -> &mut State {
        &mut self.state
    }

    /// `work` must not panic.
    fn released(&mut self, work: &mut dyn FnMut() -> thread::Result<()>) -> thread::Result<()> {
        assert!(!self.is_writing, "two threads are writing to one log");
        self.state.is_writing = true;
        self.state.publish();
        self.forbids_io = None;
        let outcome = MutexGuard::unlocked(&mut self.state, || {
            wakeups::run_delayed();
            work()
        });
        self.forbids_io = Some(ShortLock::acquired());
        self.state.is_writing = false;
        self.written.notify_all();
        self.state.apply_heartbeats();
        outcome
    }
}

impl LockedLog for StateGuard<'_> {
    fn log(&self) -> &PartitionLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut PartitionLog {
        &mut self.log
    }

    fn unlocked(&mut self, io: &mut dyn FnMut()) {
        let watched = Arc::clone(&self.place.flusher.monitor().flushes);
        let outcome =
            self.released(&mut || watched.during(|| catch_unwind(AssertUnwindSafe(&mut *io))));
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    }

    fn detach(&mut self, work: &mut dyn FnMut(&mut PartitionLog)) {
        let mut log = self.log.detach();
        let outcome = self.released(&mut || catch_unwind(AssertUnwindSafe(|| work(&mut log))));
        if std::mem::replace(&mut self.log, LogSlot::Attached(log)).is_awaited() {
            self.wake_readers();
        }
        self.clamp_high_watermark();
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.may_have_changed = true;
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        if !self.may_have_changed {
            return;
        }
        self.state.publish();
        if !thread::panicking() {
            self.state.assert_offsets();
        }
    }
}
