//! Passes a client's request through the fault hook of a test cluster (`server/node/hooks/faults.rs`). Requests between brokers are exempt.

use std::sync::Arc;

use bytes::Bytes;

use crate::Api;
use dohle_data_plane::codec::decode;
use dohle_data_plane::share_groups::{share_acknowledge, share_fetch};
use dohle_data_plane::{RequestContext, RequestError, ResponsePart, ServedRequest};
use dohle_node::hooks::faults::{Action, ClientRequest};

type Handler = fn(&Api, RequestContext, Bytes) -> ServedRequest;

pub(crate) fn serve(
    api: &Api,
    ctx: RequestContext,
    body: Bytes,
    handler: Handler,
) -> ServedRequest {
    let hook = ctx.node.hooks.faults();
    let hook = hook.filter(|hook| !ctx.principal.is_server() && hook.intercepts(api.key));
    let Some(hook) = hook.cloned() else {
        return handler(api, ctx, body);
    };
    // A copy, because `legacy` passes entries that are not in the table.
    let api = Api { ..*api };
    let request = ClientRequest {
        node: Arc::clone(&ctx.node),
        listener: Arc::clone(&ctx.listener),
        key: api.key,
        version: ctx.version,
        correlation_id: ctx.correlation_id,
        client_id: ctx.client_id.clone(),
        body: body.clone(),
    };
    // Later requests must neither overtake a delayed request nor get a response after a lost one.
    let (unsettled, connection) = (ctx.unsettled.hold(), Arc::clone(&ctx.activity));
    Box::pin(async move {
        let _unsettled = unsettled;
        match hook.before(&request).await {
            Action::Respond(frame) => {
                advance_share_session(&api, &ctx, body).await?;
                return Ok(Some(frame.into()));
            }
            Action::Disconnect => {}
            Action::Serve => {
                let response = handler(&api, ctx, body).await?;
                let first = response
                    .as_ref()
                    .and_then(|response| response.parts.first());
                if !matches!(first, Some(ResponsePart::Bytes(frame)) if hook.loses_response(&request, frame))
                {
                    return Ok(response);
                }
            }
        }
        connection.dismiss();
        Ok(None)
    })
}

/// Clients advance their session's epoch after an error too, so their next request would otherwise fail as well.
async fn advance_share_session(
    api: &Api,
    ctx: &RequestContext,
    body: Bytes,
) -> Result<(), RequestError> {
    // If the session is invalid, the next request reports it.
    let _ = match api.name {
        "ShareFetch" => {
            share_fetch::advance_session(ctx, decode(api.key, ctx.version, body)?).await
        }
        "ShareAcknowledge" => {
            share_acknowledge::advance_session(ctx, &decode(api.key, ctx.version, body)?).map(drop)
        }
        _ => Ok(()),
    };
    Ok(())
}
