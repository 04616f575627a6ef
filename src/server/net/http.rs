//! The HTTP endpoint: metrics, health checks and log levels, for monitoring systems and operators. Kafka clients do not use it.
//!
//! * `GET /` lists the routes.
//! * `GET /metrics`, `/health/live`, `/health/ready`, `/health/reads`, `/health/in-sync`, `/ensemble`, `/balance`, `/loggers`
//! * `PUT /loggers/<logger>?level=debug`, `DELETE /loggers/<logger>`
//! * `PUT /balance?paused=true`, `PUT /balance/draining/<node>[?check=true]`, `DELETE /balance/draining/<node>`
//!
//! `http_access` authorizes changes, and `http_caller` decides which topics and groups a response may name. Damaged logs are in
//! `http_logs`, and services add their own routes (`http_routes`).

mod balance;
mod health;
mod loggers;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::serve::IncomingStream;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::failed_login;
use super::{http_audit, http_bodies, http_logs, http_metrics};
use crate::http_access::{Access, Refused, Visitor};
use crate::http_caller::Caller;
use crate::http_credentials::Presented;
use crate::http_limit::Limited;
use crate::http_responses::{self, HeldBodies};
use crate::http_routes::{Authorization, Routes, Rules};
use crate::https::HttpsListener;
use crate::listener_security::ListenerSecurity;
use crate::single_sign_on::attach_session;
use dohle_base::logging::LogLevels;
use dohle_base::memory::budget;
use dohle_base::metrics::Metrics;
use dohle_controller::command::ApiError;
use dohle_metadata_driver::zab_peer::MetadataHandle;
use dohle_node::Node;
use dohle_node::monitoring::readiness::Readiness;
use dohle_security::http_login::Shown;
use dohle_security::{Operation, Principal};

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
    let built_in = Router::new()
        .route("/", get(index))
        .route("/metrics", http_metrics::route())
        .merge(health::routes())
        .merge(balance::routes())
        .merge(loggers::routes())
        .merge(http_logs::routes());
    let routes = Routes::filtered(built_in)
        .authorize("/loggers", Authorization::Cluster(Operation::AlterConfigs))
        .merge(Routes::new(balance::drain_routes()))
        .merge(routes);
    serve_routes(socket, tls, state, routes, shutdown).await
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
    let (router, rules) = routes.into_parts(&state);
    let guard = middleware::from_fn_with_state((state.clone(), Arc::new(rules)), check_access);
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
    pub fn credentials(&self, headers: &axum::http::HeaderMap) -> Presented {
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

/// Checks the client certificate of every request, and authorizes changes by the rule for their path.
async fn check_access(
    State((state, rules)): State<(HttpState, Arc<Rules>)>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let shown = peer.credentials(request.headers());
    let guesses = shown.has_secret();
    if peer.lacks_certificate && !state.access.is_token(&shown.header) {
        http_audit::note_login(
            crate::login_audit::CERTIFICATE,
            Err(Refused::NeedsCertificate.why()),
        );
        return state
            .access
            .refuse(Refused::NeedsCertificate, guesses)
            .await;
    }
    let authorization = rules.for_path(request.uri().path());
    if request.method().is_safe() || authorization == Authorization::Handler {
        return next.run(request).await;
    }
    let from = peer.from;
    let image = state.ensemble.get().map(MetadataHandle::image);
    // A browser also presents its certificate in requests that another site triggers.
    if (state.access.is_open() || shown.certificate_user.is_some())
        && super::same_site::is_cross_site(
            request.headers(),
            image.as_deref(),
            &state.access.external_urls,
        )
    {
        let message = "cross-site request rejected\n";
        return (StatusCode::FORBIDDEN, message).into_response();
    }
    let user = match &shown.header {
        Shown::Basic { user, .. } => Some(failed_login::shown(user)),
        Shown::Nothing | Shown::Bearer(_) => shown
            .certificate_user
            .as_ref()
            .map(|user| failed_login::shown(user.name())),
    };
    let access = &state.access;
    let checked = match authorization {
        Authorization::Cluster(operation) => access.authorize(shown, from.ip(), operation).await,
        Authorization::ClusterData => access.check_data(shown, from.ip()).await,
        Authorization::Handler => Ok(Visitor::Unrestricted),
    };
    match checked {
        Ok(visitor) => {
            let caller = Caller::new(visitor, from.ip(), Arc::clone(access));
            request.extensions_mut().insert(caller);
            let change = request.uri().clone();
            let response = next.run(request).await;
            // A malformed request changes nothing.
            if !response.status().is_client_error() {
                dohle_base::info!(client = %from, user, %change, "HTTP admin request");
            }
            response
        }
        Err(refused) => {
            if let Some(unlogged) = state
                .access
                .refusals
                .admit(&from.ip().to_string(), Instant::now())
            {
                let (path, reason) = (request.uri().path(), refused.why());
                dohle_base::warn!(client = %from, user, path, reason, unlogged, "HTTP admin request denied");
            }
            state.access.refuse(refused, guesses).await
        }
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
