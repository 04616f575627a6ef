//! Ties each vote to a disk instead of a node id.
//!
//! A voter's promises and acknowledgements are on its disk. A replacement disk lacks them, so it counts in no quorum. The ensemble leader
//! transfers the vote (`reconfig`) in two separately committed steps: first it removes the vote from the old disk, then it gives the vote to
//! the new one. Every quorum of the old voters then includes a node that knows of the change, even if the old disk returns.
//!
//! This module also decides whether a peer participates at all, by the rules in `founding`.

use uuid::Uuid;

use crate::admission::Hello;
use crate::election::Vote;
use crate::founding::{Answer, Conflict, Decision, Missing, Own, Past, Situation};
use crate::message::Standing;
use crate::peer::{Peer, Role};
use crate::ready::{Event, Write};
use crate::standalone::Rival;
use crate::voters::{Voter, Voters};
use dohle_base::types::{NodeId, Zxid};

impl Peer {
    /// Records a new peer's `Hello`. Must be called before `Input::Connected`.
    pub fn meet(&mut self, hello: &Hello) {
        if !hello.directory.is_nil() {
            self.record_disk(hello.node, hello.directory);
        }
        let past = hello.past();
        if past != Past::New && self.is_new() && self.cluster_id.is_none() {
            // From now on, this node looks for the peer's cluster.
            self.cluster_id = hello.cluster_id.clone();
        }
        self.answers.insert(hello.node, Answer::Said(past));
        if self.rival == Some(hello.node) && hello.is_new {
            // The rival's history is gone, so only this node's history remains.
            self.rival = None;
        }
    }

    /// Records a failed attempt to connect to a peer. If the peer belongs to another cluster, that counts as its report for the bootstrap decision.
    pub fn miss(&mut self, node: NodeId, cluster: Option<String>) {
        if self.links.contains(&node) {
            return;
        }
        let answer = match cluster {
            Some(cluster) => Answer::Said(Past::Member(Some(cluster))),
            None => Answer::Away,
        };
        if cluster_of(&answer).is_some() || !self.knows_cluster_of(node) {
            self.answers.insert(node, answer);
        }
        self.reconsider();
    }

    /// A peer's membership in a cluster stays valid after it disconnects, but its report of a new disk does not.
    pub(crate) fn forget_answer(&mut self, node: NodeId) {
        if !self.knows_cluster_of(node) {
            self.answers.insert(node, Answer::Away);
        }
    }

    fn knows_cluster_of(&self, node: NodeId) -> bool {
        self.answers.get(&node).and_then(cluster_of).is_some()
    }

    /// An established leader belongs to a cluster, whatever it reported earlier.
    pub(crate) fn learn_of_cluster(&mut self, node: NodeId) {
        let answer = self.answers.get_mut(&node);
        if let Some(answer @ Answer::Said(Past::New)) = answer {
            *answer = Answer::Said(Past::Member(None));
            self.reconsider();
        }
    }

    /// Handles an interrupted bootstrap, after which `node` counts as new instead of as a cluster member to wait for.
    ///
    /// The peer has the cluster's first proposal, but this node has started a later epoch without it, so the proposal was never committed and the peer cannot
    /// lead. The same applies to a leader that stepped down before its first proposal.
    pub(crate) fn on_interrupted_bootstrap(&mut self, node: NodeId, vote: Vote) {
        let has_no_claim = vote.current_epoch < self.epochs.current || vote.last_zxid == Zxid::ZERO;
        let is_passed_over = vote.candidate == node && has_no_claim;
        if is_passed_over
            && self.is_new()
            && let Some(answer @ Answer::Said(Past::Member(None))) = self.answers.get_mut(&node)
        {
            *answer = Answer::Said(Past::New);
            self.reconsider();
        }
    }

    /// Whether the disk has no metadata.
    pub fn is_new(&self) -> bool {
        self.history.last() == Zxid::ZERO
    }

    /// The cluster that this node belongs to, or has heard of.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// A voter's address, from the log or from `ensemble.voters`.
    pub fn address(&self, node: NodeId) -> Option<&Voter> {
        let known = [self.voters().get(node), self.named.get(node)];
        known
            .into_iter()
            .flatten()
            .find(|voter| !voter.host.is_empty())
    }

