//! Runs a request that a state machine offers as a method instead of a command.

use tokio::sync::oneshot;

use super::{CoordinatorLog, DecisionOf, RunningShard, ShardMachine};
use dohle_base::state_machine::Now;
use dohle_group::coordinator::ReplyToken;

impl<M: ShardMachine, L: CoordinatorLog> RunningShard<M, L> {
    /// Like `submit`. The request must not grow the state, because it bypasses the memory limits.
    pub(crate) fn submit_with(
        &self,
        decide: impl FnOnce(&M::Hard, &mut M::Soft, ReplyToken, Now) -> DecisionOf<M>,
    ) -> Option<oneshot::Receiver<M::Reply>> {
        let mut guard = self.lock();
        let state = &mut *guard;
        if state.unloaded {
            return None;
        }
        let (token, now) = (ReplyToken(state.next_token), self.now());
        state.next_token += 1;
        let (sender, receiver) = oneshot::channel();
        state.waiting.insert(token, sender);
        let decision = decide(&state.hard, &mut state.soft, token, now);
        self.execute_decision(state, decision, now);
        self.changed.notify_one();
        Some(receiver)
    }
}
