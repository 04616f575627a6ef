//! The gate that every HTTP request passes. It finds the class of the route, rejects cross-site changes, identifies the caller once,
//! applies `rules`, and checks the query (`http_parameters`). The handler then receives the `Caller`.
//!
//! A method or path that `Routes` has not declared never reaches a handler.

pub(crate) mod rules;

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use crate::external_url::External;
use crate::http::{HttpState, Peer};
use crate::http_access::{Refused, Visitor};
use crate::http_caller::{Caller, Denied, HIDDEN_DETAILS};
use crate::http_credentials::Presented;
use crate::http_routes::{Rule, RuleTable};
use crate::login_audit::CERTIFICATE;
use crate::{http_audit, same_site};
use dohle_security::http_login::Shown;
use rules::Source;
pub use rules::{Audience, CONSOLE_READ, CONSOLE_WRITE, Class};

const NO_ROUTE: &str = "this path does not exist; the console is at /console\n";
const MAX_LOGGED_ERROR_BYTES: usize = 64 * 1024;

pub(crate) async fn guard(
    State(shared): State<Arc<(HttpState, RuleTable)>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let (state, table) = &*shared;
    let (mut parts, body) = request.into_parts();
    let (access, shown) = (&state.access, peer.credentials(&parts.headers));
    if peer.lacks_certificate && access.token_kind(&shown.header).is_none() {
        http_audit::note_login(CERTIFICATE, Err(Refused::NeedsCertificate.why()));
        if shown.has_secret() {
            access.delay(Refused::NeedsCertificate).await;
        }
        return Refused::NeedsCertificate.response();
    }
    let rule = match table.find(&parts) {
        Ok(rule) => rule,
        Err(methods) if methods.is_empty() => {
            return (StatusCode::NOT_FOUND, NO_ROUTE).into_response();
        }
        Err(methods) => {
            return (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, methods)]).into_response();
        }
    };
    if !rule.class.is_change() {
        http_audit::declare_no_change();
    }
    let caller = match check(state, &peer, &parts, &rule).await {
        Ok(caller) => caller,
        Err(denied) => return rule.reject(denied, parts).await,
    };
    if let Err(error) = rule.check_input(&parts, &body) {
        return error.response(rule.class);
    }
    let Some(caller) = caller else {
        return next.run(Request::from_parts(parts, body)).await;
    };
    parts.extensions.insert(caller.clone());
    let uri = parts.uri.clone();
    let response = next.run(Request::from_parts(parts, body)).await;
    // A malformed request changes nothing.
    if rule.class.is_administration() && !response.status().is_client_error() {
        dohle_base::info!(client = %peer.from, user = shown.user_name(), change = %uri, "HTTP admin request");
    }
    match rule.is_filtered || !reports_cluster_state(response.status()) || caller.may_describe_all()
    {
        true => response,
        false => hide_error(uri.path(), response).await,
    }
}

/// `None` if the route is open to all, or to `http.metrics.token`.
async fn check(
    state: &HttpState,
    peer: &Peer,
    parts: &Parts,
    rule: &Rule,
) -> Result<Option<Caller>, Denied> {
    // A browser attaches a remembered password or a certificate also to the requests that another site triggers, but never a token.
    if !parts.method.is_safe() && !same_site::is_same_origin(&parts.headers) {
        let shown = peer.credentials(&parts.headers);
        if state.access.token_kind(&shown.header).is_none() {
            // The response shows that the token is wrong, so this must be no faster way to guess it.
            if matches!(shown.header, Shown::Bearer(_)) {
                log_rejection(state, peer, parts, rule.class, (&shown, Denied::CrossSite));
                state.access.delay(Refused::NeedsToken).await;
            }
            return Err(Denied::CrossSite);
        }
    }
    if state.access.policy().is_open_to_all(rule.class) {
        return Ok(None);
    }
    if rule.class == Class::Metrics
        && state
            .access
            .is_metrics_token(&peer.credentials(&parts.headers).header)
    {
        return Ok(None);
    }
    let caller = admit(state, peer, parts, rule.class).await?;
    if !rule.is_filtered && !rule.class.is_change() {
        caller.require_describe_all()?;
    }
    Ok(Some(caller))
}

