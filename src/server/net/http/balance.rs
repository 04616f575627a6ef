//! `/balance`: shows, pauses and starts rebalancing, and drains brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, put};

use super::{HttpState, changed};
use crate::http_caller::Caller;
use crate::http_gate::Class;
use crate::http_parameters::Parameter::Flag;
use crate::http_routes::Routes;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::balance::drain_blockers;
use dohle_controller::command::ApiError;
use dohle_host::task::spawn_blocking;
use dohle_metadata_driver::zab_peer::balance_status;
use dohle_node::ensemble::balancer;
use dohle_security::Operation;

pub(super) fn routes() -> Routes {
    const CONFIGURE: Class = Class::Configure(Operation::Alter);
    Routes::default()
        .get("/balance", Class::Probe, get(balance))
        .put("/balance", CONFIGURE, put(pause_balance))
        .taking(&[Flag("paused")])
        .put("/balance/now", CONFIGURE, put(request_rebalance))
        .filtered()
        // The errors of a drain can name any topic.
        .put("/balance/draining/{node}", CONFIGURE, put(drain))
        .taking(&[Flag("check")])
        .delete("/balance/draining/{node}", CONFIGURE, delete(undrain))
}

async fn balance(State(state): State<HttpState>, caller: Caller) -> Response {
    let Some(metadata) = state.ensemble.get().cloned() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let status =
        move || balancer::Status::of(&metadata, state.node.get().map(Arc::as_ref), state.spreads);
    match spawn_blocking(status).await {
        Ok(mut shown) => {
            shown.hide_topics(|topic| caller.may_describe_topic(topic));
            Json(shown).into_response()
        }
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

async fn request_rebalance(State(state): State<HttpState>) -> Response {
    match state.ensemble.get() {
        Some(metadata) => changed(balance_status::request_rebalance(metadata)).await,
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

async fn pause_balance(
    State(state): State<HttpState>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Response {
    let Some(Ok(paused)) = query.get("paused").map(|paused| paused.parse()) else {
        let message = "expected ?paused=true or ?paused=false\n";
        return (StatusCode::BAD_REQUEST, message).into_response();
    };
    match state.ensemble.get() {
        Some(metadata) => changed(balance_status::pause(metadata, paused, state.spreads)).await,
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

/// With `?check=true`, rejects a drain that cannot finish. Otherwise such a drain moves what it can, and waits for more brokers.
async fn drain(
    State(state): State<HttpState>,
    Path(node): Path<i32>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Response {
    let is_checked = query.get("check").is_some_and(|check| check == "true");
    if let Some(metadata) = state.ensemble.get().filter(|_| is_checked) {
        let checked = async {
            metadata.sync().await?;
            let image = metadata.image();
            let check = move || drain_blockers::check_new_drain(&image, NodeId(node));
            let checked = spawn_blocking(check).await;
            checked.map_err(|_| ApiError::from(ErrorCode::UnknownServerError))??;
            balance_status::drain(metadata, NodeId(node), true).await
        };
        return changed(checked).await;
    }
    set_draining(&state, NodeId(node), true).await
}

async fn undrain(State(state): State<HttpState>, Path(node): Path<i32>) -> Response {
    set_draining(&state, NodeId(node), false).await
}

async fn set_draining(state: &HttpState, node: NodeId, draining: bool) -> Response {
    match state.ensemble.get() {
        Some(metadata) => changed(balance_status::drain(metadata, node, draining)).await,
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}
