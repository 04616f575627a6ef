//! A cluster with one replicated partition: its nodes, the controller's metadata image, each node's metadata version, and the faults.
//!
//! Each step performs one small action on one node. The partition's clients are in `world`.

use std::fmt::Display;

use super::controller::{DURABLE_ACKS, options, topic_option};
use super::ensemble::{Ensemble, Process};
use super::mutation::Mutation;
use super::node::SimNode;
use super::quorum::QuorumRun;
use super::versions::{TOPIC, Version, state_in};
use crate::chance::Chance;
use crate::disk::CrashOutcome;
use crate::runner::{count, trace};
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, NodeId, TimestampMs, TopicId};
use dohle_controller::command::{Command, RegisterBroker, Reply};
use dohle_controller::features::ELIGIBLE_LEADER_REPLICAS;
use dohle_controller::image::MetadataImage;
use dohle_controller::records::{ConfigResourceType, DirectoryId, FeatureLevelRecord, Record};
use dohle_controller::testing::{cluster_of, commit, partition_of, registration, run};
use dohle_controller::{MetadataDelta, PartitionState};
use dohle_host::clock::testing::SIMULATED;

pub(super) const NODES: i32 = 5;
pub(super) const LAG_MS: i64 = 200;
/// A silent node is fenced after this time.
pub(crate) const SESSION_MS: u64 = 100;

pub(crate) struct Cluster {
    pub(crate) chance: Chance,
    pub(crate) now: u64,
    pub(crate) nodes: Vec<SimNode>,
    pub(super) image: MetadataImage,
    /// The ensemble that orders metadata changes. Without one, changes commit immediately.
    pub(super) ensemble: Option<Box<Ensemble>>,
    pub(crate) versions: Vec<Version>,
    pub(crate) mutation: Mutation,
    pub(crate) durable: bool,
    pub(super) fetches: u64,
    /// Nodes may restart as a release without pipelined replication.
    pub(super) mixes_releases: bool,
    /// Whether disks are replaced by empty ones. A disk that may have the only copy of a record is never replaced.
    pub(super) loses_disks: bool,
    /// A node has damaged files, so no other disk may be lost.
    pub(super) has_damage: bool,
    /// A restarting node looks for missing logs and old copies.
    pub(super) checks_disks: bool,

    /// If set, leaders rely only on their leases. It has the expiry time of each node's lease.
    pub(crate) leases: Option<Vec<u64>>,
    /// Whether the topic is occasionally deleted and recreated.
    pub(super) remakes_topics: bool,
    /// Whether unclean leader elections are enabled.
    pub(crate) is_unclean: bool,
    /// The terms of uncleanly elected leaders that the history has not recorded yet.
    pub(super) unclean: Vec<(TopicId, LeaderEpoch)>,
    /// The last leader that asked to give up its leadership, and the partition epoch at that time.
    pub(super) yielding: Option<(NodeId, i32)>,
    /// Every leader that asked to resign on suspicion, and the partition epoch at that time.
    pub(super) resigned: Vec<(NodeId, i32)>,
    /// Whether machines occasionally get each other's disks.
    pub(super) mixes_up_disks: bool,
    /// The two nodes whose disks are currently swapped.
    mixed_up: Option<(usize, usize)>,
    /// The topic has tiered storage, so the simulated controller would reject any change of its options.
    pub(crate) is_tiered: bool,
    /// A follower that restarts its log does not get the leader's producer state.
    pub(crate) drops_producer_state: bool,
    /// Set if the topic may have `quorum.acks`.
    pub(super) quorum: Option<QuorumRun>,
    /// Whether the faults have ended.
    pub(crate) is_calm: bool,
    /// Distinguishes the clusters of one run.
    pub(crate) trace_prefix: &'static str,
}

