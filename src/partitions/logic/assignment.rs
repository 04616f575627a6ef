//! One replica's view of its partition's committed metadata. Each commit replaces it as a whole.

use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId};
use dohle_controller::PartitionState;

/// How far the controller relies on a node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    /// In the ISR.
    InSync,
    /// Outside the ISR, but in the ELR or the quorum set.
    Eligible,
    /// A replica that only an unclean election can choose.
    OutOfSync,
    /// The node is not a replica.
    None,
}

/// The rule by which the partition commits records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitRule {
    /// Every in-sync replica must have a record.
    Isr,
    /// All members of the quorum set but one must have a record.
    QuorumSet,
    /// The partition has a quorum set, and commits nothing until its leader is confirmed.
    Unconfirmed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assignment {
    pub me: NodeId,
    pub leader: NodeId,
    pub leader_epoch: LeaderEpoch,
    /// The epoch in which the current leadership term began. Waiting requests are tied to it.
    pub term: LeaderEpoch,
    pub partition_epoch: i32,
    pub membership: Membership,
    pub commit_rule: CommitRule,
    /// The partition mirrors one in another cluster.
    pub is_mirrored: bool,
    /// This replica is being added by automatic rebalancing.
    pub is_rebalance_target: bool,
    pub is_under_replicated: bool,
    pub isr_size: usize,
    /// Includes the replicas that a reassignment is adding.
    pub replica_count: usize,
}

impl Assignment {
    /// The state before the first commit.
    pub const UNKNOWN: Self = Self {
        me: NodeId::NONE,
        leader: NodeId::NONE,
        leader_epoch: LeaderEpoch::UNKNOWN,
        term: LeaderEpoch::UNKNOWN,
        partition_epoch: -1,
        membership: Membership::None,
        commit_rule: CommitRule::Isr,
        is_mirrored: false,
        is_rebalance_target: false,
        is_under_replicated: false,
        isr_size: 0,
        replica_count: 0,
    };

    pub fn of(committed: &PartitionState, me: NodeId) -> Self {
        let membership = if committed.isr.contains(&me) {
            Membership::InSync
        } else if committed.is_electable(me) {
            Membership::Eligible
        } else if committed.replicas.contains(&me) {
            Membership::OutOfSync
        } else {
            Membership::None
        };
        Self {
            me,
            leader: committed.leader,
            leader_epoch: committed.leader_epoch,
            term: committed.reign(),
            partition_epoch: committed.partition_epoch,
            membership,
            commit_rule: match committed.quorum_set() {
                None => CommitRule::Isr,
                Some(_) if committed.is_unconfirmed() => CommitRule::Unconfirmed,
                Some(_) => CommitRule::QuorumSet,
            },
            is_mirrored: committed.is_mirrored(),
            is_rebalance_target: committed.is_throttled()
                && committed.adding_replicas().contains(&me),
            is_under_replicated: committed.isr.len() < committed.replicas.len(),
            isr_size: committed.isr.len(),
            replica_count: committed.replicas.len(),
        }
    }

    pub fn is_in_sync(&self) -> bool {
        self.membership == Membership::InSync
    }

    /// Whether a clean election can choose this replica.
    pub fn is_electable(&self) -> bool {
        matches!(self.membership, Membership::InSync | Membership::Eligible)
    }

    /// Whether this node is a replica outside the ISR.
    pub fn is_out_of_sync(&self) -> bool {
        matches!(
            self.membership,
            Membership::Eligible | Membership::OutOfSync
        )
    }

    /// Whether producers are waiting for any follower to join the ISR, so that no throttle applies to the partition. See `Replicas::wanted_in_sync`.
    pub fn lifts_throttles(&self, min_insync: i32) -> bool {
        let min_isr = usize::try_from(min_insync).unwrap_or(1);
        self.isr_size < min_isr.min(self.replica_count)
    }

    pub fn has_quorum_set(&self) -> bool {
        self.commit_rule != CommitRule::Isr
    }

    /// Whether the leader is unconfirmed, whichever broker leads.
    pub fn is_unconfirmed(&self) -> bool {
        self.commit_rule == CommitRule::Unconfirmed
    }

    /// Whether `epoch` belongs to the current leadership term, and therefore to the current leader.
    pub fn is_in_term(&self, epoch: LeaderEpoch) -> bool {
        (self.term..=self.leader_epoch).contains(&epoch)
    }

    /// KIP-320: a client whose leader epoch differs from this replica's must refresh its metadata or retry.
    pub fn check_epoch(&self, client: LeaderEpoch) -> Result<(), ErrorCode> {
        if client == LeaderEpoch::UNKNOWN || client == self.leader_epoch {
            Ok(())
        } else if client < self.leader_epoch {
            Err(ErrorCode::FencedLeaderEpoch)
        } else {
            Err(ErrorCode::UnknownLeaderEpoch)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttles_are_lifted_only_below_the_effective_min_isr() {
        for (isr_size, replica_count, min_insync, is_lifted) in [
            (1, 3, 2, true),
            (2, 3, 2, false),
            (1, 2, 3, true),
            (2, 2, 3, false),
            (1, 1, 2, false),
        ] {
            let assignment = Assignment {
                isr_size,
                replica_count,
                ..Assignment::UNKNOWN
            };
            let found = assignment.lifts_throttles(min_insync);
            assert_eq!(found, is_lifted, "{assignment:?}, minimum {min_insync}");
        }
    }
}
