//! Spaces out transfers so that they stay within a byte rate (KIP-956). Up to one second of unused rate can be spent as a burst.

use dohle_base::state_machine::Tick;

const BURST_MICROS: u64 = 1_000_000;

#[derive(Debug, Default)]
pub struct Pace {
    /// The time, in microseconds, at which the reserved bytes have been paid for, plus the burst.
    paid_until: u64,
    rate: i64,
}

impl Pace {
    /// Reserves `bytes`, and returns how many milliseconds their transfer must wait. A new rate cancels the debt of the old one.
    pub fn reserve(&mut self, bytes: u64, bytes_per_second: i64, now: Tick) -> u64 {
        let now = now.0.saturating_mul(1000);
        if std::mem::replace(&mut self.rate, bytes_per_second) != bytes_per_second {
            self.paid_until = 0;
        }
        let cost = bytes.saturating_mul(1_000_000) / bytes_per_second.max(1).unsigned_abs();
        let start = self.paid_until.max(now);
        self.paid_until = start.saturating_add(cost);
        start.saturating_sub(now + BURST_MICROS) / 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_wait_for_the_bytes_before_them() {
        let mut pace = Pace::default();
        let waits = [0; 4].map(|_| pace.reserve(1000, 1000, Tick(0)));
        assert_eq!(waits, [0, 0, 1000, 2000]);
        assert_eq!(pace.reserve(1000, 1000, Tick(60_000)), 0);
    }

    #[test]
    fn a_higher_quota_applies_immediately() {
        let mut pace = Pace::default();
        pace.reserve(1 << 20, 1, Tick(0));
        assert_eq!(pace.reserve(1 << 20, i64::MAX, Tick(0)), 0);
    }
}
