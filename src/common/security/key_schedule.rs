//! When to fetch the keys that verify tokens: periodically, with increasing backoff after a failure, and early when a token refers
//! to an unknown key.

use dohle_base::backoff::Backoff;
use dohle_base::state_machine::Tick;

/// The minimum interval between refreshes triggered by tokens with unknown keys.
const MIN_REFRESH_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Clone)]
pub struct KeySchedule {
    pub every_ms: u64,
    /// The initial backoff after a failure. It doubles with each further failure.
    pub backoff_ms: u64,
    pub max_backoff_ms: u64,
    requested_at: Option<Tick>,
    failures: u32,
}

impl KeySchedule {
    pub fn new(every_ms: u64, backoff_ms: u64, max_backoff_ms: u64) -> Self {
        Self {
            every_ms,
            backoff_ms,
            max_backoff_ms,
            requested_at: None,
            failures: 0,
        }
    }

    /// The time until the keys should be fetched. 0 means now.
    pub fn wait_ms(&self, now: Tick, lacks_key: bool) -> u64 {
        let Some(requested_at) = self.requested_at else {
            return 0;
        };
        let pause_ms = match self.failures {
            0 if lacks_key => MIN_REFRESH_INTERVAL_MS.min(self.every_ms),
            0 => self.every_ms,
            failures => {
                let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
                let backoff = Backoff::new(signed(self.backoff_ms), signed(self.max_backoff_ms));
                backoff.delay_ms(failures - 1).unsigned_abs()
            }
        };
        requested_at
            .0
            .saturating_add(pause_ms)
            .saturating_sub(now.0)
    }

    pub fn on_answer(&mut self, now: Tick, is_good: bool) {
        self.requested_at = Some(now);
        self.failures = match is_good {
            true => 0,
            false => self.failures.saturating_add(1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_made_good_soon_and_then_ever_later() {
        let mut schedule = KeySchedule::new(60_000, 100, 1000);
        assert_eq!(schedule.wait_ms(Tick(5), false), 0);
        let mut now = 5;
        for expected in [100, 200, 400, 800, 1000, 1000] {
            schedule.on_answer(Tick(now), false);
            assert_eq!(schedule.wait_ms(Tick(now), true), expected);
            now += expected;
            assert_eq!(schedule.wait_ms(Tick(now), false), 0);
        }
        schedule.on_answer(Tick(now), true);
        assert_eq!(schedule.wait_ms(Tick(now), false), 60_000);
        assert_eq!(schedule.wait_ms(Tick(now), true), MIN_REFRESH_INTERVAL_MS);
        schedule.on_answer(Tick(now), false);
        assert_eq!(schedule.wait_ms(Tick(now), false), 100);
    }
}
