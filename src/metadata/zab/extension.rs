//! Messages beyond version 1 of the protocol, in the form that release 0.6 reads.
//!
//! An extension is sent as an ANSWER with a zxid that no proposal can have. GREETING is the first message on a peer connection. At that
//! point the receiver neither follows nor leads the sender, so it cannot be a response. The other extensions are sent only to nodes
//! that have sent a greeting. Unknown tags and trailing bytes are ignored. Numbers are big-endian.
//!
//! ```text
//! GREETING       1 | currentEpoch u32 | last zxid u64 | optional: format u32
//! CHECKSUMS      2 | common zxid u64 | count u8 | for each: first zxid u64 | checksum u32
//! WANTS_SNAPSHOT 3
//! ```

use bytes::{Buf, BufMut, BytesMut};

use crate::checksums::{Digest, Digests};
use crate::lost_proposals::{LossCheck, Position, SuspectedLoss};
use crate::message::Message;
use crate::peer::Peer;
use dohle_base::types::{NodeId, Zxid};

pub(crate) const MARK: Zxid = Zxid(u64::MAX);
const GREETING: u8 = 1;
/// The length of a greeting without the format.
const GREETING_BYTES: usize = 13;
const CHECKSUMS: u8 = 2;
const WANTS_SNAPSHOT: u8 = 3;
/// The tags of `liveness.rs`.
pub(crate) const CHALLENGE: u8 = 4;
pub(crate) const ALIVE: u8 = 5;
/// The tag of `driver_messages.rs`.
pub(crate) const DRIVER: u8 = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Extension {
    /// The sender supports extensions, and its history ends at this position.
    Greeting(Position),
    /// From the leader, before DIFF or TRUNC: running checksums of its history that end at `common`.
    Checksums { common: Zxid, sums: Vec<Digest> },
    /// To the leader: the histories differ, so the learner needs a snapshot instead of DIFF or TRUNC.
    WantsSnapshot,
}

impl Extension {
    fn encode(&self) -> Message {
        let mut payload = BytesMut::new();
        match self {
            Self::Greeting(position) => {
                payload.put_u8(GREETING);
                payload.put_u32(position.epoch);
                payload.put_u64(position.last.0);
            }
            Self::Checksums { common, sums } => {
                payload.put_u8(CHECKSUMS);
                payload.put_u64(common.0);
                payload.put_u8(sums.len() as u8);
                for sum in sums {
                    payload.put_u64(sum.zxid.0);
                    payload.put_u32(sum.crc);
                }
            }
            Self::WantsSnapshot => payload.put_u8(WANTS_SNAPSHOT),
        }
        Message::Answer {
            seq: 0,
            after: MARK,
            payload: payload.freeze(),
        }
    }

    fn decode(mut payload: &[u8]) -> Option<Self> {
        match payload.try_get_u8().ok()? {
            GREETING => Some(Self::Greeting(Position {
                epoch: payload.try_get_u32().ok()?,
                last: Zxid(payload.try_get_u64().ok()?),
            })),
            CHECKSUMS => {
                let common = Zxid(payload.try_get_u64().ok()?);
                let sums = (0..payload.try_get_u8().ok()?).map(|_| {
                    let zxid = Zxid(payload.try_get_u64().ok()?);
                    let crc = payload.try_get_u32().ok()?;
                    Some(Digest { zxid, crc })
                });
                let sums = sums.collect::<Option<_>>()?;
                Some(Self::Checksums { common, sums })
            }
            WANTS_SNAPSHOT => Some(Self::WantsSnapshot),
            _ => None,
        }
    }
}

impl Peer {
    /// Enables the checks for damaged and stale disks. Call it before `Input::Start`. Without this call, the peer uses no extensions.
    /// `earlier` has the digests of the proposals that are covered by the snapshot but still on disk.
    pub fn enable_checks(&mut self, suspected_loss: Option<SuspectedLoss>, earlier: Vec<Digest>) {
        let in_memory = self.history.after(Zxid::ZERO).map(Digest::of);
        self.digests = Some(Digests::new(earlier.into_iter().chain(in_memory)));
        self.inquiry = suspected_loss.map(LossCheck::new);
    }

    /// Whether every voter is connected and has sent its greeting.
    pub fn are_voters_connected(&self) -> bool {
        let mut voters = self.voters().nodes();
        voters.all(|node| node == self.id || self.extension_peers.contains(&node))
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
        let mut greeting = Extension::Greeting(position).encode();
        if let (Message::Answer { payload, .. }, Some(format)) =
            (&mut greeting, self.format_of(self.id))
        {
            *payload = payload
                .iter()
                .copied()
                .chain(format.to_be_bytes())
                .collect();
        }
        self.send(node, greeting);
    }

    pub(crate) fn send_extension(&mut self, to: NodeId, extension: &Extension) {
        if self.extension_peers.contains(&to) {
            self.send(to, extension.encode());
        }
    }

    /// Returns whether the message was an extension.
    pub(crate) fn on_extension(&mut self, from: NodeId, message: &Message) -> bool {
        let (
            Message::Answer {
                after: MARK,
                payload,
                ..
            },
            Some(_),
        ) = (message, &self.digests)
        else {
            return false;
        };
        match Extension::decode(payload) {
            Some(Extension::Greeting(position)) => {
                self.extension_peers.insert(from);
                let mut rest = payload.get(GREETING_BYTES..).unwrap_or_default();
                if let Ok(format) = rest.try_get_u32() {
                    self.formats.insert(from, format);
                }
                self.note_position(from, position);
            }
            Some(Extension::Checksums { common, sums }) => self.on_checksums(from, common, &sums),
            Some(Extension::WantsSnapshot) => self.on_wants_snapshot(from),
            None => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_round_trip_and_reject_truncation() {
        let (zxid, crc) = (Zxid::new(2, 5), 77);
        let all = [
            Extension::Greeting(Position {
                epoch: 3,
                last: zxid,
            }),
            Extension::Checksums {
                common: zxid,
                sums: vec![Digest { zxid, crc }; 2],
            },
            Extension::WantsSnapshot,
        ];
        for extension in all {
            let Message::Answer { payload, .. } = extension.encode() else {
                panic!("earlier releases would close the link");
            };
            assert_eq!(Extension::decode(&payload[..payload.len() - 1]), None);
            let longer = [&payload[..], b"of a later release"].concat();
            assert_eq!(Extension::decode(&longer), Some(extension));
        }
    }
}
