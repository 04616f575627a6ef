//! Leader election: the node with the most recent history wins. Rounds work as in ZooKeeper's fast leader election.
//!
//! Each node first votes for itself and switches when it sees a better vote. Once a quorum shares a vote, the node waits briefly for a better
//! one and then decides. A later round voids the votes of earlier rounds. A node that learns of a leader supported by a quorum, including the
//! leader's own vote, follows it without an election.
//!
//! Safety does not depend on this module: a wrongly elected leader fails in Discovery. A node counts only the voters in its own newest
//! configuration, but it may adopt anyone's vote, because the better candidate may be a voter only in a newer configuration. For the same
//! reason, a non-voter relays the best vote that it has seen.

use std::collections::BTreeSet;

use crate::message::{Notification, Standing};
use crate::voters::Voters;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, Zxid};

/// Ordered as ZAB ranks candidates: by epoch, then by last zxid, then by id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote {
    pub current_epoch: u32,
    pub last_zxid: Zxid,
    pub candidate: NodeId,
}

#[derive(Debug, Default)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Election {
    round: u64,
    /// This node's vote for itself. `None` for an observer.
    own: Option<Vote>,
    vote: Option<Vote>,
    /// The votes of this round.
    votes: SmallMap<NodeId, Vote>,
    /// The nodes that are not looking, with their leaders. A leader names itself.
    settled: SmallMap<NodeId, Settled>,
}

#[derive(Debug, Clone, Copy)]
struct Settled {
    leader: NodeId,
    /// 0 unless the node is an established leader.
    epoch: u32,
    round: u64,
}

/// How to react to a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Nothing,
    /// The sender is behind, and needs this node's vote. Resend it, because the sender may not have been looking when it first arrived.
    Reply,
    /// This node has changed its vote, and must broadcast it.
    Changed,
}

/// The state of the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Open,
    /// A quorum supports this candidate, but a better one may still appear.
    Quorum(NodeId),
    /// No remaining voter could change the result.
    Unanimous(NodeId),
    /// A leader already exists.
    Joined(NodeId),
}

impl Election {
    /// Starts a new round with this node's own vote.
    pub fn begin(&mut self, me: NodeId, own: Option<Vote>) {
        self.round += 1;
        self.own = own;
        self.vote = own;
        self.votes.clear();
        self.settled.clear();
        self.votes.extend(own.map(|own| (me, own)));
    }

    pub fn round(&self) -> u64 {
        self.round
    }

    /// The candidate that this node votes for.
    pub fn candidate(&self) -> Option<NodeId> {
        self.vote.map(|vote| vote.candidate)
    }

    pub fn notification(&self) -> Notification {
        Notification {
            round: self.round,
            standing: Standing::Looking(self.vote),
        }
    }

    pub fn on_notification(
        &mut self,
        me: NodeId,
        from: NodeId,
        notification: Notification,
    ) -> Outcome {
        let Notification { round, standing } = notification;
        let (leader, epoch) = match standing {
            Standing::Looking(vote) => {
                self.settled.remove(&from);
                return self.on_looking(me, from, round, vote);
            }
            Standing::Following { leader } => (leader, 0),
            Standing::Leading { epoch } => (from, epoch),
        };
        let settled = Settled {
            leader,
            epoch,
            round,
        };
        self.votes.remove(&from);
        self.settled.insert(from, settled);
        Outcome::Nothing
    }

    /// Adopts a later round from any node, even a non-voter. The sender may have a different configuration in which it needs this node's vote, and that vote
    /// counts only in the sender's round.
    fn on_looking(&mut self, me: NodeId, from: NodeId, round: u64, vote: Option<Vote>) -> Outcome {
        if round < self.round {
            return Outcome::Reply;
        }
        let is_new_round = round > self.round;
        let mine = if is_new_round {
            self.round = round;
            self.votes.clear();
            self.own.max(vote)
        } else {
            self.vote.max(vote)
        };
        if let Some(vote) = vote {
            self.votes.insert(from, vote);
        }
        let is_changed = is_new_round || mine != self.vote;
        self.vote = mine;
        if let Some(mine) = mine {
            self.votes.insert(me, mine);
        }
        if is_changed {
            Outcome::Changed
        } else if vote < mine {
            Outcome::Reply
        } else {
            Outcome::Nothing
        }
    }

