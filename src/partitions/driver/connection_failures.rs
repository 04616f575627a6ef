//! The brokers to which a connection has failed. The fetchers add them, and `server/node/reachability.rs` probes them.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use dohle_base::types::NodeId;

#[derive(Debug, Default)]
pub struct ConnectionFailures(Mutex<BTreeSet<NodeId>>);

impl ConnectionFailures {
    pub fn add(&self, broker: NodeId) {
        self.0.lock().insert(broker);
    }

    pub fn take(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut *self.0.lock())
    }
}
