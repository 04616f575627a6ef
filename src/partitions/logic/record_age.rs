//! Measures the age of a log's records on the monotonic clock. That age is a witness for retention while nothing else confirms the wall clock. Pure.

use std::collections::VecDeque;

use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset};

/// Bounds both the memory and the delay, which is at most the retention divided by this.
const MARKS_PER_RETENTION: i64 = 8;

#[derive(Debug, Default)]
pub struct RecordAges {
    /// Another leader may have replaced the records at the marked offsets.
    term: Option<LeaderEpoch>,
    /// All records below the offset existed at the tick.
    marks: VecDeque<(Tick, Offset)>,
}

impl RecordAges {
    /// Notes that the log has reached `end`. Returns the offset below which all records have been stored for at least `retention_ms`.
    pub fn observe(
        &mut self,
        term: LeaderEpoch,
        now: Tick,
        end: Offset,
        retention_ms: i64,
    ) -> Offset {
        if self.term.replace(term) != Some(term) {
            self.marks.clear();
        }
        let spacing_ms = retention_ms / MARKS_PER_RETENTION;
        if self
            .marks
            .back()
            .is_none_or(|(at, _)| at.plus_ms(spacing_ms) < now)
        {
            self.marks.push_back((now, end));
        }
        let is_old = |(at, _): &&(Tick, Offset)| at.plus_ms(retention_ms) <= now;
        let old = self.marks.iter().take_while(is_old).count();
        self.marks.drain(..old.saturating_sub(1));
        let oldest = self.marks.front().filter(is_old);
        oldest.map_or(Offset::ZERO, |(_, offset)| *offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_count_as_old_soon_after_the_retention_and_never_before() {
        for (retention_ms, interval_ms) in [(0, 7), (800, 1), (800, 300), (50, 700)] {
            let mut ages = RecordAges::default();
            // The log gets one record per millisecond.
            for now in (0..5_000).step_by(interval_ms as usize) {
                let old = ages.observe(LeaderEpoch(0), Tick(now as u64), Offset(now), retention_ms);
                let exact = (now - retention_ms).max(0);
                let delay = retention_ms / MARKS_PER_RETENTION + interval_ms;
                assert!((exact - delay..=exact).contains(&old.0), "{old:?} at {now}");
                assert!(ages.marks.len() <= 10);
            }
            let next = ages.observe(LeaderEpoch(1), Tick(9_000), Offset(9), retention_ms + 1);
            assert_eq!(next, Offset::ZERO);
        }
    }
}
