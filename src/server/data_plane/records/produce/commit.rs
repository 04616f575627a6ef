//! Waits until the appended batches of a request with `acks=all` are committed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::RequestContext;
use dohle_base::collections::SmallVec;
use dohle_base::error::ErrorCode;
use dohle_base::types::Offset;
use dohle_host::timer::Timer;
use dohle_partition_driver::partition::{CommitOutcome, Partition};
use dohle_protocol::produce::{ProducePartitionResponse, ProduceResponse};

/// The minimum interval for rechecking a client's timeout while the local flush is pending.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) type Committing = SmallVec<Waiting, 1>;

/// A partition whose response waits for its records to be committed.
pub(super) struct Waiting {
    pub(super) topic: usize,
    pub(super) partition: usize,
    pub(super) commit: Uncommitted,
}

/// Records that are appended, but not yet committed as `acks=all` requires.
pub(super) struct Uncommitted {
    pub(super) partition: Arc<Partition>,
    pub(super) end: Offset,
    pub(super) outcome: oneshot::Receiver<CommitOutcome>,
}

impl Uncommitted {
    /// `timeout` applies only to the wait for other replicas.
    async fn outcome(
        &mut self,
        timer: &mut Timer,
        mut deadline: Instant,
        timeout: Duration,
    ) -> CommitOutcome {
        loop {
            tokio::select! {
                biased;
                // The sender is dropped when the partition is closed.
                outcome = &mut self.outcome => return outcome.unwrap_or(Err(ErrorCode::NotLeaderOrFollower)),
                () = timer.sleep_until(deadline) => {}
            }
            if self.partition.waits_for_replicas(self.end) {
                return Err(ErrorCode::RequestTimedOut);
            }
            deadline = Instant::now() + timeout.max(RECHECK_INTERVAL);
        }
    }
}

pub(super) async fn wait_for_commits(
    ctx: &RequestContext,
    committing: &mut Committing,
    response: &mut ProduceResponse,
    deadline: Instant,
    timeout: Duration,
) {
    let mut timer = std::mem::take(&mut *ctx.activity.commit_timer.lock());
    for wait in committing {
        if let Err(code) = wait.commit.outcome(&mut timer, deadline, timeout).await
            && let Some(topic) = response.topics.get_mut(wait.topic)
            && let Some(answer) = topic.partitions.get_mut(wait.partition)
        {
            *answer = ProducePartitionResponse::failed(answer.index, code);
        }
    }
    *ctx.activity.commit_timer.lock() = timer;
}
