//! Repairs beside other moves, restarts during a rebalance, brokers that a user has emptied, and partition capacity.

use super::scenarios::{DISK, EVEN, has_note};
use super::world::{HOUR, MIB, MINUTE, World};
use dohle_base::internal_topics::CONSUMER_OFFSETS;
use dohle_base::types::NodeId;
use dohle_controller::Record;
use dohle_controller::balance::coordinators::grow;
use dohle_controller::balance::rebalancer::Rebalancer;
use dohle_controller::balance::reports::PartitionKey;
use dohle_controller::brokers::capacity::limit_replicas;
use dohle_controller::command::{
    AlterReassignments, Command, MarkBrokers, Reassignment, RegisterBroker,
};
use dohle_controller::testing::{commit, fence, make, registration, topic};

fn cluster(brokers: usize, replicas: i16) -> World {
    let mut world = World::new(1, &vec![DISK; brokers], 0);
    world.add_topic(60, replicas, |_| EVEN);
    world.step();
    world
}

fn replicas(world: &World, id: i32) -> u32 {
    world.image.load(NodeId(id)).replicas
}

/// The partitions whose replicas include all of `with` and none of `without`.
fn partitions(world: &World, with: &[i32], without: &[i32]) -> Vec<PartitionKey> {
    let keys = world.loads.keys().copied().filter(|key| {
        let has = |id: &i32| world.state(*key).replicas.contains(&NodeId(*id));
        with.iter().all(has) && !without.iter().any(has)
    });
    keys.collect()
}

fn move_manually(world: &mut World, keys: &[PartitionKey], from: i32, to: i32) {
    let replace = |id: &NodeId| if id.0 == from { NodeId(to) } else { *id };
    let partitions = keys.iter().map(|key| Reassignment {
        topic: "t0".to_owned(),
        partition: key.1,
        replicas: Some(world.state(*key).replicas.iter().map(replace).collect()),
    });
    let partitions = partitions.collect();
    world.submit(Command::AlterReassignments(AlterReassignments {
        partitions,
        allow_replication_factor_change: false,
        throttled: None,
    }));
}

/// Starts five manual moves from broker 2 to broker 3, under a throttle that lets none finish.
fn start_throttled_moves(world: &mut World, keys: &[PartitionKey]) {
    let keys = &keys[..5];
    let list = keys.iter().map(|key| format!("{}:2", key.1));
    let throttle = Record::topic_config(
        "t0",
        "leader.replication.throttled.replicas",
        Vec::from_iter(list).join(","),
    );
    commit(&mut world.image, &[throttle]);
    world.stalled.extend(keys);
    world.change(keys, |load| load.traffic = 60.0 * MIB);
    move_manually(world, keys, 2, 3);
}

fn lose(world: &mut World, id: i32) {
    fence(&mut world.image, id);
    world.gone.insert(NodeId(id));
}

#[test]
fn throttled_manual_moves_block_no_repair() {
    for remove in [World::drain, lose] {
        // In the second case, the throttled partitions need a repair themselves.
        for (with, without, remaining) in [(&[2][..], &[1, 3][..], 0), (&[1, 2], &[3], 5)] {
            let mut world = cluster(4, 2);
            let keys = partitions(&world, with, without);
            start_throttled_moves(&mut world, &keys);
            remove(&mut world, 1);
            world.run_for(2 * MINUTE);
            world.machine = Rebalancer::default();
            world.run_for(HOUR);
            assert_eq!(replicas(&world, 1), remaining);
        }
    }
}

#[test]
fn throttled_manual_moves_block_neither_disk_relief_nor_internal_topics() {
    let mut world = cluster(3, 1);
    let keys = world.led_by(2);
    start_throttled_moves(&mut world, &keys);
    world.broker(1).other_files_bytes = 0.62 * DISK;
    world.run_for(HOUR);
    assert!(replicas(&world, 1) <= 8);
    make(&mut world.image, vec![topic(CONSUMER_OFFSETS, 1, 1)]);
    assert!(grow(&world.image, &world.config, 5).is_some());
}

#[test]
fn a_repair_that_lacked_space_resumes_beside_a_manual_move() {
    let mut world = cluster(3, 1);
    let keys = world.led_by(2);
    start_throttled_moves(&mut world, &keys);
    world.drain(1);
    for (other_files, is_drained) in [(0.735, false), (0.0, true)] {
        for id in [2, 3] {
            world.broker(id).other_files_bytes = other_files * DISK;
        }
        world.run_for(HOUR);
        assert_eq!(replicas(&world, 1) == 0, is_drained);
    }
}

