//! The caller of an HTTP request, and the topics and groups that the ACLs let it see.
//!
//! Wherever the console would ask for a login, a caller without valid credentials may see no names at all.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::http::{HttpState, Peer};
use crate::http_access::{Access, Refused, Visitor};
use crate::http_audit;
use crate::http_credentials::Presented;
use dohle_security::authorizer::{CLUSTER, Requester};
use dohle_security::http_login::Shown;
use dohle_security::{Operation, ResourceType};

/// Replaces the name of a topic or group. No topic can have this name.
pub const HIDDEN_NAME: &str = "(hidden)";
/// Replaces a message that may name any topic or group.
pub const HIDDEN_DETAILS: &str =
    "details are hidden: they require a login with Describe on all topics and groups";
/// The request header by which a client declares that it reads status routes with credentials. Release 0.1's commands do not.
pub const AUTHENTICATED_READS_HEADER: &str = "dohle-authenticated-reads";

/// As an extractor, this type rejects invalid credentials only in a request with `AUTHENTICATED_READS_HEADER`, so probes work with
/// any `Authorization` header.
#[derive(Clone)]
pub struct Caller {
    /// `None` if credentials are required, but missing or invalid.
    visitor: Option<Visitor>,
    host: IpAddr,
    access: Arc<Access>,
}

#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Denied {
    Unauthenticated(Refused),
    /// Holds the missing permission, as in "describe the cluster".
    Unauthorized(&'static str),
}

impl IntoResponse for Denied {
    fn into_response(self) -> Response {
        match self {
            Self::Unauthenticated(refused) => refused.response(),
            Self::Unauthorized(action) => {
                let message = format!("this user is not authorized to {action}\n");
                (StatusCode::FORBIDDEN, message).into_response()
            }
        }
    }
}

/// The credentials of a request, and its source address.
pub(crate) struct Credentials<'a> {
    pub(crate) shown: Presented,
    pub(crate) from: SocketAddr,
    path: &'a str,
}

impl<'a> Credentials<'a> {
    pub(crate) fn of(parts: &'a Parts) -> Result<Self, Denied> {
        let peer = parts.extensions.get::<ConnectInfo<Peer>>();
        let peer = peer.ok_or(Denied::Unauthenticated(Refused::NeedsToken))?;
        Ok(Self {
            shown: peer.credentials(&parts.headers),
            from: peer.from,
            path: parts.uri.path(),
        })
    }

    /// Logs and delays a failed login. A request without credentials is not a login attempt.
    pub(crate) async fn finish_login(
        &self,
        access: &Arc<Access>,
        outcome: Result<Visitor, Refused>,
    ) -> Result<Caller, Denied> {
        let refused = match outcome {
            Ok(visitor) => return Ok(Caller::new(visitor, self.from.ip(), Arc::clone(access))),
            Err(refused) => refused,
        };
        if self.shown.has_secret() {
            let client = self.from.ip().to_string();
            if let Some(unlogged) = access.refusals.admit(&client, Instant::now()) {
                let (path, reason) = (self.path, refused.why());
                dohle_base::warn!(client = %self.from, path, reason, unlogged, "HTTP login failed");
            }
            access.delay(refused).await;
        }
        Err(Denied::Unauthenticated(refused))
    }
}

impl Caller {
    pub fn new(visitor: Visitor, host: IpAddr, access: Arc<Access>) -> Self {
        http_audit::note_visitor(&visitor);
        Self {
            visitor: Some(visitor),
            host,
            access,
        }
    }

    /// Requires credentials wherever the console does.
    pub async fn log_in(parts: &Parts, access: &Arc<Access>) -> Result<Self, Denied> {
        let credentials = Credentials::of(parts)?;
        let (shown, host) = (credentials.shown.clone(), credentials.from.ip());
        let outcome = access.visitor(shown, host).await;
        credentials.finish_login(access, outcome).await
    }

