//! DeleteShareGroupOffsets (92), version 0 (KIP-932): deletes an empty share group's offsets for the given topics.
//!
//! Matches Apache Kafka 4.4.0.

use std::sync::Arc;

use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};

use super::share_offsets::check;
use crate::audit::OldOffsets;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::{shared, wire};
use dohle_group::consumer::Refusal;
use dohle_group::share::command::{ShareReply, ShareRequest};
use dohle_group::share::coordinator::Refused;
use dohle_security::{Operation, ResourceType};

const NOTHING: &str = "There is no offset information to delete.";

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    match delete(&ctx, &request).await {
        Ok(topics) => DeleteShareGroupOffsetsResponse::default().with_responses(topics),
        Err(refusal) => {
            let message = Some(wire(&refusal.message)).filter(|message| !message.is_empty());
            DeleteShareGroupOffsetsResponse::default()
                .with_error_code(refusal.error.code())
                .with_error_message(message)
        }
    }
}

async fn delete(
    ctx: &RequestContext,
    request: &DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeleteShareGroupOffsetsResponseTopic>, Refusal> {
    let group = shared(&request.group_id);
    check(ctx, Operation::Delete, &group)?;
    let names = request.topics.iter().map(|topic| shared(&topic.topic_name));
    let (allowed, refused): (Vec<Arc<str>>, Vec<Arc<str>>) =
        names.partition(|name| ctx.authorize(Operation::Read, ResourceType::Topic, name));
    let old_offsets = OldOffsets::read(ctx, std::slice::from_ref(&group)).await;
    let share_request = ShareRequest::DeleteOffsets {
        group_id: Arc::clone(&group),
        topics: Some(allowed.clone()),
    };
    let to_delete = match ctx.node.share_group(&group, share_request).await {
        ShareReply::DeleteOffsets(to_delete) => to_delete?,
        _ => return Err(Refusal::new(ErrorCode::UnknownServerError, "")),
    };
    let deleted = ctx.node.delete_share_state(&group, &to_delete).await;
    old_offsets.compare(ctx).await;
    let image = ctx.node.metadata();
    let failed = refused.iter().map(|name| {
        let refused = Refused::from(ErrorCode::TopicAuthorizationFailed);
        answer(name, TopicId::ZERO, Some(&refused))
    });
    let done = allowed.iter().map(|name| {
        let topic = image.topic_id(name);
        let Some(topic) = topic.filter(|topic| to_delete.contains_key(topic)) else {
            let mut refused = Refused::from(ErrorCode::UnknownTopicOrPartition);
            refused.message = topic.map(|_| NOTHING).or(refused.message);
            return answer(name, TopicId::ZERO, Some(&refused));
        };
        let of_topic = deleted.iter().filter(|((of, _), _)| *of == topic);
        let mut errors = of_topic.filter_map(|(_, outcome)| outcome.as_ref().err());
        answer(name, topic, errors.next())
    });
    Ok(failed.chain(done).collect())
}

fn answer(
    name: &str,
    topic: TopicId,
    refused: Option<&Refused>,
) -> DeleteShareGroupOffsetsResponseTopic {
    let message = refused.and_then(|refused| refused.message);
    DeleteShareGroupOffsetsResponseTopic::default()
        .with_topic_name(wire(name).into())
        .with_topic_id(topic.0)
        .with_error_code(refused.map_or(0, |refused| refused.error.code()))
        .with_error_message(message.map(wire))
}
