//! All voters lose their disks at once, and bootstrap a new cluster with the same `cluster.id`. The observers still have the old cluster's data.
//!
//! If there are several voters, they refuse to bootstrap once they learn of the old cluster, so the observers stay down until every voter knows the
//! new cluster mark. A single voter bootstraps without contacting other nodes, so the observers may connect to it at any time. The observers must
//! neither lose their data nor accept any from the new cluster. After the faults end, an operator wipes their disks, as their error message
//! instructs.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::disk::CrashOutcome;
use crate::history::{History, Observation, Property, Violation, violated};
use crate::network::Notice;
use crate::plan::InitialCluster;
use crate::world::{Event, World};
use dohle_base::types::NodeId;
use dohle_zab::admission::{LocalMembership, disconnect_reason, is_of_same_founding};
use dohle_zab::mutation::Mutation;
use dohle_zab::{Hello, PROTOCOL_VERSION};

/// `cluster.id`
const CLUSTER_ID: &str = "the-same";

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
            if self.configured.contains(node) || self.servers[&node].founding.is_none() {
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
            && voters.any(|voter| self.servers[&voter].founding.is_none());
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

    /// The first message that a node sends on a connection.
    pub(crate) fn hello(&self, node: NodeId) -> Hello {
        let server = &self.servers[&node];
        let running = server.running.as_ref();
        let is_new = running.and_then(|r| r.peer.hello(Uuid::nil()).is_new);
        let is_named = matches!(self.plan.beginning, InitialCluster::Refounded { .. });
        // Both clusters may have the same first request. Keep their marks distinct, as real random marks would be.
        let is_former = u64::from(self.former.servers.contains(&node));
        let founding = server.founding.map(|first| 2 * first + is_former);
        let founding = founding.filter(|_| is_named);
        Hello {
            version: PROTOCOL_VERSION,
            cluster_id: founding.map(|_| CLUSTER_ID.to_owned()),
            is_new,
            founding: founding.filter(|_| self.mutation != Mutation::FoundingUnmarked),
            node,
            directory: server.directory,
            is_voter: self.configured.contains(node),
            incarnation: Uuid::from_u128(server.life.into()),
        }
    }

    /// Closes connections that are no longer acceptable, as the real driver does before it sends anything.
    pub(crate) fn judge_links_again(&mut self, node: NodeId) {
        let is_named = matches!(self.plan.beginning, InitialCluster::Refounded { .. });
        if !is_named || self.mutation == Mutation::LinksJudgedOnce {
            return;
        }
        let hello = self.hello(node);
        let Some(running) = self.running(node) else {
            return;
        };
        let own = LocalMembership {
            cluster_id: hello.cluster_id.as_deref(),
            founding: hello.founding,
            leads: running.peer.is_elected(),
            voters: running.peer.voters(),
        };
        let ends = |_: &NodeId, theirs: &mut Hello| disconnect_reason(theirs, own).is_some();
        let ended: Vec<_> = running.hellos.extract_if(.., ends).collect();
        for (other, _) in ended {
            self.note(|| format!("{node} ends its link to {other}"));
            let notices = [Notice::Soon; 2];
            (self.network).reset(node, other, notices, self.now, &mut self.chance);
        }
    }

    /// The reason why `node` rejects `other`, if any.
    pub(crate) fn refusal(&self, node: NodeId, other: NodeId) -> Option<String> {
        let (peer, hello) = (
            &self.servers[&node].running.as_ref()?.peer,
            self.hello(other),
        );
        let admitted = peer.admit(&hello);
        let admitted = admitted.and_then(|()| is_of_same_founding(&hello, &self.hello(node)));
        let refusal = admitted.err().map(|refusal| refusal.to_string());
        refusal.or_else(|| self.is_blocked_on_port(peer, &hello))
    }
}
