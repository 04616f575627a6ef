//! A leader with the quorum set 1, 2 and 3, of which one member lags.

use std::sync::Arc;

use super::*;
use crate::tests::read_committed::{ME, partition_of, plain};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId};
use dohle_controller::Record;
use dohle_controller::quorum::{QuorumChange, QuorumSet};
use dohle_controller::testing;
use dohle_host::clock::testing::SIMULATED;
use dohle_host::sharing::Application;
use dohle_partition_logic::admission::Standing;
use dohle_partition_logic::replicas::FollowerFetch;

/// The log has one unflushed record, and the time is 0.
fn leader(topic: &str, followers_serve: bool) -> Arc<Partition> {
    SIMULATED.set(Some(Tick(0)));
    let mut image = testing::cluster_of(&[(1, None), (2, None), (3, None)]);
    testing::partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    let key = (image.topic_id("t").unwrap(), PartitionId(0));
    let set = QuorumSet {
        members: [1, 2, 3].into(),
        term: image.partition("t", key.1).unwrap().reign(),
    };
    testing::commit(&mut image, &[Record::QuorumSet(key, Some(set.clone()))]);
    let partition = partition_of(topic, &[("min.insync.replicas", "2")]);
    let changes = Arc::new(IsrChanges::new(30_000, followers_serve));
    partition.on_metadata(image.partition("t", key.1).unwrap(), ME, &changes);
    partition.request_quorum_acks(true);
    fetch(&partition, 2, 0);
    fetch(&partition, 3, 0);
    plain(&partition, 1);
    partition
}

fn fetch(partition: &Arc<Partition>, node: i32, offset: i64) {
    let fetch = FollowerFetch {
        node: NodeId(node),
        broker_epoch: 1,
        offset: Offset(offset),
        log_start: Offset::ZERO,
        alert: None,
    };
    partition.on_pipelined_fetch(fetch, None);
}

#[tokio::test]
async fn a_commit_before_the_leaders_flush_frees_the_write_window_but_allows_no_cleanup() {
    let partition = leader("t", false);
    let permit = partition
        .write_window()
        .unwrap()
        .acquire(Application::at([127_u8, 0, 0, 1].into()), 1 << 20);
    partition.hold_until_flushed(permit.await.unwrap());
    fetch(&partition, 2, 1);
    assert_eq!(partition.state.lock().waiters.write_permits.len(), 1);
    fetch(&partition, 3, 1);
    let mut state = partition.state.lock();
    assert!(state.waiters.write_permits.is_empty());
    assert_eq!(state.cleanup_bound(), Offset::ZERO);
    assert_eq!(state.min_delete_retention_ms(), 60_000);
}

#[test]
fn a_member_that_lags_by_a_second_leaves_the_isr_only_if_it_serves_consumers() {
    for followers_serve in [false, true] {
        let partition = leader("t", followers_serve);
        partition.flush();
        fetch(&partition, 2, 1);
        for (now, lags) in [(900, false), (1_100, true)] {
            SIMULATED.set(Some(Tick(now)));
            let nearest = partition.nearest_replica(Offset::ZERO, |node| node == NodeId(3));
            assert_eq!(nearest.is_none(), lags);
            partition.review();
            let size = partition
                .propose_change(|_| true)
                .map(|(wanted, _)| wanted.isr.len());
            assert_eq!(size, (lags && followers_serve).then_some(2));
        }
    }
}

#[test]
fn a_leader_without_its_lease_and_followers_releases_producers_and_coordinators() {
    for (topic, error) in [
        ("t", ErrorCode::NotLeaderOrFollower),
        ("__consumer_offsets", ErrorCode::RequestTimedOut),
    ] {
        let partition = leader(topic, false);
        let mut commit = partition.committed_in(partition.reign().unwrap()).unwrap();
        for (now, expected) in [(1_400, None), (1_500, Some(Err(error)))] {
            SIMULATED.set(Some(Tick(now)));
            partition.check_isolation(Standing::Unknown, 3_000, &[]);
            assert_eq!(commit.try_recv().ok(), expected);
        }
    }
}

#[test]
fn the_wait_of_an_idle_fetch_is_not_lag() {
    let partition = leader("t", true);
    partition.flush();
    fetch(&partition, 2, 1);
    fetch(&partition, 3, 1);
    SIMULATED.set(Some(Tick(2_000)));
    plain(&partition, 1);
    partition.flush();
    fetch(&partition, 2, 2);
    SIMULATED.set(Some(Tick(2_005)));
    let third = partition.quorum_status().unwrap().members[2];
    assert_eq!((third.records, third.ms), (1, 5));
    partition.review();
    assert_eq!(partition.propose_change(|_| true), None);
}

#[test]
fn an_unconfirmed_leader_is_reviewed_once_after_the_members_have_fetched() {
    SIMULATED.set(Some(Tick(0)));
    let mut image = testing::cluster_of(&[(1, None), (2, None), (3, None)]);
    testing::partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    let key = (image.topic_id("t").unwrap(), PartitionId(0));
    let set = QuorumSet {
        members: [1, 2, 3].into(),
        term: LeaderEpoch::UNKNOWN,
    };
    testing::commit(&mut image, &[Record::QuorumSet(key, Some(set.clone()))]);
    let partition = partition_of("t", &[("min.insync.replicas", "2")]);
    let changes = Arc::new(IsrChanges::default());
    partition.become_led(NodeId::NONE, LeaderEpoch::UNKNOWN, ME);
    partition.on_metadata(image.partition("t", key.1).unwrap(), ME, &changes);
    partition.request_quorum_acks(true);
    assert!(changes.take_due(Tick(900)).is_empty());
    fetch(&partition, 2, 0);
    fetch(&partition, 3, 0);
    assert_eq!(changes.take_due(Tick(0)).len(), 1);
    partition.review();
    let (_, change) = partition.propose_change(|_| true).unwrap();
    assert_eq!(change, Some(QuorumChange::Replace));
    assert!(changes.take_due(Tick(0)).is_empty());
}