impl Cluster {
    /// With `durable`, acknowledged records are on disk and machines can lose power. Without it, only processes crash.
    pub(crate) fn new(mut chance: Chance, durable: bool, mutation: Mutation) -> Self {
        let loses_disks = chance.permille(500);
        SIMULATED.set(Some(Tick(1)));
        let dirs = chance.between(1, 2) as usize;
        let nodes = (1..=NODES).map(|id| SimNode::new(id, dirs, LAG_MS));
        let nodes: Vec<SimNode> = nodes.collect();
        let mut image = cluster_of(&[]);
        for node in &nodes {
            let command = Command::RegisterBroker(RegisterBroker {
                directories: node.directories(),
                ..registration(node.id, None)
            });
            assert_eq!(run(&mut image, command), Reply::RegisterBroker(Ok(())));
        }
        partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
        let options = options(durable).map(|(key, value)| topic_option(key, value));
        commit(&mut image, &options);
        if mutation == Mutation::LastInSyncStays {
            let record = FeatureLevelRecord {
                name: ELIGIBLE_LEADER_REPLICAS.to_owned(),
                level: 0,
            };
            commit(&mut image, &[Record::FeatureLevel(record)]);
        }
        let mut cluster = Self {
            chance,
            now: 1,
            nodes,
            image,
            ensemble: None,
            versions: Vec::new(),
            mutation,
            durable,
            fetches: 0,
            mixes_releases: false,
            loses_disks,
            has_damage: false,
            checks_disks: true,

            leases: Some(vec![0; NODES as usize]),
            remakes_topics: false,
            is_unclean: false,
            yielding: None,
            resigned: Vec::new(),
            unclean: Vec::new(),
            mixes_up_disks: false,
            mixed_up: None,
            is_tiered: false,
            drops_producer_state: false,
            quorum: None,
            is_calm: false,
            trace_prefix: "",
        };
        let all = MetadataDelta::whole(&cluster.image);
        cluster.publish(all);
        (0..cluster.nodes.len()).for_each(|at| cluster.serve(at));
        cluster
    }

    /// Adds an ensemble on the same nodes. Call it before the first step.
    pub(crate) fn with_ensemble(mut self) -> Self {
        let ensemble = Ensemble::new(self.nodes.len(), &mut self.chance);
        self.ensemble = Some(Box::new(ensemble));
        self
    }

    /// The latest metadata version that has reached a node.
    fn last_known(&self, at: usize) -> usize {
        let all = self.versions.len() - 1;
        let ensemble = self.ensemble.as_ref();
        ensemble.map_or(all, |ensemble| ensemble.known_by(at))
    }

    pub(crate) fn pass(&mut self, ms: u64) {
        self.now += ms;
        SIMULATED.set(Some(Tick(self.now)));
    }

    pub(crate) fn time(&self) -> TimestampMs {
        TimestampMs(self.now as i64)
    }

    /// The controller's version of the metadata.
    pub(crate) fn latest(&self) -> &Version {
        &self.versions[self.versions.len() - 1]
    }

    pub(crate) fn state(&self) -> PartitionState {
        state_in(&self.image)
    }

    /// The current topic id.
    pub(super) fn topic(&self) -> TopicId {
        self.image.topic_id(TOPIC).unwrap_or_default()
    }

    /// The nodes that currently have a replica of the partition.
    pub(crate) fn replicas(&self) -> Vec<&SimNode> {
        let replicas = self.state().replicas;
        let nodes = self.nodes.iter();
        nodes
            .filter(|node| replicas.contains(&NodeId(node.id)))
            .collect()
    }

    /// Whether every replica has all records, and all are committed.
    pub(crate) fn is_whole(&self) -> bool {
        let state = self.state();
        if state.isr.len() != state.replicas.len() || state.is_reassigned() {
            return false;
        }
        let partitions = self.replicas().into_iter().map(|node| &node.partition);
        let ends: Option<Vec<_>> = partitions
            .map(|partition| partition.as_ref().map(|partition| partition.offsets()))
            .collect();
        let Some(ends) = ends else { return false };
        let end = ends.first().map(|offsets| offsets.log_end);
        let has_all = ends
            .iter()
            .all(|offsets| Some(offsets.log_end) == end && Some(offsets.high_watermark) == end);
        has_all && !ends.is_empty()
    }

