//! Sockets: the Kafka listeners and the HTTP endpoint.

mod client_certificates;
mod connection;
mod failed_login;
pub mod http;
pub mod http_access;
mod http_limit;
mod http_logs;
pub mod http_routes;
pub mod https;
mod https_client;
mod kernel_tls;
pub(crate) mod keystore;
pub mod listener;
pub mod listener_security;
mod login;
pub mod oauth_keys;
mod outbox;
mod pipeline;
pub mod same_site;
pub mod server_certificates;
mod server_key;
mod throttle;
pub mod tls;
mod transport;
