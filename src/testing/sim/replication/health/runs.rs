//! Random runs with faulty disks, one scripted episode for each fault, and the mutations that the episodes detect.

mod quorum;

use std::collections::BTreeSet;

use super::{FLOOR_BYTES, HANGS, HealthMutation, HealthWorld, TIMEOUT_MS};
use crate::chance::Chance;
use crate::replication::cluster::{Cluster, NODES, SESSION_MS};
use crate::replication::mutation::Mutation;
use crate::replication::versions::TOPIC;
use crate::runner::{Check, Simulation, soak_and_replay};
use dohle_base::types::{NodeId, PartitionId};
use dohle_controller::command::{AlterPartition, Command, InSyncReplica, PartitionIsr};
use dohle_controller::disk_health;

/// Less than `replica.lag.time.max.ms`.
const MAX_WAIT_MS: u64 = 2 * TIMEOUT_MS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Network {
    Whole,
    /// Only clients can reach this node.
    CutOff(usize),
    NoEnsemble,
    NoReplication,
}

impl HealthWorld {
    /// Brokers 1, 2 and 3 hold the partition, and 1 leads.
    fn calm(seed: u64, mutation: HealthMutation) -> Result<Self, String> {
        let mut cluster = Cluster::new(Chance::new(seed), true, Mutation::None);
        cluster.is_calm = true;
        let warm_up_ms = cluster.chance.between(20, 60);
        let mut world = Self::new(cluster, mutation);
        world.serve(warm_up_ms, Network::Whole)?;
        Ok(world)
    }

    /// Simulates one millisecond, in which every node does all its pending work.
    fn tick(&mut self, network: Network) -> Result<(), String> {
        self.world.cluster.pass(1);
        let first = self.world.cluster.chance.below(NODES as u64) as usize;
        for at in (0..NODES as usize).map(|at| (first + at) % NODES as usize) {
            let is_connected = ![Network::CutOff(at), Network::NoEnsemble].contains(&network);
            self.watch(at, is_connected);
            let cluster = &mut self.world.cluster;
            if is_connected {
                cluster.fence(at, false);
                // Metadata is applied only when the node's own disk has it.
                if self.disks[at].last_flush == cluster.now {
                    cluster.learn_all(at);
                }
                cluster.renew_lease(at);
                cluster.see_to_directories(at);
                let state = cluster.state();
                // Clearing a quorum set can complete a reassignment that removes the leader.
                if state.quorum_set().is_none()
                    || !state.removing_replicas().contains(&state.leader)
                {
                    cluster.change_isr(at);
                } else if let Some(command) = cluster.propose_isr_change(at) {
                    self.plan_delayed(command, 0);
                }
            }
            let cluster = &mut self.world.cluster;
            let leader = cluster.versions[cluster.nodes[at].applied].state.leader;
            let can_fetch = match network {
                Network::CutOff(cut) => cut != at && cut as i32 + 1 != leader.0,
                _ => network != Network::NoReplication,
            };
            if can_fetch {
                cluster.fetch(at);
            }
            cluster.nodes[at].flush();
            self.world.history.show(&mut cluster.nodes[at])?;
        }
        self.reroute();
        self.produce()?;
        self.continue_handover();
        self.world.cluster.check_quorum()
    }

    /// Calls `tick` for `ms` milliseconds, and checks that the producer never waits long.
    fn serve(&mut self, ms: u64, network: Network) -> Result<(), String> {
        for _ in 0..ms {
            self.tick(network)?;
            if self.world.cluster.now > self.producer.last_ack + MAX_WAIT_MS {
                return Err(format!("the producer waits: {:?}", self.placement()));
            }
        }
        Ok(())
    }

    /// The leader and the ISR.
    fn placement(&self) -> (i32, BTreeSet<i32>) {
        let state = self.world.cluster.state();
        (state.leader.0, state.isr.iter().map(|id| id.0).collect())
    }

    fn expect(&self, leader: i32, isr: impl IntoIterator<Item = i32>) -> Result<(), String> {
        let (expected, found) = ((leader, isr.into_iter().collect()), self.placement());
        match expected == found {
            true => Ok(()),
            false => Err(format!("leader and ISR are {found:?}, not {expected:?}")),
        }
    }

