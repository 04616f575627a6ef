//! When to fetch the keys that verify tokens: periodically, with increasing backoff after a failure, and early when a token refers
//! to an unknown key.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};

use dohle_base::backoff::Backoff;
use dohle_base::state_machine::Tick;

/// The minimum interval between refreshes triggered by tokens with unknown keys.
const MIN_REFRESH_INTERVAL_MS: u64 = 10_000;
/// Anyone can send tokens with invented key ids.
const MAX_UNKNOWN_KEYS: usize = 1000;

#[derive(Debug, Clone)]
pub struct KeySchedule {
    pub every_ms: u64,
    /// The initial backoff after a failure. It doubles with each further failure.
    pub backoff_ms: u64,
    pub max_backoff_ms: u64,
    requested_at: Option<Tick>,
    failures: u32,
    /// No token triggered the last fetch, so that fetch does not count against the rate limit.
    was_periodic: bool,
}

impl KeySchedule {
    pub fn new(every_ms: u64, backoff_ms: u64, max_backoff_ms: u64) -> Self {
        Self {
            every_ms,
            backoff_ms,
            max_backoff_ms,
            requested_at: None,
            failures: 0,
            was_periodic: false,
        }
    }

    /// The time until the keys should be fetched. 0 means now.
    pub fn wait_ms(&self, now: Tick, lacks_key: bool) -> u64 {
        let Some(requested_at) = self.requested_at else {
            return 0;
        };
        let pause_ms = match self.failures {
            0 if lacks_key && self.was_periodic => 0,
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

    /// Records whether a token has triggered the fetch that starts now.
    pub fn on_request(&mut self, lacks_key: bool) {
        self.was_periodic = !lacks_key;
    }

    pub fn on_answer(&mut self, now: Tick, is_good: bool) {
        self.requested_at = Some(now);
        self.failures = match is_good {
            true => 0,
            false => self.failures.saturating_add(1),
        };
    }
}

/// Distinguishes a key that the provider does not publish from one that has not been fetched yet.
#[derive(Debug, Default)]
pub struct UnknownKeys {
    /// When a token first referred to each key, by the hash of the key id.
    first_seen: BTreeMap<Vec<u8>, Tick>,
    /// When the last successful fetch started.
    fetched_at: Option<Tick>,
}

impl UnknownKeys {
    pub fn on_fetched(&mut self, started_at: Tick) {
        // A provider may reuse a key id, so only the fetch that follows a token decides about it.
        let previous = self.fetched_at;
        self.first_seen.retain(|_, seen| Some(*seen) > previous);
        self.fetched_at = self.fetched_at.max(Some(started_at));
    }

    /// Notes the key of a token that the key set does not verify. Returns whether the set has been fetched since a token first referred to that key,
    /// and too recently to fetch it again.
    pub fn is_unpublished(&mut self, key_id: Option<&str>, now: Tick) -> bool {
        let hash = Sha256::digest(key_id.unwrap_or_default().as_bytes()).to_vec();
        if self.first_seen.len() >= MAX_UNKNOWN_KEYS && !self.first_seen.contains_key(&hash) {
            // A forgotten key only waits for one more fetch.
            self.first_seen.pop_first();
        }
        let first_seen = self.first_seen.entry(hash).or_insert(now);
        let Some(fetched_at) = self.fetched_at.filter(|at| *first_seen <= *at) else {
            return false;
        };
        let is_recent = now.0.saturating_sub(fetched_at.0) < MIN_REFRESH_INTERVAL_MS;
        if !is_recent {
            *first_seen = now;
        }
        is_recent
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

    #[test]
    fn only_triggered_fetches_count_against_the_rate_limit() {
        let mut schedule = KeySchedule::new(60_000, 100, 1000);
        for (lacks_key, expected) in [(false, 0), (true, MIN_REFRESH_INTERVAL_MS)] {
            schedule.on_request(lacks_key);
            schedule.on_answer(Tick(5), true);
            assert_eq!(schedule.wait_ms(Tick(5), true), expected);
            assert_eq!(schedule.wait_ms(Tick(5), false), 60_000);
        }
    }

    #[test]
    fn only_a_later_fetch_shows_that_a_key_is_unpublished() {
        let mut unknown = UnknownKeys::default();
        assert!(!unknown.is_unpublished(Some("a"), Tick(10)));
        unknown.on_fetched(Tick(9));
        assert!(!unknown.is_unpublished(Some("a"), Tick(20)));
        unknown.on_fetched(Tick(21));
        assert!(unknown.is_unpublished(Some("a"), Tick(30)));
        assert!(!unknown.is_unpublished(Some("a"), Tick(21 + MIN_REFRESH_INTERVAL_MS)));
        unknown.on_fetched(Tick(20_000));
        assert!(unknown.is_unpublished(Some("a"), Tick(20_001)));
        unknown.on_fetched(Tick(20_002));
        assert!(!unknown.is_unpublished(Some("a"), Tick(20_003)));
        for id in 0..2 * MAX_UNKNOWN_KEYS {
            assert!(!unknown.is_unpublished(Some(&id.to_string()), Tick(20_003)));
        }
        assert_eq!(unknown.first_seen.len(), MAX_UNKNOWN_KEYS);
    }
}
