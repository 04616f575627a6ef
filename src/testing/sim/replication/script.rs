//! The steps that scenarios use. They identify nodes by id and run sequentially.

use super::cluster::Cluster;
use super::fetches::Fetch;
use crate::disk::CrashOutcome;

impl Cluster {
    /// Replicates all of the leader's records to a follower, until the leader knows that the follower has them. The last fetch response is not
    /// delivered.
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

    /// Like `copies`, but without flushing the leader's log.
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

    pub(crate) fn fails(&mut self, node: usize, outcome: CrashOutcome) {
        self.lose_power(node - 1, outcome);
        self.is_gone(node);
    }

    /// Fences a node, and delivers that change to all other nodes.
    pub(crate) fn is_gone(&mut self, node: usize) {
        self.fence(node - 1, true);
        self.all_but(node);
    }

    /// Delivers all metadata changes to every node except `node`.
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
