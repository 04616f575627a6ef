//! Decides when a task that has panicked is restarted. Pure.
//!
//! There is no limit. These tasks read foreign data, and one bad record would otherwise stop each node that takes the task over.

use std::time::Duration;

use dohle_base::backoff::Backoff;

const BACKOFF: Backoff = Backoff::new(1_000, 60_000);
/// A run of this length resets the count.
const HEALTHY_RUN: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Restarts(u32);

impl Restarts {
    /// The delay after a run that has ended in a panic.
    pub(super) fn next_delay(&mut self, run: Duration) -> Duration {
        let earlier = if run >= HEALTHY_RUN { 0 } else { self.0 };
        self.0 = earlier.saturating_add(1);
        BACKOFF.delay(earlier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_panics_in_quick_succession_raise_the_delay() {
        let mut restarts = Restarts::default();
        let mut seconds = |run| restarts.next_delay(run).as_secs();
        for _ in 0..2 {
            assert_eq!(seconds(HEALTHY_RUN), 1);
            let delays = [(); 9].map(|()| seconds(Duration::ZERO));
            assert_eq!(delays, [2, 4, 8, 16, 32, 60, 60, 60, 60]);
        }
    }
}
