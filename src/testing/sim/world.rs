//! The event loop of a simulated ensemble. It processes events in time order, and simultaneous events in random order.
//!
//! Each step handles one event: a message, a completed write, a timer, a client action or a fault. All actions that a peer requests are
//! performed before the next step. Observations go to the history, and the first violation ends the run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};

use crate::app::{App, content_of};
use crate::chance::Chance;
use crate::clients::Client;
use crate::damage::Damages;
use crate::event_queue::EventQueue;
use crate::history::{History, Observation, Property, Violation, violated};
use crate::network::{LinkDirection, Network, NetworkEvent};
use crate::plan::{InitialCluster, Plan};
use crate::refounding::FormerCluster;
use crate::run::Run;
use crate::runner::{count, trace};
use crate::server::{ClientRequest, Running, Server};
use crate::trace_format::{brief, brief_message, brief_writes};
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};
use dohle_zab::codec;
use dohle_zab::mutation::Mutation;
use dohle_zab::{Event as PeerEvent, Input, Message, Ready, Voter, Voters, Write};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    Receive(LinkDirection),
    /// The oldest pending write of a process completes.
    Written(NodeId, u64),
    Timer(NodeId, u64),
    /// A node's pause ends.
    Resume(NodeId),
    Start(NodeId),
    Connect(NodeId, NodeId),
    Client(usize),
    /// A client's request reaches a node.
    Request(NodeId, ClientRequest),
    /// A snapshot for a waiting learner is ready.
    SnapshotTaken(NodeId, u64),
    /// A node finishes writing its own snapshot.
    SnapshotWritten(NodeId, u64),
    Fault,
    Ambush(NodeId),
    Heal(NodeId, NodeId),
    LinkSpeed(NodeId, NodeId, u64),
    DiskSpeed(NodeId, u64),
    /// Replaces a voter that has lost its disk, or adds or removes a voter.
    Reconfigure,
    FaultsEnd,
    /// A single node becomes part of a larger ensemble.
    Grow,
    /// All voters lose their disks.
    Refound,
    /// The next storage fault.
    Damage,
    Look,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) plan: Plan,
    /// The deliberate bug in every peer.
    pub(crate) mutation: Mutation,
    pub(crate) chance: Chance,
    pub(crate) now: u64,
    pub(crate) events: EventQueue<Event>,
    pub(crate) network: Network<Message>,
    /// Pairs that will try to connect.
    connecting: BTreeSet<(NodeId, NodeId)>,
    pub(crate) servers: BTreeMap<NodeId, Server>,
    /// `ensemble.voters` of every node.
    pub(crate) configured: Voters,
    pub(crate) history: History,
    pub(crate) former: FormerCluster,
    pub(crate) damages: Damages,
    pub(crate) clients: Vec<Client>,
    pub(crate) next_request: u64,
    pub(crate) faults_over: bool,
    /// When all nodes had caught up and all requests had responses, and the number of elections at that time.
    pub(crate) healthy_since: Option<(u64, u64)>,
    /// Whether the ensemble then stayed stable.
    pub(crate) settled: bool,
    pub(crate) elections: u64,
    /// False if the ensemble is part of another simulation, whose trace it would flood.
    is_traced: bool,
}

/// The time allowed for recovery after the faults end, in microseconds of virtual time.
const PATIENCE: u64 = 120_000_000;

impl World {
    pub(crate) fn new(run: Run) -> Self {
        let mut chance = Chance::new(run.seed);
        if run.damages {
            return Self::with_damage(run, chance);
        }
        let plan = match run.founds {
            true => Plan::of_a_founding(run.voters, &mut chance),
            false => Plan::new(run.voters, &mut chance),
        };
        Self::of(plan, chance, run.mutation, true)
    }

    pub(crate) fn of(plan: Plan, mut chance: Chance, mutation: Mutation, traced: bool) -> Self {
        let nodes = (1..=plan.voters + plan.observers).map(NodeId);
        let servers = nodes.map(|node| (node, Server::new(node, plan.disk_latency, &mut chance)));
        let mut world = Self {
            now: 0,
            events: EventQueue::new(),
            network: Network::new(plan.latency),
            connecting: BTreeSet::new(),
            servers: servers.collect(),
            configured: Voters::new((1..=plan.voters).map(|node| {
                let voter = match plan.beginning {
                    InitialCluster::Given => Voter::default(),
                    _ => Voter::at("node", node as u16),
                };
                (NodeId(node), voter)
            })),
            history: History::default(),
            former: FormerCluster::default(),
            damages: Damages::default(),
            clients: vec![Client::default(); plan.clients],
            next_request: 1,
            faults_over: false,
            healthy_since: None,
            settled: false,
            elections: 0,
            is_traced: traced,
            mutation,
            plan,
            chance,
        };
        for node in world.nodes() {
            let at = world.chance.below(20_000);
            world.schedule(at, Event::Start(node));
        }
        world.begin_late();
        for client in 0..world.clients.len() {
            world.schedule(50_000, Event::Client(client));
        }
        world.schedule(100_000, Event::Fault);
        world.schedule(world.plan.faults_until, Event::FaultsEnd);
        world
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.servers.keys().copied().collect()
    }

