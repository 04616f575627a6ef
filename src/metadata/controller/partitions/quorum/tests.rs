//! Elections, reassignments and snapshots of a partition with a quorum set.

use super::*;
use crate::PartitionState;
use crate::command::{ElectLeaders, ElectionType, InSyncReplica, PartitionIsr, Reply};
use crate::records::DirectoryId;
use crate::testing::{cluster_of, commit, fence, partition_of, registration, restarted, run};
use dohle_base::error::ErrorCode;
use dohle_base::types::PartitionId;

const REPLACE: Option<QuorumChange> = Some(QuorumChange::Replace);
const CLEAR: Option<QuorumChange> = Some(QuorumChange::Clear);

fn state(image: &MetadataImage) -> &PartitionState {
    image.partition("t", PartitionId(0)).unwrap()
}

fn request(image: &mut MetadataImage, isr: &[i32], change: Option<QuorumChange>) -> ErrorCode {
    let state = state(image);
    let replica = |id: &i32| InSyncReplica {
        id: NodeId(*id),
        epoch: None,
    };
    let alter = AlterPartition {
        broker: state.leader,
        broker_epoch: image.broker(state.leader).unwrap().epoch,
        partitions: vec![PartitionIsr {
            topic_id: image.topic_id("t").unwrap(),
            partition: PartitionId(0),
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            new_isr: isr.iter().map(replica).collect(),
            recovering: false,
            on_disk: None,
            lacks: None,
        }],
    };
    let changes = vec![change];
    let reply = run(image, AlterQuorum { alter, changes }.into_command());
    let Reply::AlterPartition(Ok(results)) = reply else {
        panic!("{reply:?}");
    };
    results[0]
        .as_ref()
        .map_or_else(|error| error.error, |_| ErrorCode::None)
}

/// Brokers 1, 2 and 3 are the set, and 1 leads.
fn cluster() -> MetadataImage {
    let mut image = cluster_of(&[1, 2, 3, 4, 5].map(|id| (id, None)));
    partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    assert_eq!(request(&mut image, &[1, 2, 3], REPLACE), ErrorCode::None);
    image
}

/// Also checks that a snapshot restores the image.
fn summary(image: &MetadataImage) -> String {
    let restored = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied());
    assert_eq!(&restored.unwrap(), image);
    let state = state(image);
    assert!(state.elr().is_empty());
    let mark = if state.is_unconfirmed() { "?" } else { "" };
    format!(
        "{}{mark} {:?} {:?}",
        state.leader,
        state.isr,
        state.quorum_set()
    )
}

fn elect_uncleanly(image: &mut MetadataImage, is_named: bool) {
    let command = ElectLeaders {
        kind: ElectionType::Unclean,
        partitions: is_named.then(|| vec![("t".to_owned(), PartitionId(0))]),
    };
    run(image, Command::ElectLeaders(command));
}

fn reassign(image: &mut MetadataImage, replicas: Option<&[i32]>) -> Reply {
    let command = Command::reassign(
        "t",
        PartitionId(0),
        replicas.map(|ids| ids.iter().copied().map(NodeId).collect()),
    );
    run(image, command)
}

#[test]
fn a_failover_keeps_the_set_until_the_new_leader_clears_it() {
    let mut image = cluster();
    fence(&mut image, 1);
    assert_eq!(summary(&image), "2? [2, 3] Some([1, 2, 3])");
    let hand_over = |node| Some(QuorumChange::HandOver(NodeId(node)));
    assert_eq!(
        request(&mut image, &[], hand_over(1)),
        ErrorCode::EligibleLeadersNotAvailable
    );
    request(&mut image, &[], hand_over(3));
    assert_eq!(summary(&image), "3? [2, 3] Some([1, 2, 3])");
    request(&mut image, &[2, 3], CLEAR);
    assert_eq!(summary(&image), "3 [2, 3] None");
    assert_eq!(image.quorum_set_count(), 0);
}

#[test]
fn a_single_member_needs_an_unclean_election_or_standalone() {
    let mut image = cluster();
    fence(&mut image, 1);
    fence(&mut image, 3);
    assert_eq!(summary(&image), "-1 [2] Some([1, 2, 3])");
    let mut alone = image.clone();
    elect_uncleanly(&mut image, false);
    assert_eq!(summary(&image), "2 [2] None");

    assert!(clear_for_standalone(&alone, NodeId(4)).is_empty());
    let records = clear_for_standalone(&alone, NodeId(3));
    commit(&mut alone, &records);
    restarted(&mut alone, 3, registration(3, None).directories);
    fence(&mut alone, 2);
    assert_eq!(summary(&alone), "3 [3] None");
}

#[test]
fn only_a_named_unclean_election_forces_an_unconfirmed_leader() {
    let mut image = cluster();
    fence(&mut image, 1);
    elect_uncleanly(&mut image, false);
    assert!(state(&image).is_unconfirmed());
    elect_uncleanly(&mut image, true);
    assert_eq!(summary(&image), "2 [2] None");
}

#[test]
fn a_reassignment_removes_no_copy_that_the_set_needs() {
    let mut image = cluster();
    reassign(&mut image, Some(&[1, 2]));
    assert_eq!(summary(&image), "1 [1, 2, 3] Some([1, 2, 3])");
    request(&mut image, &[1, 2, 3], CLEAR);
    assert_eq!(summary(&image), "1 [1, 2] None");

    let mut image = cluster();
    reassign(&mut image, Some(&[1, 4, 5]));
    assert_eq!(
        request(&mut image, &[1, 2, 3, 4], None),
        ErrorCode::InvalidRequest
    );
    request(&mut image, &[1, 2, 3, 4], REPLACE);
    restarted(
        &mut image,
        3,
        vec![DirectoryId(uuid::Uuid::from_u128(77_777))],
    );
    assert!(format!("{:?}", reassign(&mut image, None)).contains("quorum.acks"));
    assert_eq!(summary(&image), "1 [1, 2, 4] Some([1, 2, 4])");
}
