//! ShareGroupHeartbeat (76), version 1 (KIP-932): a member joins or leaves a share group, or receives its assignment.
//!
//! The response is sent once the changes are stored. If the share coordinator has no state for the group in a partition yet, that state
//! is initialized after the response. Matches Apache Kafka 4.4.0, except that a rebalancing group gets a shorter heartbeat interval.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::share_group_heartbeat_response::{
    Assignment, TopicPartitions as WirePartitions,
};
use kafka_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::client_errors;
use super::share_acks::{is_enabled, is_member_id};
use crate::codec::serve_message;
use crate::groups::group_text::{client_host, shared, shared_option, wire};
use crate::{RequestContext, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_group::consumer::Refusal;
use dohle_group::share::command::{
    ShareGroupHeartbeat, ShareGroupHeartbeatReply, ShareReply, ShareRequest,
};
use dohle_host::task::boxed;
use dohle_security::{Operation, ResourceType};

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(
    ctx: RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    if let Err(refusal) = check(&ctx, &request) {
        return answer(ShareGroupHeartbeatReply::refused(refusal));
    }
    ctx.keep_real_leaders();
    let names = request.subscribed_topic_names.as_ref();
    let heartbeat = ShareGroupHeartbeat {
        group_id: shared(&request.group_id),
        member_id: shared(&request.member_id),
        member_epoch: request.member_epoch,
        rack_id: shared_option(request.rack_id.as_ref()),
        subscribed_topic_names: names.map(|names| names.iter().map(|name| shared(name)).collect()),
        client_id: ctx.client_id().into(),
        client_host: client_host(ctx.client.ip()),
    };
    let group = Arc::clone(&heartbeat.group_id);
    let request = ShareRequest::Heartbeat(heartbeat);
    let ShareReply::Heartbeat(mut reply) = ctx
        .node
        .share_context
        .share_group_from(ctx.sender(), &group, request)
        .await
    else {
        return answer(ShareGroupHeartbeatReply::failed(
            ErrorCode::UnknownServerError,
        ));
    };
    if let Some(initialize) = reply.initialize.take() {
        let node = Arc::clone(&ctx.node);
        tokio::spawn(boxed(async move {
            node.initialize_share_state(&group, &initialize).await
        }));
    }
    answer(reply)
}

/// An error with an empty message. Kafka's response has no message for such errors either.
fn plain(error: ErrorCode) -> Refusal {
    Refusal::new(error, "")
}

fn check(ctx: &RequestContext, request: &ShareGroupHeartbeatRequest) -> Result<(), Refusal> {
    if !is_enabled(ctx) {
        return Err(plain(ErrorCode::UnsupportedVersion));
    }
    if !ctx.authorize(Operation::Read, ResourceType::Group, &request.group_id) {
        return Err(plain(ErrorCode::GroupAuthorizationFailed));
    }
    let refused = |reason: &str| Err(Refusal::new(ErrorCode::InvalidRequest, reason));
    if !is_member_id(&request.member_id) {
        return Err(plain(ErrorCode::InvalidRequest));
    }
    let names = request.subscribed_topic_names.iter().flatten();
    let is_allowed = |name: &str| ctx.authorize(Operation::Describe, ResourceType::Topic, name);
    if !names.into_iter().all(|name| is_allowed(name)) {
        return Err(plain(ErrorCode::TopicAuthorizationFailed));
    }
    let is_blank = |text: &str| text.trim().is_empty();
    if is_blank(&request.member_id) {
        return refused("MemberId can't be empty.");
    }
    if is_blank(&request.group_id) {
        return refused("GroupId can't be empty.");
    }
    if request.rack_id.as_deref().is_some_and(is_blank) {
        return refused("RackId can't be empty.");
    }
    let names = request.subscribed_topic_names.as_ref();
    match request.member_epoch {
        0 if names.is_none_or(Vec::is_empty) => {
            refused("SubscribedTopicNames must be set in first request.")
        }
        ..=-2 => refused("MemberEpoch is invalid."),
        _ => Ok(()),
    }
}

fn answer(reply: ShareGroupHeartbeatReply) -> ShareGroupHeartbeatResponse {
    let assignment = reply.assignment.map(|assignment| {
        let topics = assignment.into_iter().map(|(topic, partitions)| {
            WirePartitions::default()
                .with_topic_id(topic.0)
                .with_partitions(partitions.into_iter().collect())
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    ShareGroupHeartbeatResponse::default()
        .with_error_code(client_errors::for_heartbeat(reply.error).code())
        .with_error_message(reply.message.as_deref().map(wire))
        .with_member_id(reply.member_id.as_deref().map(wire))
        .with_member_epoch(reply.member_epoch)
        .with_heartbeat_interval_ms(reply.heartbeat_interval_ms)
        .with_assignment(assignment)
}
