//! Authorization of HTTP requests. Anyone who can reach the port can read the node's status, but `http_caller` hides the names of
//! topics and groups. Changes follow the broker's own access rules.
//!
//! If an authorizer is set, or all clients must authenticate, a change requires one of these:
//!
//! * `http.token`;
//! * the PLAIN or SCRAM password of a user who may make the same change over the Kafka protocol;
//! * a client certificate (`http_credentials`), a signed OAuth token or a console session (`single_sign_on`) of such a user;
//! * the token in the data directory, which proves that the command runs as the owner of the data.
//!
//! Passwords are accepted, and prompted for, only over TLS or from this machine. If every listener requires a certificate along
//! with the password, the password alone is not enough for HTTP either. If anonymous clients have full access over the Kafka
//! protocol, they also have it over HTTP, unless `http.token` is set.
//!
//! When HTTP requires a client certificate (`listener.name.http.ssl.client.auth`), a token is accepted instead, so that the node's
//! own health check does not depend on a readable key store.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use tokio::sync::Semaphore;

use crate::external_url::ExternalUrls;
use crate::http_audit;
use crate::http_credentials::{self, Presented};
use crate::listener_security::{Sasl, Secured};
use crate::single_sign_on::{self, Registration};
use dohle_base::config::{BrokerConfig, ClientAuth, Listener, PAGES, Password};
use dohle_base::disk::private;
use dohle_controller::records;
use dohle_log::ZAB_DIR;
use dohle_runtime::authorizer;
use dohle_runtime::ensemble::zab_peer::MetadataHandle;
use dohle_runtime::hooks::Hooks;
use dohle_runtime::monitoring::log_limit::Repeated;
use dohle_security::acl::{AclSet, PatternType};
use dohle_security::authorizer::{CLUSTER, Requester};
use dohle_security::http_login::Shown;
use dohle_security::sasl::{Mechanism, check_bearer};
use dohle_security::scram::ScramMechanism;
use dohle_security::{Authorizer, Credential, Operation, Principal, ResourceType, is_same};

/// The file with the token that commands present when the owner of the data directory runs them. The token is regenerated at each start.
const OWNERS_TOKEN: &str = "http.token";

/// The file is under the first log directory, where no other user can read it.
pub fn path_of_owners_token(first_log_dir: &Path) -> PathBuf {
    first_log_dir.join(ZAB_DIR).join(OWNERS_TOKEN)
}

/// Authenticates and authorizes HTTP users.
pub trait Users: Send + Sync {
    /// Slow, because password verification is expensive.
    fn know(&self, user: &str, password: &str) -> bool;
    /// Whether a password alone is ever sufficient.
    fn take_passwords(&self) -> bool {
        true
    }
    /// Whether the cluster's brokers authenticate their clients, as far as other nodes can tell.
    fn are_asked(&self) -> bool;
    fn allow(&self, principal: &Principal, from: IpAddr, operation: Operation) -> bool;
    /// Whether the requester may perform the operation on a topic.
    fn allow_topic(&self, _: Requester<'_>, _: Operation, _topic: &str) -> bool {
        false
    }
    /// Like `allow_topic`, for any resource type.
    fn allow_on(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        (kind, name): (ResourceType, &str),
    ) -> bool {
        kind == ResourceType::Topic && self.allow_topic(requester, operation, name)
    }
    /// Like `allow_on`, but ignores `allow.everyone.if.no.acl.found`.
    fn allow_explicitly(
        &self,
        _: Requester<'_>,
        _: Operation,
        _: ResourceType,
        _name: &str,
    ) -> bool {
        false
    }
    /// Whether the user may describe every topic and group, including those that do not exist yet.
    fn allow_describing_all(&self, _: Requester<'_>) -> bool {
        false
    }
    /// Whether a listener of this node authenticates its clients.
    fn are_asked_here(&self) -> bool {
        true
    }
    /// The listeners whose identity providers the HTTP port trusts.
    fn listeners(&self) -> Option<Arc<Secured>> {
        None
    }
}

/// The user of routes that show the same data as Kafka clients can see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Visitor {
    /// No authentication is required.
    Unrestricted,
    /// The owner of the data directory, or a holder of `http.token`.
    Owner,
    User(Principal),
}

struct KnownCredentials {
    owners_token: String,
    users: Arc<dyn Users>,
}

pub struct Access {
    /// Limits log messages about rejected requests.
    pub refusals: Repeated,
    /// The same as `Node::hooks`. HTTP needs them before the `Node` exists.
    pub hooks: Arc<Hooks>,
    pub external_urls: ExternalUrls,
    /// `http.metrics.login.required`
    pub(crate) metrics_require_login: bool,
    /// The options by which a command recognizes this node.
    pub(crate) identity: crate::node_identity::Identity,
    /// `None` if single sign-on is disabled.
    pub(crate) registration: Option<Arc<Registration>>,
    token: Option<Password>,
    /// The delay before responding to wrong credentials.
    failure_delay: Duration,
    /// Whether users must authenticate.
    is_guarded: bool,
    /// Whether the node has no client listeners. Such a node requires authentication if the brokers do, but has no passwords to check against.
    has_no_clients: bool,
    is_tls: bool,
    /// Whether a certificate is a login even if Kafka clients must use SASL.
    enables_certificate_login: bool,
    /// Whether other machines can reach a listener.
    is_reached: bool,
    /// Set once the node has its metadata.
    known: OnceLock<KnownCredentials>,
    /// Limits a flood of password checks to one core.
    password_checks: Arc<Semaphore>,
}