    /// Whether this node reports to its peers that it would bootstrap a cluster with them. A node that will start alone reports itself as a member
    /// instead, because it consults no peer and no peer waits for it.
    pub(crate) fn would_bootstrap(&self) -> bool {
        self.is_new() && self.named.len() > 1 && !self.is_damaged()
    }

    /// This node's bootstrap decision.
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    /// Whether this node has a history, or has decided how to proceed without one.
    pub(crate) fn is_participating(&self) -> bool {
        !matches!(self.decision, Decision::Wait(_) | Decision::Refuse(_))
    }

    /// Stops this node because of a conflict, which shows that there are two clusters.
    pub fn end(&mut self, conflict: Conflict) {
        if let Conflict::LedWithout(leader) = conflict {
            self.remember_rival(leader);
        }
        self.ended = Some(conflict);
        self.elect();
    }

    /// Persists the rival. Otherwise, this node could restart while the rival is down, and form a second cluster with other such nodes.
    pub(crate) fn remember_rival(&mut self, node: NodeId) {
        if self.rival.replace(node) != Some(node) {
            let current_epoch = self.epochs.current;
            let rival = Rival {
                node,
                current_epoch,
            };
            self.disk.write(Write::Rival(rival));
        }
    }

    /// The node that this node waits for, because it has led the same cluster with a different history.
    pub fn rival(&self) -> Option<NodeId> {
        self.rival
    }

    /// Whether this node follows `from` without an election. This happens if the voters on its disk have lost their authority, if it suspects that it
    /// has lost proposals, or while it waits for its rival.
    pub(crate) fn is_led_by(&self, from: NodeId, standing: Standing) -> bool {
        let Some(rival) = self.rival else {
            // A node with a suspected loss may vote for only a few candidates. It can follow any established leader, which has every committed
            // proposal.
            let joins = |epoch| self.is_overruled(epoch) || self.suspected_loss().is_some();
            return self.is_participating()
                && matches!(standing, Standing::Leading { epoch: epoch @ 1.. } if joins(epoch));
        };
        if self.votes_alone() {
            return false;
        }
        match standing {
            // A leader whose epoch is at least the one promised to the rival knows about the rival.
            Standing::Leading { epoch: epoch @ 1.. } => {
                from == rival || epoch >= self.epochs.accepted
            }
            // The rival may need this node's vote to be elected.
            Standing::Looking(Some(vote)) => from == rival && vote.candidate == rival,
            _ => false,
        }
    }

    /// A node that has followed a leader without receiving a proposal is still new. It could otherwise bootstrap a second cluster together with
    /// a voter that has lost its disk.
    fn consults_peers(&self) -> bool {
        self.awaits_peers || self.asks && self.is_new()
    }

    pub(crate) fn decide_founding(&self) -> Decision {
        if let Some(conflict) = &self.ended {
            return Decision::Refuse(conflict.clone());
        }
        if !self.consults_peers() && self.rival.is_none() || mutated!(self, FoundsWithoutAllVoters)
        {
            return Decision::Found;
        }
        let cluster = self.cluster_id.as_deref();
        let mut answers = self.answers.clone();
        if self.votes_alone() {
            // A sole voter waits until each connected peer has reported its leader. It would otherwise lead immediately, alongside that leader.
            answers.retain(|node, _| !self.unreported_peers.contains(node));
        }
        if self.is_new() && self.epochs.current > 0 {
            // This disk has taken part in a bootstrap, which was interrupted. An observer may have the only copy of the first proposal, but it cannot
            // lead. All voters must still report new disks, and a peer with a cluster id still prevents the bootstrap.
            let unidentified = Answer::Said(Past::Member(None));
            answers.retain(|node, answer| self.named.contains(*node) || *answer != unidentified);
        }
        let own = if self.is_new() {
            let remembers = self.remembers.as_deref();
            Own::New { remembers }
        } else {
            let voters = self.voters();
            Own::Member { cluster, voters }
        };
        let situation = Situation {
            node: self.id,
            own,
            named: &self.named,
            wanted: self.wanted_cluster.as_deref(),
            rival: self.rival,
            answers: &answers,
        };
        situation.decide()
    }

