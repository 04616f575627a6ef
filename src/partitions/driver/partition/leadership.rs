//! Tracks a partition's leadership and how far its log can be read and acknowledged, based on committed metadata, appends, flushes and follower
//! progress.
//!
//! Owned by the partition and protected by its lock. When a leadership term ends, waiting producers and consumers are told to find the new leader. A
//! new epoch within the same term changes only the epoch number: producers keep waiting for the current replicas, and fetches that use the previous
//! epoch are notified.

use std::sync::Arc;

use super::{Partition, State};
use crate::isr_changes::IsrChanges;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, Offset};
use dohle_controller::PartitionState;
use dohle_partition_logic::high_watermark::{self, ReplicaProgress};
use dohle_partition_logic::replicas::Replicas;

impl Partition {
    /// Applies the committed leader, leader epoch and ISR.
    pub fn on_metadata(
        self: &Arc<Self>,
        committed: &PartitionState,
        me: NodeId,
        changes: &Arc<IsrChanges>,
    ) {
        let mut state = self.state.lock();
        let epoch = committed.leader_epoch;
        let is_new_reign = state.reign != committed.reign();
        let is_new_epoch = std::mem::replace(&mut state.leader_epoch, epoch) != epoch;
        (state.leader, state.me) = (committed.leader, me);
        state.reign = committed.reign();
        state.mirrors = committed.is_mirrored();
        state.health.on_metadata(committed, me, is_new_epoch);
        state.is_rebalance_target =
            committed.is_throttled() && committed.adding_replicas().contains(&me);
        state.is_out_of_sync = committed.replicas.contains(&me) && !committed.isr.contains(&me);
        state.is_under_replicated = committed.isr.len() < committed.replicas.len();
        let copy = state.observer_copy.take();
        state.observer_copy = (!committed.replicas.contains(&me)).then(|| copy.unwrap_or_default());
        state.subscribers.invalidate();
        if is_new_reign {
            // On a follower, the waiters are those that wait for a flush.
            state.fail_waiters(ErrorCode::NotLeaderOrFollower);
            state.replicated = None;
            state.unflushed_acks = None;
            let elected = state.elected(committed);
            state.trust.on_reign(elected);
        } else if is_new_epoch {
            state.wake_readers();
        }
        state.changes = Some(Arc::clone(changes));
        let was_unconfirmed = state.quorum.is_unconfirmed;
        state.apply_quorum_set(committed);
        if committed.leader != me {
            (state.leading, state.is_behind_tier) = (None, false);
            return;
        }
        if state.leading.replace(epoch) != Some(epoch) || was_unconfirmed {
            let end = state.log.log_end_offset();
            // Mirrored records keep the source cluster's epochs. An empty epoch would make the log of an unconfirmed leader look newer than it is.
            if !state.mirrors && !state.quorum.is_unconfirmed {
                state.log.assign_epoch_start(epoch, end);
            }
            if is_new_reign {
                state.leading_from = end;
            }
        }
        state.check_tier();
        state.lead_replicas(committed, changes, is_new_epoch);
        self.schedule_yield(&state);
        self.advance_high_watermark(&mut state);
    }

    /// Like `on_metadata`, for a partition with a single replica.
    pub fn become_led(self: &Arc<Self>, leader: NodeId, epoch: LeaderEpoch, me: NodeId) {
        self.on_metadata(&PartitionState::alone(leader, epoch), me, &Arc::default());
    }

    pub(super) fn advance_high_watermark(self: &Arc<Self>, state: &mut State) {
        self.update_high_watermark(state);
        self.queue_quorum_change(state);
    }

    /// For a caller that proposes the resulting change itself.
    pub(super) fn update_high_watermark(self: &Arc<Self>, state: &mut State) {
        // The offsets of a log in a failed directory cannot be trusted.
        if state.usable().is_err() {
            return;
        }
        let own_progress = ReplicaProgress {
            log_end: state.log.log_end_offset(),
            durable: state.log.durable_offset(),
        };
        let flushed_bytes = state.flushed_bytes.below(own_progress.durable);
        let durable = state.config.durable_acks;
        self.queue_flush(state, durable);
        if state.leading.is_none() {
            state.answer_commits(own_progress.durable);
            state.notify_flush_listener();
            return;
        }
        self.schedule_review(state);
        let min_insync = state.config.min_insync_replicas;
        let by_quorum = state.with_quorum(self, Replicas::quorum_high_watermark);
        let reached = by_quorum.unwrap_or_else(|| match &state.replicated {
            Some(leading) => leading.high_watermark(
                self,
                state.high_watermark,
                own_progress,
                durable,
                min_insync,
            ),
            None => high_watermark::advance(state.high_watermark, [own_progress], durable),
        });
        // A quorum can commit records before the leader has flushed them.
        self.assert_advance(state, reached, durable && by_quorum.is_none());
        Self::track_members(state, reached);
        if reached == state.high_watermark {
            state.notify_last_stable();
            return;
        }
        // The byte counters cover only what this node appended as the leader, not the records that it inherited from an earlier leader.
        let is_inherited = state.high_watermark < state.leading_from;
        state.high_watermark = reached;
        state.log.on_high_watermark_updated(reached);
        if reached > own_progress.durable {
            state.release_write_permits();
        }
        if let Err(error) = state.begin_with_source() {
            state.on_failed_write(self, &error);
        }
        let readable = match &mut state.replicated {
            Some(leading) => {
                leading.notify_high_watermark();
                leading.bytes_below(reached)
            }
            None if reached == own_progress.log_end => state.appended_bytes,
            None => flushed_bytes,
        };
        let more = readable.saturating_sub(state.readable_bytes);
        state.readable_bytes = readable.max(state.readable_bytes);
        for reader in &state.readers {
            // Far behind the log end, byte counts are only approximate.
            match is_inherited || more == 0 {
                true => reader.wake(),
                false => reader.bytes_readable(more),
            }
        }
        state.notify_last_stable();
        state.answer_commits(reached);
    }

    fn assert_advance(&self, state: &State, reached: Offset, needs_flush: bool) {
        let limit = match needs_flush {
            true => state.log.durable_offset(),
            false => state.log.log_end_offset(),
        };
        let current = state.high_watermark;
        assert!(
            reached == current || (current..=limit).contains(&reached),
            "{self}: the high watermark cannot move from {current} to {reached}; its limit is {limit}"
        );
    }

    /// Queues a flush of unflushed data if one is required.
    pub(super) fn queue_flush(self: &Arc<Self>, state: &mut State, durable: bool) {
        if state.log.durable_offset() >= state.log.log_end_offset() {
            return;
        }
        if (durable || state.log.flush_is_due())
            && !state.queued_to_flush
            && !state.is_flushing_files
        {
            state.queued_to_flush = true;
            state.place.flusher.enqueue(Arc::clone(self));
        }
        if !durable {
            self.start_flush_timer(state);
        }
    }
}

#[cfg(test)]
mod tests;
