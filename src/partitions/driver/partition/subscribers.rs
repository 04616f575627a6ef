//! A partition's lock, and the fetch sessions and the fetcher that subscribe to the partition's changes.
//!
//! Nothing polls a partition, so a missed notification would stall a reader forever. The lock therefore does the work, and no other code can forget it:
//!
//! * Acquiring the lock applies the heartbeats of the followers' sessions, so the followers' fetch times are always current.
//! * Releasing the lock notifies the subscribers if the `Visible` state has changed. `dohle_partition_logic::partition_changes` decides.
//!   It also asserts the order of the offsets.
//!
//! An append releases the lock while it writes files. `StateLock::lock` waits for the end of that write, so only code that asks for it can see a write in
//! progress.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Partition, State};
use crate::change_inbox::ChangeInbox;
use dohle_base::state_machine::Tick;
use dohle_host::{long_work, wakeups};
use dohle_log::{LockedLog, PartitionLog};
use dohle_partition_logic::fetch_session::FetchKey;
use dohle_partition_logic::partition_changes::Visible;

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    /// The sessions of followers come first.
    list: Vec<Subscriber>,
    /// The state when the lock was last released. Stale while there is no subscriber.
    published: Visible,
    version: u32,
}

#[derive(Debug)]
struct Subscriber {
    inbox: Arc<ChangeInbox>,
    key: FetchKey,
    /// The last heartbeat that was applied, or that preceded the subscription.
    heartbeat: Tick,
}

impl Subscribers {
    /// Makes all sessions read the partition again.
    pub(super) fn invalidate(&mut self) {
        self.version = self.version.wrapping_add(1);
    }
}

/// The holder may be stuck in a write to a hanging disk, so a worker thread hands its connections to another thread before a long wait for the lock.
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

    pub(super) fn lock(&self) -> StateGuard<'_> {
        let mut state = long_work::lock(&self.state);
        if state.is_writing {
            long_work::wait_while(&self.written, &mut state, |state| state.is_writing);
        }
        self.guard(state)
    }

    pub(super) fn try_lock_for(&self, timeout: Duration) -> Option<StateGuard<'_>> {
        let mut state = self.state.try_lock_for(timeout)?;
        self.written
            .wait_while_for(&mut state, |state| state.is_writing, timeout);
        (!state.is_writing).then(|| self.guard(state))
    }

    /// Does not wait for an append's write. The caller may read and flush the log and track followers, but must not change the log's records or the
    /// partition's role, except to close it.
    pub(super) fn lock_during_write(&self) -> StateGuard<'_> {
        self.guard(long_work::lock(&self.state))
    }

    pub(super) fn try_lock_during_write(&self, timeout: Duration) -> Option<StateGuard<'_>> {
        self.state
            .try_lock_for(timeout)
            .map(|state| self.guard(state))
    }

    fn guard<'a>(&'a self, mut state: MutexGuard<'a, State>) -> StateGuard<'a> {
        state.apply_heartbeats();
        StateGuard {
            state,
            written: &self.written,
            may_have_changed: false,
            _wakeups: wakeups::delay(),
        }
    }
}

pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, State>,
    written: &'a Condvar,
    may_have_changed: bool,
    /// Dropped after `state`, so that a woken thread finds the lock free.
    _wakeups: wakeups::Delay,
}

impl LockedLog for StateGuard<'_> {
    fn log(&self) -> &PartitionLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut PartitionLog {
        &mut self.log
    }

    fn unlocked(&mut self, io: &mut dyn FnMut()) {
        assert!(!self.is_writing, "two appends are writing to one log");
        self.state.is_writing = true;
        self.state.publish();
        let watched = Arc::clone(&self.place.flusher.monitor().flushes);
        let outcome = MutexGuard::unlocked(&mut self.state, || {
            wakeups::run_delayed();
            watched.during(|| catch_unwind(AssertUnwindSafe(io)))
        });
        self.state.is_writing = false;
        self.written.notify_all();
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
        self.state.apply_heartbeats();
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
        if !std::thread::panicking() {
            self.state.assert_offsets();
        }
    }
}

impl State {
    fn apply_heartbeats(&mut self) {
        let Some(leading) = self.role.followers_mut() else {
            return;
        };
        for subscriber in &mut self.subscribers.list {
            let Some(node) = subscriber.inbox.follower else {
                return;
            };
            let at = subscriber.inbox.heartbeat();
            if std::mem::replace(&mut subscriber.heartbeat, at) < at {
                leading
                    .replicas
                    .on_heartbeat(node, self.log.log_end_offset(), at);
            }
        }
    }

    fn visible(&self) -> Visible {
        let leading = self.role.followers();
        Visible {
            version: self.subscribers.version,
            is_open: self.role.closed().is_none(),
            is_leader: self.leading_epoch().is_ok(),
            has_reading_followers: leading.is_some_and(|leading| leading.has_reading_followers()),
            last_epoch: self.log.latest_epoch(),
            local_start: self.log.log_start_offset(),
            log_start: self.log_start(),
            last_stable: self.last_stable_offset(),
            high_watermark: self.high_watermark,
            log_end: self.log.log_end_offset(),
            acknowledged_end: self.waiters.unflushed_acks.map(|acks| acks.end),
            appended_bytes: self.bytes.appended(),
            readable_bytes: self.bytes.readable(),
            has_inherited_records: self.high_watermark < self.role.inherited_end(),
        }
    }

    fn publish(&mut self) {
        if self.subscribers.list.is_empty() {
            return;
        }
        let now = self.visible();
        let before = std::mem::replace(&mut self.subscribers.published, now);
        if now != before {
            self.subscribers
                .list
                .retain(|Subscriber { inbox, key, .. }| {
                    let change = now.change_since(&before, inbox.interest);
                    change.is_none_or(|change| inbox.add(key, change))
                });
        }
    }
}

impl Partition {
    /// Adds `key` to the inbox when the partition next changes. Subscribe before reading, so that no change is missed.
    pub(crate) fn subscribe(&self, inbox: &Arc<ChangeInbox>, key: &FetchKey) {
        let mut guard = self.state.lock_during_write();
        let state = &mut *guard.state;
        if state.subscribers.list.is_empty() {
            state.subscribers.published = state.visible();
        }
        let list = &mut state.subscribers.list;
        if list.iter().any(|known| Arc::ptr_eq(&known.inbox, inbox)) {
            return;
        }
        if list.len() == list.capacity() {
            list.retain(|known| !known.inbox.is_closed());
            // Most partitions have one or two subscribers, and a vector would start with room for four.
            list.reserve_exact(1 + list.len() / 4);
        }
        let subscriber = Subscriber {
            inbox: Arc::clone(inbox),
            key: key.clone(),
            heartbeat: inbox.heartbeat(),
        };
        list.insert(inbox.follower.map_or(list.len(), |_| 0), subscriber);
    }

    pub(crate) fn unsubscribe(&self, inbox: &Arc<ChangeInbox>) {
        let list = &mut self.state.lock_during_write().subscribers.list;
        list.retain(|known| !Arc::ptr_eq(&known.inbox, inbox));
    }

    /// Whether this broker has a replica that is outside the ISR. An observer's copy is not a replica.
    pub(crate) fn is_out_of_sync(&self) -> bool {
        self.state.lock_during_write().assignment.is_out_of_sync()
    }
}
