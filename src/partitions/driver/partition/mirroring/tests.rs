use super::*;
use crate::partition::{Isolation, ProduceError, ReadRequest};
use crate::tests::read_committed::partition;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, ProducerEpoch, ProducerId, TopicId};
use dohle_controller::PartitionState;
use dohle_controller::records::PartitionChangeRecord;
use dohle_log::test_log::batch;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

const ME: NodeId = NodeId(1);
const NOW: TimestampMs = TimestampMs(1);

/// Advances the state of a partition that this node continues to lead.
fn changed(state: &mut PartitionState, mirrored: Option<bool>, at_least: i32) {
    let mut change = PartitionChangeRecord::new(TopicId::ZERO, PartitionId(0));
    (change.leader, change.reign_goes_on) = (Some(ME), Some(true));
    change.mirrored = mirrored;
    change.epoch_at_least = Some(LeaderEpoch(at_least));
    state.apply(&change);
}

/// A batch of three records, written at the source in `epoch`.
fn of_source(first: i64, epoch: i32) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Offset(first), Compression::None);
    for _ in 0..3 {
        builder.append(NOW, None, Some(b"v"), &[]);
    }
    let mut bytes = builder.build();
    bytes[12..16].copy_from_slice(&epoch.to_be_bytes());
    bytes
}

fn sent(records: &[u8], epoch: i32, log_start: i64) -> FromSource<'_> {
    FromSource {
        leader_epoch: LeaderEpoch(epoch),
        offset: Offset::ZERO,
        records,
        log_start: Offset(log_start),
    }
}

#[test]
fn a_mirrored_partition_is_written_by_its_source_alone_until_it_is_promoted() {
    let mirrored = partition(&[("durable.acks", "false")]);
    let mut state = PartitionState::alone(ME, LeaderEpoch(0));
    changed(&mut state, Some(true), 5);
    mirrored.on_metadata(&state, ME, &Arc::default());
    let produce = || mirrored.append(&batch(0, 1, 1), AppendOrigin::Client, true, NOW);
    let refused = produce().unwrap_err();
    assert!(matches!(refused, ProduceError::Mirrored), "{refused}");
    assert!(refused.code() == ErrorCode::NotEnoughReplicas && refused.code().is_retriable());
    // Mirrored batches keep the source's epochs and offset gaps.
    let taken =
        |first, epoch| mirrored.append_from_source(sent(&of_source(first, epoch), 5, 0), NOW);
    let position = taken(0, 4).unwrap();
    assert_eq!(
        (position.offset, position.last_fetched_epoch.0),
        (Offset(3), 4)
    );
    assert_eq!(taken(10, 5).unwrap().offset, Offset(13));
    assert_eq!(mirrored.offsets().high_watermark, Offset(13));
    // A batch from a later epoch has to wait until the partition reaches that epoch.
    let refused = taken(13, 7);
    assert!(matches!(
        refused,
        Err(MirrorError::NewEpoch(LeaderEpoch(7)))
    ));
    changed(&mut state, None, 7);
    mirrored.on_metadata(&state, ME, &Arc::default());
    assert_eq!(taken(13, 7).unwrap().offset, Offset(16));
    assert!(matches!(taken(13, 7), Err(MirrorError::Append(_))), "twice");
    // After promotion, the partition accepts local writes.
    changed(&mut state, Some(false), 0);
    mirrored.on_metadata(&state, ME, &Arc::default());
    assert!(matches!(taken(16, 7), Err(MirrorError::Stale)));
    assert!(mirrored.mirrored_position().is_none());
    assert_eq!(produce().unwrap().info.first_offset, Offset(16));
    let epochs = |epoch| mirrored.with_log(|log| log.end_offset_for_epoch(LeaderEpoch(epoch)));
    assert_eq!(epochs(7), Some((LeaderEpoch(7), Offset(16))));
    assert_eq!(epochs(8), Some((LeaderEpoch(8), Offset(17))));
}

#[test]
fn a_mirror_begins_where_its_source_does() {
    let mirrored = partition(&[("durable.acks", "false")]);
    let mut state = PartitionState::alone(ME, LeaderEpoch(0));
    changed(&mut state, Some(true), 1);
    mirrored.on_metadata(&state, ME, &Arc::default());
    let epoch = LeaderEpoch(1);
    mirrored.start_again_at(epoch, Offset(101)).unwrap();
    let taken = || mirrored.append_from_source(sent(&of_source(100, 1), 1, 101), NOW);
    assert!(matches!(
        taken(),
        Err(MirrorError::BeginsWithin(Offset(100)))
    ));
    mirrored.start_again_at(epoch, Offset(100)).unwrap();
    mirrored.take_truncation();
    mirrored.cut_settled();
    let position = taken().unwrap();
    assert_eq!(
        (position.log_start, position.offset),
        (Offset(101), Offset(103))
    );
}

