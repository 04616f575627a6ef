//! AlterShareGroupOffsets (91), version 0 (KIP-932): sets the start offsets of an empty share group.
//!
//! Creates the group if it does not exist. Matches Apache Kafka 4.4.0.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};

use super::share_offsets::check;
use crate::audit::OldOffsets;
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;
use dohle_coordinator_driver::share_groups::OfPlaces;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::{shared, wire};
use dohle_group::consumer::Refusal;
use dohle_group::share::command::{AlterOffsets, ShareReply, ShareRequest};
use dohle_group::share::coordinator::Refused;
use dohle_security::{Operation, ResourceType};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    match alter(&ctx, &request).await {
        Ok(topics) => AlterShareGroupOffsetsResponse::default().with_responses(topics),
        Err(refusal) => {
            let message = Some(wire(&refusal.message)).filter(|message| !message.is_empty());
            AlterShareGroupOffsetsResponse::default()
                .with_error_code(refusal.error.code())
                .with_error_message(message)
        }
    }
}

async fn alter(
    ctx: &RequestContext,
    request: &AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Refusal> {
    let group = shared(&request.group_id);
    check(ctx, Operation::Read, &group)?;
    let mut topics = BTreeMap::new();
    for topic in &request.topics {
        let existing = existing_partitions(ctx, topic);
        if !existing.is_empty() {
            topics.insert(shared(&topic.topic_name), existing);
        }
    }
    let old_offsets = OldOffsets::read(ctx, std::slice::from_ref(&group)).await;
    // Do not initialize anything if none of the partitions exist.
    let made = match topics.is_empty() {
        true => BTreeMap::new(),
        false => apply_offsets(ctx, &group, topics).await?,
    };
    old_offsets.compare(ctx).await;
    let image = ctx.node.metadata();
    let answers = request.topics.iter().map(|topic| {
        let id = image.topic_id(&topic.topic_name).unwrap_or(TopicId::ZERO);
        let refused = authorization_error(ctx, &topic.topic_name);
        let partitions = topic.partitions.iter().map(|partition| {
            let unknown = Err(Refused::from(ErrorCode::UnknownTopicOrPartition));
            let outcome = match refused {
                Some(error) => Err(error.into()),
                None => made
                    .get(&(id, partition.partition_index))
                    .cloned()
                    .unwrap_or(unknown),
            };
            answer(partition.partition_index, &outcome)
        });
        AlterShareGroupOffsetsResponseTopic::default()
            .with_topic_name(topic.topic_name.clone())
            .with_topic_id(id.0)
            .with_partitions(partitions.collect())
    });
    Ok(answers.collect())
}

async fn apply_offsets(
    ctx: &RequestContext,
    group: &Arc<str>,
    topics: BTreeMap<Arc<str>, BTreeMap<i32, i64>>,
) -> Result<OfPlaces, Refusal> {
    let share_request = ShareRequest::AlterOffsets(AlterOffsets {
        group_id: Arc::clone(group),
        topics,
    });
    match ctx
        .node
        .share_context
        .share_group_from(ctx.sender(), group, share_request)
        .await
    {
        ShareReply::AlterOffsets(to_make) => {
            Ok(ctx.node.initialize_share_state(group, &to_make?).await)
        }
        _ => Err(Refusal::new(ErrorCode::UnknownServerError, "")),
    }
}

fn authorization_error(ctx: &RequestContext, topic: &str) -> Option<ErrorCode> {
    let is_allowed = ctx.authorize(Operation::Read, ResourceType::Topic, topic);
    (!is_allowed).then_some(ErrorCode::TopicAuthorizationFailed)
}

/// The partitions that exist, with the offset for each.
fn existing_partitions(
    ctx: &RequestContext,
    topic: &AlterShareGroupOffsetsRequestTopic,
) -> BTreeMap<i32, i64> {
    let image = ctx.node.metadata();
    let known = image.topic(&topic.topic_name);
    let known = known.filter(|_| authorization_error(ctx, &topic.topic_name).is_none());
    let count = known.map_or(0, |topic| topic.partition_count());
    let partitions = topic.partitions.iter();
    let there = partitions
        .filter(|partition| usize::try_from(partition.partition_index).is_ok_and(|at| at < count));
    there
        .map(|entry| (entry.partition_index, entry.start_offset))
        .collect_map()
}

fn answer(index: i32, outcome: &Result<(), Refused>) -> AlterShareGroupOffsetsResponsePartition {
    let response = AlterShareGroupOffsetsResponsePartition::default().with_partition_index(index);
    match outcome {
        Ok(()) => response,
        Err(refused) => response
            .with_error_code(refused.error.code())
            .with_error_message(refused.message.map(wire)),
    }
}
