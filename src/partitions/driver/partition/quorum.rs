//! A partition's part in quorum acknowledgments. `dohle_partition_logic::replicas` decides.
//!
//! Owned by the partition and protected by its lock. An unconfirmed leader may lack committed records, so it serves only its followers.

use std::sync::Arc;

use super::leading::WantedIsr;
use super::{Partition, State};

use dohle_base::types::{LeaderEpoch, NodeId, Offset};

use dohle_controller::quorum::QuorumChange;
use dohle_host::monotonic_clock;
use dohle_partition_logic::repair::FollowerAlert;
use dohle_partition_logic::replicas::{
    FollowerFetch, QuorumInputs, QuorumRequest, QuorumStatus, Replicas,
};

#[derive(Debug, Default)]
pub(super) struct QuorumState {
    /// The topic has `quorum.acks`, and every broker supports it.
    pub(super) is_requested: bool,
    /// The fetcher's position has an alert that no longer applies.
    pub(super) has_stale_alert: bool,
}

impl State {
    /// Tells an unconfirmed leader how far it can rely on this follower's log.
    pub(super) fn quorum_alert(&self) -> Option<FollowerAlert> {
        self.trust
            .alert()
            .filter(|_| self.assignment.is_unconfirmed())
    }

    /// The high watermark, without the records that a quorum has committed before this replica's flush.
    pub(super) fn flushed_high_watermark(&self) -> Offset {
        match self.assignment.has_quorum_set()
            || self.quorum.is_requested && self.config.durable_acks
        {
            true => self.high_watermark.min(self.log.durable_offset()),
            false => self.high_watermark,
        }
    }

    pub(super) fn may_have_quorum_set(&self) -> bool {
        let leading = self.role.followers();
        leading.is_some_and(|leading| leading.replicas.may_have_quorum_set())
    }

