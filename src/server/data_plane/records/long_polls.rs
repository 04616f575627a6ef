//! Shortens the wait of large fetches while memory is short. A waiting fetch keeps its memory lease, and the client chooses how long it waits.

use std::time::Duration;

use dohle_base::memory::{Budget, Purpose};

/// The default of the clients' `fetch.max.wait.ms`.
const SHORT_WAIT: Duration = Duration::from_millis(500);
/// A smaller request fits the connection's own buffer, so no other request waits for its memory.
const SMALL_BODY_BYTES: usize = 3 * 1024;

/// Long waits may occupy only half of the share for requests.
pub(super) fn max_wait(budget: &Budget, body_bytes: usize, requested: Duration) -> Duration {
    if body_bytes <= SMALL_BODY_BYTES || requested <= SHORT_WAIT {
        return requested;
    }
    // `queued.max.request.bytes` can raise the share above the budget.
    let share = budget
        .usage(Purpose::DecodedRequests)
        .share_bytes
        .min(budget.limit_bytes() / 4);
    match budget.available_bytes(Purpose::DecodedRequests) < share / 2 {
        true => SHORT_WAIT,
        false => requested,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_fetches_are_shortened_and_only_while_memory_is_short() {
        let (budget, long) = (Budget::new(8 << 20), Duration::from_secs(60));
        assert_eq!(max_wait(&budget, 5000, long), long);
        for (purpose, bytes) in [
            (Purpose::DecodedRequests, 3 << 19),
            (Purpose::Partitions, 9 << 20),
        ] {
            let _used = budget.charge(purpose, bytes);
            assert_eq!(max_wait(&budget, 5000, long), SHORT_WAIT);
            assert_eq!(max_wait(&budget, 100, long), long);
        }
    }
}
