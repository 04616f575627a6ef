//! Serves the connections that this broker opens to itself (`common/client/in_process.rs`).
//!
//! They use no socket and no TLS, and the listeners' connection limits do not apply. In all other respects they are ordinary connections:
//! the client is anonymous until it authenticates as a node of the cluster.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::connection::{Authentication, Connection, Limits};
use crate::listener::report;
use crate::transport::Transport;
use dohle_data_plane::BrokerHosts;
use dohle_host::log_limit::Repeated;
use dohle_net::listener_security::ListenerSecurity;
use dohle_net::login::Login;
use dohle_node::Node;
use dohle_security::Principal;

/// The client address in logs and request contexts.
const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Further connections wait in the backlog.
const MAX_CONNECTIONS: usize = 10_000;

/// Returns after `shutdown` has turned true and every connection has closed, or after half of the shutdown timeout.
pub fn serve(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(mut backlog) = node.cluster.brokers.take_backlog() else {
            return;
        };
        let security = Arc::new(ListenerSecurity::in_process(&node.config()));
        let bad_input = Arc::new(Repeated::default());
        let mut connections = JoinSet::new();
        loop {
            let (listener, stream) = tokio::select! {
                Some(incoming) = backlog.recv(), if connections.len() < MAX_CONNECTIONS => incoming,
                Some(_) = connections.join_next() => continue,
                _ = shutdown.changed() => break,
            };
            let connection = Connection::new(
                Arc::clone(&node),
                Transport::in_process(stream, PEER),
                Arc::clone(&listener),
                BrokerHosts::Registered,
                Limits::of(&node.config()),
                Authentication {
                    principal: Principal::anonymous(),
                    login: Login::new(Arc::clone(&security), Vec::new()),
                },
            );
            node.metrics.connection_opened();
            let (node, bad_input) = (Arc::clone(&node), Arc::clone(&bad_input));
            let shutdown = shutdown.clone();
            connections.spawn(async move {
                let closed = connection.serve(shutdown).await;
                report(&node, &listener, PEER, &closed, &bad_input);
            });
        }
        drop(backlog);
        let drain_ms = u64::try_from(node.config().shutdown_timeout_ms / 2).unwrap_or(0);
        let drained = async { while connections.join_next().await.is_some() {} };
        // Dropping the set aborts the remaining connections.
        let _ = tokio::time::timeout(std::time::Duration::from_millis(drain_ms), drained).await;
    })
}