#[test]
fn a_slow_drain_does_not_block_rereplication() {
    let mut world = cluster(5, 2);
    world.stalled.extend(partitions(&world, &[2], &[1]));
    world.drain(2);
    world.run_for(HOUR);
    lose(&mut world, 1);
    world.run_for(HOUR);
    // A stalled move may have had broker 1 as its destination.
    let mut remaining = partitions(&world, &[1], &[]);
    remaining.retain(|key| !world.stalled.contains(key));
    assert_eq!(remaining, []);
}

#[test]
fn a_cordoned_replica_does_not_block_the_repair_of_its_partition() {
    let mut world = cluster(4, 2);
    world.submit(Command::RegisterBroker(RegisterBroker {
        cordoned_directories: Some(registration(2, None).directories),
        ..registration(2, None)
    }));
    lose(&mut world, 1);
    world.run_for(HOUR);
    assert_eq!(replicas(&world, 1), 0);
}

#[test]
fn a_broker_that_restarts_during_a_scale_out_gets_its_share() {
    for (id, replicas) in [(1, 2), (2, 3), (4, 2)] {
        for (after, down) in [(0, 2), (0, 40), (3, 2), (3, 40)] {
            let mut world = cluster(3, replicas);
            // In an old cluster, uneven load starts no rebalance for a day.
            world.now += 100 * HOUR;
            world.add_broker(DISK);
            world.run_for(after * MINUTE);
            fence(&mut world.image, id);
            world.run_for(down * MINUTE);
            world.restart(id);
            world.machine = Rebalancer::default();
            world.settle(10 * MINUTE);
            let deviations = [
                world.deviation(|load| load.bytes),
                world.deviation(|load| load.traffic),
            ];
            assert!(
                deviations.iter().all(|each| *each <= 0.1),
                "{id} {after} {down}: {deviations:?}"
            );
            assert!(world.image.brokers().all(|broker| !broker.unsettled));
        }
    }
}

#[test]
fn an_emptied_broker_stays_empty_until_a_rebalance_is_requested() {
    for has_new_broker in [false, true] {
        let mut world = cluster(4, 1);
        if has_new_broker {
            world.add_broker(DISK);
        }
        let keys = world.led_by(1);
        move_manually(&mut world, &keys, 1, 2);
        world.run_for(HOUR);
        world.restart(1);
        world.machine = Rebalancer::default();
        world.drain(4);
        world.run_for(3 * HOUR);
        assert_eq!([1, 4].map(|id| replicas(&world, id)), [0, 0]);
        assert!(has_note(&world, "Broker 1 was emptied"));
        world.submit(Command::MarkBrokers(MarkBrokers {
            ids: vec![NodeId(1)],
            draining: None,
            unsettled: Some(true),
        }));
        world.settle(10 * MINUTE);
        assert!(world.deviation(|load| load.bytes) <= 0.1);
    }
}

#[test]
fn an_emptied_broker_is_the_last_resort_of_a_repair() {
    let mut world = cluster(3, 2);
    for to in [2, 3] {
        let keys = partitions(&world, &[1], &[to]);
        move_manually(&mut world, &keys, 1, to);
    }
    world.run_for(HOUR);
    lose(&mut world, 2);
    world.run_for(HOUR);
    assert_eq!(replicas(&world, 1), 60);
}

#[test]
fn the_overview_shows_traffic_at_the_current_leader() {
    let mut world = cluster(3, 2);
    fence(&mut world.image, 1);
    world.restart(1);
    world.step();
    assert_eq!(world.overview().loads[0].traffic_bytes_per_second, 0);
}

#[test]
fn moves_respect_partition_capacity() {
    for mode in ["load", "count"] {
        let mut world = cluster(2, 1);
        world.set("auto.rebalance.mode", mode);
        world.add_broker(DISK);
        limit_replicas(&mut world.image, 3, 6);
        world.run_for(2 * HOUR);
        assert_eq!(replicas(&world, 3), 6);
        limit_replicas(&mut world.image, 2, 27);
        world.drain(1);
        world.run_for(HOUR);
        assert!((8..15).contains(&replicas(&world, 1)));
        assert!(has_note(&world, "memory.partitions.bytes"));
        assert_eq!(world.run_for(HOUR).reassignments, 0);
        limit_replicas(&mut world.image, 2, 60);
        world.run_for(HOUR);
        assert_eq!(replicas(&world, 1), 0);
    }
}
