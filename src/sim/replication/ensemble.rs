//! The ensemble that orders a cluster's metadata: the real peers with their own network and disks (`sim::world`), on the clock of
//! the partition. Whatever befalls a peer befalls its node.
//!
//! A command is a request there, and is decided where it stands in the order. A leader, who decides on everything that it has proposed,
//! decides the same: nothing comes in between.

use std::collections::BTreeMap;

use crate::chance::Chance;
use crate::history::RequestId;
use crate::plan::Plan;
use crate::world::World;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::Command;
use dohle_zab::mutation::Mutation;

#[derive(Debug)]
pub(super) struct Ensemble {
    world: World,
    /// What is on its way: whose it is, by its place among the nodes.
    commands: BTreeMap<RequestId, (usize, Command)>,
    /// How much of the order is decided.
    decided: usize,
    /// Up to where each version of the partition's metadata goes.
    versions: Vec<Zxid>,
    /// Of each node, the start of its process that the cluster knows of.
    lives: Vec<u64>,
    pub(super) is_calm: bool,
}

/// Where a node's process is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Same,
    /// The one that was known is gone, and there may be another.
    Gone,
    /// Another one has caught up with the ensemble: its node's so manieth.
    New(u64),
}

impl Ensemble {
    /// The first version of metadata is there without it.
    pub(super) fn new(nodes: usize, chance: &mut Chance) -> Self {
        let mut chance = Chance::new(chance.next());
        let plan = Plan::of_a_cluster(nodes as i32, &mut chance);
        Self {
            world: World::of(plan, chance, Mutation::None, false),
            commands: BTreeMap::new(),
            decided: 0,
            versions: vec![Zxid::ZERO],
            lives: vec![1; nodes],
            is_calm: false,
        }
    }

    /// One command a node at a time.
    pub(super) fn is_asked_by(&self, at: usize) -> bool {
        self.commands.values().any(|(asker, _)| *asker == at)
    }

    pub(super) fn ask(&mut self, at: usize, command: Command) {
        let asked = self.world.ask_for(node(at));
        let request = asked.unwrap_or_else(|violation| panic!("{violation}"));
        self.commands.insert(request, (at, command));
    }

    /// Until so many milliseconds of the clock: what is committed that was not before.
    pub(super) fn run_until(&mut self, now: u64) -> Vec<(Zxid, usize, Command)> {
        while self.world.next_at().is_some_and(|at| at <= now * 1000) {
            let step = self.world.step();
            step.unwrap_or_else(|violation| panic!("{violation}"));
        }
        let order = self.world.history.requests_from(self.decided);
        self.decided += order.len();
        let commands = order.into_iter().filter_map(|(zxid, request)| {
            let (at, command) = self.commands.remove(&request?)?;
            Some((zxid, at, command))
        });
        commands.collect()
    }

    /// Of so many versions those that are new are of this moment.
    pub(super) fn has_decided(&mut self, versions: usize, zxid: Zxid) {
        self.versions.resize(versions, zxid);
    }

    /// The last version that a node has applied.
    pub(super) fn known_by(&self, at: usize) -> usize {
        let running = self.world.servers[&node(at)].running.as_ref();
        let applied = running.map_or(Zxid::ZERO, |running| running.app.zxid);
        self.versions.partition_point(|zxid| *zxid <= applied) - 1
    }

    pub(super) fn process(&self, at: usize, is_running: bool) -> Process {
        let server = &self.world.servers[&node(at)];
        let is_known = server.life <= self.lives[at];
        let is_down = server.running.is_none() && server.life > 0;
        match &server.running {
            _ if is_running && (!is_known || is_down) => Process::Gone,
            Some(running) if !is_running && running.peer.is_current() => Process::New(server.life),
            _ => Process::Same,
        }
    }

    /// The cluster knows the process that runs.
    pub(super) fn knows_process(&mut self, at: usize) {
        self.lives[at] = self.world.servers[&node(at)].life;
    }

    /// Until when it does nothing, in milliseconds.
    pub(super) fn paused_until(&self, at: usize) -> u64 {
        self.world.servers[&node(at)].paused_until / 1000
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.world.network.is_cut(node(from), node(to))
    }

    pub(super) fn calm_down(&mut self) {
        if !std::mem::replace(&mut self.is_calm, true) {
            self.world.make_all_well();
        }
    }

    pub(super) fn describe(&self) -> String {
        let open = &self.commands;
        format!("{}, {open:?}", self.world.what_is_amiss())
    }
}

fn node(at: usize) -> NodeId {
    NodeId(at as i32 + 1)
}
