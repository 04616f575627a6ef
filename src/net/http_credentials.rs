//! The credentials of an HTTP request: its `Authorization` header, and the client certificate of its connection.
//!
//! The header takes precedence, even if it is invalid, so that a user behind a proxy does not get the permissions of the proxy's certificate.

use axum::http::{HeaderMap, header};

use crate::listener_security::Secured;
use dohle_base::config::{BrokerConfig, ClientAuth, PAGES};
use dohle_security::Principal;
use dohle_security::http_login::Shown;

const HTTP_MAPPING_RULES: &str = "listener.name.http.ssl.principal.mapping.rules";

#[derive(Clone)]
pub struct Presented {
    pub(crate) header: Shown,
    /// `None` if the header has credentials.
    pub(crate) certificate_user: Option<Principal>,
}

impl Presented {
    pub(crate) fn new(headers: &HeaderMap, certificate_user: Option<&Principal>) -> Self {
        let header = headers.get(header::AUTHORIZATION);
        let header = Shown::parse(header.map(|value| value.as_bytes()));
        let certificate_user = certificate_user
            .filter(|_| header == Shown::Nothing)
            .cloned();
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

/// Whether the HTTP port has an option whose only purpose is to log clients in by certificate.
pub(crate) fn enables_certificate_login(config: &BrokerConfig) -> bool {
    config.for_listener(PAGES, None).ssl_client_auth == ClientAuth::Requested
        || config
            .of_listeners()
            .any(|(name, ..)| name == HTTP_MAPPING_RULES)
}

/// Whether SASL is the only way to log in to a Kafka listener. A certificate that the HTTP port requires is then a second factor.
pub(crate) fn is_sasl_only(listeners: &Secured) -> bool {
    let kafka = || listeners.iter().filter(|(name, _)| name != PAGES);
    kafka().any(|(_, security)| security.sasl.is_some())
        && !kafka().any(|(_, security)| security.has_certificate_login())
}
