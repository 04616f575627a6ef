//! Tests how long a fetch waits when some of its partitions are unreadable, or not readable yet.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::time::Instant;

use super::read_committed::{ME, fetch, partition, plain, target, undurable};
use crate::fetch::{FetchParams, FetchTarget, FetchingReplica};
use crate::isr_changes::IsrChanges;
use crate::partition::Isolation;
use crate::replication_quotas::ReplicationQuotas;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId};
use dohle_controller::PartitionState;
use dohle_metadata_driver::lease::HeldLease;
use dohle_partition_logic::quota::Side;
use dohle_partition_logic::replicas::FollowerFetch;

const MINUTE: Duration = Duration::from_secs(60);
const PARAMS: FetchParams = FetchParams {
    max_wait: MINUTE,
    min_bytes: 1,
    max_bytes: 1 << 20,
    isolation: Isolation::ReadUncommitted,
    follower: None,
    any_replica: false,
};

fn refused(code: ErrorCode) -> FetchTarget {
    FetchTarget {
        preferred: None,
        partition: Err(code),
        ..target(&undurable(), 0)
    }
}

#[tokio::test(start_paused = true)]
async fn only_what_may_change_ends_the_wait_of_a_whole_fetch() {
    for (code, waits) in [
        (ErrorCode::UnknownTopicOrPartition, true),
        (ErrorCode::UnknownTopicId, true),
        (ErrorCode::TopicAuthorizationFailed, true),
        (ErrorCode::NotLeaderOrFollower, false),
        (ErrorCode::KafkaStorageError, false),
    ] {
        for isolation in [Isolation::ReadUncommitted, Isolation::ReadCommitted] {
            let params = FetchParams {
                isolation,
                ..PARAMS
            };
            let started = Instant::now();
            let quiet = target(&undurable(), 0);
            let results = fetch(&[refused(code), quiet], params).await;
            let waited = if waits { MINUTE } else { Duration::ZERO };
            assert_eq!(started.elapsed(), waited, "{code} beside what is quiet");
            assert_eq!(results[0].as_ref().err(), Some(&code));
            assert!(results[1].is_ok());

            let started = Instant::now();
            fetch(&[refused(code), refused(code)], params).await;
            assert_eq!(started.elapsed(), Duration::ZERO, "{code} alone");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn records_and_a_deletion_end_a_wait_beside_what_is_unknown() {
    let partition = undurable();
    let second = Duration::from_secs(1);
    let events: [(&str, &dyn Fn()); 2] = [
        ("records", &|| plain(&partition, 10)),
        ("a deletion", &|| {
            partition.close(ErrorCode::UnknownTopicOrPartition);
        }),
    ];
    for (what, happens) in events {
        let offset = partition.offsets().log_end.0;
        let unknown = refused(ErrorCode::UnknownTopicOrPartition);
        let targets = [unknown, target(&partition, offset)];
        let waiting = fetch(&targets, PARAMS);
        tokio::pin!(waiting);
        assert!(tokio::time::timeout(second, &mut waiting).await.is_err());
        let started = Instant::now();
        happens();
        waiting.await;
        assert_eq!(started.elapsed(), Duration::ZERO, "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_throttled_follower_that_is_not_in_sync_waits_for_the_quota() {
    let mut config = BrokerConfig::default();
    let rate = "leader.replication.throttled.rate";
    config.set_static(rate, "1", Origin::CommandLine).unwrap();
    let quotas = ReplicationQuotas::new(Arc::new(ArcSwap::from_pointee(config)));
    let throttled = ("leader.replication.throttled.replicas", "0:1");
    let partition = partition(&[("durable.acks", "false"), throttled]);
    let (replicas, in_sync) = ([1, 2, 3].into(), [1, 2].into());
    let state = PartitionState::new(replicas, in_sync, ME, LeaderEpoch(0));
    partition.on_metadata(&state, ME, &Arc::default());
    plain(&partition, 100);
    let offsets = partition.offsets();
    let commit = FollowerFetch {
        node: NodeId(2),
        broker_epoch: 1,
        offset: offsets.log_end,
        log_start: offsets.log_start,
        alert: None,
    };
    partition.on_pipelined_fetch(commit, None);
    let read = async |node| {
        let replica = FetchingReplica {
            node: NodeId(node),
            broker_epoch: 1,
            quotas: &quotas,
        };
        let params = FetchParams {
            isolation: Isolation::LogEnd,
            follower: Some(replica),
            ..PARAMS
        };
        let started = Instant::now();
        let mut results = fetch(&[target(&partition, 0)], params).await;
        let outcome = results.pop().unwrap().unwrap();
        (outcome.slice.is_some(), started.elapsed())
    };
    assert_eq!(
        read(3).await,
        (true, Duration::ZERO),
        "nothing was copied yet"
    );
    let copied = quotas.copied_bytes(Side::Leader);
    assert!(copied > 100);
    assert_eq!(read(3).await, (false, MINUTE));
    assert_eq!(quotas.copied_bytes(Side::Leader), copied);
    assert_eq!(read(2).await, (true, Duration::ZERO), "it is in sync");
    assert_eq!(quotas.copied_bytes(Side::Leader), 2 * copied);
}

/// The node may have been paused, and a new leader may have more records.
#[tokio::test(start_paused = true)]
async fn an_uncertain_leader_does_not_report_the_end_of_the_log() {
    let lease = Arc::new(HeldLease::none());
    let changes = Arc::new(IsrChanges::new(30_000, false).with_lease(&lease));
    let partition = undurable();
    plain(&partition, 10);
    let state = PartitionState::new([1, 2].into(), [1, 2].into(), ME, LeaderEpoch(0));
    partition.on_metadata(&state, ME, &changes);
    for (until, max_wait, error) in [
        (Tick(u64::MAX), MINUTE, None),
        (Tick(0), MINUTE, Some(ErrorCode::NotLeaderOrFollower)),
        (
            Tick(0),
            Duration::ZERO,
            Some(ErrorCode::NotLeaderOrFollower),
        ),
    ] {
        lease.set(until);
        let params = FetchParams { max_wait, ..PARAMS };
        let results = fetch(&[target(&partition, 1)], params).await;
        assert_eq!(results[0].as_ref().err(), error.as_ref(), "{until:?}");
    }
}

#[tokio::test]
async fn a_reply_holds_a_part_of_the_files_that_the_process_may_have() {
    let partition = undurable();
    plain(&partition, 10);
    dohle_base::disk::open_files::PRETENDED_LIMIT.set(Some(256));
    let results = fetch(&vec![target(&partition, 0); 40], PARAMS).await;
    let has_records = results
        .iter()
        .map(|result| result.as_ref().unwrap().slice.is_some());
    assert!(has_records.eq((0..40).map(|at| at < 32)));
}

#[tokio::test(start_paused = true)]
async fn a_fetch_includes_records_that_were_acknowledged_before_their_flush() {
    let partition = partition(&[]);
    let params = FetchParams {
        max_wait: Duration::ZERO,
        ..PARAMS
    };
    let targets = [target(&partition, 0)];
    let end = async || {
        fetch(&targets, params)
            .await
            .remove(0)
            .unwrap()
            .high_watermark
            .0
    };
    plain(&partition, 10);
    let flush = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        partition.flush();
    };
    assert_eq!(tokio::join!(end(), flush).0, 1);

    // A stalled disk delays only the first fetch, and exposes no unflushed record.
    plain(&partition, 10);
    assert_eq!(end().await, 1);
    let started = Instant::now();
    assert_eq!(end().await, 1);
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn a_slow_flush_does_not_delay_the_records_of_another_log_directory() {
    let (slow, fast) = (partition(&[]), undurable());
    let targets = [target(&slow, 0), target(&fast, 0)];
    plain(&slow, 10);
    let started = Instant::now();
    let append = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        plain(&fast, 10);
    };
    let (results, ()) = tokio::join!(fetch(&targets, PARAMS), append);
    assert!(results[0].as_ref().unwrap().slice.is_none());
    assert!(results[1].as_ref().unwrap().slice.is_some());
    assert!(started.elapsed() < Duration::from_millis(1100));

    let started = Instant::now();
    fetch(&targets, PARAMS).await;
    assert_eq!(started.elapsed(), Duration::ZERO);
}
