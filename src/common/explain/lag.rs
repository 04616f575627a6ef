//! The lag of a group as a sum over partitions, which records how many of its terms are unknown.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// The sum over the partitions whose lag is known, in records.
    pub at_least: u64,
    pub known_partitions: u32,
    pub unknown_partitions: u32,
}

impl Lag {
    /// Adds the lag of one partition.
    pub fn add_partition(&mut self, lag: Option<u64>) {
        self.at_least = self.at_least.saturating_add(lag.unwrap_or(0));
        self.known_partitions += u32::from(lag.is_some());
        self.unknown_partitions += u32::from(lag.is_none());
    }

    pub fn merge(&mut self, other: Self) {
        self.at_least = self.at_least.saturating_add(other.at_least);
        self.known_partitions += other.known_partitions;
        self.unknown_partitions += other.unknown_partitions;
    }

    /// `None` if the lag of any partition is unknown, or if the group has no partitions.
    pub fn exact(self) -> Option<u64> {
        (self.unknown_partitions == 0 && self.known_partitions > 0).then_some(self.at_least)
    }
}

impl FromIterator<Option<u64>> for Lag {
    fn from_iter<I: IntoIterator<Item = Option<u64>>>(partitions: I) -> Self {
        let mut sum = Self::default();
        for lag in partitions {
            sum.add_partition(lag);
        }
        sum
    }
}

/// `12`, `12 or more`, or `unknown`.
impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.exact(), self.at_least) {
            (Some(lag), _) => write!(f, "{lag}"),
            (None, 0) => f.write_str("unknown"),
            (None, lag) => write!(f, "{lag} or more"),
        }
    }
}

/// The records that a group can still read. Without a committed offset, the lag depends on the consumer's `auto.offset.reset`, so it is known only for an empty partition.
pub fn partition_lag(committed: Option<i64>, start: Option<i64>, end: Option<i64>) -> Option<u64> {
    let end = end?;
    match committed {
        Some(committed) => {
            let next = start.map_or(committed, |start| start.max(committed));
            Some(u64::try_from(end.saturating_sub(next)).unwrap_or(0))
        }
        None => (end == 0 || start == Some(end)).then_some(0),
    }
}

/// The records that were deleted before the group read them.
pub fn skipped_records(committed: Option<i64>, start: Option<i64>) -> u64 {
    let offsets = committed.filter(|committed| *committed >= 0).zip(start);
    offsets.map_or(0, |(committed, start)| {
        u64::try_from(start.saturating_sub(committed)).unwrap_or(0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_lag_needs_an_end_and_a_commit_unless_the_partition_is_empty() {
        for (committed, start, end, expected) in [
            (Some(3), None, Some(10), Some(7)),
            (Some(12), None, Some(10), Some(0)),
            (Some(3), Some(8), Some(10), Some(2)),
            (Some(3), Some(0), None, None),
            (None, Some(0), Some(10), None),
            (None, None, Some(10), None),
            (None, Some(10), Some(10), Some(0)),
            (None, None, Some(0), Some(0)),
            (None, None, None, None),
        ] {
            assert_eq!(partition_lag(committed, start, end), expected);
        }
    }

    #[test]
    fn a_sum_with_an_unknown_term_is_not_exact() {
        let table: [(&[Option<u64>], &str); 5] = [
            (&[Some(0), Some(0)], "0"),
            (&[Some(2), Some(3)], "5"),
            (&[Some(2), None], "2 or more"),
            (&[Some(0), None], "unknown"),
            (&[], "unknown"),
        ];
        for (partitions, expected) in table {
            let lag: Lag = partitions.iter().copied().collect();
            assert_eq!(lag.to_string(), expected);
            assert_eq!(lag.exact(), expected.parse::<u64>().ok());
        }
    }
}
