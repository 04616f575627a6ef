//! Keeps the faults within the manual's guarantees, so that every lost record is a bug.
//!
//! A loss always leaves an intact replica that can be elected and has all committed records. The evidence then determines which faults may follow:
//!
//! | evidence | allowed faults |
//! | --- | --- |
//! | `Certain` | all |
//! | `EmptyLog` | all, while there is a quorum set whose other members are intact and have records. Two empty logs confirm each other |
//! | `None`, and any other `EmptyLog` | only restarts of the replicas that have lost their logs |
//!
//! In the last case, only the fetch of an intact replica can reveal the loss. If that replica is absent for long enough, its records are lost by design.

use super::files::{Evidence, Loss};
use super::{LossWorld, index};
use crate::runner::count;
use dohle_base::types::NodeId;

impl LossWorld {
    /// Whether a loss may happen now. Shelters the intact replicas if the loss requires that.
    pub(super) fn admit(&mut self, loss: &Loss) -> bool {
        let has_other_loss = self.losses.iter().any(|other| other.node != loss.node);
        let is_empty = |loss: &Loss| loss.evidence == Evidence::EmptyLog;
        let needs_shelter = match loss.evidence {
            Evidence::Certain => has_other_loss && self.losses.iter().any(is_empty),
            Evidence::EmptyLog => has_other_loss || !self.other_members_have_records(loss.node),
            Evidence::None => true,
        };
        if !self.leaves_a_copy(loss, needs_shelter || self.is_sheltered) {
            return false;
        }
        if needs_shelter {
            self.shelter(index(loss.node));
        }
        let is_exposed = is_empty(loss) && !self.is_sheltered;
        count("empty logs without shelter", is_exposed.into());
        count("second losses", has_other_loss.into());
        true
    }

    /// A new leader waits for the fetches of the ISR, but not of the ELR. An undetectable loss therefore needs a copy in the ISR.
    fn leaves_a_copy(&self, loss: &Loss, is_undetectable: bool) -> bool {
        let (cluster, state) = (self.cluster(), &self.cluster().latest().state);
        let is_intact = |id: &&NodeId| {
            **id != loss.node
                && !self.has_lost(index(**id))
                && cluster.yielding != Some((**id, state.partition_epoch))
        };
        let Some(members) = state.quorum_set() else {
            let eligible = state.elr().iter().filter(|_| !is_undetectable);
            return state.isr.iter().chain(eligible).any(|id| is_intact(&id));
        };
        let intact: Vec<&NodeId> = members.iter().filter(is_intact).collect();
        let is_only_loss = self.losses.iter().all(|other| other.node == loss.node);
        // The leader may still commit a record with an acknowledgment from before a loss.
        let ends = self.losses.iter().chain([loss]).map(|loss| loss.end);
        let owed = ends.fold(self.committed(), Ord::max);
        let has_all = |id: &&NodeId| {
            self.stored_log(index(**id))
                .is_some_and(|log| log.end >= owed)
        };
        is_only_loss && intact.len() > 1 || intact.iter().any(has_all)
    }

    /// False without a quorum set.
    fn other_members_have_records(&self, node: NodeId) -> bool {
        self.all_other_members(node, |at| self.has_records(at))
    }

    fn all_other_members(&self, node: NodeId, holds: impl Fn(usize) -> bool) -> bool {
        let members = self.cluster().latest().state.quorum_set();
        members.is_some_and(|members| members.iter().all(|id| *id == node || holds(index(*id))))
    }

    fn has_records(&self, at: usize) -> bool {
        self.stored_log(at).is_some_and(|log| log.start < log.end)
    }

    /// Ends the faults of all intact nodes but `except`.
    fn shelter(&mut self, except: usize) {
        if !std::mem::replace(&mut self.is_sheltered, true) {
            self.cluster()
                .log_event("the intact replicas are sheltered");
            count("sheltered episodes", 1);
        }
        self.cluster_mut().is_calm = true;
        for at in 0..self.copies.len() {
            if at != except && !self.has_lost(at) {
                self.start(at);
            }
        }
    }

    /// Call this after every step.
    pub(super) fn keep_promise(&mut self) {
        if self.is_sheltered {
            return self.hurry_intact_replica();
        }
        let mut losses = self.losses.iter();
        if let Some(loss) = losses.find(|loss| loss.evidence == Evidence::EmptyLog) {
            // A stopped member's log does not change.
            let is_stopped = |at: usize| !self.cluster().nodes[at].is_running;
            if !self.all_other_members(loss.node, |at| is_stopped(at) || self.has_records(at)) {
                self.shelter(index(loss.node));
            }
        }
    }

    /// An unconfirmed leader waits only half of the lag time for a member, which the cluster's random steps would often exceed.
    fn hurry_intact_replica(&mut self) {
        let mut intact = self.replicas();
        intact.retain(|at| !self.has_lost(*at));
        let has_set = self.cluster().latest().state.quorum_set().is_some();
        if let Some(at) = self.chance.pick(&intact)
            && (has_set || self.chance.permille(250))
        {
            let cluster = self.cluster_mut();
            cluster.learn_all(at);
            cluster.fetch(at);
            cluster.nodes[at].flush();
        }
    }
}
