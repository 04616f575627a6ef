//! All voters lose their disks at once, and bootstrap a new cluster with the same `cluster.id`. The observers still have the old cluster's data.
//!
//! If there are several voters, they refuse to bootstrap once they learn of the old cluster, so the observers stay down until every voter knows the
//! new cluster mark. A single voter bootstraps without contacting other nodes, so the observers may connect to it at any time. The observers must
//! neither lose their data nor accept any from the new cluster. After the faults end, an operator wipes their disks, as their error message
//! instructs.

use std::collections::BTreeSet;

use crate::disk::CrashOutcome;
use crate::history::{History, Observation, Property, Violation, violated};
use crate::world::{Event, World};
use dohle_base::types::NodeId;

/// The original cluster.
#[derive(Debug, Default)]
pub(crate) struct FormerCluster {
    history: History,
    /// The nodes whose disks still belong to it.
    servers: BTreeSet<NodeId>,
}

impl World {
    pub(crate) fn refound(&mut self) {
        self.note(|| "all voters get empty disks".into());
        for node in self.nodes() {
            self.crash(node, CrashOutcome::Everything);
            if self.configured.contains(node) || self.servers[&node].cluster_id.is_none() {
                self.empty_disk(node);
            } else {
                self.former.servers.insert(node);
            }
        }
        self.former.history = std::mem::take(&mut self.history);
        // Requests to the original cluster do not apply to the new one.
        self.events
            .cancel(|event| matches!(event, Event::Request(..)));
    }

    fn empty_disk(&mut self, node: NodeId) {
        let mut chance = self.chance.clone();
        self.server(node).wipe(&mut chance);
        self.chance = chance;
    }

    /// Whether a node of the original cluster must stay down for longer.
    pub(crate) fn waits_for_founding(&mut self, node: NodeId) -> bool {
        let mut voters = self.configured.nodes();
        let waits = self.former.servers.contains(&node)
            && self.configured.len() > 1
            && voters.any(|voter| self.servers[&voter].cluster_id.is_none());
        drop(voters);
        if waits {
            let at = self.now + self.plan.settings.timeout_ms * 250;
            self.schedule(at, Event::Start(node));
        }
        waits
    }

    /// Simulates an operator who wipes the rejected nodes of the original cluster.
    pub(crate) fn empty_former_disks(&mut self) {
        for node in std::mem::take(&mut self.former.servers) {
            self.crash(node, CrashOutcome::Everything);
            self.empty_disk(node);
        }
    }

    /// Checks each node against the history of its own cluster.
    pub(crate) fn judge(&mut self, observation: Observation) -> Result<(), Violation> {
        match observation {
            _ if self.damages.is_forked => Ok(()),
            Observation::Started { node, .. }
            | Observation::Restored { node, .. }
            | Observation::Delivered { node, .. }
                if self.former.servers.contains(&node) =>
            {
                self.former.history.observe(observation).or_else(|found| {
                    let reason = format!("{node} takes another cluster for its own: {}", found.why);
                    violated(Property::OneCluster, reason)
                })
            }
            Observation::Read { node, .. } if self.former.servers.contains(&node) => {
                let reason = format!("{node} answers a client by the leader of another cluster");
                violated(Property::OneCluster, reason)
            }
            _ => self.history.observe(observation),
        }
    }
}
