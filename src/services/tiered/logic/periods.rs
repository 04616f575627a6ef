//! Decides when a deletion's grace period ends.

use dohle_base::types::TimestampMs;
use dohle_controller::kept_topics::{KeptTopic, Trims};

/// The current state of one option.
#[derive(Debug, Clone, Copy)]
pub struct PeriodRule {
    /// The longest value of any broker.
    pub current_ms: i64,
    /// An operator has set the option for the whole cluster, or has turned it off. Otherwise, a broker may only have left with its longer value.
    pub is_chosen: bool,
    /// The deletion time.
    pub now: TimestampMs,
}

impl PeriodRule {
    /// The period of a deletion that was granted `granted_ms`.
    pub fn period_ms(self, granted_ms: i64) -> i64 {
        match self.is_chosen {
            true => self.current_ms,
            false => self.current_ms.max(granted_ms),
        }
    }

    /// `time` is `None` until a broker has dated the deletion.
    pub fn keeps(self, granted_ms: i64, time: Option<TimestampMs>) -> bool {
        let period_ms = self.period_ms(granted_ms);
        period_ms > 0 && time.is_none_or(|time| self.now.0.saturating_sub(time.0) < period_ms)
    }

    /// The next record of a deleted topic that no restore reads. `wall` dates it.
    pub fn next_topic(
        self,
        mut kept: KeptTopic,
        is_in_backup: bool,
        wall: TimestampMs,
    ) -> Option<KeptTopic> {
        kept.time = kept.time.or(Some(wall));
        if !self.keeps(kept.period_ms, kept.time) {
            kept.period_ms = 0;
        }
        if !is_in_backup {
            kept.unsaved.clear();
        }
        (kept.period_ms > 0 || is_in_backup).then_some(kept)
    }

    /// The next record of a partition's trims. Without `has_log`, no log is left that the trimmed records could extend. The bucket keeps the
    /// records that were deleted after `bucket_since`.
    pub fn next_trims(
        self,
        Trims(mut trims): Trims,
        has_log: bool,
        bucket_since: Option<TimestampMs>,
    ) -> Option<Trims> {
        trims.retain_mut(|trim| {
            if !has_log || !self.keeps(trim.period_ms, Some(trim.times.1)) {
                trim.period_ms = 0;
            }
            let is_in_backup = bucket_since.is_some_and(|since| trim.times.1 > since);
            trim.is_unsaved &= is_in_backup;
            trim.period_ms > 0 || is_in_backup
        });
        (!trims.is_empty()).then_some(Trims(trims))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::Offset;
    use dohle_controller::kept_topics::Trim;

    fn rule(current_ms: i64, is_chosen: bool) -> PeriodRule {
        PeriodRule {
            current_ms,
            is_chosen,
            now: TimestampMs(1000),
        }
    }

    #[test]
    fn only_an_operator_shortens_a_granted_period() {
        for (current_ms, is_chosen, granted_ms, expected) in [
            (0, false, 600, true),
            (100, false, 600, true),
            (100, true, 600, false),
            (0, true, 600, false),
            (600, false, 100, true),
            (500, false, 500, false),
        ] {
            let keeps = rule(current_ms, is_chosen).keeps(granted_ms, Some(TimestampMs(500)));
            assert_eq!(keeps, expected, "{current_ms} {is_chosen} {granted_ms}");
        }
    }

    #[test]
    fn a_trim_needs_files_until_its_period_has_ended_and_the_backup_has_it() {
        let trim = |time| Trim {
            times: (TimestampMs(time), TimestampMs(time)),
            offsets: Offset(time)..Offset(time + 1),
            period_ms: 200,
            is_unsaved: true,
            delete_retention_ms: 0,
        };
        let kept = |has_log, since: Option<i64>| {
            let next = rule(0, false).next_trims(
                Trims([100, 500, 900].map(trim).into()),
                has_log,
                since.map(TimestampMs),
            );
            next.map(|next| (next.kept_offsets().start.0, next.0.len()))
        };
        assert_eq!(kept(true, None), Some((900, 1)));
        assert_eq!(kept(true, Some(300)), Some((500, 2)));
        assert_eq!(kept(false, None), None);
    }
}
