//! The traffic of the whole cluster, collected from all brokers and cached briefly.
//!
//! A broker that is down or does not respond in time is reported as missing. Its traffic never counts as 0.

mod cache;
mod collect;
mod history;
pub(crate) mod report;
mod snapshot;
mod view;

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};

use crate::admission::viewer::Viewer;
use crate::render::plots::Point;
use crate::routing::get;
use crate::state::ConsoleState;
use cache::Cache;
pub(crate) use collect::MissingBroker;
use collect::Reason;
use dohle_base::types::NodeId;
use dohle_client::ClientError;
use dohle_explain::traffic::{Interval, LagSample, Query, Report};
use dohle_host::task::spawn_blocking;
use dohle_net::http_gate::CONSOLE_READ;
use dohle_net::http_routes::Routes;
use dohle_node::Node;
use dohle_pages::response::{PageError, json_response};
pub(crate) use history::History;
pub(crate) use snapshot::Snapshot;
pub(crate) use view::{LagFields, TopicFigures, Visible};

/// How long to wait for traffic data in a request that cannot do without it. This is longer than the timeout for one broker.
pub(crate) const FULL_WAIT: Duration = Duration::from_secs(5);
/// How long to wait for traffic data on a page that can load it later.
pub(crate) const BRIEF_WAIT: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Caches {
    snapshot: Cache<Snapshot>,
    history: Cache<History>,
}

pub(crate) fn routes() -> Routes<ConsoleState> {
    Routes::default()
        .get("/traffic", CONSOLE_READ, get(current_json))
        .get("/traffic/history", CONSOLE_READ, get(history_json))
}

/// The result is not filtered by ACLs. `None` if no snapshot is available within `max_wait`.
pub(crate) async fn snapshot(state: &ConsoleState, max_wait: Duration) -> Option<Arc<Snapshot>> {
    let node = Arc::clone(state.node().ok()?);
    state
        .traffic
        .snapshot
        .get(max_wait, collect_snapshot(node))
        .await
}

async fn collect_snapshot(node: Arc<Node>) -> Option<Snapshot> {
    let at_ms = node.now().0;
    let responses = collect::query_all(&node, &Query::Current).await;
    let merged = spawn_blocking(move || {
        let (reports, missing) = collect::parse::<Report>(responses);
        Snapshot::merge(&node.metadata(), reports, missing, at_ms)
    });
    merged.await.ok()
}

pub(crate) async fn history(state: &ConsoleState, max_wait: Duration) -> Option<Arc<History>> {
    let node = Arc::clone(state.node().ok()?);
    state
        .traffic
        .history
        .get(max_wait, collect_history(node))
        .await
}

async fn collect_history(node: Arc<Node>) -> Option<History> {
    let now_ms = node.now().0;
    let responses = collect::query_all(&node, &Query::History).await;
    let merged = spawn_blocking(move || {
        let (brokers, missing) = collect::parse::<Vec<Interval>>(responses);
        History::merge(&brokers, missing, now_ms)
    });
    merged.await.ok()
}

/// A group's lag history from its coordinator; `None` if the coordinator does not report one.
pub(crate) async fn lag_history(node: &Node, group: &str, coordinator: i32) -> Option<Vec<Point>> {
    let (now_ms, query) = (node.now().0, Query::LagHistory(group.to_owned()));
    let json = collect::query_broker(node, NodeId(coordinator), &query)
        .await
        .ok()?;
    let samples: Vec<LagSample> = serde_json::from_slice(&json).ok()?;
    let points = samples.into_iter();
    let points = points
        .map(|point| Point::new(now_ms - point.age_ms, point.at_least as f64, point.is_exact));
    Some(points.collect())
}

/// A notice that names the brokers whose data is missing from a page.
pub(crate) fn missing_notice(missing: &[MissingBroker]) -> Html {
    html! { @if !missing.is_empty() { p.incomplete role="status" {
        "Some figures are incomplete."
        @for broker in missing {
            " Broker " (broker.broker)
            (match broker.reason {
                Reason::Down => " is down.",
                Reason::NoResponse => " did not respond.",
                Reason::Unsupported => " runs a release that does not report its traffic.",
            })
        }
    } } }
}

pub(crate) fn timed_out() -> PageError {
    let message = "timed out collecting the traffic of the brokers; retry the request";
    PageError::Cluster(ClientError::Other(message.to_owned()))
}

async fn current(state: &ConsoleState, viewer: Viewer) -> Result<Response, PageError> {
    viewer.needs_cluster()?;
    state.node()?;
    let found = snapshot(state, FULL_WAIT).await.ok_or_else(timed_out)?;
    let response = spawn_blocking(move || json_response(Ok(view::of(&found, &viewer))));
    response.await.map_err(|_| PageError::Internal)
}

async fn current_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
) -> Response {
    let response = current(&state, viewer).await;
    response.unwrap_or_else(|error| json_response::<()>(Err(error)))
}

async fn history_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
) -> Response {
    if let Err(error) = viewer.needs_cluster().and(state.node()) {
        return json_response::<()>(Err(error));
    }
    let found = history(&state, FULL_WAIT).await;
    json_response(found.as_deref().ok_or_else(timed_out))
}
