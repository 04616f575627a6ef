//! Sockets: the Kafka listeners and the HTTP endpoint.

pub(crate) mod bearers;
mod client_certificates;
mod connection;
pub(crate) mod http;
pub mod http_access;
mod http_limit;
mod http_links;
mod http_logs;
pub mod https;
mod https_client;
mod kept_out;
mod kernel_tls;
pub(crate) mod keystore;
pub(crate) mod listener;
pub(crate) mod listener_security;
mod login;
mod outbox;
mod pipeline;
pub mod server_certificates;
mod server_key;
mod throttle;
pub(crate) mod tls;
mod transport;
