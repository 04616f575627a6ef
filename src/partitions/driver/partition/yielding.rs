//! Makes a leader that may lack committed records give up its leadership to a replica that has them. `dohle_partition_logic::trust` makes the decisions.
//!
//! Runs under the partition's lock. While it is stepping down, the leader serves no requests, so no follower truncates its log to match the leader's.

use std::sync::Arc;

use super::leading::WantedIsr;
use super::{Partition, State};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, Offset};
use dohle_controller::PartitionState;
use dohle_host::monotonic_clock;
use dohle_partition_logic::trust::{Elected, LogConfidence, Trust};

impl State {
    /// How this node was elected, if it is the leader.
    pub(super) fn elected(&self, committed: &PartitionState) -> Option<Elected> {
        let elected = if committed.recovering || committed.replicas.len() < 2 {
            Elected::AsItIs
        } else if self.config.durable_acks && !committed.volatile {
            Elected::ByItsDisk
        } else {
            Elected::ByItsMemory
        };
        (committed.leader == self.me).then_some(elected)
    }

    /// Whether the followers have yet to confirm the log end. A restarted leader may have lost the end of its log. Until they have fetched, it must not reject
    /// a client's offset or sequence number as too high.
    pub(super) fn is_log_end_unconfirmed(&self) -> bool {
        let leading = self.replicated.as_ref();
        self.trust.is_unconfirmed()
            && leading.is_some_and(|leading| !leading.replicas.is_confirmed())
    }

    /// The request to the controller while this node is giving up leadership.
    pub(super) fn wanted_to_yield(&self) -> Option<WantedIsr> {
        Some(WantedIsr {
            lacks: Some(self.trust.yields()?),
            leader_epoch: self.leading?,
            partition_epoch: self.replicated.as_ref()?.replicas.partition_epoch(),
            isr: Vec::new(),
            on_disk: false,
        })
    }
}

impl Partition {
    /// Must be called before the partition learns its leader.
    pub fn set_confidence(&self, confidence: LogConfidence) {
        self.state.lock().trust = Trust::new(confidence);
    }

    /// Called before a follower whose log ends at `theirs` is told to truncate to `cut`. Fails if the follower must not truncate.
    pub fn before_cut(
        self: &Arc<Self>,
        follower: NodeId,
        theirs: (LeaderEpoch, Offset),
        cut: Offset,
    ) -> Result<(), ErrorCode> {
        let mut state = self.state.lock();
        if state.leading.is_none() {
            return Ok(());
        }
        state.replicating_epoch()?;
        let last = state.log.epoch_of(state.leading_from.plus(-1));
        let inherited = (last.unwrap_or(LeaderEpoch::UNKNOWN), state.leading_from);
        let leading = state.replicated.as_ref();
        let is_heir =
            leading.is_some_and(|led| led.replicas.heirs().any(|successor| successor == follower));
        // If this log ends in an epoch that has not begun yet, a batch header must be damaged.
        let is_from_future = Some(inherited.0) > state.leading && !state.mirrors;
        let is_ahead = (theirs > inherited || is_from_future) && cut < theirs.1;
        if state.quorum.is_unconfirmed {
            // An empty log has no epoch, and may still start beyond this one.
            let starts_later = theirs.0 == LeaderEpoch::UNKNOWN && theirs.1 > inherited.1;
            if let Some(leading) = &mut state.replicated
                && (is_ahead || starts_later)
            {
                leading.replicas.on_longer_log(follower);
                self.advance_high_watermark(&mut state);
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            // The follower loses only an empty epoch, or records that a confirmed leader has replaced.
            return Ok(());
        }
        // A follower outside the ISR cannot refuse a truncation, so make it wait until the ISR has confirmed the end of this log.
        if is_ahead && !is_heir && state.is_log_end_unconfirmed() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if is_ahead && is_heir {
            state.trust.on_heir_ahead(monotonic_clock());
            if state.trust.yields().is_some() {
                dohle_base::warn!(
                    partition = %self, end = inherited.1.0, follower = follower.0, its_end = theirs.1.0,
                    "a follower has records that this restarted leader lacks; giving up leadership"
                );
                self.schedule_yield(&state);
            }
        }
        state.leading_epoch().map(drop)
    }

    /// A follower has refused to truncate records that it knows to be committed.
    pub fn on_truncation_refused(self: &Arc<Self>, follower: NodeId) {
        let mut state = self.state.lock();
        let leading = state.replicated.as_ref();
        let is_heir =
            leading.is_some_and(|led| led.replicas.heirs().any(|successor| successor == follower));
        if is_heir && state.replicating_epoch().is_ok() {
            dohle_base::warn!(partition = %self, follower = follower.0, "leader lacks committed records; giving up leadership");
            state.trust.on_better_replica();
            self.schedule_yield(&state);
        }
    }

    pub(super) fn schedule_yield(self: &Arc<Self>, state: &State) {
        if let (Some(_), Some(changes)) = (state.trust.yields(), &state.changes) {
            changes.add(self);
        }
    }
}
