//! Growing, shrinking and rack-aware clusters: the resulting balance, the number of moves, and that rebalancing terminates.

use super::*;
use crate::command::{AlterReassignments, Command, Reassignment, RegisterBroker};
use crate::records::{PartitionChangeRecord, Record};
use crate::testing::{cluster_of, commit, fence, make, partition_of, registration, run, topic};

fn add(image: &mut MetadataImage, id: i32, rack: Option<&str>) {
    let broker: RegisterBroker = registration(id, rack);
    run(image, Command::RegisterBroker(broker));
}

fn planned(image: &MetadataImage, leaving: &[i32], scope: Scope) -> Plan {
    let leaving = leaving.iter().copied().map(NodeId).collect();
    plan(image, &leaving, scope, &|_, _| 0)
}

/// Applies the plan as if all reassignments had completed. Returns the cost in copies.
fn carry_out(image: &mut MetadataImage, plan: &Plan) -> usize {
    let changes = plan.moves.iter().map(|one| {
        let mut change = PartitionChangeRecord::new(one.topic_id, one.partition);
        change.replicas = Some(one.replicas.iter().copied().collect());
        Record::PartitionChange(change)
    });
    commit(image, &changes.collect::<Vec<_>>());
    plan.moves.iter().map(|one| one.copies).sum()
}

/// Replicas and preferred leaders by broker.
fn loads(image: &MetadataImage) -> Vec<(u32, u32)> {
    let loads = image.brokers().map(|broker| image.load(broker.id));
    loads
        .map(|load| (load.replicas, load.preferred_leaders))
        .collect()
}

fn spread(counts: impl Iterator<Item = u32> + Clone) -> u32 {
    counts.clone().max().unwrap() - counts.min().unwrap()
}

#[test]
fn two_more_brokers_get_their_share_and_nothing_else_moves() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    make(
        &mut image,
        vec![topic("a", 50, 3), topic("b", 7, 2), topic("c", 1, 1)],
    );
    assert!(
        planned(&image, &[], Scope::Everything).moves.is_empty(),
        "it is even"
    );
    add(&mut image, 4, None);
    add(&mut image, 5, None);
    assert!(planned(&image, &[], Scope::Leaving).moves.is_empty());
    let plan = planned(&image, &[], Scope::Everything);
    let copies = carry_out(&mut image, &plan);
    // 165 replicas: two brokers get 33 each.
    assert_eq!(copies, 66);
    let loads = loads(&image);
    assert!(spread(loads.iter().map(|load| load.0)) <= 1, "{loads:?}");
    assert!(spread(loads.iter().map(|load| load.1)) <= 1, "{loads:?}");
    assert!(
        planned(&image, &[], Scope::Everything).moves.is_empty(),
        "it is over"
    );
}

#[test]
fn a_broker_is_emptied_as_far_as_there_is_room() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
    make(&mut image, vec![topic("a", 20, 3), topic("b", 5, 4)]);
    let plan = planned(&image, &[2], Scope::Leaving);
    assert_eq!(plan.stuck.len(), 5, "topic b needs all four");
    carry_out(&mut image, &plan);
    assert_eq!(image.load(NodeId(2)).replicas, 5);
    let a = image.topic("a").unwrap();
    assert!(
        a.partitions()
            .all(|(_, state)| !state.replicas.contains(&NodeId(2)))
    );
    // An unregistered broker is drained too.
    run(&mut image, Command::UnregisterBroker(NodeId(4)));
    let plan = planned(&image, &[], Scope::Leaving);
    carry_out(&mut image, &plan);
    let a = image.topic("a").unwrap();
    assert!(
        a.partitions()
            .all(|(_, state)| !state.replicas.contains(&NodeId(4)))
    );
}

#[test]
fn racks_count_when_every_broker_has_one() {
    let mut image = cluster_of(&[1, 2, 3, 4].map(|id| (id, None)));
    make(&mut image, vec![topic("a", 24, 2)]);
    for (id, rack) in [(1, "x"), (2, "x"), (3, "y"), (4, "y")] {
        let plan = planned(&image, &[], Scope::Everything);
        assert!(plan.moves.is_empty(), "before {id}: {plan:?}");
        let restarted = RegisterBroker {
            incarnation: uuid::Uuid::from_u128(4711),
            ..registration(id, Some(rack))
        };
        run(&mut image, Command::RegisterBroker(restarted));
    }
    assert!(!planned(&image, &[], Scope::Everything).moves.is_empty());
}

