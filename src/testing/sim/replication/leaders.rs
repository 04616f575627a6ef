//! Simulates the leadership of many partitions while brokers stop, restart and join. It runs the real controller and its automatic actions, without
//! any logs.
//!
//! With `auto.leader.rebalance.enable`, every preferred replica must become the leader within one interval of being in sync, however many partitions
//! need an election. Without that option, a leader must keep leading while it is alive and has a replica.

use std::collections::{BTreeMap, BTreeSet};

use super::mutation::Mutation;
use super::versions::TOPIC;
use crate::chance::Chance;
use crate::runner::{Simulation, count, soak_and_replay};
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId};
use dohle_controller::PartitionState;
use dohle_controller::balance::elections::Elections;
use dohle_controller::balance::steps;
use dohle_controller::command::{
    AlterPartition, ChangeBroker, Command, InSyncReplica, PartitionIsr,
};
use dohle_controller::image::MetadataImage;
use dohle_controller::testing::{cluster_of, make, registration, run, topic};

/// In seconds. The balancer runs once per second.
const INTERVAL: u64 = 5;
const SECONDS: u64 = 120;
/// The number of preferred leader elections per command. It models a limit of 1,000 in a cluster with many more partitions.
const BATCH_SIZE: u32 = 2;
const MAX_BROKERS: i32 = 6;

struct World {
    chance: Chance,
    mutation: Mutation,
    config: BrokerConfig,
    image: MetadataImage,
    elections: Elections,
    second: u64,
    /// The time, in seconds, since which the current controller could have elected a partition's preferred replica. The key includes the leader
    /// epoch.
    waiting: BTreeMap<(PartitionId, NodeId, LeaderEpoch), u64>,
}

