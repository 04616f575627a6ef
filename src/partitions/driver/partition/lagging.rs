//! Keeps an in-sync replica that lags from delaying producers, misleading consumers or missing tombstones.
//!
//! Owned by the partition and protected by its lock.

use super::{Partition, State};
use crate::isr_changes::IsrChanges;
use dohle_base::state_machine::Tick;
use dohle_base::types::Offset;
use dohle_host::monotonic_clock;
use dohle_partition_logic::replicas::AFTER_BROKER_CHANGE;

/// A member of the quorum set that is this far behind serves no consumers.
pub(super) const MAX_READER_LAG_MS: u64 = 1_000;
/// The review interval of a partition whose followers lack records.
const REVIEW_INTERVAL_MS: u64 = 1_000;

/// Moves a review up to a multiple of the interval, but leaves a follower time to fetch the latest append.
pub(super) fn review_time(changes: &IsrChanges, due: Tick, now: Tick) -> Tick {
    match due == AFTER_BROKER_CHANGE || !changes.silent.is_watched() {
        true => due,
        false => due.min(Tick(
            (now.0 + REVIEW_INTERVAL_MS / 4).next_multiple_of(REVIEW_INTERVAL_MS),
        )),
    }
}

impl State {
    /// Makes followers leave the ISR early. That is also the only way to move the clients of a proxy, because proxies follow from the metadata.
    pub(super) fn expire_followers(&mut self) {
        let (Some(leading), Some(changes)) = (self.role.followers_mut(), &self.changes) else {
            return;
        };
        let (now, log_end) = (monotonic_clock(), self.log.log_end_offset());
        let replicas = &leading.replicas;
        let silent_ms = changes.silent.silent_ms();
        let mut expired =
            silent_ms.map_or_else(Vec::new, |ms| replicas.silent_followers(log_end, now, ms));
        expired.retain(|node| changes.silent.report(*node, now));
        if self.assignment.has_quorum_set()
            && !self.assignment.is_unconfirmed()
            && leading.has_reading_followers()
        {
            let lag_ms = |node| replicas.member_lag_ms(node, self.high_watermark, now);
            expired.extend(
                replicas
                    .isr()
                    .iter()
                    .filter(|node| lag_ms(**node) > MAX_READER_LAG_MS),
            );
        }
        for node in expired {
            leading
                .replicas
                .expire_lag_time(node, self.config.min_insync_replicas);
        }
    }

    /// Whether the leader may have committed records beyond this log's end, even if this replica is in sync.
    pub(super) fn may_lag(&self) -> bool {
        self.assignment.has_quorum_set() && !self.role.leads()
    }

    /// A member that misses a committed tombstone for this long has left the ISR, which suspends the expiry of tombstones.
    pub(super) fn min_delete_retention_ms(&self) -> i64 {
        let changes = self
            .changes
            .as_ref()
            .filter(|_| self.assignment.has_quorum_set());
        changes.map_or(0, |changes| changes.lag_ms().saturating_mul(2))
    }
}

impl Partition {
    /// Whether only the leader can tell that a consumer's offset is out of range.
    pub fn may_lack(&self, offset: Offset) -> bool {
        let state = self.state.lock();
        state.may_lag() && offset >= state.log_start()
    }
}

#[cfg(test)]
mod tests;
