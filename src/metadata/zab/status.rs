//! A peer's status, for metrics, `dohle status` and DescribeQuorum.

use crate::peer::{Peer, Phase, Role as PeerRole};
use crate::voters::Voters;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    /// Has no vote, whether it is following or looking.
    Observer,
    /// A voter that has no leader.
    Looking,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub node: NodeId,
    pub phase: Phase,
    pub role: Role,
    pub leader: Option<NodeId>,
    /// The newest epoch whose complete initial history this node has.
    pub current_epoch: u32,
    pub accepted_epoch: u32,
    /// The last proposal in the log.
    pub last_zxid: Zxid,
    pub durable: Zxid,
    /// The highest zxid that this node knows to be committed.
    pub committed: Zxid,
    pub applied: Zxid,
    /// The number of elections since startup.
    pub elections: u64,
    pub voters: Voters,
    /// Only on a leader. Excludes the leader itself.
    pub learners: Vec<LearnerStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LearnerStatus {
    pub node: NodeId,
    /// Whether the learner is a voter with its current disk.
    pub is_voter: bool,
    pub is_up_to_date: bool,
    /// The learner's last durable zxid.
    pub acked: Zxid,
    pub last_contact: Tick,
}

impl Peer {
    pub fn status(&self) -> Status {
        let role = match &self.role {
            PeerRole::Leading(_) => Role::Leader,
            _ if !self.is_voter() => Role::Observer,
            PeerRole::Following(_) => Role::Follower,
            PeerRole::Looking(_) => Role::Looking,
        };
        let learners = match &self.role {
            PeerRole::Leading(leading) => leading
                .learners
                .iter()
                .map(|(node, learner)| {
                    let acked = leading.acks.get(node).copied().unwrap_or_default();
                    LearnerStatus {
                        node: *node,
                        is_voter: self.counts_in(self.voters(), *node),
                        is_up_to_date: learner.is_up_to_date(),
                        acked: acked.max(learner.durable),
                        last_contact: learner.last_heard,
                    }
                })
                .collect(),
            _ => Vec::new(),
        };
        Status {
            node: self.id,
            phase: self.phase(),
            role,
            leader: self.leader(),
            current_epoch: self.epochs.current,
            accepted_epoch: self.epochs.accepted,
            last_zxid: self.history.last(),
            durable: self.disk.durable(),
            committed: self.committed,
            applied: self.history.delivered(),
            elections: self.elections,
            voters: self.voters().clone(),
            learners,
        }
    }
}
