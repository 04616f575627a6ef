//! The credentials of an HTTP request: its `Authorization` header, and the client certificate of its connection.
//!
//! A user behind a proxy must not get the permissions of the proxy's certificate, and a request need not reveal that a proxy has forwarded it.
//! A certificate is therefore a login only if the operator has chosen that. Even then, the header takes precedence although it may be invalid.

use axum::http::{HeaderMap, header};

use crate::external_url::ExternalUrls;
use crate::http_access::Users;
use crate::listener_security::Secured;
use dohle_base::config::{BrokerConfig, ClientAuth, PAGES, SecurityProtocol};
use dohle_security::Principal;
use dohle_security::http_login::Shown;

const HTTP_MAPPING_RULES: &str = "listener.name.http.ssl.principal.mapping.rules";

#[derive(Clone)]
pub struct Presented {
    pub(crate) header: Shown,
    /// `None` if the request has an `Authorization` header, or a proxy has forwarded it.
    pub(crate) certificate_user: Option<Principal>,
}

impl Presented {
    pub(crate) fn new(headers: &HeaderMap, certificate_user: Option<&Principal>) -> Self {
        let header = headers.get(header::AUTHORIZATION);
        let certificate_user = certificate_user
            .filter(|_| header.is_none() && !is_forwarded(headers))
            .cloned();
        let header = match Shown::parse(header.map(|value| value.as_bytes())) {
            Shown::Bearer(token) => password_in(&token).unwrap_or(Shown::Bearer(token)),
            header => header,
        };
        Self {
            header,
            certificate_user,
        }
    }

    /// Whether the request has a password or a token. Unlike a certificate, these can be guessed.
    pub fn has_secret(&self) -> bool {
        self.header != Shown::Nothing
    }

    /// The user that the request claims to be, for the log.
    pub(crate) fn user_name(&self) -> Option<String> {
        let name = match &self.header {
            Shown::Basic { user, .. } => Some(user.as_str()),
            Shown::Nothing | Shown::Bearer(_) => {
                self.certificate_user.as_ref().map(Principal::name)
            }
        };
        name.map(crate::failed_login::shown)
    }
}

impl From<Shown> for Presented {
    fn from(header: Shown) -> Self {
        Self {
            header,
            certificate_user: None,
        }
    }
}

/// Every Iceberg client can send a bearer token, but not a password. The token `basic:USER:PASSWORD` therefore stands for a Basic login.
fn password_in(token: &str) -> Option<Shown> {
    let (user, password) = token.strip_prefix("basic:")?.split_once(':')?;
    let (user, password) = (user.to_owned(), password.to_owned());
    Some(Shown::Basic { user, password })
}

/// Any client can send these headers, but only loses its login by doing so.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| {
        let name = name.as_str();
        name.starts_with("x-forwarded-") || matches!(name, "forwarded" | "via" | "x-real-ip")
    })
}

/// The operator's choice of the certificates that are logins. Any other certificate only admits the connection.
pub(crate) struct CertificateLogins {
    /// The HTTP port's own mapping rules have no other purpose than logins, and can exclude a proxy.
    has_mapping_rules: bool,
    is_optional: bool,
    super_users: String,
}

impl CertificateLogins {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        Self {
            has_mapping_rules: config
                .of_listeners()
                .any(|(name, ..)| name == HTTP_MAPPING_RULES),
            is_optional: config.for_listener(PAGES, None).ssl_client_auth == ClientAuth::Requested,
            super_users: config.super_users.clone(),
        }
    }

    /// Whether users need another login as well, because they have one or may connect through a proxy.
    pub(crate) fn is_second_factor(&self, listeners: &Secured, urls: &ExternalUrls) -> bool {
        let has_sasl = listeners
            .iter()
            .any(|(_, security)| security.sasl.is_some());
        !self.has_mapping_rules && (urls.first_origin().is_some() || has_sasl && !self.is_optional)
    }

    pub(crate) fn is_chosen(&self, user: &Principal, users: &dyn Users) -> bool {
        let principal = format!("User:{}", user.name());
        let mut super_users = self.super_users.split(';').map(str::trim);
        self.has_mapping_rules
            || super_users.any(|name| name == principal)
            || users.has_allow_acl(&principal)
    }
}

/// Warns if the certificate of a super user is a login without an option for that. Brokers are often super users, and proxies often share their certificates.
pub fn super_user_warning(config: &BrokerConfig) -> Option<&'static str> {
    let logins = CertificateLogins::new(config);
    let protocols = &config.listener_security_protocol_map;
    let mut protocols = config
        .listeners
        .iter()
        .filter_map(|listener| protocols.get(&listener.name));
    let is_implied = config.http_tls
        && !config.listeners.is_empty()
        && config.for_listener(PAGES, None).ssl_client_auth != ClientAuth::None
        && config.http_external_url.trim().is_empty()
        && (logins.is_optional || !protocols.any(SecurityProtocol::has_sasl))
        && !logins.has_mapping_rules;
    (is_implied && !config.super_users.trim().is_empty()).then_some(
        "super.users: the certificates of these users are logins on the HTTP port. If a reverse proxy presents one, such as the broker's own, \
         its visitors are super users. Set http.external.url if there is a proxy, or choose the logins with listener.name.http.ssl.principal.mapping.rules",
    )
}
