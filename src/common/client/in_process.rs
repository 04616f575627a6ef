//! Connects a broker's own client to that broker through memory.
//!
//! A broker often cannot reach the address that it advertises, for example behind a container's published port or a load balancer.

use std::io;
use std::sync::Arc;

use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use crate::Address;
use crate::connection::{Connection, ConnectionError};

/// The bytes that a connection buffers in each direction.
const BUFFER_BYTES: usize = 256 << 10;

/// The broker's end of a new connection, and the listener whose addresses its responses contain.
pub type Incoming = (Arc<str>, DuplexStream);

/// The broker that runs in this process.
#[derive(Debug, Clone)]
pub struct LocalBroker {
    pub(crate) id: i32,
    pub(crate) address: Address,
    listener: Arc<str>,
    backlog: mpsc::Sender<Incoming>,
}

impl LocalBroker {
    /// `address` is the advertised address of `listener`. It identifies the broker and is never dialed.
    pub fn new(id: i32, listener: &str, address: Address, backlog: mpsc::Sender<Incoming>) -> Self {
        Self {
            id,
            address,
            listener: listener.into(),
            backlog,
        }
    }

    /// Waits while the backlog is full. Fails once the broker has stopped accepting connections.
    pub async fn connect(
        &self,
        client_id: String,
        max_response_bytes: usize,
    ) -> Result<Connection, ConnectionError> {
        let (client, broker) = tokio::io::duplex(BUFFER_BYTES);
        let queued = self.backlog.send((Arc::clone(&self.listener), broker));
        let queued = queued.await;
        queued.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
        Ok(Connection::in_process(
            client,
            client_id,
            max_response_bytes,
        ))
    }
}
