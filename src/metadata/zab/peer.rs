//! The peer state machine: its state, its input (`step`) and its output (`ready`). The phases are in `looking`, `following`, `leading`
//! and `broadcast`.
//!
//! A leader is also its own learner: its promises and acknowledgements wait for its disk and count like those of any other voter.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use uuid::Uuid;

use crate::Recovered;
use crate::admission::{Hello, PROTOCOL_VERSION, Refusal, admit};
use crate::checksums::Digests;
use crate::disk::Disk;
use crate::election::Election;
use crate::following::Following;
use crate::founding::{Answer, Conflict, Decision};
use crate::history::History;
use crate::invariants::Checked;
use crate::leading::{Leading, LeadingStage};
use crate::looking::Looking;
use crate::lost_proposals::LossCheck;
use crate::message::{LearnerInfo, Message, Proposal, ProposalKind};
use crate::options::{EnsembleError, NotLeading, PeerOptions};
use crate::ready::{Event, Input, Ready, Receipt};
use crate::settings::Settings;
use crate::voters::{Configurations, InvalidVoters, Voters};
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Election,
    Discovery,
    Synchronization,
    Broadcast,
}

/// The epochs on disk, once all requested writes are durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Epochs {
    pub accepted: u32,
    pub current: u32,
}

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub enum Role {
    Looking(Looking),
    Following(Following),
    Leading(Box<Leading>),
}

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Peer {
    pub id: NodeId,
    pub directory: Option<Uuid>,
    pub cluster_id: Option<String>,
    /// The cluster id recorded in the node's other log directories, regardless of what the ZAB directory contains.
    pub(crate) remembers: Option<String>,
    pub wanted_cluster: Option<String>,
    /// `ensemble.voters`.
    pub named: Voters,
    /// Whether this node consults its peers before it participates. Cleared once it has been up to date with a leader.
    pub awaits_peers: bool,
    /// `PeerOptions::asks`.
    pub(crate) asks: bool,
    pub decision: Decision,
    pub answers: BTreeMap<NodeId, Answer>,
    /// Why this node must stop. Once set, the peer does nothing more.
    pub ended: Option<Conflict>,
    /// The node that this node must hear from before it participates (`standalone::Rival`).
    pub rival: Option<NodeId>,
    /// Connected peers that have not reported their leader yet.
    pub unreported_peers: BTreeSet<NodeId>,
    /// The directory id with which each node last connected.
    pub disks: BTreeMap<NodeId, Uuid>,
    pub settings: Settings,
    pub now: Tick,
    /// After this node has been paused, no peer times out before this tick.
    pub(crate) grace_until: Tick,
    pub chance: u64,
    pub links: BTreeSet<NodeId>,
    pub(crate) configurations: Configurations,
    pub(crate) epochs: Epochs,
    /// The highest accepted epoch that any node has reported.
    pub(crate) seen_epoch: u32,
    pub history: History,
    /// The highest zxid that this node knows to be committed.
    pub committed: Zxid,
    pub disk: Disk,
    pub(crate) election: Election,
    pub elections: u64,
    /// Counts this node's searches for a leader. A promise from one attempt is void in the next.
    pub attempt: u64,
    pub role: Role,
    /// Requests to follow that arrived before this node knew that it was elected.
    pub(crate) early_infos: SmallMap<NodeId, LearnerInfo>,
    /// Messages from this peer to itself.
    pub(crate) inbox: VecDeque<Message>,
    pub ready: Ready,
    /// Set while this node may have lost proposals that it acknowledged.
    pub(crate) inquiry: Option<LossCheck>,
    /// Until this tick, a node that has just started elects a leader only if it has heard from every voter.
    pub(crate) awaits_voters_until: Option<Tick>,
    /// `None` until `enable_checks`.
    pub digests: Option<Digests>,
    /// The newest format of proposals that this node and the connected nodes can read.
    pub(crate) formats: SmallMap<NodeId, u32>,
    /// The leader whose history differs from this node's, until `take_divergence` returns it.
    pub diverged_from: Option<NodeId>,
    pub(crate) checked: Checked,
    #[cfg(any(test, feature = "test-hooks"))]
    pub mutation: crate::mutation::Mutation,
}

