//! The caller of an HTTP request, and the topics and groups that the ACLs let it see.
//!
//! Wherever the console would ask for a login, a caller without valid credentials may see no names at all.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::http::{HttpState, Peer};
use crate::http_access::{Access, Refused, Visitor};
use crate::http_credentials::Presented;
use crate::http_gate::rules::{Login, Policy, Source};
use crate::http_gate::{Audience, Class};
use crate::{http_audit, http_gate};
use dohle_security::authorizer::{CLUSTER, Requester};
use dohle_security::{Operation, ResourceType};

/// Replaces the name of a topic or group. No topic can have this name.
pub const HIDDEN_NAME: &str = "(hidden)";
/// Replaces a message that may name any topic or group.
pub const HIDDEN_DETAILS: &str =
    "details are hidden: they require a login with Describe on all topics and groups";
/// The request header by which a client asks a status route to reject invalid credentials, instead of hiding names.
pub const AUTHENTICATED_READS_HEADER: &str = "dohle-authenticated-reads";

/// The class by which a probe decides whether to show names.
const STATUS_WITH_NAMES: Class = Class::Read(Audience::Operators);

/// As an extractor of a probe, this type rejects invalid credentials only in a request with `AUTHENTICATED_READS_HEADER`, so probes work with
/// any `Authorization` header.
#[derive(Clone)]
pub struct Caller {
    /// `None` if credentials are required, but missing or invalid.
    visitor: Option<Visitor>,
    login: Login,
    policy: Policy,
    source: Source,
    host: IpAddr,
    access: Arc<Access>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denied {
    Unauthenticated(Refused),
    /// Holds the missing permission, as in "describe the cluster".
    Unauthorized(&'static str),
    CrossSite,
    UnknownHost,
}

impl From<Refused> for Denied {
    fn from(refused: Refused) -> Self {
        Self::Unauthenticated(refused)
    }
}

impl Denied {
    /// For the log.
    pub fn why(self) -> &'static str {
        match self {
            Self::Unauthenticated(refused) => refused.why(),
            Self::Unauthorized(_) => "not authorized",
            Self::CrossSite => "cross-site request",
            Self::UnknownHost => "the Host header is not a name of this node",
        }
    }
}

impl IntoResponse for Denied {
    fn into_response(self) -> Response {
        let message = match self {
            Self::Unauthenticated(refused) => return refused.response(),
            Self::Unauthorized(action) => &format!("this user is not authorized to {action}\n"),
            Self::CrossSite => {
                "cross-site request rejected; behind a reverse proxy, set http.external.url to the URL that browsers use\n"
            }
            Self::UnknownHost => {
                "to use this host name in a browser, add its URL to http.external.url, or make Kafka clients log in; \
                 IP addresses, the hosts in advertised.listeners and host names without a dot are always accepted\n"
            }
        };
        (StatusCode::FORBIDDEN, message.to_owned()).into_response()
    }
}

impl Caller {
    /// Checks the credentials. The caller has no permissions until `enter` succeeds.
    pub(crate) async fn identify(
        access: &Arc<Access>,
        shown: &Presented,
        host: IpAddr,
        source: Source,
    ) -> Self {
        let policy = access.policy();
        Self {
            visitor: None,
            login: access.log_in(policy, shown, host).await,
            policy,
            source,
            host,
            access: Arc::clone(access),
        }
    }

    /// Applies the rules of `class`, and notes the outcome for the audit log.
    pub(crate) fn enter(&mut self, class: Class, shown: &Presented) -> Result<(), Denied> {
        let admitted = self.policy.admit(class, &self.login, self.source);
        self.access.note_login(shown, &self.login, &admitted);
        let visitor = admitted?;
        self.access.check_operation(&visitor, self.host, class)?;
        self.visitor = Some(visitor);
        Ok(())
    }

    /// Whether the gate would accept the same credentials for a route of `class`. Does not apply ACLs.
    pub fn is_admitted_to(&self, class: Class) -> bool {
        self.policy.admit(class, &self.login, self.source).is_ok()
    }

    pub fn host(&self) -> IpAddr {
        self.host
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

    /// Whether a route for clients may show record values. `console.password` does not count, because such a route does not delay a wrong guess.
    pub fn may_see_values_as_client(&self) -> bool {
        let anonymous = Login::Anonymous(Refused::ShowsNothing);
        let admitted = self
            .policy
            .admit(http_gate::CONSOLE_READ, &anonymous, self.source);
        self.visitor != Some(Visitor::Unrestricted) || admitted.is_ok()
    }

    pub fn require_describe_all(&self) -> Result<(), Denied> {
        let denied = Denied::Unauthorized("describe all topics and groups");
        self.may_describe_all().then_some(()).ok_or(denied)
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
        // The gate has identified the caller, unless the route is a probe.
        if let Some(caller) = parts.extensions.get::<Self>() {
            return Ok(caller.clone());
        }
        let peer = parts.extensions.get::<ConnectInfo<Peer>>();
        let ConnectInfo(peer) = peer.ok_or(Refused::NeedsToken)?;
        let expects_login = parts.headers.contains_key(AUTHENTICATED_READS_HEADER)
            && parts.headers.contains_key(header::AUTHORIZATION);
        match http_gate::admit(state, peer, parts, STATUS_WITH_NAMES).await {
            Ok(caller) => Ok(caller),
            // A node that is starting cannot tell whether credentials are valid.
            Err(Denied::Unauthenticated(refused))
                if expects_login && refused != Refused::TooSoon =>
            {
                Err(refused.into())
            }
            Err(_) => Ok(Self {
                visitor: None,
                login: Login::Failed(Refused::ShowsNothing),
                policy: state.access.policy(),
                source: http_gate::source_of(state, peer, parts),
                host: peer.from.ip(),
                access: Arc::clone(&state.access),
            }),
        }
    }
}
