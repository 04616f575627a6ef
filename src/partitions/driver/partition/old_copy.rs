//! Replaces the log of a restarted follower that may have missed a tombstone or a transaction marker. `dohle_partition_logic::old_copy` decides.
//!
//! The replica first leaves the ISR and the ELR. Its log then stays on disk as a stray, until the new copy is in sync.

use std::io;
use std::sync::Arc;

use super::following::{FollowError, FromLeader};
use super::{Partition, State, WriteGuard};
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};
use dohle_log::Loss;
use dohle_partition_logic::fetcher::Position;
use dohle_partition_logic::observer_copy::compacted_range;
use dohle_partition_logic::old_copy::{Action, CopyCheck, Fetched, FirstCopy, SyncStamp};
use dohle_partition_logic::role::Role;
use dohle_partition_logic::trust::LogConfidence;
use dohle_protocol::record_batch::Batches;

impl State {
    fn stamp(&self, time: TimestampMs, offset: Offset) -> SyncStamp {
        SyncStamp {
            time,
            offset,
            delete_retention_ms: self.config.delete_retention_ms,
        }
    }

    fn copy_action(&self) -> Action {
        match self.role {
            Role::Follower => self.copy_check.action(&self.assignment),
            _ => Action::Append,
        }
    }
}

impl WriteGuard<'_> {
    /// The records of a tiered log are not all local, and it is never compacted.
    fn may_miss_tombstones(&self) -> bool {
        self.log().may_be_compacted() && !self.config.remote_storage_enable
    }

    /// Makes the controller stop relying on this log.
    pub(super) fn give_up_copy(&mut self) -> io::Result<()> {
        let end = self.log.log_end_offset();
        self.record_loss(Loss::Certain(end))?;
        self.trust.on_discarded(end);
        Ok(())
    }
}

impl Partition {
    /// Call this before the append of a fetch response. Fails with `Stale` if the log must not be continued.
    pub(super) fn check_copy(
        self: &Arc<Self>,
        state: &mut WriteGuard<'_>,
        sent: FromLeader<'_>,
        now: TimestampMs,
    ) -> Result<(), FollowError> {
        let (check, end) = (state.copy_check, state.log.log_end_offset());
        let is_first = state.first_copy != FirstCopy::Done || state.log.log_start_offset() == end;
        if (check == CopyCheck::Unchecked || is_first) && matches!(state.role, Role::Follower) {
            let last = Batches::new(sent.records).map_while(Result::ok).last();
            let fetched = Fetched {
                log: state.log.log_start_offset()..end,
                high_watermark: sent.high_watermark,
                end: last.map_or(end, |(header, _)| header.next_offset()),
                has_gap: state.may_miss_tombstones()
                    && !compacted_range(end, sent.records).is_empty(),
            };
            let current = state.stamp(now, end);
            let is_covered = || {
                let stamp = state.detached(|log| log.sync_stamp_file().read())?;
                io::Result::Ok(stamp.is_some_and(|at| SyncStamp::from_fields(at).covers(current)))
            };
            let checked = check.on_fetched(&fetched, is_covered)?;
            let term = state.assignment.term;
            let is_mixed = state.first_copy.on_fetched(term, &fetched);
            state.copy_check = match is_mixed && state.assignment.is_out_of_sync() {
                true => CopyCheck::Stale,
                false => checked,
            };
        }
        match state.copy_action() {
            Action::Append => return Ok(()),
            Action::Leave if !matches!(state.trust.confidence(), LogConfidence::Short(_)) => {
                state.give_up_copy()?;
                self.schedule_report(state);
            }
            Action::Leave | Action::Wait | Action::Recopy => {}
        }
        Err(FollowError::Stale)
    }

    pub(crate) fn is_first_copy(&self) -> bool {
        self.state.lock_while_detached().first_copy != FirstCopy::Done
    }

    pub fn needs_recopy(&self) -> bool {
        self.state.lock_while_detached().copy_action() == Action::Recopy
    }

