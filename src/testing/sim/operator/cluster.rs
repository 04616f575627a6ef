//! The machines, their processes and the controller, in steps of `STEP_MS`.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;

use super::procedures::{Defect, LINES, Line, MachineId};
use super::runs::Mutation;
use super::store::{STORE, StoreClient};
use crate::runner::{count, trace};
use dohle_base::config::{BrokerConfig, ConfigOverrides, Origin};
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, PartitionId};
use dohle_controller::balance::rebalancer::{Inputs, Rebalancer};
use dohle_controller::command::{
    AlterPartition, Command, InSyncReplica, PartitionIsr, RegisterBroker, Reply,
};
use dohle_controller::records::DirectoryId;
use dohle_controller::static_options::OwnOptions;
use dohle_controller::testing::{SETTINGS, cluster_of, fence, publish_options, registration, run};
use dohle_controller::vetting::hand_over::HandOver;
use dohle_controller::vetting::reachability::{ProbeError, Prober};
use dohle_controller::{MetadataImage, PartitionState};
use dohle_metadata_driver::zab_link::incumbent::{Incumbent, Verdict};

pub(super) const STEP_MS: u64 = 250;
pub(super) const TOPIC: &str = "t";
pub(super) const MIN_ISR: usize = 2;
/// The records with lower numbers are too old for the default retention.
pub(super) const OLD_RECORDS: u32 = 3;
const SESSION_TIMEOUT_MS: u64 = 2_000;
const LAG_MS: u64 = 10_000;

pub(super) type Log = BTreeSet<u32>;

#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub id: u128,
    pub logs: BTreeMap<PartitionId, Log>,
}

pub(super) struct Process {
    pub node: NodeId,
    pub defect: Option<Defect>,
    pub paused_at: Option<u64>,
    /// Its options would delete the old records.
    pub lacks_line: bool,
    pub store: StoreClient,
    incarnation: Uuid,
    advertised: MachineId,
    config: BrokerConfig,
    options: OwnOptions,
    prober: Prober,
    doubted: BTreeSet<NodeId>,
    has_joined: bool,
    /// The number of registrations and of brokers at the last publication.
    published: Option<(u32, usize)>,
}

pub(super) struct Machine {
    pub disk: Disk,
    pub process: Option<Process>,
    pub is_edited: bool,
}

pub(super) struct Cluster {
    pub image: MetadataImage,
    pub machines: BTreeMap<MachineId, Machine>,
    pub now: u64,
    /// The machines whose processes have exited because their id was taken.
    pub rejected: BTreeSet<MachineId>,
    /// The automatic moves to a broker with a wrong address or store.
    pub misplaced: Vec<String>,
    /// Whether the first records are so old that only `Line::new` keeps them.
    pub has_old_records: bool,
    /// The brokers that have uploaded to a wrong store, although another broker could have told.
    pub misdirected: BTreeSet<NodeId>,
    /// The one of `LINES` that the nodes' files have.
    line: usize,
    pub mutation: Mutation,
    /// The controller's peer connections.
    connected: BTreeMap<NodeId, (MachineId, Incumbent)>,
    fetched_at: BTreeMap<(PartitionId, NodeId), u64>,
    rebalancer: Rebalancer,
    config: BrokerConfig,
    processes: u128,
    registrations: u32,
}

fn config_with(lines: &str) -> BrokerConfig {
    let mut config = BrokerConfig::default();
    for (name, value) in lines.split(' ').filter_map(|line| line.split_once('=')) {
        config.set_static(name, value, Origin::File).unwrap();
    }
    config
}

impl Cluster {
    pub fn new(line: usize, mutation: Mutation) -> Self {
        Self {
            image: cluster_of(&[]),
            machines: BTreeMap::new(),
            now: 0,
            rejected: BTreeSet::new(),
            misplaced: Vec::new(),
            has_old_records: true,
            misdirected: BTreeSet::new(),
            line,
            mutation,
            connected: BTreeMap::new(),
            fetched_at: BTreeMap::new(),
            rebalancer: Rebalancer::default(),
            config: config_with("auto.rebalance.mode=count"),
            processes: 0,
            registrations: 0,
        }
    }