impl Peer {
    pub fn new(options: PeerOptions, recovered: Recovered) -> Result<Self, EnsembleError> {
        let named = options.voters;
        let rival = recovered.rival();
        let voters = recovered.voters.unwrap_or_else(|| named.clone());
        let mut configurations = Configurations::new(recovered.snapshot, voters);
        for proposal in &recovered.proposals {
            if proposal.kind == ProposalKind::Reconfig {
                let voters = Voters::decode(&proposal.payload)
                    .map_err(|error| EnsembleError::Voters(proposal.zxid, error))?;
                configurations.append(proposal.zxid, voters);
            }
        }
        if configurations.newest().is_empty() {
            return Err(EnsembleError::NoVoters);
        }
        let history = History::new(recovered.snapshot, recovered.proposals);
        let epochs = Epochs {
            accepted: recovered.accepted_epoch,
            current: recovered.current_epoch,
        };
        Ok(Self {
            id: options.node,
            directory: options.directory,
            remembers: options.cluster_id.clone(),
            cluster_id: options.cluster_id,
            wanted_cluster: options.wanted_cluster,
            named,
            awaits_peers: options.asks,
            asks: options.asks,
            decision: Decision::Found,
            answers: BTreeMap::new(),
            ended: None,
            rival,
            unreported_peers: BTreeSet::new(),
            disks: BTreeMap::new(),
            settings: options.settings,
            now: Tick(0),
            grace_until: Tick(0),
            chance: options.seed,
            links: BTreeSet::new(),
            configurations,
            epochs,
            seen_epoch: 0,
            committed: recovered.snapshot,
            disk: Disk::new(history.last()),
            history,
            election: Election::default(),
            elections: 0,
            attempt: 0,
            role: Role::Looking(Looking::default()),
            early_infos: SmallMap::new(),
            inbox: VecDeque::new(),
            ready: Ready::default(),
            inquiry: None,
            awaits_voters_until: None,
            digests: None,
            formats: SmallMap::new(),
            diverged_from: None,
            checked: Checked::new(epochs, recovered.snapshot),
            #[cfg(any(test, feature = "test-hooks"))]
            mutation: crate::mutation::Mutation::None,
        })
    }

    pub fn phase(&self) -> Phase {
        match &self.role {
            Role::Looking(_) => Phase::Election,
            Role::Following(following) => following.phase(),
            Role::Leading(leading) => leading.stage.phase(),
        }
    }

    /// Whether this node is an established leader, and may propose.
    pub fn is_leading(&self) -> bool {
        matches!(&self.role, Role::Leading(leading) if leading.stage == LeadingStage::Broadcast)
    }

