//! Decides whether a broker may delete a stray log by itself.
//!
//! It may if the topic id still exists, the partition has all its replicas in sync, and the leader's intact log continues the stray. A position is an epoch and an
//! offset, so the last condition fails for records that an unclean election has lost. It also fails for records that were never committed: the stray
//! cannot tell these apart.

use std::ops::Range;

use crate::truncation_check::LogEnd;
use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId};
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

/// Whether the leader has the records of a stray that ends at `stray`, or has deleted their offsets. `epochs` has the start of each of its epochs.
///
/// A compacted copy can lack an epoch whose records were superseded. That looks the same as an epoch that an unclean election has lost.
pub fn is_continued(
    stray: LogEnd,
    epochs: &[(LeaderEpoch, Offset)],
    committed: Range<Offset>,
) -> bool {
    let (epoch, end) = stray;
    let (earlier, later) = epochs.split_at(epochs.partition_point(|(own, _)| *own <= epoch));
    let next_start = later.first().map(|(_, start)| *start);
    match earlier.last() {
        Some((own, _)) => *own == epoch && end <= next_start.unwrap_or(end).min(committed.end),
        None => epoch != LeaderEpoch::UNKNOWN && end <= committed.start,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        let at = |(epoch, offset): &(i32, i64)| (LeaderEpoch(*epoch), Offset(*offset));
        for (epochs, committed, expected) in [
            (&[(3, 0)][..], 0..10, true),
            (&[(3, 0), (4, 11)], 0..50, true),
            (&[(3, 0)], 0..9, false),
            (&[(3, 0), (4, 9)], 0..50, false),
            (&[(2, 0), (4, 20)], 0..50, false),
            (&[(4, 10)], 10..50, true),
            (&[(4, 10)], 0..50, false),
            (&[], 0..0, false),
        ] {
            let epochs = Vec::from_iter(epochs.iter().map(at));
            let committed = Offset(committed.start)..Offset(committed.end);
            assert_eq!(
                is_continued(at(&(3, 10)), &epochs, committed),
                expected,
                "{epochs:?}"
            );
        }
    }
}
