//! Records logins on Kafka listeners, and rejected TLS handshakes, in the audit log.

use std::io;
use std::net::SocketAddr;

use crate::closed::Closed;
use dohle_audit_events::{Actor, Event};
use dohle_node::hooks::Hooks;
use dohle_security::Principal;

pub const CERTIFICATE: &str = "mTLS";

/// Records a successful login, unless the client is one of the cluster's own nodes.
pub fn succeeded(
    hooks: &Hooks,
    actor: impl FnOnce() -> Actor,
    principal: &Principal,
    mechanism: &str,
    kerberos_principal: Option<&str>,
) {
    if !principal.is_server() {
        hooks.emit(|| {
            Event::login(actor().logged_in_as(principal), mechanism).with_user(kerberos_principal)
        });
    }
}

/// Records a failed login if that is why the connection was closed.
pub fn closed(hooks: &Hooks, actor: impl FnOnce() -> Actor, closed: &Closed) {
    match closed {
        Closed::Login(failure) => hooks.emit(|| {
            let certificate = failure.certificate.as_deref();
            let mechanism = failure.mechanism.as_deref();
            let mechanism = mechanism.or(certificate.map(|_| CERTIFICATE));
            let user = failure.user.as_deref().or(certificate);
            let reason = match &failure.detail {
                Some(detail) => format!("{}: {detail}", failure.why),
                None => failure.why.to_owned(),
            };
            Event::failed_login(actor(), mechanism.unwrap_or("none"), user, &reason)
        }),
        Closed::Handshake(error) => handshake_failed(hooks, actor, error),
        _ => {}
    }
}

/// Like `closed`, for a client that was rejected before its first request. Returns `cause`.
pub fn rejected(hooks: &Hooks, listener: &str, client: SocketAddr, cause: Closed) -> Closed {
    closed(hooks, || Actor::kafka(client, listener, None), &cause);
    cause
}

/// Ignores timeouts and disconnects, which every TCP health check causes. rustls reports its own errors as invalid data.
pub(crate) fn handshake_failed(hooks: &Hooks, actor: impl FnOnce() -> Actor, error: &io::Error) {
    if error.kind() == io::ErrorKind::InvalidData {
        hooks.emit(|| Event::failed_login(actor(), "TLS", None, &error.to_string()));
    }
}
