//! Decides what a mirror partition may lack after the source has compacted records that were not copied yet.
//!
//! The source reports neither its cleaner's position nor the tombstones that it has removed. The high watermark bounds the former, and
//! `delete.retention.ms` the latter.

use dohle_base::types::{Offset, TimestampMs};
use dohle_controller::links::compaction::CompactedAhead;

/// A fetch response with missing offsets.
#[derive(Debug, Clone, Copy)]
pub struct Gap {
    /// The offset after the response's last batch.
    pub end: Offset,
    pub high_watermark: Offset,
    /// The largest timestamp in the mirror, or `None` if it is empty.
    pub newest_copied: Option<TimestampMs>,
    pub delete_retention_ms: i64,
}

/// Tracks how far a mirror is behind its source in time.
#[derive(Debug, Default)]
pub struct Freshness {
    safe_since: Option<TimestampMs>,
    /// A high watermark that the mirror has yet to reach, and when the source had it.
    target: Option<(Offset, TimestampMs)>,
}

impl Freshness {
    pub fn on_response(&mut self, log_end: Offset, high_watermark: Offset, now: TimestampMs) {
        if let Some((_, at)) = self.target.take_if(|(offset, _)| log_end >= *offset) {
            self.safe_since = self.safe_since.max(Some(at));
        }
        self.target.get_or_insert((high_watermark, now));
        if log_end == Offset::ZERO {
            self.safe_since = Some(now);
        }
    }

    /// The record to store before the response is appended, unless `stored` suffices.
    pub fn on_gap(
        &self,
        gap: Gap,
        stored: Option<CompactedAhead>,
        now: TimestampMs,
    ) -> Option<CompactedAhead> {
        let known = self.safe_since.max(stored.map(|stored| stored.safe_since));
        let newest = gap.newest_copied.unwrap_or(now);
        let safe_since = known.map_or(newest, |known| known.max(newest));
        let was_late = stored.is_some_and(|stored| stored.may_lack_tombstones);
        let is_late = now.0.saturating_sub(safe_since.0) > gap.delete_retention_ms;
        let is_covered = gap.end >= gap.high_watermark
            || stored.is_some_and(|stored| stored.complete_at >= gap.high_watermark);
        (!is_covered || is_late && !was_late).then_some(CompactedAhead {
            complete_at: gap.high_watermark,
            safe_since,
            may_lack_tombstones: was_late || is_late,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_are_at_risk_only_after_their_retention() {
        let gap = Gap {
            end: Offset(20),
            high_watermark: Offset(30),
            newest_copied: Some(TimestampMs(0)),
            delete_retention_ms: 100,
        };
        let mut freshness = Freshness::default();
        freshness.on_response(Offset(5), Offset(10), TimestampMs(1_000));
        freshness.on_response(Offset(10), Offset(30), TimestampMs(1_050));
        let stored = freshness.on_gap(gap, None, TimestampMs(1_050)).unwrap();
        assert_eq!(
            (stored.complete_at, stored.may_lack_tombstones),
            (Offset(30), false)
        );
        let restarted = |now| Freshness::default().on_gap(gap, Some(stored), TimestampMs(now));
        assert_eq!(restarted(1_100), None);
        assert!(restarted(1_101).unwrap().may_lack_tombstones);
    }
}
