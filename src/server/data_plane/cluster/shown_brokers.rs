//! Chooses the brokers to report to a client, and which of them to report as the controller.
//!
//! A client gets the unfenced brokers, at the listener that it connected through. Any broker forwards controller requests to the ensemble
//! leader. As in Kafka, the reported controller is therefore always one of the reported brokers; otherwise an admin client would wait
//! for a controller that it cannot find. The leader's own broker is preferred, which saves a hop.

use std::sync::Arc;

use kafka_protocol::messages::BrokerId;

use crate::RequestContext;
use dohle_base::types::NodeId;
use dohle_controller::image::{BrokerRegistration, MetadataImage};
use dohle_controller::records::BrokerEndpoint;

/// The brokers that have this listener, including fenced ones if `fenced` is set.
pub fn shown<'a>(
    image: &'a MetadataImage,
    listener: &'a str,
    fenced: bool,
) -> impl Iterator<Item = (&'a Arc<BrokerRegistration>, &'a BrokerEndpoint)> {
    let brokers = image
        .brokers()
        .filter(move |broker| fenced || !broker.fenced);
    brokers.filter_map(|broker| Some((broker, broker.endpoint(listener)?)))
}

/// The broker to which clients of this listener send controller requests.
pub fn controller(ctx: &RequestContext, image: &MetadataImage) -> BrokerId {
    if ctx.node.is_admin_only {
        return BrokerId(ctx.node.id.0);
    }
    let is_lost = |id| ctx.node.has_lost(id);
    let wanted = [ctx.node.controller_id(), ctx.node.id];
    BrokerId(choose(image, &ctx.listener, wanted, is_lost).0)
}

/// The first live broker in `wanted`, or else any live broker.
fn choose(
    image: &MetadataImage,
    listener: &str,
    wanted: [NodeId; 2],
    is_lost: impl Fn(NodeId) -> bool,
) -> NodeId {
    let alive = shown(image, listener, false).map(|(broker, _)| broker.id);
    let alive: Vec<NodeId> = alive.filter(|id| !is_lost(*id)).collect();
    let found = wanted.iter().find(|id| alive.contains(id));
    *found.or(alive.first()).unwrap_or(&NodeId::NONE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, fence};

    #[test]
    fn the_reported_controller_is_one_of_the_listed_brokers() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
        fence(&mut image, 3);
        // Columns: the ensemble's leader, the broker that gets the request, the node that was just lost, and the expected controller.
        let table = [
            ("the leader's own", 2, 1, 0, 2),
            ("nobody leads", -1, 2, 0, 2),
            ("a controller on a server of its own leads", 9, 2, 0, 2),
            ("the leader's broker is fenced", 3, 2, 0, 2),
            ("the leader's broker is gone", 1, 4, 1, 4),
            ("this broker is fenced, too", 9, 3, 0, 1),
            ("and the next one is gone", 9, 3, 1, 2),
        ];
        for (case, leader, me, lost, expected) in table {
            let named = |listener| {
                let wanted = [NodeId(leader), NodeId(me)];
                choose(&image, listener, wanted, |id| id.0 == lost).0
            };
            assert_eq!(named("PLAINTEXT"), expected, "{case}");
            assert_eq!(named("SSL"), -1, "{case}: nobody is on this listener");
        }
    }
}
