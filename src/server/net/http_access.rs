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

mod refused;
#[cfg(test)]
mod tests;
mod users;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::response::Response;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use crate::external_url::ExternalUrls;
use crate::http_audit;
use crate::http_credentials::{CertificateLogins, Presented};
use crate::listener_security::Secured;
use crate::single_sign_on::{self, Registration};
use dohle_base::config::{BrokerConfig, ClientAuth, Listener, PAGES, Password};
use dohle_base::disk::private;
use dohle_host::log_limit::Repeated;
use dohle_host::sharing::{Application, Permits};
use dohle_host::task::spawn_blocking;
use dohle_log::ZAB_DIR;
use dohle_node::hooks::Hooks;
use dohle_security::authorizer::configured as authorizer;
use dohle_security::authorizer::{CLUSTER, Requester};
use dohle_security::http_login::Shown;
use dohle_security::sasl::check_bearer;
use dohle_security::{Credential, Operation, Principal, ResourceType, is_same};
pub use refused::Refused;
use users::logins;
pub use users::{NodeUsers, Users};

/// The file with the token that commands present when the owner of the data directory runs them. The token is regenerated at each start.
const OWNERS_TOKEN: &str = "http.token";

/// The file is under the first log directory, where no other user can read it.
pub fn path_of_owners_token(first_log_dir: &Path) -> PathBuf {
    first_log_dir.join(ZAB_DIR).join(OWNERS_TOKEN)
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
    certificate_logins: CertificateLogins,
    /// Whether other machines can reach a listener.
    is_reached: bool,
    /// Set once the node has its metadata.
    known: OnceLock<KnownCredentials>,
    /// Limits a flood of password checks to one core.
    password_checks: Arc<Semaphore>,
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
            certificate_logins: CertificateLogins::new(config),
            is_reached: !config.listeners.iter().all(is_local_only),
            known: OnceLock::new(),
            password_checks: Arc::new(Semaphore::new(1)),
        }
    }

    /// Enables user logins, and writes the data owner's token.
    pub fn begin(&self, first_log_dir: &Path, users: Arc<dyn Users>) -> io::Result<()> {
        let token: [u8; 32] = rand::random();
        let owners_token = hex::encode(token);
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
            let user = self.certificate_user(&shown).ok().flatten();
            return Ok(user.map_or(Visitor::Unrestricted, log_in_by_certificate));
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

    /// `None` if the request has no certificate, or if certificates are only a second factor.
    fn certificate_user<'a>(&self, shown: &'a Presented) -> Result<Option<&'a Principal>, Refused> {
        let Some(user) = &shown.certificate_user else {
            return Ok(None);
        };
        let listeners = self.listeners().ok_or(Refused::TooSoon)?;
        let logins = &self.certificate_logins;
        Ok((!logins.is_second_factor(&listeners, &self.external_urls)).then_some(user))
    }

    /// With `knows_users`, a user login is accepted in place of a token.
    fn log_in(
        &self,
        shown: Presented,
        from: IpAddr,
        knows_users: bool,
    ) -> BoxFuture<'_, Result<Visitor, Refused>> {
        Box::pin(async move {
            let outcome = self.check_credentials(shown, from, knows_users).await;
            match &outcome {
                Ok(visitor) => http_audit::note_visitor(visitor),
                Err(refused) => http_audit::note_failed_login(refused.why()),
            }
            outcome
        })
    }

    async fn check_credentials(
        &self,
        shown: Presented,
        from: IpAddr,
        knows_users: bool,
    ) -> Result<Visitor, Refused> {
        if knows_users
            && let Some(user) = self.certificate_user(&shown)?
            && let Some(known) = self.known.get()
            && self.certificate_logins.is_chosen(user, &*known.users)
        {
            return Ok(log_in_by_certificate(user));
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
        // Addresses take turns, and so do the users behind one address.
        static TURNS: Permits = Permits::new(1);
        let address = Application::at(from);
        let turns = (
            TURNS.acquire(address.part(&user)).await,
            TURNS.acquire(address).await,
        );
        let place = Arc::clone(&self.password_checks).acquire_owned().await;
        drop(turns);
        let (users, name) = (Arc::clone(&known.users), user.clone());
        let knows = spawn_blocking(move || {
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

fn log_in_by_certificate(user: &Principal) -> Visitor {
    http_audit::note_login(crate::login_audit::CERTIFICATE, Ok(user));
    Visitor::User(user.clone())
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