    /// Describes each node's state, for a run that fails to converge.
    pub(crate) fn describe(&self) -> String {
        let nodes = self.nodes.iter().map(|node| {
            let at = node.partition.as_ref().map(|partition| {
                let epochs = partition.with_log(|log| log.leader_epochs().clone());
                let position = partition.position();
                (partition.offsets(), position, epochs)
            });
            format!("node {} {:?} {at:?}", node.id, node.fetch)
        });
        let nodes: Vec<String> = nodes.collect();
        let ensemble = self.ensemble.as_ref().map(|ensemble| ensemble.describe());
        format!("{:?}, {nodes:#?}, {ensemble:?}", self.state())
    }

    /// Performs one random action. Returns the chosen node if it is running.
    pub(crate) fn step(&mut self) -> Option<usize> {
        let ms = self.chance.below(3);
        self.pass(ms);
        self.follow_ensemble();
        self.disturb_quorum();
        let at = self.chance.below(self.nodes.len() as u64) as usize;
        if self.is_paused(at) {
            let leases = self.leases.as_ref();
            let is_over = leases.is_none_or(|leases| leases[at] <= self.now);
            if is_over && self.chance.permille(100) {
                self.fence(at, true);
            }
            return None;
        }
        if !self.nodes[at].is_running {
            match self.chance.below(20) {
                0 if self.ensemble.is_some() || self.is_away(at) || self.refuses_disks(at) => {}
                0 => self.start(at),
                1..=5 if self.now >= self.nodes[at].session_until => self.fence(at, true),
                _ => {}
            }
            return None;
        }
        self.renew_lease(at);
        match self.chance.below(80) {
            0..=41 => self.fetch(at),
            42..=59 => self.nodes[at].flush(),
            60..=69 => self.learn(at),
            70..=74 => self.change_isr(at),
            75 => {
                let (which, now) = (self.chance.below(6), self.time());
                self.nodes[at].upkeep(which, now);
            }
            76 => self.fence(at, false),
            77 => self.see_to_directories(at),
            78 if self.state().replicas.is_empty() => self.make_topic(),
            _ if !self.is_calm && self.chance.permille(50) => self.disturb(at),
            _ => {}
        }
        Some(at)
    }

    /// Renews a node's lease if its metadata is up to date.
    pub(crate) fn renew_lease(&mut self, at: usize) {
        let is_current = self.nodes[at].applied + 1 == self.versions.len();
        if let Some(leases) = &mut self.leases
            && is_current
        {
            leases[at] = self.now + SESSION_MS;
            self.nodes[at].lease.set(Tick(leases[at]));
        }
    }

    /// Refreshes a client's metadata version from a node. Clients ignore versions older than `knows`, which could send them back to a leader
    /// that does not know it was replaced.
    pub(crate) fn refresh_metadata(&mut self, knows: usize) -> usize {
        let running = self.running();
        let queried = self.chance.pick(&running);
        queried.map_or(knows, |node| self.nodes[node].applied.max(knows))
    }

    /// A node's crash count, and the leadership term that it knows of.
    pub(super) fn reign_known_to(&self, at: usize) -> (u64, LeaderEpoch) {
        let node = &self.nodes[at];
        (node.deaths, self.versions[node.applied].state.reign())
    }

    fn running(&self) -> Vec<usize> {
        let nodes = 0..self.nodes.len();
        nodes.filter(|at| self.nodes[*at].is_running).collect()
    }

    pub(crate) fn is_paused(&self, at: usize) -> bool {
        self.nodes[at].paused_until > self.now && !self.is_calm
    }

