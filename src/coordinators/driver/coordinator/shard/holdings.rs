//! Charges a shard's loaded entries to their holders, and expires idle ones early.

use std::sync::Arc;

use super::super::memory::Holdings;
use super::{CoordinatorLog, RunningShard, ShardMachine, State};
use dohle_base::fairness::{Change, IdleEntry, IdleVisitor, fingerprint, pattern};
use dohle_base::memory::{Purpose, budget};
use dohle_txn::TxnCoordinator;

/// While memory is short, a finished transactional id expires after this time.
const MIN_ID_EXPIRATION_MS: i64 = 24 * 3_600_000;

impl<M: ShardMachine, L: CoordinatorLog> RunningShard<M, L> {
    pub(in crate::coordinator) fn restore_holdings(&self, loaded: Holdings, replicas: usize) {
        let state = &mut *self.lock();
        state
            .memory
            .restore::<M>(&state.hard, &state.soft, loaded, replicas);
    }
}

impl<L: CoordinatorLog> RunningShard<TxnCoordinator, L> {
    pub(crate) fn visit_idle_ids(&self, expires: IdleVisitor<'_>) {
        let (state, now) = (&mut *self.lock(), self.now());
        if state.unloaded {
            return;
        }
        let State {
            hard, soft, memory, ..
        } = state;
        let mut is_chosen = |id: &Arc<str>, last_used| {
            memory.holding(id).is_some_and(|holding| {
                // A merged holder stands for many applications.
                let name = match holding.holder().name() {
                    "*" => fingerprint(pattern(id)),
                    name => fingerprint(name),
                };
                let bytes = holding.bytes();
                expires(IdleEntry {
                    name,
                    last_used,
                    bytes,
                })
            })
        };
        soft.deletion_time = self.log.deletion_time().unwrap_or(soft.deletion_time);
        let decision = soft.decide_expiry(hard, MIN_ID_EXPIRATION_MS, &mut is_chosen, now);
        if !decision.records.is_empty() {
            budget().on_expired_early(Purpose::Coordinators, decision.records.len());
            self.execute(state, decision, now);
            state
                .memory
                .update::<TxnCoordinator>(&state.hard, &state.soft, Change::Loaded);
            self.changed.notify_one();
        }
    }
}
