//! Drives a shard without its task.

use tokio::sync::oneshot::error::TryRecvError;

use super::{Commit, CoordinatorLog, RunningShard, ShardMachine};
use dohle_base::error::ErrorCode;
use dohle_group::coordinator::Outcome;
use dohle_host::long_work;

impl<M: ShardMachine, L: CoordinatorLog> RunningShard<M, L> {
    /// Does the task's pending work synchronously, for callers that control the clock.
    pub fn turn(&self) {
        loop {
            let outcome = {
                let mut state = long_work::lock(&self.state);
                let now = self.now().tick;
                let Some(head) = state.held.front_mut() else {
                    break;
                };
                match &mut head.commit {
                    Commit::Waiting(commit) => match commit.try_recv() {
                        Ok(Ok(())) => Outcome::Committed,
                        Ok(Err(error)) => Outcome::NotCommitted(error),
                        Err(TryRecvError::Closed) => {
                            Outcome::NotCommitted(ErrorCode::NotLeaderOrFollower)
                        }
                        Err(TryRecvError::Empty) if now >= head.until => {
                            Outcome::NotCommitted(ErrorCode::RequestTimedOut)
                        }
                        Err(TryRecvError::Empty) => break,
                    },
                    Commit::Watched | Commit::Done => Outcome::Committed,
                }
            };
            self.head_ended(outcome);
        }
        self.fire();
    }
}
