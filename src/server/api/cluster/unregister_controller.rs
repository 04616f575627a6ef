//! UnregisterController (94), version 0: removes the registration of a decommissioned controller.
//!
//! In dohle, a controller is a voter of the ensemble and has no registration, so the request succeeds without effect for any current or
//! former voter. As in Apache Kafka 4.4.0, it does not remove the voter; RemoveRaftVoter does that.

use crate::submit::message;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::command::ApiError;
use dohle_data_plane::RequestContext;
use dohle_protocol::messages::{UnregisterControllerRequest, UnregisterControllerResponse};
use dohle_security::Operation;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: UnregisterControllerRequest,
) -> UnregisterControllerResponse {
    let id = NodeId(request.controller_id);
    let allowed = ctx.authorize_cluster(Operation::Alter);
    match allowed.and_then(|()| unregister(&ctx, id)) {
        Ok(()) => UnregisterControllerResponse::default(),
        Err(refusal) => UnregisterControllerResponse {
            error_code: refusal.error.code(),
            error_message: message(refusal),
            ..Default::default()
        },
    }
}

fn unregister(ctx: &RequestContext, id: NodeId) -> Result<(), ApiError> {
    if id != NodeId::NONE && id == ctx.node.controller_id() {
        let reason = "Controller cannot unregister itself while it is active.";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }
    if !ctx.node.knows_as_voter(id) {
        let reason = format!("Controller ID {id} is not currently registered.");
        return Err(ApiError::new(ErrorCode::ControllerIdNotRegistered, reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node;
    use dohle_base::config::{BrokerConfig, Origin};
    use dohle_data_plane::testing::context;

    #[tokio::test]
    async fn a_node_that_is_no_longer_a_voter_can_be_unregistered() {
        // This node's ensemble consists of node 1 only.
        let mut config = BrokerConfig::default();
        let named = "1@localhost:1,2@localhost:2";
        let set = config.set_static("ensemble.voters", named, Origin::CommandLine);
        set.unwrap();
        let node = node(config).await;
        for (controller_id, expected) in [
            (1, ErrorCode::InvalidRequest),
            (2, ErrorCode::None),
            (3, ErrorCode::ControllerIdNotRegistered),
        ] {
            let request = UnregisterControllerRequest {
                controller_id,
                ..Default::default()
            };
            let response = handle(context(&node, 0), request).await;
            assert_eq!(response.error_code, expected.code(), "{controller_id}");
        }
    }
}
