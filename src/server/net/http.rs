//! The HTTP endpoint: metrics, health checks and log levels, for monitoring systems and operators. Kafka clients do not use it.
//!
//! `http_gate` admits every request, and `http_caller` decides which topics and groups a response may name. Services add their own routes (`http_routes`).

mod balance;
mod health;
mod loggers;
pub mod redpanda;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::serve::IncomingStream;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{http_audit, http_bodies, http_logs, http_metrics};
use crate::console_session::attach_session;
use crate::http_access::Access;
use crate::http_credentials::Presented;
use crate::http_gate::{self, Class};
use crate::http_limit::Limited;
use crate::http_responses::{self, HeldBodies};
use crate::http_routes::Routes;
use crate::https::HttpsListener;
use crate::listener_security::ListenerSecurity;
use dohle_base::logging::LogLevels;
use dohle_base::memory::budget;
use dohle_base::metrics::Metrics;
use dohle_controller::command::ApiError;
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_node::Node;
use dohle_node::monitoring::readiness::Readiness;
use dohle_security::Principal;

/// Longer than an election takes, and shorter than the timeout of `dohle drain`.
const CHANGED_WITHIN: Duration = Duration::from_secs(4);

/// The state that the HTTP routes serve.
#[derive(Clone)]
pub struct HttpState {
    pub metrics: Arc<Metrics>,
    pub readiness: Arc<Readiness>,
    pub log_levels: Arc<LogLevels>,
    /// Set once this node is part of an ensemble.
    pub ensemble: Arc<OnceLock<MetadataHandle>>,
    /// The value of `auto.rebalance.enable` in this node's config file.
    pub spreads: bool,
    pub access: Arc<Access>,
    /// Set once the node serves clients.
    pub node: Arc<OnceLock<Arc<Node>>>,
}

/// Serves the built-in routes and `routes` until `shutdown` becomes true.
pub async fn serve(
    socket: TcpListener,
    tls: Option<Arc<ListenerSecurity>>,
    state: HttpState,
    routes: Routes,
    shutdown: watch::Receiver<bool>,
) -> std::io::Result<()> {
    serve_routes(
        socket,
        tls,
        state,
        built_in_routes().merge(routes),
        shutdown,
    )
    .await
}

/// The routes that need no service.
pub fn built_in_routes() -> Routes {
    Routes::default()
        .get("/", Class::Probe, get(index))
        .with_foreign_parameters()
        .get("/metrics", Class::Metrics, http_metrics::route())
        .merge(health::routes())
        .merge(loggers::routes())
        .merge(http_logs::routes())
        .filtered()
        .merge(balance::routes())
}

/// Schema registry clients expect an empty object here.
async fn index(parts: Parts) -> Response {
    match is_registry_client(&parts.headers) {
        true => ([(header::CONTENT_TYPE, "application/json")], "{}").into_response(),
        false => Html(include_str!("index.html")).into_response(),
    }
}

/// Whether a request names the media type of the schema registry's API.
pub fn is_registry_client(headers: &axum::http::HeaderMap) -> bool {
    let values =
        [header::ACCEPT, header::CONTENT_TYPE].map(|name| headers.get(name)?.to_str().ok());
    values
        .into_iter()
        .flatten()
        .any(|value| value.contains("application/vnd.schemaregistry"))
}

/// Like `serve`, but without the built-in routes.
pub async fn serve_routes(
    socket: TcpListener,
    tls: Option<Arc<ListenerSecurity>>,
    state: HttpState,
    routes: Routes,
    mut shutdown: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let (router, rules) = routes.into_parts();
    let guard = middleware::from_fn_with_state(Arc::new((state.clone(), rules)), http_gate::guard);
    let sessions = middleware::from_fn_with_state(Arc::clone(&state.access), attach_session);
    let hooks = state.access.hooks.clone();
    let supervisor = state.readiness.supervisor().clone();
    let proxied = middleware::map_request_with_state(
        Arc::clone(&state.access),
        crate::external_url::normalize,
    );
    let pages = router
        .layer(middleware::from_fn_with_state(
            Arc::new(HeldBodies::new(budget())),
            http_responses::charge,
        ))
        .layer(middleware::from_fn_with_state(
            budget().clone(),
            http_bodies::charge,
        ))
        .layer(guard)
        .layer(sessions)
        .layer(middleware::from_fn_with_state(
            hooks.clone(),
            http_audit::record,
        ))
        .with_state::<()>(state);
    // A router's own layers run after routing, which is too late to change the path.
    let pages = Router::new()
        .fallback_service(pages)
        .layer(proxied)
        .into_make_service_with_connect_info::<Peer>();
    let stopping = async move {
        // A dropped sender also means shutdown.
        let _ = shutdown.wait_for(|stopping| *stopping).await;
    };
    match tls {
        None => {
            axum::serve(Limited::new(socket, SocketAddr::ip), pages)
                .with_graceful_shutdown(stopping)
                .await
        }
        Some(tls) => {
            let socket = HttpsListener::new(socket, tls, hooks, &supervisor)?;
            axum::serve(Limited::new(socket, |peer| peer.from.ip()), pages)
                .with_graceful_shutdown(stopping)
                .await
        }
    }
}

/// The origin of a request.
#[derive(Debug, Clone)]
pub struct Peer {
    pub from: SocketAddr,
    /// The HTTP listener requires a client certificate, and the client presented none.
    pub(crate) lacks_certificate: bool,
    pub(crate) certificate_user: Option<Principal>,
}

impl Peer {
    pub(crate) fn credentials(&self, headers: &axum::http::HeaderMap) -> Presented {
        Presented::new(headers, self.certificate_user.as_ref())
    }
}

impl Connected<IncomingStream<'_, Limited<TcpListener>>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Limited<TcpListener>>) -> Self {
        Self {
            from: *stream.remote_addr(),
            lacks_certificate: false,
            certificate_user: None,
        }
    }
}

impl Connected<IncomingStream<'_, Limited<HttpsListener>>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Limited<HttpsListener>>) -> Self {
        stream.remote_addr().clone()
    }
}

/// Waits a limited time for a metadata change, and returns its outcome as a response.
pub async fn changed(change: impl Future<Output = Result<(), ApiError>>) -> Response {
    match tokio::time::timeout(CHANGED_WITHIN, change).await {
        Ok(Ok(())) => "changed\n".into_response(),
        Ok(Err(ApiError { error, message })) => {
            // This is not a Kafka request, so Kafka's error code is shown only if there is no message.
            let message = message.unwrap_or_else(|| error.to_string());
            (StatusCode::CONFLICT, format!("{message}\n")).into_response()
        }
        Err(_) => {
            let text = "the ensemble leader did not respond; the change may or may not be applied once a leader is available\n";
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
    }
}
