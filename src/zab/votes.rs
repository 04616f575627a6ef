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
    /// What the other end of a new connection says of itself: to be told before `Input::Connected`.
    pub fn meet(&mut self, hello: &Hello) {
        if !hello.directory.is_nil() {
            self.know_disk(hello.node, hello.directory);
        }
        let past = hello.past();
        if past != Past::New && self.is_new() && self.cluster_id.is_none() {
            // From here on it looks for this one.
            self.cluster_id = hello.cluster_id.clone();
        }
        self.answers.insert(hello.node, Answer::Said(past));
        if self.rival == Some(hello.node) && hello.is_new == Some(true) {
            // Its history is gone, so there is only this server's.
            self.rival = None;
        }
    }

    /// There is no connection to a server that was to be reached. When it is of another cluster, that is an answer, too.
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

    /// That somebody is in a cluster stays true when it is gone; that a disk is new does not.
    pub(crate) fn forget_answer(&mut self, node: NodeId) {
        if !self.knows_cluster_of(node) {
            self.answers.insert(node, Answer::Away);
        }
    }

    fn knows_cluster_of(&self, node: NodeId) -> bool {
        self.answers.get(&node).and_then(cluster_of).is_some()
    }

    /// An established leader is in a cluster, whatever it said of itself before.
    pub(crate) fn learn_of_cluster(&mut self, node: NodeId) {
        let answer = self.answers.get_mut(&node);
        if let Some(answer @ Answer::Said(Past::New | Past::Untold)) = answer {
            *answer = Answer::Said(Past::Member(None));
            self.reconsider();
        }
    }

    /// A founding was interrupted: that server has its first proposal, and this one has begun a later epoch without it. So the proposal was never
    /// committed. That server cannot lead this one, which would wait for it as for a member. The same holds for a leader that gave up before its first
    /// proposal.
    pub(crate) fn learn_of_false_start(&mut self, node: NodeId, vote: Vote) {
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

    /// Nothing of the ensemble is on its disk.
    pub fn is_new(&self) -> bool {
        self.history.last() == Zxid::ZERO
    }

    /// The one that it belongs to, or has heard of.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// Where a voter is reached, as far as the log or `ensemble.voters` says.
    pub fn address(&self, node: NodeId) -> Option<&Voter> {
        let known = [self.voters().get(node), self.named.get(node)];
        known
            .into_iter()
            .flatten()
            .find(|voter| !voter.host.is_empty())
    }

    /// What others are told: it would found a cluster with them. One that is to begin alone asks nobody and is waited for by
    /// nobody: it is as good as in its cluster.
    pub(crate) fn would_found(&self) -> bool {
        self.is_new() && self.named.len() > 1 && !self.is_damaged()
    }

    /// What this server does, and why.
    pub fn decision(&self) -> &Decision {
        &self.decision
    }

    /// It has a history, or has decided what to do without one.
    pub(crate) fn takes_part(&self) -> bool {
        !matches!(self.decision, Decision::Wait(_) | Decision::Refuse(_))
    }

    /// What is true of two clusters only.
    pub fn end(&mut self, conflict: Conflict) {
        if let Conflict::LedWithout(leader) = conflict {
            self.remember_rival(leader);
        }
        self.ended = Some(conflict);
        self.elect();
    }

    /// This server may be started again while that one is away. With others like it, it would then go on as a second cluster.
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

    /// Who led the same cluster with other changes: this server waits for it.
    pub fn rival(&self) -> Option<NodeId> {
        self.rival
    }

    /// Whether this server goes to somebody without an election of its own: the voters on its disk decide nothing any more, or
    /// not before it has heard its rival.
    pub(crate) fn is_led_by(&self, from: NodeId, standing: Standing) -> bool {
        let Some(rival) = self.rival else {
            // A node in doubt helps to elect few candidates, but an established leader has all that was committed.
            let joins = |epoch| self.is_overruled(epoch) || self.doubt().is_some();
            return self.takes_part()
                && matches!(standing, Standing::Leading { epoch: epoch @ 1.. } if joins(epoch));
        };
        if self.votes_alone() {
            return false;
        }
        match standing {
            // Whoever leads above what was promised to the rival knows of it.
            Standing::Leading { epoch: epoch @ 1.. } => {
                from == rival || epoch >= self.epochs.accepted
            }
            // It may need this server to be elected.
            Standing::Looking(Some(vote)) => from == rival && vote.candidate == rival,
            _ => false,
        }
    }

    pub(crate) fn decide_founding(&self) -> Decision {
        if let Some(conflict) = &self.ended {
            return Decision::Refuse(conflict.clone());
        }
        if !self.asks && self.rival.is_none() || mutated!(self, FoundsUnasked) {
            return Decision::Found;
        }
        let cluster = self.cluster_id.as_deref();
        let mut answers = self.answers.clone();
        if self.votes_alone() {
            // It would lead at once, beside whom they follow.
            answers.retain(|node, _| !self.unheard.contains(node));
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

    /// By its own disk: nobody can be elected without it.
    pub(crate) fn votes_alone(&self) -> bool {
        !self.is_new() && !self.is_damaged() && self.voters().nodes().eq([self.id])
    }

    /// The first word of a server that has just been linked, or any while a rival is waited for. One that votes alone and hears of another
    /// leader would be a second cluster.
    pub fn hear(&mut self, from: NodeId, standing: Standing) -> Result<(), Conflict> {
        if !self.unheard.contains(&from) && self.rival.is_none() {
            return Ok(());
        }
        if !self.takes_part() && self.votes_alone() {
            match standing {
                Standing::Leading { epoch: 1.. } => return Err(Conflict::LedWithout(from)),
                // Whom it follows may not be elected yet, and never be. It says so again.
                Standing::Following { leader } if leader != self.id => return Ok(()),
                _ => {}
            }
        }
        self.unheard.remove(&from);
        self.reconsider();
        Ok(())
    }

    /// Before it looks for a leader.
    pub(crate) fn decide_again(&mut self) {
        let decision = self.decide_founding();
        if let Decision::Refuse(conflict) = &decision
            && decision != self.decision
        {
            self.ready.events.push(Event::Refused(conflict.clone()));
        }
        self.decision = decision;
    }

    /// Looks for a leader anew when it may do so now, or may not any more. Who follows or leads goes on.
    pub(crate) fn reconsider(&mut self) {
        let is_settled = !self.asks && self.takes_part();
        if is_settled || !matches!(self.role, Role::Looking(_)) {
            return;
        }
        let (before, took_part) = (self.decision.clone(), self.takes_part());
        self.decide_again();
        if self.decision != before && (took_part || self.takes_part()) {
            self.elect();
        }
    }

    /// Which voters cannot help to elect a leader now, and why not.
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

    /// Whether what a server says is the word of a voter: it is one, and has the disk that the vote belongs to. A disk
    /// that nobody has recorded yet is that of whoever comes first.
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

    /// It comes under the id of a voter, and the vote is not its disk's.
    pub(crate) fn is_other_disk(&self, node: NodeId) -> bool {
        let voters = self.counting_voters();
        voters.contains(node) && !self.counts_in(voters, node)
    }

    /// With another disk a server is another one: what it promised and acknowledged before is not on this one.
    pub(crate) fn know_disk(&mut self, node: NodeId, disk: Uuid) {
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
