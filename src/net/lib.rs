//! Sockets: the Kafka listeners and the HTTP endpoint.

mod connection;
mod failed_login;
pub mod http;
pub mod http_access;
pub mod http_audit;
pub mod http_caller;
mod http_limit;
mod http_logs;
mod http_metrics;
pub mod http_routes;
pub mod https;
mod https_client;
pub mod in_process;
mod kerberos;
mod kernel_tls;
pub mod listener;
pub mod listener_security;
mod login;
mod login_audit;
pub mod node_identity;
pub mod oauth_keys;
pub mod oauth_tokens;
mod outbox;
mod pipeline;
pub mod same_site;
mod sasl_exchange;
pub mod single_sign_on;
mod throttle;
pub mod tls;
mod transport;

pub use kerberos::warnings as kerberos_warnings;
