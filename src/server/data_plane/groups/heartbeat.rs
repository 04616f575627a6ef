//! Heartbeat (12), versions 0–4: keeps a member of a classic group alive.
//!
//! v3 adds static members (KIP-345); v4 is flexible. Heartbeats succeed while the coordinator is loading, so no member is dropped.
//! Matches Apache Kafka 4.4.0.

use bytes::Bytes;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

use super::group_text::{check_group, shared, shared_option};
use crate::codec::serve_message;
use crate::{RequestContext, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_group::command::{Heartbeat, Reply, Request};
use dohle_security::Operation;

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(ctx: RequestContext, request: HeartbeatRequest) -> HeartbeatResponse {
    let group_id = shared(&request.group_id);
    let error = match check_group(&ctx, Operation::Read, &group_id) {
        Err(error) => error,
        Ok(()) => {
            let request = Request::Heartbeat(Heartbeat {
                group_id: group_id.clone(),
                generation: request.generation_id,
                member_id: shared(&request.member_id),
                group_instance_id: shared_option(request.group_instance_id.as_ref()),
            });
            match ctx.node.groups.request(&group_id, request).await {
                Reply::Heartbeat(error) => error,
                _ => ErrorCode::UnknownServerError,
            }
        }
    };
    HeartbeatResponse::default().with_error_code(error.code())
}
