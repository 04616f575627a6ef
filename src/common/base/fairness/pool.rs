//! The thread-safe driver of an [`Admission`]. Its lock is taken before the lock of the memory budget.
//!
//! The holdings only divide the state among its holders. The state itself has leases on the budget.

use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;

use super::{Admission, Change, Demand, Holder, LargeHolder, Level};
use crate::memory::{Budget, Lease, Purpose, budget};

/// The holders of stored state. Clones refer to the same pool.
#[derive(Debug, Clone)]
pub struct Pool(Arc<Mutex<State>>);

/// The pool that all nodes in this process share.
pub fn pool() -> &'static Pool {
    static POOL: LazyLock<Pool> = LazyLock::new(|| Pool::new(budget()));
    &POOL
}

#[derive(Debug)]
struct State {
    admission: Admission,
    size_bytes: usize,
    /// The difference between the last level that was set, and the holdings at that time.
    other_bytes: isize,
    /// For the table of holders.
    lease: Lease,
}

impl State {
    fn level(&self) -> Level {
        Level {
            used_bytes: self
                .admission
                .used_bytes()
                .saturating_add_signed(self.other_bytes),
            size_bytes: self.size_bytes,
        }
    }
}

impl Pool {
    pub fn new(budget: &Budget) -> Self {
        Self(Arc::new(Mutex::new(State {
            admission: Admission::default(),
            size_bytes: budget.limit_bytes(),
            other_bytes: 0,
            lease: budget.charge(Purpose::Coordinators, 0),
        })))
    }

    /// Sets the level of the fullest node that must hold this state. Until the next call, the level follows the holdings.
    pub fn set_level(&self, level: Level) {
        let mut state = self.0.lock();
        state.size_bytes = level.size_bytes;
        state.other_bytes = level.used_bytes as isize - state.admission.used_bytes() as isize;
    }

    pub fn level(&self) -> Level {
        self.0.lock().level()
    }

    pub fn admits(&self, holder: &Holder, demand: Demand) -> bool {
        let mut state = self.0.lock();
        let level = state.level();
        state.admission.admits(holder, demand, level)
    }

    /// Always succeeds. A holding must never have a size of 0.
    pub fn charge(
        &self,
        holder: &Holder,
        purpose: Purpose,
        bytes: usize,
        change: Change,
    ) -> Holding {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let state = &mut *self.0.lock();
        let level = state.level();
        let holder = state
            .admission
            .add(holder, (purpose, bytes as usize), change, level);
        state.lease.resize(state.admission.own_bytes());
        Holding {
            pool: self.clone(),
            holder,
            bytes,
        }
    }

    pub fn largest(&self, purpose: Purpose) -> Vec<LargeHolder> {
        let state = self.0.lock();
        let compare = state.admission.largest(purpose, state.level());
        drop(state);
        compare()
    }
}

/// One entry's charge to its holder, which is released on drop.
#[must_use]
pub struct Holding {
    pool: Pool,
    holder: Holder,
    bytes: u32,
}

impl std::fmt::Debug for Holding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.holder.fmt(f)
    }
}

impl Holding {
    pub fn holder(&self) -> &Holder {
        &self.holder
    }

    pub fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Whether the next owner of the entry should know its holder: the holder has a noticeable part of the pool, or the pool is full.
    pub fn is_significant(&self) -> bool {
        let state = self.pool.0.lock();
        state.level().is_full() || state.admission.bytes_of(&self.holder) > state.size_bytes / 128
    }

    /// An unchanged size takes no lock.
    pub fn resize(&mut self, bytes: usize, change: Change) {
        let to = u32::try_from(bytes).unwrap_or(u32::MAX);
        let from = std::mem::replace(&mut self.bytes, to);
        if from != to {
            let state = &mut *self.pool.0.lock();
            let (level, sizes) = (state.level(), (from as usize, to as usize));
            state.admission.resize(&self.holder, sizes, change, level);
            state.lease.resize(state.admission.own_bytes());
        }
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.resize(0, Change::Loaded);
    }
}