    fn is_away(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        node.stays_down || node.away_until > self.now && !self.is_calm
    }

    pub(crate) fn disturb(&mut self, at: usize) {
        match self.chance.below(16) {
            15 if !self.durable => self.switch_durable_acks_on(),
            // A reassignment could remove the only good copies.
            4..=6 if self.has_damage => {}
            4..=6 => self.reassign(),
            13 if self.remakes_topics => self.delete_topic(),
            14 => self.move_log(at),
            12 if self.is_tiered => {}
            12 => {
                let least = if self.loses_disks { 2 } else { 1 };
                let minimum = self.chance.between(least, 3);
                self.change_minimum(minimum);
            }
            // An ensemble injects the remaining faults itself.
            _ if self.ensemble.is_some() => {}
            0..=2 => self.nodes[at].paused_until = self.now + self.chance.latency(SESSION_MS * 2),
            // All nodes lose power at once, and one stays down.
            3 => {
                (0..self.nodes.len()).for_each(|at| self.crash(at));
                self.replace_disk(at);
                let away = self.chance.below(self.nodes.len() as u64) as usize;
                self.nodes[away].away_until = self.now + self.chance.latency(SESSION_MS * 5);
                if self.mixes_up_disks && at != away && self.mixed_up.is_none() {
                    self.note(at, format_args!("and {} get each other's disks", away + 1));
                    self.exchange_disks(at, away);
                    self.mixed_up = Some((at, away));
                }
            }
            7 => {
                self.crash(at);
                self.replace_disk(at);
            }
            _ => self.crash(at),
        }
    }

    /// Crashes a node, and delays its restart.
    pub(crate) fn keep_away(&mut self, at: usize, ms: u64) {
        if self.nodes[at].is_running {
            self.crash(at);
        }
        self.nodes[at].away_until = self.now + ms;
    }

    /// Pauses or crashes the leader, for simulations that need more leader changes. If there is an ensemble, it controls these faults instead.
    pub(crate) fn disturb_leader(&mut self) {
        let Ok(at) = usize::try_from(self.state().leader.0 - 1) else {
            return;
        };
        if self.is_calm || self.ensemble.is_some() || !self.nodes[at].is_running {
            return;
        }
        match self.chance.permille(700) {
            true => self.nodes[at].paused_until = self.now + self.chance.latency(SESSION_MS * 7),
            false => self.crash(at),
        }
    }

    /// Whether all acknowledged records are on disk, including those from before `durable.acks` was enabled.
    pub(super) fn is_durable(&self) -> bool {
        let options = self.image.configs(ConfigResourceType::Topic, TOPIC);
        let option = options.get(DURABLE_ACKS).map(ToString::to_string);
        let state = self.state();
        self.durable && state.replicas.is_empty()
            || option.as_deref() == Some("true") && !state.volatile
    }

    /// Crashes a node, or sometimes stops it cleanly without a handover.
    pub(super) fn crash(&mut self, at: usize) {
        let outcome = match self.is_durable() {
            true => self.chance.pick(&[
                CrashOutcome::Nothing,
                CrashOutcome::Some,
                CrashOutcome::Everything,
            ]),
            false => None,
        };
        let outcome = outcome.unwrap_or(CrashOutcome::Everything);
        if self.chance.permille(150) {
            return self.stop(at, outcome);
        }
        if self.chance.permille(300) {
            self.nodes[at].begins_something(&mut self.chance);
        }
        self.lose_power(at, outcome);
    }

    /// Stops a node's process cleanly. `outcome` determines whether the machine then loses power.
    pub(super) fn stop(&mut self, at: usize, outcome: CrashOutcome) {
        self.note(at, "stops");
        let known = &self.versions[self.nodes[at].applied].image;
        let epoch = known.broker(NodeId(self.nodes[at].id));
        let epoch = epoch.map(|broker| broker.epoch);
        self.nodes[at].stop(epoch, outcome, &mut self.chance);
    }

