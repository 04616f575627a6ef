//! The bytes that the consumers who share a `consumer_byte_rate` may still fetch. Pure.
//!
//! The allowance grows at the quota's rate, up to the complete windows of `quota.window.*`. A response may exceed it, because a batch cannot be
//! divided. The excess is a debt that is never forgotten, and while it lasts, fetches return no records. A connection that is refused twice in a row
//! is given a turn, at which it is served regardless of the debt, so that faster consumers cannot starve it. A short job has no
//! time to wait for a turn, so a connection's first records may add to a small debt.

use dohle_base::rate_windows::Windows;

/// A fetch may return this much of the quota even if less remains, so that responses do not become tiny.
const MIN_FETCH_MS: f64 = 100.0;
/// After a batch has exceeded its fetch's limit, all fetches may be as large for this long. Turns would otherwise favor the largest batches.
const EQUAL_TURNS_MS: u64 = 60_000;
/// The debt up to which a new connection is served.
const NEWCOMER_DEBT_MS: u64 = 1_000;
/// Limits the delay that abandoned turns cause.
const MAX_QUEUE_MS: f64 = 300_000.0;

/// A quota in bytes per second, and the windows over which it may be saved up.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    per_ms: f64,
    burst: f64,
}

impl Rate {
    pub fn new(bytes_per_second: f64, windows: Windows) -> Self {
        let per_ms = bytes_per_second.max(f64::MIN_POSITIVE) / 1000.0;
        let span_ms = (windows.count - 1).max(1) * windows.size_ms;
        Self {
            per_ms,
            burst: per_ms * span_ms as f64,
        }
    }
}

/// One connection's place among the consumers that wait for an allowance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Turn {
    /// The connection has not asked for records yet.
    #[default]
    New,
    None,
    /// The last fetch was refused. A job that reconnects for each fetch never gets further, so it does not lengthen the queue.
    Refused,
    /// In milliseconds of the monotonic clock.
    At(u64),
}

#[derive(Debug, Default)]
pub struct Allowance {
    /// The bytes that are missing from a full allowance, as of `updated_ms`.
    used: f64,
    /// The rate at that time.
    per_ms: f64,
    updated_ms: u64,
    /// When the allowance will be full again.
    full_ms: u64,
    /// When the last turn that was given out ends.
    queue_end_ms: u64,
    /// The size of that batch, and when it stops counting.
    large_turn: (f64, u64),
}

impl Allowance {
    /// Negative in debt.
    fn remaining(&self, rate: Rate, now_ms: u64) -> f64 {
        let earned = now_ms.saturating_sub(self.updated_ms) as f64 * rate.per_ms;
        // After a quota is lowered, what was allowed before must not become a debt of hours.
        let used = self.used * (rate.per_ms / self.per_ms).min(1.0);
        rate.burst - (used - earned).max(0.0)
    }

    fn debt_ms(&self, rate: Rate, now_ms: u64) -> u64 {
        (-self.remaining(rate, now_ms) / rate.per_ms).ceil() as u64
    }

    /// The size limit of the next fetch.
    pub fn max_bytes(&self, rate: Rate, now_ms: u64) -> f64 {
        self.remaining(rate, now_ms)
            .max(self.turn_bytes(rate, now_ms))
    }

    /// Like `max_bytes`, but at most one second of the quota or one turn. Acquired records cannot be withheld, so all waiting members of a share
    /// group may get this much.
    pub fn max_share_bytes(&self, rate: Rate, now_ms: u64) -> f64 {
        let remaining = self.remaining(rate, now_ms).min(1000.0 * rate.per_ms);
        remaining.max(self.turn_bytes(rate, now_ms))
    }

    fn turn_bytes(&self, rate: Rate, now_ms: u64) -> f64 {
        let (bytes, until_ms) = self.large_turn;
        let large = if now_ms < until_ms { bytes } else { 0.0 };
        (MIN_FETCH_MS * rate.per_ms)
            .max(large.min(rate.burst))
            .max(1.0)
    }

    /// Whether a response may carry `bytes` of records now.
    pub fn admits(&mut self, rate: Rate, now_ms: u64, bytes: f64, turn: &mut Turn) -> bool {
        let debt_ms = self.debt_ms(rate, now_ms);
        *turn = match *turn {
            _ if debt_ms == 0 => Turn::None,
            Turn::At(at_ms) if at_ms <= now_ms => Turn::None,
            Turn::At(at_ms) => Turn::At(at_ms),
            Turn::New if debt_ms <= NEWCOMER_DEBT_MS => Turn::None,
            Turn::New | Turn::None => Turn::Refused,
            Turn::Refused => {
                let queue_ms = self.queue_end_ms.saturating_sub(now_ms);
                let wait_ms = (queue_ms as f64).min(MAX_QUEUE_MS) as u64;
                let at_ms = now_ms.saturating_add(wait_ms.max(debt_ms));
                self.queue_end_ms = at_ms.saturating_add((bytes / rate.per_ms) as u64);
                Turn::At(at_ms)
            }
        };
        *turn == Turn::None
    }

