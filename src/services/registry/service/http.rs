//! The registry's HTTP handler: it authenticates, applies the limits, and sends each request to the local state or to the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::access::Rights;
use crate::memory::{BodyLease, BodySlots};
use crate::peer::RETRY_TIMEOUT;
use crate::replica::Snapshot;
use crate::{Registry, blocking, memory, owner, starting};
use dohle_audit_events::Via;
use dohle_host::legacy;
use dohle_net::http::{HttpState, is_registry_client};
use dohle_net::http_access::Visitor;
use dohle_net::http_audit;
use dohle_net::http_caller::{Caller, Denied};
use dohle_net::http_routes::{Authorization, Routes};
use dohle_net::same_site::{is_own_name, is_same_origin};
use dohle_node::Node;
use dohle_registry_logic::{
    Change, Environment, Error, Origin, ROOTS, Request, answer, decide, existing_registration,
    route, route_legacy,
};

const MAX_BODY_BYTES: usize = 4 << 20;
/// A submitted schema is in memory as a parsed request, and again while it is forwarded to the leader.
const BODY_COPIES: usize = 2;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

pub(crate) struct Limits {
    requests: BodySlots,
    responses: BodySlots,
    /// Limits the number of threads that parse schemas or scan the registry. Lookups by id need no permit.
    pub(crate) workers: Arc<Semaphore>,
}

impl Default for Limits {
    fn default() -> Self {
        const WORKERS: usize = 4;
        Self {
            requests: BodySlots::default(),
            responses: BodySlots::default(),
            workers: Arc::new(Semaphore::new(WORKERS)),
        }
    }
}

/// The registry is the router's fallback, because `dohle_registry_logic::route` does its routing.
pub(crate) fn shared_routes(registry: &Arc<Registry>) -> Routes {
    let registry = Arc::clone(registry);
    let handler = move |State(http), request| handle_if_registry(registry, http, request);
    let routes = Routes::filtered(Router::new().fallback(handler));
    ROOTS.into_iter().fold(routes, |routes, root| {
        routes.authorize(root, Authorization::Handler)
    })
}

pub(crate) fn dedicated_routes(registry: &Arc<Registry>) -> Routes {
    let registry = Arc::clone(registry);
    let handler = move |State(http), request| handle(registry, http, request);
    Routes::filtered(Router::new().fallback(handler)).authorize("/", Authorization::Handler)
}

