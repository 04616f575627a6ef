//! Publishes the offsets that a table has committed, so that retention and compaction on all replicas may pass them (`replicas/table_wait.rs`).

use std::collections::BTreeMap;

use dohle_base::config::table_options::TableOptions;
use dohle_base::types::TopicId;
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::table_offsets::TableOffsets;
use dohle_lake::{Result, TableError};
use dohle_runtime::Node;
use dohle_service::records;

/// Whether the topic exists, and is written to this table.
fn is_current(image: &MetadataImage, topic: TopicId, table: &str) -> bool {
    image.topic_by_id(topic).is_some_and(|topic| {
        let overrides = image.configs(ConfigResourceType::Topic, &topic.name);
        TableOptions::is_enabled(overrides)
            && TableOptions::of(overrides).table_name(&topic.name) == table
    })
}

async fn replace(
    node: &Node,
    seen: &MetadataImage,
    topic: TopicId,
    new: Option<&TableOffsets>,
) -> Result<()> {
    let replaced = records::replace(node, seen, &topic, new).await;
    replaced.map_err(|error| {
        TableError::unavailable(format!(
            "cannot publish the table's offsets for retention: {error}"
        ))
    })
}

/// A partition without an offset keeps all of its records. Sends no request if nothing has changed.
pub async fn publish(
    node: &Node,
    topic: TopicId,
    table: &str,
    offsets: &BTreeMap<i32, i64>,
) -> Result<()> {
    let image = node.metadata();
    let Some(current) = image
        .topic_by_id(topic)
        .filter(|_| is_current(&image, topic, table))
    else {
        return Ok(());
    };
    let mut record = TableOffsets::published(&image, topic, table.to_owned());
    let new: Vec<i64> = current
        .partitions()
        .map(|(index, _)| offsets.get(&index.0).copied().unwrap_or(0))
        .collect();
    if record.offsets == new {
        return Ok(());
    }
    record.offsets = new;
    replace(node, &image, topic, Some(&record)).await
}

/// Removes the offsets of deleted topics, and of tables that are no longer written.
pub async fn remove_stale(node: &Node) -> Result<()> {
    let image = node.metadata();
    let stale: Vec<TopicId> = image
        .service_records::<TableOffsets>()
        .filter(|(topic, record)| !is_current(&image, *topic, &record.table))
        .map(|(topic, _)| topic)
        .collect();
    for topic in stale {
        replace(node, &image, topic, None).await?;
    }
    Ok(())
}
