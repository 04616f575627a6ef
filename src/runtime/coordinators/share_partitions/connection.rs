//! Ties share sessions to a client connection, so that they end when it closes.

use std::sync::{Arc, OnceLock};

use crate::node::Node;

/// Requests on their way hold it, too: the last one to let go ends the sessions.
#[derive(Debug, Clone, Default)]
pub struct ShareConnection(Arc<OnceLock<Opened>>);

/// Since the first session was begun on it.
#[derive(Debug)]
struct Opened {
    id: u64,
    node: Arc<Node>,
}

impl ShareConnection {
    /// What sessions that are begun now are known by.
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
