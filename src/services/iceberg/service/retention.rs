//! Publishes the offsets that a table has committed, so that retention and compaction on all replicas may pass them (`partitions/driver/table_wait.rs`).

use std::collections::BTreeMap;
use std::time::Instant;

use crate::source::exceeded_epoch;
use crate::status::options_of;
use dohle_base::config::table_options::{has_table, table_name};
use dohle_base::types::TopicId;
use dohle_controller::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::table_offsets::TableOffsets;
use dohle_iceberg_logic::{Progress, Result, TableError};
use dohle_node::Node;
use dohle_service::records;

/// A stalled table publishes its wait after a sixteenth of the limit, within these bounds. A restart loses the unpublished part.
const PUBLISH_INTERVAL_MS: (i64, i64) = (1000, 300_000);

/// Whether the topic exists, and is written to this table.
fn is_current(image: &MetadataImage, topic: TopicId, table: &str) -> bool {
    image.topic_by_id(topic).is_some_and(|topic| {
        let overrides = image.configs(ConfigResourceType::Topic, &topic.name);
        has_table(overrides) && table_name(overrides, &topic.name) == table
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

/// The record that replaces `old`, if a publication is due. `elapsed_ms` is the time since the last publication.
fn next_record(
    old: &TableOffsets,
    offsets: Option<Vec<i64>>,
    end_offsets: &BTreeMap<i32, i64>,
    elapsed_ms: i64,
    limit_ms: i64,
) -> Option<TableOffsets> {
    let mut new = old.clone();
    if let Some(offsets) = offsets {
        new.offsets = offsets;
    }
    new.update_backlogs(end_offsets, elapsed_ms);
    let interval_ms = (limit_ms / 16).clamp(PUBLISH_INTERVAL_MS.0, PUBLISH_INTERVAL_MS.1);
    let is_due = new.offsets != old.offsets
        || new.backlogs.len() != old.backlogs.len()
        || elapsed_ms >= interval_ms;
    (is_due && new != *old).then_some(new)
}

/// `progress` is `None` until the table has been loaded. A partition without an offset keeps all of its records. Sends no request for an idle table.
pub async fn publish(
    node: &Node,
    topic: TopicId,
    table: &str,
    progress: Option<&Progress>,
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
    let offsets = progress.map(|progress| {
        current
            .partitions()
            .map(|(index, _)| match progress.positions.get(&index.0) {
                // An offset in another cluster's log must not release this cluster's records.
                Some(&position) if exceeded_epoch(&image, topic, index.0, position).is_some() => {
                    old.offset(index).0
                }
                Some(position) => position.offset,
                None => 0,
            })
            .collect()
    });
    let elapsed_ms = published_at.elapsed().as_millis() as i64;
    let limit_ms = options_of(&image, &current.name).retention_wait_ms;
    let Some(new) = next_record(&old, offsets, end_offsets, elapsed_ms, limit_ms) else {
        return Ok(());
    };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_published_immediately_and_a_wait_periodically() {
        let next = |old: &TableOffsets, offsets, end, elapsed_ms| {
            next_record(
                old,
                offsets,
                &BTreeMap::from([(0, end)]),
                elapsed_ms,
                32_000,
            )
        };
        let idle = TableOffsets {
            table: "t".to_owned(),
            offsets: vec![5],
            backlogs: BTreeMap::new(),
        };
        assert_eq!(next(&idle, Some(vec![5]), 5, 9000), None);
        assert_eq!(next(&idle, Some(vec![9]), 9, 0).unwrap().offsets, [9]);
        let stalled = next(&idle, None, 9, 1).unwrap();
        assert_eq!(stalled.offsets, [5]);
        assert_eq!(next(&stalled, None, 9, 1999), None);
        let later = next(&stalled, None, 9, 2000).unwrap();
        assert_eq!(later.backlogs[&0].waited_ms, 2000);
    }
}
