//! The thread-safe driver of an [`Admission`]. Its lock is taken before the lock of the memory budget.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Admission, Change, Demand, Holder, LargeHolder, Level};
use crate::memory::{Budget, Lease, Purpose};
use crate::types::TimestampMs;

/// The holders of one purpose's memory. Clones refer to the same pool.
#[derive(Clone)]
pub struct Pool(Arc<Mutex<State>>);

/// Another broker that replicates the pool's state, and has less room for it.
#[derive(Debug, Clone, Copy)]
pub struct Follower {
    pub share_bytes: usize,
    /// How much more it holds than this pool.
    pub additional_bytes: isize,
}

struct State {
    follower: Option<Follower>,
    admission: Admission,
    budget: Budget,
    /// Covers only the table of holders. Their state has its own leases.
    lease: Lease,
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").finish_non_exhaustive()
    }
}

impl State {
    fn level(&self) -> Level {
        if let Some(follower) = self.follower {
            return Level {
                used_bytes: self
                    .admission
                    .used_bytes()
                    .saturating_add_signed(follower.additional_bytes),
                share_bytes: follower.share_bytes,
            };
        }
        let usage = self.budget.usage(self.lease.purpose());
        Level {
            used_bytes: match usage.purpose {
                // The hash tables of a topic's partitions double together, so their leases can jump over the whole reserve.
                Purpose::ProducerState => self.admission.used_bytes(),
                _ => usage.used_bytes,
            },
            share_bytes: usage.share_bytes,
        }
    }
}

impl Pool {
    pub fn new(budget: &Budget, purpose: Purpose) -> Self {
        Self(Arc::new(Mutex::new(State {
            follower: None,
            admission: Admission::default(),
            budget: budget.clone(),
            lease: budget.charge(purpose, 0),
        })))
    }

    /// While a follower is set, the pool has that follower's level.
    pub fn set_follower(&self, follower: Option<Follower>) {
        self.0.lock().follower = follower;
    }

    pub fn held_bytes(&self) -> usize {
        self.0.lock().admission.used_bytes()
    }

    pub fn level(&self) -> Level {
        self.0.lock().level()
    }

    pub fn admits(&self, holder: &Holder, demand: Demand, now: TimestampMs) -> bool {
        let mut state = self.0.lock();
        let level = state.level();
        state.admission.admits(holder, demand, level, now)
    }

    /// Always succeeds.
    pub fn charge(&self, holder: &Holder, bytes: usize, change: Change) -> Holding {
        let state = self.0.lock();
        let holder = state.admission.resolve(holder, change, state.level());
        drop(state);
        let mut holding = Holding {
            pool: self.clone(),
            holder,
            bytes: 0,
            is_significant: false,
        };
        holding.resize(bytes, change);
        holding
    }

    pub fn largest(&self) -> Vec<LargeHolder> {
        let compare = self.0.lock().admission.largest();
        compare()
    }
}

/// One entry's charge to its holder, which is released on drop.
#[derive(Debug)]
#[must_use]
pub struct Holding {
    pool: Pool,
    holder: Holder,
    bytes: u32,
    is_significant: bool,
}

impl Holding {
    pub fn holder(&self) -> &Holder {
        &self.holder
    }

    /// Whether the holder was large, or the pool full, at the last change of size.
    pub fn is_significant(&self) -> bool {
        self.is_significant
    }

    /// An unchanged size takes no lock.
    pub fn resize(&mut self, bytes: usize, change: Change) {
        let to = u32::try_from(bytes).unwrap_or(u32::MAX);
        let from = std::mem::replace(&mut self.bytes, to);
        if from == to {
            return;
        }
        let state = &mut *self.pool.0.lock();
        let (level, admission) = (state.level(), &mut state.admission);
        admission.resize(&self.holder, (from as usize, to as usize), change, level);
        self.is_significant = level.is_full() || admission.is_large(&self.holder, level);
        state.lease.resize(admission.own_bytes());
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.resize(0, Change::Requested);
    }
}
