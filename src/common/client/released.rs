//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use kafka_protocol::protocol::Request;

use crate::connection::{Connection, ConnectionError};
use crate::{Client, ClientError, Producer, To};
use dohle_base::types::ProducerId;

impl Client {
    pub async fn ask<R: Request>(&self, to: To, request: &R) -> Result<R::Response, ClientError> {
        self.call(to, request).await
    }

    pub async fn ask_by_ids<R: Request>(
        &self,
        to: To,
        request: &R,
    ) -> Result<(i16, R::Response), ClientError> {
        self.call_with_topic_ids(to, request).await
    }

    pub async fn asks_controllers(&self) -> Result<bool, ClientError> {
        self.is_connected_to_controller().await
    }
}

impl Connection {
    pub async fn ask<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, ConnectionError> {
        self.call(request, version).await
    }

    pub async fn tell<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<(), ConnectionError> {
        self.send_one_way(request, version).await
    }
}

impl Producer<'_> {
    pub fn telling(self, callback: fn(&ClientError)) -> Self {
        self.on_slow_retry(callback)
    }

    pub fn go_on_as(&mut self, partition: i32, id: ProducerId, sequence: i32) {
        self.resume_as(partition, id, sequence);
    }
}
