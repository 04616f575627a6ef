//! Tests how a partition combines its local log with the head of its tier.

use super::*;
use crate::tests::read_committed::{ME, partition, partition_of, plain};
use dohle_base::types::{AppendOrigin, NodeId, ProducerEpoch, ProducerId};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_tiered_logic::{ListSummary, ObjectId};

const NOW: TimestampMs = TimestampMs(1000);

/// A leader in epoch 0, with one segment for each record.
fn leader(records: usize) -> Arc<Partition> {
    let partition = partition(&[("durable.acks", "false"), ("remote.storage.enable", "true")]);
    for _ in 0..records {
        plain(&partition, 1);
        partition.roll_for_upload().unwrap();
    }
    partition
}

fn set_head(partition: &Partition, start: i64, end: i64, last_epoch: i32) {
    let list = ListSummary {
        id: ObjectId {
            revision: 0,
            random: 1,
        },
        start: Offset(start),
        end: Offset(end),
        bytes: 100,
        segments: 1,
        first_epoch: LeaderEpoch(0),
        last_epoch: LeaderEpoch(last_epoch),
        max_timestamp: NOW,
    };
    let head = Arc::new(TierHead {
        list: Some(list),
        ..TierHead::new("t/0/".to_owned(), 1, Offset(start))
    });
    partition.set_tier(Some(&head), &RemoteLogSlot::default());
}

fn local_start(partition: &Partition) -> i64 {
    partition.with_log(|log| log.log_start_offset().0)
}

fn read_error(partition: &Partition, offset: i64, isolation: Isolation) -> Option<ErrorCode> {
    let request = ReadRequest::new(Offset(offset), 1000, isolation);
    partition.read(request).err()
}

#[test]
fn only_the_current_leader_releases_records_and_only_tiered_ones() {
    let partition = leader(6);
    partition.release_tiered(LeaderEpoch(0), Offset(6)).unwrap();
    assert_eq!(local_start(&partition), 0);
    set_head(&partition, 0, 4, 0);
    partition.release_tiered(LeaderEpoch(1), Offset(6)).unwrap();
    assert_eq!(local_start(&partition), 0);
    partition.release_tiered(LeaderEpoch(0), Offset(6)).unwrap();
    assert_eq!(
        (local_start(&partition), partition.offsets().log_start),
        (4, Offset(0))
    );
    assert!(partition.has_released_segments());
    partition.delete_old_segments(NOW).unwrap();
    assert!(!partition.has_released_segments());
}

#[test]
fn a_tiered_offset_is_never_out_of_range() {
    let partition = leader(6);
    set_head(&partition, 2, 4, 0);
    partition.release_tiered(LeaderEpoch(0), Offset(4)).unwrap();
    let table = [
        (
            1,
            Isolation::ReadUncommitted,
            Some(ErrorCode::OffsetOutOfRange),
        ),
        // This broker has no object store.
        (
            2,
            Isolation::ReadUncommitted,
            Some(ErrorCode::KafkaStorageError),
        ),
        (4, Isolation::ReadUncommitted, None),
        (1, Isolation::LogEnd, Some(ErrorCode::OffsetOutOfRange)),
        (
            3,
            Isolation::LogEnd,
            Some(ErrorCode::OffsetMovedToTieredStorage),
        ),
        (4, Isolation::LogEnd, None),
    ];
    for (offset, isolation, expected) in table {
        assert_eq!(
            read_error(&partition, offset, isolation),
            expected,
            "{offset}, {isolation:?}"
        );
    }
}

#[test]
fn a_leader_that_lacks_tiered_records_serves_nothing_until_it_restarts_its_log() {
    for (case, end, last_epoch) in [("shorter", 9, 0), ("diverged", 4, 1)] {
        let partition = leader(6);
        partition.become_led(ME, LeaderEpoch(2), ME);
        set_head(&partition, 0, end, last_epoch);
        let error = read_error(&partition, 0, Isolation::ReadUncommitted);
        assert_eq!(error, Some(ErrorCode::NotLeaderOrFollower), "{case}");
        assert!(partition.tier_view(NOW).unwrap().is_none(), "{case}");
        assert!(
            !partition.restart_after_tier(Offset(end - 1), &[]),
            "{case}"
        );
        assert!(partition.restart_after_tier(Offset(end), &[]), "{case}");
        let offsets = partition.offsets();
        let found = (
            offsets.log_start.0,
            offsets.high_watermark.0,
            offsets.log_end.0,
        );
        assert_eq!(found, (0, end, end), "{case}");
        set_head(&partition, 0, end, last_epoch);
        assert!(partition.tier_ahead_of_log().is_none(), "{case}");
    }
}

#[test]
fn a_replica_that_skipped_the_tiered_records_recognizes_a_retry() {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None).producer(
        ProducerId(7),
        ProducerEpoch(0),
        0,
    );
    batch.append(NOW, None, None, &[]);
    let batch = batch.build();
    let old = leader(2);
    old.append(&batch, AppendOrigin::Client, false, NOW)
        .unwrap();
    assert_eq!(old.export_producers(Offset(3)).unwrap(), None);
    set_head(&old, 0, 3, 0);
    let producers = old.export_producers(Offset(3)).unwrap().unwrap();

    for restarts_as_leader in [false, true] {
        let new = leader(0);
        if restarts_as_leader {
            new.become_led(ME, LeaderEpoch(1), ME);
            set_head(&new, 0, 3, 0);
            assert!(new.restart_after_tier(Offset(3), &producers));
        } else {
            new.become_led(NodeId(2), LeaderEpoch(1), ME);
            new.start_with_producers(LeaderEpoch(1), Offset(3), &producers)
                .unwrap();
        }
        new.take_truncation();
        new.cut_settled();
        new.become_led(ME, LeaderEpoch(2), ME);
        let retry = new
            .append(&batch, AppendOrigin::Client, false, NOW)
            .unwrap();
        assert_eq!(
            (retry.info.first_offset, new.offsets().log_end),
            (Offset(2), Offset(3))
        );
    }
}

#[test]
fn an_internal_topic_is_never_tiered() {
    for (name, is_tiered) in [("t", true), ("__transaction_state", false)] {
        let partition = partition_of(name, &[("remote.storage.enable", "true")]);
        assert_eq!(partition.tier_view(NOW).unwrap().is_some(), is_tiered);
    }
}

#[test]
fn a_leader_serves_nothing_while_it_adopts_a_longer_tier() {
    let partition = leader(3);
    let epoch = || partition.state.lock().leading_epoch();
    assert!(!partition.pause_for_tier(Offset(2)) && epoch().is_ok());
    assert!(partition.pause_for_tier(Offset(3)));
    assert_eq!(epoch(), Err(ErrorCode::NotLeaderOrFollower));
    partition.resume_after_tier();
    assert!(epoch().is_ok());
}

#[test]
fn a_follower_restarts_if_neither_tier_confirms_its_last_epoch() {
    let partition = leader(2);
    for epoch in [1, 2] {
        partition.become_led(ME, LeaderEpoch(epoch), ME);
        plain(&partition, 1);
    }
    set_head(&partition, 0, 3, 1);
    partition.release_tiered(LeaderEpoch(2), Offset(3)).unwrap();
    let errors = [0, 1, -1].map(|epoch| {
        let request = ReadRequest {
            last_fetched_epoch: LeaderEpoch(epoch),
            ..ReadRequest::new(Offset(3), 1000, Isolation::LogEnd)
        };
        partition.read(request).err()
    });
    assert_eq!(
        errors,
        [Some(ErrorCode::OffsetMovedToTieredStorage), None, None]
    );
}
