//! Estimates the memory of a metadata image from its counts, at a cost that does not depend on the number of partitions.

use super::MetadataImage;
use super::topic_image::PartitionState;

/// The state itself, and the log directories of three replicas.
pub(crate) const PARTITION_BYTES: usize = size_of::<PartitionState>() + 200;
/// A topic with its name, its entries in the indexes, and its first chunk of partitions.
pub(crate) const TOPIC_BYTES: usize = 512;
/// The resolved config of a topic with overrides, or one broker's registration.
const RESOURCE_BYTES: usize = 1_024;
const TIER_BYTES: usize = 384;

impl MetadataImage {
    pub fn memory_bytes(&self) -> usize {
        let topic_configs = self.configs.get(&crate::records::ConfigResourceType::Topic);
        let configured = topic_configs.map_or(0, |topics| topics.len());
        self.partition_count * PARTITION_BYTES
            + self.topics.len() * TOPIC_BYTES
            + (configured + self.brokers.len()) * RESOURCE_BYTES
            + self.tiers.len() * TIER_BYTES
    }
}
