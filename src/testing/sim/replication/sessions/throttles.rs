//! Simulates a throttled copy that ends in a burst of writes, and one during which the ISR falls below its minimum. Checks that the throttle
//! slows the copy, and stalls no producer.

use std::collections::VecDeque;

use super::{FETCH_WAIT_MS, LAG_MS, STEP_MS, World};
use crate::chance::Chance;
use crate::replication::mutation::Mutation;
use crate::runner::{Check, Simulation, soak_and_replay};
use dohle_base::types::{NodeId, PartitionId};
use dohle_controller::command::{Command, ConfigEntry};
use dohle_controller::testing::topic;
use dohle_partition_logic::fetcher::FollowedPartition;

const LEADER_SIDE: &str = "leader.replication.throttled.replicas";
const FOLLOWER_SIDE: &str = "follower.replication.throttled.replicas";
/// The smallest backlog takes about twice as long at the throttled rate, and a tenth of this without it.
const MIN_COPY_MS: u64 = 3_000;
const MAX_COPY_MS: u64 = 60_000;
/// An unthrottled follower fetches the largest burst in about a third of this time.
const MAX_COMMIT_MS: u64 = LAG_MS / 2;
/// The backlog of `restore_min_isr` takes over three times as long at the throttled rate.
const MAX_RESTORE_MS: u64 = 6_000;

static SIMULATION: Simulation<Mutation> = Simulation::new(&play);
soak_and_replay!(SIMULATION);

fn play(seed: u64, mutation: Mutation) -> Check {
    copy_and_join(seed, mutation)?;
    restore_min_isr(seed, mutation)
}

fn copy_and_join(seed: u64, mutation: Mutation) -> Check {
    let (mut world, mut chance) = (World::new(2), Chance::new(seed));
    let key = create_throttled(&mut world, seed, mutation, (2, "1"));
    let follower = NodeId(3 - world.state(key).leader.0);
    world.paused.insert(follower);
    let backlog = chance.between(20, 30) as i64;
    (0..backlog).for_each(|_| world.produce(key));
    world.run(LAG_MS + FETCH_WAIT_MS);
    assert_eq!(world.committed(key), backlog);

    world.paused.clear();
    let started = world.now;
    while world.replica(follower, key).offsets().log_end.0 < backlog {
        world.run(STEP_MS);
        assert!(world.now.0 - started.0 < MAX_COPY_MS, "the copy hangs");
    }
    if world.now.0 - started.0 < MIN_COPY_MS {
        return Err("the throttle does not slow the copy".into());
    }

    // The leader commits the burst alone, because the follower has not reported the end of its copy yet.
    (0..chance.between(16, 24)).for_each(|_| world.produce(key));
    write_steadily(&mut world, key, &mut chance)?;
    match world.state(key).isr.contains(&follower) {
        true => Ok(()),
        false => Err("the follower does not join the ISR".into()),
    }
}

/// The last in-sync follower stops while the other follower is throttled.
fn restore_min_isr(seed: u64, mutation: Mutation) -> Check {
    let (mut world, mut chance) = (World::new(3), Chance::new(seed));
    let key = create_throttled(&mut world, seed, mutation, (3, "2"));
    let replicas = world.state(key).replicas.clone();
    let (copying, stopping) = (replicas[1], replicas[2]);
    world.paused.insert(copying);
    for _ in 0..chance.between(70, 80) {
        world.produce(key);
        world.run(2 * STEP_MS);
    }
    world.paused.clear();
    world.run(MIN_COPY_MS + chance.between(0, 1_000));
    if world.state(key).isr.contains(&copying) {
        return Err("the throttle does not slow the copy".into());
    }

    world.paused.insert(stopping);
    world.set_fenced(stopping, true);
    world.run(MAX_RESTORE_MS);
    match world.state(key).isr.contains(&copying) {
        true => Ok(()),
        false => Err("the ISR stays below its minimum".into()),
    }
}

fn create_throttled(
    world: &mut World,
    seed: u64,
    mutation: Mutation,
    (replicas, min_insync): (i16, &'static str),
) -> FollowedPartition {
    for broker in world.brokers.values() {
        broker.mutation.set(mutation);
    }
    let sides: &[&str] = match seed % 3 {
        0 => &[LEADER_SIDE],
        1 => &[FOLLOWER_SIDE],
        _ => &[LEADER_SIDE, FOLLOWER_SIDE],
    };
    let options = sides.iter().map(|side| (*side, "*"));
    let options = options.chain([("min.insync.replicas", min_insync)]);
    let mut new = topic("throttled", 1, replicas);
    new.configs.extend(options.map(|(name, value)| ConfigEntry {
        name: name.into(),
        value: Some(value.into()),
    }));
    world.submit(&Command::create_topics(vec![new]));
    (world.image.topic_id("throttled").unwrap(), PartitionId(0))
}

fn write_steadily(world: &mut World, key: FollowedPartition, chance: &mut Chance) -> Check {
    let mut uncommitted = VecDeque::new();
    for _ in 0..2 * LAG_MS / STEP_MS {
        world.run(STEP_MS);
        if chance.permille(250) {
            world.produce(key);
            let end = world.leader(key).unwrap().offsets().log_end.0;
            uncommitted.push_back((end, world.now));
        }
        uncommitted.retain(|(end, _)| *end > world.committed(key));
        if let Some((end, since)) = uncommitted.front()
            && world.now.0 - since.0 > MAX_COMMIT_MS
        {
            return Err(format!("the commit of offset {} is stalled", end - 1));
        }
    }
    Ok(())
}

#[test]
fn a_throttle_slows_only_the_copy() {
    SIMULATION.check(0..30);
}

#[test]
fn throttling_a_replica_that_commits_wait_for_is_found() {
    SIMULATION.detect(&[
        (Mutation::ThrottleOutsideIsr, 0, "is stalled"),
        (Mutation::ThrottleBelowHighWatermark, 1, "is stalled"),
    ]);
    assert!(restore_min_isr(1, Mutation::ThrottleBelowHighWatermark).is_err());
}
