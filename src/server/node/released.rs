//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_controller::image::MetadataImage;

use crate::Node;
use crate::clients::client_metrics::{Client, ClientMetrics, Wanted};
use dohle_metadata_driver::peers::broker_connection::{ConnectionError, InterBrokerRequest};

impl Node {
    pub async fn ask_broker<R: InterBrokerRequest>(
        &self,
        to: NodeId,
        request: &R,
    ) -> Result<R::Response, ConnectionError> {
        self.call_broker(to, request).await
    }
}

impl ClientMetrics {
    pub fn ask(
        &self,
        image: &MetadataImage,
        client: &Client,
        now: Tick,
    ) -> Result<Wanted, ErrorCode> {
        self.get_subscription(image, client, now)
    }

    pub fn let_ask(&self, client: &Client) {
        self.reset_request_interval(client);
    }
}
