//! Carries out an attempt under load, and checks that the slip has cost no record and no partition, and that the cluster names it.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Cluster, Disk, Log, MIN_ISR, Machine, OLD_RECORDS, STEP_MS, TOPIC};
use super::procedures::{Attempt, Defect, LINES, MACHINES, MachineId, Step};
use super::runs::Mutation;
use crate::chance::Chance;
use crate::runner::{Check, count, trace};
use dohle_base::types::{NodeId, PartitionId};
use dohle_controller::Record;
use dohle_controller::balance::drain_blockers::check_new_drain;
use dohle_controller::command::{Command, ElectLeaders, ElectionType, MarkBrokers};
use dohle_controller::testing::{commit, make, topic};
use dohle_controller::vetting::Objection;

const PATIENCE_MS: u64 = 15_000;

pub(super) struct World {
    cluster: Cluster,
    chance: Chance,
    acknowledged: BTreeMap<PartitionId, Log>,
    next_record: u32,
    /// The disks when the run began.
    snapshots: BTreeMap<MachineId, Disk>,
    /// The brokers that were unregistered, with their disks at that time.
    removed: BTreeSet<(NodeId, u128)>,
    disks: u128,
}

impl World {
    pub fn new(seed: u64, attempt: &Attempt, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let missing = attempt.steps.iter().find_map(|step| match step {
            Step::Start(_, Some(Defect::MissingLine(line))) => Some(*line),
            _ => None,
        });
        let line = missing.unwrap_or(chance.below(LINES.len() as u64) as usize);
        // A new cleanup policy removes other records, and so raises nothing.
        let line = if attempt.changes_files() && line == 1 {
            2
        } else {
            line
        };
        let mut world = Self {
            cluster: Cluster::new(line, mutation),
            chance,
            acknowledged: BTreeMap::new(),
            next_record: 0,
            snapshots: BTreeMap::new(),
            removed: BTreeSet::new(),
            disks: 1_000,
        };
        for at in MACHINES {
            let machine = Machine {
                disk: world.new_disk(),
                process: None,
                is_edited: !attempt.changes_files() || at == 5,
            };
            world.cluster.machines.insert(at, machine);
        }
        world.cluster.has_old_records = !attempt.changes_files();
        (1..=4).for_each(|at| world.cluster.start(at, None));
        world.run_for(STEP_MS);
        let (partitions, image) = (world.chance.between(5, 8), &mut world.cluster.image);
        make(image, vec![topic(TOPIC, partitions as i32, 3)]);
        let min_isr = Record::topic_config(TOPIC, "min.insync.replicas", MIN_ISR.to_string());
        commit(image, &[min_isr]);
        world.run_for(u64::from(OLD_RECORDS + 1) * STEP_MS);
        let machines = world.cluster.machines.iter();
        world.snapshots = machines.map(|(at, own)| (*at, own.disk.clone())).collect();
        world
    }

    fn new_disk(&mut self) -> Disk {
        self.disks += 1;
        Disk {
            id: self.disks,
            logs: BTreeMap::new(),
        }
    }

    /// Returns the partitions that have rejected the write.
    fn step(&mut self) -> Vec<PartitionId> {
        self.cluster.step();
        let mut partitions = self.cluster.partitions();
        let record = self.next_record;
        self.next_record += u32::from(!partitions.is_empty());
        partitions.retain(|partition| {
            let is_acknowledged = self.cluster.produce(*partition, record);
            let acknowledged = self.acknowledged.entry(*partition).or_default();
            acknowledged.extend(is_acknowledged.then_some(record));
            !is_acknowledged
        });
        partitions
    }