/// Why a request may not change anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// The client has neither the certificate that the HTTP listener requires nor a token.
    NeedsCertificate,
    ShowsNothing,
    /// User logins are disabled, or impossible from this client's address, so only a token is accepted.
    NeedsToken,
    WrongToken,
    WrongPassword,
    /// Every listener that accepts a password also requires a certificate.
    PasswordAlone,
    InTheClear,
    MayNot,
    TooSoon,
}

impl Access {
    pub fn new(config: &BrokerConfig) -> Self {
        Self {
            refusals: Repeated::default(),
            hooks: Arc::default(),
            external_urls: ExternalUrls::parse(&config.http_external_url).unwrap_or_default(),
            metrics_require_login: config.http_metrics_login_required,
            identity: crate::node_identity::of(config),
            registration: Registration::new(config),
            token: config.http_token.clone(),
            failure_delay: Duration::from_millis(
                u64::try_from(config.connection_failed_authentication_delay_ms).unwrap_or(0),
            ),
            is_guarded: authorizer(config).is_on() || is_weaker_than_listeners(config),
            has_no_clients: config.listeners.is_empty(),
            is_tls: config.http_tls,
            enables_certificate_login: http_credentials::enables_certificate_login(config),
            is_reached: !config.listeners.iter().all(is_local_only),
            known: OnceLock::new(),
            password_checks: Arc::new(Semaphore::new(1)),
        }
    }

    /// Enables user logins, and writes the data owner's token.
    pub fn begin(&self, first_log_dir: &Path, users: Arc<dyn Users>) -> io::Result<()> {
        let token: [u8; 32] = rand::random();
        let owners_token: String = token.iter().map(|byte| format!("{byte:02x}")).collect();
        private::write(
            &path_of_owners_token(first_log_dir),
            owners_token.as_bytes(),
        )?;
        // This cannot fail, because it runs only once per node.
        let _ = self.known.set(KnownCredentials {
            owners_token,
            users,
        });
        Ok(())
    }

    /// Checks that the credentials permit `operation` on the cluster.
    pub async fn check(
        &self,
        shown: Shown,
        from: IpAddr,
        operation: Operation,
    ) -> Result<(), Refused> {
        self.authorize(shown.into(), from, operation)
            .await
            .map(drop)
    }

    /// Like `check`, but returns the caller.
    pub(crate) async fn authorize(
        &self,
        shown: Presented,
        from: IpAddr,
        operation: Operation,
    ) -> Result<Visitor, Refused> {
        let brokers_authenticate = || {
            self.known
                .get()
                .is_some_and(|known| known.users.are_asked())
        };
        if self.is_open() && !(self.has_no_clients && brokers_authenticate()) {
            // No login is required, but the audit log should name the user.
            let user = self.log_in_by_certificate(&shown).ok().flatten();
            return Ok(user.unwrap_or(Visitor::Unrestricted));
        }
        let knows_users = self.is_guarded && !self.has_no_clients;
        let visitor = self.log_in(shown, from, knows_users).await?;
        let Visitor::User(user) = &visitor else {
            return Ok(visitor);
        };
        let known = self.known.get().ok_or(Refused::TooSoon)?;
        let is_allowed = known.users.allow(user, from, operation);
        if !is_allowed {
            http_audit::note_refusal(operation, ResourceType::Cluster.name(), CLUSTER);
        }
        is_allowed.then_some(visitor).ok_or(Refused::MayNot)
    }

    /// Authenticates a request for data that a Kafka client could read. No credentials are needed if Kafka clients need none. The exception is a
    /// request from another machine when all listeners are on loopback.
    pub async fn visitor(&self, shown: Presented, from: IpAddr) -> Result<Visitor, Refused> {
        let known = self.known.get().ok_or(Refused::TooSoon)?;
        let is_local = from.to_canonical().is_loopback();
        let brokers_authenticate = self.has_no_clients && known.users.are_asked();
        if self.is_guarded || known.users.are_asked_here() || brokers_authenticate {
            return self.log_in(shown, from, !self.has_no_clients).await;
        }
        match self.is_reached || is_local {
            true => Ok(Visitor::Unrestricted),
            false => self.log_in(shown, from, false).await,
        }
    }

    /// Like `visitor`, for writes that a Kafka client could make. If `http.token` is set, anonymous users cannot change anything.
    pub async fn writer(&self, shown: Presented, from: IpAddr) -> Result<Visitor, Refused> {
        match self.visitor(shown.clone(), from).await? {
            Visitor::Unrestricted if self.token.is_some() => self.log_in(shown, from, false).await,
            visitor => Ok(visitor),
        }
    }

