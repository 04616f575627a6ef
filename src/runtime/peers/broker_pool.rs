//! A pool of idle connections to other brokers, for occasional requests.
//!
//! Each connection carries one request at a time, so no caller waits behind another's response. Requests must be safe to repeat: if a
//! pooled connection has closed, the request is sent again on a new one.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;

use super::broker_connection::{
    Asks, BrokerConnection, Caller, ConnectionError, client_of_cluster,
};
use crate::node::Node;
use dohle_base::types::NodeId;
use dohle_client::Client;
use dohle_controller::request_target::{Addressee, LOOK_EVERY_MS};

const LOOK_EVERY: Duration = Duration::from_millis(LOOK_EVERY_MS);

/// Connections to one broker that wait for the next request, at most.
pub(crate) const IDLE: usize = 16;

#[derive(Debug, Default)]
pub struct BrokerPool {
    idle: Mutex<HashMap<NodeId, Vec<BrokerConnection>>>,
}

impl BrokerPool {
    fn take(&self, to: NodeId) -> Option<BrokerConnection> {
        self.idle.lock().get_mut(&to)?.pop()
    }

    fn put(&self, to: NodeId, connection: BrokerConnection) {
        let mut idle = self.idle.lock();
        let idle = idle.entry(to).or_default();
        if idle.len() < IDLE {
            idle.push(connection);
        }
    }
}

impl Node {
    /// Of the cluster that this node is part of, as itself.
    pub fn client(&self) -> Result<Client, ConnectionError> {
        let config = self.config();
        let caller = Caller {
            me: self.id,
            config: &config,
            keys: &self.own_keys,
        };
        client_of_cluster(caller, format!("broker-{}-pages", self.id), self.metadata())
    }

    /// Asks another broker, for as long as `request.timeout.ms` says, or until it is fenced or replaced by another process: it is for somebody else
    /// to answer then.
    pub async fn ask_broker<R: Asks>(
        &self,
        to: NodeId,
        request: &R,
    ) -> Result<R::Response, ConnectionError> {
        let timeout_ms = u64::try_from(self.config().request_timeout_ms).unwrap_or(0);
        let asked = Addressee::of(&self.metadata(), to);
        let answer = self.ask_within(to, request);
        let answer = tokio::time::timeout(Duration::from_millis(timeout_ms), answer);
        let answer = while_there(answer, || asked.is_there(&self.metadata())).await;
        let answer = answer.ok_or_else(|| io::Error::from(io::ErrorKind::HostUnreachable))?;
        answer.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }

    async fn ask_within<R: Asks>(
        &self,
        to: NodeId,
        request: &R,
    ) -> Result<R::Response, ConnectionError> {
        while let Some(mut connection) = self.brokers.take(to) {
            match connection.ask(request).await {
                Ok(answer) => {
                    self.brokers.put(to, connection);
                    return Ok(answer);
                }
                // It had ended while it was idle.
                Err(ConnectionError::Io(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let client = format!("broker-{}", self.id);
        let (image, config) = (self.metadata(), self.config());
        let caller = Caller {
            me: self.id,
            config: &config,
            keys: &self.own_keys,
        };
        let opened = BrokerConnection::to(to, caller, client, &image);
        let mut connection = opened.await?;
        let answer = connection.ask(request).await?;
        self.brokers.put(to, connection);
        Ok(answer)
    }
}

/// `None` when who should answer is gone before he has.
async fn while_there<T>(answer: impl Future<Output = T>, is_there: impl Fn() -> bool) -> Option<T> {
    let mut answer = pin!(answer);
    loop {
        if let Ok(answer) = tokio::time::timeout(LOOK_EVERY, &mut answer).await {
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
    async fn an_answer_is_waited_for_as_long_as_there_is_somebody_to_give_it() {
        let began = Instant::now();
        let slow = async {
            sleep(Duration::from_secs(20)).await;
            7
        };
        assert_eq!(while_there(slow, || true).await, Some(7));
        assert_eq!(began.elapsed(), Duration::from_secs(20));

        let began = Instant::now();
        let is_there = || began.elapsed() < Duration::from_secs(2);
        let never = sleep(Duration::from_secs(30));
        assert_eq!(while_there(never, is_there).await, None);
        assert_eq!(began.elapsed(), Duration::from_secs(2));
    }
}