    pub(crate) fn schedule(&mut self, at: u64, event: Event) {
        self.events.push(at, self.chance.next(), event);
    }

    pub(crate) fn note(&mut self, what: impl FnOnce() -> String) {
        if self.is_traced {
            trace(self.now, what);
        }
    }

    pub(crate) fn observe(&mut self, observation: Observation) -> Result<(), Violation> {
        self.note(|| format!("  {observation:?}"));
        self.judge(observation)
    }

    /// The time of the next event.
    pub(crate) fn next_at(&self) -> Option<u64> {
        self.events.next_at()
    }

    /// Returns false when the run is over.
    pub(crate) fn step(&mut self) -> Result<bool, Violation> {
        let Some((at, event)) = self.events.pop(u64::MAX) else {
            return violated(Property::Progress, "nothing happens any more");
        };
        self.now = self.now.max(at);
        self.happen(event)?;
        for (at, way) in self.network.take_wakeups() {
            self.schedule(at.max(self.now), Event::Receive(way));
        }
        if self.healthy_since.is_none() && self.now > self.plan.faults_until + PATIENCE {
            return violated(Property::Progress, self.describe_health());
        }
        Ok(!self.settled)
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Receive(way) => self.receive(way),
            Event::Written(node, incarnation) => self.written(node, incarnation),
            Event::Timer(node, incarnation) => self.timer(node, incarnation),
            Event::Resume(node) => self.resume(node),
            Event::Start(node) => self.start(node),
            Event::Connect(a, b) => self.connect(a, b),
            Event::Client(client) => self.client(client),
            Event::Request(node, client_request) => self.deliver_request(node, client_request),
            Event::SnapshotTaken(node, incarnation) => self.snapshot_taken(node, incarnation),
            Event::SnapshotWritten(node, incarnation) => self.snapshot_written(node, incarnation),
            Event::Fault => self.fault(),
            Event::Ambush(node) => self.ambush(node),
            Event::Heal(from, to) => {
                self.note(|| format!("the way from {from} to {to} is whole again"));
                self.network.heal(from, to);
                Ok(())
            }
            Event::LinkSpeed(from, to, times) => {
                self.network.slow_down(from, to, times);
                Ok(())
            }
            Event::DiskSpeed(node, latency) => {
                self.server(node).disk_latency = latency;
                Ok(())
            }
            Event::Reconfigure => self.reconfigure(),
            Event::FaultsEnd => self.faults_end(),
            Event::Grow => {
                self.grow();
                Ok(())
            }
            Event::Refound => {
                self.refound();
                Ok(())
            }
            Event::Damage => self.damage(),
            Event::Look => self.look(),
        }
    }

    pub(crate) fn server(&mut self, node: NodeId) -> &mut Server {
        self.servers.get_mut(&node).expect("it is one of ours")
    }

    pub(crate) fn running(&mut self, node: NodeId) -> Option<&mut Running> {
        self.server(node).running.as_mut()
    }

    pub(crate) fn tick(&self, node: NodeId) -> Tick {
        self.servers[&node].tick(self.now)
    }

    /// The node's process, if it is running and has this start count.
    fn life(&mut self, node: NodeId, incarnation: u64) -> Option<&mut Running> {
        let server = self.server(node);
        server
            .running
            .as_mut()
            .filter(|_| server.life == incarnation)
    }

    fn start(&mut self, node: NodeId) -> Result<(), Violation> {
        let server = &self.servers[&node];
        let is_away = self.now < server.away_until && !self.faults_over;
        if server.running.is_some() || is_away || self.waits_for_founding(node) {
            return Ok(());
        }
        let (configured, settings) = (self.configured_at(node), self.plan.settings.clone());
        let awaits_peers = self.plan.beginning != InitialCluster::Given;
        let (mut chance, mutation) = (Chance::new(self.chance.next()), self.mutation);
        self.repair(node)?;
        let started = self
            .server(node)
            .start(&configured, &settings, awaits_peers, &mut chance);
        let (zxid, state, last) = match started {
            Ok(running) => {
                running.peer.mutation = mutation;
                let last = running.peer.last_zxid();
                (running.app.zxid, running.app.state, last)
            }
            Err(reason) => {
                return violated(Property::Sanity, format!("{node} does not start: {reason}"));
            }
        };
        let incarnation = self.servers[&node].life;
        self.note(|| format!("{node} starts for the {incarnation}. time at {zxid:#x}"));
        self.forget_false_start(node);
        self.observe(Observation::Started {
            node,
            zxid,
            state,
            last,
        })?;
        for other in self.nodes() {
            if other != node {
                self.connect_soon(node, other);
            }
        }
        self.input(node, Input::Start)
    }

    fn resume(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.now >= self.servers[&node].paused_until {
            self.note(|| format!("{node} goes on"));
            self.network.wake_up(node);
            self.set_timer(node);
        }
        Ok(())
    }

    fn connect(&mut self, a: NodeId, b: NodeId) -> Result<(), Violation> {
        self.connecting.remove(&(a.min(b), a.max(b)));
        let up = |node: &NodeId| {
            let server = &self.servers[node];
            server
                .running
                .is_some()
                .then_some(self.now >= server.paused_until)
        };
        let (Some(a_is_up), Some(b_is_up)) = (up(&a), up(&b)) else {
            // A node that is down connects when it starts.
            return self.miss(a, b);
        };
        if self.network.is_open(a, b) {
            return Ok(());
        }
        let cut = self.network.is_cut(a, b) || self.network.is_cut(b, a);
        if !a_is_up || !b_is_up || cut {
            self.connect_in(10_000, a, b);
            return self.miss(a, b);
        }
        if let Some(refusal) = self.refusal(a, b).or_else(|| self.refusal(b, a)) {
            count("refusals", 1);
            self.network.refuse(a, b, self.now, &mut self.chance);
            self.note(|| format!("{a} and {b} do not connect: {refusal:.60}"));
            self.connect_in(100_000, a, b);
            return Ok(());
        }
        self.note(|| format!("{a} and {b} connect"));
        self.network.connect(a, b, self.now, &mut self.chance);
        Ok(())
    }

    /// Schedules a connection after the drivers' usual short delay.
    pub(crate) fn connect_soon(&mut self, a: NodeId, b: NodeId) {
        self.connect_in(1_000, a, b);
    }

    /// Schedules a connection after at least `least` microseconds.
    fn connect_in(&mut self, least: u64, a: NodeId, b: NodeId) {
        let at = self.now + self.chance.between(least, least * 20);
        if self.connecting.insert((a.min(b), a.max(b))) {
            self.schedule(at, Event::Connect(a, b));
        }
    }

    fn receive(&mut self, way: LinkDirection) -> Result<(), Violation> {
        let LinkDirection { from, to, .. } = way;
        if self.servers[&to].is_busy(self.now) {
            // The message is delivered when the node wakes up.
            return Ok(());
        }
        let Some(event) = self.network.receive(way, self.now) else {
            return Ok(());
        };
        self.note(|| format!("{to} hears of {from}: {}", brief(&event)));
        match event {
            NetworkEvent::Connected => {
                self.meet(to, from);
                self.input(to, Input::Connected(from))
            }
            NetworkEvent::Message(message) => {
                count("messages", 1);
                self.input(to, Input::Message { from, message })
            }
            NetworkEvent::Disconnected => {
                self.connect_soon(to, from);
                self.input(to, Input::Disconnected(from))
            }
        }
    }

    fn written(&mut self, node: NodeId, incarnation: u64) -> Result<(), Violation> {
        let Some(running) = self.life(node, incarnation) else {
            return Ok(());
        };
        let Some(persist) = running.writes.pop_front() else {
            return Ok(());
        };
        if let Err(error) = running.log.persist(&persist.writes) {
            let reason = format!("the log of {node} refuses {:?}: {error}", persist.writes);
            return violated(Property::Sanity, reason);
        }
        let more = !running.writes.is_empty();
        self.note(|| format!("{node} has written {}", brief_writes(&persist.writes)));
        if more {
            self.write(node);
        } else if self.servers[&node].blocks_on_disk {
            self.network.wake_up(node);
        }
        self.input(node, Input::Durable(persist.receipt))
    }

    /// Starts the oldest pending write.
    fn write(&mut self, node: NodeId) {
        let (incarnation, latency) = (self.servers[&node].life, self.servers[&node].disk_latency);
        let at = self.now + self.chance.latency(latency);
        self.schedule(at, Event::Written(node, incarnation));
    }

    fn timer(&mut self, node: NodeId, incarnation: u64) -> Result<(), Violation> {
        let now = self.now;
        let is_busy = self.servers[&node].is_busy(now);
        let Some(running) = self.life(node, incarnation) else {
            return Ok(());
        };
        match running.timer {
            // The timer was rescheduled.
            Some(at) if at > now => return Ok(()),
            None => return Ok(()),
            Some(_) => running.timer = None,
        }
        if is_busy {
            // The timer is handled when the node resumes.
            return Ok(());
        }
        self.input(node, Input::Tick)
    }

    pub(crate) fn set_timer(&mut self, node: NodeId) {
        let now = self.now;
        let server = self.server(node);
        let Some(deadline) = server.running.as_ref().map(|r| r.peer.next_deadline()) else {
            return;
        };
        // Timers fire with a small minimum delay.
        let at = server.time_of(deadline).max(now + 200);
        let incarnation = server.life;
        let Some(running) = server.running.as_mut() else {
            return;
        };
        if running.timer.is_none_or(|before| at < before) {
            running.timer = Some(at);
            self.schedule(at, Event::Timer(node, incarnation));
        }
    }

    pub(crate) fn input(&mut self, node: NodeId, input: Input) -> Result<(), Violation> {
        let tick = self.tick(node);
        if let Some(running) = self.running(node) {
            match input {
                Input::Connected(peer) => drop(running.connected.insert(peer)),
                Input::Disconnected(peer) => drop(running.connected.remove(&peer)),
                _ => {}
            }
            running.peer.step(input, tick);
        }
        self.settle(node)
    }

    /// Performs the peer's requested actions until there are none.
    pub(crate) fn settle(&mut self, node: NodeId) -> Result<(), Violation> {
        loop {
            self.judge_links_again(node);
            let Some(running) = self.running(node) else {
                return Ok(());
            };
            let (ready, diverged) = (running.peer.ready(), running.peer.take_divergence());
            if diverged.is_some() {
                self.on_divergence(node)?;
            }
            if ready.is_empty() {
                break;
            }
            self.act(node, ready)?;
        }
        self.set_timer(node);
        Ok(())
    }

    fn act(&mut self, node: NodeId, ready: Ready) -> Result<(), Violation> {
        let Ready {
            persist,
            send,
            restore,
            apply,
            wants_snapshot,
            requests,
            answers,
            synced,
            events,
        } = ready;
        if events.contains(&PeerEvent::Looking) {
            self.elections += 1;
            if let Some(running) = self.running(node) {
                running.clear_pending();
            }
        }
        if let Some(snapshot) = restore {
            count("restores", 1);
            let Some(app) = App::from_snapshot(snapshot.zxid, &snapshot.body) else {
                let reason = format!("{node} is given a snapshot that nobody made");
                return violated(Property::Sanity, reason);
            };
            let (zxid, state) = (app.zxid, app.state);
            if let Some(running) = self.running(node) {
                running.app = app;
            }
            self.observe(Observation::Restored { node, zxid, state })?;
        }
        for proposal in &apply {
            if let Some(running) = self.running(node) {
                running.app.apply(proposal);
                running.proposed.retain(|_, zxid| *zxid > proposal.zxid);
            }
            self.observe(Observation::Delivered {
                node,
                zxid: proposal.zxid,
                content: content_of(proposal),
            })?;
        }
        self.server(node).learn_founding();
        for event in &events {
            self.note(|| format!("  {node}: {event:?}"));
            match event {
                PeerEvent::Leading { epoch } => {
                    let epoch = *epoch;
                    self.observe(Observation::Established { node, epoch })?;
                }
                PeerEvent::Violation { by, what } => {
                    return violated(Property::Sanity, format!("{by} tells {node} {what}"));
                }
                _ => {}
            }
        }
        if let Some(persist) = persist {
            self.observe_broadcasts(node, &persist.writes)?;
            self.maybe_ambush(node, &persist.writes);
            let Some(running) = self.running(node) else {
                return Ok(());
            };
            running.writes.push_back(persist);
            if running.writes.len() == 1 {
                self.write(node);
            }
        }
        for (to, message) in send {
            let message = over_the_wire(message)?;
            self.note(|| format!("  {node} tells {to}: {}", brief_message(&message)));
            self.network
                .send(node, to, message, self.now, &mut self.chance);
        }
        if wants_snapshot {
            self.want_snapshot(node);
        }
        for request in requests {
            self.lead(node, request)?;
        }
        for (seq, zxid) in answers
            .into_iter()
            .map(|answer| (answer.seq, answer.after))
            .chain(synced)
        {
            if let Some(running) = self.running(node)
                && let Some(client_request) = running.pending.remove(&seq)
            {
                running.parked.push((zxid, client_request));
            }
        }
        let due = self.running(node).map(Running::take_parked);
        for client_request in due.unwrap_or_default() {
            self.answered(node, client_request)?;
        }
        Ok(())
    }

    /// Occasionally injects a fault at the most dangerous moment.
    fn maybe_ambush(&mut self, node: NodeId, writes: &[Write]) {
        let promises = writes
            .iter()
            .any(|write| !matches!(write, Write::Append(_)));
        if promises && self.chance.permille(self.plan.ambushes) {
            let at = self.now + self.chance.below(3 * self.plan.disk_latency);
            self.schedule(at, Event::Ambush(node));
        }
    }

    /// Records a leader's appends in its own epoch as broadcasts.
    fn observe_broadcasts(&mut self, node: NodeId, writes: &[Write]) -> Result<(), Violation> {
        for write in writes {
            if matches!(write, Write::Truncate(_)) {
                count("truncations", 1);
            }
        }
        let Some(running) = self
            .running(node)
            .filter(|running| running.peer.is_leading())
        else {
            return Ok(());
        };
        let epoch = running.peer.current_epoch();
        let appended = writes.iter().flat_map(|write| match write {
            Write::Append(proposals) => proposals.as_slice(),
            _ => &[],
        });
        for proposal in appended.filter(|proposal| proposal.zxid.epoch() == epoch) {
            self.observe(Observation::Broadcast {
                node,
                zxid: proposal.zxid,
                content: content_of(proposal),
            })?;
        }
        Ok(())
    }

    fn want_snapshot(&mut self, node: NodeId) {
        let incarnation = self.servers[&node].life;
        let at = self.now + self.chance.latency(2_000);
        if let Some(running) = self.running(node)
            && !std::mem::replace(&mut running.snapshot_wanted, true)
        {
            self.schedule(at, Event::SnapshotTaken(node, incarnation));
        }
    }

    fn snapshot_taken(&mut self, node: NodeId, incarnation: u64) -> Result<(), Violation> {
        if self.servers[&node].is_busy(self.now) && self.life(node, incarnation).is_some() {
            let at = self.now + 5_000;
            self.schedule(at, Event::SnapshotTaken(node, incarnation));
            return Ok(());
        }
        let Some(running) = self.life(node, incarnation) else {
            return Ok(());
        };
        running.snapshot_wanted = false;
        let (zxid, body) = running.body();
        count("snapshots", 1);
        self.input(node, Input::SnapshotTaken { zxid, body })
    }

    /// Starts a snapshot, so that the node can trim its log.
    pub(crate) fn take_snapshot(&mut self, node: NodeId) {
        let incarnation = self.servers[&node].life;
        let at = self.now + self.chance.latency(10_000);
        let Some(running) = self.running(node) else {
            return;
        };
        if running.taking.is_none() && running.app.zxid > Zxid::ZERO {
            running.begin_snapshot();
            count("snapshots", 1);
            self.schedule(at, Event::SnapshotWritten(node, incarnation));
        }
    }

    fn snapshot_written(&mut self, node: NodeId, incarnation: u64) -> Result<(), Violation> {
        let Some(running) = self.life(node, incarnation) else {
            return Ok(());
        };
        match running.end_snapshot() {
            Ok(()) => Ok(()),
            Err(error) => {
                let reason = format!("the log of {node} refuses a snapshot: {error}");
                violated(Property::Sanity, reason)
            }
        }
    }
}

/// Encodes and decodes a message.
fn over_the_wire(message: Message) -> Result<Message, Violation> {
    let mut bytes = BytesMut::new();
    codec::encode(&message, &mut bytes);
    match codec::decode(&mut bytes.freeze()) {
        Ok(same) if same == message => Ok(same),
        other => violated(
            Property::Sanity,
            format!("{message:?} arrives as {other:?}"),
        ),
    }
}

/// Responses are empty, because only their timing matters.
pub(crate) const NO_WORDS: Bytes = Bytes::new();
