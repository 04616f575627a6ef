//! Calculates the lag and the rates of a group in one topic from its offsets.

use std::sync::Arc;

use dohle_explain::lag::{Lag, partition_lag, skipped_records};
use dohle_explain::traffic::GroupTopic;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Committed(i64),
    /// A share group's start offset, and the lag that its coordinator calculated.
    Shared(i64, Option<u64>),
    /// The share group reads the partition, but its start offset is not available.
    Missing,
}

#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    pub(super) position: Position,
}

/// The start and end offsets of a topic's partitions.
#[derive(Debug, Default)]
pub(super) struct TopicEnds {
    partitions: Vec<(Option<i64>, Option<i64>)>,
    empty_count: u32,
}

impl TopicEnds {
    /// Adds the next partition, given its start and end offset.
    pub(super) fn push(&mut self, start: Option<i64>, end: Option<i64>) {
        let is_empty = partition_lag(None, start, end).is_some();
        self.empty_count += u32::from(is_empty);
        self.partitions.push((start, end));
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Progress {
    pub(super) lag: Lag,
    skipped: u64,
    offset_sum: i64,
    offset_count: u32,
    records_in: Option<f64>,
    records_out: Option<f64>,
}

impl Progress {
    /// `rows` are the offsets of one group in the topic.
    pub(super) fn of(rows: &[Row], ends: &TopicEnds) -> Self {
        let mut progress = Self::default();
        let mut empty_without_offset = ends.empty_count;
        for row in rows {
            let index = usize::try_from(row.partition).ok();
            let Some(&(start, end)) = index.and_then(|index| ends.partitions.get(index)) else {
                continue;
            };
            let (offset, lag) = match row.position {
                Position::Committed(offset) if offset >= 0 => {
                    progress.skipped = progress
                        .skipped
                        .saturating_add(skipped_records(Some(offset), start));
                    (offset, partition_lag(Some(offset), start, end))
                }
                Position::Shared(start, lag) => (start, lag),
                Position::Committed(_) | Position::Missing => continue,
            };
            progress.lag.add_partition(lag);
            progress.offset_sum = progress.offset_sum.saturating_add(offset);
            progress.offset_count += 1;
            let is_empty = partition_lag(None, start, end).is_some();
            empty_without_offset = empty_without_offset.saturating_sub(u32::from(is_empty));
        }
        let count = u32::try_from(ends.partitions.len()).unwrap_or(u32::MAX);
        let accounted = progress.offset_count + empty_without_offset;
        progress.lag.known_partitions += empty_without_offset;
        progress.lag.unknown_partitions += count.saturating_sub(accounted);
        progress
    }

    pub(super) fn with_rates(mut self, before: &Self, seconds: f64) -> Self {
        let advance = self.offset_sum.saturating_sub(before.offset_sum);
        if self.offset_count == 0 || self.offset_count != before.offset_count || advance < 0 {
            return self;
        }
        self.records_out = Some(advance as f64 / seconds);
        if let (Some(now), Some(earlier)) = (self.lag.exact(), before.lag.exact()) {
            let deleted = self.skipped as f64 - before.skipped as f64;
            let arrived = advance as f64 + deleted + now as f64 - earlier as f64;
            self.records_in = Some(arrived.max(0.0) / seconds);
        }
        self
    }

    pub(super) fn report(&self, topic: &str) -> GroupTopic {
        GroupTopic {
            topic: topic.to_owned(),
            lag: self.lag,
            records_in: self.records_in,
            records_out: self.records_out,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each partition is given as (committed offset, start offset, end offset).
    fn progress(partitions: &[(Option<i64>, i64, Option<i64>)]) -> Progress {
        let (mut rows, mut ends) = (Vec::new(), TopicEnds::default());
        for (partition, (committed, start, end)) in (0..).zip(partitions) {
            ends.push(Some(*start), *end);
            rows.extend(committed.map(|offset| Row {
                group: "g".into(),
                topic: "t".into(),
                partition,
                position: Position::Committed(offset),
            }));
        }
        Progress::of(&rows, &ends)
    }

    #[test]
    fn partitions_without_a_leader_or_a_commit_are_unknown() {
        let behind = (Some(3), 0, Some(10));
        for (other, expected) in [
            ((Some(5), 5, Some(5)), "7"),
            ((None, 5, Some(5)), "7"),
            ((None, 0, Some(5)), "7 or more"),
            ((Some(5), 0, None), "7 or more"),
        ] {
            assert_eq!(progress(&[behind, other]).lag.to_string(), expected);
        }
    }

    #[test]
    fn rates_need_two_comparable_samples() {
        let before = progress(&[(Some(100), 0, Some(200))]);
        let rates = |partition: (Option<i64>, i64, Option<i64>)| {
            let now = progress(&[partition]).with_rates(&before, 10.0);
            (now.records_in, now.records_out)
        };
        assert_eq!(rates((Some(150), 0, Some(400))), (Some(20.0), Some(5.0)));
        assert_eq!(rates((Some(150), 300, Some(400))), (Some(20.0), Some(5.0)));
        assert_eq!(rates((Some(150), 0, None)), (None, Some(5.0)));
        assert_eq!(rates((Some(0), 0, Some(400))), (None, None));
    }
}
