//! RemoveRaftVoter (81), version 0 (KIP-853): removes a voter from the ensemble. Any node accepts the request and forwards it to the
//! leader. A leader that removes itself remains leader until the change is committed.

use kafka_protocol::messages::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use kafka_protocol::protocol::StrBytes;

use super::add_raft_voter::{check_cluster, check_voter, within};
use dohle_base::types::NodeId;
use dohle_controller::command::ApiError;
use dohle_data_plane::RequestContext;
use dohle_metadata_driver::zab_peer::RemoveVoter;
use dohle_security::Operation;

/// The request has no timeout field.
const TIMEOUT_MS: i32 = 30_000;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    match remove(&ctx, request).await {
        Ok(()) => RemoveRaftVoterResponse::default(),
        Err(error) => RemoveRaftVoterResponse::default()
            .with_error_code(error.error.code())
            .with_error_message(error.message.map(StrBytes::from_string)),
    }
}

async fn remove(ctx: &RequestContext, request: RemoveRaftVoterRequest) -> Result<(), ApiError> {
    ctx.authorize_cluster(Operation::Alter)?;
    check_cluster(ctx, request.cluster_id.as_deref())?;
    check_voter("Remove", request.voter_id, request.voter_directory_id)?;
    let voter = RemoveVoter {
        node: NodeId(request.voter_id),
        directory: request.voter_directory_id,
    };
    within(TIMEOUT_MS, ctx.node.remove_voter(voter)).await
}