impl World {
    fn new(seed: u64, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let options = [
            (
                "auto.leader.rebalance.enable",
                chance.permille(600).to_string(),
            ),
            (
                "leader.imbalance.check.interval.seconds",
                INTERVAL.to_string(),
            ),
            ("unclean.leader.election.interval.ms", "3000".to_owned()),
        ];
        let mut config = BrokerConfig::default();
        for (name, value) in options {
            config.set_static(name, &value, Origin::File).unwrap();
        }
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        let (partitions, copies) = (chance.between(3, 30), chance.between(2, 3));
        make(
            &mut image,
            vec![topic(TOPIC, partitions as i32, copies as i16)],
        );
        Self {
            elections: Elections::begin(Tick(0), &config, BATCH_SIZE),
            chance,
            mutation,
            config,
            image,
            second: 0,
            waiting: BTreeMap::new(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        while self.second < SECONDS {
            self.second += 1;
            self.disturb()?;
            self.catch_up()?;
            self.look()?;
            self.judge()?;
        }
        Ok(())
    }

    fn now(&self) -> Tick {
        Tick(self.second * 1_000)
    }

    fn states(&self) -> Vec<(PartitionId, PartitionState)> {
        let all = self.image.topic(TOPIC).unwrap().partitions();
        all.map(|(id, state)| (id, state.clone())).collect()
    }

    /// Executes a command, and checks that it replaces no usable leader unless that was requested.
    fn decide(&mut self, command: Command) -> Result<(), String> {
        let before = self.states();
        run(&mut self.image, command);
        for ((id, before), (_, after)) in before.iter().zip(self.states()) {
            let leader = before.leader;
            let can_still_lead = self.image.is_active(leader) && after.replicas.contains(&leader);
            if after.leader == leader || !can_still_lead {
                continue;
            }
            if !self.config.auto_leader_rebalance_enable {
                return Err(format!(
                    "partition {} is taken from node {leader}, though leaders are to stay",
                    id.0
                ));
            }
            count("restored leaders", 1);
        }
        Ok(())
    }

    fn disturb(&mut self) -> Result<(), String> {
        let brokers = self.image.brokers().count() as i32;
        let id = NodeId(self.chance.between(1, brokers as u64) as i32);
        let broker = self.image.broker(id).unwrap();
        let change = ChangeBroker::set_fenced(id, broker.epoch, !broker.fenced);
        match self.chance.below(40) {
            0..=2 => self.decide(Command::ChangeBroker(change)),
            3..=30 if broker.fenced => self.decide(Command::ChangeBroker(change)),
            31 if brokers < MAX_BROKERS => {
                self.decide(Command::RegisterBroker(registration(brokers + 1, None)))
            }
            32 => {
                // A new active controller restarts the interval.
                self.elections = Elections::begin(self.now(), &self.config, BATCH_SIZE);
                self.waiting.clear();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Adds the live followers to the ISR of most partitions.
    fn catch_up(&mut self) -> Result<(), String> {
        for (partition, state) in self.states() {
            let there = state
                .replicas
                .iter()
                .filter(|id| self.image.is_active(**id));
            let there = there.map(|id| InSyncReplica {
                id: *id,
                epoch: None,
            });
            let new_isr: Vec<InSyncReplica> = there.collect();
            let Some(leader) = self.image.broker(state.leader) else {
                continue;
            };
            if new_isr.len() == state.isr.len() || self.chance.permille(300) {
                continue;
            }
            self.decide(Command::AlterPartition(AlterPartition {
                broker: leader.id,
                broker_epoch: leader.epoch,
                partitions: vec![PartitionIsr {
                    topic_id: self.image.topic_id(TOPIC).unwrap(),
                    partition,
                    leader_epoch: state.leader_epoch,
                    partition_epoch: state.partition_epoch,
                    new_isr,
                    recovering: false,
                    on_disk: Some(true),
                    lacks: None,
                }],
            }))?;
        }
        Ok(())
    }

    /// Runs the balancer's once-per-second check.
    fn look(&mut self) -> Result<(), String> {
        let (now, mut has_requested) = (self.now(), false);
        while let Some(command) = self.elections.next(&self.image, &self.config, now) {
            let is_preferred = matches!(command, Command::RebalanceLeaders(1..));
            if !has_requested || self.mutation != Mutation::ReturnSomeLeaders {
                self.decide(command)?;
            }
            has_requested |= is_preferred;
        }
        let Some(task) = steps::task(&self.image, &BTreeSet::new(), true) else {
            return Ok(());
        };
        let steps = steps::next(&self.image, &task, 5, &|_, _| 0);
        for command in steps.commands {
            self.decide(command)?;
        }
        if steps.is_settled {
            self.elections.on_settled(now);
            if self.mutation == Mutation::MoveLeadersOnJoining {
                self.decide(Command::RebalanceLeaders(u32::MAX))?;
            }
        }
        Ok(())
    }

    fn judge(&mut self) -> Result<(), String> {
        let before = std::mem::take(&mut self.waiting);
        for (id, state) in self.states() {
            let preferred = state.replicas[0];
            let could_lead = self.config.auto_leader_rebalance_enable
                && state.isr.contains(&preferred)
                && self.image.is_active(preferred)
                && !state.is_reassigned();
            if !could_lead || state.leader == preferred {
                continue;
            }
            let who = (id, preferred, state.leader_epoch);
            let since = before.get(&who).copied().unwrap_or(self.second);
            self.waiting.insert(who, since);
            if self.second > since + INTERVAL {
                return Err(format!(
                    "node {preferred} is preferred for partition {}, was in sync in second {since}, and does not lead it in second {}",
                    id.0, self.second
                ));
            }
        }
        Ok(())
    }
}

static SIMULATION: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| World::new(seed, mutation).run());
soak_and_replay!(SIMULATION);

#[test]
fn preferred_leaders_come_back_within_an_interval_where_they_are_to() {
    SIMULATION.cover(1..=20, &[("restored leaders", 201)]);
}

#[test]
fn known_mistakes_are_found() {
    SIMULATION.detect(&[
        (Mutation::ReturnSomeLeaders, 1, "does not lead it"),
        (Mutation::MoveLeadersOnJoining, 4, "leaders are to stay"),
    ]);
}
