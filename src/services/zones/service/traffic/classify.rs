//! Determines the zones and the purpose of a transfer, and why it crosses zones. Pure, and free of allocations.

use dohle_base::config::transport_options::uses_bucket;
use dohle_base::internal_topics;
use dohle_base::types::NodeId;
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_zones_logic::PartitionKey;
use dohle_zones_logic::report::{Cause, UNKNOWN};

/// The other end of a transfer. A client has the zone that it claims.
#[derive(Debug, Clone, Copy)]
pub(super) enum Peer<'a> {
    Producer(Option<&'a str>),
    /// Without `client.rack`.
    Consumer(Option<&'a str>),
    ConsumerInRack(&'a str),
    Leader(NodeId),
    Follower(NodeId),
}

pub(super) struct Transfer<'a> {
    /// The purpose, the sender's zone and the receiver's zone.
    pub(super) labels: [&'a str; 3],
    /// Causes that depend on the broker's options are only candidates, which `Traffic::report` confirms.
    pub(super) cause: Option<Cause>,
    pub(super) claimed_zone: &'a str,
}

pub(super) fn classify<'a>(
    image: &'a MetadataImage,
    me: NodeId,
    peer: Peer<'a>,
    (topic, index): PartitionKey,
) -> Transfer<'a> {
    let rack = |node: NodeId| {
        image
            .broker(node)
            .and_then(|broker| broker.rack.as_deref())
            .unwrap_or(UNKNOWN)
    };
    let known = |zone: Option<&'a str>| {
        zone.filter(|_| image.brokers().any(|broker| broker.rack.as_deref() == zone))
            .unwrap_or(UNKNOWN)
    };
    let (here, topic) = (rack(me), image.topic_by_id(topic));
    let state = topic.and_then(|topic| topic.partition(index));
    let is_in_sync = |node: NodeId| {
        state.is_some_and(|state| {
            state.isr.contains(&node) && !state.adding_replicas().contains(&node)
        })
    };
    let (labels, claimed) = match peer {
        Peer::Producer(zone) => (["produce", known(zone), here], zone),
        Peer::Consumer(zone) => (["consume", here, known(zone)], zone),
        Peer::ConsumerInRack(zone) => (["consume", here, known(Some(zone))], Some(zone)),
        Peer::Leader(node) => (["produce", here, rack(node)], None),
        Peer::Follower(node) if is_in_sync(node) => (["replicate", here, rack(node)], None),
        Peer::Follower(node) => (["rebalance", here, rack(node)], None),
    };
    let [_, from, to] = labels;
    let cause = topic
        .zip(state)
        .filter(|_| from != to)
        .and_then(|(topic, state)| {
            let there = if from == here { to } else { from };
            let has_nearer_replica = state
                .isr
                .iter()
                .map(|node| rack(*node))
                .any(|zone| zone == there || there == UNKNOWN && zone != here);
            if !has_nearer_replica || internal_topics::find(&topic.name).is_some() {
                return None;
            }
            match (
                peer,
                uses_bucket(image.configs(ConfigResourceType::Topic, &topic.name)),
            ) {
                _ if there == UNKNOWN && claimed.is_some() => Some(Cause::UnmatchedZone),
                (Peer::Follower(node), _) if !is_in_sync(node) => None,
                (Peer::Follower(_) | Peer::Producer(Some(_)), false) => Some(Cause::DirectTopic),
                (Peer::Follower(_), true) => Some(Cause::Recompression),
                (Peer::Producer(None), true) => Some(Cause::ProducerWithoutZone),
                (Peer::Consumer(_), _) => Some(Cause::ConsumerWithoutRack),
                (Peer::ConsumerInRack(_), false) => Some(Cause::IgnoredRack),
                _ => None,
            }
        });
    Transfer {
        labels,
        cause,
        claimed_zone: claimed.unwrap_or_default(),
    }
}
