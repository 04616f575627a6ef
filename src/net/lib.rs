//! Sockets: the Kafka listeners and the HTTP endpoint.

mod connection;
mod failed_login;
pub mod http;
pub mod http_access;
#[doc(hidden)]
pub mod http_audit;
#[doc(hidden)]
pub mod http_caller;
mod http_limit;
mod http_logs;
mod http_metrics;
pub mod http_routes;
pub mod https;
mod https_client;
#[doc(hidden)]
pub mod in_process;
mod kerberos;
mod kernel_tls;
pub mod listener;
pub mod listener_security;
mod login;
mod login_audit;
#[doc(hidden)]
pub mod node_identity;
pub mod oauth_keys;
#[doc(hidden)]
pub mod oauth_tokens;
mod outbox;
mod pipeline;
pub mod same_site;
mod sasl_exchange;
#[doc(hidden)]
pub mod single_sign_on;
mod throttle;
pub mod tls;
mod transport;

#[doc(hidden)]
pub use kerberos::warnings as kerberos_warnings;
