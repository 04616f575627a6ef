//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use std::sync::Arc;

use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_controller::image::MetadataImage;

use crate::clients::client_metrics::{Client, ClientMetrics, Wanted};
use crate::hooks::Hooks;
use crate::monitoring::diagnostics;
use crate::node::{Node, NodeParts};
use dohle_metadata_driver::peers::broker_connection::{ConnectionError, InterBrokerRequest};

impl Node {
    /// A node that serves the core's diagnostic queries, and has no services.
    pub fn new(parts: NodeParts) -> Self {
        let mut hooks = Hooks::default();
        diagnostics::register_handlers(&mut hooks);
        let mut node = Self::without_hooks(parts);
        node.hooks = Arc::new(hooks);
        node
    }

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
