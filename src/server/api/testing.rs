//! A complete in-memory node for the API tests.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::sync::Arc;

use crate::APIS;
use dohle_base::config::BrokerConfig;
use dohle_base::metrics::Metrics;
use dohle_node::Node;

/// Node 1, registered, with metrics for every API.
pub async fn node(config: BrokerConfig) -> Arc<Node> {
    let metrics = Metrics::new(APIS.iter().map(|api| (api.key, api.name))).unwrap();
    dohle_node::testing::node_with(config, metrics).await
}