    fn elect_preferred(&mut self) -> Result<(), String> {
        self.plan(Command::RebalanceLeaders(1));
        self.serve(50, Network::Whole)
    }

    /// After the fault, broker 1 leads a full ISR again and no record is lost.
    fn recover(&mut self) -> Result<(), String> {
        self.repair_disks();
        self.serve(5 * TIMEOUT_MS, Network::Whole)?;
        self.elect_preferred()?;
        self.expect(1, 1..=3)?;
        self.world.run_until_stable()
    }
}

fn one_bad_disk(world: &mut HealthWorld) -> Result<(), String> {
    let chance = &mut world.world.cluster.chance;
    let node = chance.between(1, 3) as i32;
    let slow_ms = chance.between(TIMEOUT_MS / 8, TIMEOUT_MS / 2);
    world.disks[node as usize - 1].latency_ms = chance.pick(&[HANGS, slow_ms]).unwrap();
    world.serve(4 * TIMEOUT_MS, Network::Whole)?;
    world.elect_preferred()?;
    let leader = if node == 1 { 2 } else { 1 };
    world.expect(leader, (1..=3).filter(|id| *id != node))?;
    world.recover()
}

/// The disks become slow at slightly different times, hang together, and recover together.
fn equally_slow_disks(world: &mut HealthWorld) -> Result<(), String> {
    let typical_ms = world.world.cluster.chance.between(4, TIMEOUT_MS / 5);
    let before = world.world.cluster.state();
    for turn in 0..120 {
        let chance = &mut world.world.cluster.chance;
        world.disks[turn % 3].latency_ms = match turn {
            60..=77 => HANGS,
            100.. => 0,
            _ => chance.between(typical_ms, typical_ms * 3 / 2),
        };
        (0..5).try_for_each(|_| world.tick(Network::Whole))?;
    }
    world.serve(5 * TIMEOUT_MS, Network::Whole)?;
    let after = world.world.cluster.state();
    match before.partition_epoch == after.partition_epoch {
        true => world.recover(),
        false => Err("equally slow disks flap".to_owned()),
    }
}

fn one_full_disk(world: &mut HealthWorld) -> Result<(), String> {
    world.disks[0].free_bytes = FLOOR_BYTES * 3 / 4;
    world.serve(3 * TIMEOUT_MS, Network::Whole)?;
    world.elect_preferred()?;
    world.expect(2, 1..=3)?;
    world.disks[0].free_bytes = 0;
    world.serve(3 * TIMEOUT_MS, Network::Whole)?;
    world.expect(2, 2..=3)?;
    world.recover()
}

fn cut_off_leader(world: &mut HealthWorld) -> Result<(), String> {
    // Without the ensemble, a leader keeps serving as long as its followers replicate from it.
    world.serve(3 * SESSION_MS, Network::NoEnsemble)?;
    world.serve(5, Network::Whole)?;
    world.serve(SESSION_MS, Network::CutOff(0))?;
    world.world.cluster.fence(0, true);
    world.serve(2 * SESSION_MS, Network::CutOff(0))?;
    world.expect(2, 2..=3)?;
    world.recover()
}

fn silent_followers(world: &mut HealthWorld) -> Result<(), String> {
    let mut smallest = 3;
    for _ in 0..600 {
        world.tick(Network::NoReplication)?;
        if world.mutation == HealthMutation::RejoinWithoutFetch && smallest == 1 {
            rejoin_by_last_offset(&mut world.world.cluster);
        }
        let (_, isr) = world.placement();
        if isr.len() > smallest {
            return Err(format!("a follower rejoins without a fetch: {isr:?}"));
        }
        smallest = isr.len();
    }
    world.expect(1, [1])?;
    (0..50).try_for_each(|_| world.tick(Network::Whole))?;
    world.recover()
}

