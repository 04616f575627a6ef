//! UnregisterBroker (64), version 0 (KIP-631): removes the registration of a decommissioned broker.
//!
//! As in Apache Kafka 4.4.0, a running broker registers again at its next start, and the broker's replicas stay assigned to it.

use kafka_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::submit::{message, submit, unexpected};
use dohle_base::types::NodeId;
use dohle_controller::command::{ApiError, Command, Reply};
use dohle_data_plane::RequestContext;
use dohle_security::Operation;

/// The request has no timeout field.
const TIMEOUT_MS: i32 = 30_000;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    match unregister(&ctx, NodeId(request.broker_id.0)).await {
        Ok(()) => UnregisterBrokerResponse::default(),
        Err(error) => UnregisterBrokerResponse::default()
            .with_error_code(error.error.code())
            .with_error_message(message(error)),
    }
}

async fn unregister(ctx: &RequestContext, broker: NodeId) -> Result<(), ApiError> {
    ctx.authorize_cluster(Operation::Alter)?;
    match submit(ctx, Command::UnregisterBroker(broker), Some(TIMEOUT_MS)).await? {
        Reply::UnregisterBroker(result) => result,
        _ => Err(unexpected()),
    }
}
