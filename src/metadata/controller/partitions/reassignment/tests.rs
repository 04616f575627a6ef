//! Complete reassignments, and rejected ones.

use super::*;
use crate::command::{Command, Reply};
use crate::records::PartitionChangeRecord;
use crate::testing::{SETTINGS, cluster_of, commit, partition_of, run};
use dohle_base::types::PartitionId;

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[test]
fn a_reassignment_is_over_when_what_stays_can_do_without_the_rest() {
    type Ids = &'static [i32];
    type Row = ([Ids; 4], Option<(Ids, Ids)>);
    // Replicas, adding, removing, ISR; then replicas and ISR afterwards.
    let table: &[Row] = &[
        ([&[1, 2, 3], &[], &[], &[1, 2, 3]], None),
        ([&[2, 3, 1], &[3], &[1], &[1, 2]], None),
        (
            [&[2, 3, 1], &[3], &[1], &[1, 2, 3]],
            Some((&[2, 3], &[2, 3])),
        ),
        ([&[2, 3, 1], &[3], &[1], &[1, 3]], Some((&[2, 3], &[3]))),
        // Fewer replicas than before.
        ([&[2, 1], &[], &[1], &[1]], None),
        ([&[2, 3, 1], &[], &[1], &[1, 2]], None),
        (
            [&[2, 3, 1], &[], &[1], &[2, 3, 1]],
            Some((&[2, 3], &[2, 3])),
        ),
        // More replicas than before.
        ([&[1, 2], &[2], &[], &[1]], None),
        ([&[1, 2], &[2], &[], &[1, 2]], Some((&[1, 2], &[1, 2]))),
    ];
    for (lists, expected) in table {
        let [replicas, adding, removing, isr] = lists.map(nodes);
        let expected = expected.map(|(replicas, isr)| (nodes(replicas), nodes(isr)));
        assert_eq!(completed(&replicas, &adding, &removing, &isr), expected);
    }
}

fn reassign(image: &mut MetadataImage, replicas: Option<&[i32]>, any_factor: bool) -> String {
    reassign_throttled(image, replicas, any_factor, None)
}

fn reassign_throttled(
    image: &mut MetadataImage,
    replicas: Option<&[i32]>,
    any_factor: bool,
    throttled: Option<bool>,
) -> String {
    let command = AlterReassignments {
        partitions: vec![Reassignment {
            topic: "t".to_owned(),
            partition: PartitionId(0),
            replicas: replicas.map(nodes),
        }],
        allow_replication_factor_change: any_factor,
        throttled,
    };
    match run(image, Command::AlterReassignments(command)) {
        Reply::AlterReassignments(results) => match &results[0] {
            Ok(()) => "ok".to_owned(),
            Err(error) => error.to_string(),
        },
        other => panic!("{other:?}"),
    }
}

/// Replicas, adding, removing, ISR and leader.
fn state(image: &MetadataImage) -> ([Vec<i32>; 4], i32) {
    let state = image.partition("t", PartitionId(0)).unwrap();
    let lists = [
        &state.replicas,
        state.adding_replicas(),
        state.removing_replicas(),
        &state.isr,
    ];
    let lists = lists.map(|list| list.iter().map(|node| node.0).collect());
    (lists, state.leader.0)
}

fn cluster(replicas: &[i32], isr: &[i32]) -> MetadataImage {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
    partition_of(&mut image, replicas, isr, isr[0]);
    image
}

#[test]
fn a_reassignment_begins_changes_its_mind_and_is_cancelled() {
    let mut image = cluster(&[1, 2], &[1, 2]);
    assert_eq!(reassign(&mut image, Some(&[3, 2]), false), "ok");
    let moving = [vec![3, 2, 1], vec![3], vec![1], vec![1, 2]];
    assert_eq!(state(&image), (moving.clone(), 1));
    // Repeating the request changes nothing.
    assert_eq!(reassign(&mut image, Some(&[3, 2]), false), "ok");
    assert_eq!(state(&image), (moving, 1));
    assert_eq!(reassign(&mut image, Some(&[4, 2]), false), "ok");
    let moving = [vec![4, 2, 1, 3], vec![4], vec![1, 3], vec![1, 2]];
    assert_eq!(state(&image), (moving, 1));
    assert_eq!(reassign(&mut image, None, false), "ok");
    let before = [vec![2, 1, 3], vec![], vec![], vec![1, 2]];
    assert_eq!(state(&image), (before, 1));
    assert_eq!(
        reassign(&mut image, None, false),
        "NO_REASSIGNMENT_IN_PROGRESS"
    );
}

#[test]
fn a_throttle_goes_with_its_reassignment() {
    let mut image = cluster(&[1, 2], &[1, 2]);
    let is_throttled = |image: &MetadataImage| {
        let again = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
        let state = |image: &MetadataImage| image.partition("t", PartitionId(0)).cloned().unwrap();
        assert_eq!(state(image), state(&again));
        state(image).is_throttled()
    };
    let reassign = |image: &mut MetadataImage, replicas: Option<&[i32]>, throttled| {
        assert_eq!(reassign_throttled(image, replicas, false, throttled), "ok");
        is_throttled(image)
    };
    assert!(reassign(&mut image, Some(&[3, 2]), Some(true)));
    assert!(!reassign(&mut image, None, None), "cancelled");
    assert!(reassign(&mut image, Some(&[3, 2]), Some(true)));
    assert!(
        !reassign(&mut image, Some(&[4, 2]), None),
        "somebody wants another one"
    );
    assert!(reassign(&mut image, Some(&[4, 2]), Some(true)));
    // The reassignment ends through a record that does not mention the throttle.
    let topic = image.topic("t").unwrap().id;
    let mut done = PartitionChangeRecord::new(topic, PartitionId(0));
    done.replicas = Some([4, 2].into());
    done.adding_replicas = Some([].into());
    done.removing_replicas = Some([].into());
    commit(&mut image, &[Record::PartitionChange(done)]);
    assert!(!reassign(&mut image, Some(&[1, 2]), None));
}

