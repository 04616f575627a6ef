//! The sampling windows over which quotas measure a rate.

/// The windows over which a rate is averaged: `replication.quota.window.*`, `quota.window.*` and `controller.quota.window.*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Windows {
    pub count: u64,
    pub size_ms: u64,
}

impl Windows {
    /// From the options for the number of windows and their size.
    pub fn of(count: i32, seconds: i32) -> Self {
        let positive = |value: i32| u64::try_from(value).unwrap_or(1).max(1);
        Self {
            count: positive(count),
            size_ms: positive(seconds) * 1000,
        }
    }
}

impl Default for Windows {
    /// Kafka's default for all three.
    fn default() -> Self {
        Self::of(11, 1)
    }
}