    /// Like `visitor`, but always requires credentials. `http.token` also works before the node has joined its cluster.
    pub(crate) async fn identify(
        &self,
        shown: Presented,
        from: IpAddr,
    ) -> Result<Visitor, Refused> {
        if self.is_token(&shown.header) {
            return Ok(Visitor::Owner);
        }
        match self.visitor(shown, from).await? {
            Visitor::Unrestricted => Err(Refused::NeedsToken),
            visitor => Ok(visitor),
        }
    }

    /// Checks `Authorization::ClusterData`.
    pub(crate) async fn check_data(
        &self,
        shown: Presented,
        from: IpAddr,
    ) -> Result<Visitor, Refused> {
        match self.is_open() {
            // Without an authorizer, every user is allowed.
            true => self.visitor(shown, from).await,
            false => self.authorize(shown, from, Operation::Alter).await,
        }
    }

    /// Whether the cluster's ACLs allow the operation.
    pub fn allows(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> bool {
        let known = self.known.get();
        known.is_some_and(
            |known| match self.hooks.requires_acl(operation, kind, name) {
                true => known
                    .users
                    .allow_explicitly(requester, operation, kind, name),
                false => known.users.allow_on(requester, operation, (kind, name)),
            },
        )
    }

    pub(crate) fn allows_describing_all(&self, user: Requester<'_>) -> bool {
        let known = self.known.get();
        known.is_some_and(|known| known.users.allow_describing_all(user))
    }

    pub(crate) fn listeners(&self) -> Option<Arc<Secured>> {
        self.known.get()?.users.listeners()
    }

    /// The user of an OAuth token that a listener accepts. Unsigned tokens are never accepted here.
    fn oauth_user(&self, token: &str) -> Option<Principal> {
        let listeners = self.listeners()?;
        let identity = logins(&listeners)
            .filter_map(|sasl| sasl.bearers.as_deref())
            .filter(|authority| !authority.is_unsecured())
            .find_map(|authority| check_bearer(authority, token).ok())?;
        Some(identity.principal)
    }

    /// `None` if the request has no certificate that is sufficient for a login.
    fn log_in_by_certificate(&self, shown: &Presented) -> Result<Option<Visitor>, Refused> {
        let Some(user) = &shown.certificate_user else {
            return Ok(None);
        };
        let listeners = self.listeners().ok_or(Refused::TooSoon)?;
        if !self.enables_certificate_login && http_credentials::is_sasl_only(&listeners) {
            return Ok(None);
        }
        http_audit::note_login(crate::login_audit::CERTIFICATE, Ok(user));
        Ok(Some(Visitor::User(user.clone())))
    }

    /// With `knows_users`, a user login is accepted in place of a token.
    async fn log_in(
        &self,
        shown: Presented,
        from: IpAddr,
        knows_users: bool,
    ) -> Result<Visitor, Refused> {
        let outcome = self.check_credentials(shown, from, knows_users).await;
        match &outcome {
            Ok(visitor) => http_audit::note_visitor(visitor),
            Err(refused) => http_audit::note_failed_login(refused.why()),
        }
        outcome
    }

    async fn check_credentials(
        &self,
        shown: Presented,
        from: IpAddr,
        knows_users: bool,
    ) -> Result<Visitor, Refused> {
        if knows_users && let Some(user) = self.log_in_by_certificate(&shown)? {
            return Ok(user);
        }
        let shown = shown.header;
        let takes_logins = knows_users && (self.is_tls || from.to_canonical().is_loopback());
        // A single sign-on session is accepted without TLS, because a proxy may have terminated TLS.
        if let Shown::Bearer(token) = &shown
            && knows_users
            && let Some(user) = single_sign_on::session_user(self, token)
        {
            return Ok(Visitor::User(user));
        }
        let (user, password) = match shown {
            shown if self.is_token(&shown) => return Ok(Visitor::Owner),
            Shown::Basic { user, password } if takes_logins => (user, password),
            Shown::Basic { .. } if knows_users => return Err(Refused::InTheClear),
            // Do not prompt for a password: the client would send it before learning that this is unsafe.
            _ if !takes_logins => return Err(Refused::NeedsToken),
            Shown::Bearer(token) => {
                let user = self.oauth_user(&token).ok_or(Refused::WrongToken)?;
                return Ok(Visitor::User(user));
            }
            _ => return Err(Refused::ShowsNothing),
        };
        let known = self.known.get().ok_or(Refused::TooSoon)?;
        let place = Arc::clone(&self.password_checks).acquire_owned().await;
        let (users, name) = (Arc::clone(&known.users), user.clone());
        let knows = tokio::task::spawn_blocking(move || {
            let knows = match users.know(&name, &password) {
                true => Ok(()),
                false if users.take_passwords() => Err(Refused::WrongPassword),
                false => Err(Refused::PasswordAlone),
            };
            // Hold the permit until the check ends, even if the client has disconnected.
            drop(place);
            knows
        });
        knows.await.unwrap_or(Err(Refused::WrongPassword))?;
        let used = Credential::of_kind("password");
        Ok(Visitor::User(Principal::user(&user).with_credential(used)))
    }

    /// Builds the response to a rejected request. `guesses` means that the request had credentials, in which case the response is delayed.
    pub async fn refuse(&self, refused: Refused, guesses: bool) -> Response {
        if guesses {
            self.delay(refused).await;
        }
        refused.response()
    }

    /// Makes guessing credentials as slow as on a Kafka listener.
    pub(crate) async fn delay(&self, refused: Refused) {
        if !matches!(refused, Refused::MayNot | Refused::TooSoon) {
            tokio::time::sleep(self.failure_delay).await;
        }
    }

    /// Whether `authorize` accepts only a token, even from a user who may open the console.
    pub fn settings_need_token(&self) -> bool {
        self.token.is_some() && !self.is_guarded
    }

    /// Whether anyone may make changes without authenticating.
    pub fn is_open(&self) -> bool {
        self.token.is_none() && !self.is_guarded
    }

    /// Whether the credentials are a token that grants full access.
    pub(crate) fn is_token(&self, shown: &Shown) -> bool {
        let Shown::Bearer(shown) = shown else {
            return false;
        };
        let owners = self.known.get().map(|known| known.owners_token.as_str());
        let set = self.token.as_ref().map(Password::text);
        let is_shown = |known: &str| is_same(known.as_bytes(), shown.as_bytes());
        let mut tokens = [("data_directory_token", owners), ("http_token", set)].into_iter();
        let kind = tokens.find_map(|(kind, known)| known.is_some_and(is_shown).then_some(kind));
        kind.inspect(|kind| http_audit::note_token(kind)).is_some()
    }
}

/// Whether Kafka clients must authenticate, while the HTTP listener requires no certificate.
fn is_weaker_than_listeners(config: &BrokerConfig) -> bool {
    let needs = |client_auth: ClientAuth| client_auth == ClientAuth::Required;
    let requires_certificate =
        config.http_tls && needs(config.for_listener(PAGES, None).ssl_client_auth);
    // In earlier releases, `ssl.client.auth` made the HTTP listener require a certificate, regardless of the Kafka listeners.
    let required_by_default = config.http_tls && needs(config.ssl_client_auth);
    !requires_certificate && (required_by_default || config.knows_its_clients())
}

fn is_local_only(listener: &Listener) -> bool {
    let host = listener.host.as_str();
    let address = host.parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

/// The users of a running node.
pub struct NodeUsers {
    pub authorizer: Authorizer,
    pub metadata: MetadataHandle,
    pub listeners: Arc<ArcSwap<Secured>>,
}

/// The SASL configs of the listeners that require no more credentials than the HTTP listener does. If a listener requires a certificate as well as a
/// password, the password alone is not accepted here either.
fn logins(listeners: &Secured) -> impl Iterator<Item = &Sasl> {
    let mut pages = listeners.iter().filter(|(name, _)| name == PAGES);
    let is_certified = pages.any(|(_, security)| security.needs_certificate());
    let listeners = listeners.iter().map(|(_, security)| security);
    let enough = listeners.filter(move |security| is_certified || !security.needs_certificate());
    enough.filter_map(|security| security.sasl.as_ref())
}

impl Users for NodeUsers {
    /// Accepts a password that one of the listeners would accept.
    fn know(&self, user: &str, password: &str) -> bool {
        let image = self.metadata.image();
        let listeners = self.listeners.load();
        let by_scram = |mechanism: ScramMechanism| {
            let kept = image.security().scram(user, mechanism);
            kept.is_some_and(|kept| kept.is_of(mechanism, password))
        };
        let mut mechanisms = BTreeSet::new();
        for sasl in logins(&listeners) {
            for mechanism in &sasl.mechanisms {
                match mechanism {
                    Mechanism::Plain if sasl.plain_users.load().accepts(user, password) => {
                        return true;
                    }
                    Mechanism::Scram(mechanism) => {
                        mechanisms.insert(*mechanism);
                    }
                    _ => {}
                }
            }
        }
        mechanisms.into_iter().any(by_scram)
    }

    fn take_passwords(&self) -> bool {
        logins(&self.listeners.load()).next().is_some()
    }

    /// Assumes that the brokers authenticate their clients if there are ACLs, or if any listener is not plaintext. ACLs imply an authorizer, and other nodes
    /// cannot tell whether an `SSL` listener requires a certificate.
    fn are_asked(&self) -> bool {
        let image = self.metadata.image();
        let mut endpoints = image.brokers().flat_map(|broker| &broker.endpoints);
        let has_acls = image.security().acls().iter().next().is_some();
        has_acls
            || endpoints
                .any(|endpoint| endpoint.security_protocol != records::SecurityProtocol::Plaintext)
    }

    fn allow(&self, principal: &Principal, host: IpAddr, operation: Operation) -> bool {
        let image = self.metadata.image();
        let requester = Requester { principal, host };
        let cluster = (ResourceType::Cluster, CLUSTER);
        self.authorizer
            .allows(image.security().acls(), requester, operation, cluster)
    }

    fn allow_topic(&self, requester: Requester<'_>, operation: Operation, topic: &str) -> bool {
        self.allow_on(requester, operation, (ResourceType::Topic, topic))
    }

    fn allow_on(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        resource: (ResourceType, &str),
    ) -> bool {
        let image = self.metadata.image();
        self.authorizer
            .allows(image.security().acls(), requester, operation, resource)
    }

    fn allow_explicitly(
        &self,
        user: Requester<'_>,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> bool {
        let (image, strict) = (self.metadata.image(), self.authorizer.strict());
        strict.allows(image.security().acls(), user, operation, (kind, name))
    }

    fn allow_describing_all(&self, user: Requester<'_>) -> bool {
        let image = self.metadata.image();
        may_describe_all(&self.authorizer, image.security().acls(), user)
    }

    fn listeners(&self) -> Option<Arc<Secured>> {
        Some(self.listeners.load_full())
    }

    fn are_asked_here(&self) -> bool {
        let listeners = self.listeners.load();
        let mut clients = listeners.iter().filter(|(name, _)| name != PAGES);
        clients.any(|(_, security)| security.sasl.is_some() || security.needs_certificate())
    }
}

/// Whether the user may describe every possible topic and group. A decision depends only on the ACLs that match a name, so it is enough to try one name for
/// each ACL, and one name that only wildcards match.
fn may_describe_all(authorizer: &Authorizer, acls: &AclSet, user: Requester<'_>) -> bool {
    const KINDS: [ResourceType; 2] = [ResourceType::Topic, ResourceType::Group];
    const UNUSED_NAME: &str = "\0";
    let allows =
        |kind, name: &str| authorizer.allows(acls, user, Operation::Describe, (kind, name));
    let mut relevant = acls.iter().filter(|acl| KINDS.contains(&acl.resource));
    KINDS.into_iter().all(|kind| allows(kind, UNUSED_NAME))
        && relevant.all(|acl| match acl.pattern {
            PatternType::Literal => allows(acl.resource, &acl.name),
            PatternType::Prefixed => allows(acl.resource, &format!("{}{UNUSED_NAME}", acl.name)),
        })
}

impl Refused {
    /// For the log.
    pub fn why(self) -> &'static str {
        match self {
            Self::NeedsCertificate => "no client certificate",
            Self::ShowsNothing | Self::NeedsToken => "missing credentials",
            Self::WrongToken => "invalid token",
            Self::WrongPassword => "invalid user name or password",
            Self::PasswordAlone => {
                "a password is not sufficient: every listener that accepts passwords also requires a client certificate"
            }
            Self::InTheClear => "the password was sent over the network without TLS",
            Self::MayNot => "this user is not authorized to alter the cluster",
            Self::TooSoon => "this node has not joined the cluster yet",
        }
    }

    pub fn response(self) -> Response {
        const AUTH_CHALLENGE: [(header::HeaderName, &str); 1] = [(
            header::WWW_AUTHENTICATE,
            "Basic realm=\"dohle\", charset=\"UTF-8\"",
        )];
        let (status, message) = match self {
            Self::NeedsCertificate => (
                StatusCode::UNAUTHORIZED,
                "a client certificate is required (listener.name.http.ssl.client.auth)\n",
            ),
            Self::ShowsNothing => {
                let message =
                    "authentication required: use http.token, or log in as an authorized user\n";
                return (StatusCode::UNAUTHORIZED, AUTH_CHALLENGE, message).into_response();
            }
            Self::NeedsToken => (
                StatusCode::UNAUTHORIZED,
                "authentication required: use http.token\n",
            ),
            Self::WrongToken => (StatusCode::UNAUTHORIZED, "invalid token\n"),
            Self::WrongPassword => {
                let message = "invalid user name or password\n";
                return (StatusCode::UNAUTHORIZED, AUTH_CHALLENGE, message).into_response();
            }
            Self::PasswordAlone => (
                StatusCode::UNAUTHORIZED,
                "password login is disabled because this broker's listeners also require a client certificate: use http.token\n",
            ),
            Self::InTheClear => (
                StatusCode::FORBIDDEN,
                "passwords are accepted only over TLS (http.tls=true) or from localhost\n",
            ),
            Self::MayNot => (
                StatusCode::FORBIDDEN,
                "this user is not authorized to alter the cluster (log levels require AlterConfigs on the cluster)\n",
            ),
            Self::TooSoon => (
                StatusCode::SERVICE_UNAVAILABLE,
                "cannot log in until this node has joined the cluster\n",
            ),
        };
        (status, message).into_response()
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::listener_security::ListenerSecurity;
    use dohle_base::config::{Origin, SecurityProtocol};
    use dohle_security::acl::{Acl, Permission};

    /// Alice may alter the cluster, and Bob only its configs. The brokers authenticate either all clients or none.
    struct Two {
        authenticates: bool,
    }

    impl Users for Two {
        fn know(&self, user: &str, password: &str) -> bool {
            ["alice", "bob"].contains(&user) && password == "p"
        }
        fn are_asked(&self) -> bool {
            self.authenticates
        }
        fn allow(&self, principal: &Principal, _: IpAddr, operation: Operation) -> bool {
            principal.name() == "alice" || operation == Operation::AlterConfigs
        }
    }

    const STANDARD: &str =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    fn login(user: &str, password: &str) -> Shown {
        let (user, password) = (user.to_owned(), password.to_owned());
        Shown::Basic { user, password }
    }

    fn bearer(token: &str) -> Shown {
        Shown::Bearer(token.to_owned())
    }

    async fn check_access(set: &[&str], shown: Shown, from: &str) -> Result<(), Refused> {
        let dir = tempfile::tempdir().unwrap();
        private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
        let authenticates = set.contains(&"brokers ask");
        let set = set.iter().filter(|option| option.contains('='));
        let set: Vec<String> = set.map(|option| (*option).to_owned()).collect();
        let access = Access::new(&dohle_base::config::load(None, &set).unwrap());
        access
            .begin(dir.path(), Arc::new(Two { authenticates }))
            .unwrap();
        let owners = std::fs::read_to_string(path_of_owners_token(dir.path())).unwrap();
        let shown = if shown == bearer("owner's") {
            bearer(&owners)
        } else {
            shown
        };
        access
            .check(shown, from.parse().unwrap(), Operation::Alter)
            .await
    }

    #[test]
    fn describing_all_requires_every_possible_topic_and_group() {
        use PatternType::{Literal, Prefixed};
        use Permission::{Allow, Deny};
        use ResourceType::{Group, Topic};
        let topics = ("bob", Allow, Topic, Literal, "*");
        let groups = ("bob", Allow, Group, Literal, "*");
        let reserved = ("eve", Allow, Topic, Prefixed, "a");
        let table: [(&[_], bool, bool); 8] = [
            (&[], false, false),
            (&[], true, true),
            (&[topics], false, false),
            (&[topics, groups, reserved], false, true),
            (
                &[topics, groups, ("bob", Deny, Topic, Prefixed, "a")],
                false,
                false,
            ),
            (
                &[topics, groups, ("bob", Deny, Group, Literal, "a")],
                false,
                false,
            ),
            (&[reserved], true, false),
            (
                &[reserved, ("bob", Allow, Topic, Literal, "a")],
                true,
                false,
            ),
        ];
        for (rules, allows_without_acl, expected) in table {
            let mut acls = AclSet::default();
            for &(user, permission, resource, pattern, name) in rules {
                acls.insert(Acl {
                    resource,
                    pattern,
                    name: name.to_owned(),
                    principal: format!("User:{user}"),
                    host: "*".to_owned(),
                    operation: Operation::Describe,
                    permission,
                });
            }
            let authorizer = Authorizer::standard("User:admin", allows_without_acl);
            let is_allowed = |name: &str| {
                let (principal, host) = (&Principal::user(name), [127, 0, 0, 1].into());
                may_describe_all(&authorizer, &acls, Requester { principal, host })
            };
            assert_eq!(
                (is_allowed("bob"), is_allowed("admin")),
                (expected, true),
                "{rules:?}"
            );
        }
    }

    #[tokio::test]
    async fn links_have_the_same_access_rules_as_the_console() {
        /// Whether clients authenticate at this node, or only at the brokers.
        struct Authenticating(bool, bool);
        impl Users for Authenticating {
            fn know(&self, _: &str, _: &str) -> bool {
                false
            }
            fn are_asked(&self) -> bool {
                self.1
            }
            fn allow(&self, _: &Principal, _: IpAddr, _: Operation) -> bool {
                true
            }
            fn are_asked_here(&self) -> bool {
                self.0
            }
        }
        let (here, there) = ("127.0.0.1", "192.0.2.1");
        let reached = &["listeners=PLAINTEXT://h:1"][..];
        let local = &["listeners=PLAINTEXT://localhost:1"][..];
        let votes = &["process.roles=controller", "ensemble.voters=1@h:1"][..];
        for (set, users, from, is_open) in [
            (reached, Authenticating(false, false), there, true),
            (reached, Authenticating(true, true), there, false),
            (local, Authenticating(false, false), here, true),
            (local, Authenticating(false, false), there, false),
            (votes, Authenticating(false, false), here, true),
            (votes, Authenticating(false, true), here, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
            let set: Vec<String> = set.iter().map(|option| (*option).to_owned()).collect();
            let access = Access::new(&dohle_base::config::load(None, &set).unwrap());
            access.begin(dir.path(), Arc::new(users)).unwrap();
            let from = from.parse().unwrap();
            let shows = access.visitor(Shown::Nothing.into(), from).await.is_ok();
            let links = access.check_data(Shown::Nothing.into(), from).await.is_ok();
            assert_eq!((shows, links), (is_open, is_open), "{set:?} {from}");
        }
    }

    #[tokio::test]
    async fn a_change_needs_a_token_or_an_authorized_user() {
        const HERE: &str = "127.0.0.1";
        const THERE: &str = "192.0.2.1";
        let guarded = &[STANDARD][..];
        let with_token = &[STANDARD, "http.token=hush"][..];
        let token = &["http.token=hush"][..];
        let tls = &[STANDARD, "http.tls=true"][..];
        let certified = &["ssl.client.auth=required", "http.tls=true"][..];
        let with_client_auth = &[
            "ssl.client.auth=required",
            "http.tls=true",
            "listener.name.http.ssl.client.auth=required",
        ][..];
        let logins = &["listeners=SASL_PLAINTEXT://h:1"][..];
        let some_do_not = &[
            "listeners=SASL_SSL://h:1,PLAINTEXT://h:2",
            "inter.broker.listener.name=SASL_SSL",
        ][..];
        let brokers_do_not = &[
            "listeners=SASL_SSL://h:1,PLAINTEXT://h:2",
            "inter.broker.listener.name=PLAINTEXT",
        ][..];
        let certificates = &["listeners=SSL://h:1", "ssl.client.auth=required"][..];
        let encrypted = &["listeners=SSL://h:1"][..];
        let votes = &["process.roles=controller", "ensemble.voters=1@h:1"][..];
        let votes_for_known = &[votes[0], votes[1], "brokers ask"][..];
        let table = [
            (&[][..], Shown::Nothing, THERE, Ok(())),
            (some_do_not, Shown::Nothing, THERE, Ok(())),
            (encrypted, Shown::Nothing, THERE, Ok(())),
            (votes, Shown::Nothing, THERE, Ok(())),
            (logins, Shown::Nothing, HERE, Err(Refused::ShowsNothing)),
            (logins, Shown::Nothing, THERE, Err(Refused::NeedsToken)),
            (logins, login("alice", "p"), HERE, Ok(())),
            (logins, bearer("owner's"), HERE, Ok(())),
            (
                brokers_do_not,
                Shown::Nothing,
                THERE,
                Err(Refused::NeedsToken),
            ),
            (
                certificates,
                Shown::Nothing,
                THERE,
                Err(Refused::NeedsToken),
            ),
            (
                votes_for_known,
                login("alice", "p"),
                HERE,
                Err(Refused::NeedsToken),
            ),
            (votes_for_known, bearer("owner's"), HERE, Ok(())),
            (guarded, Shown::Nothing, HERE, Err(Refused::ShowsNothing)),
            (guarded, bearer(""), HERE, Err(Refused::WrongToken)),
            (guarded, bearer("owner's"), THERE, Ok(())),
            (guarded, login("alice", "p"), HERE, Ok(())),
            (guarded, login("alice", "p"), "::ffff:127.0.0.1", Ok(())),
            (
                guarded,
                login("alice", "q"),
                HERE,
                Err(Refused::WrongPassword),
            ),
            (
                guarded,
                login("eve", "p"),
                HERE,
                Err(Refused::WrongPassword),
            ),
            (guarded, login("bob", "p"), HERE, Err(Refused::MayNot)),
            (
                guarded,
                login("alice", "p"),
                THERE,
                Err(Refused::InTheClear),
            ),
            (tls, login("alice", "p"), THERE, Ok(())),
            // No client is prompted to send a password in plaintext.
            (guarded, Shown::Nothing, THERE, Err(Refused::NeedsToken)),
            (guarded, bearer("x"), THERE, Err(Refused::NeedsToken)),
            (tls, Shown::Nothing, THERE, Err(Refused::ShowsNothing)),
            (certified, Shown::Nothing, HERE, Err(Refused::ShowsNothing)),
            (certified, bearer("owner's"), HERE, Ok(())),
            (with_client_auth, Shown::Nothing, THERE, Ok(())),
            (with_token, bearer("hush"), THERE, Ok(())),
            (with_token, bearer("hus"), HERE, Err(Refused::WrongToken)),
            (with_token, login("alice", "p"), HERE, Ok(())),
            (token, bearer("hush"), THERE, Ok(())),
            (token, Shown::Nothing, HERE, Err(Refused::NeedsToken)),
            (token, login("alice", "p"), HERE, Err(Refused::NeedsToken)),
        ];
        for (at, (set, shown, from, expected)) in table.into_iter().enumerate() {
            assert_eq!(
                check_access(set, shown, from).await,
                expected,
                "{at}: {set:?}"
            );
        }
    }

    #[test]
    fn a_password_alone_is_not_enough_where_a_listener_wants_more() {
        let key = rcgen::KeyPair::generate().unwrap();
        let own = rcgen::CertificateParams::new(Vec::new()).unwrap();
        let own = own.self_signed(&key).unwrap().pem();
        let found = |more: &[&str]| {
            let mut config = BrokerConfig::default();
            let key = key.serialize_pem();
            for (name, value) in [
                ("listener.security.protocol.map", "IN:SASL_SSL,OUT:SASL_SSL"),
                ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
                ("ssl.keystore.key", key.as_str()),
                ("ssl.keystore.certificate.chain", &own),
                ("ssl.truststore.certificates", &own),
            ] {
                config.set_static(name, value, Origin::File).unwrap();
            }
            for listener in more {
                let option = format!("listener.name.{listener}.ssl.client.auth");
                config
                    .set_static(&option, "required", Origin::File)
                    .unwrap();
            }
            let listener = |name: &str, protocol| {
                let security = ListenerSecurity::with_protocol(&config, name, protocol);
                (name.to_owned(), Arc::new(security.unwrap()))
            };
            let listeners = vec![
                listener("IN", SecurityProtocol::SaslSsl),
                listener("OUT", SecurityProtocol::SaslSsl),
                listener(PAGES, SecurityProtocol::Ssl),
            ];
            logins(&listeners).count()
        };
        assert_eq!(found(&[]), 2);
        assert_eq!(found(&["in"]), 1);
        assert_eq!(found(&["in", "out"]), 0);
        assert_eq!(found(&["in", "out", "http"]), 2);
    }

    /// The users of a broker whose listeners accept a password only together with a certificate.
    struct Certified;

    impl Users for Certified {
        fn know(&self, _: &str, _: &str) -> bool {
            false
        }
        fn take_passwords(&self) -> bool {
            false
        }
        fn are_asked(&self) -> bool {
            true
        }
        fn allow(&self, _: &Principal, _: IpAddr, _: Operation) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn an_authenticated_user_without_permission_is_forbidden() {
        let dir = tempfile::tempdir().unwrap();
        private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
        let access = Access::new(&dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap());
        access.begin(dir.path(), Arc::new(Certified)).unwrap();
        let localhost = core::net::Ipv4Addr::LOCALHOST.into();
        let result = access.check(login("alice", "p"), localhost, Operation::Alter);
        assert_eq!(result.await, Err(Refused::PasswordAlone));
    }

    /// Every user has an account, but only a super user has permissions.
    struct SuperUsers;

    impl Users for SuperUsers {
        fn know(&self, _: &str, _: &str) -> bool {
            true
        }
        fn are_asked(&self) -> bool {
            true
        }
        fn allow(&self, principal: &Principal, host: IpAddr, operation: Operation) -> bool {
            let super_users = Authorizer::standard("User:admin;Server:1", false);
            let requester = Requester { principal, host };
            let cluster = (ResourceType::Cluster, CLUSTER);
            assert!(!principal.is_server());
            super_users.allows(&AclSet::default(), requester, operation, cluster)
        }
    }

    #[tokio::test]
    async fn every_http_login_has_a_user_principal() {
        let dir = tempfile::tempdir().unwrap();
        private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
        let access = Access::new(&dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap());
        access.begin(dir.path(), Arc::new(SuperUsers)).unwrap();
        let localhost = core::net::Ipv4Addr::LOCALHOST.into();
        for name in ["admin", "Server:1", "1", "User:admin", "", "ANONYMOUS"] {
            let result = access.check(login(name, "p"), localhost, Operation::Alter);
            let is_admin = name == "admin";
            assert_eq!(result.await.is_ok(), is_admin, "{name}");
        }
    }

    #[tokio::test]
    async fn logins_fail_until_users_exist() {
        let config = dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap();
        let access = Access::new(&config);
        let localhost = core::net::Ipv4Addr::LOCALHOST.into();
        let result = access
            .check(login("alice", "p"), localhost, Operation::Alter)
            .await;
        assert_eq!(result, Err(Refused::TooSoon));
    }

    /// Blocks a password check until the test releases it.
    struct Slow {
        begun: std::sync::mpsc::Sender<()>,
        end: Mutex<std::sync::mpsc::Receiver<()>>,
    }

    impl Users for Slow {
        fn know(&self, _: &str, _: &str) -> bool {
            self.begun.send(()).unwrap();
            self.end.lock().recv().is_ok()
        }
        fn are_asked(&self) -> bool {
            true
        }
        fn allow(&self, _: &Principal, _: IpAddr, _: Operation) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn a_disconnected_client_holds_its_permit_until_the_password_check_ends() {
        let dir = tempfile::tempdir().unwrap();
        private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
        let access = Access::new(&dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap());
        let access = Arc::new(access);
        let (begun, has_begun) = std::sync::mpsc::channel();
        let (ends, end) = std::sync::mpsc::channel();
        let end = Mutex::new(end);
        access
            .begin(dir.path(), Arc::new(Slow { begun, end }))
            .unwrap();
        let own = Arc::clone(&access);
        let task = tokio::spawn(async move {
            let localhost = core::net::Ipv4Addr::LOCALHOST.into();
            own.check(login("alice", "p"), localhost, Operation::Alter)
                .await
        });
        let has_begun = tokio::task::spawn_blocking(move || has_begun.recv());
        has_begun.await.unwrap().unwrap();
        task.abort();
        assert!(task.await.unwrap_err().is_cancelled());
        assert_eq!(access.password_checks.available_permits(), 0);
        ends.send(()).unwrap();
        assert!(access.password_checks.acquire().await.is_ok());
    }
}
