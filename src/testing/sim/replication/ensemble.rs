//! The ensemble that orders a cluster's metadata. It runs the real peers with their own network and disks (`sim::world`), on the partition's
//! clock. A peer's faults also affect its node.
//!
//! Each command is a ZAB request, and is evaluated at its position in the committed order. A real leader gets the same result, because it
//! evaluates a command against all its earlier proposals.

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
    /// The pending commands, each with the index of the node that sent it.
    commands: BTreeMap<RequestId, (usize, Command)>,
    /// The number of committed proposals that have been evaluated.
    decided: usize,
    /// The zxid of each version of the partition's metadata.
    versions: Vec<Zxid>,
    /// The start count of each node's process, as last seen by the cluster.
    lives: Vec<u64>,
    pub(super) is_calm: bool,
}

/// The state of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Same,
    /// The known process has exited. A new one may be starting.
    Gone,
    /// A new process has caught up with the ensemble. The value is its node's start count.
    New(u64),
}

impl Ensemble {
    /// The first metadata version exists without going through the ensemble.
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

    /// Whether a node has a pending command. Each node has at most one.
    pub(super) fn has_request_from(&self, at: usize) -> bool {
        self.commands
            .values()
            .any(|(requester, _)| *requester == at)
    }

    pub(super) fn submit(&mut self, at: usize, command: Command) {
        let submitted = self.world.submit_write(node(at));
        let request = submitted.unwrap_or_else(|violation| panic!("{violation}"));
        self.commands.insert(request, (at, command));
    }

    /// Runs until `now`, in milliseconds, and returns the newly committed commands.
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

    /// Assigns `zxid` to the new metadata versions, up to a total of `versions`.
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
            Some(running) if !is_running && running.peer().is_current() => {
                Process::New(server.life)
            }
            _ => Process::Same,
        }
    }

    /// Marks the node's running process as known to the cluster.
    pub(super) fn knows_process(&mut self, at: usize) {
        self.lives[at] = self.world.servers[&node(at)].life;
    }

    /// The end of a node's pause, in milliseconds.
    pub(super) fn paused_until(&self, at: usize) -> u64 {
        self.world.servers[&node(at)].paused_until / 1000
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.world.network.is_cut(node(from), node(to))
    }

    pub(super) fn end_faults(&mut self) {
        if !std::mem::replace(&mut self.is_calm, true) {
            self.world.end_faults();
        }
    }

    pub(super) fn describe(&self) -> String {
        let open = &self.commands;
        format!("{}, {open:?}", self.world.describe_health())
    }
}

fn node(at: usize) -> NodeId {
    NodeId(at as i32 + 1)
}
