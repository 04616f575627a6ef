//! Replication quotas (KIP-73): limits the byte rate of throttled replicas, and decides which replicas wait when the limit is exceeded.
//!
//! The node (`partitions/driver/replication_quotas.rs`) has one quota for leader traffic and one for follower traffic. As in Kafka, the rate is averaged
//! over `replication.quota.window.num` windows. Bytes are counted after the transfer, so one fetch may exceed the quota before throttling
//! starts. A replica that producers may wait for counts toward the quota, but is never throttled; see `Standing` and
//! `Assignment::lifts_throttles`.

use std::collections::VecDeque;

use dohle_base::config::BrokerOptions;
use dohle_base::rate_windows::Windows;
use dohle_base::state_machine::Tick;

/// A throttled replica is checked again after this long, because the limits and the ISR can change.
const MAX_WAIT_MS: u64 = 1_000;

/// This broker's role in a replica fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Leader,
    Follower,
}

/// The reasons for which a replica is throttled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Throttled {
    /// The topic lists the replica in `leader.replication.throttled.replicas`, or in the follower equivalent.
    pub by_topic: bool,
    /// Automatic rebalancing is moving the replica (`auto.rebalance.throttled.rate`).
    pub by_plan: bool,
}

impl Throttled {
    pub fn is_any(self) -> bool {
        self != Self::default()
    }
}

/// What a leader knows about a follower, or a follower about itself. Both sides throttle by the same rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// The replica is in the ISR, the ELR or the quorum set, or the leader has requested that.
    pub is_electable: bool,
    /// When the replica last had every committed record in this leadership term.
    pub level_at: Option<Tick>,
}

impl Standing {
    /// Whether commits may wait for the replica, so that throttling it would stall producers. Once a replica has caught up, the high watermark
    /// waits for it for up to `lag_ms`, so that it can join the ISR.
    pub fn is_awaited(self, now: Tick, lag_ms: i64) -> bool {
        self.is_electable || self.level_at.is_some_and(|at| now <= at.plus_ms(lag_ms))
    }
}

/// The configured limits of one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub windows: Windows,
    /// In bytes per second.
    pub by_topic: u64,
    pub by_plan: u64,
}

impl Limits {
    pub fn of(options: &BrokerOptions, side: Side) -> Self {
        let positive = |value: i64| u64::try_from(value).unwrap_or(0);
        let (count, seconds) = (
            options.replication_quota_window_num,
            options.replication_quota_window_size_seconds,
        );
        let by_topic = match side {
            Side::Leader => options.leader_replication_throttled_rate,
            Side::Follower => options.follower_replication_throttled_rate,
        };
        Self {
            windows: Windows::of(count, seconds),
            by_topic: positive(by_topic),
            by_plan: positive(options.auto_rebalance_throttled_rate),
        }
    }
}

/// When throttling of out-of-sync replicas ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Exceeded {
    by_topic: Option<Tick>,
    by_plan: Option<Tick>,
}

impl Exceeded {
    pub fn is_any(self) -> bool {
        self != Self::default()
    }

    pub fn until(self, throttled: Throttled) -> Option<Tick> {
        let by_topic = self.by_topic.filter(|_| throttled.by_topic);
        by_topic.max(self.by_plan.filter(|_| throttled.by_plan))
    }
}

/// The quotas of one side.
#[derive(Debug, Default)]
pub struct Quotas {
    by_topic: Meter,
    by_plan: Meter,
}

impl Quotas {
    pub fn record(&mut self, now: Tick, throttled: Throttled, bytes: u64, limits: Limits) {
        if throttled.by_topic {
            self.by_topic.record(now, bytes, limits.windows);
        }
        if throttled.by_plan {
            self.by_plan.record(now, bytes, limits.windows);
        }
    }

    pub fn exceeded(&mut self, now: Tick, limits: Limits) -> Exceeded {
        let Limits {
            windows,
            by_topic,
            by_plan,
        } = limits;
        Exceeded {
            by_topic: self.by_topic.exceeded_until(now, by_topic, windows),
            by_plan: self.by_plan.exceeded_until(now, by_plan, windows),
        }
    }
}

/// Measures recent replication traffic.
#[derive(Debug, Default)]
struct Meter {
    /// The start and byte count of each window.
    windows: VecDeque<(Tick, u64)>,
}

impl Meter {
    fn record(&mut self, now: Tick, bytes: u64, windows: Windows) {
        self.forget(now, windows);
        let size = windows.size_ms.max(1);
        match self.windows.back_mut() {
            Some((started, sum)) if now.0 < started.0 + size => *sum += bytes,
            // Windows are aligned back to back, but empty ones are not stored.
            Some((started, _)) => {
                let started = Tick(now.0 - (now.0 - started.0) % size);
                self.windows.push_back((started, bytes));
            }
            None => self.windows.push_back((now, bytes)),
        }
    }

