//! Publishes the offsets that a table has committed, so that retention and compaction on all replicas may pass them (`replicas/table_wait.rs`).

use std::collections::BTreeMap;
use std::time::Instant;

use crate::status::options_of;
use dohle_base::config::table_options::TableOptions;
use dohle_base::types::TopicId;
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::table_offsets::TableOffsets;
use dohle_lake::{Result, TableError};
use dohle_runtime::Node;
use dohle_service::records;

/// A stalled table publishes its wait after a sixteenth of the limit, within these bounds. A restart loses the unpublished part.
const PUBLISH_INTERVAL_MS: (i64, i64) = (1000, 300_000);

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

/// `offsets` is `None` until the table has been loaded. A partition without an offset keeps all of its records. Sends no request for an idle table.
pub async fn publish(
    node: &Node,
    topic: TopicId,
    table: &str,
    offsets: Option<&BTreeMap<i32, i64>>,
    end_offsets: &BTreeMap<i32, i64>,
    published_at: &mut Instant,
) -> Result<()> {
    let image = node.metadata();
    let Some(current) = image
        .topic_by_id(topic)
        .filter(|_| is_current(&image, topic, table))
    else {
        return Ok(());
    };
    let old = TableOffsets::published(&image, topic, table.to_owned());
    let mut new = old.clone();
    if let Some(offsets) = offsets {
        new.offsets = current
            .partitions()
            .map(|(index, _)| offsets.get(&index.0).copied().unwrap_or(0))
            .collect();
    }
    let elapsed_ms = published_at.elapsed().as_millis() as i64;
    new.update_backlogs(end_offsets, elapsed_ms);
    let interval_ms = (options_of(&image, &current.name).retention_wait_ms / 16)
        .clamp(PUBLISH_INTERVAL_MS.0, PUBLISH_INTERVAL_MS.1);
    let is_due = new.offsets != old.offsets
        || new.backlogs.len() != old.backlogs.len()
        || elapsed_ms >= interval_ms;
    if !is_due || new == old {
        return Ok(());
    }
    // A failed request may have been applied, and no time may count twice.
    *published_at = Instant::now();
    replace(node, &image, topic, Some(&new)).await
}

/// The longest published wait of the topic's partitions.
pub fn waited_ms(image: &MetadataImage, topic: TopicId, table: &str) -> i64 {
    let record = TableOffsets::published(image, topic, table.to_owned());
    record
        .backlogs
        .into_values()
        .map(|backlog| backlog.waited_ms)
        .max()
        .unwrap_or(0)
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
