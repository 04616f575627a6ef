//! Makes a leader that may lack committed records give up its leadership to a replica that has them. `dohle_partition_logic::trust` makes the decisions.
//!
//! Runs under the partition's lock. While it is stepping down, the leader serves no requests, so no follower truncates its log to match the leader's.

use std::sync::Arc;

use super::leading::WantedIsr;
use super::{Partition, State};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, Offset};

use dohle_host::monotonic_clock;
use dohle_partition_logic::truncation_check::{self, Divergence, LeaderView, Verdict};
use dohle_partition_logic::trust::{LogConfidence, Trust};

impl State {
    /// Whether the followers have yet to confirm the log end. A restarted leader may have lost the end of its log. Until they have fetched, it must not reject
    /// a client's offset or sequence number as too high.
    pub(super) fn is_log_end_unconfirmed(&self) -> bool {
        let leading = self.role.followers();
        self.trust.is_unconfirmed()
            && leading.is_some_and(|leading| !leading.replicas.is_confirmed())
    }

    /// Whether this node leads, and the controller could elect `follower` instead.
    fn may_be_replaced_by(&self, follower: NodeId) -> bool {
        let leading = self.role.followers();
        leading.is_some_and(|led| led.replicas.heirs().any(|successor| successor == follower))
    }

    /// The request to the controller while this node is giving up leadership.
    pub(super) fn wanted_to_yield(&self) -> Option<WantedIsr> {
        Some(WantedIsr {
            lacks: Some(self.trust.yields()?),
            leader_epoch: self.own_epoch()?,
            partition_epoch: self.role.followers()?.replicas.partition_epoch(),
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
        if !state.role.leads() {
            return Ok(());
        }
        let epoch = state.replicating_epoch()?;
        let end = state.role.inherited_end();
        let last = state.log.epoch_of(end.plus(-1));
        let leader = LeaderView {
            inherited: (last.unwrap_or(LeaderEpoch::UNKNOWN), end),
            leader_epoch: (!state.assignment.is_mirrored).then_some(epoch),
            is_unconfirmed: state.role.is_unconfirmed_leader(),
            awaits_isr: state.is_log_end_unconfirmed(),
        };
        let fetch = Divergence {
            follower: theirs,
            truncate_to: cut,
            is_electable: state.may_be_replaced_by(follower),
        };
        match truncation_check::check(leader, fetch) {
            Verdict::Truncate => Ok(()),
            Verdict::Wait => Err(ErrorCode::NotLeaderOrFollower),
            Verdict::LongerLog => {
                if let Some(leading) = state.role.followers_mut() {
                    leading.replicas.on_longer_log(follower);
                }
                self.advance_high_watermark(&mut state);
                Err(ErrorCode::NotLeaderOrFollower)
            }
            Verdict::ElectableAhead => {
                state.trust.on_heir_ahead(monotonic_clock());
                if state.trust.yields().is_some() {
                    dohle_base::warn!(
                        partition = %self, end = end.0, follower = follower.0, its_end = theirs.1.0,
                        "a follower has records that this restarted leader lacks; giving up leadership"
                    );
                    self.schedule_yield(&state);
                }
                state.leading_epoch().map(drop)
            }
        }
    }

    /// A follower has refused to truncate records that it knows to be committed.
    pub fn on_truncation_refused(self: &Arc<Self>, follower: NodeId) {
        let mut state = self.state.lock();
        if state.may_be_replaced_by(follower) && state.replicating_epoch().is_ok() {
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
