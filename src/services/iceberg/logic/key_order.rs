//! Orders the changes of one key: by offset within a Kafka partition, and by time between partitions.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::key_changes::KeyState;

/// Sequences start again with a new database, so only those of close records are compared.
const MAX_SEQUENCE_DISTANCE_MS: u64 = 60_000;

/// The place of a record in its topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    /// See `crate::rows::Event::sequence`. 0 if unknown, as for a row that was read back from the table.
    pub sequence: i64,
}

impl Stamp {
    /// `Equal` if the order is unknown. Not transitive, so it must not be used for sorting.
    pub(crate) fn compare_time(&self, other: &Self) -> Ordering {
        let by_timestamp = self.timestamp_ms.cmp(&other.timestamp_ms);
        let is_close = self.timestamp_ms.abs_diff(other.timestamp_ms) <= MAX_SEQUENCE_DISTANCE_MS;
        let has_sequences = self.sequence != 0 && other.sequence != 0;
        let by_sequence = self.sequence.cmp(&other.sequence);
        match has_sequences {
            true if is_close => by_sequence.then(by_timestamp),
            // Either a clock has jumped, or the database is new.
            true if by_sequence == by_timestamp.reverse() => Ordering::Equal,
            // Message format 0 has no timestamps.
            _ if self.timestamp_ms.min(other.timestamp_ms) < 0 => Ordering::Equal,
            _ => by_timestamp,
        }
    }

    pub(crate) fn compare(&self, other: &Self) -> Ordering {
        match self.partition == other.partition {
            true => self.offset.cmp(&other.offset),
            false => self.compare_time(other),
        }
    }
}

/// Sorts a key's states from the newest. They must be in order of arrival, which also decides a tie.
///
/// Arrival replaces the offset here, because offsets repeat after an unclean election.
pub(crate) fn newest_first(states: &mut Vec<KeyState>) {
    if states.is_sorted_by(|a, b| a.stamp.partition == b.stamp.partition) {
        return states.reverse();
    }
    let mut partitions = BTreeMap::<i32, Vec<(usize, KeyState)>>::new();
    for (arrival, state) in states.drain(..).enumerate() {
        partitions
            .entry(state.stamp.partition)
            .or_default()
            .push((arrival, state));
    }
    loop {
        let last = partitions
            .values()
            .filter_map(|changes| changes.last().copied());
        let Some((_, newest)) =
            last.max_by(|a, b| a.1.stamp.compare_time(&b.1.stamp).then(a.0.cmp(&b.0)))
        else {
            return;
        };
        partitions.entry(newest.stamp.partition).or_default().pop();
        states.push(newest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_decides_only_between_partitions() {
        for (arrived, expected) in [
            ([(0, 9, 0), (0, 1, 0), (0, 5, 0)], [2, 1, 0]),
            ([(0, 1, 0), (0, 9, 0), (1, 5, 0)], [1, 2, 0]),
            ([(0, 5, 3), (1, 5, 1), (2, 6, 2)], [0, 2, 1]),
            ([(0, 4, 0), (0, 5, 0), (1, -1, 0)], [2, 1, 0]),
            ([(0, 5, 1), (0, 99_000, 2), (1, 6, 3)], [2, 1, 0]),
            ([(2, 5, 0), (0, 5, 9), (1, 99_000, 1)], [2, 1, 0]),
        ] {
            let state = |(offset, (partition, timestamp_ms, sequence))| KeyState {
                stamp: Stamp {
                    partition,
                    offset,
                    timestamp_ms,
                    sequence,
                },
                ..KeyState::default()
            };
            let mut states: Vec<_> = (0..).zip(arrived).map(state).collect();
            newest_first(&mut states);
            assert_eq!(
                Vec::from_iter(states.iter().map(|state| state.stamp.offset)),
                expected
            );
        }
    }
}