#[test]
fn replicas_leave_a_rack_that_they_share_and_racks_stay_apart() {
    let racks = [(1, Some("x")), (2, Some("x")), (3, Some("x"))];
    let mut image = cluster_of(&racks);
    make(&mut image, vec![topic("a", 30, 2)]);
    add(&mut image, 4, Some("y"));
    let plan = planned(&image, &[], Scope::Everything);
    let copies = carry_out(&mut image, &plan);
    assert_eq!(copies, 30, "one replica of each partition");
    let loads = loads(&image);
    assert_eq!(
        loads.iter().map(|load| load.0).collect::<Vec<_>>(),
        [10, 10, 10, 30]
    );
    assert!(spread(loads.iter().map(|load| load.1)) <= 1, "{loads:?}");
    assert!(
        planned(&image, &[], Scope::Everything).moves.is_empty(),
        "it is over"
    );
}

#[test]
fn offline_brokers_get_no_replicas_and_moving_partitions_are_skipped() {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    make(&mut image, vec![topic("a", 12, 1)]);
    add(&mut image, 3, None);
    fence(&mut image, 3);
    assert!(planned(&image, &[], Scope::Everything).moves.is_empty());
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    partition_of(&mut image, &[1, 2], &[1, 2], 1);
    let moves = Command::reassign("t", PartitionId(0), Some(vec![NodeId(3), NodeId(2)]));
    run(&mut image, moves);
    assert!(planned(&image, &[], Scope::Everything).moves.is_empty());
    // A partition that is being reassigned moves again only if its destination is being drained.
    let drain = crate::command::MarkBrokers {
        ids: vec![NodeId(3)],
        draining: Some(true),
        unsettled: None,
    };
    run(&mut image, Command::MarkBrokers(drain));
    let plan = planned(&image, &[3], Scope::Leaving);
    assert_eq!(plan.moves.len(), 1);
}

#[test]
fn the_smaller_partition_moves() {
    let mut image = cluster_of(&[(1, None)]);
    make(&mut image, vec![topic("a", 4, 1)]);
    add(&mut image, 2, None);
    let bytes = |_, partition: PartitionId| [9, 2, 7, 1][partition.0 as usize];
    let plan = plan(&image, &BTreeSet::new(), Scope::Everything, &bytes);
    let moved: BTreeSet<i32> = plan.moves.iter().map(|one| one.partition.0).collect();
    assert_eq!(moved, BTreeSet::from([1, 3]));
}

#[test]
fn every_cluster_converges() {
    // Pseudo-random brokers, racks and topics.
    let mut bits = 7_u64;
    let mut next = |below: u64| {
        bits = bits
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(99);
        (bits >> 33) % below
    };
    for round in 0..60 {
        let racks = ["x", "y", "z"];
        let count = 2 + next(5) as i32;
        let mut image = cluster_of(&[]);
        for id in 1..=count {
            add(&mut image, id, Some(racks[next(3) as usize]));
        }
        for name in ["a", "b", "c", "d"] {
            let factor = 1 + next(count as u64) as i16;
            make(&mut image, vec![topic(name, 1 + next(20) as i32, factor)]);
        }
        for id in count + 1..=count + 1 + next(3) as i32 {
            add(&mut image, id, Some(racks[next(3) as usize]));
        }
        let leaving = [1 + next(count as u64) as i32];
        for leaving in [&[][..], &leaving] {
            let plan = planned(&image, leaving, Scope::Everything);
            for one in &plan.moves {
                let replicas: BTreeSet<_> = one.replicas.iter().collect();
                let before = image.partition(&one.topic, one.partition).unwrap();
                assert_eq!(replicas.len(), before.replicas.len(), "round {round}");
            }
            carry_out(&mut image, &plan);
            let again = planned(&image, leaving, Scope::Everything);
            assert!(again.moves.is_empty(), "round {round}: {:?}", again.moves);
        }
    }
}

#[test]
fn a_manual_reassignment_waits_for_a_destination_that_is_down() {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    make(&mut image, vec![topic("a", 1, 2)]);
    add(&mut image, 3, None);
    add(&mut image, 4, None);
    let command = AlterReassignments {
        partitions: vec![Reassignment {
            topic: "a".into(),
            partition: PartitionId(0),
            replicas: Some(vec![NodeId(4), NodeId(1)]),
        }],
        allow_replication_factor_change: false,
        throttled: None,
    };
    run(&mut image, Command::AlterReassignments(command));
    fence(&mut image, 4);
    assert_eq!(planned(&image, &[4], Scope::Everything), Plan::default());
    // The loss of an original replica needs a repair.
    assert_eq!(planned(&image, &[2, 4], Scope::Leaving).moves.len(), 1);
    let drain = crate::command::MarkBrokers {
        ids: vec![NodeId(4)],
        draining: Some(true),
        unsettled: None,
    };
    run(&mut image, Command::MarkBrokers(drain));
    assert_eq!(planned(&image, &[4], Scope::Leaving).moves.len(), 1);
}
