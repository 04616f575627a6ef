//! A pool of idle connections to the cluster's brokers, for occasional requests.
//!
//! [`Cluster::call_broker`] and [`Cluster::client`] reach this node's own broker through memory, because its advertised address may work only
//! for others. Callers therefore need no special case for the local broker.
//!
//! Each connection carries one request at a time, so no caller waits behind another's response. Requests must be safe to repeat: if a
//! pooled connection has closed, the request is sent again on a new one.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::broker_connection::{
    AnyRequest, BrokerConnection, Caller, ConnectionError, InterBrokerRequest, client_of_cluster,
    local_broker,
};
use crate::Cluster;
use dohle_base::types::NodeId;
use dohle_client::Client;
use dohle_client::connection::decode;
use dohle_client::in_process::Incoming;
use dohle_controller::request_target::{POLL_INTERVAL_MS, RequestTarget};

const POLL_INTERVAL: Duration = Duration::from_millis(POLL_INTERVAL_MS);

/// The maximum number of idle connections to one broker.
pub(crate) const IDLE: usize = 16;

/// The maximum number of in-process connections that wait to be accepted.
const BACKLOG: usize = 128;

#[derive(Debug)]
pub struct BrokerPool {
    /// With the process to which they lead. A replaced process may still be running, and must get no requests.
    idle: Mutex<HashMap<NodeId, (RequestTarget, Vec<BrokerConnection>)>>,
    in_process: mpsc::Sender<Incoming>,
    backlog: Mutex<Option<mpsc::Receiver<Incoming>>>,
}

impl Default for BrokerPool {
    fn default() -> Self {
        let (in_process, backlog) = mpsc::channel(BACKLOG);
        Self {
            idle: Mutex::default(),
            in_process,
            backlog: Mutex::new(Some(backlog)),
        }
    }
}

impl BrokerPool {
    /// Returns the queue of in-process connections, once. Dropping the queue refuses further connections.
    pub fn take_backlog(&self) -> Option<mpsc::Receiver<Incoming>> {
        self.backlog.lock().take()
    }

    fn take(&self, to: NodeId, target: RequestTarget) -> Option<BrokerConnection> {
        let mut idle = self.idle.lock();
        let (process, idle) = idle.entry(to).or_insert_with(|| (target, Vec::new()));
        if std::mem::replace(process, target) != target {
            idle.clear();
        }
        idle.pop()
    }

    fn put(&self, to: NodeId, target: RequestTarget, connection: BrokerConnection) {
        if let Some((process, idle)) = self.idle.lock().get_mut(&to)
            && *process == target
            && idle.len() < IDLE
        {
            idle.push(connection);
        }
    }
}

impl Cluster {
    /// Returns a client for this node's cluster, which authenticates as this node.
    pub fn client(&self) -> Result<Client, ConnectionError> {
        let config = self.config();
        let caller = Caller {
            me: self.id,
            config: &config,
            keys: &self.own_keys,
        };
        let image = self.metadata();
        let local = local_broker(caller, &image, self.brokers.in_process.clone())?;
        let client = client_of_cluster(caller, format!("broker-{}-pages", self.id), image)?;
        Ok(client.with_local_broker(local))
    }

    /// Sends a request to any broker, including this one. Fails after `request.timeout.ms`, or as soon as the broker is fenced or restarts.
    pub async fn call_broker<R: InterBrokerRequest>(
        &self,
        to: NodeId,
        request: &R,
    ) -> Result<R::Response, ConnectionError> {
        let target = RequestTarget::of(&self.metadata(), to);
        let (connection, body) = self.exchange(to, request).await?;
        let response = decode::<R>(body, R::VERSION)?;
        self.brokers.put(to, target, connection);
        Ok(response)
    }

    fn exchange<'a>(
        &'a self,
        to: NodeId,
        request: &'a dyn AnyRequest,
    ) -> BoxFuture<'a, Result<(BrokerConnection, Bytes), ConnectionError>> {
        Box::pin(async move {
            let timeout_ms = u64::try_from(self.config().request_timeout_ms).unwrap_or(0);
            let response = self.exchange_without_timeout(to, request);
            let response = tokio::time::timeout(Duration::from_millis(timeout_ms), response);
            let response = self.while_live(to, response).await;
            let response =
                response.ok_or_else(|| io::Error::from(io::ErrorKind::HostUnreachable))?;
            response.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
        })
    }

    async fn exchange_without_timeout(
        &self,
        to: NodeId,
        request: &dyn AnyRequest,
    ) -> Result<(BrokerConnection, Bytes), ConnectionError> {
        let target = RequestTarget::of(&self.metadata(), to);
        while let Some(mut connection) = self.brokers.take(to, target) {
            let response = connection.exchange(request).await;
            match response {
                Ok(body) => return Ok((connection, body)),
                // The connection closed while it was idle.
                Err(ConnectionError::Io(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let mut connection = self
            .connect_broker(to, format!("broker-{}", self.id))
            .await?;
        let body = connection.exchange(request).await?;
        Ok((connection, body))
    }

    /// Returns `None` if the broker is fenced or restarts before `work` ends.
    pub async fn while_live<T>(&self, broker: NodeId, work: impl Future<Output = T>) -> Option<T> {
        let target = RequestTarget::of(&self.metadata(), broker);
        while_live(work, || target.is_live(&self.metadata())).await
    }

    /// Opens a connection outside the pool.
    pub fn connect_broker(
        &self,
        to: NodeId,
        client: String,
    ) -> BoxFuture<'_, Result<BrokerConnection, ConnectionError>> {
        Box::pin(async move {
            let (image, config) = (self.metadata(), self.config());
            let caller = Caller {
                me: self.id,
                config: &config,
                keys: &self.own_keys,
            };
            if to == self.id {
                let backlog = self.brokers.in_process.clone();
                BrokerConnection::in_process(caller, client, &image, backlog).await
            } else {
                BrokerConnection::to(to, caller, client, &image).await
            }
        })
    }
}

/// Returns `None` if the broker disappears before it responds.
async fn while_live<T>(answer: impl Future<Output = T>, is_there: impl Fn() -> bool) -> Option<T> {
    let mut answer = pin!(answer);
    loop {
        if let Ok(answer) = tokio::time::timeout(POLL_INTERVAL, &mut answer).await {
            return Some(answer);
        }
        if !is_there() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_is_awaited_while_the_broker_is_live() {
        let started = Instant::now();
        let slow = async {
            sleep(Duration::from_secs(20)).await;
            7
        };
        assert_eq!(while_live(slow, || true).await, Some(7));
        assert_eq!(started.elapsed(), Duration::from_secs(20));

        let started = Instant::now();
        let is_there = || started.elapsed() < Duration::from_secs(2);
        let never = sleep(Duration::from_secs(30));
        assert_eq!(while_live(never, is_there).await, None);
        assert_eq!(started.elapsed(), Duration::from_secs(2));
    }
}
