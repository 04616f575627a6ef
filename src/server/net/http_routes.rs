//! A set of HTTP routes, together with the rules that authorize requests to them.
//!
//! The defaults are restrictive. A route added with `Routes::new` cannot reveal a topic or group through a GET request or an error, and a change
//! needs `Alter` on the cluster. `Routes::filtered` and `Routes::authorize` relax these rules.

use axum::Router;
use axum::extract::{FromRequestParts as _, Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};

use crate::http::HttpState;
use crate::http_caller::{Caller, DescribesAll, HIDDEN_DETAILS};
use dohle_security::Operation;

const MAX_LOGGED_ERROR_BYTES: usize = 64 * 1024;

/// The permission that a request needs, unless its method is safe, such as GET.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authorization {
    /// This operation on the cluster resource.
    Cluster(Operation),
    /// `Alter` on the cluster resource, and permission to open the console. For changes that expose, import or delete records.
    ClusterData,
    /// No permission is checked in advance. The handler must authorize the request and reject cross-site requests.
    Handler,
}

/// Routes for the HTTP port. A change needs `Alter` on the cluster resource, unless a rule covers its path.
#[derive(Default)]
#[must_use]
pub struct Routes {
    restricted: Router<HttpState>,
    filtered: Router<HttpState>,
    rules: Rules,
}

impl Routes {
    /// Only a caller who may describe every topic and group can read these routes, or see why a change through them failed.
    pub fn new(router: Router<HttpState>) -> Self {
        Self {
            restricted: router,
            ..Self::default()
        }
    }

    /// Anyone can send a GET request to these routes. Each handler must name only the topics and groups that its `Caller` may describe.
    pub fn filtered(router: Router<HttpState>) -> Self {
        Self {
            filtered: router,
            ..Self::default()
        }
    }

    /// Adds a rule for `path` and the paths below it. With a trailing slash, the rule covers only the paths below.
    pub fn authorize(mut self, path: &'static str, authorization: Authorization) -> Self {
        self.rules.0.push((path, authorization));
        self
    }

    pub fn merge(mut self, other: Self) -> Self {
        self.restricted = self.restricted.merge(other.restricted);
        self.filtered = self.filtered.merge(other.filtered);
        self.rules.0.extend(other.rules.0);
        self
    }

    pub(crate) fn into_parts(self, state: &HttpState) -> (Router<HttpState>, Rules) {
        let mut restricted = self.restricted;
        if restricted.has_routes() {
            let layer = middleware::from_fn_with_state(state.clone(), restrict);
            restricted = restricted.route_layer(layer);
        }
        (self.filtered.merge(restricted), self.rules)
    }
}

/// Enforces the rule of `Routes::new`.
async fn restrict(State(state): State<HttpState>, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    if parts.method.is_safe() {
        return match DescribesAll::from_request_parts(&mut parts, &state).await {
            Ok(_) => next.run(Request::from_parts(parts, body)).await,
            Err(denied) => denied.into_response(),
        };
    }
    let caller = Caller::from_request_parts(&mut parts, &state).await;
    let uri = parts.uri.clone();
    let response = next.run(Request::from_parts(parts, body)).await;
    let status = response.status();
    if !reports_cluster_state(status) || caller.is_ok_and(|caller| caller.may_describe_all()) {
        return response;
    }
    let body = axum::body::to_bytes(response.into_body(), MAX_LOGGED_ERROR_BYTES).await;
    let body = body.unwrap_or_default();
    let body = String::from_utf8_lossy(&body);
    let (path, reason) = (uri.path(), body.trim());
    dohle_base::info!(path, reason, "HTTP admin request failed");
    let message =
        format!("the request failed, and the broker has logged the cause; {HIDDEN_DETAILS}\n");
    (status, message).into_response()
}

/// Whether an error response may reveal cluster state. The exempt statuses concern only the request itself, its credentials, or the node's
/// availability.
fn reports_cluster_state(status: StatusCode) -> bool {
    status.as_u16() >= 400 && !matches!(status.as_u16(), 400 | 401 | 403 | 405 | 503)
}

#[derive(Default)]
pub(crate) struct Rules(Vec<(&'static str, Authorization)>);

impl Rules {
    /// The rule with the longest matching path applies.
    pub(crate) fn for_path(&self, path: &str) -> Authorization {
        let covers = |prefix: &str| {
            let rest = path.strip_prefix(prefix);
            rest.is_some_and(|rest| {
                prefix.ends_with('/') || rest.is_empty() || rest.starts_with('/')
            })
        };
        let rules = self.0.iter().filter(|(prefix, _)| covers(prefix));
        let longest = rules.max_by_key(|(prefix, _)| prefix.len());
        longest.map_or(Authorization::Cluster(Operation::Alter), |(_, rule)| *rule)
    }
}

#[cfg(test)]
mod tests {
    use super::Authorization::{Cluster, ClusterData, Handler};
    use super::*;

    #[test]
    fn a_rule_covers_whole_path_segments() {
        let inner = Routes::default().authorize("/b/c", ClusterData);
        let outer = Routes::default().authorize("/a", ClusterData);
        let routes = inner.merge(outer.authorize("/b/", Handler));
        for (path, expected) in [
            ("/a", ClusterData),
            ("/a/x", ClusterData),
            ("/ax", Cluster(Operation::Alter)),
            ("/b", Cluster(Operation::Alter)),
            ("/b/x", Handler),
            ("/b/c/x", ClusterData),
        ] {
            assert_eq!(routes.rules.for_path(path), expected, "{path}");
        }
    }
}
