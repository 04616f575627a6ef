//! DeleteRecords (21), versions 0–2 (KIP-107): advances the log start offset.
//!
//! v2 is flexible. Offset -1 means the high watermark. The response waits until every replica has advanced its log start offset, which
//! is immediate with a single replica. Retention later removes segments that lie entirely below that offset. Kafka checkpoints the log
//! start offset once a minute, so deleted records can reappear after a crash; dohle flushes it on the leader before responding. For a tiered
//! partition, the offset is committed to the metadata first.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::RequestContext;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId};
use dohle_controller::tiers::TierChange;
use dohle_controller::topics::is_internal;
use dohle_log::CheckpointKind;
use dohle_runtime::replicas::partition::Partition;
use dohle_security::{Operation, ResourceType};

/// In a request: delete up to the high watermark.
const HIGH_WATERMARK: i64 = -1;
/// In a response: the low watermark is unknown.
const INVALID_LOW_WATERMARK: i64 = -1;
/// The time that the controller gets for a tiered partition, however short the request's timeout is.
const MIN_CONTROLLER_WAIT: Duration = Duration::from_secs(1);

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let within = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let deadline = Instant::now() + within;
    let minimum = Instant::now() + MIN_CONTROLLER_WAIT;
    // Delete from all partitions before waiting for any.
    let mut deleted = Vec::new();
    for topic in &request.topics {
        let allowed = may_delete(&ctx, &topic.name);
        let partitions = topic.partitions.iter().map(|requested| {
            let index = PartitionId(requested.partition_index);
            let deleted = allowed.and_then(|()| delete(&ctx, &topic.name, index, requested.offset));
            (index, deleted)
        });
        let in_time = |(index, deleted): (PartitionId, Result<Deleted, ErrorCode>)| {
            let ctx = &ctx;
            async move {
                let moved =
                    tokio::time::timeout_at(deadline.max(minimum), move_tier(ctx, deleted)).await;
                (index, moved.unwrap_or(Err(ErrorCode::RequestTimedOut)))
            }
        };
        let partitions = join_all(partitions.map(in_time).collect::<Vec<_>>()).await;
        deleted.push((topic.name.clone(), partitions));
    }
    let moved = deleted.iter().flat_map(|(_, partitions)| partitions);
    let moved = moved.filter_map(|(_, deleted)| deleted.as_ref().ok());
    checkpoint_log_starts(&ctx, moved.map(|(partition, _)| partition)).await;
    let mut topics = Vec::new();
    for (name, partitions) in deleted {
        let mut answers = Vec::new();
        for (index, deleted) in partitions {
            let low_watermark = match deleted {
                Ok(deleted) => everywhere(&ctx, deleted, deadline).await,
                Err(code) => Err(code),
            };
            let response = DeleteRecordsPartitionResult::default().with_partition_index(index.0);
            answers.push(match low_watermark {
                Ok(low_watermark) => response.with_low_watermark(low_watermark.0),
                Err(code) => response
                    .with_low_watermark(INVALID_LOW_WATERMARK)
                    .with_error_code(code.code()),
            });
        }
        topics.push(
            DeleteRecordsTopicResult::default()
                .with_name(name)
                .with_partitions(answers),
        );
    }
    let mut response = DeleteRecordsResponse::default().with_topics(topics);
    if ctx.has_proxies() {
        super::proxy::delete_records(&ctx, &request, &mut response).await;
    }
    response
}

/// A partition and its new log start offset.
type Deleted = (Arc<Partition>, Offset);

/// Commits the log start offset of a tiered partition. The leader's log follows when the metadata is applied.
async fn move_tier(
    ctx: &RequestContext,
    deleted: Result<Deleted, ErrorCode>,
) -> Result<Deleted, ErrorCode> {
    let (partition, start) = deleted?;
    if partition.tier_head().is_none() {
        return Ok((partition, start));
    }
    let (key, change) = (partition.tier_key(), TierChange::MoveStart(start));
    let moved = ctx
        .node
        .replicas
        .change_tier(key, partition.reign()?, change)
        .await;
    moved.map_err(|refused| match refused.error {
        ErrorCode::UnknownTopicId => ErrorCode::UnknownTopicOrPartition,
        ErrorCode::RequestTimedOut => ErrorCode::RequestTimedOut,
        _ => ErrorCode::NotLeaderOrFollower,
    })?;
    let start = partition.offsets().log_start;
    Ok((partition, start))
}

/// Checkpoints the log start offsets on a blocking thread. Requests that arrive meanwhile share a write.
async fn checkpoint_log_starts(ctx: &RequestContext, moved: impl Iterator<Item = &Arc<Partition>>) {
    let dirs: BTreeSet<PathBuf> = moved.map(|log| log.dir().path().to_owned()).collect();
    if dirs.is_empty() {
        return;
    }
    let partitions = Arc::clone(&ctx.node.partitions);
    let written = tokio::task::spawn_blocking(move || {
        for dir in &dirs {
            partitions.checkpoint_dir(CheckpointKind::LogStartOffset, dir);
        }
    });
    // A failed write is logged, and retried with the next checkpoint.
    let _ = written.await;
}

/// Returns the low watermark once every live replica has deleted the records too.
async fn everywhere(
    ctx: &RequestContext,
    (partition, start): Deleted,
    deadline: Instant,
) -> Result<Offset, ErrorCode> {
    if !partition.leads_replicas() {
        return Ok(start);
    }
    let low = partition.deleted_below(start, |node| ctx.node.metadata().is_active(node));
    let low = tokio::time::timeout_at(deadline, low).await;
    // Cap the result, because the local logs of a tiered partition may start after the partition's log start offset.
    low.map(|low| low.min(start))
        .map_err(|_| ErrorCode::RequestTimedOut)
}

fn may_delete(ctx: &RequestContext, topic: &str) -> Result<(), ErrorCode> {
    if !ctx.authorize(Operation::Delete, ResourceType::Topic, topic) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    if ctx.node.metadata().topic(topic).is_none() {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    Ok(())
}

fn delete(
    ctx: &RequestContext,
    topic: &str,
    index: PartitionId,
    before: i64,
) -> Result<Deleted, ErrorCode> {
    let partition = ctx.node.partition_by_name(topic, index)?;
    if is_internal(topic) {
        return Err(ErrorCode::InvalidTopicException);
    }
    // A compact-only topic must not lose records, because one could be the latest value of its key.
    let policy = partition.config().cleanup_policy;
    if (policy.compact && !policy.delete) || !partition.may_delete_records() {
        return Err(ErrorCode::PolicyViolation);
    }
    let is_tiered = partition.tier_head().is_some();
    let old_start = partition.offsets().log_start;
    let start = partition.with_leader_log(LeaderEpoch::UNKNOWN, |view| {
        let before = match before {
            HIGH_WATERMARK => view.high_watermark,
            offset => Offset(offset),
        };
        if before.0 < 0 || before > view.high_watermark {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        if is_tiered {
            return Ok(before);
        }
        view.log
            .delete_records_before(before)
            .map_err(|_| ErrorCode::KafkaStorageError)?;
        Ok(view.log.log_start_offset())
    })??;
    crate::audit::log_start(topic, index, old_start, start.max(old_start));
    Ok((partition, start))
}