    pub fn start(&mut self, at: MachineId, defect: Option<Defect>) {
        self.processes += 1;
        let incarnation = Uuid::from_u128(self.processes);
        let (node, advertised) = match defect {
            Some(Defect::FileOf(other) | Defect::CloneOf(other)) => (other, at),
            Some(Defect::AddressOf(other)) => (at, other),
            Some(Defect::UnusedAddress) => (at, 99),
            _ => (at, at),
        };
        let lacks_line = !self.machine(at).is_edited
            || [Defect::MissingLine(self.line), Defect::EdgeFile]
                .map(Some)
                .contains(&defect);
        let Line { old, new } = LINES[self.line];
        let edge = match defect {
            Some(Defect::EdgeFile) => "observer.topics=.*",
            _ => "",
        };
        let lines = if lacks_line { old } else { new };
        let config = config_with(&format!("node.id={node} {STORE} {edge} {lines}"));
        let store = StoreClient::new(defect != Some(Defect::UnmountedShare), self.now);
        self.machine(at).process = Some(Process {
            node: NodeId(node),
            defect,
            paused_at: None,
            lacks_line,
            store,
            incarnation,
            advertised,
            options: OwnOptions::new(&config, incarnation),
            config,
            prober: Prober::new(NodeId(node)),
            doubted: BTreeSet::new(),
            has_joined: false,
            published: None,
        });
    }

    pub fn stop(&mut self, at: MachineId) {
        let Some(process) = self.machine(at).process.take() else {
            return;
        };
        if self.machine_of(process.node) == Some(at) {
            self.connected.remove(&process.node);
            self.fence(process.node);
        }
    }

    pub fn machine(&mut self, at: MachineId) -> &mut Machine {
        self.machines.get_mut(&at).unwrap()
    }

    pub fn process(&mut self, at: MachineId) -> &mut Process {
        self.machine(at).process.as_mut().unwrap()
    }

    pub fn machine_of(&self, node: NodeId) -> Option<MachineId> {
        self.connected.get(&node).map(|(at, _)| *at)
    }

    /// The registered process of a broker, unless it is paused.
    pub fn running(&self, node: NodeId) -> Option<&Process> {
        let process = self.machines[&self.machine_of(node)?].process.as_ref()?;
        Some(process).filter(|process| process.paused_at.is_none() && self.image.is_active(node))
    }

    pub fn is_reachable(&self, node: NodeId) -> bool {
        let advertised = self.running(node).map(|process| process.advertised);
        advertised.is_some() && advertised == self.machine_of(node)
    }

    /// Whether the broker has a wrong address or store.
    pub fn is_misconfigured(&self, node: NodeId) -> bool {
        self.running(node)
            .is_some_and(|process| !self.is_reachable(node) || !process.store.is_mounted)
    }

    fn publish(&mut self, at: MachineId) {
        let options = self.process(at).options.clone();
        if self.mutation != Mutation::TrustEveryBroker {
            publish_options(&mut self.image, &options);
        }
    }

    pub fn state(&self, partition: PartitionId) -> &PartitionState {
        self.image.partition(TOPIC, partition).unwrap()
    }

    pub fn partitions(&self) -> Vec<PartitionId> {
        let topic = self.image.topic(TOPIC).into_iter();
        Vec::from_iter(topic.flat_map(|topic| topic.partitions().map(|(index, _)| index)))
    }

    pub fn log(&mut self, node: NodeId, partition: PartitionId) -> &mut Log {
        let at = self.machine_of(node).unwrap();
        self.machine(at).disk.logs.entry(partition).or_default()
    }

    pub fn submit(&mut self, command: Command) -> Reply {
        trace(self.now, || format!("{command:?}"));
        run(&mut self.image, command)
    }

    fn fence(&mut self, node: NodeId) {
        if self.image.is_active(node) {
            fence(&mut self.image, node.0);
        }
    }

