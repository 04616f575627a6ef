//! Planned changes of leader: the leaders that a command replaces stop appending and finish their waiting produces first.
//!
//! Runs on the node that submits the command. Other leaders are asked through a tagged field of DescribeCluster, which an earlier release ignores. The
//! drain is best effort and bounded: the command is submitted whatever the leaders answer, and only committed metadata changes a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use minicbor::{Decode, Encode};
use tokio::time::{Instant, timeout_at};

use crate::ensemble::zab_peer::SubmitError;
use crate::ensemble::zab_settings;
use crate::node::Node;
use crate::peers::broker_connection::Asks;
use crate::{long_work, monotonic_clock};
use dohle_base::types::NodeId;
use dohle_controller::command::{Command, Reply};
use dohle_controller::handover::{Reign, ending_reigns};
use dohle_protocol::messages::DescribeClusterRequest;

/// The tagged field that holds a `HandoverRequest`.
pub const TAG: i32 = 9417;
/// Waiting produces have this long to finish.
const DRAIN_MS: u32 = 2_000;
/// A drained leader waits this long for the command to be committed before it appends again.
const COMMIT_MS: i64 = 3_000;
/// The metadata may change during a drain, so that the command replaces further leaders.
const MAX_DRAINS: usize = 3;

impl Asks for DescribeClusterRequest {
    const VERSION: i16 = 0;
}

/// CBOR, under the rules of `controller::records`.
#[derive(Debug, Encode, Decode)]
pub struct HandoverRequest {
    #[n(0)]
    reigns: Vec<Reign>,
    /// How long to wait for produces. `None` cancels the handover.
    #[n(1)]
    drain_ms: Option<u32>,
}

type ByLeader = BTreeMap<NodeId, BTreeSet<Reign>>;

impl Node {
    pub(crate) async fn submit_with_handover(
        &self,
        command: Command,
    ) -> Result<Reply, SubmitError> {
        let paused = self.drain_leaders(&command).await;
        let reply = self.metadata.submit(command).await;
        let image = self.metadata();
        let resumed = paused.into_iter().filter_map(|(leader, reigns)| {
            let reigns = reigns.into_iter().filter(|it| it.continues_in(&image));
            let request = HandoverRequest {
                reigns: reigns.collect(),
                drain_ms: None,
            };
            (!request.reigns.is_empty()).then(|| self.send_handover(leader, request))
        });
        // A leader that misses this resumes when its pause expires.
        let _ = timeout_at(after(DRAIN_MS), join_all(resumed)).await;
        reply
    }

    async fn drain_leaders(&self, command: &Command) -> ByLeader {
        let config = self.config();
        let settings = zab_settings::controller_settings(&config);
        let drain_ms = match command {
            // Half of the time that a stopping broker has for its handover.
            Command::ChangeBroker(_) => u32::try_from(config.shutdown_timeout_ms / 8)
                .map_or(DRAIN_MS, |ms| ms.min(DRAIN_MS)),
            _ => DRAIN_MS,
        };
        let deadline = after(drain_ms);
        let mut paused = ByLeader::new();
        for _ in 0..MAX_DRAINS {
            let image = self.metadata();
            let ending = long_work::for_partitions(image.partition_count(), || {
                ending_reigns(&image, command, &settings)
            });
            let mut drains = Vec::new();
            for (leader, mut reigns) in ending {
                let known = paused.entry(leader).or_default();
                reigns.retain(|reign| known.insert(*reign));
                if !reigns.is_empty() {
                    let drain_ms = Some(drain_ms);
                    drains.push(self.send_handover(leader, HandoverRequest { reigns, drain_ms }));
                }
            }
            if drains.is_empty() {
                break;
            }
            if timeout_at(deadline, join_all(drains)).await.is_err() {
                dohle_base::warn!(
                    timeout_ms = drain_ms,
                    "leadership handover timed out waiting for produces; producers without idempotence may write duplicates"
                );
                break;
            }
        }
        paused
    }

    async fn send_handover(&self, leader: NodeId, request: HandoverRequest) {
        if leader == self.id {
            return self.serve_handover(request).await;
        }
        let field = Bytes::from(minicbor::to_vec(&request).unwrap_or_default());
        let request = DescribeClusterRequest::default()
            .with_unknown_tagged_fields(BTreeMap::from([(TAG, field)]));
        if let Err(error) = self.ask_broker(leader, &request).await {
            dohle_base::warn!(leader = leader.0, %error, "leadership handover request failed");
        }
    }

    /// The leader's part. Resolves when the partitions are drained or the time is up.
    pub async fn serve_handover(&self, request: HandoverRequest) {
        let held = request.reigns.iter().filter_map(|reign| {
            let partition = self.partitions.by_id(reign.topic, reign.partition).ok()?;
            Some((partition, reign.since))
        });
        let Some(drain_ms) = request.drain_ms.map(|ms| ms.min(DRAIN_MS)) else {
            return long_work::for_partitions(request.reigns.len(), || {
                held.for_each(|(partition, reign)| partition.resume_appends(reign));
            });
        };
        let until = monotonic_clock().plus_ms(i64::from(drain_ms) + COMMIT_MS);
        let commits: Vec<_> = long_work::for_partitions(request.reigns.len(), || {
            held.filter_map(|(partition, reign)| partition.pause_appends(reign, until))
                .collect()
        });
        // The submitter reports a timeout.
        let _ = timeout_at(after(drain_ms), join_all(commits)).await;
    }
}

fn after(ms: u32) -> Instant {
    Instant::now() + Duration::from_millis(ms.into())
}
