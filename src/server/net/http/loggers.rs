//! `/loggers`: lists and changes log levels.

use std::collections::BTreeMap;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, put};

use super::HttpState;
use crate::http_gate::Class;
use crate::http_parameters::Parameter::Text;
use crate::http_routes::Routes;
use dohle_node::clients::audit_trail::change_log_level;
use dohle_security::Operation;

pub(super) fn routes() -> Routes {
    const CONFIGURE: Class = Class::Configure(Operation::AlterConfigs);
    Routes::default()
        .get("/loggers", Class::Probe, get(loggers))
        .put("/loggers/{logger}", CONFIGURE, put(set_level))
        .taking(&[Text("level")])
        .delete("/loggers/{logger}", CONFIGURE, delete(unset_level))
}

async fn loggers(State(state): State<HttpState>) -> Response {
    let text: String = state
        .log_levels
        .loggers()
        .into_iter()
        .map(|(logger, level)| format!("{logger} {level}\n"))
        .collect();
    text.into_response()
}

async fn set_level(
    State(state): State<HttpState>,
    Path(logger): Path<String>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Response {
    let level = query.get("level").map_or("", String::as_str);
    if !state.log_levels.exists(&logger) {
        return no_logger(&logger);
    }
    let set = || state.log_levels.set(&logger, &level.to_ascii_uppercase());
    if change_log_level(&state.log_levels, &logger, set) {
        "set\n".into_response()
    } else {
        let message = "expected ?level=LEVEL, where LEVEL is trace, debug, info, warn or error\n";
        (StatusCode::BAD_REQUEST, message).into_response()
    }
}

async fn unset_level(State(state): State<HttpState>, Path(logger): Path<String>) -> Response {
    if !state.log_levels.exists(&logger) {
        return no_logger(&logger);
    }
    let unset = || state.log_levels.unset(&logger);
    change_log_level(&state.log_levels, &logger, unset);
    "unset\n".into_response()
}

fn no_logger(logger: &str) -> Response {
    (StatusCode::NOT_FOUND, format!("unknown logger {logger}\n")).into_response()
}
