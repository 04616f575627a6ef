//! OffsetCommit and OffsetFetch version 0. Kafka stored these offsets in ZooKeeper, and dohle stores them with the group's other offsets.
//!
//! Their clients send them to any broker, and do not retry. The ordinary handler authorizes the request first. Partitions that fail for lack of a
//! coordinator are then forwarded to it, or retried while it loads.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::protocol::Request as _;
use tokio::time::{Instant, sleep};

use crate::Api;
use crate::groups::offset_fetch;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::topics::CONSUMER_OFFSETS;
use dohle_data_plane::codec::{RequestInfo, decode};
use dohle_data_plane::groups::offset_commit;
use dohle_data_plane::{RequestContext, RequestError, Response, ServedRequest};
use dohle_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use dohle_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use dohle_security::{Operation, ResourceType};

const COORDINATOR_WAIT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(100);

/// The API with a handler that forwards, so that the audit log records the final result.
pub(super) fn api(api: &Api, version: i16) -> Option<Api> {
    let serve: fn(RequestContext, Bytes) -> ServedRequest = match (api.name, version) {
        ("OffsetCommit", 0) => |ctx, body| Box::pin(commit(ctx, body)),
        ("OffsetFetch", 0) => |ctx, body| Box::pin(fetch(ctx, body)),
        _ => return None,
    };
    Some(Api { serve, ..*api })
}

fn needs_coordinator(error: i16) -> bool {
    matches!(
        ErrorCode::from_code(error),
        Some(
            ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress
        )
    )
}

/// Returns the group's coordinator if it is another broker.
async fn remote_coordinator(ctx: &RequestContext, group: &str) -> Option<NodeId> {
    ctx.node.make_internal_topic(CONSUMER_OFFSETS).await.ok()?;
    let image = ctx.node.metadata();
    let leader = image
        .partition(CONSUMER_OFFSETS, ctx.node.groups.partition_of(group))?
        .leader;
    (leader != NodeId::NONE && leader != ctx.node.id).then_some(leader)
}

async fn commit(ctx: RequestContext, body: Bytes) -> Result<Option<Response>, RequestError> {
    let info = RequestInfo::of(&ctx, OffsetCommitRequest::KEY);
    let request: OffsetCommitRequest = decode(OffsetCommitRequest::KEY, ctx.version, body)?;
    let (_unsettled, deadline) = (ctx.unsettled.hold(), Instant::now() + COORDINATOR_WAIT);
    let is_pending = |response: &OffsetCommitResponse| {
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| needs_coordinator(partition.error_code))
    };
    loop {
        let mut response = offset_commit::handle(ctx.clone(), request.clone()).await;
        if is_pending(&response) {
            forward_commit(&ctx, request.clone(), &mut response).await;
        }
        if !is_pending(&response) || Instant::now() >= deadline {
            return info.reply(&response);
        }
        sleep(BACKOFF).await;
    }
}

async fn forward_commit(
    ctx: &RequestContext,
    mut request: OffsetCommitRequest,
    response: &mut OffsetCommitResponse,
) -> Option<()> {
    let coordinator = remote_coordinator(ctx, &request.group_id).await?;
    let mut pending = HashMap::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            if needs_coordinator(partition.error_code) {
                pending.insert(
                    (topic.name.clone(), partition.partition_index),
                    ErrorCode::NotCoordinator.code(),
                );
            }
        }
    }
    for topic in &mut request.topics {
        topic.partitions.retain(|partition| {
            pending.contains_key(&(topic.name.clone(), partition.partition_index))
        });
    }
    for topic in ctx
        .node
        .call_broker(coordinator, &request)
        .await
        .ok()?
        .topics
    {
        for partition in topic.partitions {
            pending.insert(
                (topic.name.clone(), partition.partition_index),
                partition.error_code,
            );
        }
    }
    for topic in &mut response.topics {
        for partition in &mut topic.partitions {
            if let Some(error) = pending.get(&(topic.name.clone(), partition.partition_index)) {
                partition.error_code = *error;
            }
        }
    }
    Some(())
}

async fn fetch(ctx: RequestContext, body: Bytes) -> Result<Option<Response>, RequestError> {
    let info = RequestInfo::of(&ctx, OffsetFetchRequest::KEY);
    let request: OffsetFetchRequest = decode(OffsetFetchRequest::KEY, ctx.version, body)?;
    let deadline = Instant::now() + COORDINATOR_WAIT;
    let is_pending = |response: &OffsetFetchResponse| {
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| needs_coordinator(partition.error_code))
    };
    loop {
        let mut response = offset_fetch::handle(ctx.clone(), request.clone()).await;
        if is_pending(&response) {
            forward_fetch(&ctx, request.clone(), &mut response).await;
        }
        if !is_pending(&response) || Instant::now() >= deadline {
            return info.reply(&response);
        }
        sleep(BACKOFF).await;
    }
}

async fn forward_fetch(
    ctx: &RequestContext,
    request: OffsetFetchRequest,
    response: &mut OffsetFetchResponse,
) -> Option<()> {
    let coordinator = remote_coordinator(ctx, &request.group_id).await?;
    let topics = request
        .topics?
        .into_iter()
        .map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..Default::default()
        });
    let group = OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics: Some(topics.collect()),
        ..Default::default()
    };
    let forwarded = OffsetFetchRequest {
        groups: vec![group],
        ..Default::default()
    };
    let mut offsets = HashMap::new();
    for topic in ctx
        .node
        .call_broker(coordinator, &forwarded)
        .await
        .ok()?
        .groups
        .pop()?
        .topics
    {
        for partition in topic.partitions {
            offsets.insert((topic.name.clone(), partition.partition_index), partition);
        }
    }
    for topic in &mut response.topics {
        // The handler has reported the missing coordinator even for topics that the client may not see.
        let is_allowed = ctx.may(Operation::Describe, ResourceType::Topic, &topic.name);
        for partition in &mut topic.partitions {
            if !is_allowed {
                partition.error_code = ErrorCode::TopicAuthorizationFailed.code();
            } else if let Some(found) =
                offsets.get(&(topic.name.clone(), partition.partition_index))
            {
                (partition.committed_offset, partition.error_code) =
                    (found.committed_offset, found.error_code);
                partition.metadata.clone_from(&found.metadata);
            }
        }
    }
    Some(())
}
