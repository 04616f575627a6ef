//! The leader's state for one learner, from its FOLLOWERINFO until it disconnects, including any snapshot transfer.
//!
//! `cursor` marks how much of the history has been sent to the learner. All later proposals are sent in order, so none is skipped or
//! duplicated, regardless of what the learner does meanwhile.

use bytes::Bytes;

use crate::message::{LearnerInfo, Message};
use crate::voters::Voters;
use dohle_base::state_machine::Tick;
use dohle_base::types::Zxid;

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Learner {
    pub info: LearnerInfo,
    pub stage: Stage,
    /// The last zxid that was sent.
    pub cursor: Zxid,
    /// The end of the history that NEWLEADER covers.
    pub history_end: Zxid,
    /// The last commit that was sent.
    pub commit_sent: Zxid,
    pub last_heard: Tick,
    /// The last ping round that the learner answered.
    pub pong: u64,
    /// The last zxid that the learner has reported as durable.
    pub durable: Zxid,
}

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub enum Stage {
    /// LEADERINFO has been sent, or is waiting for the epoch to be chosen.
    Discovery,
    /// ACKEPOCH has arrived. Synchronization waits for a quorum of them.
    EpochAcked { last_zxid: Zxid },
    /// Waiting for the driver to take a snapshot.
    AwaitsSnapshot,
    /// A snapshot is being sent.
    Snapshot(Transfer),
    /// NEWLEADER has been sent. After acknowledging it, the learner stays here until a quorum has done so.
    NewLeader { is_acked: bool },
    /// UPTODATE has been sent.
    UpToDate,
}

impl Learner {
    pub fn new(info: LearnerInfo, now: Tick) -> Self {
        Self {
            info,
            stage: Stage::Discovery,
            cursor: Zxid::ZERO,
            history_end: Zxid::ZERO,
            commit_sent: Zxid::ZERO,
            last_heard: now,
            pong: 0,
            durable: Zxid::ZERO,
        }
    }

    pub fn is_up_to_date(&self) -> bool {
        matches!(self.stage, Stage::UpToDate)
    }

    /// Whether the learner receives proposals.
    pub fn is_synchronized(&self) -> bool {
        matches!(self.stage, Stage::NewLeader { .. } | Stage::UpToDate)
    }

    /// Whether synchronization has begun, so that `cursor` shows which proposals the learner still needs.
    pub fn is_served(&self) -> bool {
        !matches!(self.stage, Stage::Discovery | Stage::EpochAcked { .. })
    }

    pub fn has_accepted_epoch(&self) -> bool {
        !matches!(self.stage, Stage::Discovery)
    }
}

/// A snapshot that is sent in chunks, with a limit on the chunks in flight.
#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Transfer {
    body: Bytes,
    sent: usize,
    acked: usize,
}

impl Transfer {
    pub fn new(zxid: Zxid, voters: Voters, body: Bytes) -> (Self, Message) {
        let head = Message::Snap {
            zxid,
            voters,
            length: body.len() as u64,
            checksum: crc32c::crc32c(&body),
        };
        let transfer = Self {
            body,
            sent: 0,
            acked: 0,
        };
        (transfer, head)
    }

    pub fn on_ack(&mut self, position: u64) {
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        self.acked = position.clamp(self.acked, self.sent);
    }

    pub fn is_sent(&self) -> bool {
        self.sent == self.body.len()
    }

    pub fn next_chunk(&mut self, chunk_bytes: usize, window: usize) -> Option<Message> {
        let may_be_out = chunk_bytes.saturating_mul(window);
        if self.is_sent() || self.sent - self.acked >= may_be_out {
            return None;
        }
        let end = self.body.len().min(self.sent + chunk_bytes.max(1));
        let message = Message::SnapChunk {
            position: self.sent as u64,
            bytes: self.body.slice(self.sent..end),
        };
        self.sent = end;
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_goes_in_pieces_and_waits_for_its_receiver() {
        let body = Bytes::from_static(b"0123456789");
        let (mut transfer, head) = Transfer::new(Zxid(7), Voters::default(), body);
        assert!(matches!(head, Message::Snap { length: 10, .. }));
        let mut next = || match transfer.next_chunk(4, 2) {
            Some(Message::SnapChunk { position, bytes }) => Some((position, bytes.len())),
            _ => None,
        };
        assert_eq!([next(), next(), next()], [Some((0, 4)), Some((4, 4)), None]);
        transfer.on_ack(4);
        assert!(!transfer.is_sent());
        assert!(transfer.next_chunk(4, 2).is_some());
        assert!(transfer.is_sent() && transfer.next_chunk(4, 2).is_none());
    }
}
