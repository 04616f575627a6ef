//! A rolling upgrade of a cluster that an earlier release bootstrapped without a cluster mark.
//!
//! After the upgrade, every node must reject another cluster with the same id. The cluster's own nodes must never reject each other, and no node
//! of the earlier release may receive the mark. Node 1 is a voter without the broker role, and node 4 is a broker without a vote.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::{MetadataWorld, format_cluster, stored_state};
use crate::app::App;
use crate::disk::CrashOutcome;
use crate::history::RequestId;
use crate::runner::{Simulation, soak_and_replay};
use dohle_base::types::NodeId;
use dohle_controller::command::RegisterBroker;
use dohle_controller::releases::NEWEST;
use dohle_controller::testing::registration;
use dohle_controller::{Command, MetadataImage, Record, founding_mark};
use dohle_zab::Hello;
use dohle_zab::admission::is_of_same_founding;

const BROKERS: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Mutation {
    #[default]
    None,
    /// Only new clusters get a mark.
    NoMark,
    /// Each leader chooses a random mark, as for a new cluster.
    RandomMark,
    /// The leader checks only the releases of registered brokers.
    IgnoreVoterReleases,
}

struct UpgradeWorld {
    metadata: MetadataWorld,
    mutation: Mutation,
    /// Every mark that was proposed.
    marks: BTreeMap<RequestId, u64>,
    /// For each node, its start count and the cluster mark that was in its log at the latest start. That mark may be uncommitted.
    starts: BTreeMap<NodeId, (u64, Option<u64>)>,
}

impl UpgradeWorld {
    fn is_upgraded(&self, node: NodeId) -> bool {
        self.metadata.world.servers[&node].has_checks
    }

    fn upgrade(&mut self, node: NodeId) {
        self.metadata.world.crash(node, CrashOutcome::Everything);
        self.metadata.world.server(node).has_checks = true;
    }

    fn run(&mut self, rounds: u64) -> Result<(), String> {
        for _ in 0..rounds {
            let end = self.metadata.end_of_round();
            while self.metadata.world.now < end {
                self.metadata.step()?;
                self.check_handshakes()?;
            }
            for leader in self.metadata.leaders() {
                self.lead(leader)?;
            }
        }
        Ok(())
    }

    fn lead(&mut self, leader: NodeId) -> Result<(), String> {
        let image = self.metadata.speculative(leader);
        if image.cluster_id().is_empty() {
            return self.metadata.submit(leader, &image, &format_cluster(None));
        }
        let must_register = |node: &NodeId| match image.broker(*node) {
            Some(broker) => broker.reads < NEWEST && self.is_upgraded(*node),
            None => true,
        };
        if let Some(node) = BROKERS.into_iter().find(must_register) {
            let command = Command::RegisterBroker(RegisterBroker {
                reads: self.is_upgraded(node).then_some(NEWEST),
                incarnation: Uuid::from_u128(self.metadata.world.chance.next().into()),
                ..registration(node.0, None)
            });
            return self.metadata.submit(leader, &image, &command);
        }
        match self.is_upgraded(leader) && self.mutation != Mutation::NoMark {
            true => self.propose_mark(leader, &image),
            false => Ok(()),
        }
    }

    /// The leader often crashes before the proposal reaches another node.
    fn propose_mark(&mut self, leader: NodeId, image: &MetadataImage) -> Result<(), String> {
        let peer = &self.metadata.running(leader).unwrap().peer;
        let may_mark = peer.are_voters_upgraded() || self.mutation == Mutation::IgnoreVoterReleases;
        let directories = peer.voters().iter().map(|(_, voter)| voter.directory);
        let decided = founding_mark::decide(image, directories).filter(|_| may_mark);
        let Some(Record::Cluster(mut record)) = decided else {
            return Ok(());
        };
        let world = &mut self.metadata.world;
        let random = world.chance.next();
        if self.mutation == Mutation::RandomMark {
            record.founding = Some(random);
        }
        let crashes = !world.faults_over && world.chance.permille(600);
        if crashes {
            world.isolate(leader);
        }
        let mark = record.founding.unwrap();
        let request = self
            .metadata
            .propose(leader, vec![Record::Cluster(record)])?;
        self.marks.insert(request, mark);
        if crashes {
            self.metadata.world.crash(leader, CrashOutcome::Everything);
        }
        Ok(())
    }

