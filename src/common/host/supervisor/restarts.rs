//! Decides when a task that has panicked is restarted, and when its node stops instead. Pure.

use std::time::Duration;

use dohle_base::backoff::Backoff;

const BACKOFF: Backoff = Backoff::new(1_000, 60_000);
/// The delays of this many restarts add up to five minutes.
pub(super) const MAX_RESTARTS: u32 = 10;
/// A run of this length resets the count.
const HEALTHY_RUN: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Restarts(u32);

impl Restarts {
    /// The delay after a run that has ended in a panic, or `None` at the limit.
    pub(super) fn next_delay(&mut self, run: Duration) -> Option<Duration> {
        let earlier = if run >= HEALTHY_RUN { 0 } else { self.0 };
        self.0 = earlier + 1;
        (earlier < MAX_RESTARTS).then(|| BACKOFF.delay(earlier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_panics_in_quick_succession_reach_the_limit() {
        let mut restarts = Restarts::default();
        let mut seconds = |run| restarts.next_delay(run).map(|delay| delay.as_secs());
        for _ in 0..2 {
            assert_eq!(seconds(HEALTHY_RUN), Some(1));
            let delays = [(); 9].map(|()| seconds(Duration::ZERO).unwrap());
            assert_eq!(delays, [2, 4, 8, 16, 32, 60, 60, 60, 60]);
        }
        assert_eq!(seconds(Duration::ZERO), None);
    }
}
