//! The versions of the cluster's metadata, one per change. An index into them represents what a node or client knows.

use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TimestampMs, TopicId};
use dohle_controller::image::MetadataImage;
use dohle_controller::node_list::NodeList;
use dohle_controller::partitions::proxies::candidate;
use dohle_controller::{MetadataDelta, PartitionState};
use dohle_zones_logic::proxy;

/// The name of the simulated topic.
pub(crate) const TOPIC: &str = "t";

pub(crate) struct Version {
    pub(crate) image: MetadataImage,
    /// The change from the previous version.
    pub(super) delta: MetadataDelta,
    pub(super) at: TimestampMs,
    /// `ZERO` if the topic does not exist.
    pub(crate) topic: TopicId,
    /// The state of the topic's only partition. It has no replicas if the topic does not exist.
    pub(crate) state: PartitionState,
}

impl Version {
    pub(super) fn new(image: &MetadataImage, delta: MetadataDelta, at: TimestampMs) -> Self {
        Self {
            topic: image.topic_id(TOPIC).unwrap_or_default(),
            state: state_in(image),
            image: image.clone(),
            delta,
            at,
        }
    }

    /// The follower that serves a zone's clients, if the topic uses the bucket.
    pub(super) fn proxy(&self, zone: &str) -> Option<NodeId> {
        let state = &self.state;
        proxy::choose(state.leader, &state.replicas, &state.isr, |id| {
            candidate(&self.image, id).is_some_and(|(_, rack)| rack == zone)
        })
    }

    /// The node that a zone's clients see as the leader.
    pub(super) fn leader_for(&self, zone: &str) -> NodeId {
        self.proxy(zone).unwrap_or(self.state.leader)
    }
}

pub(super) fn state_in(image: &MetadataImage) -> PartitionState {
    let state = image.partition(TOPIC, PartitionId(0)).cloned();
    let nobodys = || {
        let no_nodes = NodeList::EMPTY;
        PartitionState::new(no_nodes.clone(), no_nodes, NodeId::NONE, LeaderEpoch(0))
    };
    state.unwrap_or_else(nobodys)
}
