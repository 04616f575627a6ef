//! Ties share sessions to a client connection, so that they end when it closes.

use std::sync::{Arc, OnceLock};

use crate::{HasShareContext, ShareContext};

/// In-flight requests also hold a reference. Dropping the last one closes the connection's sessions.
#[derive(Debug, Clone, Default)]
pub struct ShareConnection(Arc<OnceLock<Opened>>);

/// Created with the connection's first session.
#[derive(Debug)]
struct Opened {
    id: u64,
    context: Arc<ShareContext>,
}

impl ShareConnection {
    /// The id that ties new sessions to this connection.
    pub fn id(&self, owner: &impl HasShareContext) -> u64 {
        let opened = self.0.get_or_init(|| Opened {
            id: rand::random(),
            context: Arc::clone(owner.share_context()),
        });
        opened.id
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let shares = &self.context.shares;
        let gone = shares.sessions.lock().disconnect(self.id);
        for member in gone {
            shares.release(&self.context, &member);
        }
    }
}
