//! What scenarios have nodes do, by their ids and one after the other.

use super::cluster::Cluster;
use super::fetches::Fetch;
use crate::disk::CrashOutcome;

impl Cluster {
    /// A follower gets all that its leader has, and its leader hears that it has it; what it answers does not come any more.
    pub(crate) fn copies(&mut self, node: usize) {
        let leader = self.state().leader.0 as usize - 1;
        let end = |cluster: &Cluster, at: usize| {
            let partition = cluster.nodes[at].partition.as_ref().unwrap();
            partition.offsets().log_end
        };
        for _ in 0..50 {
            self.fetch(node - 1);
            if self.durable {
                self.nodes[leader].flush();
                self.nodes[node - 1].flush();
            }
            let is_answered = matches!(self.nodes[node - 1].fetch, Fetch::Answered(_));
            if is_answered && end(self, node - 1) == end(self, leader) {
                return;
            }
        }
        panic!("node {node} does not get what its leader has");
    }

    /// The same, but for its leader's disk, which has nothing of it yet.
    pub(super) fn copies_from_memory(&mut self, node: usize) {
        let leader = self.state().leader.0 as usize - 1;
        let end = |cluster: &Cluster, at: usize| {
            let partition = cluster.nodes[at].partition.as_ref().unwrap();
            partition.offsets().log_end
        };
        while end(self, node - 1) < end(self, leader) {
            self.fetch(node - 1);
            self.nodes[node - 1].flush();
        }
    }

    pub(crate) fn fails(&mut self, node: usize, luck: CrashOutcome) {
        self.lose_power(node - 1, luck);
        self.is_gone(node);
    }

    /// The controller takes a node to be gone, and all others hear of it.
    pub(crate) fn is_gone(&mut self, node: usize) {
        self.fence(node - 1, true);
        self.all_but(node);
    }

    /// They hear of all that was decided.
    pub(crate) fn all_but(&mut self, node: usize) {
        for at in (0..self.nodes.len()).filter(|at| at + 1 != node) {
            self.learn_all(at);
        }
    }

    pub(super) fn starts(&mut self, node: usize) {
        self.start(node - 1);
        self.all_but(node);
    }

    pub(crate) fn leader(&self) -> i32 {
        self.state().leader.0
    }
}
