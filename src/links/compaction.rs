//! The driver of `replication::mirror_compaction`: finds compacted offsets in fetch responses, and describes their consequences in the status.

use std::sync::Arc;

use dohle_base::config::topic;
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, TimestampMs};
use dohle_controller::command::ApiError;
use dohle_controller::image::MetadataImage;
use dohle_controller::links::compaction::CompactedAhead;
use dohle_controller::links::{LinkedTopic, MirrorState};
use dohle_controller::records::ConfigResourceType;
use dohle_protocol::messages::fetch_response::PartitionData;
use dohle_protocol::record_batch::Batches;
use dohle_replication::fetcher::FollowedPartition;
use dohle_replication::mirror_compaction::{Freshness, Gap};
use dohle_runtime::replicas::partition::Partition;
use dohle_runtime::{Node, wall_clock};
use dohle_service::records;

/// `data` may be appended only if this call succeeds.
pub(super) async fn observe(
    node: &Node,
    key: FollowedPartition,
    partition: &Arc<Partition>,
    freshness: &mut Freshness,
    data: &PartitionData,
) -> Result<(), ApiError> {
    if data.error_code != 0 {
        return Ok(());
    }
    let (mut end, mut has_gap) = (partition.offsets().log_end, false);
    let (high_watermark, now) = (Offset(data.high_watermark), wall_clock());
    freshness.on_response(end, high_watermark, now);
    for (header, _) in Batches::new(data.records.as_deref().unwrap_or_default()).flatten() {
        has_gap |= header.base_offset > end || header.records_count <= header.last_offset_delta;
        end = header.next_offset();
    }
    if !has_gap {
        return Ok(());
    }
    let image = node.metadata();
    let config = topic::resolve(
        &node.config(),
        image.configs(ConfigResourceType::Topic, &partition.topic),
    );
    if !config.cleanup_policy.compact {
        return Ok(());
    }
    let gap = Gap {
        end,
        high_watermark,
        newest_copied: newest_timestamp(Arc::clone(partition)).await,
        delete_retention_ms: config.delete_retention_ms,
    };
    let Some(record) = freshness.on_gap(gap, CompactedAhead::of(&image, key), now) else {
        return Ok(());
    };
    match records::replace(node, &image, &key, Some(&record)).await {
        Err(error) if error.error == ErrorCode::UnsupportedVersion => Ok(()),
        stored => stored,
    }
}

/// `None` for an empty log. An unreadable log counts as old.
async fn newest_timestamp(partition: Arc<Partition>) -> Option<TimestampMs> {
    let found = tokio::task::spawn_blocking(move || {
        let search = partition.with_log(|log| log.search_latest())?;
        search.map_or(Ok(None), |search| search.run())
    });
    match found.await {
        Ok(Ok(found)) => found.map(|found| found.timestamp),
        _ => Some(TimestampMs(0)),
    }
}

pub(super) fn troubles(node: &Node, image: &MetadataImage, linked: &LinkedTopic) -> Vec<String> {
    let (name, mut troubles) = (&linked.name, Vec::new());
    let Some(topic) = image.topic(name) else {
        return troubles;
    };
    for (index, _) in topic.partitions() {
        let Some(compacted) = CompactedAhead::of(image, (topic.id, index)) else {
            continue;
        };
        if compacted.may_lack_tombstones {
            troubles.push(format!(
                "{name}-{index}: deleted keys may still exist on this cluster, because the source cluster compacted the partition while the \
                 link was more than delete.retention.ms behind. Copy the topic again to remove them"
            ));
        }
        // The end of the copied records is stored shortly after a forced promotion.
        let local_end = || {
            Some(
                node.partitions
                    .by_id(topic.id, index)
                    .ok()?
                    .offsets()
                    .log_end
                    .0,
            )
        };
        let end = linked.own_from(index).or_else(local_end);
        if linked.state == MirrorState::Own && end.is_some_and(|end| end < compacted.complete_at.0)
        {
            troubles.push(format!(
                "{name}-{index}: keys of any age may be missing, because the source cluster had compacted their old records, and the \
                 topic was promoted before offset {} was copied",
                compacted.complete_at.0 - 1
            ));
        }
    }
    troubles
}
