//! Ends an episode as the manual describes: the operator starts every broker, and intervenes only if the partition stays unavailable.

use super::{LossWorld, index};
use crate::disk::CrashOutcome;
use crate::runner::{Check, count};
use dohle_controller::command::{Command, ElectLeaders, ElectionType};

/// The operator intervenes after this many steps without a serving leader.
const PATIENCE: u64 = 3_000;
const MAX_STEPS: u64 = 30_000;

impl LossWorld {
    /// Whether the partition has a leader that serves clients.
    pub(super) fn is_served(&self) -> bool {
        let cluster = self.cluster();
        let leader = self
            .leader()
            .and_then(|at| cluster.nodes[at].partition.as_ref());
        leader.is_some_and(|leader| leader.reign() == Ok(cluster.latest().state.reign()))
    }

    /// Returns whether `is_done` held within the given number of steps.
    pub(super) fn run_until(&mut self, steps: u64, is_done: impl Fn(&Self) -> bool) -> Check<bool> {
        for _ in 0..steps {
            if is_done(self) {
                return Ok(true);
            }
            self.step()?;
        }
        Ok(false)
    }

    fn failure(&self, problem: &str) -> Check {
        Err(format!("{problem}: {}", self.cluster().describe()))
    }

    /// Ends all faults. The partition must become available, and all replicas must get every acknowledged record.
    pub(super) fn recover(&mut self) -> Check {
        self.cluster().log_event("the faults end");
        self.cluster_mut().is_calm = true;
        (0..self.copies.len()).for_each(|at| self.start(at));
        let is_whole = |this: &Self| this.is_served() && this.base.world.is_whole();
        let mut has_elected = false;
        for _ in 0..MAX_STEPS / PATIENCE {
            if self.run_until(PATIENCE, is_whole)? {
                return self.base.world.run_until_stable();
            }
            if self.run_until(PATIENCE, Self::is_served)? {
                continue;
            }
            if std::mem::replace(&mut has_elected, true) {
                return self.failure("the partition is unavailable after an unclean election");
            }
            let is_single = self
                .losses
                .iter()
                .all(|loss| loss.node == self.losses[0].node);
            if is_single && !self.has_resigned_on_suspicion() {
                return self.failure("the partition is unavailable after a single loss");
            }
            self.elect_uncleanly();
        }
        self.failure("the replicas do not converge")
    }

    /// Whether an intact replica has resigned for a longer log, which was then lost. No clean election can choose either of them.
    fn has_resigned_on_suspicion(&self) -> bool {
        let resigned = self.cluster().resigned.iter();
        let mut intact = resigned.filter(|(id, _)| !self.has_lost(index(*id)));
        intact.any(|(id, partition_epoch)| {
            let states = self.cluster().versions.iter().map(|version| &version.state);
            let mut later = states.filter(|state| state.partition_epoch > *partition_epoch);
            !self.cluster().latest().state.is_electable(*id)
                && later.all(|state| !state.is_electable(*id))
        })
    }

    /// The election must prefer an intact replica, so it may lose records only if one of those lacks any.
    fn elect_uncleanly(&mut self) {
        let lags = |at: &usize| {
            let log = self.stored_log(*at);
            !self.has_lost(*at) && log.is_none_or(|log| log.end < self.committed())
        };
        let may_lose = self.replicas().iter().any(lags);
        let cluster = self.cluster_mut();
        cluster.log_event("the operator requests an unclean election for all partitions");
        cluster.is_unclean = may_lose;
        cluster.decide(Command::ElectLeaders(ElectLeaders {
            kind: ElectionType::Unclean,
            partitions: None,
        }));
        count("unclean elections", 1);
    }

    /// All followers fail for good. The operator reassigns the partition to its leader and any number of other brokers, and writes must resume.
    pub(super) fn lose_all_followers(&mut self) -> Check {
        let (replicas, leader) = (self.replicas(), self.leader().unwrap());
        for at in replicas.iter().copied().filter(|at| *at != leader) {
            let cluster = self.cluster_mut();
            cluster.lose_power(at, CrashOutcome::Nothing);
            cluster.nodes[at].stays_down = true;
        }
        self.base.world.produce(leader);
        (0..self.chance.below(400)).try_for_each(|_| self.step())?;
        let spares = (0..self.copies.len()).filter(|at| !replicas.contains(at));
        let spares = spares.take(self.chance.pick(&[0, 0, 1, 2]).unwrap());
        let wanted = [leader].into_iter().chain(spares);
        let wanted: Vec<i32> = wanted.map(|at| self.cluster().nodes[at].id).collect();
        self.cluster_mut().move_to(&wanted);
        count("reassignments to the survivor", 1);
        let is_moved =
            |this: &Self| this.replicas().len() == wanted.len() && this.base.world.is_whole();
        if !self.run_until(MAX_STEPS / 3, is_moved)? {
            return self.failure(&format!("the reassignment to {wanted:?} does not complete"));
        }
        self.cluster_mut().learn_all(leader);
        let before = self.base.world.history.acknowledged();
        self.base.world.produce(leader);
        let is_written = |this: &Self| this.base.world.history.acknowledged() > before;
        if !self.run_until(PATIENCE, is_written)? {
            return self.failure("writes do not resume after the reassignment");
        }
        self.base.world.run_until_stable()
    }
}