    /// Saves the log as a stray, and restarts it at the leader's log start offset. Appends are refused until `Partitions::settle_cuts`. Blocks on the disk.
    pub fn discard_old_copy(
        self: &Arc<Self>,
        leader_epoch: LeaderEpoch,
        log_start: Offset,
    ) -> Result<Position, FollowError> {
        let discard = |state: &mut WriteGuard<'_>| {
            if state.copy_action() != Action::Recopy {
                return Err(FollowError::Stale);
            }
            if !state.is_copy_saved {
                let stray = state.detached(|log| log.link_to_stray())?;
                state.is_copy_saved = true;
                state.place.dir.strays_added(1);
                dohle_base::warn!(partition = %self, stray = %stray.display(), "the log may be an old copy that has missed tombstones; copying the partition again");
            }
            state.give_up_copy()?;
            let cut = state.detached(|log| log.begin_anew_at(log_start))?;
            (state.copy_check, state.is_copy_saved) = (CopyCheck::COMPLETE, false);
            Ok(cut)
        };
        self.rewriting_from(Offset::ZERO, || self.cut(leader_epoch, discard))
    }

    /// Renews the sync stamp of a compacted log, if that is due. Blocks on the disk.
    pub fn store_sync_stamp(&self, now: TimestampMs) {
        let mut state = self.state.lock();
        if !state.may_miss_tombstones() || state.usable().is_err() || state.trust.has_loss() {
            return;
        }
        let is_confirmed_leader = matches!(state.role, Role::Leader(_))
            && state.trust.yields().is_none()
            && !state.is_log_end_unconfirmed();
        let stamp = state.stamp(now, state.high_watermark);
        if !state.copy_check.take_stamp(stamp, is_confirmed_leader) {
            return;
        }
        let file = state.log().sync_stamp_file();
        drop(state);
        if let Err(error) = file.write(stamp.to_fields()) {
            dohle_base::debug!(partition = %self, %error, "cannot write the sync stamp");
            self.state.lock().copy_check.on_stamp_failed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::read_committed::partition;
    use dohle_base::types::NodeId;
    use dohle_controller::PartitionState;
    use dohle_log::test_log::batch;

    const EPOCH: LeaderEpoch = LeaderEpoch(1);

    fn follow(follower: &Arc<Partition>, isr: &[i32]) {
        let isr = isr.iter().copied().map(NodeId).collect();
        let state = PartitionState::new([2, 1].into(), isr, NodeId(2), EPOCH);
        follower.on_metadata(&state, NodeId(1), &Arc::default());
    }

    fn append(follower: &Arc<Partition>, offset: i64, now: i64) -> bool {
        let sent = FromLeader {
            leader_epoch: EPOCH,
            records: &[&offset.to_be_bytes()[..], &batch(0, 2, 1)[8..]].concat(),
            high_watermark: Offset(20),
            log_start: Offset::ZERO,
        };
        follower
            .append_fetched(sent, None, TimestampMs(now))
            .is_ok()
    }

    /// A follower with two records and a stamp of time 0, as after a start.
    fn restarted(policy: &str) -> Arc<Partition> {
        let follower = partition(&[
            ("durable.acks", "false"),
            ("cleanup.policy", policy),
            ("delete.retention.ms", "1000"),
        ]);
        follow(&follower, &[2]);
        assert!(append(&follower, 0, 0));
        follower.store_sync_stamp(TimestampMs(0));
        follower.set_confidence(LogConfidence::Unproven, None);
        follower
    }

    #[test]
    fn a_first_copy_restarts_at_a_gap_after_a_leader_change() {
        for (leader, offset, is_kept) in [(2, 5, true), (3, 2, true), (3, 5, false)] {
            let follower = partition(&[("durable.acks", "false"), ("cleanup.policy", "compact")]);
            let follow = |leader, leader_epoch, offset: i64| {
                let isr = [2, 3].into();
                let state = PartitionState::new([2, 3, 1].into(), isr, leader, leader_epoch);
                follower.on_metadata(&state, NodeId(1), &Arc::default());
                let sent = FromLeader {
                    leader_epoch,
                    records: &[&offset.to_be_bytes()[..], &batch(0, 2, 1)[8..]].concat(),
                    high_watermark: Offset(20),
                    log_start: Offset::ZERO,
                };
                follower.append_fetched(sent, None, TimestampMs(0)).is_ok()
            };
            assert!(follow(NodeId(2), EPOCH, 0));
            let is_appended = follow(NodeId(leader), LeaderEpoch(leader - 1), offset);
            assert_eq!((is_appended, follower.needs_recopy()), (is_kept, !is_kept));
        }
    }

    #[test]
    fn only_a_gap_after_a_long_absence_discards_the_log() {
        for (policy, offset, now, is_kept) in [
            ("compact", 2, 9000, true),
            ("compact", 5, 100, true),
            ("delete", 5, 9000, true),
            ("compact", 5, 9000, false),
        ] {
            let follower = restarted(policy);
            // A log that is not checked yet gets no new stamp.
            follower.store_sync_stamp(TimestampMs(now));
            assert_eq!(append(&follower, offset, now), is_kept);
            assert_eq!(
                follower.discard_old_copy(EPOCH, Offset::ZERO).is_err(),
                is_kept
            );
            assert_eq!(follower.dir().stray_count(), usize::from(!is_kept));
            assert_eq!(follower.offsets().log_end == Offset::ZERO, !is_kept);
        }
    }

    #[test]
    fn an_in_sync_replica_leaves_before_it_discards_its_log() {
        let follower = restarted("compact");
        follow(&follower, &[2, 1]);
        assert!(!append(&follower, 5, 9000));
        assert!(follower.has_loss() && !follower.needs_recopy());
        follow(&follower, &[2]);
        assert!(follower.needs_recopy());
    }
}
