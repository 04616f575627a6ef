//! Passes the options and the published offsets of Iceberg tables from the metadata to the local partitions.

use std::sync::Arc;

use super::{HeldTopic, Partitions};
use crate::partition::Partition;
use crate::table_wait::TableWait;
use dohle_base::config::table_options::{has_table, retention_wait_ms, table_name};
use dohle_controller::records::ConfigResourceType::Topic;
use dohle_controller::table_offsets::TableOffsets;
use dohle_controller::{MetadataDelta, MetadataImage, TopicImage};

pub(super) fn update(image: &MetadataImage, topic: &TopicImage, partitions: &[Arc<Partition>]) {
    let overrides = image.configs(Topic, &topic.name);
    let table = has_table(overrides).then(|| {
        (
            TableOffsets::published(image, topic.id, table_name(overrides, &topic.name)),
            retention_wait_ms(overrides),
        )
    });
    for partition in partitions {
        let wait = table.as_ref().map(|(published, limit_ms)| {
            TableWait::new(
                &published.table,
                published.offset(partition.index),
                *limit_ms,
            )
            .after(published.waited_ms(partition.index))
        });
        partition.set_table_wait(wait);
    }
}

impl Partitions {
    /// Call this before applying configs, because one commit can both enable a table and shorten the retention.
    pub(super) fn apply_table_waits(&self, image: &MetadataImage, delta: &MetadataDelta) {
        let configured = delta
            .configs
            .iter()
            .filter(|resource| resource.kind == Topic)
            .filter_map(|resource| image.topic(&resource.name));
        let published = delta
            .service_records::<TableOffsets>()
            .filter_map(|id| image.topic_by_id(id));
        for topic in configured.chain(published) {
            let partitions: Vec<_> = self
                .table()
                .by_id
                .get(&topic.id)
                .into_iter()
                .flat_map(HeldTopic::held)
                .cloned()
                .collect();
            update(image, topic, &partitions);
        }
    }
}