#[test]
fn a_reassignment_to_in_sync_replicas_completes_immediately() {
    let mut image = cluster(&[1, 2, 3], &[1, 2, 3]);
    assert_eq!(reassign(&mut image, Some(&[3, 2, 1]), false), "ok");
    let turned = [vec![3, 2, 1], vec![], vec![], vec![1, 2, 3]];
    assert_eq!(state(&image), (turned, 1), "no leader changes for it");
    assert_eq!(reassign(&mut image, Some(&[3, 2]), true), "ok");
    assert_eq!(state(&image), ([vec![3, 2], vec![], vec![], vec![2, 3]], 3));
}

#[test]
fn refusals_are_kafkas() {
    let mut image = cluster(&[1, 2], &[1, 2]);
    let table: &[(&[i32], &str)] = &[
        (
            &[3],
            "INVALID_REPLICATION_FACTOR: The replication factor is changed from 2 to 1",
        ),
        (
            &[],
            "INVALID_REPLICA_ASSIGNMENT: The manual partition assignment includes an empty replica list.",
        ),
        (
            &[1, 9],
            "INVALID_REPLICA_ASSIGNMENT: The manual partition assignment includes broker 9, but no such broker is registered.",
        ),
    ];
    for (replicas, expected) in table {
        assert_eq!(reassign(&mut image, Some(replicas), false), *expected);
    }
    // The change would remove the only in-sync replicas.
    let mut image = cluster(&[1, 2], &[1]);
    assert_eq!(reassign(&mut image, Some(&[3, 4]), false), "ok");
    let alone = image.partition("t", PartitionId(0)).unwrap().clone();
    let mut change = PartitionChange::new(
        &alone,
        Rules::of(&image, &SETTINGS, image.topic("t").unwrap()),
    );
    change.isr = nodes(&[3]);
    assert!(revert(&mut change));
    assert_eq!(change.isr, nodes(&[1]));
}

#[test]
fn a_cancelled_reassignment_leaves_leadership_to_an_eligible_replica() {
    let mut image = cluster(&[1, 2], &[1, 2]);
    assert_eq!(reassign(&mut image, Some(&[3, 4]), false), "ok");
    let topic = image.topic("t").unwrap().id;
    let mut change = PartitionChangeRecord::new(topic, PartitionId(0));
    (change.isr, change.elr) = (Some([].into()), Some([2].into()));
    change.leader = Some(NodeId::NONE);
    commit(&mut image, &[Record::PartitionChange(change)]);
    assert_eq!(reassign(&mut image, None, false), "ok");
    assert_eq!(state(&image), ([vec![1, 2], vec![], vec![], vec![2]], 2));
}

#[test]
fn cancellation_ignores_the_elr_after_the_feature_is_disabled() {
    let mut image = cluster(&[1, 2], &[1, 2]);
    assert_eq!(reassign(&mut image, Some(&[3, 4]), false), "ok");
    let topic = image.topic("t").unwrap().id;
    let mut change = PartitionChangeRecord::new(topic, PartitionId(0));
    (change.isr, change.elr) = (Some([3].into()), Some([2].into()));
    change.leader = Some(NodeId(3));
    let disabled = Record::FeatureLevel(crate::records::FeatureLevelRecord {
        name: crate::features::ELIGIBLE_LEADER_REPLICAS.into(),
        level: 0,
    });
    commit(&mut image, &[Record::PartitionChange(change), disabled]);
    let reply = reassign(&mut image, None, false);
    assert!(reply.contains("unclean leader election"), "{reply}");
}

#[test]
fn a_cancellation_that_loses_records_is_an_unclean_election() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    partition_of(&mut image, &[2, 3, 1], &[2], 2);
    let topic = image.topics().next().unwrap().clone();
    let (partition, _) = topic.partitions().next().unwrap();
    let mut moving = PartitionChangeRecord::new(topic.id, partition);
    moving.adding_replicas = Some([2, 3].into());
    moving.removing_replicas = Some([1].into());
    commit(&mut image, &[Record::PartitionChange(moving)]);

    let cancel = AlterReassignments {
        partitions: vec![Reassignment {
            topic: topic.name.to_string(),
            partition,
            replicas: None,
        }],
        allow_replication_factor_change: true,
        throttled: None,
    };
    let settings = Settings {
        unclean_leader_election: true,
        ..SETTINGS
    };
    crate::testing::store_option(&mut image, "unclean.leader.election.enable", "true");
    let (records, _) = alter(&image, &cancel, &settings, &Policy::unrestricted());
    let before = image.clone();
    let replayed = commit(&mut image, &records);
    assert_eq!(replayed.unclean, BTreeSet::from([(topic.id, partition)]));
    // A node that receives a snapshot instead of the record notices the election too.
    assert_eq!(
        crate::MetadataDelta::between(&before, &image).unclean,
        replayed.unclean
    );
}

#[test]
fn an_unclean_election_of_the_whole_target_completes_the_reassignment() {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    partition_of(&mut image, &[2], &[2], 2);
    crate::testing::fence(&mut image, 2);
    assert_eq!(reassign(&mut image, Some(&[1]), false), "ok");
    let election = crate::command::ElectLeaders {
        kind: crate::command::ElectionType::Unclean,
        partitions: None,
    };
    run(&mut image, Command::ElectLeaders(election));
    assert_eq!(state(&image), ([vec![1], vec![], vec![], vec![1]], 1));
}