/// For a mutation: treats a replica as in sync as soon as its log reaches the high watermark.
fn rejoin_by_last_offset(cluster: &mut Cluster) {
    let offsets = |id: NodeId| {
        let partition = cluster.nodes[id.0 as usize - 1].partition.as_ref();
        partition.unwrap().offsets()
    };
    let state = cluster.state();
    let all = state.replicas.iter().copied();
    let caught_up = all.filter(|id| offsets(*id).log_end >= offsets(state.leader).high_watermark);
    let wanted = PartitionIsr {
        topic_id: cluster.topic(),
        partition: PartitionId(0),
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        new_isr: caught_up
            .map(|id| InSyncReplica { id, epoch: None })
            .collect(),
        recovering: false,
        on_disk: None,
        lacks: None,
    };
    cluster.decide(Command::AlterPartition(AlterPartition {
        broker: state.leader,
        broker_epoch: cluster.image.broker(state.leader).unwrap().epoch,
        partitions: vec![wanted],
    }));
}

fn reassignment(replicas: &[i32]) -> Command {
    Command::reassign(
        TOPIC,
        PartitionId(0),
        Some(replicas.iter().copied().map(NodeId).collect()),
    )
}

fn planned_handovers(world: &mut HealthWorld) -> Result<(), String> {
    // The third reassignment removes the leader.
    for replicas in [&[2, 1, 3][..], &[3, 2, 1], &[2, 1], &[1, 2, 3]] {
        world.plan(reassignment(replicas));
        let ms = world.world.cluster.chance.between(50, 60);
        world.serve(ms, Network::Whole)?;
        for _ in 0..100 {
            if world.world.cluster.state().is_reassigned() {
                world.serve(20, Network::Whole)?;
            }
        }
        world.elect_preferred()?;
        world.expect(replicas[0], replicas.iter().copied())?;
    }
    recover_without_duplicates(world)
}

/// A preferred leader election changes nothing at the time it is planned, but replaces the leader by the time the controller executes it.
fn overtaken_election(world: &mut HealthWorld) -> Result<(), String> {
    for replicas in [[2, 1, 3], [1, 2, 3]] {
        let delay_ms = world.world.cluster.chance.between(3, 10);
        world.plan_delayed(Command::RebalanceLeaders(1), delay_ms);
        world.plan_delayed(reassignment(&replicas), 0);
        world.serve(50, Network::Whole)?;
        world.expect(replicas[0], 1..=3)?;
    }
    recover_without_duplicates(world)
}

/// Two commands pause appends on broker 1. The election then turns out to change nothing, while the reassignment is still in flight.
fn overlapping_handovers(world: &mut HealthWorld) -> Result<(), String> {
    world.plan(reassignment(&[2, 1, 3]));
    world.serve(10, Network::Whole)?;
    let delay_ms = world.world.cluster.chance.between(15, 30);
    world.plan_delayed(Command::RebalanceLeaders(1), 5);
    world.plan_delayed(reassignment(&[2, 3]), delay_ms);
    world.plan_delayed(reassignment(&[1, 2, 3]), 0);
    world.serve(60, Network::Whole)?;
    world.expect(2, 2..=3)?;
    world.plan(reassignment(&[1, 2, 3]));
    world.serve(5, Network::Whole)?;
    for _ in 0..100 {
        if world.world.cluster.state().is_reassigned() {
            world.serve(20, Network::Whole)?;
        }
    }
    recover_without_duplicates(world)
}

fn recover_without_duplicates(world: &mut HealthWorld) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    let records = world.world.cluster.nodes[0].records(0, i64::MAX);
    match records.iter().find(|record| !seen.insert(record.value)) {
        Some(record) => Err(format!("{record:?} is a duplicate")),
        None => world.recover(),
    }
}

type Episode = fn(&mut HealthWorld) -> Result<(), String>;

/// Each episode with the mutation that it detects, the first seed to try, and part of the failing check's message.
#[rustfmt::skip]
const EPISODES: [(Episode, HealthMutation, u64, &str); 8] = [
    (one_bad_disk, HealthMutation::IgnoreStalls, 4, "the producer waits"),
    (equally_slow_disks, HealthMutation::ReportOnlyStalls, 1, "flap"),
    (one_full_disk, HealthMutation::IgnoreFullDisks, 1, "the producer waits"),
    (cut_off_leader, HealthMutation::KeepProducersWhenCutOff, 1, "the producer waits"),
    (silent_followers, HealthMutation::RejoinWithoutFetch, 1, "without a fetch"),
    (planned_handovers, HealthMutation::HandOverWithoutDraining, 1, "duplicate"),
    (overtaken_election, HealthMutation::DrainOnlyPredictedLeaders, 1, "duplicate"),
    (overlapping_handovers, HealthMutation::ShareOnePause, 2, "duplicate"),
];

