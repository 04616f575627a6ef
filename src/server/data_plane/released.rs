//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use dohle_base::config::BrokerConfig;
use dohle_node::clients::networks::Networks;

use crate::{BrokerHosts, ConnectionEndpoint};

impl BrokerHosts {
    pub fn told(
        config: &BrokerConfig,
        endpoint: ConnectionEndpoint<'_>,
        networks: impl FnOnce() -> Networks,
    ) -> Self {
        Self::for_connection(config, endpoint, networks)
    }
}

impl dohle_protocol::fetch::HasLength for crate::FileRange {
    fn length(&self) -> usize {
        self.len
    }
}
