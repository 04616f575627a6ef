//! Simulates bootstrapping, growing and joining a cluster in any order, while any disk may be wiped or restored.
//!
//! Either the nodes know only the list of voters and start at random times, or the first node has run alone and has a history. At least one
//! disk always keeps the committed history. If too many voters lose their disks, no leader can be elected. The run then checks only that no
//! second cluster was created and no commit was undone. Otherwise the cluster must recover without an operator.

use crate::disk::CrashOutcome;
use crate::history::History;
use crate::plan::InitialCluster;
use crate::run::Run;
use crate::runner::{Simulation, count, soak_and_replay};
use crate::world::{Event, World};
use dohle_base::types::{NodeId, Zxid};
use dohle_zab::mutation::Mutation;
use dohle_zab::{Peer, Voters};

/// Mutations and the seeds that detect them, in the same format as in `mutations`.
pub(crate) const FOUND: &[(Mutation, i32, u64)] = &[
    (Mutation::FoundsWithoutAllVoters, 3, 6),
    (Mutation::AnyDiskVotes, 3, 179),
    (Mutation::FoundingUnmarked, 3, 5),
    (Mutation::LinksJudgedOnce, 1, 17),
];

impl World {
    /// Starts some nodes much later than others.
    pub(crate) fn begin_late(&mut self) {
        if self.plan.beginning == InitialCluster::Given {
            return;
        }
        let timeout = self.plan.settings.timeout_ms * 1000;
        for node in self.nodes() {
            if self.chance.permille(500) {
                let until = self.chance.below(8 * timeout);
                self.server(node).away_until = until;
                self.schedule(until, Event::Start(node));
            }
        }
        match self.plan.beginning {
            InitialCluster::Grown { at } => self.schedule(at, Event::Grow),
            InitialCluster::Refounded { at } => self.schedule(at, Event::Refound),
            InitialCluster::Given | InitialCluster::Founded => {}
        }
    }

    /// Restarts the first node with the other voters in its configuration.
    pub(crate) fn grow(&mut self) {
        self.note(|| "1 is one of several from now on".into());
        self.crash(NodeId(1), CrashOutcome::Everything);
    }

    /// If the first node stopped before its first proposal reached any disk, no cluster ever existed, and its epoch may be reused.
    pub(crate) fn forget_false_start(&mut self, node: NodeId) {
        let is_grown = matches!(self.plan.beginning, InitialCluster::Grown { .. });
        let mut running = self
            .servers
            .values()
            .filter_map(|server| server.running.as_ref());
        let is_first = is_grown && node == NodeId(1) && self.history.is_false_start_of(node);
        if is_first && running.all(|one| one.peer().is_new()) {
            self.history = History::default();
        }
    }

    /// `ensemble.voters` of a node that starts now.
    pub(crate) fn configured_at(&self, node: NodeId) -> Voters {
        match self.plan.beginning {
            InitialCluster::Grown { at } if node == NodeId(1) && self.now < at => {
                Voters::of([node])
            }
            _ => self.configured.clone(),
        }
    }

    /// Replaces a node's disk with an empty one, or with one that it had before.
    ///
    /// No vote is bound to a disk until another voter's history records every voter's disk, so nothing is replaced before then. A node that is configured as
    /// the only voter keeps its disk, because it would immediately bootstrap a new cluster.
    pub(crate) fn exchange_disk(&mut self, node: NodeId) {
        let others = self.servers.iter().filter(|(other, _)| **other != node);
        let mut peers = others.filter_map(|(_, server)| server.running.as_ref());
        let is_kept = peers.any(|running| {
            let peer = running.peer();
            let mut voters = peer.voters_applied().iter();
            peer.delivered() > Zxid::ZERO
                && peer.is_voter()
                && voters.all(|(_, voter)| voter.directory.is_some())
        });
        let is_alone = node == NodeId(1) && self.configured_at(node).len() == 1;
        if !is_kept || is_alone || self.servers[&node].running.is_none() {
            return;
        }
        count("wipes", 1);
        let is_put_back = !self.servers[&node].shelf.is_empty() && self.chance.permille(400);
        self.note(|| format!("{node} has another disk, one that it had before: {is_put_back}"));
        self.crash(node, CrashOutcome::Everything);
        self.history.forget(node);
        let mut chance = self.chance.clone();
        match is_put_back {
            true => self.server(node).put_back(&mut chance),
            false => self.server(node).wipe(&mut chance),
        }
        self.chance = chance;
    }

    /// Whether a history exists, but too few voters still have their disks to form a quorum. The list of voters is that of the most up-to-date voter.
    /// A disk can also be lost while its last response is in flight, just before a change of the voters makes it essential.
    pub(crate) fn is_quorum_lost(&self) -> bool {
        let peers = self.servers.values().filter_map(|s| s.running.as_ref());
        let peers: Vec<&Peer> = peers.map(|running| running.peer()).collect();
        let has_all_disks = self.servers.values().all(|server| server.shelf.is_empty());
        let is_starting = (self.servers.values()).any(|it| it.running.is_none() && !it.is_retired);
        if has_all_disks || is_starting || peers.iter().all(|peer| peer.is_new()) {
            return false;
        }
        let voting = peers.into_iter().filter(|peer| peer.is_voter());
        let best = voting.max_by_key(|peer| (peer.current_epoch(), peer.last_zxid()));
        best.is_none_or(|best| {
            let present = best.voters().iter().filter(|(node, voter)| {
                let disk = self.servers.get(node).map(|server| server.directory);
                voter.directory.is_none() || voter.directory == disk
            });
            present.count() < best.voters().majority()
        })
    }
}

fn run(seed: u64, voters: i32) -> Run {
    Run {
        founds: true,
        ..Run::new(seed, voters)
    }
}

static SIMULATION: Simulation =
    Simulation::new(&|seed, ()| run(seed, [3, 3, 5, 1][seed as usize % 4]).play());
soak_and_replay!(SIMULATION);

#[test]
fn there_is_one_cluster_in_whatever_order_it_comes_to_be() {
    SIMULATION.cover_steps(1, 400_000, &[("wipes", 21), ("commits", 1_001)]);
}

#[test]
fn a_first_proposal_that_was_passed_over_holds_up_no_founding() {
    run(7_001_613, 3).check();
}

#[test]
fn two_clusters_may_begin_with_the_same_request() {
    run(9_001_474, 5).check();
}

#[test]
fn a_server_that_led_alone_and_wrote_nothing_founds_with_the_others() {
    run(9_001_862, 5).check();
}

#[test]
fn a_leader_that_was_lost_after_newleader_does_not_count_as_new() {
    run(9_002_952, 3).check();
}

#[test]
fn every_mutation_of_founding_is_found() {
    crate::mutations::find_all(FOUND, run);
}
