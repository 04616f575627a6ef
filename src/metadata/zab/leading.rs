//! The leader's side of Discovery and Synchronization, and the conditions that end leadership. `serving` synchronizes each learner.
//!
//! Acknowledgements still count after a connection is lost, because they describe durable state. A learner's synchronization does not
//! survive: it restarts with FOLLOWERINFO.

use std::collections::{BTreeSet, VecDeque};

use crate::learner::{Learner, Stage};
use crate::message::{LearnerInfo, Message};
use crate::peer::{Peer, Phase, Role};
use crate::ready::{Event, Write};
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeadingStage {
    Discovery,
    Synchronization,
    Broadcast,
}

impl LeadingStage {
    pub fn phase(self) -> Phase {
        match self {
            LeadingStage::Discovery => Phase::Discovery,
            LeadingStage::Synchronization => Phase::Synchronization,
            LeadingStage::Broadcast => Phase::Broadcast,
        }
    }
}

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Leading {
    pub stage: LeadingStage,
    /// 0 until a quorum has reported its accepted epochs.
    pub epoch: u32,
    /// currentEpoch and the last zxid when this node was elected. No member of the quorum may be ahead of them.
    pub(crate) elected_with: (u32, Zxid),
    began: Tick,
    pub learners: SmallMap<NodeId, Learner>,
    /// The nodes that accepted this epoch from this leader, and from no other.
    epoch_acks: BTreeSet<NodeId>,
    /// The nodes that have the initial history and currentEpoch.
    pub history_acks: BTreeSet<NodeId>,
    /// The last zxid that each node in `history_acks` has acknowledged.
    pub acks: SmallMap<NodeId, Zxid>,
    /// When each node that accepted the epoch was last heard from.
    pub last_contact: SmallMap<NodeId, Tick>,
    /// The learners that have been up to date, and whether each has become silent.
    pub sessions: SmallMap<NodeId, bool>,
    pub next_ping: Tick,
    pub ping_round: u64,
    pub syncs: VecDeque<PendingSync>,
    pub snapshot_requested: bool,
}

/// A SYNC that waits until a quorum answers a ping that was sent after its arrival.
#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct PendingSync {
    pub from: NodeId,
    pub seq: u64,
    pub zxid: Zxid,
    pub round: u64,
}

impl Leading {
    pub fn established_epoch(&self) -> u32 {
        match self.stage {
            LeadingStage::Broadcast => self.epoch,
            _ => 0,
        }
    }

    /// Discards the node's acknowledgments, which came from a different disk.
    pub fn forget(&mut self, node: NodeId) {
        self.epoch_acks.remove(&node);
        self.history_acks.remove(&node);
        self.acks.remove(&node);
    }

    /// The history after this zxid must stay in memory, because a learner still needs it.
    pub fn needed_from(&self) -> Zxid {
        let served = self.learners.values();
        let served = served.filter(|learner| learner.is_served());
        let cursors = served.map(|learner| learner.cursor);
        cursors.min().unwrap_or(Zxid(u64::MAX))
    }
}

impl Peer {
    pub fn leading(&mut self) -> Option<&mut Leading> {
        match &mut self.role {
            Role::Leading(leading) => Some(leading),
            _ => None,
        }
    }

    pub(crate) fn learner(&self, node: NodeId) -> Option<&Learner> {
        match &self.role {
            Role::Leading(leading) => leading.learners.get(&node),
            _ => None,
        }
    }

    pub fn is_learner_up_to_date(&self, node: NodeId) -> bool {
        self.learner(node).is_some_and(Learner::is_up_to_date)
    }

    pub fn lead(&mut self) {
        self.role = Role::Leading(Box::new(Leading {
            stage: LeadingStage::Discovery,
            epoch: 0,
            elected_with: (self.epochs.current, self.history.last()),
            began: self.now,
            learners: SmallMap::new(),
            epoch_acks: BTreeSet::new(),
            history_acks: BTreeSet::new(),
            acks: SmallMap::new(),
            last_contact: SmallMap::new(),
            sessions: SmallMap::new(),
            next_ping: self.now.plus_ms(self.settings.ping_interval_ms as i64),
            ping_round: 0,
            syncs: VecDeque::new(),
            snapshot_requested: false,
        }));
        self.broadcast_notification();
        for (node, info) in std::mem::take(&mut self.early_infos) {
            self.on_learner_info(node, info);
        }
        self.choose_epoch();
    }

