//! Keeps a table whose store or catalog hangs from blocking the other tables of a broker.
//!
//! Steps and permits are taken from one of three *lanes*. A table starts in the first. Its overdue request is abandoned if another table
//! waits in the same lane, and the table then moves to the next lane until its work succeeds in time. The second lane gives a quick
//! retry after one slow request. The third waits much longer, so that a store that is merely slow still makes progress.
//!
//! A request cannot be canceled. A table sends no more until its abandoned ones have ended, which limits their threads and memory.

#[cfg(test)]
mod tests;
mod watched;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use dohle_base::memory::{Lease, Purpose, budget};
use dohle_base::types::TopicId;
use dohle_host::task::boxed;
use dohle_iceberg_logic::{Result, TableError};

const LAST_LANE: u8 = 2;
/// A request is overdue after this time, plus an allowance for its size.
const OVERDUE_AFTER: Duration = Duration::from_secs(3);
const MIN_BYTES_PER_MS: usize = 4096;
const LAST_LANE_FACTOR: u32 = 8;
/// Waits are counted in ticks, so that time without a CPU does not count against the store.
const TICK: Duration = Duration::from_millis(250);
/// A table holds its Iceberg metadata in memory only during a step. A step takes a slot for this many snapshots, which need about this memory.
const SNAPSHOTS_PER_SLOT: usize = 500;
const STEP_SLOT_BYTES: usize = 3 << 20;
const STEP_SLOTS: (usize, usize) = (32, 128);
const MAX_SLOTS_PER_STEP: usize = 8;

struct Lane {
    slots: Arc<Semaphore>,
    /// The table of each turn, and whether the turn has been granted.
    turns: Mutex<BTreeMap<u64, (TopicId, bool)>>,
}

impl Lane {
    fn new(slots: usize) -> Arc<Self> {
        Arc::new(Self {
            slots: Arc::new(Semaphore::new(slots)),
            turns: Mutex::default(),
        })
    }

    async fn acquire(
        self: &Arc<Self>,
        table: TopicId,
        slots: usize,
        memory: impl Future<Output = Option<Lease>>,
    ) -> Turn {
        let mut turn = Turn {
            lane: Arc::clone(self),
            id: rand::random(),
            _held: (None, None),
        };
        self.turns.lock().insert(turn.id, (table, false));
        let slots = Arc::clone(&self.slots)
            .acquire_many_owned(slots as u32)
            .await;
        turn._held = (slots.ok(), memory.await);
        self.turns.lock().insert(turn.id, (table, true));
        turn
    }

    fn is_blocked_by(&self, table: TopicId) -> bool {
        let turns = self.turns.lock();
        turns.values().any(|turn| *turn == (table, true))
            && turns
                .values()
                .any(|&(other, is_granted)| other != table && !is_granted)
    }
}

pub(crate) struct Turn {
    lane: Arc<Lane>,
    id: u64,
    _held: (Option<OwnedSemaphorePermit>, Option<Lease>),
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.lane.turns.lock().remove(&self.id);
    }
}

type Lanes = [Arc<Lane>; 3];

fn select([first, second, last]: &Lanes, lane: u8) -> &Arc<Lane> {
    match lane {
        0 => first,
        1 => second,
        _ => last,
    }
}

pub(crate) struct Isolation {
    steps: Lanes,
    permits: Lanes,
    tables: Mutex<BTreeMap<TopicId, Arc<Admission>>>,
}

impl Isolation {
    pub(crate) fn new(permits: usize) -> Self {
        let steps =
            (budget().limit_bytes() / 16 / STEP_SLOT_BYTES).clamp(STEP_SLOTS.0, STEP_SLOTS.1);
        Self {
            steps: [steps, MAX_SLOTS_PER_STEP, MAX_SLOTS_PER_STEP].map(Lane::new),
            permits: [permits, 1, 1].map(Lane::new),
            tables: Mutex::default(),
        }
    }

