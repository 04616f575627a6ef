//! The extension that carries a message between two nodes' drivers, whatever their roles. A `Peer` ignores it.
//!
//! ```text
//! DRIVER 6 | payload
//! ```

use crate::extension::{DRIVER, MARK};
use crate::message::Message;
use crate::peer::Peer;
use dohle_base::types::NodeId;

/// Does nothing unless `to` is connected and supports extensions.
pub fn send(peer: &mut Peer, to: NodeId, payload: &[u8]) {
    if peer.extension_peers.contains(&to) {
        let message = Message::Answer {
            seq: 0,
            after: MARK,
            payload: [&[DRIVER], payload].concat().into(),
        };
        peer.send(to, message);
    }
}

/// `None` for any other message.
pub fn payload_of(message: &Message) -> Option<&[u8]> {
    match message {
        Message::Answer {
            after: MARK,
            payload,
            ..
        } => payload.strip_prefix(&[DRIVER]),
        _ => None,
    }
}