    /// Discards the node's vote. Returns whether the node was this node's candidate, in which case the election must restart.
    pub fn on_disconnected(&mut self, node: NodeId) -> bool {
        self.votes.remove(&node);
        self.settled.remove(&node);
        self.vote.is_some_and(|vote| vote.candidate == node)
    }

    /// Discards the vote of a node that has a voter's id, but not that voter's disk.
    pub fn discount(&mut self, node: NodeId) {
        self.votes.remove(&node);
    }

    /// `has_link` returns whether this node is connected to a peer.
    pub fn verdict(
        &self,
        me: NodeId,
        voters: &Voters,
        has_link: impl Fn(NodeId) -> bool,
    ) -> Verdict {
        if let Some(leader) = self.established_leader(me, voters, &has_link) {
            return Verdict::Joined(leader);
        }
        let Some(vote) = self.vote else {
            return Verdict::Open;
        };
        if vote.candidate != me && !has_link(vote.candidate) {
            return Verdict::Open;
        }
        let wanted = self.votes.iter().filter(|(_, of)| **of == vote);
        // A node that has already decided on this candidate in this round still counts as a supporter.
        let in_this_round = self
            .settled
            .iter()
            .filter(|(_, settled)| settled.leader == vote.candidate && settled.round == self.round);
        let wanted = wanted.map(|(node, _)| *node);
        let supporters: BTreeSet<NodeId> =
            wanted.chain(in_this_round.map(|(node, _)| *node)).collect();
        let supporters = || supporters.iter().copied();
        if !voters.is_quorum(supporters()) {
            Verdict::Open
        } else if supporters().filter(|node| voters.contains(*node)).count() == voters.len() {
            Verdict::Unanimous(vote.candidate)
        } else {
            Verdict::Quorum(vote.candidate)
        }
    }

    /// A node that reports itself as the leader and is supported by a quorum, counting this node, which is ready to follow. For an observer,
    /// the leader's own report is enough.
    fn established_leader(
        &self,
        me: NodeId,
        voters: &Voters,
        has_link: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let leading = self
            .settled
            .iter()
            .filter(|(node, settled)| settled.leader == **node && **node != me && has_link(**node));
        let joinable = leading.filter(|(leader, _)| {
            let behind = self.settled.iter().filter(|(_, s)| s.leader == **leader);
            let supporters = behind.map(|(node, _)| *node).chain([me]);
            !voters.contains(me) || voters.is_quorum(supporters)
        });
        let newest = joinable.max_by_key(|(_, settled)| (settled.epoch, settled.round));
        newest.map(|(leader, _)| *leader)
    }

    /// The node that has reported the newest established epoch, if that is at least `least`.
    pub(crate) fn newest_leader(&self, least: u32) -> Option<NodeId> {
        let leaders = self.settled.iter().map(|(node, it)| (it.epoch, *node));
        let (epoch, leader) = leaders.max()?;
        (epoch >= least.max(1)).then_some(leader)
    }

    /// Whether the node has reported that it is an established leader.
    pub fn is_established(&self, node: NodeId) -> bool {
        self.settled
            .get(&node)
            .is_some_and(|settled| settled.epoch > 0)
    }

    /// Adopts the leader's round, even if it is lower, so that the leader's next election has a higher round than this node's.
    pub fn join(&mut self, leader: NodeId) {
        if let Some(settled) = self.settled.get(&leader) {
            self.round = settled.round;
        }
    }
}

#[cfg(test)]
mod tests;
