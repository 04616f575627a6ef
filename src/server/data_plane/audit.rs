//! The audit events that handlers record. `server/api/audit.rs` records whole requests.

use std::sync::Arc;

use futures_util::future::join;

use crate::RequestContext;
use dohle_audit_events::changes::State;
use dohle_audit_events::{Actor, Event, Kind, Outcome, Value};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, PartitionId};
use dohle_group::command::{OffsetFetch, OffsetFetchTopic, Reply, Request};
use dohle_node::clients::audit_trail::Trail;
use dohle_security::{Operation, ResourceType};

pub fn is_audited(ctx: &RequestContext) -> bool {
    ctx.node.hooks.wants_events() && !ctx.principal.is_server()
}

pub fn actor(ctx: &RequestContext) -> Actor {
    Actor::kafka(ctx.client, &ctx.listener, ctx.client_id.as_deref()).logged_in_as(&ctx.principal)
}

pub(crate) fn denial(ctx: &RequestContext, operation: Operation, kind: ResourceType, name: &str) {
    let event = || Event::denial(actor(ctx), operation.name(), kind.name(), name);
    ctx.node.hooks.emit(event);
}

/// Records the connection's first authorized read or write of an existing topic.
pub(crate) fn topic_access(ctx: &RequestContext, operation: Operation, topic: &Arc<str>) {
    if is_audited(ctx) && ctx.activity.audited_topics.insert(topic, operation) {
        let event = || Event::access(actor(ctx), operation, topic);
        ctx.node.hooks.emit(event);
    }
}

/// Records a change that a query has made.
pub(crate) fn query_change(
    ctx: &RequestContext,
    action: &str,
    (kind, name): (&'static str, &str),
    fields: &[(&'static str, String)],
) {
    if is_audited(ctx) {
        let fields = fields
            .iter()
            .map(|(name, value)| (*name, Value::text(value)));
        let details = Value::Object(vec![("request", Value::Object(fields.collect()))]);
        let event = Event::new(Kind::Change, Outcome::Success, actor(ctx), action);
        let event = || event.with_resource(kind, Some(name)).with_details(&details);
        ctx.node.hooks.emit(event);
    }
}

/// Records a topic that the request of `api` created as a side effect.
pub fn topic_creation(ctx: &RequestContext, api: &str, topic: &str) {
    if is_audited(ctx) {
        let event = Event::new(Kind::Change, Outcome::Success, actor(ctx), api);
        let event = || event.with_resource("TOPIC", Some(topic));
        ctx.node.hooks.emit(event);
    }
}

/// Notes that a request moves the log start offset of a partition.
pub fn log_start(topic: &str, partition: PartitionId, before: Offset, after: Offset) {
    if let Some(trail) = Trail::current() {
        let [before, after] = [before, after].map(|offset| {
            let mut state = State::default();
            state.set(
                format!("partition {} log start offset", partition.0),
                offset.0,
            );
            state
        });
        trail.compare(("TOPIC", topic.to_owned()), &before, &after);
    }
}

/// Sends a request to the group coordinator. If the request is audited, notes its effect on the committed offsets.
pub async fn change_offsets(ctx: &RequestContext, group: &Arc<str>, request: Request) -> Reply {
    let Some(trail) = Trail::current() else {
        return ctx
            .node
            .groups
            .request_from(ctx.sender(), group, request)
            .await;
    };
    let topics = match &request {
        Request::OffsetCommit(commit) => {
            let topics = commit.topics.iter().map(|topic| OffsetFetchTopic {
                name: Arc::clone(&topic.name),
                topic_id: topic.topic_id,
                partitions: topic
                    .partitions
                    .iter()
                    .map(|entry| entry.partition)
                    .collect(),
            });
            Some(topics.collect())
        }
        _ => None,
    };
    let fetch = OffsetFetch {
        group_id: Arc::clone(group),
        member: None,
        topics,
        require_stable: false,
    };
    // Send both at once, so that pipelined commits reach the coordinator in their original order.
    let (before, reply) = join(
        offsets(ctx, &fetch),
        ctx.node.groups.request_from(ctx.sender(), group, request),
    )
    .await;
    if let Some((before, after)) = before.zip(offsets(ctx, &fetch).await) {
        trail.compare(("GROUP", group.to_string()), &before, &after);
    }
    // Another client can commit between the two reads.
    trail.mark_uncertain();
    reply
}

pub async fn offsets(ctx: &RequestContext, fetch: &OffsetFetch) -> Option<State> {
    let request = Request::OffsetFetch(fetch.clone());
    let Reply::OffsetFetch(reply) = ctx.node.groups.request(&fetch.group_id, request).await else {
        return None;
    };
    let mut state = State::default();
    for topic in &reply.topics {
        for entry in topic.partitions.iter().filter(|entry| entry.offset.0 >= 0) {
            state.set(
                format!("{}-{}", topic.name, entry.partition),
                entry.offset.0,
            );
        }
    }
    matches!(reply.error, ErrorCode::None | ErrorCode::GroupIdNotFound).then_some(state)
}
