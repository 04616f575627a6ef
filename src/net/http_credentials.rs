//! The credentials of an HTTP request: its `Authorization` header, and the client certificate of its connection.
//!
//! A user behind a proxy must not get the permissions of the proxy's certificate. The header therefore takes precedence even if it is invalid, and
//! the certificate of a forwarded request is ignored.

use axum::http::{HeaderMap, header};

use crate::external_url::ExternalUrls;
use crate::listener_security::Secured;
use dohle_base::config::{BrokerConfig, ClientAuth, PAGES};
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
        let header = Shown::parse(header.map(|value| value.as_bytes()));
        Self {
            header,
            certificate_user,
        }
    }

    /// Whether the request has a password or a token. Unlike a certificate, these can be guessed.
    pub fn has_secret(&self) -> bool {
        self.header != Shown::Nothing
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

/// Any client can send these headers, but only loses its login by doing so.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| {
        let name = name.as_str();
        name.starts_with("x-forwarded-") || matches!(name, "forwarded" | "via" | "x-real-ip")
    })
}

/// Whether the HTTP port has an option whose only purpose is to log clients in by certificate. Behind a proxy, only mapping rules count, because
/// they can exclude the proxy.
pub(crate) fn enables_certificate_login(config: &BrokerConfig) -> bool {
    let is_requested = config.for_listener(PAGES, None).ssl_client_auth == ClientAuth::Requested;
    (is_requested && config.http_external_url.trim().is_empty())
        || config
            .of_listeners()
            .any(|(name, ..)| name == HTTP_MAPPING_RULES)
}

/// Whether users have another login, or may connect through a proxy. A certificate then only admits the connection, unless
/// `enables_certificate_login` applies.
pub(crate) fn is_second_factor(listeners: &Secured, urls: &ExternalUrls) -> bool {
    urls.first_origin().is_some()
        || listeners
            .iter()
            .any(|(_, security)| security.sasl.is_some())
}
