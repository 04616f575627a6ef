use super::*;
use crate::tests::read_committed::partition;
use dohle_base::types::NodeId;
use dohle_controller::PartitionState;
use dohle_log::test_log::batch;

#[test]
fn a_log_begins_within_a_batch_where_its_leaders_does() {
    let follower = partition(&[("durable.acks", "false")]);
    let epoch = LeaderEpoch(1);
    let state = PartitionState::alone(NodeId(2), epoch);
    follower.on_metadata(&state, NodeId(1), &Arc::default());
    let start = Offset(2);
    follower.start_again_at(epoch, start).unwrap();
    let records = batch(0, 4, 1);
    let sent = FromLeader {
        leader_epoch: epoch,
        records: &records,
        high_watermark: Offset(4),
        log_start: start,
    };
    let now = TimestampMs(0);
    let refused = follower.append_from_leader(sent, now);
    assert!(matches!(refused, Err(FollowError::BeginsWithin(Offset(0)))));
    follower.start_again_at(epoch, Offset(0)).unwrap();
    let (position, _) = follower.append_from_leader(sent, now).unwrap();
    assert_eq!((position.log_start, position.offset), (start, Offset(4)));
    // It refuses what it has, as before.
    let again = follower.append_from_leader(sent, now);
    assert!(matches!(again, Err(FollowError::Append(_))));
    // Unless that is deleted where the leader's log begins, within a longer batch.
    let records = batch(0, 6, 1);
    let sent = FromLeader {
        records: &records,
        log_start: Offset(4),
        ..sent
    };
    let refused = follower.append_from_leader(sent, now);
    assert!(matches!(refused, Err(FollowError::BeginsWithin(Offset(0)))));
}
