//! Leader and ISR after reports of slow and full disks.

use uuid::Uuid;

use super::*;
use crate::command::{AlterPartition, InSyncReplica, PartitionIsr, Reply};
use crate::testing::{cluster_of, commit, fence, lies_in, partition_of, restarted, run};
use dohle_base::error::ErrorCode;

const HEALTHY: DiskHealth = timed(Speed::Normal, 0);
const HANGING: DiskHealth = timed(Speed::Stalled, 12);
const LOW: DiskHealth = DiskHealth {
    room: Room::Low,
    ..HEALTHY
};
const EXHAUSTED: DiskHealth = DiskHealth {
    room: Room::Exhausted,
    ..HEALTHY
};

const fn timed(speed: Speed, level: u8) -> DiskHealth {
    let room = Room::Enough;
    DiskHealth { speed, level, room }
}

/// One partition on brokers 1, 2 and 3, led by 1, with `min.insync.replicas=2`.
fn cluster(isr: &[i32]) -> MetadataImage {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    partition_of(&mut image, &[1, 2, 3], isr, 1);
    let minimum = Record::topic_config("t", "min.insync.replicas", "2");
    commit(&mut image, &[minimum]);
    image
}

/// Reports the broker's first directory.
fn reports(image: &mut MetadataImage, node: i32, health: DiskHealth) {
    let broker = image.broker(NodeId(node)).unwrap();
    let command = report(
        broker,
        Vec::new(),
        unhealthy([(broker.directories[0], health)]),
    );
    assert_eq!(run(image, command), Reply::ChangeBroker(Ok(())));
}

fn state(image: &MetadataImage) -> (i32, Vec<i32>) {
    let state = image.partition("t", PartitionId(0)).unwrap();
    (state.leader.0, state.isr.iter().map(|id| id.0).collect())
}

fn rejoin_all(image: &mut MetadataImage) -> Result<(), ErrorCode> {
    let topic = image.topic("t").unwrap();
    let state = topic.partition(PartitionId(0)).unwrap();
    let all = state.replicas.iter();
    let wanted = PartitionIsr {
        topic_id: topic.id,
        partition: PartitionId(0),
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        new_isr: all
            .map(|id| InSyncReplica {
                id: *id,
                epoch: None,
            })
            .collect(),
        recovering: false,
        on_disk: None,
        lacks: None,
    };
    let command = Command::AlterPartition(AlterPartition {
        broker: state.leader,
        broker_epoch: image.broker(state.leader).unwrap().epoch,
        partitions: vec![wanted],
    });
    match run(image, command) {
        Reply::AlterPartition(Ok(mut all)) => all.remove(0).map(drop).map_err(|it| it.error),
        other => panic!("{other:?}"),
    }
}

#[test]
fn duties_move_only_to_better_disks() {
    let (slow, stalled) = (
        |level| timed(Speed::Slow, level),
        |level| timed(Speed::Stalled, level),
    );
    let recovering = timed(Speed::Recovering, 12);
    type Row<'a> = (&'a str, &'a [i32], &'a [(i32, DiskHealth)], i32, &'a [i32]);
    let all: &[i32] = &[1, 2, 3];
    #[rustfmt::skip]
    let table: [Row<'_>; 14] = [
        ("the leader hangs", all, &[(1, HANGING)], 2, &[2, 3]),
        ("a follower hangs", all, &[(3, HANGING)], 1, &[1, 2]),
        ("only slow", all, &[(1, slow(11))], 1, all),
        ("equally slow", all, &[(2, slow(10)), (3, slow(11)), (1, HANGING), (2, HANGING)], 1, all),
        ("far slower than slow peers", all, &[(2, slow(9)), (3, slow(8)), (1, HANGING)], 3, &[2, 3]),
        ("one of the slow disks is back first", all, &[(2, slow(12)), (3, slow(12)), (1, recovering), (2, HEALTHY)], 1, all),
        ("min.insync.replicas needs the leader", &[1, 2], &[(1, HANGING)], 2, &[1, 2]),
        ("min.insync.replicas needs one of two", all, &[(2, HANGING), (3, stalled(14))], 1, &[1, 3]),
        ("the only in-sync replica", &[1], &[(1, HANGING)], 1, &[1]),
        ("the leader is full", all, &[(2, LOW), (1, LOW)], 3, all),
        ("all are full", all, &[(2, LOW), (3, LOW), (1, EXHAUSTED)], 1, all),
        ("a follower cannot write", all, &[(2, EXHAUSTED)], 1, &[1, 3]),
        ("the replica with room hangs", &[1, 2], &[(2, HANGING), (1, LOW)], 1, &[1, 2]),
        ("the replica with room is not in sync", &[1, 2], &[(2, LOW), (1, LOW)], 1, &[1, 2]),
    ];
    for (name, isr, reported, leader, expected) in table {
        let mut image = cluster(isr);
        for (node, health) in reported {
            reports(&mut image, *node, *health);
        }
        assert_eq!(state(&image), (leader, expected.to_vec()), "{name}");
        let again = reroute(&image, &crate::testing::SETTINGS);
        assert_eq!(again, [], "{name}");
    }
}

