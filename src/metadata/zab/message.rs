//! The messages between peers, with ZAB's names. `codec` has the encoding.
//!
//! A learner is any node that follows the leader: either a follower, which votes, or an observer, which does not.

use core::net::IpAddr;

use bytes::Bytes;
use uuid::Uuid;

use crate::checksums::Digest;
use crate::election::Vote;
use crate::lost_proposals::Position;
use crate::voters::Voters;
use dohle_base::types::{NodeId, Zxid};

/// What a proposal changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ProposalKind {
    /// A payload that only the driver interprets.
    #[default]
    Data,
    /// A change of voters. The payload is the complete new set, in the format of `Voters::encode`.
    Reconfig,
}

/// A transaction and its position in the total order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    pub zxid: Zxid,
    pub kind: ProposalKind,
    pub payload: Bytes,
}

impl Proposal {
    pub fn data(zxid: Zxid, payload: impl Into<Bytes>) -> Self {
        Self {
            zxid,
            kind: ProposalKind::Data,
            payload: payload.into(),
        }
    }
}

/// Election: a node's current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Notification {
    /// The round of the sender's last election. Rounds are used only for comparison.
    pub round: u64,
    pub standing: Standing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The sender's vote. An observer has none until it hears of a candidate.
    Looking(Option<Vote>),
    Following {
        leader: NodeId,
    },
    /// The epoch is 0 while it is being negotiated.
    Leading {
        epoch: u32,
    },
}

/// Discovery: how a learner introduces itself to a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LearnerInfo {
    /// Numbers the learner's attempts to follow. LEADERINFO echoes it.
    pub attempt: u64,
    pub accepted_epoch: u32,
    /// The learner's directory id, which distinguishes a wiped node from the one that voted before.
    pub directory: Option<Uuid>,
}

/// Asks whether a peer's process is still running, after another process has claimed its node id. The peer connection responds itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    Challenge {
        claimant: Uuid,
        address: IpAddr,
    },
    /// Proves that the sender was running after the claimant had started.
    Alive {
        claimant: Uuid,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// The first message on a connection: the end of the sender's history, and the newest format of proposals that it can read.
    Greeting {
        position: Position,
        format: u32,
    },
    /// From the leader, before DIFF or TRUNC: running checksums of its history that end at `common`.
    Checksums {
        common: Zxid,
        sums: Vec<Digest>,
    },
    /// To the leader: the histories differ, so the learner needs a snapshot instead of DIFF or TRUNC.
    WantsSnapshot,
    Liveness(Liveness),
    /// A payload for the receiver's driver.
    Driver(Bytes),
    /// Election.
    Notification(Notification),
    /// Discovery, to the leader: the learner's last accepted epoch.
    FollowerInfo(LearnerInfo),
    /// Like FOLLOWERINFO, from a node that believes it has no vote. The leader decides whether it has one.
    ObserverInfo(LearnerInfo),
    /// Discovery, from the leader: the new epoch.
    LeaderInfo {
        attempt: u64,
        epoch: u32,
    },
    /// Discovery, to the leader: the learner has durably accepted the epoch, and reports the state of its history.
    AckEpoch {
        attempt: u64,
        /// The learner had not promised this epoch to any leader before. Only then does it count toward this leader's quorum.
        promised: bool,
        current_epoch: u32,
        last_zxid: Zxid,
    },
    /// Synchronization, from the leader: the learner's history is a prefix of the leader's.
    Diff,
    /// Synchronization: the learner must discard its proposals after `to`.
    Trunc {
        to: Zxid,
    },
    /// Synchronization: a snapshot replaces the learner's history. `length` bytes follow in chunks.
    Snap {
        zxid: Zxid,
        voters: Voters,
        length: u64,
        /// CRC32C of the whole body.
        checksum: u32,
    },
    SnapChunk {
        position: u64,
        bytes: Bytes,
    },
    /// To the leader: the snapshot has been received up to this position.
    SnapAck {
        position: u64,
    },
    /// Synchronization: the epoch's initial history has been sent completely.
    NewLeader {
        epoch: u32,
    },
    /// Synchronization: a quorum has the initial history, and all proposals up to `committed` are committed.
    UpToDate {
        committed: Zxid,
    },
    /// Broadcast, from the leader; also carries the missing history in Synchronization.
    Propose(Proposal),
    /// To the leader: everything up to here is durable. With counter 0 it acknowledges NEWLEADER.
    Ack(Zxid),
    /// Broadcast, from the leader: everything up to here may be delivered.
    Commit(Zxid),
    /// Broadcast, to observers: PROPOSE and COMMIT in one.
    Inform(Proposal),
    /// From the leader to every learner.
    Ping {
        round: u64,
        committed: Zxid,
    },
    /// The response to a ping, with the learner's last durable zxid.
    Pong {
        round: u64,
        durable: Zxid,
    },
    /// A request to the leader's driver.
    Request {
        seq: u64,
        payload: Bytes,
    },
    /// A response to the learner's driver, which takes effect once the learner has applied `after`.
    Answer {
        seq: u64,
        after: Zxid,
        payload: Bytes,
    },
    /// To the leader: asks for a zxid that covers everything committed at the time of this request.
    Sync {
        seq: u64,
    },
    /// The response to SYNC, with that zxid.
    Synced {
        seq: u64,
        zxid: Zxid,
    },
}
