//! The routes of Redpanda's Admin API that health checks request, for `http.redpanda.listen`.
//!
//! They change nothing, and show no more than `/health/ready` and `/ensemble`. Many checks read only the status code, so it is 503 until the node is ready.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use serde_json::{Value, json};

use super::HttpState;
use crate::http_gate::Class;
use crate::http_routes::Routes;

/// A broker's id, and whether the broker is unfenced.
type Member = (i32, bool);

pub fn routes() -> Routes {
    Routes::default()
        .get("/v1/status/ready", Class::Probe, get(ready))
        .with_foreign_parameters()
        .get("/v1/brokers", Class::Probe, get(brokers))
        .with_foreign_parameters()
        .get("/v1/cluster/health_overview", Class::Probe, get(health))
        .with_foreign_parameters()
}

fn members(state: &HttpState) -> Vec<Member> {
    let Some(metadata) = state.ensemble.get() else {
        return Vec::new();
    };
    let image = metadata.image();
    let members = image.brokers().map(|broker| (broker.id.0, !broker.fenced));
    members.collect()
}

/// The body of an unready node has none of the words for which the checks search.
fn respond(state: &HttpState, body: Value) -> Response {
    let (status, body) = match state.readiness.is_ready() {
        true => (StatusCode::OK, body),
        false => (
            StatusCode::SERVICE_UNAVAILABLE,
            json!({ "status": "booting" }),
        ),
    };
    let head = [(header::CONTENT_TYPE, "application/json")];
    (status, head, format!("{body}\n")).into_response()
}

async fn ready(State(state): State<HttpState>) -> Response {
    respond(&state, json!({ "status": "ready" }))
}

async fn brokers(State(state): State<HttpState>) -> Response {
    let brokers = members(&state).into_iter().map(|(id, is_alive)| {
        json!({ "node_id": id, "membership_status": "active", "is_alive": is_alive })
    });
    respond(&state, Value::Array(brokers.collect()))
}

async fn health(State(state): State<HttpState>) -> Response {
    respond(&state, overview(&members(&state)))
}

/// Agrees with the image's `rpk cluster health`.
fn overview(members: &[Member]) -> Value {
    let all = Vec::from_iter(members.iter().map(|(id, _)| *id));
    let down = members.iter().filter(|(_, is_alive)| !is_alive);
    let down = Vec::from_iter(down.map(|(id, _)| *id));
    let is_healthy = down.is_empty();
    let reasons = Vec::from_iter((!is_healthy).then_some("nodes_down"));
    json!({
        "is_healthy": is_healthy,
        "unhealthy_reasons": reasons,
        "all_nodes": all,
        "nodes_down": down,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_with_a_fenced_broker_is_unhealthy() {
        assert_eq!(overview(&[(0, true)])["is_healthy"], true);
        let degraded = overview(&[(0, true), (1, false)]);
        assert_eq!(degraded["is_healthy"], false);
        assert_eq!(degraded["nodes_down"], json!([1]));
    }
}
