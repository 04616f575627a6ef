//! Detects that uploads are falling behind. A pending segment alone does not show that, because a busy partition always has one to upload.

use std::ops::Range;

use crate::policy::LeaderView;
use dohle_base::types::{Offset, TimestampMs};

/// Records that wait this long are reported to operators.
const OVERDUE_MS: i64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog {
    /// The end of the records that were waiting at `target_at`.
    target: Offset,
    target_at: TimestampMs,
    since: TimestampMs,
}

impl Backlog {
    /// Returns the state after an observation of the offsets that are `waiting`.
    pub fn observe(
        previous: Option<Self>,
        waiting: Option<Range<Offset>>,
        now: TimestampMs,
    ) -> Option<Self> {
        let waiting = waiting?;
        let since = match previous {
            Some(known) if waiting.start < known.target => return previous,
            Some(known) if now.0 - known.target_at.0 >= OVERDUE_MS => known.since,
            _ => now,
        };
        Some(Self {
            target: waiting.end,
            target_at: now,
            since,
        })
    }

    /// The duration of the backlog, if it is long enough to report.
    pub fn overdue_ms(self, now: TimestampMs) -> Option<i64> {
        Some(now.0 - self.since.0).filter(|ms| *ms >= OVERDUE_MS)
    }
}

/// The committed offsets in closed segments that cannot be uploaded because of an open transaction.
pub fn held_back(view: &LeaderView, high_watermark: Offset) -> Option<Range<Offset>> {
    let is_uploading = view.active_head().is_some() && !view.config.remote_log_copy_disable;
    let offsets = view.last_stable_offset..view.segments.last()?.start.min(high_watermark);
    (is_uploading && !offsets.is_empty()).then_some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes once a second for five minutes.
    fn overdue_after(waiting: impl Fn(i64) -> Range<i64>) -> Option<i64> {
        let mut backlog = None;
        for second in 0..=300 {
            let Range { start, end } = waiting(second);
            let offsets = Some(Offset(start)..Offset(end));
            backlog = Backlog::observe(backlog, offsets, TimestampMs(second * 1000));
        }
        backlog?.overdue_ms(TimestampMs(300_000))
    }

    #[test]
    fn only_records_that_wait_long_are_overdue() {
        assert_eq!(overdue_after(|second| second..second + 2), None);
        assert_eq!(overdue_after(|second| 0..second + 1), Some(300_000));
        assert_eq!(overdue_after(|second| second..second + 70), Some(300_000));
    }
}
