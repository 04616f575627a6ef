//! Serves the queries with which `dohle explain` tells a node that is down from one that Kafka's metadata omits, or that runs another cluster.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::option_drift::NodeOptions;
use dohle_base::types::NodeId;
use dohle_controller::MetadataImage;
use dohle_explain::running::{MEMBERSHIP_TAG, Membership, Obstacle, RunningNode, TAG};
use dohle_node::Node;
use dohle_node::peer_requests::{PeerRequest, QueryHandler, Sender};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

#[derive(Serialize, Deserialize)]
pub(crate) struct RunningNodes;

impl PeerRequest for RunningNodes {
    const NAME: &'static str = "diagnostics.running";
    const TAG: i32 = TAG;
    type Response = Vec<RunningNode>;

    fn decode(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

impl QueryHandler for RunningNodes {
    type Request = Self;

    async fn respond(&self, node: &Node, sender: &dyn Sender, _: Self) -> Option<Vec<RunningNode>> {
        if !sender.may(Operation::Describe, ResourceType::Cluster, CLUSTER) {
            return None;
        }
        let mut nodes = omitted(&node.metadata(), sender.listener());
        if !nodes.is_empty() {
            let members = node.describe_quorum().await.ok()?.members.into_iter();
            let connected = members.filter(|member| member.silent_ms.is_some());
            let connected: BTreeSet<i32> = connected.map(|member| member.node.0).collect();
            nodes.retain(|omitted| connected.contains(&omitted.id));
        }
        Some(nodes)
    }
}

/// Needs no permission, like the cluster id.
#[derive(Serialize, Deserialize)]
pub(crate) struct MembershipQuery;

impl PeerRequest for MembershipQuery {
    const NAME: &'static str = "diagnostics.membership";
    const TAG: i32 = MEMBERSHIP_TAG;
    type Response = Membership;

    fn decode(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

impl QueryHandler for MembershipQuery {
    type Request = Self;

    async fn respond(&self, node: &Node, _: &dyn Sender, _: Self) -> Option<Membership> {
        Some(Membership {
            mark: node.metadata().founding(),
            has_quorum: node.metadata.leader().is_some(),
        })
    }
}

/// The nodes that would not serve the clients of `listener` even if they were running.
fn omitted(image: &MetadataImage, listener: Option<&str>) -> Vec<RunningNode> {
    let published = NodeOptions::published(image);
    let brokers = image.brokers().map(|broker| broker.id);
    let ids: BTreeSet<NodeId> = brokers.chain(published.keys().copied()).collect();
    let nodes = ids.into_iter().filter_map(|id| {
        let has_broker_role = published.get(&id).is_none_or(|options| options.is_broker);
        let obstacle = obstacle(image, id, has_broker_role, listener)?;
        Some(RunningNode { id: id.0, obstacle })
    });
    nodes.collect()
}

fn obstacle(
    image: &MetadataImage,
    id: NodeId,
    has_broker_role: bool,
    listener: Option<&str>,
) -> Option<Obstacle> {
    match image.broker(id) {
        Some(broker) if !broker.fenced => listener
            .filter(|name| broker.endpoint(name).is_none())
            .map(|name| Obstacle::MissingListener(name.to_owned())),
        _ if !has_broker_role => Some(Obstacle::NoBrokerRole),
        Some(_) => None,
        None => Some(Obstacle::Unregistered),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, fence};

    #[test]
    fn a_running_node_is_omitted_for_its_listeners_role_or_registration() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        fence(&mut image, 2);
        let missing = Obstacle::MissingListener("NEW".to_owned());
        for (id, has_broker_role, listener, expected) in [
            (1, true, "PLAINTEXT", None),
            (1, true, "NEW", Some(missing)),
            (2, true, "NEW", None),
            (2, false, "PLAINTEXT", Some(Obstacle::NoBrokerRole)),
            (3, false, "PLAINTEXT", Some(Obstacle::NoBrokerRole)),
            (3, true, "PLAINTEXT", Some(Obstacle::Unregistered)),
        ] {
            let found = obstacle(&image, NodeId(id), has_broker_role, Some(listener));
            assert_eq!(found, expected, "{id} {listener}");
        }
    }
}