    /// Like `log_in`, but also requires credentials if `http.token` is set.
    pub async fn log_in_to_write(parts: &Parts, access: &Arc<Access>) -> Result<Self, Denied> {
        let credentials = Credentials::of(parts)?;
        let (shown, host) = (credentials.shown.clone(), credentials.from.ip());
        let outcome = access.writer(shown, host).await;
        credentials.finish_login(access, outcome).await
    }

    pub fn host(&self) -> IpAddr {
        self.host
    }

    /// A request that makes a change already has a caller, from `http::check_access`.
    async fn of(parts: &Parts, access: &Arc<Access>) -> Result<Self, Denied> {
        match parts.extensions.get::<Self>() {
            Some(caller) => Ok(caller.clone()),
            None => Self::log_in(parts, access).await,
        }
    }

    pub fn visitor(&self) -> Option<&Visitor> {
        self.visitor.as_ref()
    }

    fn check(&self, by_acls: impl FnOnce(Requester<'_>) -> bool) -> bool {
        match &self.visitor {
            None => false,
            Some(Visitor::Unrestricted | Visitor::Owner) => true,
            Some(Visitor::User(principal)) => by_acls(Requester {
                principal,
                host: self.host,
            }),
        }
    }

    pub fn may(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        let is_allowed = !self.access.hooks.forbids(operation, kind, name)
            && self.check(|user| self.access.allows(user, operation, kind, name));
        if !is_allowed {
            http_audit::note_refusal(operation, kind.name(), name);
        }
        is_allowed
    }

    pub fn may_describe_topic(&self, topic: &str) -> bool {
        self.may(Operation::Describe, ResourceType::Topic, topic)
    }

    pub fn may_describe_group(&self, group: &str) -> bool {
        self.may(Operation::Describe, ResourceType::Group, group)
    }

    /// Whether the caller may see text that can name any topic or group. The cost grows with the number of ACLs.
    pub fn may_describe_all(&self) -> bool {
        self.check(|user| self.access.allows_describing_all(user))
    }

    /// Whether names would be hidden from this caller's host if it sent no credentials.
    pub async fn needs_credentials_for_names(&self) -> bool {
        let visitor = self.access.visitor(Shown::Nothing.into(), self.host).await;
        let anonymous = Self {
            visitor: visitor.ok(),
            ..self.clone()
        };
        !anonymous.may_describe_all()
    }

    pub fn require_describe(&self, topics: &[String], groups: &[String]) -> Result<(), Denied> {
        let is_allowed = topics.iter().all(|topic| self.may_describe_topic(topic))
            && groups.iter().all(|group| self.may_describe_group(group));
        let denied = Denied::Unauthorized("describe the topics and groups in the request");
        is_allowed.then_some(()).ok_or(denied)
    }

    pub(crate) fn require_describe_cluster(&self) -> Result<(), Denied> {
        let is_allowed = self.may(Operation::Describe, ResourceType::Cluster, CLUSTER);
        let denied = Denied::Unauthorized("describe the cluster");
        is_allowed.then_some(()).ok_or(denied)
    }
}

impl FromRequestParts<HttpState> for Caller {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Denied> {
        let host = Credentials::of(parts)?.from.ip();
        let expects_login = parts.headers.contains_key(AUTHENTICATED_READS_HEADER)
            && parts.headers.contains_key(header::AUTHORIZATION);
        match Self::of(parts, &state.access).await {
            Ok(caller) => Ok(caller),
            // A node that is starting cannot tell whether credentials are valid.
            Err(Denied::Unauthenticated(refused))
                if expects_login && refused != Refused::TooSoon =>
            {
                Err(Denied::Unauthenticated(refused))
            }
            Err(_) => Ok(Self {
                visitor: None,
                host,
                access: Arc::clone(&state.access),
            }),
        }
    }
}

/// An extractor that admits only callers who may describe every topic and group.
#[non_exhaustive]
pub struct DescribesAll;

impl FromRequestParts<HttpState> for DescribesAll {
    type Rejection = Denied;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Denied> {
        match Caller::of(parts, &state.access).await?.may_describe_all() {
            true => Ok(Self),
            false => Err(Denied::Unauthorized("describe all topics and groups")),
        }
    }
}