    /// Whether this node is the only voter according to its disk, so that no leader can be elected without it.
    pub(crate) fn votes_alone(&self) -> bool {
        !self.is_new() && !self.is_damaged() && self.voters().nodes().eq([self.id])
    }

    /// Handles the first notification of a newly connected peer, or any notification while this node waits for a rival. A sole voter that hears of
    /// another leader has a conflict, because it would form a second cluster.
    pub fn on_standing(&mut self, from: NodeId, standing: Standing) -> Result<(), Conflict> {
        if !self.unreported_peers.contains(&from) && self.rival.is_none() {
            return Ok(());
        }
        if !self.is_participating() && self.votes_alone() {
            match standing {
                Standing::Leading { epoch: 1.. } => return Err(Conflict::LedWithout(from)),
                // The peer's leader may not be elected yet, and may never be. The peer will report again.
                Standing::Following { leader } if leader != self.id => return Ok(()),
                _ => {}
            }
        }
        self.unreported_peers.remove(&from);
        self.reconsider();
        Ok(())
    }

    /// Called before this node looks for a leader.
    pub(crate) fn decide_again(&mut self) {
        let decision = self.decide_founding();
        if let Decision::Refuse(conflict) = &decision
            && decision != self.decision
        {
            self.ready.events.push(Event::Refused(conflict.clone()));
        }
        self.decision = decision;
    }

    /// Restarts the election if this node has just become able, or unable, to participate. A follower or leader continues.
    pub(crate) fn reconsider(&mut self) {
        let is_settled = !self.consults_peers() && self.is_participating();
        if is_settled || !matches!(self.role, Role::Looking(_)) {
            return;
        }
        let (before, took_part) = (self.decision.clone(), self.is_participating());
        self.decide_again();
        if self.decision != before && (took_part || self.is_participating()) {
            self.elect();
        }
    }

    /// The voters that cannot currently help to elect a leader, and the reasons.
    pub fn missing(&self) -> Vec<(NodeId, Missing)> {
        if let Decision::Wait(missing) = &self.decision {
            return missing.clone();
        }
        let voters = self.voters();
        let others = voters.nodes().filter(|node| *node != self.id);
        let missing = others.filter_map(|node| {
            if !self.links.contains(&node) {
                Some((node, Missing::Away))
            } else if !self.counts_in(voters, node) {
                Some((node, Missing::OtherDisk))
            } else {
                None
            }
        });
        missing.collect()
    }

    /// Whether a node counts as a voter: it is listed, and has the disk that holds the vote. If no disk is recorded yet, the first to connect counts.
    pub(crate) fn counts_in(&self, voters: &Voters, node: NodeId) -> bool {
        if node == self.id {
            return self.votes_in(voters);
        }
        let Some(voter) = voters.get(node) else {
            return false;
        };
        match (voter.directory, self.disks.get(&node)) {
            (Some(recorded), Some(disk)) => recorded == *disk || mutated!(self, AnyDiskVotes),
            _ => true,
        }
    }

    /// Whether a node has a voter's id, but not the disk that holds the vote.
    pub(crate) fn is_other_disk(&self, node: NodeId) -> bool {
        let voters = self.counting_voters();
        voters.contains(node) && !self.counts_in(voters, node)
    }

    /// A node with a new disk counts as a different node, because the disk lacks its earlier promises and acknowledged proposals.
    pub(crate) fn record_disk(&mut self, node: NodeId, disk: Uuid) {
        let before = self.disks.insert(node, disk);
        if before.is_some_and(|before| before != disk)
            && !mutated!(self, AnyDiskVotes)
            && let Some(leading) = self.leading()
        {
            leading.forget(node);
        }
    }
}

fn cluster_of(answer: &Answer) -> Option<&str> {
    match answer {
        Answer::Said(Past::Member(cluster)) => cluster.as_deref(),
        _ => None,
    }
}