    fn mark_in(&self, state: &App) -> Option<u64> {
        let mut marks = self.marks.iter();
        marks.find_map(|(request, mark)| state.done(*request).map(|_| *mark))
    }

    fn hello(&self, node: NodeId, mark: Option<u64>) -> Hello {
        Hello {
            founding: mark,
            ..self.metadata.world.hello(node)
        }
    }

    fn check_handshakes(&mut self) -> Result<(), String> {
        let mut hellos: Vec<Hello> = Vec::new();
        for (node, server) in &self.metadata.world.servers {
            let Some(running) = &server.running else {
                continue;
            };
            if self
                .starts
                .get(node)
                .is_none_or(|(life, _)| *life != server.life)
            {
                let stored = self.mark_in(&stored_state(&server.disk));
                self.starts.insert(*node, (server.life, stored));
            }
            let Some(mark) = self.mark_in(&running.app).or(self.starts[node].1) else {
                continue;
            };
            if !server.has_checks {
                return Err(format!("node {node} receives the mark before its upgrade"));
            }
            let own = self.hello(*node, Some(mark));
            let mut others = hellos.iter();
            if let Some(other) = others.find(|it| is_of_same_founding(it, &own).is_err()) {
                return Err(format!(
                    "node {node} rejects node {} of its own cluster",
                    other.node
                ));
            }
            hellos.push(own);
        }
        Ok(())
    }

    fn admits_another_cluster(&self, node: NodeId) -> bool {
        let own = self.hello(node, self.metadata.committed(node).founding());
        let stranger = Hello {
            node: NodeId(9),
            ..self.hello(node, Some(1))
        };
        is_of_same_founding(&stranger, &own).is_ok()
    }
}

fn run(seed: u64, mutation: Mutation) -> Result<(), String> {
    let mut world = UpgradeWorld {
        metadata: MetadataWorld::new(seed, 1),
        mutation,
        marks: BTreeMap::new(),
        starts: BTreeMap::new(),
    };
    let nodes = world.metadata.world.nodes();
    let mut remaining = nodes.clone();
    world.run(30)?;
    while !remaining.is_empty() {
        let chance = &mut world.metadata.world.chance;
        let node = remaining.remove(chance.below(remaining.len() as u64) as usize);
        let rounds = chance.between(1, 25);
        world.upgrade(node);
        world.run(rounds)?;
    }
    world.run(40)?;
    world.metadata.world.end_faults();
    for _ in 0..20 {
        world.run(5)?;
        if !nodes.iter().any(|node| world.admits_another_cluster(*node)) {
            return Ok(());
        }
    }
    Err("the upgraded cluster admits a node of another cluster with the same id".to_owned())
}

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn an_upgraded_cluster_gets_one_mark() {
    SIMULATION.cover(1..=15, &[]);
}

#[test]
fn a_node_is_upgraded_during_its_first_synchronization() {
    SIMULATION.cover([1886351206121578], &[("upgrades without currentEpoch", 1)]);
}

#[test]
fn a_cluster_bootstraps_although_only_an_observer_has_its_first_proposal() {
    SIMULATION.check([1886357359165769]);
}

#[test]
fn every_mutation_is_found() {
    SIMULATION.detect(&[
        (Mutation::NoMark, 1, "another cluster"),
        (Mutation::RandomMark, 10, "its own cluster"),
        (Mutation::IgnoreVoterReleases, 14, "before its upgrade"),
    ]);
}