    pub(crate) fn on_learner_info(&mut self, from: NodeId, info: LearnerInfo) {
        if info.accepted_epoch < u32::MAX {
            self.seen_epoch = self.seen_epoch.max(info.accepted_epoch);
        }
        if let Some(disk) = info.directory {
            self.record_disk(from, disk);
        }
        let now = self.now;
        let Role::Leading(leading) = &mut self.role else {
            if matches!(self.role, Role::Looking(_)) {
                self.early_infos.insert(from, info);
                self.consider_verdict();
            } else {
                let notification = self.notification();
                self.send(from, Message::Notification(notification));
            }
            return;
        };
        leading.learners.insert(from, Learner::new(info, now));
        let epoch = leading.epoch;
        if epoch == 0 {
            self.choose_epoch();
        } else if info.accepted_epoch > epoch {
            // The learner has promised a later epoch, possibly to a valid leader, so it can never follow this one. A new election yields a higher
            // epoch.
            self.elect();
        } else {
            let attempt = info.attempt;
            self.send(from, Message::LeaderInfo { attempt, epoch });
        }
    }

    /// The new epoch is higher than any that a quorum has accepted, so no older leader can have a quorum.
    fn choose_epoch(&mut self) {
        let Role::Leading(leading) = &self.role else {
            return;
        };
        let known = leading.learners.keys().copied().chain([self.id]);
        if leading.epoch != 0 || !self.is_quorum(known) {
            return;
        }
        let accepted = leading.learners.values().map(|l| l.info.accepted_epoch);
        let newest = accepted.max().unwrap_or(0).max(self.seen_epoch);
        let newest = newest.max(self.epochs.accepted);
        assert!(newest < u32::MAX, "the epoch counter is exhausted");
        let epoch = newest + 1;
        let Some(leading) = self.leading() else {
            return;
        };
        leading.epoch = epoch;
        let attempts = leading.learners.iter().map(|(n, l)| (*n, l.info.attempt));
        let attempts: Vec<(NodeId, u64)> = attempts.collect();
        for (node, attempt) in attempts {
            self.send(node, Message::LeaderInfo { attempt, epoch });
        }
        self.epochs.accepted = epoch;
        self.disk.write(Write::AcceptedEpoch(epoch));
        let own = Message::AckEpoch {
            attempt: self.attempt,
            promised: true,
            current_epoch: self.epochs.current,
            last_zxid: self.history.last(),
        };
        self.send_when_durable(self.id, own);
    }

    pub(crate) fn on_own_ack_epoch(&mut self) {
        let id = self.id;
        if let Some(leading) = self.leading()
            && leading.stage == LeadingStage::Discovery
        {
            leading.epoch_acks.insert(id);
            self.begin_synchronization();
        }
    }

    pub(crate) fn on_ack_epoch(&mut self, from: NodeId, promised: bool, current: u32, last: Zxid) {
        let is_voter = self.counts_in(self.counting_voters(), from);
        let ignores_better_history = mutated!(self, BetterHistoryIgnored);
        let Some(leading) = self.leading() else {
            return;
        };
        let Some(learner) = leading.learners.get_mut(&from) else {
            return;
        };
        learner.stage = Stage::EpochAcked { last_zxid: last };
        if leading.stage != LeadingStage::Discovery {
            self.synchronize(from);
            return;
        }
        if promised && is_voter && (current, last) > leading.elected_with && !ignores_better_history
        {
            // The learner's extra proposals may be committed, so the leader must be a node that has them.
            self.elect();
            return;
        }
        if promised {
            leading.epoch_acks.insert(from);
        }
        self.begin_synchronization();
    }

    /// Called once a quorum has accepted the epoch, and none of its members is ahead of this leader.
    fn begin_synchronization(&mut self) {
        let Role::Leading(leading) = &self.role else {
            return;
        };
        if !self.is_quorum(leading.epoch_acks.iter().copied()) {
            return;
        }
        let now = self.now;
        let Some(leading) = self.leading() else {
            return;
        };
        leading.stage = LeadingStage::Synchronization;
        leading.began = now;
        let epoch = leading.epoch;
        let acked = leading.learners.iter();
        let acked = acked.filter(|(_, l)| matches!(l.stage, Stage::EpochAcked { .. }));
        let acked: Vec<NodeId> = acked.map(|(node, _)| *node).collect();
        self.epochs.current = epoch;
        self.inquiry = None;
        self.awaits_voters_until = None;
        self.disk.write(Write::CurrentEpoch(epoch));
        self.send_when_durable(self.id, Message::Ack(Zxid::new(epoch, 0)));
        for node in acked {
            self.synchronize(node);
        }
    }

    /// Handles an acknowledgment of the initial history, from a learner or from this leader.
    pub(crate) fn on_new_leader_ack(&mut self, from: NodeId) {
        let end = self.history.last();
        let Some(leading) = self.leading() else {
            return;
        };
        let end = match leading.learners.get_mut(&from) {
            Some(learner) => {
                if matches!(learner.stage, Stage::NewLeader { .. }) {
                    learner.stage = Stage::NewLeader { is_acked: true };
                }
                learner.history_end
            }
            // The acknowledgment is from the leader itself, which has proposed nothing since its initial history.
            None => end,
        };
        leading.history_acks.insert(from);
        let acked = leading.acks.entry(from).or_default();
        *acked = end.max(*acked);
        if leading.stage == LeadingStage::Broadcast {
            self.on_synchronized(from);
        } else {
            self.establish();
        }
    }

