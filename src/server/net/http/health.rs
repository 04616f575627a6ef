//! The health checks, and `/ensemble`.
//!
//! The node is live as soon as it listens. It is ready (200, otherwise 503) while it can serve all client requests.

use std::sync::Arc;

use axum::extract::{FromRequestParts as _, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use serde_json::Value;

use super::HttpState;
use crate::http_caller::{Caller, HIDDEN_DETAILS};
use crate::http_gate::Class;
use crate::http_parameters::Parameter::Bare;
use crate::http_routes::Routes;
use dohle_host::task::spawn_blocking;
use dohle_metadata_driver::zab_peer::view;
use dohle_partition_driver::storage::repairs::status::repairable_replicas;

pub(super) fn routes() -> Routes {
    Routes::default()
        .get("/health/live", Class::Probe, get(|| async { "live\n" }))
        .get("/health/ready", Class::Probe, get(ready))
        .taking(&[Bare("identity")])
        .get("/health/reads", Class::Probe, get(reads))
        .get("/health/in-sync", Class::Probe, get(in_sync))
        .get("/ensemble", Class::Probe, get(ensemble))
}

async fn ready(State(state): State<HttpState>, mut parts: Parts) -> Response {
    let status = match state.readiness.is_ready() {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    let head = [(header::CONTENT_TYPE, "application/json")];
    let mut shown = state.readiness.describe();
    // Hide log directory errors from unauthorized callers, because they can contain the path of a partition. A healthy node has no such errors, and
    // checks no credentials.
    let errors = log_dir_errors(&mut shown);
    if !errors.is_empty() {
        let caller = Caller::from_request_parts(&mut parts, &state).await;
        if !caller.is_ok_and(|caller| caller.may_describe_all()) {
            for error in errors {
                *error = HIDDEN_DETAILS.into();
            }
        }
    }
    if let (Some(metadata), Some(shown)) = (state.ensemble.get(), shown.as_object_mut()) {
        let waiting = metadata.waiting().map(|waiting| waiting.to_json());
        shown.insert("cluster_id".to_owned(), view::cluster_id(metadata).into());
        shown.insert("waiting".to_owned(), waiting.into());
    }
    let query = parts.uri.query().unwrap_or_default();
    if let (true, Some(shown)) = (query.contains("identity"), shown.as_object_mut()) {
        let identity = serde_json::json!(state.access.identity);
        shown.insert("identity".to_owned(), identity);
    }
    (status, head, format!("{shown}\n")).into_response()
}

fn log_dir_errors(readiness: &mut Value) -> Vec<&mut Value> {
    let dirs = readiness.get_mut("log_dirs").and_then(Value::as_array_mut);
    let dirs = dirs.into_iter().flatten();
    dirs.filter_map(|dir| dir.get_mut("why")).collect()
}

/// For load balancers that route consumers.
async fn reads(State(state): State<HttpState>) -> Response {
    match state.readiness.serves_readers() {
        true => "records can be read\n".into_response(),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n").into_response(),
    }
}

/// Reports whether this broker is in sync, so that another broker may be stopped.
async fn in_sync(State(state): State<HttpState>) -> Response {
    let here = state.ensemble.get().and_then(|metadata| {
        let image = metadata.image();
        let mut brokers = image.brokers();
        let me = brokers.find(|broker| broker.incarnation == metadata.incarnation())?;
        Some((me.id, Arc::clone(&image)))
    });
    let Some((me, image)) = here.filter(|_| state.readiness.is_ready()) else {
        return (StatusCode::SERVICE_UNAVAILABLE, "not ready\n").into_response();
    };
    let node = state.node.get().cloned();
    let dirs = node.iter().flat_map(|node| node.partitions.logs().dirs());
    if let offline @ 1.. = dirs.filter(|dir| !dir.is_online()).count() {
        let message = format!("offline log directories: {offline}\n");
        return (StatusCode::SERVICE_UNAVAILABLE, message).into_response();
    }
    if let offline @ 1.. = node
        .as_ref()
        .map_or(0, |node| node.partitions.offline_count())
    {
        let message = format!("offline replicas: {offline}\n");
        return (StatusCode::SERVICE_UNAVAILABLE, message).into_response();
    }
    let counts = move || {
        (
            image.partitions_behind(me).max(
                node.as_ref()
                    .map_or(0, |node| node.partitions.unsettled_losses()),
            ),
            node.map_or(0, |node| repairable_replicas(&node.replicas)),
        )
    };
    match spawn_blocking(counts).await {
        Ok((0, 0)) => "in sync\n".into_response(),
        Ok((0, damaged)) => {
            let message = format!("damaged replicas awaiting repair: {damaged}\n");
            (StatusCode::SERVICE_UNAVAILABLE, message).into_response()
        }
        Ok((behind, _)) => {
            let text = format!("partitions not in sync: {behind}\n");
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

async fn ensemble(State(state): State<HttpState>) -> Response {
    let head = [(header::CONTENT_TYPE, "application/json")];
    let shown = match state.ensemble.get() {
        Some(metadata) => view::of(metadata).await,
        None => None,
    };
    match shown {
        Some(shown) => (head, format!("{shown}\n")).into_response(),
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}
