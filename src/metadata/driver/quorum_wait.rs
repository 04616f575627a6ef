//! How long a client request waits for a metadata operation that needs a quorum. The request waits out an election, but not the loss of the quorum,
//! because a waiting request blocks all later requests on its connection.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::zab_peer::SubmitError;

/// Longer than an election takes.
const ELECTION: Duration = Duration::from_secs(1);
/// Longer than it takes to detect a silent leader and elect another.
const SILENCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct QuorumWait {
    within: Duration,
    /// Keep waiting past the timeout as long as there is a leader.
    while_led: bool,
    /// The last wait timed out.
    has_timed_out: AtomicBool,
}

impl QuorumWait {
    /// For changes that the client did not request directly, such as automatic topic creation or a new block of producer ids.
    pub fn for_implicit_change() -> Self {
        Self::new(ELECTION, false)
    }

    /// For changes that a client requested without a timeout.
    pub fn for_client_change() -> Self {
        Self::new(SILENCE, true)
    }

    fn new(within: Duration, while_led: bool) -> Self {
        Self {
            within,
            while_led,
            has_timed_out: AtomicBool::new(false),
        }
    }

    /// Returns `TimedOut` if no decision is made in time, although it may still be made later. After one timeout, further calls fail
    /// immediately until there is a leader.
    pub async fn wait<T>(
        &self,
        has_leader: impl Fn() -> bool,
        decided: impl Future<Output = Result<T, SubmitError>>,
    ) -> Result<T, SubmitError> {
        if !has_leader() && self.has_timed_out.load(Ordering::Relaxed) {
            return Err(SubmitError::TimedOut);
        }
        let mut decided = pin!(decided);
        loop {
            let outcome = tokio::time::timeout(self.within, &mut decided).await;
            if outcome.is_err() && self.while_led && has_leader() {
                continue;
            }
            self.has_timed_out
                .store(outcome.is_err(), Ordering::Relaxed);
            return outcome.unwrap_or(Err(SubmitError::TimedOut));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_waits_and_those_behind_it_hear_of_it() {
        let wait = QuorumWait::for_implicit_change();
        let table = [
            // Columns: whether there is a leader, whether the command is decided, and the expected wait.
            (true, true, Duration::ZERO),
            (false, false, ELECTION),
            (false, false, Duration::ZERO),
            (false, true, Duration::ZERO),
            (true, false, ELECTION),
            (true, true, Duration::ZERO),
            (false, false, ELECTION),
        ];
        for (row, (has_leader, decides, took)) in table.into_iter().enumerate() {
            let started = Instant::now();
            let outcome = match decides {
                true => wait.wait(|| has_leader, ready(Ok(()))).await,
                false => {
                    let never = pending::<Result<(), _>>();
                    wait.wait(|| has_leader, never).await
                }
            };
            assert_eq!(started.elapsed(), took, "row {row}");
            assert_eq!(outcome.is_ok(), decides && row != 3, "row {row}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_reached_a_slow_leader_continues_to_wait() {
        let wait = QuorumWait::for_client_change();
        let slow = async {
            tokio::time::sleep(SILENCE * 3).await;
            Ok(())
        };
        assert!(wait.wait(|| true, slow).await.is_ok());
        let started = Instant::now();
        let leads = || started.elapsed() < SILENCE + ELECTION;
        let never = pending::<Result<(), _>>();
        assert!(wait.wait(leads, never).await.is_err());
        assert_eq!(started.elapsed(), SILENCE * 2, "it has stepped down");
    }
}
