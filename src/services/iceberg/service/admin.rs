//! The HTTP routes behind `dohle tables`, and the statuses for the console.
//!
//! A status needs Describe on the table's topic. The query and the reason for a dead letter need Read.

mod changes;
mod connection;
mod kept;

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, put};
use axum::{Extension, Json};
use serde::Deserialize;

use crate::Tables;
use crate::options::TablesOptions;
use crate::status::gather::{StatusHandler, gather};
use dohle_iceberg_logic::DEAD_LETTER_SUFFIX;
use dohle_iceberg_logic::status::{TableStatus, duckdb};
use dohle_net::http::HttpState;
use dohle_net::http_access::Access;
use dohle_net::http_caller::Caller;
use dohle_net::http_gate::{Audience, CONSOLE_READ, Class};
use dohle_net::http_parameters::Parameter::{self, Bare, Flag, Text};
use dohle_net::http_routes::Routes;
use dohle_node::Node;
use dohle_node::hooks::Hooks;
use dohle_security::{Operation, ResourceType};

pub use kept::add_kept_sizes;

type Rejection = (StatusCode, String);

pub fn register(tables: &Tables, hooks: &mut Hooks) {
    hooks.on_query(StatusHandler(Arc::clone(tables.statuses())));
    hooks.on_peer_request(Arc::new(StatusHandler(Arc::clone(tables.statuses()))));
}

pub fn routes(tables: &Tables) -> Routes {
    const CHANGE: &[Parameter] = &[Text("name"), Text("topic"), Text("table"), Flag("dry_run")];
    Routes::default()
        .get("/tables", Class::Read(Audience::Operators), get(show))
        .taking(&[Text("name"), Bare("all")])
        .delete("/tables", Class::Administer, delete(changes::drop_table))
        .taking(CHANGE)
        .put("/tables/owner", Class::Administer, put(changes::take_over))
        .taking(CHANGE)
        .filtered()
        .map(|router| router.route_layer(Extension(tables.clone())))
}

/// The tables of one topic or of all, as far as the caller may see them.
pub async fn list(
    tables: &Tables,
    node: &Node,
    caller: &Caller,
    topic: Option<&str>,
) -> Vec<TableStatus> {
    let is_selected = |status: &TableStatus| topic.is_none_or(|topic| status.topic == topic);
    visible(tables, node, caller, &is_selected).await
}

async fn visible(
    tables: &Tables,
    node: &Node,
    caller: &Caller,
    is_selected: &(dyn Fn(&TableStatus) -> bool + Sync),
) -> Vec<TableStatus> {
    let is_visible =
        |status: &TableStatus| is_selected(status) && caller.may_describe_topic(&status.topic);
    let gathering = gather(tables.statuses(), node, &is_visible);
    let mut statuses = gathering.await;
    for status in &mut statuses {
        if !may_read(caller, status) {
            status.hide_records();
        }
    }
    statuses
}

fn may_read(caller: &Caller, status: &TableStatus) -> bool {
    caller.may(Operation::Read, ResourceType::Topic, &status.topic)
}

/// Adds the query for DuckDB to each table that the caller may read. `headers` are those of the caller's request.
pub fn add_queries(
    node: &Node,
    access: &Access,
    caller: &Caller,
    headers: &HeaderMap,
    statuses: &mut [TableStatus],
) {
    let base_path = access.external_urls.base_path();
    let connection = connection::of(&node.config(), host(headers), base_path, caller.visitor());
    for status in statuses {
        status.query = may_read(caller, status).then(|| duckdb::query(status, &connection));
    }
}

fn without_namespace<'a>(node: &Node, name: &'a str) -> &'a str {
    let prefix = format!("{}.", TablesOptions::of(&node.config()).iceberg_namespace);
    name.strip_prefix(prefix.as_str()).unwrap_or(name)
}

fn host(headers: &HeaderMap) -> &str {
    let host = headers.get(header::HOST);
    host.and_then(|host| host.to_str().ok()).unwrap_or_default()
}

fn started_node(state: &HttpState) -> Result<&Arc<Node>, Rejection> {
    state.node.get().ok_or_else(|| {
        let message =
            "this node is not serving clients; wait until it has started, or select a broker\n";
        (StatusCode::SERVICE_UNAVAILABLE, message.to_owned())
    })
}

#[derive(Deserialize)]
struct Selection {
    /// A topic or a table.
    name: Option<String>,
}

async fn show(
    State(state): State<HttpState>,
    Extension(tables): Extension<Tables>,
    Query(Selection { name }): Query<Selection>,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    let (node, access) = (started_node(&state)?, &state.access);
    let table = name.as_deref().map(|name| {
        let table = without_namespace(node, name);
        table.strip_suffix(DEAD_LETTER_SUFFIX).unwrap_or(table)
    });
    let is_selected = |status: &TableStatus| {
        name.as_ref().is_none_or(|name| {
            status.topic == *name || status.table == *name || Some(status.table.as_str()) == table
        })
    };
    let mut statuses = visible(&tables, node, &caller, &is_selected).await;
    add_kept_sizes(&tables, &mut statuses).await;
    if name.is_some() {
        add_queries(node, access, &caller, &headers, &mut statuses);
    }
    if !caller.is_admitted_to(CONSOLE_READ) {
        statuses.iter_mut().for_each(TableStatus::hide_records);
    }
    Ok(Json(statuses).into_response())
}
