//! Valid and invalid ISR changes, and the controller's responses.

use super::*;
use crate::command::{Command, Reply};
use crate::records::{DirectoryId, PartitionChangeRecord};
use crate::testing::{SETTINGS, cluster_of, commit, fence, lies_in, partition_of, run};
use dohle_base::types::{LeaderEpoch, Zxid};

/// Partition `t`-0 with replicas 1, 2, 3 and 4. Broker 1 is the leader, and broker 4 is fenced.
fn cluster(isr: &[i32]) -> MetadataImage {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None), (4, None)]);
    fence(&mut image, 4);
    partition_of(&mut image, &[1, 2, 3, 4], isr, 1);
    image
}

fn isr_request(image: &MetadataImage, isr: &[i32]) -> PartitionIsr {
    let state = image.partition("t", PartitionId(0)).unwrap();
    let replica = |id: &i32| InSyncReplica {
        id: NodeId(*id),
        epoch: image.broker(NodeId(*id)).map(|broker| broker.epoch),
    };
    PartitionIsr {
        topic_id: image.topic_id("t").unwrap(),
        partition: PartitionId(0),
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        new_isr: isr.iter().map(replica).collect(),
        recovering: false,
        on_disk: None,
        lacks: None,
    }
}

fn command(image: &MetadataImage, broker: i32, partitions: Vec<PartitionIsr>) -> AlterPartition {
    AlterPartition {
        broker: NodeId(broker),
        broker_epoch: image.broker(NodeId(broker)).unwrap().epoch,
        partitions,
    }
}