    pub(crate) fn of(&self, table: TopicId) -> Arc<Admission> {
        let new = || {
            Arc::new(Admission {
                table,
                steps: self.steps.clone(),
                permits: self.permits.clone(),
                state: Mutex::default(),
            })
        };
        Arc::clone(self.tables.lock().entry(table).or_insert_with(new))
    }

    pub(crate) fn retain(&self, exists: impl Fn(TopicId) -> bool) {
        self.tables.lock().retain(|table, _| exists(*table));
    }
}

/// One table's access to the lanes. Its committer and its jobs on this broker share it.
pub(crate) struct Admission {
    table: TopicId,
    steps: Lanes,
    permits: Lanes,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lane: u8,
    was_overdue: bool,
    was_abandoned: bool,
    /// The abandoned requests that have not ended.
    abandoned: usize,
}

impl Admission {
    /// `snapshots` is `None` until the table has been loaded.
    pub(crate) async fn step(&self, snapshots: Option<usize>) -> Turn {
        let slots = snapshots.map_or(2, |count| count.div_ceil(SNAPSHOTS_PER_SLOT));
        let lane = self.state.lock().lane;
        select(&self.steps, lane)
            .acquire(self.table, slots.clamp(1, MAX_SLOTS_PER_STEP), async {
                None
            })
            .await
    }

    pub(crate) async fn permit(&self, bytes: usize) -> Turn {
        let lane = self.state.lock().lane;
        // The budget always grants one lease, however much is charged. That lease is left to the first lane.
        let memory = async move {
            Some(match lane {
                0 => budget().acquire(Purpose::Tables, bytes).await,
                _ => budget().charge(Purpose::Tables, bytes),
            })
        };
        select(&self.permits, lane)
            .acquire(self.table, 1, memory)
            .await
    }

    /// Selects the lane after a step, or after a job for another broker.
    pub(crate) fn on_finished(&self, has_failed: bool, elapsed: Duration) {
        let mut state = self.state.lock();
        if state.was_abandoned || has_failed && elapsed >= OVERDUE_AFTER {
            state.lane = LAST_LANE.min(state.lane + 1);
        } else if !has_failed && !state.was_overdue {
            state.lane = 0;
        }
        (state.was_overdue, state.was_abandoned) = (false, false);
    }

    /// `bytes` is the size of the transfer, or its equivalent in time.
    async fn watch<T: Send + 'static>(
        self: &Arc<Self>,
        object: &str,
        bytes: usize,
        mut request: BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let unresponsive = || {
            TableError::unavailable(format!(
                "cannot access {object}: the table's store or catalog is not responding; check both and their network"
            ))
        };
        if self.state.lock().abandoned > 0 {
            return Err(unresponsive());
        }
        let limit = OVERDUE_AFTER + Duration::from_millis((bytes / MIN_BYTES_PER_MS) as u64);
        let mut waited = Duration::ZERO;
        while !self.abandons(waited, limit) {
            if let Ok(response) = timeout(TICK, &mut request).await {
                return response;
            }
            waited += TICK;
        }
        let (admission, lease) = (Arc::clone(self), budget().charge(Purpose::Tables, bytes));
        tokio::spawn(boxed(async move {
            let _ = request.await;
            drop(lease);
            admission.state.lock().abandoned -= 1;
        }));
        Err(unresponsive())
    }

    fn abandons(&self, waited: Duration, limit: Duration) -> bool {
        let mut state = self.state.lock();
        state.was_overdue |= waited >= limit;
        let factor = if state.lane == LAST_LANE {
            LAST_LANE_FACTOR
        } else {
            1
        };
        let mut lanes = self.steps.iter().chain(&self.permits);
        let abandons = waited >= limit * factor && lanes.any(|lane| lane.is_blocked_by(self.table));
        state.was_abandoned |= abandons;
        state.abandoned += usize::from(abandons);
        abandons
    }
}
