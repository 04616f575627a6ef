//! Connections to other brokers that are asked something now and then: they are kept while nobody needs them.
//!
//! One request at a time goes over each, so that no one waits for another's answer. What may be asked twice may be
//! asked here: where a connection has ended meanwhile, a new one is.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;

use super::broker_connection::{
    Asks, BrokerConnection, Caller, ConnectionError, client_of_cluster,
};
use super::node::Node;
use crate::client::Client;
use crate::controller::image::MetadataImage;
use crate::types::{NodeId, Zxid};

/// So often it is looked whether the broker that is asked is still there.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Connections to one broker that wait for the next request, at most.
pub(super) const IDLE: usize = 16;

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
        let epoch = || who_answers(&self.metadata(), to);
        let asked = epoch();
        let answer = self.ask_within(to, request);
        let answer = tokio::time::timeout(Duration::from_millis(timeout_ms), answer);
        let is_there = || asked.is_some() && epoch() == asked;
        let answer = while_there(answer, is_there).await;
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

/// By its broker epoch. One that stops answers until it is fenced, and leads what nobody has taken over yet.
fn who_answers(image: &MetadataImage, id: NodeId) -> Option<Zxid> {
    let broker = image.broker(id).filter(|broker| !broker.fenced);
    broker.map(|broker| broker.epoch)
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
    use crate::controller::command::{ChangeBroker, Command};
    use crate::controller::testing::{cluster_of, fence, run};

    #[test]
    fn a_broker_answers_until_it_is_fenced() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        let epoch = image.broker(NodeId(2)).unwrap().epoch;
        assert_eq!(who_answers(&image, NodeId(2)), Some(epoch));
        let stops = ChangeBroker {
            id: NodeId(2),
            epoch,
            fenced: None,
            in_controlled_shutdown: Some(true),
            offline_directories: None,
            cordoned_directories: None,
            gone_with: None,
        };
        run(&mut image, Command::ChangeBroker(stops));
        assert!(!image.is_active(NodeId(2)));
        assert_eq!(who_answers(&image, NodeId(2)), Some(epoch));
        fence(&mut image, 2);
        assert_eq!(who_answers(&image, NodeId(2)), None);
        assert_eq!(who_answers(&image, NodeId(3)), None);
    }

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
