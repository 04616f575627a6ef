//! Shows clients their proxies, and exempts the clients that need the real leaders.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::peers::Exemption;
use crate::proxy::consult_leaders;
use crate::shared::Shared;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::partitions::proxies;
use dohle_controller::{MetadataImage, PartitionState, TopicImage};
use dohle_host::monotonic_clock;
use dohle_host::task::boxed;
use dohle_node::hooks::leaders::{Exchange, LeaderHook, ProxyContext};
use dohle_node::hooks::records::Client;
use dohle_node::{Node, peer_requests};
use dohle_zones_logic::proxy::{self, ExemptionTrigger};

/// A broker that is cut off from the ensemble does not know which replicas are in sync. It sends clients to the real leaders, if they can follow.
pub(crate) fn may_be_proxied(node: &Node, client: Client<'_>) -> bool {
    node.metadata.lease().is_in_contact() || client.activity.ignores_leader_without_epoch()
}

impl Shared {
    pub(crate) fn uses_bucket(&self, topic: TopicId) -> bool {
        self.topics.load().contains(&topic)
    }

    fn has_zone(&self, node: &Node, client: Client<'_>) -> bool {
        self.client_zones(&node.metadata()).has_zone(client)
    }

    /// The result depends only on the arguments, so all brokers agree within a leader epoch.
    pub(crate) fn proxy(
        &self,
        image: &MetadataImage,
        client: Client<'_>,
        (topic, state): (TopicId, &PartitionState),
    ) -> Option<NodeId> {
        // dohle's own tools report on the real leaders.
        if !proxies::uses_bucket(image, image.topic_by_id(topic)?) || client.activity.is_dohle() {
            return None;
        }
        let zones = self.client_zones(image);
        proxy::choose(state.leader, &state.replicas, &state.isr, |id| {
            proxies::candidate(image, id).is_some_and(|(broker, zone)| {
                zones.zone(id, client) == Some(zone) && broker.endpoint(client.listener).is_some()
            })
        })
    }

    /// Whether this client is shown the real leaders instead of its proxies.
    pub(crate) fn is_exempt(&self, client: Client<'_>) -> bool {
        self.exempt
            .read()
            .contains(monotonic_clock(), client.address, client.id)
    }

    /// Exempts the client on all brokers, unless that was done recently.
    fn exempt(&self, node: &Arc<Node>, client: Client<'_>, trigger: &ExemptionTrigger) {
        let Some(repeat_after_ms) = trigger.repeat_after_ms(self.has_proxies(node, client)) else {
            return;
        };
        if self.exempt.read().was_added_within(
            monotonic_clock(),
            client.address,
            client.id,
            repeat_after_ms,
        ) {
            return;
        }
        self.add_exemption(client.address, client.id);
        let request = Exemption {
            address: client.address,
            client_id: client.id.to_owned(),
        };
        let image = node.metadata();
        for broker in image
            .brokers()
            .filter(|broker| broker.id != node.id && broker.is_active())
        {
            let (node, to, request) = (Arc::clone(node), broker.id, request.clone());
            // If this request is lost, the client reaches a proxy again, which repeats it.
            tokio::spawn(boxed(async move {
                peer_requests::send(&node, to, &request).await
            }));
        }
    }
}

impl LeaderHook for Shared {
    fn applies_to(&self, image: &MetadataImage, topic: &TopicImage) -> bool {
        proxies::uses_bucket(image, topic)
    }

    fn has_applied_to(&self, topic: TopicId) -> bool {
        self.proxied_topics.load().contains(&topic)
    }

    fn is_rack_aware(&self, topic: TopicId) -> bool {
        self.uses_bucket(topic)
    }

    fn has_proxies(&self, node: &Node, client: Client<'_>) -> bool {
        !self.proxied_topics.load().is_empty() && self.has_zone(node, client)
    }

    /// dohle's own tools read from the replica that they choose.
    fn may_mistake_leader(&self, node: &Node, client: Client<'_>) -> bool {
        self.has_zone(node, client) && !client.activity.is_dohle()
    }

    fn shown_proxy(
        &self,
        image: &MetadataImage,
        client: Client<'_>,
        partition: (TopicId, &PartitionState),
    ) -> Option<NodeId> {
        self.proxy(image, client, partition)
            .filter(|_| !self.is_exempt(client))
    }

    fn proxied_leader(
        &self,
        node: &Node,
        client: Client<'_>,
        topic: &str,
        index: PartitionId,
    ) -> Option<NodeId> {
        let image = node.metadata();
        let topic = image.topic(topic)?;
        let state = topic.partition(index)?;
        (self.proxy(&image, client, (topic.id, state))? == node.id && may_be_proxied(node, client))
            .then_some(state.leader)
    }

    fn on_leader_request(
        &self,
        node: &Arc<Node>,
        client: Client<'_>,
        topic: TopicId,
        index: PartitionId,
    ) {
        let image = node.metadata();
        let found = image.topic_by_id(topic);
        if let Some(state) = found.and_then(|topic| topic.partition(index)) {
            let trigger = ExemptionTrigger::LeaderRequest {
                uses_bucket: self.uses_bucket(topic),
                is_leader: state.leader == node.id,
            };
            self.exempt(node, client, &trigger);
        }
    }

    fn on_share_heartbeat(&self, node: &Arc<Node>, client: Client<'_>) {
        self.exempt(node, client, &ExemptionTrigger::ShareHeartbeat);
    }

    fn consult_leaders<'a>(
        &self,
        ctx: ProxyContext<'a>,
        exchange: Exchange<'a>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(consult_leaders(ctx, exchange))
    }
}