#[test]
fn a_full_broker_gets_leadership_back_only_with_room() {
    let mut image = cluster(&[1, 2, 3]);
    reports(&mut image, 1, LOW);
    run(&mut image, Command::RebalanceLeaders(10));
    assert_eq!(state(&image).0, 2);
    fence(&mut image, 2);
    assert_eq!(state(&image).0, 3, "a failover avoids it, too");
    reports(&mut image, 1, HEALTHY);
    run(&mut image, Command::RebalanceLeaders(10));
    assert_eq!(state(&image).0, 1);
}

#[test]
fn a_full_broker_leads_when_no_other_replica_can() {
    let mut image = cluster(&[1, 2]);
    reports(&mut image, 1, LOW);
    fence(&mut image, 2);
    assert_eq!(state(&image), (1, vec![1]));
}

#[test]
fn an_evicted_replica_rejoins_when_it_has_recovered_or_is_needed() {
    let mut image = cluster(&[1, 2, 3]);
    for health in [HANGING, timed(Speed::Recovering, 12)] {
        reports(&mut image, 3, health);
        assert_eq!(rejoin_all(&mut image), Err(ErrorCode::IneligibleReplica));
    }
    let mut recovered = image.clone();
    reports(&mut recovered, 3, HEALTHY);
    assert_eq!(rejoin_all(&mut recovered), Ok(()));
    fence(&mut image, 2);
    let state = image.partition("t", PartitionId(0)).unwrap();
    assert!(!is_sidelined(&image, state, NodeId(3), 2));
}

#[test]
fn only_replicas_in_the_bad_directory_are_affected() {
    let directories = [1001, 2001].map(|id| DirectoryId(Uuid::from_u128(id)));
    for (directory, leader) in [(directories[0], 2), (directories[1], 1)] {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        restarted(&mut image, 1, directories.to_vec());
        partition_of(&mut image, &[1, 2], &[1, 2], 1);
        lies_in(&mut image, 0, directory);
        reports(&mut image, 1, HANGING);
        assert_eq!(state(&image).0, leader);
    }
}

#[test]
fn a_report_cordons_nothing_and_survives_a_snapshot_but_no_restart() {
    let mut image = cluster(&[1, 2, 3]);
    reports(&mut image, 3, HANGING);
    let mut image = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    let broker = image.broker(NodeId(3)).unwrap().clone();
    assert!(broker.takes_replicas());
    assert!(has_faster_peer(&image, NodeId(3)));
    restarted(&mut image, 3, broker.directories.clone());
    assert!(!any_impaired(&image));
}

#[test]
fn only_a_broker_that_can_take_over_counts_as_a_faster_peer() {
    const SLOW: DiskHealth = timed(Speed::Stalled, 9);
    let mut image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
    partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    let outpaced = |image: &MetadataImage| [1, 2, 3].map(|id| has_faster_peer(image, NodeId(id)));
    for level in [timed(Speed::Slow, 9), SLOW] {
        (1..=3).for_each(|node| reports(&mut image, node, level));
    }
    assert_eq!(outpaced(&image), [false; 3], "broker 4 is idle");
    crate::testing::make(&mut image, vec![crate::testing::topic("everywhere", 1, 4)]);
    assert_eq!(outpaced(&image), [false; 3], "broker 4 has another topic");
    reports(&mut image, 3, HEALTHY);
    assert_eq!(outpaced(&image), [true, true, false]);
}
