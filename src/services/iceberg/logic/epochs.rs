//! Finds a table's position in a log after unclean elections have switched between the logs of different replicas.
//!
//! A position's epoch is not enough if the log lacks that epoch, or has regained records that the table already has. The table therefore remembers
//! which offsets it has of each recent epoch. Two logs that share an offset and its epoch also share all earlier records.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::progress::Position;

/// The number of epochs that a table remembers for each partition.
const MAX_EPOCHS: usize = 8;

/// The leader epochs of a partition's local log.
#[derive(Debug, Clone, Default)]
pub struct LogEpochs {
    /// Includes the current epoch, even if it has no records.
    pub offsets: BTreeMap<i32, Range<i64>>,
    /// Another broker may lead the partition, or may still supply the end of the log.
    pub is_in_doubt: bool,
}

impl LogEpochs {
    pub(crate) fn start(&self) -> Option<i64> {
        self.offsets.values().next().map(|offsets| offsets.start)
    }

    pub(crate) fn epoch_before(&self, offset: i64) -> Option<i32> {
        let mut epochs = self.offsets.iter();
        epochs
            .rfind(|(_, offsets)| offsets.contains(&(offset - 1)))
            .map(|(epoch, _)| *epoch)
    }
}

/// The start and the end of the offsets that a table has of each recent epoch of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableEpochs(BTreeMap<i32, (i64, i64)>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Relocation {
    pub position: Position,
    /// The offsets at which the table has records that the log lacks. May be empty.
    pub lost: Range<i64>,
}

impl TableEpochs {
    /// Notes that the table has the records of `log` below `position`, unless the position is from another log.
    pub(crate) fn advance(&mut self, log: &LogEpochs, position: Position) {
        // The current epoch may have grown since `log` was taken.
        let current = log.offsets.iter().next_back();
        let grown = current
            .filter(|(_, offsets)| offsets.end < position.offset)
            .map(|(epoch, _)| *epoch);
        if position.epoch.is_none() || position.epoch != grown.or(log.epoch_before(position.offset))
        {
            return;
        }
        // The table may have read more of an epoch that has left the local log.
        self.0
            .retain(|epoch, (_, end)| log.offsets.contains_key(epoch) || Some(*end) >= log.start());
        for (&epoch, offsets) in &log.offsets {
            let end = if grown == Some(epoch) {
                position.offset
            } else {
                offsets.end.min(position.offset)
            };
            if offsets.start < end {
                let known = self.0.entry(epoch).or_insert((offsets.start, end));
                known.1 = known.1.max(end);
            }
        }
        while self.0.len() > MAX_EPOCHS {
            self.0.pop_first();
        }
    }

    /// The end of the last record of `log` that the table is known to have.
    fn shared_end(&self, log: &LogEpochs) -> Option<i64> {
        self.0.iter().rev().find_map(|(epoch, (_, end))| {
            let offsets = log.offsets.get(epoch)?;
            Some(offsets.end.min(*end)).filter(|end| *end > offsets.start)
        })
    }

    /// Where to continue in a log that shares no remembered epoch. The table is assumed to have the records of earlier epochs.
    fn forgotten_end(&self, log: &LogEpochs) -> Option<i64> {
        let (oldest, (start, _)) = self.0.first_key_value()?;
        let (_, later) = log.offsets.range(*oldest..).next()?;
        Some(later.start.min(*start).max(log.start()?))
    }

    /// `None` if the position is in `log`, or if its own epoch shows where the log was truncated.
    pub(crate) fn relocate(&self, log: &LogEpochs, from: Position) -> Option<Relocation> {
        let (epoch, shared) = (from.epoch?, self.shared_end(log));
        let own = self
            .0
            .get(&epoch)
            .filter(|(start, end)| (*start..*end).contains(&(from.offset - 1)));
        // A stale leader has no later epoch, and the local log has no epochs for tiered or deleted records.
        let is_comparable =
            log.offsets.keys().next_back() > Some(&epoch) && log.start()? < from.offset;
        let (offset, lost_from) = match (log.offsets.get(&epoch), own) {
            (None, Some((start, _))) if is_comparable => {
                let offset = shared.or(self.forgotten_end(log))?;
                let common = log.epoch_before(offset);
                let replaced = self
                    .0
                    .range(..epoch)
                    .filter(|(earlier, _)| Some(**earlier) > common);
                let starts = replaced.map(|(_, (start, _))| *start);
                (offset, starts.fold(offset.min(*start), i64::min))
            }
            (offsets, _) => {
                let kept = offsets.map_or(from.offset, |offsets| offsets.end.min(from.offset));
                (shared.filter(|shared| *shared > kept)?, kept)
            }
        };
        let epoch = log.epoch_before(offset).or(from.epoch);
        Some(Relocation {
            position: Position {
                offset,
                epoch,
                ..from
            },
            lost: lost_from..from.offset,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// `log` has the epoch of each record.
    fn epochs_of(log: &[i32], current: i32) -> LogEpochs {
        let end = |epoch: i32| log.partition_point(|other| *other <= epoch) as i64;
        let epochs = log.iter().copied().chain([current]);
        LogEpochs {
            offsets: epochs
                .map(|epoch| (epoch, end(epoch - 1)..end(epoch)))
                .collect(),
            is_in_doubt: false,
        }
    }

    #[test]
    fn random_unclean_elections_neither_skip_nor_repeat_records() {
        for seed in 0..3000_u64 {
            let mut state = seed;
            let mut below = |limit: usize| {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                (state >> 33) as usize % limit
            };
            let mut replicas: [Vec<i32>; 3] = Default::default();
            let (mut known, mut rows) = (TableEpochs::default(), BTreeSet::new());
            let mut position = Position {
                offset: 0,
                epoch: None,
                end: 0,
            };
            for epoch in 0..MAX_EPOCHS as i32 {
                let leader = below(3);
                replicas[leader].extend(vec![epoch; below(3)]);
                replicas[below(3)] = replicas[leader].clone();
                replicas[leader].extend(vec![epoch; below(3)]);
                if below(4) == 0 {
                    continue;
                }
                let (records, log) = (&replicas[leader], epochs_of(&replicas[leader], epoch));
                let has_lost =
                    position.offset > 0 && log.epoch_before(position.offset) != position.epoch;
                let relocation = known.relocate(&log, position);
                let has_gap = relocation
                    .as_ref()
                    .is_some_and(|found| !found.lost.is_empty());
                position = relocation.map_or(position, |found| found.position);
                // The leader's own check of the position.
                let start = records
                    .partition_point(|other| Some(*other) <= position.epoch)
                    .min(position.offset as usize);
                assert_eq!(
                    has_gap || (start as i64) < position.offset,
                    has_lost,
                    "seed {seed}"
                );
                let end = records.len().saturating_sub(below(2)).max(start);
                for (offset, epoch) in records.iter().enumerate().take(end) {
                    assert_eq!(
                        rows.insert((offset, *epoch)),
                        offset >= start,
                        "seed {seed}"
                    );
                }
                position.offset = end as i64;
                position.epoch = log.epoch_before(position.offset).or(position.epoch);
                known.advance(&log, position);
            }
        }
    }
}
