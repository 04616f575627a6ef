//! Stops a partition from accepting writes: on a leader that is being handed over or is isolated, and on a follower that lacks disk space.
//! `dohle_partition_logic::admission` and `controller::disk_health` make the decisions.
//!
//! Owned by the partition and protected by its lock. On a leader, only producers are rejected, because a coordinator would interpret the error as the
//! end of the leadership term.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::following::FromLeader;
use super::{CommitOutcome, Partition, State};
use dohle_base::disk::Refused;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{AppendOrigin, LeaderEpoch, NodeId};
use dohle_host::log_limit::LogLimit;
use dohle_host::monotonic_clock;
use dohle_partition_logic::admission::{HandoverId, Isolated, Standing};
use dohle_protocol::record_batch::Batches;

/// How long the isolation check waits for a partition's lock.
const LOCK_WITHIN: Duration = Duration::from_millis(20);

impl State {
    pub(super) fn check_admission(
        &mut self,
        origin: AppendOrigin,
        acks_all: bool,
    ) -> Result<(), ErrorCode> {
        let (Some(leading), AppendOrigin::Client) = (self.role.followers_mut(), origin) else {
            return Ok(());
        };
        let admits = leading.admission.admits(acks_all, monotonic_clock);
        admits.then_some(()).ok_or(ErrorCode::NotLeaderOrFollower)
    }
}

impl Partition {
    /// Rejects producers until the leadership term ends, but no longer than `until`. The receiver resolves when all records are committed.
    /// Returns `None` if there is nothing to wait for.
    pub fn pause_appends(
        &self,
        term_epoch: LeaderEpoch,
        handover: HandoverId,
        until: Tick,
    ) -> Option<oneshot::Receiver<CommitOutcome>> {
        let mut state = self.state.lock();
        if !state.leads_since(term_epoch) {
            return None;
        }
        // Pause a partition with a single replica too, because its produce requests wait for the flush.
        state.ensure_leader_state();
        state.role.followers_mut()?.admission.pause(handover, until);
        let end = state.log.log_end_offset();
        if state.may_have_quorum_set() && !state.is_under_min_isr() {
            let high_watermark = state.high_watermark;
            return state.role.followers_mut()?.drain(end, high_watermark);
        }
        // Do not wait if the ISR is below `min.insync.replicas`, because the high watermark cannot advance.
        (state.high_watermark < end && !state.is_under_min_isr())
            .then(|| state.waiters.wait_for(end))
    }

    /// Accepts producers again after a handover that did not take place.
    pub fn resume_appends(&self, term_epoch: LeaderEpoch, handover: HandoverId) {
        let mut state = self.state.lock();
        if state.assignment.term == term_epoch
            && let Some(leading) = state.role.followers_mut()
        {
            leading.admission.resume(handover);
        }
    }

    /// Whether producers are refused because of a handover.
    pub fn is_paused(&self) -> bool {
        let mut state = self.state.lock();
        let leading = state.role.followers_mut();
        leading.is_some_and(|leading| leading.admission.is_paused(monotonic_clock))
    }

    /// Updates whether this leader is isolated, and returns the result. A follower counts as silent after `silent_ms` without a fetch. `down` lists
    /// the brokers that refuse connections. Returns `None` if the partition's lock is unavailable, because its holder may be stuck.
    pub fn check_isolation(
        &self,
        standing: Standing,
        silent_ms: i64,
        down: &[NodeId],
    ) -> Option<Option<Isolated>> {
        let mut state = self.state.try_lock_for(LOCK_WITHIN)?;
        let is_internal = dohle_controller::topics::is_internal(&self.topic);
        let Some(leading) = state.role.followers_mut() else {
            return Some(None);
        };
        let (replicas, now) = (&leading.replicas, monotonic_clock());
        // One silent follower may be a failed controller, which is about to be replaced. Several point to this broker, so half the time is enough.
        let mut silent = replicas.silent_successors(now, silent_ms / 2);
        if silent.len() < 2 {
            silent = replicas.silent_successors(now, silent_ms);
        }
        let isolated = Isolated::decide(standing, &silent, down);
        let before = std::mem::replace(&mut leading.admission.isolated, isolated);
        match isolated.filter(|_| before != isolated) {
            Some(_) if !is_internal => state.fail_waiters(ErrorCode::NotLeaderOrFollower),
            // The leadership term may continue, so a coordinator must expect its records to be committed later.
            Some(Isolated::CutOff) => state.fail_waiters(ErrorCode::RequestTimedOut),
            _ => {}
        }
        Some(isolated)
    }

    /// Whether this follower stops replicating in order to preserve its remaining disk space. It stops only outside the ISR. A replica that is far
    /// behind stops before producers are rejected, unless the partition needs it to reach `min.insync.replicas`.
    pub(super) fn lacks_space_to_replicate(&self, state: &State, sent: FromLeader<'_>) -> bool {
        static LINES: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);
        let (min_insync, dir) = (state.config.min_insync_replicas, &state.place.dir);
        let Some(changes) = &state.changes else {
            return false;
        };
        if dir.space().refused() == Refused::CoordinatorsToo
            && changes.is_sidelined(self.topic_id, self.index, state.assignment.me, min_insync)
        {
            return true;
        }
        let pauses = state.is_catching_up()
            && !dir.space().claim_for_copy(sent.records.len() as u64)
            && !reaches_high_watermark(sent)
            && changes.has_min_isr(self.topic_id, self.index, min_insync);
        if pauses {
            dir.space().on_copy_paused();
        }
        if pauses && let Some(unlogged) = LINES.admit(Instant::now()) {
            dohle_base::warn!(
                partition = %self, dir = %dir.path().display(), unlogged,
                "replica cannot catch up because its log directory is nearly full; free space, or move the replica"
            );
        }
        pauses
    }
}

/// A replica that has missed only one response is not worth keeping out of the ISR.
fn reaches_high_watermark(sent: FromLeader<'_>) -> bool {
    let mut batches = Batches::new(sent.records).map_while(Result::ok);
    batches.any(|(header, _)| header.next_offset() >= sent.high_watermark)
}