    pub(crate) fn lose_power(&mut self, at: usize, outcome: CrashOutcome) {
        let offsets = self.nodes[at].partition.as_ref();
        let offsets = offsets.map(|partition| partition.offsets());
        self.note(at, format_args!("loses its power at {offsets:?}"));
        self.owe(at);
        self.nodes[at].crash(outcome, &mut self.chance);
    }

    /// Records that a replica in the ISR or ELR must have all committed records on disk.
    fn owe(&mut self, at: usize) {
        let (me, state) = (NodeId(self.nodes[at].id), self.state());
        if !self.nodes[at].is_running || !state.is_electable(me) || state.quorum_set().is_some() {
            return;
        }
        let topic = self.topic();
        let partitions = self.nodes.iter().filter_map(|node| node.partition.as_ref());
        let committed = partitions.filter(|partition| partition.topic_id == topic);
        let committed = committed.map(|partition| partition.offsets().high_watermark.0);
        self.nodes[at].owes = (topic, committed.max().unwrap_or(0));
    }

    /// Gives a stopped node an empty disk. Does nothing if the node may have the last complete replica, or if the controller has not yet learned of
    /// another replaced disk. No implementation could avoid data loss in those cases.
    fn replace_disk(&mut self, at: usize) {
        let state = self.state();
        let me = NodeId(self.nodes[at].id);
        if self.has_damage {
            return;
        }
        let are_known = self
            .nodes
            .iter()
            .all(|node| node.id == me.0 || self.controller_knows_disk(node));
        // Do not count a leader that has asked to give up its leadership, because the controller will no longer count it either.
        let stays = |id: &&NodeId| self.yielding != Some((**id, state.partition_epoch));
        let mut have_everything = state.isr.iter().chain(state.elr().iter()).filter(stays);
        let has_copy = match state.quorum_set() {
            Some(members) => members.iter().filter(|id| stays(id) && **id != me).count() > 1,
            None => have_everything.any(|id| *id != me),
        };
        if self.is_durable() && self.loses_disks && are_known && has_copy {
            let which = self.chance.below(4) as usize;
            self.nodes[at].replace_disks(which);
            count("replaced disks", 1);
            self.note(at, "gets an empty disk");
        }
    }

    fn exchange_disks(&mut self, one: usize, other: usize) {
        if let Ok([one, other]) = self.nodes.get_disjoint_mut([one, other]) {
            one.exchange_disks(other);
        }
    }

    /// A node that starts with another node's disks reports an error and exits. An operator then swaps the disks back.
    fn refuses_disks(&mut self, at: usize) -> bool {
        let mixed_up = self
            .mixed_up
            .take_if(|(one, other)| [*one, *other].contains(&at));
        if let Some((one, other)) = mixed_up {
            let node = &self.nodes[at];
            assert!(!node.owns_disks(), "{} takes another's disks", node.id);
            self.exchange_disks(one, other);
        }
        mixed_up.is_some()
    }

    /// Whether the controller knows of the node's latest disk.
    fn controller_knows_disk(&self, node: &SimNode) -> bool {
        let broker = self.image.broker(NodeId(node.id));
        broker.is_some_and(|broker| broker.directories == self.directories(node))
    }

    /// The log directories that a node reports to the controller. With `ReplaceDiskUnseen`, these are the ones already registered.
    pub(super) fn directories(&self, node: &SimNode) -> Vec<DirectoryId> {
        match self.mutation {
            Mutation::ReplaceDiskUnseen => {
                let registered = self.image.broker(NodeId(node.id));
                registered.unwrap().directories.clone()
            }
            _ => node.directories(),
        }
    }

    pub(crate) fn log_event(&self, event: impl Display) {
        trace(self.now, || format!("{}{event}", self.trace_prefix));
    }