    fn run_for(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| drop(self.step()));
    }

    fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) -> bool {
        (0..PATIENCE_MS / STEP_MS).any(|_| {
            self.step();
            is_done(&self.cluster)
        })
    }

    pub fn run(mut self, attempt: &Attempt) -> Check {
        trace(0, || attempt.name.clone());
        let is_finished = attempt.steps.iter().all(|step| {
            let pause = self.chance.between(1, 8) * STEP_MS;
            self.run_for(pause);
            trace(self.cluster.now, || format!("{step:?}"));
            self.carry_out(*step)
        });
        count("abandoned procedures", (!is_finished).into());
        self.run_for(STEP_MS);
        // The operator relies on a raised retention only after the last step.
        self.cluster.has_old_records |= is_finished;
        self.run_for(PATIENCE_MS);
        self.check(attempt)
            .map_err(|error| format!("{}: {error}", attempt.name))
    }

    /// Returns false if the step fails in a way that the operator notices.
    fn carry_out(&mut self, step: Step) -> bool {
        let cluster = &mut self.cluster;
        match step {
            Step::Start(at, _) | Step::ReplaceDisk(at) if cluster.machine(at).process.is_some() => {
            }
            Step::Start(at, defect) => {
                match defect {
                    Some(Defect::CloneOf(other)) => {
                        cluster.machine(at).disk = self.snapshots[&other].clone();
                    }
                    // The node exits, because its disk has another node id.
                    Some(Defect::FileOf(_)) if !cluster.machine(at).disk.logs.is_empty() => {
                        return true;
                    }
                    Some(Defect::MissingVolume) => {
                        self.cluster.machine(at).disk = self.new_disk();
                    }
                    _ => {}
                }
                self.cluster.start(at, defect);
            }
            Step::Stop(at) => cluster.stop(at),
            Step::Edit(at) => cluster.machine(at).is_edited = true,
            Step::Pause(at) => {
                let now = cluster.now;
                if let Some(process) = &mut cluster.machine(at).process {
                    process.paused_at = Some(now);
                }
            }
            Step::ReplaceDisk(at) => self.cluster.machine(at).disk = self.new_disk(),
            Step::Drain(id) => {
                if check_new_drain(&cluster.image, NodeId(id)).is_err() {
                    return false;
                }
                cluster.submit(Command::MarkBrokers(MarkBrokers {
                    ids: vec![NodeId(id)],
                    draining: Some(true),
                    unsettled: None,
                }));
                return self.run_until(|cluster| cluster.image.load(NodeId(id)).replicas == 0);
            }
            Step::Unregister(id) => {
                if cluster.image.load(NodeId(id)).replicas == 0 {
                    let broker = cluster.image.broker(NodeId(id));
                    let disk = broker.map(|broker| broker.directories[0].0.as_u128());
                    self.removed.extend(disk.map(|disk| (NodeId(id), disk)));
                }
                cluster.submit(Command::UnregisterBroker(NodeId(id)));
            }
            Step::Reassign(id) => {
                let others = cluster.state(PartitionId(0)).replicas.iter().copied();
                let others = others.filter(|other| other.0 != id).take(2);
                let replicas = [NodeId(id)].into_iter().chain(others).collect();
                cluster.submit(Command::reassign(TOPIC, PartitionId(0), Some(replicas)));
            }
            Step::ElectPreferred => {
                cluster.submit(Command::ElectLeaders(ElectLeaders {
                    kind: ElectionType::Preferred,
                    partitions: None,
                }));
            }
            Step::AwaitInSync => {
                return self.run_until(|cluster| {
                    let mut states = cluster.partitions().into_iter().map(|at| cluster.state(at));
                    states.all(|state| state.isr.len() == state.replicas.len())
                });
            }
        }
        true
    }

    fn check(&mut self, attempt: &Attempt) -> Check {
        let rejecting = self.step();
        for partition in self.cluster.partitions() {
            let state = self.cluster.state(partition).clone();
            let replicas = state.replicas.iter();
            let reachable = replicas.filter(|id| self.cluster.is_reachable(**id));
            // A partition rightly waits while the only replicas that are known to be complete are down.
            let mut complete = state.isr.iter().chain(state.elr().iter()).peekable();
            let may_wait =
                complete.peek().is_some() && complete.all(|id| self.cluster.running(*id).is_none());
            if rejecting.contains(&partition) && reachable.count() >= MIN_ISR && !may_wait {
                return Err(format!("partition {partition} rejects writes: {state:?}"));
            }
            // Without a leader, the records must at least be on a disk.
            let mut logs = self.cluster.machines.iter().filter(|(at, _)| {
                state.leader == NodeId::NONE || self.cluster.machine_of(state.leader) == Some(**at)
            });
            let acknowledged = &self.acknowledged[&partition];
            if !logs.any(|(_, machine)| {
                let log = machine.disk.logs.get(&partition);
                log.is_some_and(|log| log.is_superset(acknowledged))
            }) {
                return Err(format!("partition {partition} has lost records"));
            }
        }
        if let Some(broker) = self.cluster.misplaced.first() {
            return Err(format!("replicas were moved to the misconfigured {broker}"));
        }
        if let Some(broker) = self.cluster.misdirected.first() {
            return Err(format!("broker {broker} has uploaded to a wrong store"));
        }
        self.check_names(attempt)
    }

    fn check_names(&self, attempt: &Attempt) -> Check {
        let (cluster, image) = (&self.cluster, &self.cluster.image);
        // A notice names an edge broker that has replicas.
        for broker in image
            .brokers()
            .filter(|broker| broker.is_active() && !broker.observes)
        {
            let (id, objection) = (broker.id, image.objection(broker.id));
            let was_removed = self
                .removed
                .contains(&(id, broker.directories[0].0.as_u128()));
            let is_at_fault = cluster.is_misconfigured(id) || was_removed;
            count("suspect brokers", objection.is_some().into());
            match objection {
                None | Some(Objection::Unproved) if is_at_fault => {
                    return Err(format!("the slip on broker {id} is not named"));
                }
                Some(objection) if !is_at_fault => {
                    return Err(format!("an innocent is blamed: {}", objection.cause(id)));
                }
                None if attempt.is_correct && image.load(id).replicas == 0 => {
                    return Err(format!("broker {id} did not get its share"));
                }
                _ => {}
            }
        }
        match cluster.rejected.first().filter(|_| attempt.is_correct) {
            Some(at) => Err(format!("an innocent is blamed: machine {at} was rejected")),
            None => Ok(()),
        }
    }
}
