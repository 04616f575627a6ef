//! The reasons for rejecting an HTTP request, with their log messages and responses.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};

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
    /// No listener accepts a password, or each that does also requires a certificate.
    PasswordAlone,
    InTheClear,
    MayNot,
    TooSoon,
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
            Self::TooSoon => {
                "this node has not joined the cluster yet, or has not fetched the OAuth token's key"
            }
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
                let message = "authentication required: use http.token, or log in as an authorized user (as admin, if console.password is set). For /metrics, use http.metrics.token\n";
                return (StatusCode::UNAUTHORIZED, AUTH_CHALLENGE, message).into_response();
            }
            Self::NeedsToken => (
                StatusCode::UNAUTHORIZED,
                "authentication required: use http.token, or http.metrics.token for /metrics\n",
            ),
            Self::WrongToken => (StatusCode::UNAUTHORIZED, "invalid token\n"),
            Self::WrongPassword => {
                let message = "invalid user name or password\n";
                return (StatusCode::UNAUTHORIZED, AUTH_CHALLENGE, message).into_response();
            }
            Self::PasswordAlone => (
                StatusCode::UNAUTHORIZED,
                "password login is disabled because no listener accepts a password without a client certificate: use http.token\n",
            ),
            Self::InTheClear => (
                StatusCode::FORBIDDEN,
                "passwords are accepted only over TLS (http.tls=true) or from localhost\n",
            ),
            Self::MayNot => (
                StatusCode::FORBIDDEN,
                "this user is not authorized to alter the cluster (changes require Alter on the cluster, except that log levels require AlterConfigs)\n",
            ),
            Self::TooSoon => (
                StatusCode::SERVICE_UNAVAILABLE,
                "cannot log in until this node has joined the cluster and, for an OAuth token, has fetched its key\n",
            ),
        };
        (status, message).into_response()
    }
}
