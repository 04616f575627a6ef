//! Exponential backoff. The caller counts the retries, supplies the randomness, and waits.

use std::time::Duration;

/// A delay that doubles with each retry, up to a maximum.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    pub first_ms: i64,
    pub max_ms: i64,
}

impl Backoff {
    pub const fn new(first_ms: i64, max_ms: i64) -> Self {
        Self { first_ms, max_ms }
    }

    /// `retries` counts the earlier delays, so it is 0 after the first failure.
    pub fn delay_ms(self, retries: u32) -> i64 {
        let factor = 2_i64.saturating_pow(retries);
        self.first_ms.saturating_mul(factor).min(self.max_ms)
    }

    pub fn delay(self, retries: u32) -> Duration {
        Duration::from_millis(u64::try_from(self.delay_ms(retries)).unwrap_or(0))
    }

    /// Between 50% and 100% of the delay for a `random` between 0 and 1, so that callers do not retry in lockstep.
    pub fn jittered(self, retries: u32, random: f64) -> Duration {
        self.delay(retries).mul_f64(0.5 + random / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_without_overflow() {
        let backoff = Backoff::new(10, 1_000);
        let delays = [0, 1, 6, 7, 63, u32::MAX].map(|retries| backoff.delay_ms(retries));
        assert_eq!(delays, [10, 20, 640, 1_000, 1_000, 1_000]);
        let jittered = [0.0, 1.0].map(|random| backoff.jittered(7, random).as_millis());
        assert_eq!(jittered, [500, 1_000]);
        assert_eq!(Backoff::new(0, 1_000).delay(u32::MAX), Duration::ZERO);
    }
}