    pub fn step(&mut self) {
        self.now += STEP_MS;
        for at in Vec::from_iter(self.machines.keys().copied()) {
            let Some(process) = &self.machines[&at].process else {
                continue;
            };
            let (node, is_connected) = (process.node, self.machine_of(process.node) == Some(at));
            match process.paused_at {
                Some(since) if is_connected && self.now >= since + SESSION_TIMEOUT_MS => {
                    self.fence(node)
                }
                Some(_) => {}
                None if is_connected => {
                    self.vet(at);
                    self.report_store(at);
                    self.upload(at);
                }
                None => self.connect(at),
            }
        }
        for partition in self.partitions() {
            self.replicate(partition);
        }
        if self.now.is_multiple_of(1_000) {
            self.rebalance();
        }
    }

    fn connect(&mut self, at: MachineId) {
        let (node, claimant) = (self.process(at).node, self.process(at).incarnation);
        let is_answering = self.machine_of(node).is_some_and(|other| {
            let incumbent = self.machines[&other].process.as_ref();
            incumbent.is_some_and(|process| process.paused_at.is_none())
        });
        if let Some((_, incumbent)) = self.connected.get_mut(&node)
            && self.mutation != Mutation::NewestProcessWins
        {
            let verdict = incumbent.verdict(claimant, 0, Tick(self.now));
            let deadline = Tick(self.now + SESSION_TIMEOUT_MS);
            if verdict != Verdict::Free {
                if incumbent.on_rejected((claimant, verdict), 0, deadline) && is_answering {
                    incumbent.on_alive(claimant);
                }
                if verdict == Verdict::Taken && !self.process(at).has_joined {
                    count("rejected processes", 1);
                    self.rejected.insert(at);
                    self.machine(at).process = None;
                }
                return;
            }
            count("replaced silent processes", 1);
        }
        if let Some((replaced, _)) = self.connected.insert(node, (at, Incumbent::new(claimant))) {
            self.process(replaced).paused_at.get_or_insert(0);
        }
        self.register(at);
    }

    fn register(&mut self, at: MachineId) {
        let directory = DirectoryId(Uuid::from_u128(self.machine(at).disk.id));
        self.process(at).has_joined = true;
        self.registrations += 1;
        let process = self.machines[&at].process.as_ref().unwrap();
        let mut command = RegisterBroker {
            incarnation: process.incarnation,
            directories: vec![directory],
            observes: (process.defect == Some(Defect::EdgeFile)).then_some(true),
            ..registration(process.node.0, None)
        };
        command.endpoints[0].port = process.advertised as u16;
        self.publish(at);
        let reply = self.submit(Command::RegisterBroker(command));
        assert_eq!(reply, Reply::RegisterBroker(Ok(())));
    }

    /// Runs a broker's probes, and its hand-over.
    fn vet(&mut self, at: MachineId) {
        let (image, now, changes) = (self.image.clone(), Tick(self.now), self.registrations);
        let process = self.process(at);
        let (node, doubted) = (process.node, std::mem::take(&mut process.doubted));
        let probes = process.prober.due(&image, &doubted, now);
        // The driver publishes at intervals. Only a change of the brokers can have an effect.
        let state = (changes, image.brokers().count());
        let is_due = image.is_active(node) && process.published.replace(state) != Some(state);
        if is_due {
            self.publish(at);
        }
        for probe in probes {
            let error = ProbeError {
                address: String::new(),
                message: "connection refused".to_owned(),
            };
            let result = self.is_reachable(probe.broker).then_some(()).ok_or(error);
            self.process(at).prober.on_result(probe, result, now);
        }
        for command in self.process(at).prober.commands(&image) {
            self.submit(command);
        }
        if let Some(command) = HandOver::due(&self.image, node, &SETTINGS, &|_, _| false)
            && self.mutation != Mutation::KeepLeadingWhenUnreachable
        {
            count("hand-overs", 1);
            self.submit(command);
        }
    }