async fn handle_if_registry(
    registry: Arc<Registry>,
    http: HttpState,
    request: axum::extract::Request,
) -> Response {
    let is_below = |root: &&str| {
        request
            .uri()
            .path()
            .strip_prefix(*root)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let is_for_registry = ROOTS.iter().any(is_below) || is_registry_client(request.headers());
    match is_for_registry {
        true => handle(registry, http, request).await,
        false => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn handle(
    registry: Arc<Registry>,
    http: HttpState,
    request: axum::extract::Request,
) -> Response {
    http_audit::note_via(Via::Registry);
    let (parts, body) = request.into_parts();
    let media_type = [(header::CONTENT_TYPE, media_type(&parts.headers))];
    let served = serve(&registry, &http, &parts, body).await;
    // The response to a change is never rejected, because the change has already been applied.
    let served = served.and_then(|body| match parts.method.is_safe() {
        true => registry.limits.responses.hold(body),
        false => Ok(body.into()),
    });
    let error = match served {
        Ok(body) if body.is_empty() => return StatusCode::NO_CONTENT.into_response(),
        Ok(body) => return (media_type, body).into_response(),
        Err(error) => error,
    };
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = (status, media_type, error.to_json()).into_response();
    if error.code == Error::UNAUTHENTICATED {
        let challenge =
            header::HeaderValue::from_static("Basic realm=\"dohle\", charset=\"UTF-8\"");
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

fn text(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

fn media_type(headers: &HeaderMap) -> &'static str {
    let accepted = text(headers, header::ACCEPT);
    let wants_plain_json = (accepted.contains("application/json")
        || accepted.contains("text/html"))
        && !accepted.contains(MEDIA_TYPE);
    if wants_plain_json {
        "application/json"
    } else {
        MEDIA_TYPE
    }
}

async fn serve(
    registry: &Arc<Registry>,
    http: &HttpState,
    parts: &Parts,
    body: Body,
) -> Result<String, Error> {
    let node = http.node.get().ok_or_else(starting)?;
    registry.requests.fetch_add(1, Ordering::Relaxed);
    let outcome = dispatch(registry, node, http, parts, body).await;
    if outcome.as_ref().is_err_and(|error| error.status() >= 500) {
        registry.errors.fetch_add(1, Ordering::Relaxed);
    }
    outcome
}

async fn dispatch(
    registry: &Arc<Registry>,
    node: &Arc<Node>,
    http: &HttpState,
    parts: &Parts,
    body: Body,
) -> Result<String, Error> {
    let mut caller = Caller::log_in(parts, &http.access)
        .await
        .map_err(login_error)?;
    let is_anonymous = caller.visitor() == Some(&Visitor::Unrestricted);
    reject_cross_site(node, http, parts, is_anonymous)?;
    let (_lease, body) = match parts.method.is_safe() {
        true => (None, Vec::new()),
        false => read_body(&registry.limits.requests, body).await?,
    };
    let parse = if legacy::is_enabled() {
        route_legacy
    } else {
        route
    };
    let request = parse(
        parts.method.as_str(),
        parts.uri.path(),
        parts.uri.query().unwrap_or_default(),
        &body,
    )?;
    drop(body);
    let is_change = matches!(request, Request::Write(_) | Request::Owner(Some(_)));
    if !is_change {
        // Lookups and compatibility checks use POST, which the audit log would otherwise record as a change.
        http_audit::declare_no_change();
    }
    if is_anonymous && is_change {
        caller = Caller::log_in_to_write(parts, &http.access)
            .await
            .map_err(login_error)?;
    }
    let rights = Rights::new(node, caller);
    rights.authorize(&request)?;
    let is_stable = match &request {
        Request::Constant(body) => return Ok((*body).to_owned()),
        Request::ClusterId => {
            let clusters = json!({ "kafka-cluster": node.metadata().cluster_id(), "schema-registry-cluster": "schema-registry" });
            return Ok(json!({ "scope": { "path": [], "clusters": clusters } }).to_string());
        }
        Request::Owner(wanted) => return owner::serve(registry, node, *wanted).await,
        Request::Read(query) => query.is_stable(),
        Request::Write(change) => matches!(change, Change::Register(_)),
    };
    execute(registry, node, &rights, request, is_stable).await
}

async fn read_body(slots: &BodySlots, body: Body) -> Result<(Option<BodyLease>, Vec<u8>), Error> {
    let (mut lease, mut bytes) = (slots.lease()?, Vec::new());
    let (mut chunks, deadline) = (body.into_data_stream(), Instant::now() + BODY_TIMEOUT);
    let late = |_| {
        Error::new(
            408,
            format!("The request body did not arrive within {BODY_TIMEOUT:?}."),
        )
    };
    let (mut size, mut admission) = (0, Ok(()));
    while let Some(chunk) = timeout_at(deadline, chunks.next()).await.map_err(late)? {
        let chunk = chunk
            .ok()
            .filter(|chunk| size + chunk.len() <= MAX_BODY_BYTES);
        let chunk = chunk.ok_or_else(|| Error::new(Error::BODY_TOO_LARGE, format!("The request body is incomplete, or exceeds the limit of {MAX_BODY_BYTES} bytes.")))?;
        size += chunk.len();
        // Read a rejected body to its end, so that the client receives the error instead of a connection reset.
        admission = admission.and_then(|()| slots.grow(&mut lease, BODY_COPIES * size));
        if admission.is_ok() {
            bytes.extend_from_slice(&chunk);
        }
    }
    admission.map(|()| (Some(lease), bytes))
}

/// Executes a request. `is_stable` means that only a deletion can invalidate a successful response. Such a request may be served from the last known
/// state while the leader is unavailable.
pub(crate) async fn execute(
    registry: &Arc<Registry>,
    node: &Arc<Node>,
    rights: &Rights,
    request: Request,
    is_stable: bool,
) -> Result<String, Error> {
    let current = if is_stable {
        registry.current_if_reachable(node).await
    } else {
        None
    };
    if is_stable
        && current.is_none()
        && let Ok(Local::Served(response)) = serve_locally(
            registry,
            registry.replica.snapshot(),
            rights,
            request.clone(),
        )
        .await
    {
        omit_audit_event();
        return Ok(response);
    }
    let snapshot = match current {
        Some(snapshot) => snapshot,
        None => registry.current(node, RETRY_TIMEOUT).await?,
    };
    let exists = snapshot.topic_id.is_some();
    match serve_locally(registry, snapshot, rights, request).await? {
        Local::Served(response) => {
            omit_audit_event();
            Ok(response)
        }
        Local::Forward(change) => {
            if !exists {
                owner::create_topic(node).await?;
            }
            crate::audit::write(registry, node, &change).await
        }
    }
}

/// A request that is served locally, such as the registration of an existing schema, changes nothing.
fn omit_audit_event() {
    if !legacy::is_enabled() {
        http_audit::declare_no_change();
    }
}

enum Local {
    Served(String),
    Forward(Box<Change>),
}

async fn serve_locally(
    registry: &Arc<Registry>,
    snapshot: Arc<Snapshot>,
    rights: &Rights,
    mut request: Request,
) -> Result<Local, Error> {
    request.resolve_alias(&snapshot.state);
    rights.authorize(&request)?;
    if let Request::Read(query) = &request
        && query.is_cheap()
    {
        return answer(&snapshot.state, &registry.cache, query, &|subject| {
            rights.may_read(subject)
        })
        .map(Local::Served);
    }
    let permit = Arc::clone(&registry.limits.workers).acquire_owned().await;
    memory::require_affordable(request.submitted_bytes(&snapshot.state))?;
    let lease = memory::lease_work(request.working_bytes(&snapshot.state)).await?;
    let (registry, rights) = (Arc::clone(registry), rights.clone());
    blocking(move || {
        let (_held, state, cache) = ((permit, lease), &snapshot.state, &registry.cache);
        let outcome = match request {
            Request::Read(query) => {
                answer(state, cache, &query, &|subject| rights.may_read(subject)).map(Local::Served)
            }
            Request::Write(change) if snapshot.topic_id.is_none() => {
                // The topic does not exist yet. Evaluate the change locally first, because a change that fails or writes no record must not create the topic.
                let decision = decide(
                    state,
                    cache,
                    &change,
                    &Environment {
                        origin: Origin::default(),
                        max_bytes: usize::MAX,
                    },
                )?;
                Ok(if decision.records.is_empty() {
                    Local::Served(decision.response)
                } else {
                    Local::Forward(Box::new(change))
                })
            }
            Request::Write(change) => Ok(existing_registration(state, cache, &change)
                .map_or_else(|| Local::Forward(Box::new(change)), Local::Served)),
            Request::Owner(_) | Request::ClusterId | Request::Constant(_) => Err(Error::new(
                500,
                "Internal error: the request does not concern a subject",
            )),
        };
        registry.charge_cache();
        outcome
    })
    .await
}

fn login_error(denied: Denied) -> Error {
    let cause = match denied {
        Denied::Unauthenticated(refused) => refused.why(),
        _ => "not authorized",
    };
    let code = match denied.into_response().status() {
        StatusCode::UNAUTHORIZED => Error::UNAUTHENTICATED,
        StatusCode::SERVICE_UNAVAILABLE => Error::UNAVAILABLE,
        _ => Error::FORBIDDEN,
    };
    Error::new(
        code,
        format!(
            "Authentication failed: {cause}. Log in as a user of this cluster, or use http.token."
        ),
    )
}

/// Only browsers are checked. Other clients may reach the broker by any name.
fn reject_cross_site(
    node: &Node,
    http: &HttpState,
    parts: &Parts,
    is_anonymous: bool,
) -> Result<(), Error> {
    let headers = &parts.headers;
    let is_browser = headers.contains_key(header::ORIGIN)
        || text(headers, header::USER_AGENT).starts_with("Mozilla/");
    let host = text(headers, header::HOST);
    let is_rebound = is_browser
        && is_anonymous
        && !is_own_name(host, Some(&*node.metadata()))
        && !http.access.external_urls.has_host(host);
    match is_rebound || (!parts.method.is_safe() && !is_same_origin(headers)) {
        true => Err(Error::new(
            Error::FORBIDDEN,
            "Cross-site request rejected. In a browser, use the broker's advertised host name or IP address, or a URL in http.external.url.",
        )),
        false => Ok(()),
    }
}
