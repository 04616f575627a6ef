//! ConsumerGroupHeartbeat (68), versions 0–1 (KIP-848): a member joins or leaves a consumer group, or receives its assignment.
//!
//! v1 adds regex subscriptions and client-generated member ids (KIP-1082). The response is sent once the changes are stored. Matches
//! Apache Kafka 4.4.0, except that a rebalancing group gets a shorter heartbeat interval, and the first response already includes the
//! topics that match a regex.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::consumer_group_heartbeat_response::{
    Assignment, TopicPartitions as WirePartitions,
};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use super::group_text::{client_host, shared, shared_option, wire};
use crate::codec::serve_message;
use crate::{RequestContext, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::types::{TopicId, random_uuid};
use dohle_controller::features::GROUP_VERSION;
use dohle_group::assignor::Assignor;
use dohle_group::command::{ConsumerGroupHeartbeat, ConsumerGroupHeartbeatReply, Reply, Request};
use dohle_group::consumer::{Refusal, TopicPartitions, Visibility};
use dohle_security::{Operation, ResourceType};

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(
    ctx: RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let reply = match check(&ctx, &request) {
        Err(refusal) => ConsumerGroupHeartbeatReply::refused(refusal),
        Ok(()) => {
            let heartbeat = translate(&ctx, &request);
            let group_id = heartbeat.group_id.clone();
            let request = Request::ConsumerGroupHeartbeat(Box::new(heartbeat));
            match ctx
                .node
                .groups
                .request_from(ctx.sender(), &group_id, request)
                .await
            {
                Reply::ConsumerGroupHeartbeat(reply) => reply,
                _ => ConsumerGroupHeartbeatReply::failed(ErrorCode::UnknownServerError),
            }
        }
    };
    answer(reply)
}

/// Whether the consumer group protocol is enabled.
pub fn is_enabled(ctx: &RequestContext) -> bool {
    let config = ctx.node.config();
    let mut protocols = config.group_coordinator_rebalance_protocols.iter();
    ctx.node.metadata().feature(GROUP_VERSION) > 0 && protocols.any(|name| name == "consumer")
}

/// An error with an empty message. Kafka's response has no message for such errors either.
fn plain(error: ErrorCode) -> Refusal {
    Refusal::new(error, "")
}

fn check(ctx: &RequestContext, request: &ConsumerGroupHeartbeatRequest) -> Result<(), Refusal> {
    if !is_enabled(ctx) {
        return Err(plain(ErrorCode::UnsupportedVersion));
    }
    if !ctx.authorize(Operation::Read, ResourceType::Group, &request.group_id) {
        return Err(plain(ErrorCode::GroupAuthorizationFailed));
    }
    let names = request.subscribed_topic_names.iter().flatten();
    let is_allowed = |name: &str| ctx.authorize(Operation::Describe, ResourceType::Topic, name);
    if !names.into_iter().all(|name| is_allowed(name)) {
        return Err(plain(ErrorCode::TopicAuthorizationFailed));
    }
    check_fields(request, ctx.version)?;
    let config = ctx.node.config();
    let offered = config.group_consumer_assignors.iter();
    let offered = offered.filter_map(|name| Assignor::from_name(name));
    let offered: Vec<&str> = offered.map(Assignor::name).collect();
    match &request.server_assignor {
        Some(requested) if !offered.contains(&requested.as_str()) => {
            let known = offered.join(", ");
            let reason = format!(
                "ServerAssignor {requested} is not supported. Supported assignors: {known}."
            );
            Err(Refusal::new(ErrorCode::UnsupportedAssignor, reason))
        }
        _ => Ok(()),
    }
}

/// Validates the required fields, with Kafka's messages and order of checks.
fn check_fields(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Result<(), Refusal> {
    let refused = |reason: &str| Err(Refusal::new(ErrorCode::InvalidRequest, reason));
    let is_blank = |text: Option<&str>| text.is_some_and(|text| text.trim().is_empty());
    let epoch = request.member_epoch;
    if (version >= 1 || epoch > 0 || epoch == -1) && is_blank(Some(&request.member_id)) {
        return refused("MemberId can't be empty.");
    }
    if is_blank(Some(&request.group_id)) {
        return refused("GroupId can't be empty.");
    }
    if is_blank(request.instance_id.as_deref()) {
        return refused("InstanceId can't be empty.");
    }
    if is_blank(request.rack_id.as_deref()) {
        return refused("RackId can't be empty.");
    }
    match epoch {
        0 if request.rebalance_timeout_ms == -1 => {
            refused("RebalanceTimeoutMs must be provided in first request.")
        }
        0 if request
            .topic_partitions
            .as_ref()
            .is_none_or(|owned| !owned.is_empty()) =>
        {
            refused("TopicPartitions must be empty when (re-)joining.")
        }
        0 if request.subscribed_topic_names.is_none()
            && request.subscribed_topic_regex.is_none() =>
        {
            refused(
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
            )
        }
        -2 if request.instance_id.is_none() => refused("InstanceId can't be null."),
        ..=-3 => refused("MemberEpoch is invalid."),
        _ => Ok(()),
    }
}

fn translate(
    ctx: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeat {
    let names = request.subscribed_topic_names.as_ref();
    let owned = request.topic_partitions.as_ref().map(|topics| {
        let mut owned = TopicPartitions::new();
        for topic in topics {
            let partitions = owned.entry(TopicId(topic.topic_id)).or_default();
            partitions.extend(&topic.partitions);
        }
        owned
    });
    let seen_by = ctx.clone();
    ConsumerGroupHeartbeat {
        group_id: shared(&request.group_id),
        member_id: shared(&request.member_id),
        member_epoch: request.member_epoch,
        instance_id: shared_option(request.instance_id.as_ref()),
        rack_id: shared_option(request.rack_id.as_ref()),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        subscribed_topic_names: names.map(|names| names.iter().map(|name| shared(name)).collect()),
        subscribed_topic_regex: shared_option(request.subscribed_topic_regex.as_ref()),
        server_assignor: shared_option(request.server_assignor.as_ref()),
        owned,
        client_id: ctx.client_id().into(),
        client_host: client_host(ctx.client.ip()),
        sees: Visibility(Arc::new(move |topic| {
            seen_by.authorize(Operation::Describe, ResourceType::Topic, topic)
        })),
        fresh_id: random_uuid(),
    }
}

fn answer(reply: ConsumerGroupHeartbeatReply) -> ConsumerGroupHeartbeatResponse {
    let assignment = reply.assignment.map(|assignment| {
        let topics = assignment.into_iter().map(|(topic, partitions)| {
            WirePartitions::default()
                .with_topic_id(topic.0)
                .with_partitions(partitions.into_iter().collect())
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    let message = reply.message.filter(|message| !message.is_empty());
    ConsumerGroupHeartbeatResponse::default()
        .with_error_code(reply.error.code())
        .with_error_message(message.as_deref().map(wire))
        .with_member_id(reply.member_id.as_deref().map(wire))
        .with_member_epoch(reply.member_epoch)
        .with_heartbeat_interval_ms(reply.heartbeat_interval_ms)
        .with_assignment(assignment)
}
