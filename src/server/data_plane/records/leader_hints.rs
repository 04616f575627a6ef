//! Directs a client that has reached the wrong broker to the leader, or to its proxy (KIP-951).

use std::time::Duration;

use tokio::time::Instant;

use crate::RequestContext;
use crate::topics::partition_view::{serving_leader, shown_leader};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId};
use dohle_protocol::current_leader::{CurrentLeader, NodeEndpoint};
use dohle_protocol::messages::StrBytes;
use dohle_protocol::produce::ProduceResponse;

/// How often a refused request checks whether the handover is complete.
const HANDOVER_POLL: Duration = Duration::from_millis(2);

/// Prepares the NOT_LEADER_OR_FOLLOWER errors of a response. During a handover it waits for the new leader, so that the client needs only one retry.
pub(super) async fn redirect(
    ctx: &RequestContext,
    response: &mut ProduceResponse,
    deadline: Instant,
) {
    let node = &ctx.node;
    let mut refused = Vec::new();
    for topic in &response.topics {
        let all = topic.partitions.iter();
        let here = all.filter(|entry| entry.error == ErrorCode::NotLeaderOrFollower);
        refused.extend(here.filter_map(|entry| match topic.topic_id.is_zero() {
            true => node.partitions.by_name(&topic.name, entry.index).ok(),
            false => node.partitions.by_id(topic.topic_id, entry.index).ok(),
        }));
    }
    if !refused.is_empty() && node.replicas.isolated.any() {
        ctx.activity.set_refused();
    }
    for partition in refused {
        while partition.is_paused() && Instant::now() < deadline {
            tokio::time::sleep(HANDOVER_POLL).await;
        }
    }
    add_leader_hints(ctx, response);
}

/// Adds the current leader for a client that sent the request to the wrong broker (KIP-951).
fn add_leader_hints(ctx: &RequestContext, response: &mut ProduceResponse) {
    if ctx.version < 10 {
        return;
    }
    for topic in &mut response.topics {
        for partition in &mut topic.partitions {
            if partition.error != ErrorCode::NotLeaderOrFollower {
                continue;
            }
            let found = ctx.current_leader(&topic.name, topic.topic_id, partition.index);
            if let Some((leader, endpoint)) = found {
                partition.current_leader = Some(leader);
                add_endpoint(&mut response.node_endpoints, endpoint);
            }
        }
    }
}

fn add_endpoint(endpoints: &mut Vec<NodeEndpoint>, endpoint: NodeEndpoint) {
    if endpoints
        .iter()
        .all(|known| known.node_id != endpoint.node_id)
    {
        endpoints.push(endpoint);
    }
}

impl RequestContext {
    /// Like `current_leader`, for a share consumer. Java's share consumer ignores a hint within the epoch that it knows, and forgets a proxy only if the
    /// hint is explicitly empty.
    pub(crate) fn real_leader(
        &self,
        id: TopicId,
        index: PartitionId,
    ) -> Option<(CurrentLeader, Option<NodeEndpoint>)> {
        if self.may_mistake_leader() {
            self.require_real_leader(id, index);
            return Some((
                CurrentLeader {
                    leader_id: NodeId::NONE,
                    leader_epoch: LeaderEpoch::UNKNOWN,
                },
                None,
            ));
        }
        self.current_leader("", id, index)
            .map(|(leader, endpoint)| (leader, Some(endpoint)))
    }

    /// A partition's leader, and its endpoint on this listener.
    pub(crate) fn current_leader(
        &self,
        name: &str,
        id: TopicId,
        index: PartitionId,
    ) -> Option<(CurrentLeader, NodeEndpoint)> {
        let image = self.node.newest_metadata();
        let topic = if id.is_zero() {
            image.topic(name)
        } else {
            image.topic_by_id(id)
        };
        let (id, state) = (topic?.id, topic?.partition(index)?);
        let serving = serving_leader(self, &image, id, index, state, true).ok();
        let (leader, epoch) = shown_leader(self, &image, (id, state), serving);
        // A hint that named this proxy would make the client retry without a pause.
        let is_proxy = leader != serving && leader == Some(self.node.id);
        let broker = image.broker(leader.filter(|_| !is_proxy && epoch == state.leader_epoch)?)?;
        let endpoint = broker.endpoint(&self.listener)?;
        Some((
            CurrentLeader {
                leader_id: broker.id,
                leader_epoch: state.leader_epoch,
            },
            NodeEndpoint {
                node_id: broker.id,
                host: StrBytes::from_string(self.broker_hosts.host(broker.id, endpoint)),
                port: i32::from(endpoint.port),
                rack: broker.rack.clone().map(StrBytes::from_string),
            },
        ))
    }
}