    /// The leader, which may be this node and need not be established yet.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Looking(_) => None,
            Role::Following(following) => Some(following.leader),
            Role::Leading(_) => Some(self.id),
        }
    }

    pub fn current_epoch(&self) -> u32 {
        self.epochs.current
    }

    /// An estimate of the memory that the history occupies.
    pub fn history_bytes(&self) -> usize {
        self.history.memory_bytes()
    }

    /// The last proposal of the history, committed or not.
    pub fn last_zxid(&self) -> Zxid {
        self.history.last()
    }

    /// The last proposal that was delivered to the driver.
    pub fn delivered(&self) -> Zxid {
        self.history.delivered()
    }

    /// The committed proposals after `zxid`, whether or not they are on this node's disk. `zxid` must be a delivered or committed proposal.
    pub fn committed_after(&self, zxid: Zxid) -> impl Iterator<Item = &Proposal> {
        let is_known = self.is_current() && self.history.reaches(zxid);
        let after = self.history.after(zxid);
        after.take_while(move |proposal| is_known && proposal.zxid <= self.committed)
    }

    /// The newest configuration in the log.
    pub fn voters(&self) -> &Voters {
        self.configurations.newest()
    }

    /// The voters as of `zxid`, which a snapshot at that zxid must contain.
    pub fn voters_at(&self, zxid: Zxid) -> &Voters {
        self.configurations.at(zxid)
    }

    /// The voters as of the last delivered proposal.
    pub fn voters_applied(&self) -> &Voters {
        self.voters_at(self.delivered())
    }

    /// Whether this node is a voter. False if it has only heard of the cluster, because it does not know the cluster's voters yet.
    pub fn is_voter(&self) -> bool {
        self.votes_in(self.counting_voters())
            && (!self.is_new() || self.decision == Decision::Found || self.is_damaged())
    }

    /// Whether this node is one of `voters`, with its current disk. If a different disk is recorded, this node does not have that voter's
    /// promises and acknowledged proposals.
    pub(crate) fn votes_in(&self, voters: &Voters) -> bool {
        let recorded = voters.get(self.id).map(|voter| voter.directory);
        recorded.is_some_and(|disk| {
            disk.is_none() || self.directory.is_none() || disk == self.directory
        })
    }

    /// Whether this node has been elected, even if it is not established yet.
    pub fn is_elected(&self) -> bool {
        matches!(self.role, Role::Leading(_))
    }

    /// Called once the cluster has an id.
    pub fn set_cluster_id(&mut self, cluster_id: String) {
        self.cluster_id = Some(cluster_id);
    }

    /// Whether this node is up to date with a leader, which may be itself.
    pub fn is_current(&self) -> bool {
        self.phase() == Phase::Broadcast
    }

    /// Whether the others may have elected another leader without this node's knowledge: it is not connected to its leader, or it leads and is
    /// not connected to a quorum.
    pub fn is_cut_off(&self) -> bool {
        match &self.role {
            Role::Looking(_) => true,
            Role::Following(following) => !self.links.contains(&following.leader),
            Role::Leading(_) => !self.is_quorum(self.links.iter().copied().chain([self.id])),
        }
    }

    /// This node's first message on a connection. `incarnation` identifies the process.
    pub fn hello(&self, incarnation: Uuid) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            cluster_id: self.cluster_id.clone(),
            is_new: self.would_bootstrap(),
            founding: None,
            node: self.id,
            directory: self.directory.unwrap_or_default(),
            is_voter: self.is_voter(),
            incarnation,
        }
    }

    /// Checks whether a connection may be used. Both ends must call this before `Input::Connected`.
    pub fn admit(&self, hello: &Hello) -> Result<(), Refusal> {
        admit(hello, self.id, self.cluster_id.as_deref(), self.voters())
    }

    pub fn step(&mut self, input: Input, now: Tick) {
        if self.now.plus_ms((self.settings.timeout_ms / 2) as i64) < now {
            // This node was paused, so the messages that peers sent in the meantime have yet to arrive.
            self.grace_until = now.plus_ms(self.settings.ping_interval_ms as i64);
        }
        self.now = now.max(self.now);
        match input {
            Input::Start => {
                self.start_waiting_for_voters();
                self.elect();
            }
            Input::Tick => self.on_tick(),
            Input::Durable(receipt) => self.on_durable(&receipt),
            Input::Connected(node) => self.on_connected(node),
            Input::Disconnected(node) => {
                // Forget the peer's bootstrap report here rather than in `on_disconnected`. That method also runs when a new connection replaces the
                // old one, and the report from the new connection must be kept.
                self.forget_answer(node);
                self.on_disconnected(node);
            }
            Input::Message { from, message } => self.on_message(from, message),
            Input::SnapshotTaken { zxid, body } => self.on_snapshot_taken(zxid, &body),
        }
        self.drain_inbox();
    }

    /// The leader whose history differs from this node's. Returned once, together with the `ready` that replaces the history.
    pub fn take_divergence(&mut self) -> Option<NodeId> {
        self.diverged_from.take()
    }

    /// Returns all pending work. Each item is returned only once.
    pub fn ready(&mut self) -> Ready {
        self.check_invariants();
        self.ready.persist = self.disk.take(self.history.last());
        std::mem::take(&mut self.ready)
    }

    /// When `Input::Tick` is due, unless another input comes first. It is always soon, because a late tick is how the peer detects a pause.
    pub fn next_deadline(&self) -> Tick {
        let deadline = match &self.role {
            Role::Looking(looking) => looking.next_deadline(),
            Role::Following(_) => self.leader_deadline(),
            Role::Leading(leading) => self.leading_deadline(leading),
        };
        let at_latest = self.now.plus_ms(self.settings.ping_interval_ms as i64);
        deadline.clamp(self.now, at_latest)
    }

    fn on_tick(&mut self) {
        match &self.role {
            Role::Looking(_) => self.on_tick_looking(),
            Role::Following(_) => self.on_tick_following(),
            Role::Leading(_) => self.on_tick_leading(),
        }
    }

    pub(crate) fn drain_inbox(&mut self) {
        while let Some(message) = self.inbox.pop_front() {
            match message {
                Message::AckEpoch { .. } => self.on_own_ack_epoch(),
                Message::Ack(zxid) => self.on_own_ack(zxid),
                _ => {}
            }
        }
    }

    fn on_durable(&mut self, receipt: &Receipt) {
        let released = self.disk.on_durable(receipt);
        if let Some(snapshot) = released.restore {
            // The snapshot includes all proposals that were waiting to be applied.
            self.ready.apply.clear();
            self.history.on_restored(snapshot.zxid);
            self.committed = self.committed.max(snapshot.zxid);
            self.ready.restore = Some(snapshot);
        }
        for waiting in released.messages {
            let is_stale = waiting.attempt != self.attempt;
            if is_stale && !mutated!(self, StaleAckSent) {
                continue;
            }
            if waiting.to == self.id {
                self.inbox.push_back(waiting.message);
            } else {
                self.send(waiting.to, waiting.message);
            }
        }
        self.deliver();
    }

    fn on_connected(&mut self, node: NodeId) {
        if self.links.contains(&node) {
            self.on_disconnected(node);
        }
        self.links.insert(node);
        self.greet(node);
        self.unreported_peers.insert(node);
        self.reconsider();
        let notification = self.notification();
        self.send(node, Message::Notification(notification));
        self.consider_verdict();
    }

    fn on_disconnected(&mut self, node: NodeId) {
        self.links.remove(&node);
        self.formats.remove(&node);
        self.unreported_peers.remove(&node);
        // Messages for the old connection must not be sent on the next one.
        self.ready.send.retain(|(to, _)| *to != node);
        self.early_infos.remove(&node);
        match &self.role {
            Role::Looking(_) => {
                if self.election.on_disconnected(node) {
                    self.elect();
                }
                self.reconsider();
            }
            Role::Following(following) if following.leader == node => self.elect(),
            Role::Following(_) => {}
            Role::Leading(_) => self.on_learner_disconnected(node),
        }
    }

    fn on_message(&mut self, from: NodeId, message: Message) {
        if !self.links.contains(&from) {
            return;
        }
        match message {
            Message::Greeting { .. } | Message::Checksums { .. } | Message::WantsSnapshot
                if self.digests.is_none() => {}
            Message::Greeting { position, format } => self.on_greeting(from, position, format),
            Message::Checksums { common, sums } => self.on_checksums(from, common, &sums),
            Message::WantsSnapshot => self.on_wants_snapshot(from),
            Message::Liveness(_) | Message::Driver(_) => {}
            Message::Notification(notification) => self.on_notification(from, notification),
            Message::FollowerInfo(info) | Message::ObserverInfo(info) => {
                self.on_learner_info(from, info);
            }
            message => match &self.role {
                Role::Following(following) if following.leader == from => {
                    self.on_message_from_leader(message);
                }
                Role::Leading(_) => self.on_message_from_learner(from, message),
                // From a leader that this node no longer follows.
                _ => {}
            },
        }
    }

    /// Sends on the current connection. Without one, the message is dropped.
    pub fn send(&mut self, to: NodeId, message: Message) {
        if self.links.contains(&to) {
            self.ready.send.push((to, message));
        }
    }

    /// Sends once all requested writes are durable, unless this attempt has ended by then.
    pub(crate) fn send_when_durable(&mut self, to: NodeId, message: Message) {
        let Some(message) = self.disk.when_durable(self.attempt, to, message) else {
            return;
        };
        if to == self.id {
            self.inbox.push_back(message);
        } else {
            self.send(to, message);
        }
    }

    /// Delivers the proposals that are both committed and durable locally, so that everything applied survives a restart.
    pub(crate) fn deliver(&mut self) {
        let mut up_to = self.committed.min(self.disk.durable());
        if mutated!(self, DeliverBeforeDurable) {
            up_to = self.committed;
        }
        let before = self.history.delivered();
        self.history.deliver(up_to, &mut self.ready.apply);
        assert!(
            self.history.delivered() <= before.max(self.committed),
            "an uncommitted proposal was delivered"
        );
        let delivers_early = mutated!(self, DeliverBeforeDurable);
        assert!(
            self.history.delivered() <= before.max(self.disk.durable()) || delivers_early,
            "an unflushed proposal was delivered"
        );
        let keep_from = match &self.role {
            Role::Leading(leading) => leading.needed_from(),
            _ => Zxid(u64::MAX),
        };
        self.history.trim(self.settings.history_bytes, keep_from);
    }

    /// Appends to the history and the log. A new configuration takes effect immediately.
    pub fn append(&mut self, proposal: Proposal, is_written: bool) -> Result<(), InvalidVoters> {
        if proposal.kind == ProposalKind::Reconfig {
            let voters = Voters::decode(&proposal.payload)?;
            self.configurations.append(proposal.zxid, voters);
            self.ready.events.push(Event::VotersChanged);
        }
        self.history.append(proposal.clone());
        if let Some(digests) = &mut self.digests {
            digests.push(&proposal, |zxid| self.history.reaches(zxid));
        }
        if is_written {
            self.disk.append(proposal);
        }
        Ok(())
    }

    pub(crate) fn next_random(&mut self, below: u64) -> u64 {
        // splitmix64
        self.chance = self.chance.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.chance ^ (self.chance >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % below.max(1)
    }

    /// Proposes a transaction. If the epoch's counter is exhausted, an election starts instead, and the caller must propose again once there is
    /// a leader.
    pub fn propose(&mut self, payload: Bytes) -> Result<Zxid, NotLeading> {
        let zxid = self.propose_kind(ProposalKind::Data, payload);
        self.drain_inbox();
        zxid
    }
}