/// Identifies the caller, and applies the rules of `class`. Logs and delays a rejection.
pub(crate) async fn admit(
    state: &HttpState,
    peer: &Peer,
    parts: &Parts,
    class: Class,
) -> Result<Caller, Denied> {
    admit_with(state, peer, parts, class, &peer.credentials(&parts.headers)).await
}

/// Like `admit`, for credentials that need not be in the headers.
pub(crate) async fn admit_with(
    state: &HttpState,
    peer: &Peer,
    parts: &Parts,
    class: Class,
    shown: &Presented,
) -> Result<Caller, Denied> {
    let (access, source) = (&state.access, source_of(state, peer, parts));
    let mut caller = Caller::identify(access, shown, peer.from.ip(), source).await;
    let admitted = caller.enter(class, shown);
    if let Err(denied) = admitted {
        log_rejection(state, peer, parts, class, (shown, denied));
        if let (Denied::Unauthenticated(refused), true) = (denied, shown.has_secret()) {
            access.delay(refused).await;
        }
    } else if class.is_administration()
        && caller.visitor() == Some(&Visitor::Unrestricted)
        && let Ok(Some(user)) = access.certificate_user(shown)
    {
        // No login is required, but the audit log should name the user.
        http_audit::note_login(CERTIFICATE, Ok(user));
    }
    admitted.map(|()| caller)
}

pub(crate) fn source_of(state: &HttpState, peer: &Peer, parts: &Parts) -> Source {
    let image = state.ensemble.get().map(|metadata| metadata.image());
    let image = image.or_else(|| Some(state.node.get()?.metadata()));
    let urls = &state.access.external_urls;
    Source {
        is_local: peer.from.ip().to_canonical().is_loopback(),
        is_own_host: same_site::is_own_host(&parts.headers, image.as_deref(), urls),
        is_browser: same_site::is_browser(&parts.method, &parts.headers),
        is_external: parts.extensions.get::<External>().is_some(),
    }
}

fn log_rejection(
    state: &HttpState,
    peer: &Peer,
    parts: &Parts,
    class: Class,
    (shown, denied): (&Presented, Denied),
) {
    let is_console = class.audience() == Audience::Console;
    // Other requests without credentials are no login attempts: a client sends its password only after the challenge.
    if !class.is_administration() && !is_console && !shown.has_secret() {
        return;
    }
    let address = peer.from.ip().to_string();
    let Some(unlogged) = state.access.refusals.admit(&address, Instant::now()) else {
        return;
    };
    let (client, path, reason) = (peer.from, parts.uri.path(), denied.why());
    if class.is_administration() {
        dohle_base::warn!(%client, user = shown.user_name(), path, reason, unlogged, "HTTP admin request denied");
    } else if is_console {
        dohle_base::warn!(%client, path, reason, unlogged, "console request rejected");
    } else {
        dohle_base::warn!(%client, path, reason, unlogged, "HTTP login failed");
    }
}

/// Whether an error response may reveal cluster state. The exempt statuses concern only the request itself, its credentials, or the node's
/// availability.
fn reports_cluster_state(status: StatusCode) -> bool {
    status.as_u16() >= 400 && !matches!(status.as_u16(), 400 | 401 | 403 | 405 | 503)
}

async fn hide_error(path: &str, response: Response) -> Response {
    let status = response.status();
    let body = axum::body::to_bytes(response.into_body(), MAX_LOGGED_ERROR_BYTES).await;
    let body = body.unwrap_or_default();
    let body = String::from_utf8_lossy(&body);
    dohle_base::info!(path, reason = body.trim(), "HTTP admin request failed");
    let message =
        format!("the request failed, and the broker has logged the cause; {HIDDEN_DETAILS}\n");
    (status, message).into_response()
}
