//! Ties share sessions to a client connection, so that they end when it closes.

use std::sync::{Arc, OnceLock};

use crate::node::Node;

/// In-flight requests also hold a reference. Dropping the last one closes the connection's sessions.
#[derive(Debug, Clone, Default)]
pub struct ShareConnection(Arc<OnceLock<Opened>>);

/// Created with the connection's first session.
#[derive(Debug)]
struct Opened {
    id: u64,
    node: Arc<Node>,
}

impl ShareConnection {
    /// The id that ties new sessions to this connection.
    pub fn id(&self, node: &Arc<Node>) -> u64 {
        let opened = self.0.get_or_init(|| Opened {
            id: rand::random(),
            node: Arc::clone(node),
        });
        opened.id
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let shares = &self.node.shares;
        let gone = shares.sessions.lock().disconnect(self.id);
        for member in gone {
            shares.release(&self.node, &member);
        }
    }
}
