//! A peer's inputs and outputs: the complete contract with its driver.
//!
//! The driver steps the inputs, calls `Peer::ready`, and performs everything in the result: the writes in order (followed by
//! `Input::Durable`) and the messages in order. The parts of a `Ready` are independent, except that `restore` precedes `apply`.
//! `Peer::next_deadline` returns when the next `Input::Tick` is due.
//!
//! Each pair of peers has one ordered connection. A message produced before the peer learned of a connection must not be sent on it, so the
//! driver numbers connections and drops such messages.

use bytes::Bytes;

use crate::founding::Conflict;
use crate::message::{Message, Proposal};
use crate::standalone::Rival;
use crate::voters::Voters;
use dohle_base::types::{NodeId, Zxid};

/// An event that the driver passes to a peer.
#[derive(Debug)]
pub enum Input {
    /// The first input. Pass it exactly once.
    Start,
    /// Time has passed.
    Tick,
    /// The writes of this `Ready::persist`, and all earlier ones, are durable.
    Durable(Receipt),
    /// A connection to a node whose `Hello` was admitted. It replaces any earlier connection.
    Connected(NodeId),
    /// The connection has closed. None of its messages arrive after this, or after the next `Connected`.
    Disconnected(NodeId),
    Message {
        from: NodeId,
        message: Message,
    },
    /// The response to `Ready::wants_snapshot`: the metadata image as of exactly `zxid`.
    SnapshotTaken {
        zxid: Zxid,
        body: Bytes,
    },
}

/// The work that a peer requests from its driver.
#[derive(Debug, Default)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Ready {
    /// Writes to perform in order and make durable. The driver then sends `Input::Durable`.
    pub persist: Option<Persist>,
    /// Messages to other nodes.
    pub send: Vec<(NodeId, Message)>,
    /// A durable snapshot that replaces the whole image. It must be restored before `apply`.
    pub restore: Option<Snapshot>,
    /// Committed and locally durable proposals, to be applied in order. Reconfig proposals also advance the applied zxid.
    pub apply: Vec<Proposal>,
    /// A learner needs a snapshot of the applied state. The driver may send `Input::SnapshotTaken` at any later time.
    pub wants_snapshot: bool,
    /// Requests to this node as the leader, to be answered with `Peer::answer`.
    pub requests: Vec<Request>,
    /// Responses to this node's requests. Each takes effect once `after` is applied locally.
    pub answers: Vec<Answer>,
    /// Responses to this node's SYNCs. Reads are current once the zxid is applied locally.
    pub synced: Vec<(u64, Zxid)>,
    pub events: Vec<Event>,
}

impl Ready {
    pub fn is_empty(&self) -> bool {
        let Self {
            persist,
            send,
            restore,
            apply,
            wants_snapshot,
            requests,
            answers,
            synced,
            events,
        } = self;
        persist.is_none()
            && send.is_empty()
            && restore.is_none()
            && apply.is_empty()
            && !wants_snapshot
            && requests.is_empty()
            && answers.is_empty()
            && synced.is_empty()
            && events.is_empty()
    }
}

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Persist {
    pub writes: Vec<Write>,
    pub receipt: Receipt,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    AcceptedEpoch(u32),
    CurrentEpoch(u32),
    Rival(Rival),
    /// Appends to the log. One flush may cover all the proposals.
    Append(Vec<Proposal>),
    /// Permanently removes all proposals after the zxid.
    Truncate(Zxid),
    /// Replaces the snapshot and the log atomically.
    Install(Snapshot),
}

/// The state as of a zxid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub zxid: Zxid,
    /// The voters as of the zxid.
    pub voters: Voters,
    /// Only the driver interprets the body.
    pub body: Bytes,
}

/// Proof of a durable write. Only a peer creates one, together with the write.
#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Receipt(pub(crate) u64);

#[cfg(any(test, feature = "test-hooks"))]
impl Receipt {
    pub fn of(number: u64) -> Self {
        Self(number)
    }

    pub fn number(&self) -> u64 {
        self.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub from: NodeId,
    pub seq: u64,
    pub payload: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub seq: u64,
    pub after: Zxid,
    pub payload: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node has started an election. Earlier requests to the leader may be lost.
    Looking,
    /// This node's leadership is established. All proposals of earlier epochs are in `apply`.
    Leading { epoch: u32 },
    /// This node is up to date with a leader.
    Following { leader: NodeId, epoch: u32 },
    /// On the leader: the learner is up to date, or has been heard from again.
    LearnerConnected(NodeId),
    /// On the leader: the learner's connection has closed.
    LearnerClosed(NodeId),
    /// On the leader: the learner has been silent for the session timeout.
    LearnerSilent(NodeId),
    /// The newest configuration in the log has changed.
    VotersChanged,
    /// This node does not belong to the cluster that it is configured to join, and never will.
    Refused(Conflict),
    /// A peer violated the protocol. This node starts an election instead of trusting it.
    Violation { by: NodeId, what: &'static str },
}
