//! Checks whether this replica may serve a request, and reports why not. `dohle_partition_logic::serving` decides.
//!
//! Runs under the partition's lock, with any guard.

use std::sync::LazyLock;
use std::time::Instant;

use super::{Partition, State};
use dohle_base::error::ErrorCode;
use dohle_base::types::LeaderEpoch;
use dohle_explain::refusals::RefusingLeader;
use dohle_host::log_limit::Repeated;
use dohle_partition_logic::serving::{Access, Conditions, Refusal, refusal};

impl State {
    #[inline(always)]
    fn refusal(&self, access: Access) -> Option<Refusal> {
        let conditions = Conditions {
            is_directory_offline: !self.place.dir.is_online(),
            needs_recovery: self.log.needs_recovery(),
            is_resigning: self.trust.yields().is_some(),
            is_paused_for_tier: self.tiering.is_paused,
            is_truncating: self.check_settled().is_err(),
            are_producers_unknown: self.log.are_producers_unknown(),
            is_closed_to_clients: self.is_closed_to_clients,
        };
        refusal(&self.role, conditions, access)
    }

    #[inline(always)]
    fn check(&self, access: Access) -> Result<LeaderEpoch, ErrorCode> {
        self.refusal(access)
            .map_or(Ok(self.assignment.leader_epoch), |refusal| {
                Err(refusal.code())
            })
    }

    /// Does not check leadership.
    pub(super) fn usable(&self) -> Result<(), ErrorCode> {
        self.check(Access::Log).map(drop)
    }

    /// The leader epoch, if this node leads and may serve its followers.
    pub(super) fn replicating_epoch(&self) -> Result<LeaderEpoch, ErrorCode> {
        self.check(Access::Replicate)
    }

    /// The leader epoch, if this node leads and may serve clients.
    pub(super) fn leading_epoch(&self) -> Result<LeaderEpoch, ErrorCode> {
        self.check(Access::Lead)
    }
}

impl Partition {
    /// Returns the leader epoch if a request may be served. Unlike the checks of `State`, it logs the reason for a refusal.
    #[inline(always)]
    pub(super) fn admit(&self, state: &State, access: Access) -> Result<LeaderEpoch, ErrorCode> {
        match state.refusal(access) {
            None => Ok(state.assignment.leader_epoch),
            Some(refusal) => Err(self.refuse(refusal)),
        }
    }

    /// Logs each reason once a minute for the whole process, because one cause can affect thousands of partitions.
    #[cold]
    fn refuse(&self, refusal: Refusal) -> ErrorCode {
        static LINES: LazyLock<Repeated> = LazyLock::new(Repeated::default);
        let (reason, error) = (refusal.reason(), refusal.code());
        if !refusal.is_ordinary()
            && let Some(unlogged) = LINES.admit(reason, Instant::now())
        {
            dohle_base::info!(partition = %self, reason, %error, unlogged, "replica is refusing requests");
        }
        error
    }

    /// `None` unless the metadata names this broker as the leader, and it refuses clients. Never waits for the disk.
    pub fn refusing_leader(&self) -> Option<RefusingLeader> {
        let state = self.state.lock_while_detached();
        let refusal = state.refusal(Access::Produce)?;
        let is_named = state.assignment.leader == state.assignment.me;
        (is_named && refusal != Refusal::NotLeader).then(|| RefusingLeader {
            topic: self.topic.to_string(),
            partition: self.index.0,
            error: refusal.code().name().to_owned(),
            reason: refusal.reason().to_owned(),
            serves_consumers: state.refusal(Access::ConsumeFromLeader).is_none(),
        })
    }
}

#[cfg(test)]
mod tests {
    use dohle_base::types::{NodeId, Offset};

    use super::*;
    use crate::tests::read_committed::{ME, undurable};

    #[test]
    fn only_the_leader_in_the_metadata_reports_its_refusal() {
        let partition = undurable();
        let reason = || partition.refusing_leader().map(|leader| leader.reason);
        assert_eq!(reason(), None);
        assert!(partition.pause_for_tier(Offset::ZERO));
        assert_eq!(
            partition.leader_epoch(),
            Err(ErrorCode::NotLeaderOrFollower)
        );
        let while_detached = partition.with_log(|_| reason());
        assert_eq!(
            while_detached.as_deref(),
            Some(Refusal::PausedForTier.reason())
        );
        partition.become_led(NodeId(2), LeaderEpoch(5), ME);
        assert_eq!(reason(), None);
    }
}
