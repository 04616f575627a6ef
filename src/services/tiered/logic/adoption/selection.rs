//! Chooses the remote segments that hold a partition's history.
//!
//! Kafka's segments overlap if different leaders uploaded them, and may hold records that an unclean election discarded. A record is valid if its
//! leader epoch is the one that the replica's epoch history has for its offset.

use std::cmp::Reverse;
use std::ops::Range;

use super::remote_metadata::{KafkaSegment, SegmentState};
use dohle_base::cold::ColdSort;
use dohle_base::types::{LeaderEpoch, Offset};

/// The replica that is imported.
#[derive(Debug, Clone)]
pub struct Replica {
    /// The log start offset over both tiers.
    pub start: Offset,
    pub local: Range<Offset>,
    /// Each leader epoch with its first offset, in order.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

/// The part of a segment that is adopted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selected {
    pub segment: KafkaSegment,
    pub offsets: Range<Offset>,
    pub first_epoch: LeaderEpoch,
    pub last_epoch: LeaderEpoch,
}

fn epoch_at(epochs: &[(LeaderEpoch, Offset)], offset: Offset) -> Option<LeaderEpoch> {
    let started = epochs.partition_point(|(_, start)| *start <= offset);
    epochs.get(started.checked_sub(1)?).map(|(epoch, _)| *epoch)
}

impl Replica {
    /// The offset at which a segment ends, or diverges from this replica.
    fn valid_end(&self, segment: &KafkaSegment) -> Offset {
        let first = segment.offsets.start.max(self.start);
        let changes = segment.epochs.iter().chain(&self.epochs);
        let changes = changes.map(|(_, start)| *start).filter(|at| *at > first);
        let diverged = changes
            .chain([first])
            .filter(|at| epoch_at(&segment.epochs, *at) != epoch_at(&self.epochs, *at));
        diverged.fold(segment.offsets.end.min(self.local.end), Offset::min)
    }

    /// The valid offsets of the segments, ordered by their start.
    fn valid_parts<'a>(
        &self,
        segments: impl Iterator<Item = &'a KafkaSegment>,
    ) -> Vec<(Range<Offset>, &'a KafkaSegment)> {
        let parts = segments.map(|segment| {
            (
                segment.offsets.start.max(self.start)..self.valid_end(segment),
                segment,
            )
        });
        let mut parts: Vec<_> = parts.filter(|(valid, _)| !valid.is_empty()).collect();
        parts.cold_sort_by_key(|(valid, _)| (valid.start, Reverse(valid.end)));
        parts
    }

    /// Returns contiguous parts of segments that reach at least to the start of the local log. The first part starts at the log start offset. The
    /// result is empty if the local log is complete. The error is the first range of offsets that is in neither tier.
    pub fn select(&self, segments: &[KafkaSegment]) -> Result<Vec<Selected>, Range<Offset>> {
        let copied = || segments.iter().filter(|segment| segment.was_copied);
        let is_live =
            |kafka_segment: &&KafkaSegment| kafka_segment.state == SegmentState::CopyFinished;
        let live = self.valid_parts(copied().filter(is_live));
        let first_live = live.first().map_or(self.local.start, |first| first.0.start);
        // Skip the segments that were already deleted, because a follower's log start offset checkpoint can be older than the leader's last deletion.
        let mut next = self.start;
        for (valid, _) in self.valid_parts(copied().filter(|segment| !is_live(segment))) {
            if valid.start <= next {
                next = next.max(valid.end.min(first_live));
            }
        }
        let mut selected = Vec::new();
        if next >= self.local.start {
            return Ok(selected);
        }
        let mut gap_end = self.local.start;
        for (valid, segment) in live {
            if valid.start > next {
                gap_end = gap_end.min(valid.start);
                break;
            }
            if valid.end > next {
                let epoch = |at| epoch_at(&self.epochs, at).unwrap_or(LeaderEpoch::UNKNOWN);
                selected.push(Selected {
                    segment: segment.clone(),
                    offsets: next..valid.end,
                    first_epoch: epoch(next),
                    last_epoch: epoch(valid.end.plus(-1)),
                });
                next = valid.end;
            }
        }
        match next < self.local.start {
            true => Err(next..gap_end),
            false => Ok(selected),
        }
    }
}