fn refusal(image: &MetadataImage, broker: i32, requested: PartitionIsr) -> ErrorCode {
    let (records, results) = alter(
        image,
        &command(image, broker, vec![requested]),
        &[],
        &SETTINGS,
    )
    .unwrap();
    assert!(records.is_empty());
    match results.as_slice() {
        [Err(error)] => error.error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_isr_grows_and_shrinks() {
    let mut image = cluster(&[1]);
    for isr in [&[1, 2][..], &[1, 2, 3], &[1, 3]] {
        let requested = isr_request(&image, isr);
        let before = requested.partition_epoch;
        let request = command(&image, 1, vec![requested]);
        let Reply::AlterPartition(Ok(results)) = run(&mut image, Command::AlterPartition(request))
        else {
            panic!("refused");
        };
        let expected = AlteredPartition {
            leader: NodeId(1),
            leader_epoch: LeaderEpoch(0),
            isr: isr.iter().copied().map(NodeId).collect(),
            partition_epoch: before + 1,
            recovering: false,
        };
        assert_eq!(results, [Ok(expected)]);
        assert_eq!(
            image.partition("t", PartitionId(0)).unwrap().isr.len(),
            isr.len()
        );
    }
    // Repeating the request changes nothing. Of two concurrent requests, the second is stale.
    let same = isr_request(&image, &[1, 3]);
    let (records, results) =
        alter(&image, &command(&image, 1, vec![same]), &[], &SETTINGS).unwrap();
    assert!(records.is_empty() && results.iter().all(Result::is_ok));
    let two = vec![isr_request(&image, &[1, 2]), isr_request(&image, &[1, 3])];
    let (records, results) = alter(&image, &command(&image, 1, two), &[], &SETTINGS).unwrap();
    assert_eq!(records.len(), 1);
    assert_eq!(results[1], Err(ErrorCode::InvalidUpdateVersion.into()));
}

#[test]
fn refusals_are_kafkas() {
    let image = cluster(&[1, 2]);
    type Change = fn(&mut PartitionIsr);
    let table: &[(&[i32], Change, ErrorCode)] = &[
        (
            &[1],
            |w| w.topic_id = TopicId::ZERO,
            ErrorCode::UnknownTopicId,
        ),
        (
            &[1],
            |w| w.partition.0 = 1,
            ErrorCode::UnknownTopicOrPartition,
        ),
        (&[1], |w| w.leader_epoch.0 += 1, ErrorCode::NotController),
        (&[1], |w| w.partition_epoch += 1, ErrorCode::NotController),
        (
            &[1],
            |w| w.leader_epoch.0 -= 1,
            ErrorCode::FencedLeaderEpoch,
        ),
        (
            &[1],
            |w| w.partition_epoch -= 1,
            ErrorCode::InvalidUpdateVersion,
        ),
        (&[2], |_| (), ErrorCode::InvalidRequest),
        (&[], |_| (), ErrorCode::InvalidRequest),
        (&[1, 1], |_| (), ErrorCode::InvalidRequest),
        (&[1, 5], |_| (), ErrorCode::InvalidRequest),
        (&[1], |w| w.recovering = true, ErrorCode::InvalidRequest),
        (&[1, 4], |_| (), ErrorCode::IneligibleReplica),
        (
            &[1, 3],
            |w| w.new_isr[1].epoch = Some(Zxid(1)),
            ErrorCode::IneligibleReplica,
        ),
    ];
    for (row, (isr, change, expected)) in table.iter().enumerate() {
        let mut requested = isr_request(&image, isr);
        change(&mut requested);
        assert_eq!(refusal(&image, 1, requested), *expected, "row {row}");
    }
    assert_eq!(
        refusal(&image, 2, isr_request(&image, &[1, 2])),
        ErrorCode::InvalidRequest
    );
    let mut stale = command(&image, 1, Vec::new());
    stale.broker_epoch.0 += 1;
    let refused = alter(&image, &stale, &[], &SETTINGS).unwrap_err();
    assert_eq!(refused.error, ErrorCode::StaleBrokerEpoch);
}

#[test]
fn a_replica_whose_directory_is_gone_does_not_join() {
    let mut image = cluster(&[1]);
    lies_in(&mut image, 1, DirectoryId::LOST);
    let requested = isr_request(&image, &[1, 2]);
    assert_eq!(refusal(&image, 1, requested), ErrorCode::IneligibleReplica);
}

#[test]
fn the_leader_that_ends_its_own_reassignment_hears_of_the_next_one() {
    let mut image = cluster(&[1, 2]);
    let mut moves = PartitionChangeRecord::new(image.topic_id("t").unwrap(), PartitionId(0));
    moves.replicas = Some([2, 3, 1].into());
    moves.adding_replicas = Some([3].into());
    moves.removing_replicas = Some([1].into());
    commit(&mut image, &[Record::PartitionChange(moves)]);
    let request = command(&image, 1, vec![isr_request(&image, &[1, 2, 3])]);
    let reply = run(&mut image, Command::AlterPartition(request));
    let expected = vec![Err(ErrorCode::NewLeaderElected.into())];
    assert_eq!(reply, Reply::AlterPartition(Ok(expected)));
    let state = image.partition("t", PartitionId(0)).unwrap();
    assert_eq!(
        (state.leader, state.leader_epoch),
        (NodeId(2), LeaderEpoch(1))
    );
    assert_eq!(
        (&state.replicas, &state.isr),
        (&[2, 3].into(), &[2, 3].into())
    );
}

#[test]
fn a_leader_that_lacks_records_yields() {
    // Columns: ISR, reason, expected leader, expected ISR.
    let table: [(&[i32], Lack, i32, &[i32]); 4] = [
        (&[1, 2, 3], Lack::Suspected, 2, &[2, 3]),
        (&[1, 3], Lack::Certain, 3, &[3]),
        (&[1], Lack::Suspected, 1, &[1]),
        (&[1], Lack::Certain, -1, &[]),
    ];
    for (isr, lack, leader, after) in table {
        let mut image = cluster(isr);
        let yields = PartitionIsr {
            lacks: Some(lack),
            ..isr_request(&image, &[])
        };
        let request = Command::AlterPartition(command(&image, 1, vec![yields]));
        run(&mut image, request);
        let state = image.partition("t", PartitionId(0)).unwrap();
        let isr: Vec<i32> = state.isr.iter().map(|node| node.0).collect();
        assert_eq!((state.leader.0, &*isr), (leader, after), "{lack:?}");
        assert!(state.elr().is_empty() && state.last_known_elr().is_empty());
        let comes_last = state.emptied().contains(&NodeId(1));
        assert_eq!(comes_last, lack == Lack::Certain);
    }
}

#[test]
fn follower_that_has_lost_records_stops_being_electable() {
    let report = |image: &MetadataImage, lack| PartitionIsr {
        lacks: Some(lack),
        ..isr_request(image, &[])
    };
    for isr in [&[1, 2][..], &[1]] {
        let mut image = cluster(isr);
        let suspicion = report(&image, Lack::Suspected);
        assert_eq!(refusal(&image, 2, suspicion), ErrorCode::InvalidRequest);
        let loss = report(&image, Lack::Certain);
        let request = Command::AlterPartition(command(&image, 2, vec![loss.clone()]));
        run(&mut image, request);
        let state = image.partition("t", PartitionId(0)).unwrap();
        assert_eq!(
            (state.leader, state.leader_epoch),
            (NodeId(1), LeaderEpoch(0))
        );
        assert!(!state.is_electable(NodeId(2)) && state.emptied().contains(&NodeId(2)));
        assert_eq!(refusal(&image, 2, loss), ErrorCode::InvalidUpdateVersion);
    }
}

#[test]
fn unclean_election_is_repeated_if_its_winner_has_lost_its_log() {
    for (fenced, named, leader) in [
        (&[2][..], &[][..], 3),
        (&[2, 3], &[], 1),
        (&[], &[3], 3),
        (&[3], &[3], 1),
    ] {
        let mut image = cluster(&[1]);
        fenced.iter().for_each(|id| fence(&mut image, *id));
        let mut unclean = PartitionChangeRecord::new(image.topic_id("t").unwrap(), PartitionId(0));
        unclean.recovering = Some(true);
        commit(&mut image, &[Record::PartitionChange(unclean)]);
        let loss = PartitionIsr {
            lacks: Some(Lack::Certain),
            ..isr_request(&image, named)
        };
        let request = Command::AlterPartition(command(&image, 1, vec![loss]));
        run(&mut image, request);
        let state = image.partition("t", PartitionId(0)).unwrap();
        assert_eq!((state.leader.0, state.recovering), (leader, true));
    }
}