fn play(episode: Episode, seed: u64, mutation: HealthMutation) -> Result<(), String> {
    episode(&mut HealthWorld::calm(seed, mutation)?)
}

/// Injects disk faults on one node at a time and planned handovers, in addition to the cluster's own faults.
fn random_run(seed: u64, has_quorum_acks: bool) -> Check {
    let mut cluster = Cluster::new(Chance::new(seed), true, Mutation::None);
    if has_quorum_acks {
        cluster.enable_quorum_acks(false);
    }
    let cluster = match seed % 2 {
        0 => cluster.with_ensemble(),
        _ => cluster,
    };
    let mut world = HealthWorld::new(cluster, HealthMutation::None);
    for _ in 0..5_000 {
        disturb(&mut world);
        random_step(&mut world)?;
    }
    world.repair_disks();
    world.world.cluster.is_calm = true;
    for step in 0.. {
        random_step(&mut world)?;
        let cluster = &world.world.cluster;
        let is_healthy = !disk_health::any_impaired(&cluster.image);
        if step > 4 * TIMEOUT_MS && is_healthy && cluster.is_whole() {
            break;
        }
        if step > 40_000 {
            return Err(format!("no recovery: {}", cluster.describe()));
        }
    }
    world.world.run_until_stable()
}

fn disturb(world: &mut HealthWorld) {
    let cluster = &mut world.world.cluster;
    if cluster.chance.permille(3) {
        let (replicas, slow_ms) = (cluster.state().replicas, cluster.chance.latency(TIMEOUT_MS));
        let node = cluster.chance.pick(&replicas).unwrap();
        let fault = cluster.chance.below(6);
        world.repair_disks();
        let disk = &mut world.disks[node.0 as usize - 1];
        match fault {
            0 => disk.latency_ms = HANGS,
            1 => disk.latency_ms = slow_ms,
            2 => disk.free_bytes = FLOOR_BYTES * 3 / 4,
            3 => disk.free_bytes = 0,
            _ => {}
        }
    } else if cluster.chance.permille(5) {
        world.plan(Command::RebalanceLeaders(1));
    }
}

fn random_step(world: &mut HealthWorld) -> Result<(), String> {
    let stepped = world.world.cluster.step();
    for at in 0..NODES as usize {
        let cluster = &mut world.world.cluster;
        if let Some(found) = cluster.nodes[at].found.take() {
            let id = cluster.nodes[at].id;
            world.world.history.judge_files(id, &found)?;
        }
        if !cluster.is_paused(at) {
            world.watch(at, true);
        }
    }
    let cluster = &mut world.world.cluster;
    if let Some(at) = stepped {
        world.world.history.show(&mut cluster.nodes[at])?;
    }
    let (reroutes, produces) = (cluster.chance.permille(20), cluster.chance.permille(200));
    if produces && !cluster.is_calm {
        world.produce()?;
    }
    if reroutes {
        world.reroute();
    }
    world.continue_handover();
    world.world.cluster.check_quorum()
}

static SIMULATION: Simulation = Simulation::new(&|seed, ()| {
    random_run(seed, false)?;
    EPISODES.into_iter().try_for_each(|(episode, name, ..)| {
        play(episode, seed, HealthMutation::None)
            .map_err(|error| format!("the episode for {name:?}: {error}"))
    })
});
soak_and_replay!(SIMULATION);

#[test]
fn producers_wait_briefly_and_write_no_duplicates() {
    for (episode, mutation, first, expected) in EPISODES {
        println!("the episode for {mutation:?}");
        let run = |seed: u64, mutation: HealthMutation| play(episode, seed, mutation);
        let simulation = Simulation::searching(20, &run);
        simulation.cover(1..=5, &[]);
        simulation.detect(&[(mutation, first, expected)]);
    }
}

#[test]
fn bad_disks_lose_no_record_together_with_other_faults() {
    Simulation::new(&|seed, ()| random_run(seed, false)).cover(1..=8, &[("health reports", 51)]);
}
