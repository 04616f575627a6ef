//! Adds `quorum.acks` to a cluster: the faults that make members lag, and the invariants of the quorum set.
//!
//! `scenarios` has a script for each `QuorumMutation`, and `runs` has the random runs. `zones` adds proxies and the bucket transport.
//! `damage`, `health` and `testing/sim/tiered` also run with the option.

mod runs;
mod scenarios;
mod transfers;
mod zones;

use super::cluster::{Cluster, SESSION_MS};
use super::node::SimNode;
use crate::runner::count;
use dohle_base::config::quorum_options::QUORUM_ACKS;
use dohle_base::config::transport_options::TRANSPORT;
use dohle_base::types::{NodeId, Offset, TopicId};
use dohle_controller::command::{Command, RegisterBroker};
use dohle_controller::testing::registration;
use dohle_log::PartitionLog;

const ZONES: [&str; 3] = ["a", "b", "c"];

#[derive(Debug)]
pub(super) struct QuorumRun {
    /// The largest high watermark that any node has had.
    committed: (TopicId, Offset),
    /// The node whose flushes do not complete, and until when.
    slow_disk: Option<(usize, u64)>,
    has_zones: bool,
}

impl Cluster {
    /// Call this before `with_ensemble`. With zones, every change of the ISR starts a new leader epoch.
    pub(crate) fn enable_quorum_acks(&mut self, has_zones: bool) {
        self.quorum = Some(QuorumRun {
            committed: (TopicId::ZERO, Offset::ZERO),
            slow_disk: None,
            has_zones,
        });
        self.switch_quorum_acks(true);
        if has_zones {
            for at in 0..self.nodes.len() {
                let id = self.nodes[at].id;
                self.decide(Command::RegisterBroker(RegisterBroker {
                    directories: self.nodes[at].directories(),
                    ..registration(id, self.zone_of(id))
                }));
            }
            self.set_option(TRANSPORT, "bucket");
        }
    }

    pub(super) fn zone_of(&self, id: i32) -> Option<&'static str> {
        let has_zones = self.quorum.as_ref()?.has_zones;
        has_zones.then_some(ZONES[id as usize % ZONES.len()])
    }

    /// Without an ensemble, this skips the validation, as a broker's default does.
    pub(super) fn switch_quorum_acks(&mut self, is_enabled: bool) {
        match self.ensemble {
            Some(_) => self.change_option(QUORUM_ACKS, &is_enabled.to_string()),
            None => self.set_option(QUORUM_ACKS, &is_enabled.to_string()),
        }
    }

    /// Moves the leadership without a drain.
    fn elect(&mut self, leader: i32) {
        let mut replicas: Vec<i32> = self.state().replicas.iter().map(|id| id.0).collect();
        replicas.sort_by_key(|id| *id != leader);
        self.move_to(&replicas);
        self.call_controller(0, Command::RebalanceLeaders(1));
    }

    pub(super) fn disturb_quorum(&mut self) {
        let Some(run) = &mut self.quorum else { return };
        let is_over = |(_, until): &mut (usize, u64)| *until <= self.now || self.is_calm;
        if let Some((at, _)) = run.slow_disk.take_if(is_over) {
            self.nodes[at].is_disk_busy = false;
        }
        if self.is_calm {
            return;
        }
        let at = self.chance.below(self.nodes.len() as u64) as usize;
        match self.chance.below(3_000) {
            0..=29 if run.slow_disk.is_none() => {
                run.slow_disk = Some((at, self.now + self.chance.below(3 * SESSION_MS)));
                self.nodes[at].is_disk_busy = true;
            }
            30 => self.switch_quorum_acks(false),
            31..=36 => self.switch_quorum_acks(true),
            37..=41 if !self.state().is_reassigned() => self.elect(self.nodes[at].id),
            42 => self.disturb_leader(),
            _ => {}
        }
    }

    /// Checks the running replicas against the controller's metadata. `history` compares their records.
    pub(super) fn check_quorum(&mut self) -> Result<(), String> {
        if self.quorum.is_none() || self.is_unclean || !self.is_durable() {
            return Ok(());
        }
        let (topic, state) = (self.topic(), self.state());
        let run = self.quorum.as_mut().unwrap();
        if run.committed.0 != topic {
            run.committed = (topic, Offset::ZERO);
        }
        let is_intact = |node: &&SimNode| !node.is_damaged;
        let replicas = self.nodes.iter().filter(is_intact);
        let mut replicas: Vec<_> = replicas
            .filter_map(|node| Some((NodeId(node.id), node.partition_of(topic).ok()?)))
            .collect();
        for (_, replica) in &replicas {
            run.committed.1 = run.committed.1.max(replica.offsets().high_watermark);
        }
        replicas.retain(|(id, _)| state.is_electable(*id));
        let (committed, mut lagging) = (run.committed.1, Vec::new());
        for (id, replica) in &replicas {
            if replica.reign() == Ok(state.reign()) && replica.offsets().log_end < committed {
                return Err(format!("leader {id} serves, and lacks committed records"));
            }
            if replica.with_log(|log| log.durable_offset()) < committed {
                lagging.push(id.0);
            }
        }
        count("lagging members", lagging.len() as u64);
        if lagging.len() > usize::from(state.quorum_set().is_some()) {
            return Err(format!(
                "each of {lagging:?} lacks committed records below {committed}: {state:?}"
            ));
        }
        replicas.retain(|(id, _)| state.is_quorum_member(*id));
        for (rank, (id, one)) in replicas.iter().enumerate() {
            for (other_id, other) in &replicas[..rank] {
                if one.with_log(|one| other.with_log(|other| diverge(one, other))) {
                    return Err(format!("the logs of members {id} and {other_id} diverge"));
                }
            }
        }
        Ok(())
    }
}

fn diverge(one: &PartitionLog, other: &PartitionLog) -> bool {
    let last = one.log_end_offset().min(other.log_end_offset()).plus(-1);
    last >= one.log_start_offset().max(other.log_start_offset())
        && one.epoch_of(last) != other.epoch_of(last)
}
