//! Passes `quorum.acks` from the metadata to the local partitions.

use super::{Partitions, Slot};
use dohle_base::config::{BrokerConfig, quorum_options};
use dohle_controller::records::ConfigResourceType::{Broker, Topic};
use dohle_controller::{MetadataDelta, MetadataImage, TopicDelta, TopicImage};

impl Partitions {
    /// Call this after the delta's new partitions have been created.
    pub(super) fn apply_quorum_acks(
        &self,
        image: &MetadataImage,
        delta: &MetadataDelta,
        config: &BrokerConfig,
    ) {
        let is_requested = |topic: &TopicImage| {
            quorum_options::is_requested(config, image.configs(Topic, &topic.name))
        };
        let update = |topic: &TopicImage, index, is_requested| {
            if let Slot::Held(partition) = self.slot(topic.id, index) {
                partition.request_quorum_acks(is_requested);
            }
        };
        let update_all = |topic: &TopicImage| {
            let is_requested = is_requested(topic);
            for (index, _) in topic.partitions() {
                update(topic, index, is_requested);
            }
        };
        let has_new_default = delta.configs.iter().any(|resource| resource.kind == Broker);
        if has_new_default {
            return image.topics().for_each(|topic| update_all(topic));
        }
        for resource in delta.configs.iter().filter(|entry| entry.kind == Topic) {
            if let Some(topic) = image.topic(&resource.name) {
                update_all(topic);
            }
        }
        for (id, change) in &delta.topics {
            let topic = image.topic_by_id(*id).filter(|topic| is_requested(topic));
            match (topic, change) {
                (Some(topic), TopicDelta::Changed(indexes)) => {
                    indexes.iter().for_each(|index| update(topic, *index, true));
                }
                (Some(topic), _) => update_all(topic),
                (None, _) => {}
            }
        }
    }
}
