//! Keeps a restore running while the store throttles or is briefly down.
//!
//! The number of concurrent requests is fixed, and a request that waits for its retry counts toward that number. Longer delays therefore lower the
//! load.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use dohle_base::backoff::Backoff;
use dohle_bucket::{BucketError, RetryPolicy};

const BACKOFF: Backoff = Backoff::new(100, 10_000);
const MAX_DELAY: Duration = Duration::from_millis(BACKOFF.max_ms.unsigned_abs());
/// A request fails after this time.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for a store that has never responded. It is shorter because the store's address may be wrong.
const FIRST_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Retries {
    pub(super) has_responded: AtomicBool,
    last: Mutex<Option<(Instant, String)>>,
}

impl Retries {
    /// The error of a request that may still be waiting for its retry.
    pub(super) fn current_error(&self) -> Option<String> {
        let last = self.last.lock().clone();
        last.filter(|(at, _)| at.elapsed() <= MAX_DELAY)
            .map(|(_, error)| error)
    }
}

impl RetryPolicy for Retries {
    fn delay(&self, error: &BucketError, retries: u32, elapsed: Duration) -> Option<Duration> {
        *self.last.lock() = Some((Instant::now(), error.to_string()));
        let timeout = if self.has_responded.load(Relaxed) {
            RETRY_TIMEOUT
        } else {
            FIRST_RETRY_TIMEOUT
        };
        (elapsed < timeout).then(|| BACKOFF.jittered(retries, rand::random()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_up_to_a_limit_and_end() {
        let (retries, error) = (
            Retries::default(),
            BucketError::new(dohle_bucket::ErrorKind::Unavailable, "503"),
        );
        let delay = |count, seconds| retries.delay(&error, count, Duration::from_secs(seconds));
        assert!(
            delay(0, 0) < delay(2, 0)
                && delay(2, 0) < delay(99, 0)
                && delay(99, 0) <= Some(MAX_DELAY)
        );
        assert_eq!(
            (delay(9, 31), retries.current_error().as_deref()),
            (None, Some("503"))
        );
        retries.has_responded.store(true, Relaxed);
        assert!(delay(9, 599).is_some() && delay(9, 600).is_none());
    }
}