    /// Returns `None` without calling `decide` unless this node leads a partition that has or may get a quorum set.
    pub(super) fn with_quorum<T>(
        &self,
        partition: &Partition,
        decide: impl FnOnce(&Replicas, &QuorumInputs<'_>) -> Option<T>,
    ) -> Option<T> {
        let (is_durable, min_insync) = (self.config.durable_acks, self.config.min_insync_replicas);
        // After a power failure of all brokers, an automatic unclean election would choose the first member to return.
        let is_enabled = self.quorum.is_requested
            && is_durable
            && min_insync > 1
            && !self.config.unclean_leader_election_enable;
        if !is_enabled && !self.may_have_quorum_set() {
            return None;
        }
        let (leading, log) = (self.role.followers()?, self.leader_log());
        let (changes, now) = (self.changes.as_ref()?, monotonic_clock());
        let inputs = QuorumInputs {
            log,
            durable: match is_durable {
                true => self.log.durable_offset(),
                false => log.log_end,
            },
            min_insync,
            is_enabled: is_enabled && !changes.is_quorum_suspended(now),
            is_unproven: self.trust.is_unconfirmed(),
            lease_ms: changes.longest_lease_ms(),
            now,
            is_away: &|node| leading.is_away(partition, node, min_insync),
        };
        decide(&leading.replicas, &inputs)
    }

    fn wanted_quorum(&self, partition: &Partition) -> Option<QuorumRequest> {
        self.with_quorum(partition, Replicas::wanted_quorum)
            .filter(|_| self.replicating_epoch().is_ok())
    }
}

impl Partition {
    pub(crate) fn request_quorum_acks(self: &Arc<Self>, is_requested: bool) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.quorum.is_requested, is_requested) != is_requested {
            self.advance_high_watermark(&mut state);
        }
    }

    /// Completes drains, and updates the members' lag. `high_watermark` is about to be stored.
    pub(super) fn track_members(state: &mut State, high_watermark: Offset) {
        let Some(leading) = state.role.followers_mut() else {
            return;
        };
        leading.complete_drains(high_watermark);
        if state.assignment.has_quorum_set() && state.config.durable_acks {
            let (durable, now) = (state.log.durable_offset(), monotonic_clock());
            leading.replicas.before_commit(state.high_watermark, now);
            leading
                .replicas
                .on_own_progress(durable, high_watermark, now);
        }
    }

    /// Queues the partition if its quorum set should change.
    pub(super) fn queue_quorum_change(self: &Arc<Self>, state: &State) {
        if let (Some(_), Some(changes)) = (state.wanted_quorum(self), &state.changes) {
            changes.add(self);
        }
    }

    /// Like `propose_isr`, and also proposes changes of the quorum set.
    pub fn propose_change(
        &self,
        may_join: impl Fn(NodeId) -> bool,
    ) -> Option<(WantedIsr, Option<QuorumChange>)> {
        let of_set = self.propose_quorum_change();
        of_set.or_else(|| Some((self.propose_isr(may_join)?, None)))
    }

    fn propose_quorum_change(&self) -> Option<(WantedIsr, Option<QuorumChange>)> {
        let mut state = self.state.lock();
        let (request, leader_epoch) = (state.wanted_quorum(self)?, state.own_epoch()?);
        if let Some(QuorumChange::HandOver(successor)) = request.change
            && !state.assignment.is_unconfirmed()
        {
            dohle_base::warn!(partition = %self, follower = successor.0, "the leader's disk is far behind the committed records; handing over leadership");
        }
        let replicas = &mut state.role.followers_mut()?.replicas;
        replicas.on_quorum_requested(&request);
        let wanted = WantedIsr {
            leader_epoch,
            partition_epoch: replicas.partition_epoch(),
            isr: request.isr,
            on_disk: false,
            lacks: None,
        };
        Some((wanted, request.change))
    }

    /// `None` unless this node leads the partition, and it has a quorum set.
    pub fn quorum_status(&self) -> Option<QuorumStatus> {
        let state = self.state.lock_during_write();
        state.with_quorum(self, Replicas::quorum_status)
    }

    /// The local log start offset, if this node is the unconfirmed leader of `epoch`. A member whose log ends before that offset needs it to catch up.
    pub fn unconfirmed_log_start(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let state = self.state.lock();
        (state.assignment.is_unconfirmed() && state.replicating_epoch() == Ok(epoch))
            .then(|| state.log.log_start_offset())
    }

    /// See `Replicas::withholds_records`. Call this after `on_pipelined_fetch`.
    pub fn withholds_records(&self, fetch: FollowerFetch) -> bool {
        // Ordinary fetches do not take the lock.
        if fetch.alert != Some(FollowerAlert::Unproven) {
            return false;
        }
        let state = self.state.lock();
        let (leading, log) = (state.role.followers(), state.leader_log());
        leading.is_some_and(|leading| leading.replicas.withholds_records(fetch.node, log))
    }

    /// Like `withholds_records`, for a fetch from below the log start offset. An empty member must not restart its log there either, because it would
    /// then no longer look empty.
    pub fn withholds_log_start(self: &Arc<Self>, fetch: FollowerFetch) -> bool {
        let is_empty = fetch.offset == Offset::ZERO && fetch.alert == Some(FollowerAlert::Unproven);
        if !is_empty || !self.state.lock().role.is_unconfirmed_leader() {
            return false;
        }
        self.on_pipelined_fetch(fetch, None);
        self.withholds_records(fetch)
    }

    pub fn has_unconfirmed_leader(&self) -> bool {
        self.state.lock().assignment.is_unconfirmed()
    }

    /// Returns whether the fetcher must read this follower's position again.
    pub(crate) fn take_stale_alert(&self) -> bool {
        std::mem::take(&mut self.state.lock().quorum.has_stale_alert)
    }

    /// See `Replicas::could_replace_leader`.
    pub(crate) fn could_be_replaced_by(&self, successors: &[NodeId]) -> bool {
        let state = self.state.lock_while_detached();
        let leading = state.role.followers();
        leading.is_none_or(|leading| leading.replicas.could_replace_leader(successors))
    }
}
