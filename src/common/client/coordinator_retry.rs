//! Retries while a coordinator is being elected or is loading. In Apache Kafka, this happens on the first use of a cluster and
//! whenever a coordinator moves.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::ClientError;
use dohle_base::error::ErrorCode;

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(30);
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The retry deadline of one request to a coordinator.
#[derive(Debug)]
pub struct RetryDeadline(Instant);

impl Default for RetryDeadline {
    fn default() -> Self {
        Self(Instant::now() + COORDINATOR_TIMEOUT)
    }
}

impl RetryDeadline {
    /// Whether the request should be retried.
    pub fn outlasts(&self, error: &ClientError) -> bool {
        use ErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};
        let is_passing = matches!(
            error.code(),
            Some(CoordinatorLoadInProgress | CoordinatorNotAvailable | NotCoordinator)
        );
        is_passing && Instant::now() < self.0
    }

    pub async fn wait(&self) {
        sleep(RETRY_AFTER).await;
    }
}

/// Outlasts a change of leader, for requests that must still report an outage quickly.
#[derive(Default)]
pub(crate) struct BriefRetry(Option<Instant>);

impl BriefRetry {
    /// Waits and returns true if the request should be retried.
    pub(crate) async fn after(&mut self, code: Option<ErrorCode>) -> bool {
        use ErrorCode::{
            CoordinatorLoadInProgress, LeaderNotAvailable, NotLeaderOrFollower, OffsetNotAvailable,
        };
        let is_transient = matches!(
            code,
            Some(
                CoordinatorLoadInProgress
                    | LeaderNotAvailable
                    | NotLeaderOrFollower
                    | OffsetNotAvailable
            )
        );
        if !is_transient || self.0.get_or_insert_with(Instant::now).elapsed() >= BRIEF_TIMEOUT {
            return false;
        }
        sleep(RETRY_AFTER).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Refusal;

    #[tokio::test]
    async fn a_change_of_leader_is_retried_briefly() {
        let moved = Some(ErrorCode::NotLeaderOrFollower);
        assert!(BriefRetry::default().after(moved).await);
        assert!(!BriefRetry::default().after(None).await);
        assert!(
            !BriefRetry(Some(Instant::now() - BRIEF_TIMEOUT))
                .after(moved)
                .await
        );
    }

    #[test]
    fn only_a_coordinator_that_is_on_its_way_is_waited_for() {
        let refused = |code| Refusal { code, told: None }.about("g");
        let loading = refused(ErrorCode::NotCoordinator);
        assert!(RetryDeadline::default().outlasts(&loading));
        assert!(!RetryDeadline::default().outlasts(&refused(ErrorCode::GroupIdNotFound)));
        assert!(!RetryDeadline(Instant::now()).outlasts(&loading));
    }
}