    fn forget(&mut self, now: Tick, windows: Windows) {
        let span = windows.count.max(1).saturating_mul(windows.size_ms);
        while let Some((started, _)) = self.windows.front()
            && started.0.saturating_add(span) <= now.0
        {
            self.windows.pop_front();
        }
    }

    /// When out-of-sync replicas may try again, or `None` if the traffic is within `limit` bytes per second.
    fn exceeded_until(&mut self, now: Tick, limit: u64, windows: Windows) -> Option<Tick> {
        self.forget(now, windows);
        let (started, _) = *self.windows.front()?;
        let size = windows.size_ms.max(1);
        let elapsed_ms = (now.0 - started.0).max(size);
        let bytes: u64 = self.windows.iter().map(|(_, sum)| sum).sum();
        let allowed_ms = u128::from(bytes) * 1000 / u128::from(limit.max(1));
        if limit > 0 && allowed_ms <= u128::from(elapsed_ms) || bytes == 0 {
            return None;
        }
        let kept_again = u64::try_from(allowed_ms).unwrap_or(u64::MAX);
        let kept_again = started.0.saturating_add(kept_again);
        Some(Tick(kept_again.clamp(now.0 + 1, now.0 + MAX_WAIT_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOWS: Windows = Windows {
        count: 11,
        size_ms: 1000,
    };

    /// Copies in chunks as fast as the quota allows, and returns the rate in bytes per second.
    fn copy(piece: u64, limit: u64, seconds: u64) -> u64 {
        let mut meter = Meter::default();
        let (mut now, mut bytes) = (Tick(77), 0);
        while now.0 < 77 + seconds * 1000 {
            if let Some(until) = meter.exceeded_until(now, limit, WINDOWS) {
                assert!(until > now && until.0 <= now.0 + 1000);
                now = until;
                continue;
            }
            meter.record(now, piece, WINDOWS);
            bytes += piece;
            now = now.plus_ms(1);
        }
        bytes / seconds
    }

    #[test]
    fn each_quota_holds_back_what_is_under_it() {
        let (mut quotas, mut limits) = (
            Quotas::default(),
            Limits::of(&BrokerOptions::default(), Side::Leader),
        );
        (limits.by_topic, limits.by_plan) = (10, 1_000);
        let by_topic = Throttled {
            by_topic: true,
            by_plan: false,
        };
        let both = Throttled {
            by_plan: true,
            ..by_topic
        };
        quotas.record(Tick(0), both, 20, limits);
        let exceeded = quotas.exceeded(Tick(0), limits);
        assert_eq!(exceeded.until(both), Some(Tick(1000)));
        assert_eq!(exceeded.until(by_topic), Some(Tick(1000)));
        let by_plan = Throttled {
            by_plan: true,
            by_topic: false,
        };
        assert_eq!(exceeded.until(by_plan), None);
        assert_eq!(exceeded.until(Throttled::default()), None);
    }

    #[test]
    fn a_client_that_obeys_throttle_times_stays_within_the_limit() {
        for (piece, limit) in [(1_000, 100_000), (50_000, 1_000_000), (1 << 20, 5 << 20)] {
            let rate = copy(piece, limit, 100);
            let range = limit * 9 / 10..=limit * 12 / 10;
            assert!(range.contains(&rate), "{rate} of {limit}");
        }
    }

    #[test]
    fn there_is_no_throttling_below_the_limit() {
        let mut meter = Meter::default();
        assert_eq!(meter.exceeded_until(Tick(5), 10, WINDOWS), None);
        meter.record(Tick(5), 10, WINDOWS);
        assert_eq!(meter.exceeded_until(Tick(5), 10, WINDOWS), None);
        meter.record(Tick(6), 1, WINDOWS);
        assert_eq!(meter.exceeded_until(Tick(6), 10, WINDOWS), Some(Tick(1006)));
        assert_eq!(meter.exceeded_until(Tick(6), 11, WINDOWS), None);
        // Eleven bytes in more than a second.
        assert_eq!(meter.exceeded_until(Tick(1105), 10, WINDOWS), None);
    }

    #[test]
    fn a_long_window_does_not_prolong_a_wait() {
        let mut meter = Meter::default();
        let windows = Windows {
            size_ms: 60_000,
            ..WINDOWS
        };
        meter.record(Tick(0), 1_000, windows);
        assert_eq!(meter.exceeded_until(Tick(0), 1, windows), Some(Tick(1000)));
    }

    #[test]
    fn a_limit_of_nothing_lets_go_again_when_all_windows_are_over() {
        let mut meter = Meter::default();
        assert_eq!(meter.exceeded_until(Tick(0), 0, WINDOWS), None);
        meter.record(Tick(0), 1, WINDOWS);
        assert!(meter.exceeded_until(Tick(10_999), 0, WINDOWS).is_some());
        assert_eq!(meter.exceeded_until(Tick(11_000), 0, WINDOWS), None);
    }
}
