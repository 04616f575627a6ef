//! A run-length encoded map from offsets to values: adjacent offsets with equal values share one entry.

use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Run<T> {
    /// Inclusive.
    last: i64,
    value: T,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Runs<T>(BTreeMap<i64, Run<T>>);

impl<T> Default for Runs<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Clone + PartialEq> Runs<T> {
    /// The first offset, last offset and value of each run.
    pub fn iter(&self) -> impl Iterator<Item = (i64, i64, &T)> {
        let runs = self.0.iter();
        runs.map(|(first, run)| (*first, run.last, &run.value))
    }

    pub fn first(&self) -> Option<(i64, i64, &T)> {
        self.iter().next()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        crate::heap_size::tree_bytes(self.0.len(), size_of::<(i64, Run<T>)>())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn pop_first(&mut self) {
        self.0.pop_first();
    }

    /// Appends a run.
    pub fn push(&mut self, first: i64, last: i64, value: T) {
        match self.0.last_entry() {
            Some(mut before)
                if before.get().last.saturating_add(1) == first && before.get().value == value =>
            {
                before.get_mut().last = last;
            }
            _ => {
                self.0.insert(first, Run { last, value });
            }
        }
    }

    /// The runs, clipped to an inclusive range of offsets.
    pub fn within(&self, first: i64, last: i64) -> impl Iterator<Item = (i64, i64, &T)> {
        let around = self.0.range(..=first).next_back();
        let from = around.map_or(first, |(first, _)| *first);
        let runs = (first <= last).then(|| self.0.range(from..=last));
        runs.into_iter()
            .flatten()
            .filter(move |(_, run)| run.last >= first)
            .map(move |(start, run)| ((*start).max(first), run.last.min(last), &run.value))
    }

    /// The first and last offset of the run that contains `offset`.
    pub fn around(&self, offset: i64) -> Option<(i64, i64)> {
        let (first, run) = self.0.range(..=offset).next_back()?;
        (run.last >= offset).then_some((*first, run.last))
    }

    /// Splits the run that contains `at`, if any, so that a run starts there.
    fn split_run_at(&mut self, at: i64) {
        let Some((_, run)) = self.0.range_mut(..at).next_back() else {
            return;
        };
        if run.last >= at {
            let rest = run.clone();
            run.last = at - 1;
            self.0.insert(at, rest);
        }
    }

    /// Changes the values in an inclusive range of offsets.
    pub fn change(&mut self, first: i64, last: i64, mut change: impl FnMut(i64, i64, &mut T)) {
        if first > last {
            return;
        }
        self.split_run_at(first);
        self.split_run_at(last.saturating_add(1));
        for (start, run) in self.0.range_mut(first..=last) {
            change(*start, run.last, &mut run.value);
        }
        self.join(first, last);
    }

    /// Fills the gaps in a range of offsets with `value`.
    pub fn fill(&mut self, first: i64, last: i64, value: &T) {
        let mut next = first;
        let mut gaps = Vec::new();
        for (start, end, _) in self.within(first, last) {
            if start > next {
                gaps.push((next, start - 1));
            }
            next = end.saturating_add(1);
        }
        if next <= last {
            gaps.push((next, last));
        }
        for (first, last) in gaps {
            let value = value.clone();
            self.0.insert(first, Run { last, value });
        }
        self.join(first, last);
    }

    /// Merges adjacent runs with equal values, in and next to a range.
    fn join(&mut self, first: i64, last: i64) {
        let before = self.0.range(..first).next_back();
        let begin = before.or_else(|| self.0.range(first..).next());
        let mut at = begin.map(|(start, _)| *start);
        while let Some(start) = at.filter(|start| *start <= last) {
            let mut from = self.0.range(start..);
            let (Some((_, run)), Some((next, behind))) = (from.next(), from.next()) else {
                return;
            };
            let (next, end) = (*next, behind.last);
            if run.last.saturating_add(1) == next && run.value == behind.value {
                self.0.remove(&next);
                if let Some(run) = self.0.get_mut(&start) {
                    run.last = end;
                }
            } else {
                at = Some(next);
            }
        }
    }

    /// Removes everything below `offset`.
    pub fn forget_below(&mut self, offset: i64) {
        self.split_run_at(offset);
        self.0 = self.0.split_off(&offset);
        if self.is_empty() {
            // An emptied map keeps its last node.
            *self = Self::default();
        }
    }

    /// Removes everything from `offset` on.
    pub fn forget_from(&mut self, offset: i64) {
        self.split_run_at(offset);
        self.0.split_off(&offset);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OFFSETS: i64 = 24;

    fn offsets(runs: &Runs<u8>) -> BTreeMap<i64, u8> {
        let all = runs.iter();
        all.flat_map(|(first, last, value)| (first..=last).map(move |at| (at, *value)))
            .collect()
    }

    proptest! {
        /// Runs behave like a map of single offsets, and adjacent runs with equal values are always merged.
        #[test]
        fn runs_are_as_good_as_single_offsets(
            steps in prop::collection::vec((0..3u8, 0..OFFSETS, 0..OFFSETS, 0..3u8), 1..40)
        ) {
            let (mut runs, mut single) = (Runs::default(), BTreeMap::new());
            for (kind, first, last, value) in steps {
                match kind {
                    0 => {
                        runs.fill(first, last, &value);
                        for at in first..=last {
                            single.entry(at).or_insert(value);
                        }
                    }
                    1 => {
                        runs.change(first, last, |_, _, is| *is = (*is + value) % 3);
                        for (_, is) in single.range_mut(first..=last.max(first)) {
                            if first <= last {
                                *is = (*is + value) % 3;
                            }
                        }
                    }
                    _ => {
                        let below = first / 8;
                        runs.forget_below(below);
                        single = single.split_off(&below);
                    }
                }
                prop_assert_eq!(&offsets(&runs), &single);
                let all: Vec<_> = runs.iter().collect();
                for pair in all.windows(2) {
                    prop_assert!(pair[0].1 + 1 < pair[1].0 || pair[0].2 != pair[1].2);
                }
                let part: BTreeMap<i64, u8> = runs.within(first, last)
                    .flat_map(|(first, last, value)| (first..=last).map(move |at| (at, *value)))
                    .collect();
                let expected: BTreeMap<i64, u8> = single.iter()
                    .filter(|(at, _)| (first..=last).contains(at))
                    .map(|(at, value)| (*at, *value))
                    .collect();
                prop_assert_eq!(part, expected);
            }
        }
    }
}
