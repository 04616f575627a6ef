//! The first message on a peer connection, which has the end of the sender's history and the format that it reads, and the checks that build on it.

use bytes::Bytes;

use crate::checksums::{Digest, Digests};
use crate::lost_proposals::{LossCheck, Position, SuspectedLoss};
use crate::message::Message;
use crate::peer::Peer;
use dohle_base::types::{NodeId, Zxid};

impl Peer {
    /// Enables the checks for damaged and stale disks. Call it before `Input::Start`. Without this call, the peer sends no greeting.
    /// `earlier` has the digests of the proposals that are covered by the snapshot but still on disk.
    pub fn enable_checks(&mut self, suspected_loss: Option<SuspectedLoss>, earlier: Vec<Digest>) {
        let in_memory = self.history.after(Zxid::ZERO).map(Digest::of);
        self.digests = Some(Digests::new(earlier.into_iter().chain(in_memory)));
        self.inquiry = suspected_loss.map(LossCheck::new);
    }

    /// Whether every voter is connected and has sent its greeting.
    pub fn are_voters_connected(&self) -> bool {
        let mut voters = self.voters().nodes();
        voters.all(|node| node == self.id || self.formats.contains_key(&node))
    }

    /// Sets the newest format of proposals that this node can read. Call it before `Input::Start`.
    pub fn announce_format(&mut self, format: u32) {
        self.formats.insert(self.id, format);
    }

    /// The format that a connected node has announced.
    pub fn format_of(&self, node: NodeId) -> Option<u32> {
        self.formats.get(&node).copied()
    }

    pub(crate) fn greet(&mut self, node: NodeId) {
        if self.digests.is_none() {
            return;
        }
        // A damaged node cannot be a candidate. It reports an empty position, because other nodes would otherwise wait for a candidate that has reached the
        // real one.
        let position = match self.is_damaged() {
            true => Position::default(),
            false => self.position(),
        };
        let format = self.format_of(self.id).unwrap_or_default();
        self.send(node, Message::Greeting { position, format });
    }

    /// Does nothing unless `to` has sent its greeting.
    pub(crate) fn send_after_greeting(&mut self, to: NodeId, message: Message) {
        if self.formats.contains_key(&to) {
            self.send(to, message);
        }
    }

    /// Sends a payload to the driver of another node, whatever the roles of the two are.
    pub fn send_to_driver(&mut self, to: NodeId, payload: Bytes) {
        self.send_after_greeting(to, Message::Driver(payload));
    }

    pub(crate) fn on_greeting(&mut self, from: NodeId, position: Position, format: u32) {
        self.formats.insert(from, format);
        self.note_position(from, position);
    }
}