    fn deletes_old_records(&self, node: NodeId) -> bool {
        let process = self.running(node).unwrap();
        let (mut config, none) = (process.config.clone(), ConfigOverrides::new());
        if self.mutation != Mutation::ApplyOwnRetention {
            let overrides = process.options.overrides(&self.image);
            count("raised retentions", overrides.len() as u64);
            config = config.with_stored(&overrides, &none, &none);
        }
        config.log_cleanup_policy.delete
            && (config.log_retention_ms != Some(-1) || config.log_retention_bytes != -1)
    }

    fn replicate(&mut self, partition: PartitionId) {
        let state = self.state(partition).clone();
        let Some(leader) = self.running(state.leader) else {
            return;
        };
        let has_old_records = |log: &Log| log.first().is_some_and(|first| *first < OLD_RECORDS);
        if leader.lacks_line
            && self.has_old_records
            && has_old_records(self.log(state.leader, partition))
            && self.deletes_old_records(state.leader)
        {
            let log = self.log(state.leader, partition);
            *log = log.split_off(&OLD_RECORDS);
        }
        let mut isr = vec![state.leader];
        for follower in state.replicas.iter().filter(|id| **id != state.leader) {
            if let Some(at) = self.running(*follower).and(self.machine_of(*follower)) {
                if self.is_reachable(state.leader) {
                    *self.log(*follower, partition) = self.log(state.leader, partition).clone();
                    self.fetched_at.insert((partition, *follower), self.now);
                } else {
                    self.process(at).doubted.insert(state.leader);
                }
            }
            let fetched_at = self.fetched_at.get(&(partition, *follower)).copied();
            let is_in_sync = match state.isr.contains(follower) {
                true => self.now < fetched_at.unwrap_or(self.now) + LAG_MS,
                false => fetched_at == Some(self.now),
            };
            isr.extend(is_in_sync.then_some(*follower));
        }
        if state.recovering {
            isr.truncate(1);
        }
        if state.recovering || BTreeSet::from_iter(&isr) != BTreeSet::from_iter(state.isr.iter()) {
            self.alter_isr(partition, &state, isr);
        }
    }

    fn alter_isr(&mut self, partition: PartitionId, state: &PartitionState, isr: Vec<NodeId>) {
        let new_isr = isr.into_iter().map(|id| InSyncReplica { id, epoch: None });
        self.submit(Command::AlterPartition(AlterPartition {
            broker: state.leader,
            broker_epoch: self.image.broker(state.leader).unwrap().epoch,
            partitions: vec![PartitionIsr {
                topic_id: self.image.topic_id(TOPIC).unwrap(),
                partition,
                leader_epoch: state.leader_epoch,
                partition_epoch: state.partition_epoch,
                new_isr: new_isr.collect(),
                recovering: false,
                on_disk: Some(true),
                lacks: None,
            }],
        }));
    }

    /// Returns whether the record is acknowledged.
    pub fn produce(&mut self, partition: PartitionId, record: u32) -> bool {
        let state = self.state(partition).clone();
        let is_committed = self.is_reachable(state.leader)
            && state.isr.len() >= MIN_ISR
            && state.isr.iter().all(|id| self.running(*id).is_some());
        for id in state.isr.iter().filter(|_| is_committed) {
            self.log(*id, partition).insert(record);
        }
        is_committed
    }

    fn rebalance(&mut self) {
        let inputs = Inputs {
            image: &self.image,
            config: &self.config,
            gone: &BTreeSet::new(),
            now: Tick(self.now),
        };
        let actions = self.rebalancer.step(&inputs, &|_, _| 0);
        let before = self.image.clone();
        for command in actions.commands {
            self.submit(command);
        }
        for broker in self.image.brokers() {
            // A broker that had replicas is trusted until the witnesses have reported it, which takes a second.
            let is_new = before.load(broker.id).replicas == 0;
            if is_new && self.image.load(broker.id).replicas > 0 {
                count("filled brokers", 1);
                if self.is_misconfigured(broker.id) {
                    self.misplaced.push(format!("broker {}", broker.id));
                }
            }
        }
        if actions.elects_leaders {
            self.submit(Command::RebalanceLeaders(u32::MAX));
        }
    }
}
