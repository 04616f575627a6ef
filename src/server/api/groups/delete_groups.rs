//! DeleteGroups (42), versions 0–3: deletes empty groups and their offsets.
//!
//! v2 is flexible; v3 adds an error message, which classic groups never use. Matches Apache Kafka 4.4.0.

use std::collections::HashSet;

use kafka_protocol::messages::GroupId;

use crate::audit::OldOffsets;
use dohle_base::error::ErrorCode;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::{group_id, shared};
use dohle_protocol::messages::delete_groups_response::DeletableGroupResult;
use dohle_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse};
use dohle_security::{Operation, ResourceType};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut seen: HashSet<&GroupId> = HashSet::new();
    let (mut allowed, mut refused) = (Vec::new(), Vec::new());
    for id in request.groups_names.iter().filter(|id| seen.insert(*id)) {
        let id = shared(id);
        if ctx.authorize(Operation::Delete, ResourceType::Group, &id) {
            allowed.push(id);
        } else {
            refused.push((id, ErrorCode::GroupAuthorizationFailed));
        }
    }
    let old_offsets = OldOffsets::read(&ctx, &allowed).await;
    let kept = ctx.node.delete_states_of_groups(&allowed).await;
    allowed.retain(|id| !kept.iter().any(|(kept, _)| kept == id));
    refused.extend(kept);
    let mut results = ctx.node.groups.delete(allowed).await;
    old_offsets.compare(&ctx).await;
    results.extend(refused);
    let results = results.iter().map(|(id, error)| DeletableGroupResult {
        group_id: group_id(id),
        error_code: error.code(),
        ..DeletableGroupResult::default()
    });
    DeleteGroupsResponse {
        results: results.collect(),
        ..DeleteGroupsResponse::default()
    }
}
