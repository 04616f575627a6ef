//! SyncGroup (14), versions 0–5: the leader of a classic group submits the assignment, and each member receives its part.
//!
//! v3 adds static members (KIP-345); v4 is flexible; v5 requires the member to name its protocol (KIP-559). The response is sent once the
//! assignment is stored. Matches Apache Kafka 4.4.0.

use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};

use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::{
    check_group, copied, shared, shared_option, wire_option,
};
use dohle_group::command::{Reply, Request, SyncGroup, SyncGroupReply};
use dohle_security::Operation;

pub(crate) async fn handle(ctx: RequestContext, request: SyncGroupRequest) -> SyncGroupResponse {
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    let sync = translate(&request);
    let group_id = sync.group_id.clone();
    let reply = if ctx.version >= 5 && !names_protocol {
        SyncGroupReply::failed(ErrorCode::InconsistentGroupProtocol)
    } else {
        match check_group(&ctx, Operation::Read, &group_id) {
            Err(error) => SyncGroupReply::failed(error),
            Ok(()) => {
                let request = Request::SyncGroup(sync);
                match ctx.node.groups.request(&group_id, request).await {
                    Reply::SyncGroup(reply) => reply,
                    _ => SyncGroupReply::failed(ErrorCode::UnknownServerError),
                }
            }
        }
    };
    answer(reply, ctx.version)
}

fn translate(request: &SyncGroupRequest) -> SyncGroup {
    SyncGroup {
        group_id: shared(&request.group_id),
        generation: request.generation_id,
        member_id: shared(&request.member_id),
        group_instance_id: shared_option(request.group_instance_id.as_ref()),
        protocol_type: shared_option(request.protocol_type.as_ref()),
        protocol_name: shared_option(request.protocol_name.as_ref()),
        assignments: request
            .assignments
            .iter()
            .map(|assignment| {
                (
                    shared(&assignment.member_id),
                    copied(&assignment.assignment),
                )
            })
            .collect(),
    }
}

fn answer(reply: SyncGroupReply, version: i16) -> SyncGroupResponse {
    let named = version >= 5;
    SyncGroupResponse::default()
        .with_error_code(reply.error.code())
        .with_protocol_type(wire_option(reply.protocol_type.as_ref()).filter(|_| named))
        .with_protocol_name(wire_option(reply.protocol_name.as_ref()).filter(|_| named))
        .with_assignment(reply.assignment)
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn every_version_can_carry_every_reply() {
        let good = SyncGroupReply {
            error: ErrorCode::None,
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            assignment: Bytes::from_static(b"A"),
        };
        let failed = SyncGroupReply::failed(ErrorCode::RebalanceInProgress);
        for version in 0..=5 {
            for reply in [good.clone(), failed.clone()] {
                let response = answer(reply, version);
                let mut bytes = BytesMut::new();
                response.encode(&mut bytes, version).unwrap();
                let back = SyncGroupResponse::decode(&mut bytes.freeze(), version).unwrap();
                assert_eq!(back, response, "v{version}");
            }
        }
    }
}
