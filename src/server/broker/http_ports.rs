//! Binds the node's HTTP ports.

use std::io::{Error, ErrorKind};

use tokio::net::TcpListener;

use crate::{BrokerError, reason};
use dohle_base::config::{BrokerConfig, HostPort};
use dohle_host::listen::{listen, resolve};

const MAIN: &str = "http.listen";
const BACKLOG: i32 = 128;

pub(crate) fn split_list(addresses: &str) -> impl Iterator<Item = &str> {
    let addresses = addresses.split(',').map(str::trim);
    addresses.filter(|address| !address.is_empty())
}

pub(crate) fn host_and_port(address: &str) -> std::io::Result<HostPort> {
    let cause = "the port is missing or is not a number";
    HostPort::split(address).ok_or_else(|| Error::new(ErrorKind::InvalidInput, cause))
}

async fn bind(address: &str) -> std::io::Result<TcpListener> {
    let HostPort { host, port } = host_and_port(address)?;
    listen(&resolve(&host, port).await?, BACKLOG, |_| Ok(()))
}

fn failed(key: &'static str, address: &str, reason: String) -> BrokerError {
    let address = address.to_owned();
    BrokerError::Address {
        key,
        address,
        reason,
    }
}

/// Kafka's files have no HTTP port, so two nodes on one machine both want the default. The second then takes a free port.
pub(crate) async fn bind_main(config: &BrokerConfig) -> Result<Option<TcpListener>, BrokerError> {
    let address = &config.http_listen;
    if address.is_empty() {
        return Ok(None);
    }
    let error = match bind(address).await {
        Ok(socket) => return Ok(Some(socket)),
        Err(error) if error.kind() == ErrorKind::AddrInUse => error,
        Err(error) => return Err(failed(MAIN, address, reason(&error))),
    };
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    if config.origin(MAIN).is_some() {
        return Err(failed(MAIN, address, reason(&error)));
    }
    let socket = bind(&format!("{host}:0")).await;
    let socket = socket.map_err(|error| failed(MAIN, address, reason(&error)))?;
    let port = socket.local_addr().map_or(0, |own| own.port());
    dohle_base::warn!(%address, port, "the default HTTP port is in use; using a free port. Commands and monitoring need a fixed one: add http.listen={host}:PORT");
    Ok(Some(socket))
}

pub(crate) async fn bind_registry(addresses: &str) -> Result<Vec<TcpListener>, BrokerError> {
    let mut sockets = Vec::new();
    for address in split_list(addresses) {
        let socket = bind(address).await;
        sockets.push(
            socket.map_err(|error| failed("schema.registry.listen", address, reason(&error)))?,
        );
    }
    Ok(sockets)
}

/// The image sets these addresses by default, and several nodes may share one network. A conflict therefore does not prevent the start.
pub(crate) async fn bind_redpanda(config: &BrokerConfig) -> Vec<TcpListener> {
    let mut sockets = Vec::new();
    for address in split_list(&config.http_redpanda_listen) {
        match bind(address).await {
            Ok(socket) => sockets.push(socket),
            Err(error) => {
                dohle_base::warn!(%address, %error, "cannot listen on http.redpanda.listen; Redpanda's health checks do not reach this node");
            }
        }
    }
    sockets
}
