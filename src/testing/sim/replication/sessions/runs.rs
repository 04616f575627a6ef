//! The growth of replication work with the size of the cluster, and the ISR changes that only timers and heartbeats can cause.

use std::rc::Rc;

use super::{Counts, FETCH_WAIT_MS, LAG_MS, Leader, STEP_MS, World};
use crate::chance::Chance;
use crate::runner::{Simulation, soak_and_replay};
use dohle_base::types::NodeId;
use dohle_partition_logic::fetcher::FollowedPartition;

/// Long enough for the timers of new leadership terms to expire.
const SETTLE_MS: u64 = LAG_MS + FETCH_WAIT_MS;
/// A write needs at most this long, which is well below `FETCH_WAIT_MS`.
const WRITE_MS: u64 = 6 * STEP_MS;

static SIMULATION: Simulation = Simulation::new(&|seed, ()| play(seed));
soak_and_replay!(SIMULATION);

/// Run with `--nocapture` to see the table.
#[test]
fn work_follows_activity_from_3_to_100_brokers() {
    println!(
        "| brokers | partitions | connections | idle: fetches/s, reads | one write: reads | a new partition per broker: interrupts, reconnects, reads |"
    );
    let mut reads_per_write = None;
    for (brokers, partitions) in [(3, 30), (3, 1_000), (10, 100), (30, 300), (100, 1_000)] {
        let mut world = World::new(brokers);
        let keys = world.create("idle", partitions);
        world.run(SETTLE_MS);
        let (connections, idle) = (world.connections.len(), world.run(1_000));
        assert_eq!(
            idle,
            Counts {
                fetches: 2 * connections,
                ..Counts::default()
            }
        );

        world.produce(keys[0]);
        let write = world.run(1_000);
        assert_eq!(world.committed(keys[0]), 1);
        assert_eq!(*reads_per_write.get_or_insert(write.reads), write.reads);

        let new = world.create("new", brokers);
        world.produce(new[0]);
        let growth = world.run(WRITE_MS);
        assert_eq!((world.committed(new[0]), growth.reconnects), (1, 0));
        assert_eq!(growth.named, 2 * new.len() + 2);
        assert!(growth.reads <= 4 * new.len() + write.reads, "{growth:?}");
        println!(
            "| {brokers} | {partitions} | {connections} | {}, {} | {} | {}, {}, {} |",
            idle.fetches,
            idle.reads,
            write.reads,
            growth.interrupts,
            growth.reconnects,
            growth.reads
        );
    }
}

#[test]
fn a_leader_without_interrupts_does_not_delay_a_new_partition() {
    let mut world = World::new(3);
    world
        .brokers
        .values()
        .for_each(|broker| broker.is_old_release.set(true));
    world.create("idle", 3);
    world.run(WRITE_MS);
    let new = world.create("new", 1)[0];
    world.produce(new);
    assert_eq!(
        (world.run(WRITE_MS).reconnects, world.committed(new)),
        (2, 1)
    );
    for broker in world.brokers.values() {
        assert_eq!(
            broker.sessions.borrow().len(),
            2,
            "a replaced session is deleted"
        );
    }
}

#[test]
fn a_follower_of_an_idle_partition_leaves_the_isr_one_lag_time_after_its_last_heartbeat() {
    for keeps_session in [false, true] {
        let mut world = World::new(3);
        let key = world.create("idle", 6)[0];
        let (leader, follower) = (world.state(key).leader, world.state(key).replicas[1]);
        world.run(3 * LAG_MS);
        match keeps_session {
            true => drop(
                world
                    .connections
                    .get_mut(&(follower, leader))
                    .unwrap()
                    .unfollow(key),
            ),
            false => drop(world.paused.insert(follower)),
        }
        world.run(3 * FETCH_WAIT_MS);
        world.produce(key);
        world.run(LAG_MS - 3 * FETCH_WAIT_MS);
        assert_eq!((world.state(key).isr.len(), world.committed(key)), (3, 0));
        world.run(FETCH_WAIT_MS + 200);
        assert_eq!((world.state(key).isr.len(), world.committed(key)), (2, 1));
    }
}

#[test]
fn a_fenced_follower_costs_nothing_and_rejoins_without_a_write() {
    for is_paused in [false, true] {
        let (mut world, node) = (World::new(3), NodeId(3));
        let keys = world.create("idle", 9);
        world.run(SETTLE_MS);
        world.set_fenced(node, true);
        world.run(FETCH_WAIT_MS);
        world.paused.extend(is_paused.then_some(node));
        world.run(SETTLE_MS);
        let idle = world.run(LAG_MS);
        assert_eq!((idle.reads, idle.reviews), (0, 0));
        world.set_fenced(node, false);
        world.run(FETCH_WAIT_MS);
        let isr_sizes = |world: &World| {
            keys.iter()
                .map(|key| world.state(*key).isr.len())
                .collect::<Vec<_>>()
        };
        assert_eq!(isr_sizes(&world), [if is_paused { 2 } else { 3 }; 9]);
        world.paused.clear();
        world.run(2 * FETCH_WAIT_MS);
        assert_eq!(isr_sizes(&world), [3; 9]);
    }
}

