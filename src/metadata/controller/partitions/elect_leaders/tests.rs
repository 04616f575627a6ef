//! Which replica a requested election chooses, and the errors when it chooses none.

use super::*;
use crate::command::{Command, Reply};
use crate::testing::{SETTINGS, cluster_of, fence, lies_in, partition_of, restarted, run};

fn request_election(
    image: &mut MetadataImage,
    kind: ElectionType,
    topic: &str,
    partition: i32,
) -> ErrorCode {
    let partitions = Some(vec![(topic.to_owned(), PartitionId(partition))]);
    let command = Command::ElectLeaders(ElectLeaders { kind, partitions });
    match run(image, command) {
        Reply::ElectLeaders(results) => match &results[0].result {
            Ok(()) => ErrorCode::None,
            Err(error) => error.error,
        },
        other => panic!("{other:?}"),
    }
}

fn leader(image: &MetadataImage) -> i32 {
    image.partition("t", PartitionId(0)).unwrap().leader.0
}

#[test]
fn elections_are_held_where_they_change_something() {
    use ElectionType::{Preferred, Unclean};
    type Row = (&'static [i32], i32, ElectionType, ErrorCode, i32);
    // The replicas are 1, 2 and 4, and 4 is fenced. Columns: ISR, leader, election type, expected error, expected leader.
    let table: &[Row] = &[
        (&[1, 2], 2, Preferred, ErrorCode::None, 1),
        (&[1, 2], 1, Preferred, ErrorCode::ElectionNotNeeded, 1),
        (
            &[2],
            2,
            Preferred,
            ErrorCode::PreferredLeaderNotAvailable,
            2,
        ),
        (&[2], 2, Unclean, ErrorCode::ElectionNotNeeded, 2),
        (&[4], -1, Unclean, ErrorCode::None, 1),
        (
            &[4],
            -1,
            Preferred,
            ErrorCode::PreferredLeaderNotAvailable,
            -1,
        ),
    ];
    for (row, (isr, before, kind, expected, after)) in table.iter().enumerate() {
        let mut image = cluster_of(&[(1, None), (2, None), (4, None)]);
        fence(&mut image, 4);
        partition_of(&mut image, &[1, 2, 4], isr, *before);
        assert_eq!(
            request_election(&mut image, *kind, "t", 0),
            *expected,
            "row {row}"
        );
        assert_eq!(leader(&image), *after, "row {row}");
    }
    let mut image = cluster_of(&[(4, None)]);
    fence(&mut image, 4);
    partition_of(&mut image, &[4], &[4], -1);
    let unavailable = ErrorCode::EligibleLeadersNotAvailable;
    assert_eq!(request_election(&mut image, Unclean, "t", 0), unavailable);
    for (topic, partition) in [("t", 1), ("u", 0)] {
        let unknown = ErrorCode::UnknownTopicOrPartition;
        assert_eq!(
            request_election(&mut image, Preferred, topic, partition),
            unknown
        );
    }
}

#[test]
fn of_all_partitions_those_that_need_nothing_are_not_named() {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    partition_of(&mut image, &[1, 2], &[1, 2], 2);
    let all = ElectLeaders {
        kind: ElectionType::Preferred,
        partitions: None,
    };
    for count in [1, 0] {
        match run(&mut image, Command::ElectLeaders(all.clone())) {
            Reply::ElectLeaders(results) => assert_eq!(results.len(), count),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn partitions_go_back_to_their_preferred_leaders_by_themselves() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    partition_of(&mut image, &[1, 2, 3], &[2, 3], 2);
    let reply = run(&mut image, Command::RebalanceLeaders(10));
    assert_eq!(reply, Reply::Done(Ok(())));
    assert_eq!(leader(&image), 2, "1 is not in sync");

    let mut image = cluster_of(&[(1, None), (2, None)]);
    partition_of(&mut image, &[1, 2], &[2, 1], 2);
    assert!(rebalance(&image, &SETTINGS, 0).is_empty());
    assert_eq!(away_from_preferred(&image), 1);
    run(&mut image, Command::RebalanceLeaders(10));
    assert_eq!(away_from_preferred(&image), 0);
    assert_eq!(leader(&image), 1);
    assert!(rebalance(&image, &SETTINGS, 10).is_empty());
}

/// Leaderless partitions get a leader even if preferred elections are disabled, as with `auto.leader.rebalance.enable=false`.
#[test]
fn leaderless_partitions_are_elected_along_with_preferred_elections() {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    partition_of(&mut image, &[1, 2], &[2], -1);
    fence(&mut image, 2);
    assert!(rebalance(&image, &SETTINGS, 0).is_empty());
    let allowed = Settings {
        unclean_leader_election: true,
        ..SETTINGS
    };
    assert!(rebalance(&image, &allowed, 0).is_empty());
    crate::testing::store_option(&mut image, "unclean.leader.election.enable", "true");
    assert!(rebalance(&image, &SETTINGS, 0).is_empty());
    assert_eq!(rebalance(&image, &allowed, 0).len(), 1);
}

/// A replica's directory is gone, but its broker is running.
#[test]
fn a_lost_partition_restarts_empty_on_an_explicit_election() {
    let gone = DirectoryId(uuid::Uuid::from_u128(4711));
    // Columns: replicas, ISR, whether broker 2 (whose replica is in another directory) is down, expected leader.
    let table: &[(&[i32], &[i32], bool, i32)] = &[
        (&[1], &[1], false, 1),
        // Broker 2 may have all records, or at least some.
        (&[1, 2], &[1, 2], true, -1),
        (&[1, 2], &[1], true, -1),
        (&[1, 2], &[2], true, -1),
    ];
    for (row, (replicas, isr, is_away, after)) in table.iter().enumerate() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        partition_of(&mut image, replicas, isr, -1);
        lies_in(&mut image, 0, gone);
        if *is_away {
            fence(&mut image, 2);
        }
        let all = ElectLeaders {
            kind: ElectionType::Unclean,
            partitions: None,
        };
        run(&mut image, Command::ElectLeaders(all));
        assert_eq!(leader(&image), -1, "row {row}: nobody has named it");
        request_election(&mut image, ElectionType::Unclean, "t", 0);
        assert_eq!(leader(&image), *after, "row {row}");
        let state = image.partition("t", PartitionId(0)).unwrap();
        let is_forgotten = state.directory(NodeId(1)) == DirectoryId::UNASSIGNED;
        assert_eq!(is_forgotten, *after == 1, "row {row}");
    }
}

/// Three brokers are stopped in turn, and the last one's disk is replaced.
#[test]
fn partitions_that_wait_for_a_decision_are_known() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    (1..=3).for_each(|id| fence(&mut image, id));
    let directory = |id| vec![DirectoryId(uuid::Uuid::from_u128(id))];
    assert!(without_candidates(&image).is_empty(), "3 has everything");
    restarted(&mut image, 3, directory(4711));
    assert!(without_candidates(&image).is_empty(), "1 and 2 have more");
    restarted(&mut image, 1, directory(1001));
    let id = image.topic_id("t").unwrap();
    assert_eq!(
        without_candidates(&image),
        [(id, vec![PartitionId(0)])].into()
    );
    assert_eq!(leader(&image), -1);
    assert_eq!(
        request_election(&mut image, ElectionType::Unclean, "t", 0),
        ErrorCode::None
    );
    assert_eq!(leader(&image), 1);
    assert!(without_candidates(&image).is_empty());
}
