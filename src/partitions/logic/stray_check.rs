//! Decides whether a broker may delete a stray log by itself.
//!
//! It may if the topic id still exists, the partition has all its replicas in sync, and the leader's log continues the stray. A position is an epoch and an
//! offset, so the last condition fails for records that an unclean election has lost. It also fails for records that were never committed: the stray
//! cannot tell these apart.

use crate::truncation_check::LogEnd;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId};
use dohle_controller::MetadataImage;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Review {
    /// The metadata lacks the partition, or is older than the stray.
    UnknownPartition,
    /// The partition is not fully replicated, or deletions are suspended.
    Wait,
    /// The stray is redundant if `is_continued` holds for this leader.
    Compare(NodeId, LeaderEpoch),
}

pub fn review(image: &MetadataImage, topic: TopicId, index: PartitionId) -> Review {
    let Some(state) = image
        .topic_by_id(topic)
        .and_then(|topic| topic.partition(index))
    else {
        return Review::UnknownPartition;
    };
    let is_in_sync = |node: &NodeId| {
        state.isr.contains(node) && image.broker(*node).is_some_and(|broker| !broker.fenced)
    };
    let is_whole = state.replicas.iter().all(is_in_sync)
        && state.leader != NodeId::NONE
        && !state.recovering
        && !state.is_unconfirmed();
    match is_whole && !image.is_retention_held() {
        true => Review::Compare(state.leader, state.leader_epoch),
        false => Review::Wait,
    }
}

/// Whether the leader has the records of a stray that ends at `stray`, or has deleted them by its topic's rules. `leaders` is its response to
/// OffsetForLeaderEpoch for the stray's last epoch.
pub fn is_continued(stray: LogEnd, leaders: LogEnd) -> bool {
    stray.0 != LeaderEpoch::UNKNOWN && leaders.0 == stray.0 && leaders.1 >= stray.1
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::Offset;
    use dohle_controller::testing::{cluster_of, partition_of};

    #[test]
    fn only_a_fully_replicated_partition_is_compared() {
        let compare = Review::Compare(NodeId(1), LeaderEpoch(0));
        for (replicas, isr, leader, index, expected) in [
            (&[1, 2][..], &[1, 2][..], 1, 0, compare),
            (&[1, 2], &[1], 1, 0, Review::Wait),
            (&[1, 2], &[1, 2], -1, 0, Review::Wait),
            (&[1, 9], &[1, 9], 1, 0, Review::Wait),
            (&[1, 2], &[1, 2], 1, 1, Review::UnknownPartition),
        ] {
            let mut image = cluster_of(&[(1, None), (2, None)]);
            partition_of(&mut image, replicas, isr, leader);
            let (topic, index) = (image.topic_id("t").unwrap(), PartitionId(index));
            assert_eq!(review(&image, topic, index), expected, "{isr:?}");
            assert_eq!(
                review(&image, TopicId::ZERO, index),
                Review::UnknownPartition
            );
        }
    }

    #[test]
    fn leader_must_reach_the_strays_end_in_the_same_epoch() {
        let end = |(epoch, offset)| (LeaderEpoch(epoch), Offset(offset));
        for (leaders, expected) in [
            ((3, 10), true),
            ((3, 11), true),
            ((3, 9), false),
            ((2, 50), false),
            ((-1, -1), false),
        ] {
            assert_eq!(is_continued(end((3, 10)), end(leaders)), expected);
        }
    }
}
