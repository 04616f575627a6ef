//! The HTTP endpoint: metrics, health checks and log levels, for monitoring systems and operators. Kafka clients do not use it.
//!
//! * `GET /` lists the routes.
//! * `GET /metrics`, `/health/live`, `/health/ready`, `/health/reads`, `/health/in-sync`, `/ensemble`, `/balance`, `/loggers`
//! * `PUT /loggers/<logger>?level=debug`, `DELETE /loggers/<logger>`
//! * `PUT /balance?paused=true`, `PUT /balance/draining/<node>[?check=true]`, `DELETE /balance/draining/<node>`
//!
//! `http_access` authorizes changes, and `http_caller` decides which topics and groups a response may name. Damaged logs are in
//! `http_logs`, and services add their own routes (`http_routes`).
//!
//! The node is live as soon as it listens. It is ready (200, otherwise 503) while it can serve all client requests.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, FromRequestParts as _, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, put};
use axum::serve::IncomingStream;
use axum::{Json, Router};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::failed_login;
use super::{http_audit, http_bodies, http_logs, http_metrics};
use crate::http_access::{Access, Refused, Visitor};
use crate::http_caller::{Caller, HIDDEN_DETAILS};
use crate::http_credentials::Presented;
use crate::http_limit::Limited;
use crate::http_routes::{Authorization, Routes, Rules};
use crate::https::HttpsListener;
use crate::listener_security::ListenerSecurity;
use crate::single_sign_on::attach_session;
use dohle_base::error::ErrorCode;
use dohle_base::logging::LogLevels;
use dohle_base::memory::budget;
use dohle_base::metrics::Metrics;
use dohle_base::types::NodeId;
use dohle_controller::balance::drain_blockers;
use dohle_controller::command::ApiError;
use dohle_runtime::Node;
use dohle_runtime::clients::audit_trail::change_log_level;
use dohle_runtime::ensemble::balancer;
use dohle_runtime::ensemble::zab_peer::{MetadataHandle, balance_status, view};
use dohle_runtime::monitoring::readiness::Readiness;
use dohle_runtime::storage::repairs::status::repairable_replicas;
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
        .route("/metrics", get(http_metrics::scrape))
        .route("/health/live", get(|| async { "live\n" }))
        .route("/health/ready", get(ready))
        .route("/health/reads", get(reads))
        .route("/health/in-sync", get(in_sync))
        .route("/ensemble", get(ensemble))
        .route("/balance", get(balance).put(pause_balance))
        .route("/balance/now", put(request_rebalance))
        .route("/loggers", get(loggers))
        .route("/loggers/{logger}", put(set_level).delete(unset_level))
        .merge(http_logs::routes());
    let draining = Router::new().route("/balance/draining/{node}", put(drain).delete(undrain));
    let routes = Routes::filtered(built_in)
        .authorize("/loggers", Authorization::Cluster(Operation::AlterConfigs))
        .merge(Routes::new(draining))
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
    let proxied = middleware::map_request_with_state(
        Arc::clone(&state.access),
        crate::external_url::normalize,
    );
    let pages = router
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
            axum::serve(Limited::new(socket), pages)
                .with_graceful_shutdown(stopping)
                .await
        }
        Some(tls) => {
            let socket = HttpsListener::new(socket, tls, hooks)?;
            axum::serve(Limited::new(socket), pages)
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
    if let (Some("identity"), Some(shown)) = (parts.uri.query(), shown.as_object_mut()) {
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
    let counts = move || {
        (
            image.partitions_behind(me),
            node.map_or(0, |node| repairable_replicas(&node.replicas)),
        )
    };
    match tokio::task::spawn_blocking(counts).await {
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

async fn balance(State(state): State<HttpState>, caller: Caller) -> Response {
    let Some(metadata) = state.ensemble.get().cloned() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let status =
        move || balancer::Status::of(&metadata, state.node.get().map(Arc::as_ref), state.spreads);
    match tokio::task::spawn_blocking(status).await {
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
            let checked = tokio::task::spawn_blocking(check).await;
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;
    use crate::http_access::Users;
    use dohle_audit_events::{Event, Queue};
    use dohle_runtime::hooks::{EventHook, Hooks};
    use dohle_runtime::monitoring::readiness::Phase;
    use dohle_runtime::wall_clock;
    use dohle_security::authorizer::Requester;
    use dohle_security::http_login::basic;

    struct Served {
        address: SocketAddr,
        state: HttpState,
        shutdown: watch::Sender<bool>,
        task: tokio::task::JoinHandle<std::io::Result<()>>,
    }

    async fn start() -> Served {
        start_with(&[]).await
    }

    async fn start_with(set: &[&str]) -> Served {
        start_with_routes(set, Routes::default()).await
    }

    async fn start_with_routes(set: &[&str], routes: Routes) -> Served {
        start_with_hooks(set, routes, Hooks::default()).await
    }

    async fn start_with_hooks(set: &[&str], routes: Routes, hooks: Hooks) -> Served {
        let set: Vec<String> = set.iter().map(|option| (*option).to_owned()).collect();
        let config = dohle_base::config::load(None, &set).unwrap();
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut access = Access::new(&config);
        access.hooks = Arc::new(hooks);
        let state = HttpState {
            metrics: Arc::new(Metrics::new([(3, "Metadata")]).unwrap()),
            readiness: Arc::default(),
            log_levels: Arc::new(LogLevels::detached("info").unwrap()),
            ensemble: Arc::default(),
            spreads: true,
            access: Arc::new(access),
            node: Arc::default(),
        };
        let (shutdown, stopping) = watch::channel(false);
        Served {
            address: socket.local_addr().unwrap(),
            state: state.clone(),
            shutdown,
            task: tokio::spawn(serve(socket, None, state, routes, stopping)),
        }
    }

    impl Served {
        /// Returns the status, the headers and the body.
        async fn call(&self, method: &str, path: &str) -> (u16, String, String) {
            self.call_with(method, path, "").await
        }

        /// Like `call`, with additional request headers.
        async fn call_with(&self, method: &str, path: &str, more: &str) -> (u16, String, String) {
            let mut stream = TcpStream::connect(self.address).await.unwrap();
            let request =
                format!("{method} {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{more}\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            let (head, body) = answer.split_once("\r\n\r\n").unwrap();
            let status = head.split(' ').nth(1).unwrap().parse().unwrap();
            (status, head.to_owned(), body.to_owned())
        }

        async fn status(&self, method: &str, path: &str) -> u16 {
            self.call(method, path).await.0
        }
    }

    #[tokio::test]
    async fn a_node_is_ready_only_while_it_serves_and_live_all_along() {
        let served = start().await;
        for (phase, status, word) in [
            (Phase::Starting, 503, "\"starting\""),
            (Phase::Ready, 200, "\"ready\""),
            (Phase::ShuttingDown, 503, "\"shutting down\""),
        ] {
            served.state.readiness.enter(phase);
            let (code, head, body) = served.call("GET", "/health/ready").await;
            assert_eq!(code, status, "{body}");
            assert!(head.contains("content-type: application/json") && body.contains(word));
            assert_eq!(served.status("GET", "/health/reads").await, status);
            assert_eq!(served.status("GET", "/health/live").await, 200);
        }
        served.shutdown.send(true).unwrap();
        served.task.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn changes_require_the_token() {
        let delay = "connection.failed.authentication.delay.ms=300";
        let served = start_with(&["http.token=hush", delay]).await;
        let path = "/loggers/dohle?level=debug";
        for method in ["GET", "HEAD"] {
            assert_eq!(served.status(method, "/loggers").await, 200);
        }
        assert_eq!(served.status("PUT", path).await, 401);
        for (token, status) in [("hus", 401), ("hush", 200)] {
            let line = format!("Authorization: bearer {token}\r\n");
            let started = Instant::now();
            assert_eq!(served.call_with("PUT", path, &line).await.0, status);
            let is_late = started.elapsed() >= Duration::from_millis(300);
            assert!(is_late || status == 200, "who guesses gets on slowly");
        }
    }

    #[tokio::test]
    async fn the_log_has_changes_and_no_other_requests() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let lines = Arc::new(log.reopen().unwrap());
        let subscriber = tracing_subscriber::fmt().with_writer(lines).finish();
        let _logs = tracing::subscriber::set_default(subscriber);
        let served = start().await;
        for (method, path, status, is_change) in [
            ("POST", "/loggers/dohle?level=debug", 405, false),
            ("PUT", "/loggers/dohle?level=loud", 400, false),
            ("PUT", "/loggers/dohle?level=debug", 200, true),
        ] {
            assert_eq!(served.status(method, path).await, status);
            let text = std::fs::read_to_string(log.path()).unwrap();
            assert_eq!(text.contains("HTTP admin request"), is_change, "{text}");
        }
    }

    #[tokio::test]
    async fn metrics_are_shown_as_prometheus_reads_them() {
        let served = start().await;
        let (code, head, body) = served.call("GET", "/metrics").await;
        assert_eq!(code, 200);
        assert!(
            head.contains("content-type: text/plain; version=0.0.4"),
            "{head}"
        );
        assert!(
            body.contains("\ndohle_requests_total{api=\"Metadata\"} 0\n"),
            "{body}"
        );
        assert_eq!(served.status("POST", "/metrics").await, 405);
        assert_eq!(served.status("GET", "/nothing").await, 404);
    }

    /// Every user may alter the cluster, but only `admin` may describe all topics and groups.
    struct Operators;

    impl Users for Operators {
        fn know(&self, _: &str, _: &str) -> bool {
            true
        }
        fn are_asked(&self) -> bool {
            true
        }
        fn allow(&self, _: &Principal, _: std::net::IpAddr, _: Operation) -> bool {
            true
        }
        fn allow_describing_all(&self, user: Requester<'_>) -> bool {
            user.principal.name() == "admin"
        }
    }

    #[tokio::test]
    async fn a_new_route_reveals_no_names_by_default() {
        let conflict = || async { (StatusCode::CONFLICT, "secret") };
        let route = get(|| async { "secret" }).put(conflict);
        let routes = Routes::new(Router::new().route("/new", route));
        let served = start_with_routes(&["listeners=SASL_PLAINTEXT://h:1"], routes).await;
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(dohle_log::ZAB_DIR)).unwrap();
        let access = &served.state.access;
        access.begin(dir.path(), Arc::new(Operators)).unwrap();
        for (method, user, status, is_named) in [
            ("GET", None, 401, false),
            ("GET", Some("bob"), 403, false),
            ("GET", Some("admin"), 200, true),
            ("PUT", None, 401, false),
            ("PUT", Some("bob"), 409, false),
            ("PUT", Some("admin"), 409, true),
        ] {
            let login = user.map(|user| format!("Authorization: {}\r\n", basic(user, "p")));
            let login = login.unwrap_or_default();
            let (code, _, body) = served.call_with(method, "/new", &login).await;
            let outcome = (code, body.contains("secret"));
            assert_eq!(outcome, (status, is_named), "{method} {user:?}");
        }
    }

    struct EventLines(parking_lot::Mutex<Queue>);

    impl Default for EventLines {
        fn default() -> Self {
            Self(Queue::new(1, 60_000, wall_clock()).into())
        }
    }

    impl EventHook for EventLines {
        fn on_event(&self, event: &Event) {
            self.0.lock().record(event, wall_clock());
        }
    }

    #[tokio::test]
    async fn a_new_route_is_audited_unless_it_declares_that_it_changes_nothing() {
        let dry_run = || async { http_audit::declare_no_change() };
        let route = get(|| async {}).put(|| async {}).post(dry_run);
        let routes = Routes::new(Router::new().route("/new", route));
        let (events, mut hooks) = (Arc::new(EventLines::default()), Hooks::default());
        hooks.on_event(events.clone());
        let served = start_with_hooks(&[], routes, hooks).await;
        for method in ["PUT", "POST"] {
            assert_eq!(served.status(method, "/new").await, 200);
        }
        let lines = events.0.lock().peek(usize::MAX);
        let change = r#""action":"PUT","resource":{"type":"PATH","name":"/new"}"#;
        assert!(lines.len() == 1 && lines[0].contains(change), "{lines:?}");
    }

    #[tokio::test]
    async fn the_token_opens_protected_metrics_even_before_the_node_has_joined() {
        let served = start_with(&["http.metrics.login.required=true", "http.token=hush"]).await;
        let token = "Authorization: Bearer hush\r\n";
        assert_eq!(served.call_with("GET", "/metrics", token).await.0, 200);
        assert_eq!(served.status("GET", "/metrics").await, 503);
    }

    #[tokio::test]
    async fn the_first_page_leads_to_the_others() {
        let served = start().await;
        let (code, head, body) = served.call("GET", "/").await;
        assert!(
            code == 200 && head.contains("content-type: text/html"),
            "{head}"
        );
        let links: Vec<&str> = body.split("<a href=\"").skip(1).collect();
        assert_eq!(links.len(), 12);
        for link in links {
            let path = format!("/{}", link.split('"').next().unwrap());
            let is_of_a_service = ["/console", "/links", "/subjects"].contains(&path.as_str());
            let is_missing = served.status("GET", &path).await == 404;
            assert_eq!(is_missing, is_of_a_service, "{path}");
        }
    }

    #[tokio::test]
    async fn levels_are_changed_while_running() {
        let served = start().await;
        let net = || served.state.log_levels.loggers()["dohle::net"];
        assert_eq!(
            served
                .status("PUT", "/loggers/dohle::net?level=debug")
                .await,
            200
        );
        assert_eq!(net(), "DEBUG");
        let (_, _, listed) = served.call("GET", "/loggers").await;
        assert!(listed.contains("dohle::net DEBUG\n") && listed.contains("root INFO\n"));
        for (method, path, status) in [
            ("PUT", "/loggers/dohle::net?level=loud", 400),
            ("PUT", "/loggers/dohle::net", 400),
            ("PUT", "/loggers/kafka?level=debug", 404),
            ("DELETE", "/loggers/kafka", 404),
        ] {
            assert_eq!(served.status(method, path).await, status, "{method} {path}");
        }
        assert_eq!(net(), "DEBUG");
        assert_eq!(served.status("DELETE", "/loggers/dohle::net").await, 200);
        assert_eq!(net(), "INFO");
    }
}
