//! The event loop of a simulated ensemble. It processes events in time order, and simultaneous events in random order.
//!
//! Each step handles one event: a message, a completed write, a timer, a client action or a fault. `outputs` performs what a member
//! requests. Observations go to the history, and the first violation ends the run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use crate::app::App;
use crate::chance::Chance;
use crate::clients::{Client, ClientRequest, Requests};
use crate::damage::Damages;
use crate::event_queue::EventQueue;
use crate::history::{History, Observation, Property, Violation, violated};
use crate::network::{LinkDirection, Network};
use crate::plan::{InitialCluster, Plan};
use crate::refounding::FormerCluster;
use crate::run::Run;
use crate::runner::trace;
use crate::server::{Running, Server, SimulatedHost};
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::testing::{CLUSTER_ID, SETTINGS};
use dohle_member::{Member, MemberOptions, Now};
use dohle_zab::mutation::Mutation;
use dohle_zab::{Hello, Message, Voters};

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
    SnapshotTaken(NodeId, u64, Zxid, Bytes),
    /// A node finishes writing its own snapshot.
    SnapshotWritten(NodeId, u64),
    Fault,
    Ambush(NodeId),
    Heal(NodeId, NodeId),
    LinkSpeed(NodeId, NodeId, u64),
    DiskSpeed(NodeId, u64),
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
    pub(crate) connecting: BTreeSet<(NodeId, NodeId)>,
    /// The hellos in flight, by connection and sender.
    pub(crate) handshakes: BTreeMap<(u64, NodeId), Hello>,
    /// What each snapshot stands for, by its digest.
    pub(crate) snapshots: BTreeMap<u64, App>,
    pub(crate) servers: BTreeMap<NodeId, Server>,
    /// `ensemble.voters` of every node that starts now.
    pub(crate) configured: Voters,
    pub(crate) history: History,
    pub(crate) former: FormerCluster,
    pub(crate) damages: Damages,
    pub(crate) clients: Vec<Client>,
    pub(crate) requests: Requests,
    /// See `Run::stalls`.
    pub(crate) stalls: bool,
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
        Self {
            stalls: run.stalls,
            ..Self::of(plan, chance, run.mutation, true)
        }
    }

    pub(crate) fn of(plan: Plan, mut chance: Chance, mutation: Mutation, traced: bool) -> Self {
        let nodes = (1..=plan.voters + plan.observers).map(NodeId);
        let servers = nodes.map(|node| (node, Server::new(node, plan.disk_latency, &mut chance)));
        let servers = BTreeMap::from_iter(servers);
        let voters = servers.values().take(plan.voters as usize);
        let mut world = Self {
            now: 0,
            events: EventQueue::new(),
            network: Network::new(plan.latency),
            connecting: BTreeSet::new(),
            handshakes: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            configured: Voters::new(voters.map(|server| (server.node, server.address()))),
            servers,
            history: History::default(),
            former: FormerCluster::default(),
            damages: Damages::default(),
            clients: vec![Client::default(); plan.clients],
            requests: Requests::default(),
            stalls: false,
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
            Event::Written(node, life)
            | Event::Timer(node, life)
            | Event::SnapshotTaken(node, life, ..)
            | Event::SnapshotWritten(node, life)
                if self.servers[&node].running.is_none() || self.servers[&node].life != life =>
            {
                Ok(())
            }
            Event::Written(node, _) => self.written(node),
            Event::Timer(node, _) => self.timer(node),
            Event::Resume(node) => self.resume(node),
            Event::Start(node) => self.start(node),
            Event::Connect(a, b) => self.connect(a, b),
            Event::Client(client) => self.client(client),
            Event::Request(node, client_request) => self.deliver_request(node, client_request),
            Event::SnapshotTaken(node, _, zxid, body) => {
                let now = self.clocks(node);
                self.process(node).member.on_snapshot_taken(zxid, body, now);
                self.settle_soon(node)
            }
            Event::SnapshotWritten(node, _) => self.snapshot_written(node),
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

    /// The process of a node that is known to be running.
    pub(crate) fn process(&mut self, node: NodeId) -> &mut Running {
        self.running(node).expect("the node is running")
    }

    pub(crate) fn clocks(&self, node: NodeId) -> Now {
        self.servers[&node].clocks(self.now)
    }

    fn options(&mut self, node: NodeId) -> MemberOptions {
        let is_refounded = matches!(self.plan.beginning, InitialCluster::Refounded { .. });
        MemberOptions {
            node,
            incarnation: Uuid::from_u64_pair(self.chance.next(), self.chance.next()),
            voters: self.configured_at(node),
            directory: Some(self.servers[&node].directory),
            wanted_cluster: is_refounded.then(|| CLUSTER_ID.to_owned()),
            cluster_id: self.servers[&node].cluster_id.clone(),
            has_peers: true,
            listens_as_named: true,
            settings: SETTINGS,
            zab: self.plan.settings.clone(),
            open: Default::default(),
            mutation_windows: Default::default(),
            snapshot_after_bytes: self.plan.snapshot_after_bytes,
            // A client may finish the upgrade at any time.
            first_format: match self.servers[&node].directory.as_u128() % 2 {
                0 => ClusterFormat::Previous,
                _ => ClusterFormat::Current,
            },
        }
    }

    fn start(&mut self, node: NodeId) -> Result<(), Violation> {
        let server = &self.servers[&node];
        let is_away = self.now < server.away_until && !self.faults_over || server.is_retired;
        if server.running.is_some() || is_away || self.waits_for_founding(node) {
            return Ok(());
        }
        self.repair(node)?;
        let failed = |reason: String| Violation {
            property: Property::Sanity,
            why: format!("{node} does not start: {reason}"),
        };
        let salt = self.chance.next() as u32;
        let (log, stored) = self.servers[&node].open_log(salt).map_err(failed)?;
        let app = match &stored.snapshot {
            Some(body) => self.decode(node, stored.recovered.snapshot, body)?,
            None => App::default(),
        };
        let host = SimulatedHost {
            chance: RefCell::new(Chance::new(self.chance.next())),
            weights: Default::default(),
        };
        let member = Member::recover(self.options(node), stored, host);
        let mut member = member.map_err(|failure| failed(failure.to_string()))?;
        member.mutate(self.mutation);
        let (App { zxid, state }, last) = (app, member.peer().last_zxid());
        member.start(self.clocks(node));
        let server = self.server(node);
        server.life += 1;
        server.running = Some(Running::new(member, log, app));
        self.note(|| format!("{node} starts at {zxid:#x}"));
        self.forget_false_start(node);
        self.observe(Observation::Started {
            node,
            zxid,
            state,
            last,
        })?;
        for other in self.nodes() {
            self.connect_soon(node, other);
        }
        self.settle(node)
    }

    fn resume(&mut self, node: NodeId) -> Result<(), Violation> {
        if self.now >= self.servers[&node].paused_until {
            self.note(|| format!("{node} resumes"));
            self.network.wake_up(node);
            self.wake_at(node, self.now);
        }
        Ok(())
    }

    fn timer(&mut self, node: NodeId) -> Result<(), Violation> {
        let now = self.now;
        let is_due = self.process(node).timer.take_if(|at| *at <= now).is_some();
        // A busy node advances when it resumes, or when its write completes.
        match is_due && !self.servers[&node].is_busy(now) {
            true => self.settle(node),
            false => Ok(()),
        }
    }

    pub(crate) fn set_timer(&mut self, node: NodeId) {
        let server = &self.servers[&node];
        if let Some(running) = &server.running {
            // Timers fire with a small minimum delay.
            let at = server.time_of(running.member.next_deadline());
            self.wake_at(node, at.max(self.now + 200));
        }
    }

    /// Makes the node advance at this time or earlier.
    pub(crate) fn wake_at(&mut self, node: NodeId, at: u64) {
        let life = self.servers[&node].life;
        if let Some(running) = self.running(node)
            && running.timer.is_none_or(|before| at < before)
        {
            running.timer = Some(at);
            self.schedule(at, Event::Timer(node, life));
        }
    }
}
