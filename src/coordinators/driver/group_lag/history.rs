//! One hour of lag samples for each group.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dohle_explain::lag::Lag;

/// An hour at the shortest sampling interval.
const MAX_SAMPLES: usize = 360;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) at_least: u64,
    pub(super) is_exact: bool,
}

/// The samples of one group, oldest first. The first value is stored with a repeat count, so a constant lag needs no allocation.
#[derive(Debug, Default)]
struct Series {
    first: Sample,
    first_count: usize,
    later: VecDeque<Sample>,
}

impl Series {
    fn push(&mut self, lag: Sample) {
        if self.later.is_empty() && (self.first_count == 0 || self.first == lag) {
            self.first = lag;
            self.first_count = MAX_SAMPLES.min(self.first_count + 1);
            return;
        }
        push_bounded(&mut self.later, lag);
        self.first_count = self.first_count.min(MAX_SAMPLES - self.later.len());
        if self.first_count == 0 && self.later.iter().all(|earlier| *earlier == lag) {
            (self.first, self.first_count) = (lag, std::mem::take(&mut self.later).len());
        }
    }

    fn newest_first(&self) -> impl Iterator<Item = Sample> {
        let first = std::iter::repeat_n(self.first, self.first_count);
        self.later.iter().rev().copied().chain(first)
    }
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// Milliseconds since 1970, oldest first.
    times: VecDeque<i64>,
    groups: BTreeMap<Arc<str>, Series>,
}

impl History {
    /// Discards the history of all groups that are not in `lags`.
    pub(super) fn add(&mut self, at_ms: i64, lags: BTreeMap<Arc<str>, Lag>) {
        self.groups.retain(|group, _| lags.contains_key(group));
        for (group, lag) in lags {
            self.groups.entry(group).or_default().push(Sample {
                at_least: lag.at_least,
                is_exact: lag.exact().is_some(),
            });
        }
        push_bounded(&mut self.times, at_ms);
    }

    pub(super) fn size_bytes(&self) -> usize {
        let samples: usize = self
            .groups
            .values()
            .map(|series| series.later.capacity())
            .sum();
        samples * size_of::<Sample>() + self.groups.len() * 2 * size_of::<(Arc<str>, Series)>()
    }

    /// Keeps only the latest lag of each group.
    pub(super) fn discard_older_samples(&mut self) {
        for series in self.groups.values_mut() {
            if let Some(latest) = std::mem::take(&mut series.later).pop_back() {
                (series.first, series.first_count) = (latest, 1);
            }
        }
    }

    pub(super) fn of(&self, group: &str) -> Vec<(i64, Sample)> {
        let samples = self.groups.get(group).into_iter();
        let times = self.times.iter().rev().copied();
        let mut samples: Vec<_> = times.zip(samples.flat_map(Series::newest_first)).collect();
        samples.reverse();
        samples
    }
}

pub(super) fn push_bounded<T>(samples: &mut VecDeque<T>, sample: T) {
    if samples.len() == MAX_SAMPLES {
        samples.pop_front();
    }
    samples.push_back(sample);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_least: u64, is_exact: bool) -> Sample {
        Sample { at_least, is_exact }
    }

    fn lags(groups: &[(&str, Option<u64>)]) -> BTreeMap<Arc<str>, Lag> {
        let groups = groups.iter();
        let groups = groups.map(|(group, lag)| (Arc::from(*group), Lag::from_iter([*lag])));
        groups.collect()
    }

    #[test]
    fn a_constant_lag_needs_no_allocation() {
        let (mut series, mut expected) = (Series::default(), VecDeque::new());
        for (lag, count, is_constant) in [(5, 400, true), (6, 3, false), (0, MAX_SAMPLES, true)] {
            for _ in 0..count {
                series.push(sample(lag, true));
                push_bounded(&mut expected, sample(lag, true));
                assert!(series.newest_first().eq(expected.iter().rev().copied()));
            }
            assert_eq!(series.later.capacity() == 0, is_constant);
        }
    }

    #[test]
    fn the_history_marks_unknown_lag_and_covers_one_hour() {
        let mut history = History::default();
        history.add(10, lags(&[("old", Some(5))]));
        history.add(20, lags(&[("old", None), ("new", Some(7))]));
        let expected = [(10, sample(5, true)), (20, sample(0, false))];
        assert_eq!(history.of("old"), expected);
        assert_eq!(history.of("new"), [(20, sample(7, true))]);
        for at in 0..400 {
            history.add(100 + at, lags(&[("new", Some(1))]));
        }
        assert!(history.of("old").is_empty());
        let samples = history.of("new");
        assert_eq!(
            (samples.len(), samples[0].0, samples[359].0),
            (360, 140, 499)
        );
    }
}
