//! A rolling upgrade of a cluster that an earlier release bootstrapped without a cluster mark.
//!
//! After the upgrade, every node must reject another cluster with the same id. The cluster's own nodes must never reject each other, and no node
//! of the earlier release may receive the mark. Node 1 is a voter without the broker role, and node 4 is a broker without a vote.

use super::{end_of_round, new_world};
use crate::chance::Chance;
use crate::disk::CrashOutcome;
use crate::runner::{Check, Simulation, soak_and_replay};
use crate::server::{DiskWork, Running};
use crate::world::World;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::Record;
use dohle_controller::snapshot::decode_records;
use dohle_zab::admission::is_of_same_founding;
use dohle_zab::mutation::Mutation;
use dohle_zab::{Hello, Write};

const BROKERS: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

fn run_rounds(world: &mut World, rounds: u64) -> Check {
    for _ in 0..rounds {
        let end = end_of_round(world);
        while world.now < end {
            world.step().map_err(|violation| violation.to_string())?;
            check_handshakes(world)?;
            crash_marking_leader(world);
        }
    }
    Ok(())
}

fn is_writing_mark(running: &Running) -> bool {
    let Some(DiskWork::Persist(persist)) = running.writes.back() else {
        return false;
    };
    let has_mark = |payload: &[u8]| matches!(decode_records(payload).as_deref(), Ok([Record::Cluster(it)]) if it.founding.is_some());
    (persist.writes.iter()).any(
        |write| matches!(write, Write::Append(all) if all.iter().any(|it| has_mark(&it.payload))),
    )
}

/// The leader often stores the mark, and crashes before the proposal reaches another node.
fn crash_marking_leader(world: &mut World) {
    for node in world.nodes() {
        let is_marking = |it: &mut Running| it.peer().is_leading() && is_writing_mark(it);
        if world.running(node).is_some_and(is_marking)
            && !world.faults_over
            && world.chance.permille(400)
        {
            world.isolate(node);
            world.process(node).finish_writes();
            world.crash(node, CrashOutcome::Everything);
        }
    }
}

fn check_handshakes(world: &World) -> Check {
    let mut marked: Vec<&Hello> = Vec::new();
    for (node, server) in &world.servers {
        let hello = server.running.as_ref().map(|it| &it.identity.hello);
        let Some(hello) = hello.filter(|hello| hello.founding.is_some()) else {
            continue;
        };
        if !server.has_checks {
            return Err(format!("node {node} receives the mark before its upgrade"));
        }
        if let Some(other) = marked
            .iter()
            .find(|it| is_of_same_founding(it, hello).is_err())
        {
            return Err(format!(
                "node {node} rejects node {} of its own cluster",
                other.node
            ));
        }
        marked.push(hello);
    }
    Ok(())
}

fn admits_another_cluster(world: &World, node: NodeId) -> bool {
    world.servers[&node].running.as_ref().is_none_or(|running| {
        let stranger = Hello {
            node: NodeId(9),
            founding: Some(1),
            ..running.identity.hello.clone()
        };
        is_of_same_founding(&stranger, &running.identity.hello).is_ok()
    })
}

/// The node gets an empty disk, and stops after it has stored the history, but before it has stored `currentEpoch`.
fn upgrade_during_first_synchronization(world: &mut World, node: NodeId) -> Check {
    world.crash(node, CrashOutcome::Everything);
    world.history.forget(node);
    let mut chance = Chance::new(world.chance.next());
    world.server(node).wipe(&mut chance);
    let end = world.now + 100 * world.plan.settings.timeout_ms * 1000;
    let is_empty = |it: &mut Running| it.peer().status().durable == Zxid::ZERO;
    while world.now < end && world.running(node).is_none_or(is_empty) {
        world.step().map_err(|violation| violation.to_string())?;
    }
    world.crash(node, CrashOutcome::Everything);
    world.server(node).has_checks = true;
    Ok(())
}

fn run(seed: u64, mutation: Mutation) -> Check {
    let world = &mut new_world(seed, 1, &BROKERS, mutation);
    (world.servers.values_mut()).for_each(|server| server.has_checks = false);
    let mut remaining = world.nodes();
    run_rounds(world, 30)?;
    // The leader knows a broker's release only from its registration.
    let is_registered = |world: &World| {
        let mut all = world.servers.values().filter_map(|it| it.running.as_ref());
        all.any(|it| it.member.image().brokers().count() == BROKERS.len())
    };
    for _ in 0..200 {
        run_rounds(world, u64::from(!is_registered(world)))?;
    }
    if !is_registered(world) {
        return Ok(());
    }
    if seed.is_multiple_of(5) {
        upgrade_during_first_synchronization(world, remaining.remove(0))?;
    }
    while !remaining.is_empty() {
        let node = remaining.remove(world.chance.below(remaining.len() as u64) as usize);
        let rounds = world.chance.between(1, 25);
        world.crash(node, CrashOutcome::Everything);
        world.server(node).has_checks = true;
        run_rounds(world, rounds)?;
    }
    run_rounds(world, 40)?;
    world.end_faults();
    for _ in 0..20 {
        run_rounds(world, 5)?;
        if !world
            .servers
            .keys()
            .any(|node| admits_another_cluster(world, *node))
        {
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
    SIMULATION.cover(
        (1..=40).map(|n| 5 * n),
        &[("upgrades without currentEpoch", 1)],
    );
}

#[test]
fn every_mutation_is_found() {
    SIMULATION.detect(&[
        (Mutation::NoMark, 1, "another cluster"),
        (Mutation::RandomMark, 12, "its own cluster"),
        (Mutation::MarkIgnoresVoters, 38, "before its upgrade"),
    ]);
}
