//! The cluster's metadata as each change has left it. What a node or a client knows is how far it has come in them.

use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TimestampMs, TopicId};
use dohle_controller::image::MetadataImage;
use dohle_controller::node_list::NodeList;
use dohle_controller::{MetadataDelta, PartitionState};

/// Of the topic that all is about.
pub(crate) const TOPIC: &str = "t";

pub(crate) struct Version {
    pub(crate) image: MetadataImage,
    /// From the one before.
    pub(super) delta: MetadataDelta,
    pub(super) at: TimestampMs,
    /// `ZERO` where there is none by the name.
    pub(crate) topic: TopicId,
    /// Its one partition's; nobody's where there is no topic.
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
}

pub(super) fn state_in(image: &MetadataImage) -> PartitionState {
    let state = image.partition(TOPIC, PartitionId(0)).cloned();
    let nobodys = || {
        let nobody = NodeList::EMPTY;
        PartitionState::new(nobody.clone(), nobody, NodeId::NONE, LeaderEpoch(0))
    };
    state.unwrap_or_else(nobodys)
}