    /// Called once a quorum and this node's disk have the initial history, which is therefore committed. The leader delivers all of it before
    /// it proposes anything.
    fn establish(&mut self) {
        let Role::Leading(leading) = &self.role else {
            return;
        };
        let has_history = leading.history_acks.contains(&self.id)
            && self.is_quorum(leading.history_acks.iter().copied());
        if leading.stage != LeadingStage::Synchronization || !has_history {
            return;
        }
        self.awaits_peers = false;
        let Some(leading) = self.leading() else {
            return;
        };
        leading.stage = LeadingStage::Broadcast;
        let epoch = leading.epoch;
        let learners = leading.learners.iter();
        let synchronized: Vec<NodeId> = learners
            .filter(|(_, l)| matches!(l.stage, Stage::NewLeader { is_acked: true }))
            .map(|(node, _)| *node)
            .collect();
        self.ready.events.push(Event::Leading { epoch });
        self.committed = self.committed.max(self.history.last());
        self.deliver();
        for node in synchronized {
            self.on_synchronized(node);
        }
        let notification = self.notification();
        let links: Vec<NodeId> = self.links.iter().copied().collect();
        for node in links {
            // Notify the nodes that are still looking, which would otherwise ask only later.
            if self.learner(node).is_none() {
                self.send(node, Message::Notification(notification));
            }
        }
        self.after_commit();
    }

    pub(crate) fn on_learner_left(&mut self, node: NodeId) {
        if let Some(leading) = self.leading() {
            leading.learners.remove(&node);
        }
    }

    pub(crate) fn on_learner_disconnected(&mut self, node: NodeId) {
        self.on_learner_left(node);
        if let Some(leading) = self.leading()
            && leading.sessions.remove(&node).is_some()
        {
            self.ready.events.push(Event::LearnerClosed(node));
        }
    }

    pub(crate) fn on_tick_leading(&mut self) {
        let now = self.now;
        let Role::Leading(leading) = &self.role else {
            return;
        };
        if self.quorum_deadline(leading) <= now {
            self.elect();
            return;
        }
        if leading.next_ping <= now {
            self.send_pings();
        }
        self.watch_sessions();
    }

    /// When the leader steps down, unless something changes first.
    fn quorum_deadline(&self, leading: &Leading) -> Tick {
        let timeout_ms = self.settings.timeout_ms as i64;
        let without_quorum = || self.last_quorum_contact(leading).plus_ms(timeout_ms);
        let ends = match leading.stage {
            LeadingStage::Discovery => leading.began.plus_ms(timeout_ms),
            LeadingStage::Synchronization => {
                let sync_timeout_ms = self.settings.sync_timeout_ms as i64;
                leading.began.plus_ms(sync_timeout_ms).min(without_quorum())
            }
            LeadingStage::Broadcast => without_quorum(),
        };
        ends.max(self.grace_until)
    }

    pub(crate) fn leading_deadline(&self, leading: &Leading) -> Tick {
        let deadline = self.quorum_deadline(leading).min(leading.next_ping);
        let sessions_end = self.sessions_end(leading);
        sessions_end.map_or(deadline, |end| end.min(deadline))
    }

    /// When the next sessions expire, unless their nodes are heard from.
    ///
    /// Nodes that lose power together miss the same pings, so their sessions expire together, with the last one. Otherwise each node would take over the
    /// partitions of the previous one, although it is down too.
    pub(crate) fn sessions_end(&self, leading: &Leading) -> Option<Tick> {
        let timeout_ms = self.settings.session_timeout_ms as i64;
        let ping_ms = self.settings.ping_interval_ms as i64;
        let open = leading.sessions.iter();
        let open = open.filter(|(_, is_silent)| !**is_silent);
        let ends = open.map(|(node, _)| {
            let last_contact = leading.last_contact.get(node).copied().unwrap_or_default();
            last_contact.plus_ms(timeout_ms).max(self.grace_until)
        });
        // Allow two ping intervals, because one of the failed nodes may have answered one more ping than the others. A live node has answered a later
        // ping.
        let together_ms = (2 * ping_ms).min(timeout_ms - 2 * ping_ms);
        let first = ends.clone().min()?;
        let ends = ends.filter(|end| *end <= first.plus_ms(together_ms));
        ends.max()
    }

    /// When a quorum was last heard from. This node always counts as heard.
    fn last_quorum_contact(&self, leading: &Leading) -> Tick {
        let voters = self.counting_voters();
        voters.reached(|node| {
            if node == self.id {
                return self.now;
            }
            if !self.counts_in(voters, node) {
                return leading.began;
            }
            let last_contact = leading.last_contact.get(&node).copied();
            last_contact.unwrap_or_default().max(leading.began)
        })
    }
}
