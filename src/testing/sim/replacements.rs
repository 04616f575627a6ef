//! An operator replaces voters one after another, and retires their machines, while one node is down and other faults continue. A voter may also move
//! to a new address.
//!
//! Then every node must join: with an updated `ensemble.voters`, or with the old one if that still lists a running node.

use crate::chance::Chance;
use crate::disk::CrashOutcome;
use crate::plan::{Fault, Plan};
use crate::runner::{Check, Simulation, soak_and_replay};
use crate::world::World;
use dohle_base::types::NodeId;
use dohle_zab::Voters;
use dohle_zab::mutation::Mutation;

/// The rounds after which the faults end, if the operator makes no progress.
const PATIENCE_ROUNDS: u64 = 60;

/// Runs for about one timeout.
fn run_round(world: &mut World) -> Check {
    let end = world.now + world.plan.settings.timeout_ms * 1000;
    while world.now < end {
        world.step().map_err(|violation| violation.to_string())?;
    }
    Ok(())
}

/// The voters of the newest applied proposal.
fn committed_voters(world: &World) -> Option<Voters> {
    let peers = world
        .servers
        .values()
        .filter_map(|it| Some(it.running.as_ref()?.peer()));
    let newest = peers.filter(|peer| peer.delivered() == world.history.last());
    newest.map(|peer| peer.voters_applied().clone()).next()
}

/// Repeats `attempt` until it returns true. The faults pause if that takes long.
fn persist(world: &mut World, attempt: impl Fn(&mut World) -> bool) -> Check {
    let weights = world.plan.weights;
    for round in 0..3 * PATIENCE_ROUNDS {
        if attempt(world) {
            world.plan.weights = weights;
            return Ok(());
        }
        if round == PATIENCE_ROUNDS {
            world.plan.weights.fill(0);
        }
        run_round(world)?;
    }
    Err(format!("Progress: {}", world.describe_health()))
}

fn set_vote(world: &mut World, node: NodeId, is_voter: bool) -> Check {
    persist(world, |world| {
        let Some(voters) = committed_voters(world) else {
            return false;
        };
        if voters.contains(node) != is_voter {
            let nodes = world.nodes();
            let at = world.chance.pick(&nodes).expect("there are nodes");
            world.request_change(at, node, is_voter, world.servers[&node].directory);
        }
        voters.contains(node) == is_voter
    })
}

fn run(seed: u64, mutation: Mutation) -> Check {
    let mut chance = Chance::new(seed);
    let mut plan = Plan::of_a_cluster(3, &mut chance).without(&[Fault::Reconfigure]);
    plan.observers = 4;
    plan.brokers = Vec::from_iter([3, 7].map(NodeId));
    let world = &mut World::of(plan, chance, mutation, true);
    persist(world, |world| {
        world.servers.values().all(|it| it.cluster_id.is_some())
    })?;
    let absent = NodeId(world.chance.pick(&[1, 7]).expect("there are two"));
    world.keep_away(absent, u64::MAX);
    let replaced = world.chance.between(1, 3) as i32;
    for (old, new) in (1..=replaced).map(|id| (NodeId(id), NodeId(id + 3))) {
        set_vote(world, new, true)?;
        set_vote(world, old, false)?;
        // The last of them may stay as an observer.
        if old != absent && world.chance.permille(700) {
            world.retire(old);
        }
    }
    let mut voters = Vec::from_iter((1 + replaced..4 + replaced).map(NodeId));
    if world.chance.permille(300) {
        let mut chance = Chance::new(world.chance.next());
        world.history.forget(absent);
        world.server(absent).wipe(&mut chance);
    }
    let is_usable = |node| node != absent && !world.servers[&node].is_retired;
    if !world.configured.nodes().any(is_usable) || world.chance.permille(400) {
        let moved = voters.remove(world.chance.below(3) as usize);
        world.crash(moved, CrashOutcome::Everything);
        world.server(moved).port += 100 * world.chance.below(2) as u16;
        voters.push(moved);
        world.configured = Voters::new(voters.iter().map(|it| (*it, world.servers[it].address())));
        for node in world.nodes() {
            world.crash(node, CrashOutcome::Everything);
        }
    }
    world.plan.faults_until = world.now;
    world.faults_end().map_err(|it| it.to_string())?;
    while world.step().map_err(|it| it.to_string())? {}
    let logged = committed_voters(world).expect("all nodes have caught up");
    let mut voters = logged.iter();
    match voters.find(|(node, voter)| voter.port != world.servers[node].port) {
        Some((node, _)) => Err(format!("the log has the old address of {node}")),
        None => Ok(()),
    }
}

static SIMULATION: Simulation<Mutation> = Simulation::new(&run);
soak_and_replay!(SIMULATION);

#[test]
fn every_node_with_usable_options_joins() {
    SIMULATION.cover(1..=80, &[("new addresses", 8)]);
}

#[test]
fn every_mutation_is_found() {
    SIMULATION.detect(&[
        (Mutation::NoReferrals, 3, "Progress"),
        (Mutation::OptionsNotDialed, 10, "Progress"),
        (Mutation::JoinsOnlyWithQuorum, 23, "Progress"),
    ]);
}
