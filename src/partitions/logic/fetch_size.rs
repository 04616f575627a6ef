//! Limits a follower's fetch responses to the size that its connection delivers within the fetch timeout.
//!
//! Otherwise, a copy over a slow connection would time out, request the same size again, and never progress.

use std::time::Duration;

/// The fetch timeout. A leader responds slightly later than the fetch's maximum wait.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// A leader returns one batch even if it exceeds the limit, so a smaller limit gains little.
const MAX_HALVINGS: u32 = 9;

#[derive(Debug, Clone, Copy, Default)]
pub struct FetchSize {
    halvings: u32,
}

impl FetchSize {
    pub fn max_bytes(self, configured_bytes: i32) -> i32 {
        (configured_bytes >> self.halvings).max(configured_bytes.min(1))
    }

    pub fn on_timeout(&mut self) {
        self.halvings = (self.halvings + 3).min(MAX_HALVINGS);
    }

    pub fn on_response(&mut self, elapsed: Duration) {
        if elapsed < RESPONSE_TIMEOUT / 4 {
            self.halvings = self.halvings.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIGURED_BYTES: i32 = 10 << 20;

    /// Returns the number of timeouts in 100 fetches.
    fn copy(size: &mut FetchSize, bytes_per_s: f64) -> usize {
        let mut timeouts = 0;
        for _ in 0..100 {
            let bytes = f64::from(size.max_bytes(CONFIGURED_BYTES));
            let elapsed = Duration::from_secs_f64(bytes / bytes_per_s);
            if elapsed > RESPONSE_TIMEOUT {
                timeouts += 1;
                size.on_timeout();
            } else {
                size.on_response(elapsed);
            }
        }
        timeouts
    }

    #[test]
    fn the_size_follows_the_speed_of_the_connection() {
        for (bytes_per_s, timeouts) in [(1e6, 0), (230e3, 1), (10e3, 2), (1e3, 3)] {
            let mut size = FetchSize::default();
            assert_eq!(copy(&mut size, bytes_per_s), timeouts, "{bytes_per_s}");
            assert_eq!(copy(&mut size, 100e6), 0);
            assert_eq!(size.max_bytes(CONFIGURED_BYTES), CONFIGURED_BYTES);
        }
    }
}