    /// Records a response. Returns the throttle time in milliseconds, after which the debt is paid.
    pub fn spend(&mut self, rate: Rate, now_ms: u64, bytes: f64) -> u64 {
        if bytes > self.max_bytes(rate, now_ms) {
            self.large_turn = (bytes, now_ms + EQUAL_TURNS_MS);
        }
        self.used = rate.burst - self.remaining(rate, now_ms) + bytes;
        (self.per_ms, self.updated_ms) = (rate.per_ms, self.updated_ms.max(now_ms));
        self.full_ms = now_ms.saturating_add((self.used / rate.per_ms).ceil() as u64);
        self.debt_ms(rate, now_ms)
    }

    /// Whether a new allowance would be the same.
    pub fn is_full(&self, now_ms: u64) -> bool {
        self.full_ms <= now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: f64 = 100_000.0;
    const SECONDS: u64 = 600;

    struct Consumer {
        batch_bytes: f64,
        /// Between the end of a throttle time and the next fetch.
        pause_ms: u64,
        reconnects: bool,
    }

    /// The bytes that each consumer receives from an unlimited backlog.
    fn run(consumers: &[Consumer]) -> Vec<f64> {
        let (rate, mut allowance) = (Rate::new(QUOTA, Windows::default()), Allowance::default());
        let mut states = vec![(0, Turn::New, 0.0); consumers.len()];
        for now_ms in 0..SECONDS * 1000 {
            for (consumer, (next_ms, turn, received)) in consumers.iter().zip(&mut states) {
                if now_ms < *next_ms {
                    continue;
                }
                let batches = (allowance.max_bytes(rate, now_ms) / consumer.batch_bytes).floor();
                let bytes = batches.max(1.0) * consumer.batch_bytes;
                let mut throttle_ms = match allowance.admits(rate, now_ms, bytes, turn) {
                    true => {
                        *received += bytes;
                        allowance.spend(rate, now_ms, bytes).min(5000)
                    }
                    false => allowance.spend(rate, now_ms, 0.0).min(1000),
                };
                if consumer.reconnects {
                    (*turn, throttle_ms) = (Turn::New, 0);
                }
                *next_ms = now_ms + throttle_ms + consumer.pause_ms;
            }
        }
        states.iter().map(|(.., received)| *received).collect()
    }

    fn consumers(count: usize, batch_bytes: f64, pause_ms: u64) -> Vec<Consumer> {
        let consumer = |_| Consumer {
            batch_bytes,
            pause_ms,
            reconnects: false,
        };
        (0..count).map(consumer).collect()
    }

    #[test]
    fn any_mix_of_consumers_gets_the_quota_and_none_starves() {
        let job = |batch_bytes| Consumer {
            batch_bytes,
            pause_ms: 250,
            reconnects: true,
        };
        for (case, mut all, others) in [
            ("one", consumers(1, 1e4, 1), vec![]),
            ("many", consumers(24, 1e4, 1), vec![]),
            ("batches above the allowance", consumers(12, 2e6, 1), vec![]),
            ("a slow one", consumers(8, 1e6, 0), consumers(1, 1e3, 3000)),
            ("jobs", vec![], vec![job(1e6)]),
            ("small jobs", consumers(1, 1e4, 0), vec![job(100.0)]),
            ("beside jobs", consumers(3, 1e4, 700), vec![job(1e6)]),
        ] {
            all.extend(others);
            let received = run(&all);
            let share = received.iter().sum::<f64>() / (QUOTA * (SECONDS + 10) as f64);
            assert!((0.95..1.1).contains(&share), "{case}: {share}");
            for (consumer, bytes) in all.iter().zip(&received) {
                assert!(*bytes >= 2.0 * consumer.batch_bytes, "{case}: {received:?}");
            }
        }
    }

    #[test]
    fn the_size_of_the_batches_does_not_decide_the_shares() {
        let all = [3e5, 1.6e4, 1e3].map(|batch_bytes| consumers(1, batch_bytes, 1));
        let received = run(&Vec::from_iter(all.into_iter().flatten()));
        let fair = QUOTA * SECONDS as f64 / 3.0;
        assert!(
            received.iter().all(|bytes| *bytes > 0.6 * fair),
            "{received:?}"
        );
    }

    #[test]
    fn a_lower_quota_does_not_turn_earlier_use_into_debt() {
        let (rate, mut allowance) = (Rate::new(1e7, Windows::default()), Allowance::default());
        assert_eq!(allowance.spend(rate, 0, 6e7), 0);
        let lower = Rate::new(1e5, Windows::default());
        assert!(allowance.admits(lower, 0, 1.0, &mut Turn::None));
        assert_eq!(allowance.spend(lower, 0, 0.0), 0);
    }

    #[test]
    fn a_higher_quota_pays_the_debt_sooner() {
        let (rate, mut allowance) = (Rate::new(1000.0, Windows::default()), Allowance::default());
        assert_eq!(allowance.spend(rate, 0, 110_000.0), 100_000);
        assert!(!allowance.is_full(109_999) && allowance.is_full(110_000));
        let higher = Rate::new(1e6, Windows::default());
        assert!(allowance.admits(higher, 1, 1.0, &mut Turn::None));
    }
}
