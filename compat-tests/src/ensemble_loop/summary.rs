//! The result of a run: counts, timings and failed checks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::Serialize;

use super::faults::Kind;
use super::records::Records;
use crate::switch::Counts;

#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub nodes: u16,
    pub seed: u64,
    pub seconds: u64,
    pub faults: BTreeMap<Kind, u32>,
    /// The number of network faults that were combined with killing or pausing a process.
    pub combined: u32,
    /// The number of faults that changed the leader or its epoch.
    pub leaders_lost: u32,
    pub created: usize,
    pub deleted: usize,
    pub altered: usize,
    pub unknown: usize,
    /// The number of consistency checks.
    pub judged: u32,
    pub lost: Vec<String>,
    pub revived: Vec<String>,
    /// Configs that have a stale value, which a later change had overwritten.
    pub stale: Vec<String>,
    /// Responses that contradict a client's history.
    pub wrong: Vec<String>,
    /// The number of checks in which the nodes disagreed.
    pub differing: u32,
    /// The longest time without an acknowledged change, by type of fault. Counts only faults that affected the leader alone.
    pub gaps_ms: BTreeMap<String, Spread>,
    /// The time until all nodes had caught up after a fault.
    pub whole_again_ms: BTreeMap<Kind, Spread>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<Records>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub frames: Option<Counts>,
}

impl Summary {
    pub fn check(&self) -> Result<()> {
        ensure!(self.lost.is_empty(), "lost: {:?}", self.lost);
        ensure!(self.revived.is_empty(), "came back: {:?}", self.revived);
        ensure!(self.stale.is_empty(), "stale: {:?}", self.stale);
        ensure!(self.wrong.is_empty(), "wrong answers: {:?}", self.wrong);
        ensure!(self.differing == 0, "nodes have not the same");
        ensure!(self.judged > 0, "nothing was compared");
        ensure!(
            self.created > 0 && self.deleted > 0 && self.altered > 0,
            "nothing was changed"
        );
        self.records.as_ref().map_or(Ok(()), Records::check)
    }
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Spread {
    pub count: usize,
    pub median: u64,
    pub max: u64,
}

impl Spread {
    pub fn of(mut values: Vec<Duration>) -> Self {
        values.sort_unstable();
        let ms = |value: Option<&Duration>| value.map_or(0, |value| value.as_millis() as u64);
        Self {
            count: values.len(),
            median: ms(values.get(values.len() / 2)),
            max: ms(values.last()),
        }
    }
}

/// The longest gap in the sorted `times` that ends at or after `from`. Time after `until` is ignored.
pub fn longest_gap(times: &[Instant], from: Instant, until: Instant) -> Duration {
    let first = times.partition_point(|time| *time < from).saturating_sub(1);
    let near = times.iter().skip(first);
    let pairs = near.clone().zip(near.skip(1));
    pairs
        .take_while(|(earlier, _)| **earlier < until)
        .map(|(earlier, later)| until.min(*later) - *earlier)
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_counts_as_a_whole_but_for_what_comes_later() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let times: Vec<Instant> = [0, 900, 1000, 1010, 1300, 1310, 3000].map(at).into();
        let gap = |from, until| longest_gap(&times, at(from), at(until)).as_millis();
        assert_eq!(gap(1000, 1310), 290);
        assert_eq!(gap(1005, 1100), 90);
        assert_eq!(gap(950, 1005), 100);
        assert_eq!(gap(1000, 2000), 690);
        assert_eq!(gap(4000, 5000), 0);
    }

    #[test]
    fn a_spread_is_of_the_sorted() {
        let values = [30, 10, 20].map(Duration::from_millis);
        let (count, median, max) = (3, 20, 30);
        let spread = Spread { count, median, max };
        assert_eq!(Spread::of(values.into()), spread);
        assert_eq!(Spread::of(Vec::new()), Spread::default());
    }
}