#[test]
fn a_returning_follower_copies_its_backlog_without_the_in_sync_fetcher() {
    for is_old_release in [false, true] {
        let (mut world, node) = (World::new(3), NodeId(3));
        let keys = world.create("topic", 6);
        let set_release = |broker: &Rc<Leader>| broker.is_old_release.set(is_old_release);
        world.brokers.values().for_each(set_release);
        world.paused.insert(node);
        world.set_fenced(node, true);
        world.run(SETTLE_MS);
        (0..100).for_each(|_| world.produce(keys[0]));
        let replicated = world.run(SETTLE_MS).in_sync_bytes;
        assert_eq!(world.committed(keys[0]), 100);

        world.paused.clear();
        world.set_fenced(node, false);
        let mut copy = world.run(FETCH_WAIT_MS);
        // The other partitions are in sync again, and commit while the copy runs.
        assert_eq!(
            (
                world.state(keys[0]).isr.len(),
                world.state(keys[1]).isr.len()
            ),
            (2, 3)
        );
        // One response was requested before the pause, and an old leader answers a probe with a batch.
        assert!(copy.in_sync_bytes <= replicated / 15, "{copy:?}");
        world.produce(keys[1]);
        copy.handovers += world.run(WRITE_MS).handovers;
        assert_eq!(world.committed(keys[1]), 1);

        let rest = world.run(SETTLE_MS);
        assert_eq!(
            (copy.handovers + rest.handovers, rest.in_sync_bytes),
            (2, 0)
        );
        assert_eq!(world.state(keys[0]).isr.len(), 3);
    }
}

#[test]
fn no_write_waits_for_a_copy_however_short_the_outage_was() {
    for outage_ms in [WRITE_MS, FETCH_WAIT_MS, LAG_MS / 2, SETTLE_MS] {
        let (mut world, node) = (World::new(3), NodeId(3));
        let keys = world.create("topic", 3);
        let key = keys
            .into_iter()
            .find(|key| world.state(*key).leader != node)
            .unwrap();
        world.run(SETTLE_MS);
        world.paused.insert(node);
        world.set_fenced(node, true);
        world.run(outage_ms);
        (0..100).for_each(|_| world.produce(key));
        while world.committed(key) < 100 {
            world.run(STEP_MS);
        }
        world.paused.clear();
        world.set_fenced(node, false);
        for end in 101..120 {
            world.produce(key);
            world.run(WRITE_MS);
            assert_eq!(world.committed(key), end, "after {outage_ms} ms");
        }
        assert_eq!(world.state(key).isr.len(), 3);
    }
}

fn play(seed: u64) -> Result<(), String> {
    let (mut chance, mut world) = (Chance::new(seed), World::new(4));
    let keys = world.create("topic", 8);
    world.brokers[&NodeId(1)]
        .is_old_release
        .set(chance.permille(300));
    for _ in 0..60 {
        let (node, key) = (
            NodeId(chance.between(1, 4) as i32),
            keys[chance.below(8) as usize],
        );
        match chance.below(10) {
            0 => drop(world.paused.insert(node)),
            1 => world.paused.clear(),
            2 => world.set_fenced(node, world.image.is_active(node)),
            3 => {
                let at =
                    chance.below((world.connections.len() + world.catch_up.len()) as u64) as usize;
                (world.connections.values_mut())
                    .chain(world.catch_up.values_mut())
                    .nth(at)
                    .unwrap()
                    .reconnect(&mut world.counts);
            }
            4 => {
                // Like retention, this changes the log without telling any fetch.
                let replicas = world.state(key).replicas;
                let marks = replicas
                    .iter()
                    .map(|node| world.replica(*node, key).offsets().high_watermark);
                if let Some((leader, start)) = world.leader(key).zip(marks.min()) {
                    leader
                        .with_log(|log| log.delete_records_before(start))
                        .unwrap();
                }
            }
            5 => (0..12).for_each(|_| world.produce(key)),
            _ => world.produce(key),
        }
        world.run([0, STEP_MS, WRITE_MS, WRITE_MS, SETTLE_MS][chance.below(5) as usize]);
    }
    world.paused.clear();
    (1..=4).for_each(|node| world.set_fenced(NodeId(node), false));
    world.run(3 * SETTLE_MS);
    commit_beside_detached_logs(&mut world, &keys, &mut chance)?;
    for key in keys {
        let (state, leader) = (
            world.state(key),
            world.leader(key).ok_or("no leader")?.offsets(),
        );
        for node in state.replicas.iter() {
            let own = world.replica(*node, key).offsets();
            if !state.isr.contains(node)
                || own.high_watermark != leader.log_end
                || own.log_start < leader.log_start
            {
                return Err(format!(
                    "broker {node} is stuck at {own:?}; the leader is at {leader:?}; {state:?}"
                ));
            }
        }
    }
    match world.run(SETTLE_MS) {
        Counts {
            reads: 0,
            reviews: 0,
            named: 0,
            ..
        } => Ok(()),
        busy => Err(format!("the cluster does not become idle: {busy:?}")),
    }
}

/// A fetch skips a detached log, so only the notification at the log's return can commit a write in time.
fn commit_beside_detached_logs(
    world: &mut World,
    keys: &[FollowedPartition],
    chance: &mut Chance,
) -> Result<(), String> {
    // A follower that lacks the leader's epoch would wait for the log, and the simulation has only one thread.
    keys.iter().for_each(|key| world.produce(*key));
    world.run(SETTLE_MS);
    for &key in keys {
        let end = world.committed(key) + 1;
        world.produce(key);
        for _ in 0..WRITE_MS / STEP_MS {
            if chance.permille(500) {
                world.serve_while_detached(key);
            }
            world.run(STEP_MS);
        }
        if world.committed(key) != end {
            return Err(format!(
                "a write to {key:?} is late after its log was detached"
            ));
        }
    }
    world.run(SETTLE_MS);
    Ok(())
}

#[test]
fn after_random_faults_all_replicas_catch_up_and_become_idle() {
    SIMULATION.cover(1..=20, &[]);
}
