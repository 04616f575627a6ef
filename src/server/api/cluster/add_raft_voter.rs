//! AddRaftVoter (80), versions 0–1 (KIP-853): adds a voter to the ensemble. Any node accepts the request and forwards it to the leader,
//! which commits the change with a quorum of the new voter set.
//!
//! The node must already be following as an observer, so that the quorum never waits for an empty node. v1 can ask for a response
//! before the commit, but dohle always responds after it, so that a client can rely on a successful response.

use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::describe_quorum::LISTENER;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::command::ApiError;
use dohle_data_plane::RequestContext;
use dohle_metadata_driver::zab_peer::AddVoter;
use dohle_protocol::messages::{AddRaftVoterRequest, AddRaftVoterResponse};
use dohle_security::Operation;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: AddRaftVoterRequest,
) -> AddRaftVoterResponse {
    match add(&ctx, request).await {
        Ok(()) => AddRaftVoterResponse::default(),
        Err(error) => AddRaftVoterResponse {
            error_code: error.error.code(),
            error_message: error.message.map(StrBytes::from_string),
            ..AddRaftVoterResponse::default()
        },
    }
}

async fn add(ctx: &RequestContext, request: AddRaftVoterRequest) -> Result<(), ApiError> {
    ctx.authorize_cluster(Operation::Alter)?;
    check_cluster(ctx, request.cluster_id.as_deref())?;
    check_voter("Add", request.voter_id, request.voter_directory_id)?;
    let mut listeners = request.listeners.iter();
    let Some(listener) = listeners.find(|listener| listener.name.as_str() == LISTENER) else {
        let reason =
            format!("Add voter request didn't include an endpoint of the listener {LISTENER}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    };
    let voter = AddVoter {
        node: NodeId(request.voter_id),
        directory: request.voter_directory_id,
        host: listener.host.to_string(),
        port: listener.port,
    };
    within(request.timeout_ms, ctx.node.add_voter(voter)).await
}

/// A missing id matches any cluster.
pub(crate) fn check_cluster(ctx: &RequestContext, given: Option<&str>) -> Result<(), ApiError> {
    let image = ctx.node.metadata();
    let own_cluster_id = image.cluster_id();
    match given {
        Some(given) if given != own_cluster_id => {
            let reason = format!(
                "The given id \"{given}\" doesn't match the cluster id \"{own_cluster_id}\""
            );
            Err(ApiError::new(ErrorCode::InconsistentClusterId, reason))
        }
        _ => Ok(()),
    }
}

/// A voter needs a node id and a directory id.
pub(crate) fn check_voter(what: &str, id: i32, directory: Uuid) -> Result<(), ApiError> {
    if id < 0 || directory.is_nil() {
        let reason = format!("{what} voter request didn't include a valid voter");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }
    Ok(())
}

/// Waits for a change of the voters, and fails with REQUEST_TIMED_OUT after the client's timeout.
pub(crate) async fn within(
    timeout_ms: i32,
    changed: impl Future<Output = Result<(), ApiError>>,
) -> Result<(), ApiError> {
    let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    match tokio::time::timeout(timeout, changed).await {
        Ok(changed) => changed,
        Err(_) => Err(ErrorCode::RequestTimedOut.into()),
    }
}
