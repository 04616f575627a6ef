//! Methods of release 0.1 that the broker does not call.
//!
//! They belong in the facade of the `dohle` crate, but Rust allows inherent methods only in the crate of their type.

use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;

use crate::coordinator::shards::Shard;
use crate::coordinator::{LedShards, ShardMachine};

impl<M: ShardMachine> LedShards<M> {
    pub fn tell_of_begun(&self) -> UnboundedReceiver<Arc<Shard<M>>> {
        self.subscribe_to_activations()
    }

    pub fn tell_all(&self, command: &M::Command) {
        self.broadcast(command);
    }
}