/// A follower whose epoch is later than its leader's must be told where to truncate. After an out-of-range error, it would discard its whole log while it
/// counts as in sync.
#[test]
fn a_follower_with_a_later_copied_epoch_gets_a_truncation_offset() {
    let mirrored = partition(&[("durable.acks", "false")]);
    let mut state = PartitionState::alone(ME, LeaderEpoch(0));
    changed(&mut state, Some(true), 7);
    mirrored.on_metadata(&state, ME, &Arc::default());
    let divergence = |offset, last_epoch| {
        let read = mirrored.read(ReadRequest {
            current_leader_epoch: LeaderEpoch(7),
            last_fetched_epoch: LeaderEpoch(last_epoch),
            ..ReadRequest::new(Offset(offset), 1000, Isolation::LogEnd)
        });
        read.map(|outcome| outcome.diverging.map(|(epoch, end)| (epoch.0, end.0)))
    };
    assert!(
        matches!(divergence(3, 4), Ok(Some((_, 0)))),
        "nothing is here"
    );
    let copied = of_source(0, 4);
    mirrored
        .append_from_source(sent(&copied, 7, 0), NOW)
        .unwrap();
    assert_eq!(divergence(3, 4), Ok(None));
    assert_eq!(divergence(6, 6), Ok(Some((4, 3))));
    assert_eq!(divergence(6, 7), Ok(Some((4, 3))));
    assert_eq!(divergence(6, 8), Err(ErrorCode::OffsetOutOfRange));
}

#[test]
fn a_response_to_a_fetch_beyond_the_log_end_is_ignored() {
    let mirrored = partition(&[("durable.acks", "false")]);
    let mut state = PartitionState::alone(ME, LeaderEpoch(0));
    changed(&mut state, Some(true), 1);
    mirrored.on_metadata(&state, ME, &Arc::default());
    let records = of_source(9, 1);
    let late = FromSource {
        offset: Offset(9),
        ..sent(&records, 1, 0)
    };
    let taken = mirrored.append_from_source(late, NOW);
    assert!(matches!(taken, Err(MirrorError::Stale)));
}

#[test]
fn a_transaction_left_open_by_the_source_does_not_block_consumers() {
    let mirrored = partition(&[("durable.acks", "false")]);
    let mut state = PartitionState::alone(ME, LeaderEpoch(0));
    changed(&mut state, Some(true), 3);
    mirrored.on_metadata(&state, ME, &Arc::default());
    let mut open = BatchBuilder::new(Offset::ZERO, Compression::None)
        .leader_epoch(LeaderEpoch(3))
        .producer(ProducerId(7), ProducerEpoch(2), 0)
        .transactional(true);
    open.append(NOW, None, Some(b"v"), &[]);
    let open = open.build();
    mirrored.append_from_source(sent(&open, 3, 0), NOW).unwrap();
    assert_eq!(mirrored.seal(LeaderEpoch(3), NOW), None, "not promoted");
    changed(&mut state, Some(false), 0);
    mirrored.on_metadata(&state, ME, &Arc::default());
    let undecided = || mirrored.with_log(|log| log.producers().first_undecided_offset());
    assert_eq!(undecided(), Some(Offset::ZERO));
    for _ in 0..2 {
        assert_eq!(mirrored.seal(LeaderEpoch(3), NOW), Some(Offset(1)));
        assert_eq!((undecided(), mirrored.offsets().log_end), (None, Offset(2)));
    }
}

#[test]
fn an_open_transaction_is_aborted_after_its_first_record_was_deleted() {
    let mirrored = partition(&[("durable.acks", "false")]);
    let mut state = PartitionState::alone(ME, LeaderEpoch(0));
    changed(&mut state, Some(true), 3);
    mirrored.on_metadata(&state, ME, &Arc::default());
    let mut open = BatchBuilder::new(Offset::ZERO, Compression::None)
        .leader_epoch(LeaderEpoch(3))
        .producer(ProducerId(7), ProducerEpoch(2), 0)
        .transactional(true);
    open.append(NOW, None, Some(b"v"), &[]);
    let records = [open.build(), of_source(1, 3)].concat();
    let copied = mirrored.append_from_source(sent(&records, 3, 1), NOW);
    assert_eq!(copied.unwrap().log_start, Offset(1));
    changed(&mut state, Some(false), 0);
    mirrored.on_metadata(&state, ME, &Arc::default());
    assert_eq!(mirrored.seal(LeaderEpoch(3), NOW), Some(Offset(4)));
    let undecided = mirrored.with_log(|log| log.producers().first_undecided_offset());
    assert_eq!(undecided, None);
}

#[test]
fn local_retention_starts_with_the_promotion() {
    let later = TimestampMs(1_000_000);
    for limits in [["1000", "-1"], ["-1", "0"]] {
        let mirrored = partition(&[
            ("durable.acks", "false"),
            ("retention.ms", limits[0]),
            ("retention.bytes", limits[1]),
        ]);
        let mut state = PartitionState::alone(ME, LeaderEpoch(0));
        changed(&mut state, Some(true), 1);
        mirrored.on_metadata(&state, ME, &Arc::default());
        let records = of_source(0, 1);
        let copied = mirrored.append_from_source(sent(&records, 1, 0), NOW);
        assert_eq!(copied.unwrap().offset, Offset(3));
        assert_eq!(mirrored.delete_old_segments(later).unwrap(), None);
        assert!(!mirrored.may_delete_records());
        changed(&mut state, Some(false), 0);
        mirrored.on_metadata(&state, ME, &Arc::default());
        assert!(mirrored.may_delete_records() && mirrored.may_compact());
        assert!(mirrored.delete_old_segments(later).unwrap().is_some());
        assert_eq!(mirrored.offsets().log_start, Offset(3));
    }
}
