//! The guard for changes of a shard's state. If a panic interrupts a change, the guard discards the shard before another request can see its state.
//!
//! Requests are decided on the task of their connection. Stopping the node instead would let one request stop each coordinator in turn.

use std::ops::{Deref, DerefMut};

use parking_lot::MutexGuard;
use tokio::sync::Notify;

use super::{CoordinatorLog, RunningShard, ShardMachine, State};
use dohle_host::long_work;
use dohle_host::supervisor::PanicWatch;

pub(super) struct StateGuard<'a, M: ShardMachine> {
    state: MutexGuard<'a, State<M>>,
    changed: &'a Notify,
    watch: PanicWatch,
}

impl<M: ShardMachine, L: CoordinatorLog> RunningShard<M, L> {
    pub(super) fn lock(&self) -> StateGuard<'_, M> {
        StateGuard {
            state: long_work::lock(&self.state),
            changed: &self.changed,
            watch: PanicWatch::start(),
        }
    }

    pub(in crate::coordinator) fn is_discarded(&self) -> bool {
        self.lock().is_discarded
    }
}

impl<M: ShardMachine> Deref for StateGuard<'_, M> {
    type Target = State<M>;

    fn deref(&self) -> &State<M> {
        &self.state
    }
}

impl<M: ShardMachine> DerefMut for StateGuard<'_, M> {
    fn deref_mut(&mut self) -> &mut State<M> {
        &mut self.state
    }
}

impl<M: ShardMachine> Drop for StateGuard<'_, M> {
    fn drop(&mut self) {
        if self.watch.has_panicked() {
            (self.state.unloaded, self.state.is_discarded) = (true, true);
            // The waiting requests get NOT_COORDINATOR, and the shard's task returns.
            self.state.held.clear();
            self.state.waiting.clear();
            self.changed.notify_one();
        }
    }
}