    pub(super) fn note(&self, at: usize, event: impl Display) {
        self.log_event(format_args!("node {} {event}", self.nodes[at].id));
    }

    /// Delivers the next few metadata changes to a node.
    pub(crate) fn learn(&mut self, at: usize) {
        let last = self.nodes[at].applied + self.chance.between(1, 3) as usize;
        self.learn_up_to(at, last.min(self.last_known(at)));
    }

    pub(crate) fn learn_all(&mut self, at: usize) {
        self.learn_up_to(at, self.last_known(at));
    }

    fn learn_up_to(&mut self, at: usize, last: usize) {
        let node = &mut self.nodes[at];
        while node.is_running && node.applied < last {
            node.applied += 1;
            node.learn(&self.versions[node.applied], self.mutation);
        }
        node.apply_isr_response();
    }

    /// Applies the commands that the ensemble has committed, and crashes or restarts each node along with its peer.
    fn follow_ensemble(&mut self) {
        let Some(mut ensemble) = self.ensemble.take() else {
            return;
        };
        if self.is_calm {
            ensemble.end_faults();
        }
        for (zxid, at, command) in ensemble.run_until(self.now) {
            let is_isr = matches!(command, Command::AlterPartition(_))
                || matches!(command, Command::AlterQuorum(_));
            let is_registered = matches!(command, Command::RegisterBroker(_));
            self.decide(command);
            ensemble.has_decided(self.versions.len(), zxid);
            if is_registered && let Some((_, version)) = &mut self.nodes[at].registration {
                *version = Some(self.versions.len() - 1);
            }
            if is_isr && self.nodes[at].is_running {
                let is_lost = !self.is_calm && self.chance.permille(100);
                self.answer_isr(at, is_lost);
            }
        }
        self.ensemble = Some(ensemble);
        (0..self.nodes.len()).for_each(|at| self.follow_process(at));
    }

    fn follow_process(&mut self, at: usize) {
        let Some(ensemble) = &mut self.ensemble else {
            return;
        };
        let node = &mut self.nodes[at];
        node.paused_until = ensemble.paused_until(at);
        match ensemble.process(at, node.is_running) {
            Process::Same => {}
            Process::Gone => {
                self.crash(at);
                if !self.is_calm && self.chance.permille(100) {
                    self.replace_disk(at);
                }
            }
            Process::New(life) => match node.registration {
                // The node serves only after it sees its registration. Until then, it would act in its previous process's role.
                Some((of, Some(version))) if of == life => {
                    if version <= ensemble.known_by(at) {
                        ensemble.knows_process(at);
                        self.serve(at);
                    }
                }
                _ if ensemble.has_request_from(at) => {}
                _ => {
                    node.registration = Some((life, None));
                    self.register(at);
                }
            },
        }
    }

    /// Starts a node's process, which registers again before it serves.
    pub(crate) fn start(&mut self, at: usize) {
        // The simulation creates its topic before the first start of the nodes.
        let is_checked = self.checks_disks && self.nodes[at].deaths > 0;
        self.nodes[at].before_registration = is_checked.then(|| self.image.clone());
        if self.mutation != Mutation::ServeUnregistered {
            self.register(at);
        }
        self.serve(at);
    }

    fn serve(&mut self, at: usize) {
        if let Some(leases) = &mut self.leases
            && std::mem::take(&mut leases[at]) > 0
        {
            // The lease belonged to the previous process.
            self.nodes[at].lease.set(Tick(0));
        }
        let known = self.last_known(at);
        self.nodes[at].applied = known;
        self.nodes[at].is_old_release = self.mixes_releases && self.chance.permille(500);
        self.nodes[at].start(&self.versions[known], self.mutation);
        let offsets = self.nodes[at].partition.as_ref();
        let offsets = offsets.map(|partition| partition.offsets());
        self.note(at, format_args!("starts at {offsets:?}"));
    }
}
