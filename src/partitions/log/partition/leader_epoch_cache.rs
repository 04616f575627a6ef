//! The leader epochs of a log and the start offset of each (KIP-101).
//!
//! Invariants: epochs and start offsets both increase; an epoch without records is dropped when the next one starts at the same offset.

use dohle_base::types::{LeaderEpoch, Offset};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaderEpochCache {
    /// Each epoch and its start offset.
    entries: Vec<(LeaderEpoch, Offset)>,
}

impl LeaderEpochCache {
    /// Drops entries that are out of order, which come from a corrupt file.
    pub fn new(entries: Vec<(LeaderEpoch, Offset)>) -> Self {
        let mut cache = Self::default();
        for (epoch, start) in entries {
            cache.assign(epoch, start);
        }
        cache
    }

    pub fn entries(&self) -> &[(LeaderEpoch, Offset)] {
        &self.entries
    }

    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|(epoch, _)| *epoch)
    }

    /// Records the start of an epoch. Returns true if the epoch is new.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        if epoch.0 < 0 || self.latest().is_some_and(|latest| latest >= epoch) {
            return false;
        }
        while self
            .entries
            .last()
            .is_some_and(|(_, earlier)| *earlier >= start)
        {
            self.entries.pop();
        }
        self.entries.push((epoch, start));
        true
    }

    /// Records an epoch that was missed because its first batches are damaged. Returns false unless it fits between the epochs of `start` and `end`.
    pub(crate) fn insert_within(&mut self, epoch: LeaderEpoch, start: Offset, end: Offset) -> bool {
        let fits = self.epoch_of(start) < Some(epoch) && Some(epoch) <= self.epoch_of(end);
        if fits {
            let later = self
                .entries
                .split_off(self.entries.partition_point(|(_, begin)| *begin <= start));
            for (epoch, start) in [(epoch, start)].into_iter().chain(later) {
                self.assign(epoch, start);
            }
        }
        fits
    }

    /// The epoch that contains an offset.
    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|(_, start)| *start <= offset);
        let at = after.checked_sub(1)?;
        self.entries.get(at).map(|(epoch, _)| *epoch)
    }

    /// For OffsetForLeaderEpoch: the largest epoch not above `requested`, and its end offset. Returns `None` if the cache has no information about
    /// `requested`.
    pub fn end_offset_for(
        &self,
        requested: LeaderEpoch,
        log_end: Offset,
    ) -> Option<(LeaderEpoch, Offset)> {
        if requested == LeaderEpoch::UNKNOWN || self.latest()? < requested {
            return None;
        }
        let after = self
            .entries
            .partition_point(|(epoch, _)| *epoch <= requested);
        let end = self
            .entries
            .get(after)
            .map_or(log_end, |(_, next_start)| *next_start);
        match after.checked_sub(1).and_then(|at| self.entries.get(at)) {
            Some((epoch, _)) => Some((*epoch, end)),
            // `requested` is older than every cached epoch, so it ended no later than the start of the first.
            None => Some((requested, end)),
        }
    }

    /// The end of the records that this log shares with `other`: the earlier end of the last epoch that both have (KIP-279). Records without an epoch
    /// count as shared.
    pub fn shared_end(&self, log_end: Offset, other: &Self, other_end: Offset) -> Offset {
        let mut end = other_end;
        for (epoch, start) in other.entries.iter().rev() {
            match self.end_offset_for(*epoch, log_end) {
                Some((found, own_end)) if found == *epoch => return end.min(own_end),
                None if self.entries.is_empty() => break,
                _ => end = end.min(*start),
            }
        }
        end.min(log_end)
    }

    /// Removes the epochs that start at or after `end`. Returns true if any was removed.
    pub fn truncate_from_end(&mut self, end: Offset) -> bool {
        let before = self.entries.len();
        self.entries.retain(|(_, start)| *start < end);
        before != self.entries.len()
    }

    /// Removes the epochs before `start`, and moves the start of the epoch that contains it to `start`. Returns true if anything changed.
    pub fn truncate_from_start(&mut self, start: Offset) -> bool {
        let after = self.entries.partition_point(|(_, begin)| *begin <= start);
        let Some(covering) = after.checked_sub(1) else {
            return false;
        };
        let mut changed = covering > 0;
        self.entries.drain(..covering);
        if let Some((_, begin)) = self.entries.first_mut()
            && *begin < start
        {
            *begin = start;
            changed = true;
        }
        debug_assert!(self.entries.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1));
        changed
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(entries: &[(i32, i64)]) -> LeaderEpochCache {
        LeaderEpochCache::new(
            entries
                .iter()
                .map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)))
                .collect(),
        )
    }

    fn end(cache: &LeaderEpochCache, epoch: i32) -> Option<(i32, i64)> {
        cache
            .end_offset_for(LeaderEpoch(epoch), Offset(100))
            .map(|(epoch, end)| (epoch.0, end.0))
    }

    #[test]
    fn an_epoch_ends_where_the_next_begins() {
        let epochs = cache(&[(2, 10), (4, 20), (7, 50)]);
        assert_eq!(end(&epochs, 2), Some((2, 20)));
        assert_eq!(end(&epochs, 3), Some((2, 20)));
        assert_eq!(end(&epochs, 4), Some((4, 50)));
        assert_eq!(end(&epochs, 7), Some((7, 100)));
        assert_eq!(end(&epochs, 8), None);
        assert_eq!(end(&epochs, 1), Some((1, 10)));
        assert_eq!(end(&epochs, -1), None);
        assert_eq!(end(&cache(&[]), 0), None);
    }

    #[test]
    fn epochs_ascend_and_empty_ones_give_way() {
        let mut epochs = cache(&[(1, 0), (2, 10)]);
        assert!(!epochs.assign(LeaderEpoch(2), Offset(30)));
        assert!(!epochs.assign(LeaderEpoch(1), Offset(30)));
        assert!(epochs.assign(LeaderEpoch(3), Offset(10)));
        assert_eq!(epochs, cache(&[(1, 0), (3, 10)]));
        assert_eq!(epochs.epoch_of(Offset(9)), Some(LeaderEpoch(1)));
        assert_eq!(epochs.epoch_of(Offset(10)), Some(LeaderEpoch(3)));
    }

    #[test]
    fn truncation_retains_the_epochs_of_the_remaining_records() {
        let mut epochs = cache(&[(1, 0), (3, 10), (4, 20)]);
        assert!(epochs.truncate_from_end(Offset(20)));
        assert_eq!(epochs, cache(&[(1, 0), (3, 10)]));
        assert!(!epochs.truncate_from_end(Offset(15)));
        assert!(epochs.truncate_from_start(Offset(12)));
        assert_eq!(epochs, cache(&[(3, 12)]));
        assert!(!epochs.truncate_from_start(Offset(12)));
        assert_eq!(epochs.epoch_of(Offset(11)), None);
    }
}
