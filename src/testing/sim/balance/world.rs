//! The simulated cluster. It measures balance from its own sizes and rates, never from the rebalancer's estimates.

use std::collections::{BTreeMap, BTreeSet};

use crate::chance::Chance;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::state_machine::Tick;
use dohle_base::types::NodeId;
use dohle_controller::balance::load::Round;
use dohle_controller::balance::overview::Overview;
use dohle_controller::balance::rebalancer::{Inputs, Rebalancer};
use dohle_controller::balance::reports::{
    FileSystem, LoadReport, NoReport, PartitionKey, ReportRequest, Sample,
};
use dohle_controller::command::{Command, MarkBrokers};
use dohle_controller::node_list::NodeList;
use dohle_controller::records::PartitionChangeRecord;
use dohle_controller::testing::{cluster_of, commit, make, registration, restarted, run, topic};
use dohle_controller::{MetadataImage, PartitionState, Record};

pub(super) const MIB: f64 = 1024.0 * 1024.0;
pub(super) const GIB: f64 = 1024.0 * MIB;
pub(super) const MINUTE: u64 = 60_000;
pub(super) const HOUR: u64 = 60 * MINUTE;
pub(super) const DAY: u64 = 24 * HOUR;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub bytes: f64,
    /// In bytes per second. A third of it is produced.
    pub traffic: f64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Broker {
    pub disk_bytes: f64,
    /// Brokers with the same number share a file system.
    pub file_system: i32,
    pub other_files_bytes: f64,
    pub fault: Option<NoReport>,
    reported_at: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Totals {
    pub plans: usize,
    pub reassignments: usize,
    pub copied_bytes: f64,
    pub samples: usize,
}

pub(super) struct World {
    pub chance: Chance,
    pub image: MetadataImage,
    pub config: BrokerConfig,
    pub machine: Rebalancer,
    pub brokers: BTreeMap<i32, Broker>,
    pub loads: BTreeMap<PartitionKey, Load>,
    pub now: u64,
    pub step_ms: u64,
    /// The probability of each lost command, lost report and controller failover.
    pub faults_permille: u64,
    pub totals: Totals,
    pub gone: BTreeSet<NodeId>,
    /// The partitions whose moves copy nothing.
    pub stalled: BTreeSet<PartitionKey>,
    racks: i32,
    copied: BTreeMap<PartitionKey, f64>,
    /// The files of removed replicas: their broker, their size, and when they are deleted.
    deleted: Vec<(i32, f64, u64)>,
}

impl World {
    pub fn new(seed: u64, disks: &[f64], racks: i32) -> Self {
        let mut world = Self {
            chance: Chance::new(seed),
            image: cluster_of(&[]),
            config: BrokerConfig::default(),
            machine: Rebalancer::default(),
            brokers: BTreeMap::new(),
            loads: BTreeMap::new(),
            now: 0,
            step_ms: MINUTE,
            faults_permille: 0,
            totals: Totals::default(),
            gone: BTreeSet::new(),
            stalled: BTreeSet::new(),
            racks,
            copied: BTreeMap::new(),
            deleted: Vec::new(),
        };
        disks.iter().for_each(|bytes| world.add_broker(*bytes));
        world
    }

    pub fn set(&mut self, option: &str, value: &str) {
        self.config.set_static(option, value, Origin::File).unwrap();
    }

    pub fn add_broker(&mut self, disk_bytes: f64) {
        let id = self.brokers.len() as i32 + 1;
        let rack = id.checked_rem(self.racks).map(|rack| rack.to_string());
        run(
            &mut self.image,
            Command::RegisterBroker(registration(id, rack.as_deref())),
        );
        self.brokers.insert(
            id,
            Broker {
                disk_bytes,
                file_system: id,
                reported_at: self.now,
                ..Broker::default()
            },
        );
    }

    pub fn broker(&mut self, id: i32) -> &mut Broker {
        self.brokers.get_mut(&id).unwrap()
    }

    pub fn drain(&mut self, id: i32) {
        let mark = MarkBrokers {
            ids: vec![NodeId(id)],
            draining: Some(true),
            unsettled: None,
        };
        run(&mut self.image, Command::MarkBrokers(mark));
    }

    /// The broker's replicas catch up at once.
    pub fn restart(&mut self, id: i32) {
        restarted(&mut self.image, id, registration(id, None).directories);
        let changes = self.loads.keys().map(|key| {
            let state = self.state(*key);
            let complete = state
                .replicas
                .iter()
                .filter(|id| !state.adding_replicas().contains(id));
            let mut change = PartitionChangeRecord::new(key.0, key.1);
            change.isr = Some(complete.copied().collect());
            Record::PartitionChange(change)
        });
        let changes: Vec<Record> = changes.collect();
        commit(&mut self.image, &changes);
    }

    fn is_copying(&self, key: PartitionKey) -> bool {
        let mut destinations = self.state(key).adding_replicas().iter();
        !self.stalled.contains(&key) && destinations.all(|id| self.image.is_active(*id))
    }

    pub fn add_topic(
        &mut self,
        partitions: i32,
        replicas: i16,
        mut load: impl FnMut(&mut Chance) -> Load,
    ) {
        let name = format!("t{}", self.image.topic_count());
        make(&mut self.image, vec![topic(&name, partitions, replicas)]);
        let topic = self.image.topic(&name).unwrap();
        for (index, _) in topic.partitions() {
            self.loads.insert((topic.id, index), load(&mut self.chance));
        }
    }

    pub fn state(&self, key: PartitionKey) -> &PartitionState {
        self.image
            .topic_by_id(key.0)
            .unwrap()
            .partition(key.1)
            .unwrap()
    }

    pub fn led_by(&self, id: i32) -> Vec<PartitionKey> {
        self.loads
            .keys()
            .copied()
            .filter(|key| self.state(*key).leader.0 == id)
            .collect()
    }

    pub fn change(&mut self, keys: &[PartitionKey], change: impl Fn(&mut Load)) {
        for key in keys {
            change(self.loads.get_mut(key).unwrap());
        }
    }

    /// The load of each broker.
    pub fn held(&self) -> BTreeMap<i32, Load> {
        let mut held = vec![Load::default(); self.brokers.len() + 1];
        for (key, load) in &self.loads {
            let state = self.state(*key);
            held[state.leader.0 as usize].traffic += load.traffic;
            for id in state.replicas.iter() {
                held[id.0 as usize].bytes += match state.adding_replicas().contains(id) {
                    true => self.copied.get(key).copied().unwrap_or(0.0),
                    false => load.bytes,
                };
            }
        }
        (0..).zip(held).skip(1).collect()
    }

    /// The load and the share of each broker that is not drained.
    pub fn shares(&self) -> Vec<(Load, Load)> {
        let mut held = self.held();
        let bytes: f64 = held.values().map(|load| load.bytes).sum();
        let traffic: f64 = held.values().map(|load| load.traffic).sum();
        held.retain(|id, _| !self.image.broker(NodeId(*id)).unwrap().draining);
        let disks: f64 = held.keys().map(|id| self.brokers[id].disk_bytes).sum();
        let share = |id| Load {
            bytes: bytes * self.brokers[id].disk_bytes / disks,
            traffic: traffic / held.len() as f64,
        };
        held.iter().map(|(id, load)| (*load, share(id))).collect()
    }

    /// The largest relative difference from a share.
    pub fn deviation(&self, of: fn(&Load) -> f64) -> f64 {
        self.shares()
            .iter()
            .map(|(load, share)| (of(load) / of(share) - 1.0).abs())
            .fold(0.0, f64::max)
    }

    /// A lower bound on the bytes that any plan must copy to give every broker its share.
    pub fn necessary_bytes(&self) -> f64 {
        self.shares()
            .iter()
            .map(|(load, share)| (share.bytes - load.bytes).max(0.0))
            .sum()
    }

    pub fn overview(&self) -> Overview {
        self.machine.overview(&Inputs {
            image: &self.image,
            config: &self.config,
            gone: &self.gone,
            now: Tick(self.now),
        })
    }

    /// Returns what happened in that time.
    pub fn run_for(&mut self, ms: u64) -> Totals {
        self.totals = Totals::default();
        for _ in 0..ms / self.step_ms {
            self.step();
        }
        self.totals
    }

    /// Runs until nothing has moved for `quiet_ms`.
    pub fn settle(&mut self, quiet_ms: u64) -> Totals {
        self.totals = Totals::default();
        let (started, mut last_change) = (self.now, self.now);
        while self.now < last_change + quiet_ms {
            let before = self.image.applied();
            self.step();
            if self.image.applied() != before || !self.copied.is_empty() {
                last_change = self.now;
            }
            assert!(self.now < started + 2 * DAY, "the moves never end");
        }
        self.totals
    }

    pub fn step(&mut self) {
        self.now += self.step_ms;
        self.copy();
        if self.chance.permille(self.faults_permille) {
            self.machine = Rebalancer::default();
        }
        let before = self.copied.len();
        while self.drive() {}
        let own = self
            .copied
            .keys()
            .filter(|key| self.is_copying(**key) && self.state(**key).is_throttled());
        // Re-replication has its own slots.
        let lanes = 1 + usize::from(!self.gone.is_empty());
        let max_moves = lanes * self.config.auto_rebalance_partitions_at_once as usize;
        assert!(self.copied.len() <= before || own.count() <= max_moves);
    }

    /// Returns whether to continue without a pause.
    fn drive(&mut self) -> bool {
        let now = Tick(self.now);
        let round = self
            .machine
            .report_request(&self.config, now)
            .map(|request| self.collect(request));
        let inputs = Inputs {
            image: &self.image,
            config: &self.config,
            gone: &self.gone,
            now,
        };
        if let Some(round) = round {
            self.machine.on_reports(&inputs, round);
        }
        let actions = self.machine.step(&inputs, &|topic, index| {
            self.loads[&(topic, index)].bytes as u64
        });
        self.totals.plans += usize::from(actions.has_planned);
        for command in actions.commands {
            if !self.chance.permille(self.faults_permille) {
                self.submit(command);
            }
        }
        if actions.elects_leaders || self.now.is_multiple_of(5 * MINUTE) {
            run(&mut self.image, Command::RebalanceLeaders(u32::MAX));
        }
        actions.awaits_reports
    }

    pub fn submit(&mut self, command: Command) {
        if let Command::AlterReassignments(command) = &command {
            for moved in &command.partitions {
                let key = (self.image.topic_id(&moved.topic).unwrap(), moved.partition);
                let Some(to) = &moved.replicas else {
                    self.copied.remove(&key);
                    continue;
                };
                let from = &self.state(key).replicas;
                let racks = |ids: &[NodeId]| {
                    BTreeSet::from_iter(ids.iter().map(|id| id.0.checked_rem(self.racks))).len()
                };
                assert!(racks(to) >= racks(from), "{from:?} -> {to:?} loses a rack");
                if to.iter().any(|id| !from.contains(id)) {
                    self.copied.insert(key, 0.0);
                }
                self.totals.reassignments += 1;
            }
        }
        run(&mut self.image, command);
    }

    fn copy(&mut self) {
        let seconds = self.step_ms as f64 / 1000.0;
        let rate = self.config.auto_rebalance_throttled_rate as f64 / self.copied.len() as f64;
        self.deleted.retain(|(.., at)| *at > self.now);
        for (key, copied) in std::mem::take(&mut self.copied) {
            let (state, load) = (self.state(key).clone(), self.loads[&key]);
            let rate = rate * f64::from(self.is_copying(key));
            let copied = copied + (rate - load.traffic / 3.0).max(0.0) * seconds;
            if copied < load.bytes {
                self.copied.insert(key, copied);
                continue;
            }
            self.totals.copied_bytes += load.bytes * state.adding_replicas().len() as f64;
            let deleted_at = self.now + self.config.log_segment_delete_delay_ms as u64;
            self.deleted.extend(
                state
                    .removing_replicas()
                    .iter()
                    .map(|id| (id.0, load.bytes, deleted_at)),
            );
            let kept: NodeList = state
                .replicas
                .iter()
                .copied()
                .filter(|id| !state.removing_replicas().contains(id))
                .collect();
            let mut change = PartitionChangeRecord::new(key.0, key.1);
            let isr: NodeList = kept
                .iter()
                .copied()
                .filter(|id| self.image.is_active(*id))
                .collect();
            change.leader = (!kept.contains(&state.leader)).then(|| isr[0]);
            (change.isr, change.replicas) = (Some(isr), Some(kept));
            (change.adding_replicas, change.removing_replicas) =
                (Some(NodeList::EMPTY), Some(NodeList::EMPTY));
            commit(&mut self.image, &[Record::PartitionChange(change)]);
        }
    }

    fn collect(&mut self, request: ReportRequest) -> Round {
        let mut used: BTreeMap<i32, f64> = BTreeMap::new();
        let held = self.held().into_iter().map(|(id, load)| (id, load.bytes));
        for (id, bytes) in held.chain(self.deleted.iter().map(|(id, bytes, _)| (*id, *bytes))) {
            *used.entry(self.brokers[&id].file_system).or_default() += bytes;
        }
        let mut led: BTreeMap<i32, Vec<(PartitionKey, Load)>> = BTreeMap::new();
        for (key, load) in self
            .loads
            .iter()
            .filter(|(_, load)| request.all_partitions || load.traffic > 0.0)
        {
            led.entry(self.state(*key).leader.0)
                .or_default()
                .push((*key, *load));
            self.totals.samples += 1;
        }
        let active = self
            .brokers
            .iter_mut()
            .filter(|(id, _)| self.image.is_active(NodeId(**id)));
        let reports = active.map(|(id, broker)| {
            let free_bytes =
                broker.disk_bytes - broker.other_files_bytes - used[&broker.file_system];
            assert!(free_bytes > 0.0, "the disk of broker {id} is full");
            if let Some(fault) = broker.fault.or(self
                .chance
                .permille(self.faults_permille / 10)
                .then_some(NoReport::Unreachable))
            {
                // Brokers with even ids lose the response instead of the request, and with it the traffic since their previous report.
                if id % 2 == 0 {
                    broker.reported_at = self.now;
                }
                return (NodeId(*id), Err(fault));
            }
            let elapsed_ms = self.now - std::mem::replace(&mut broker.reported_at, self.now);
            let samples = led.remove(id).into_iter().flatten().map(|(key, load)| {
                let produced_bytes = (load.traffic * elapsed_ms as f64 / 3000.0) as u64;
                (
                    key,
                    Sample {
                        local_bytes: load.bytes as u64,
                        produced_bytes,
                        consumed_bytes: 2 * produced_bytes,
                    },
                )
            });
            let report = LoadReport {
                elapsed_ms,
                cluster_uptime_ms: self.now,
                file_systems: vec![FileSystem {
                    id: broker.file_system.to_string(),
                    total_bytes: broker.disk_bytes as u64,
                    free_bytes: free_bytes as u64,
                    min_free_bytes: 0,
                }],
                led: samples.collect(),
                copied: request
                    .copying
                    .iter()
                    .filter_map(|(key, ())| Some((key, *self.copied.get(&key)? as u64)))
                    .collect(),
            };
            (NodeId(*id), Ok(report))
        });
        Round {
            reports: reports.collect(),
            request,
        }
    }
}
