//! Decides whether a starting node bootstraps a cluster, joins one, waits or refuses to start. Pure: the inputs are the state of its own
//! disk and the reports of the nodes in `ensemble.voters`, and the output is a decision with its reason.
//!
//! A node with a cluster's history belongs to that cluster, regardless of what others report. An empty disk may have been wiped, so a node
//! bootstraps only if every other voter also reports a new disk. An unreachable voter may be the last survivor of a cluster, so the node
//! waits for it. Only an explicit command (`alone`) bootstraps without that voter, by writing a history to the disk.
//!
//! There is a second safeguard: a vote belongs to a disk (`votes`), so a wiped disk counts in no quorum until the voters give it a vote.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::voters::Voters;
use dohle_base::types::NodeId;

/// The state of a node's disk, which the node reports on every connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Past {
    /// The disk has no data of any cluster.
    New,
    /// The node has belonged to a cluster, or will bootstrap one alone. Contains the cluster id if it is known.
    Member(Option<String>),
}

/// What this node knows about a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Said(Past),
    /// The peer is not connected.
    Away,
}

/// The state of this node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Own<'a> {
    /// The disk has no metadata. Other log directories may record a cluster id.
    New { remembers: Option<&'a str> },
    /// The disk has a metadata log, with these voters.
    Member {
        cluster: Option<&'a str>,
        voters: &'a Voters,
    },
}

/// The inputs of the bootstrap decision.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    pub node: NodeId,
    pub own: Own<'a>,
    /// `ensemble.voters`, or only this node if that option is empty.
    pub named: &'a Voters,
    /// `cluster.id`: the only cluster that this node accepts.
    pub wanted: Option<&'a str>,
    /// A node that has led this cluster with a different history, and has not been heard from since.
    pub rival: Option<NodeId>,
    /// The answers of the peers that have been contacted.
    pub answers: &'a BTreeMap<NodeId, Answer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Bootstrap a cluster with the configured voters.
    Found,
    /// Join an existing cluster, as a voter if the cluster's configuration lists this node.
    Join,
    /// Join the voters' cluster as an observer.
    Observe,
    Wait(Vec<(NodeId, Missing)>),
    /// A conflict that waiting cannot resolve.
    Refuse(Conflict),
}

/// Why this node is waiting for a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// The voter has not been heard from yet.
    Unasked,
    Away,
    /// The voter is connected, but with a different disk from the one that holds the vote.
    OtherDisk,
    /// The voter has led this cluster with a different history (`standalone::Rival`), and is now neither the leader nor running with an empty disk.
    Rival,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Missing::Unasked => "it has not responded yet",
            Missing::Away => "it is unreachable",
            Missing::OtherDisk => "it has a new disk and cannot vote until a leader is elected",
            Missing::Rival => "it is not the ensemble leader, and its disk is not empty",
        })
    }
}

/// A contradiction that prevents this node from running.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error(
        "ensemble.voters lists node {node}, which belongs to cluster {theirs}, but this node's disk belongs to cluster {ours}. \
         Correct ensemble.voters, attach this node's own disk, or decide which node's data to discard and restart that node with an empty disk"
    )]
    OtherCluster {
        node: NodeId,
        theirs: String,
        ours: String,
    },
    #[error(
        "the nodes in ensemble.voters belong to different clusters ({0} and {1}). \
         Correct ensemble.voters, attach each node's own disk, or decide which cluster to discard and restart its nodes with empty disks"
    )]
    Disagreement(String, String),
    #[error(
        "cluster.id is {wanted}, but this node's disk or the configured voters belong to cluster {found}. \
         Correct cluster.id, log.dirs or ensemble.voters"
    )]
    OtherId { wanted: String, found: String },
    #[error(
        "the first log directory, which should contain the cluster metadata, is empty, but the others belong to cluster {0}. \
         Reattach the disk with the metadata, or list its directory first in log.dirs"
    )]
    MetadataLost(String),
    #[error(
        "this node's disk belongs to a cluster with voters {0}, but ensemble.voters is not set, so the node cannot reach them. \
         Set ensemble.voters to the same value as on the other nodes"
    )]
    NobodyNamed(String),
    #[error(
        "dohle standalone made node {0} the only voter of this cluster, but this node's disk may contain changes that were \
         committed without node {0}. Restart this node with an empty disk to copy everything from that node. \
         To keep this node's data instead, restart node {0} with an empty disk. Keep the old disk: it may have the only copy of some records"
    )]
    Overruled(NodeId),
    #[error(
        "this node's disk lists it as the only voter, but node {0} is leading the same cluster without it. Either dohle standalone \
         was run while the other voters still had a quorum, or this disk is an old copy. \
         If it is a copy, attach this node's current disk. Otherwise, decide which node's data to discard, restart that node with an \
         empty disk, and keep its old one"
    )]
    LedWithout(NodeId),
}

/// Checks that a node can run without peer connections, because `ensemble.voters` is not set. Waiting cannot resolve a failure.
pub fn can_be_alone(node: NodeId, voters: &Voters) -> Result<(), Conflict> {
    match voters.nodes().all(|voter| voter == node) {
        true => Ok(()),
        false => Err(Conflict::NobodyNamed(voters.to_string())),
    }
}

/// Whether `ensemble.voters` and the disk have no voter in common. Either the disk belongs to another cluster, or the option predates later changes
/// to the voters. The configured voters' responses show which case applies.
pub fn are_strangers(named: &Voters, voters: &Voters) -> bool {
    voters.iter().all(|(node, voter)| {
        let is_named = named
            .get(node)
            .is_some_and(|named| (&named.host, named.port) == (&voter.host, voter.port));
        // A node that started alone has no address on its disk.
        !voter.host.is_empty() && !is_named
    })
}

impl Situation<'_> {
    pub fn decide(&self) -> Decision {
        let own = match self.own {
            Own::Member { cluster, .. } => cluster,
            Own::New { remembers } => remembers,
        };
        let known = own.into_iter().chain(self.clusters().map(|(_, id)| id));
        if let Some(wanted) = self.wanted
            && let Some(found) = known.into_iter().find(|found| *found != wanted)
        {
            let (wanted, found) = (wanted.to_owned(), found.to_owned());
            return Decision::Refuse(Conflict::OtherId { wanted, found });
        }
        if let Some(rival) = self.rival {
            let reason = match self.answers.get(&rival) {
                None => Missing::Unasked,
                Some(Answer::Away) => Missing::Away,
                Some(Answer::Said(_)) => Missing::Rival,
            };
            return Decision::Wait(vec![(rival, reason)]);
        }
        match self.own {
            Own::Member { cluster, voters } => self.decide_member(cluster, voters),
            Own::New { remembers } => self.decide_new(remembers),
        }
    }

    /// Decides for a node that already belongs to a cluster.
    ///
    /// In two cases, the node first checks whether the configured peers belong to a different cluster: if it is the only voter, because it would lead
    /// immediately; and if its disk has none of the configured addresses, because clients would take it for a member of the peers' cluster.
    fn decide_member(&self, own_cluster_id: Option<&str>, voters: &Voters) -> Decision {
        let is_alone = voters.len() == 1 && voters.contains(self.node);
        let awaits_peers = is_alone || are_strangers(self.named, voters);
        if !awaits_peers || !self.named.contains(self.node) {
            return Decision::Join;
        }
        if let Some(own_cluster_id) = own_cluster_id {
            let other = self
                .clusters()
                .find(|(_, theirs)| *theirs != own_cluster_id);
            if let Some((node, theirs)) = other {
                return Decision::Refuse(Conflict::OtherCluster {
                    node,
                    theirs: theirs.to_owned(),
                    ours: own_cluster_id.to_owned(),
                });
            }
        }
        let unheard = self
            .others()
            .filter(|node| !self.answers.contains_key(node));
        let unheard: Vec<_> = unheard.map(|node| (node, Missing::Unasked)).collect();
        if unheard.is_empty() {
            Decision::Join
        } else {
            Decision::Wait(unheard)
        }
    }

    fn decide_new(&self, remembers: Option<&str>) -> Decision {
        let known = self.clusters().map(|(_, cluster)| cluster).chain(remembers);
        let known: BTreeSet<&str> = known.collect();
        let mut known = known.into_iter();
        let cluster = known.next();
        if let (Some(first), Some(other)) = (cluster, known.next()) {
            return Decision::Refuse(Conflict::Disagreement(first.to_owned(), other.to_owned()));
        }
        // With only one configured voter, a new node also reports itself as a member, so only a cluster id proves that a cluster exists.
        let is_only_voter = self.named.nodes().eq([self.node]);
        let is_member = |answer: &Answer| match answer {
            Answer::Said(Past::Member(cluster)) => cluster.is_some() || !is_only_voter,
            _ => false,
        };
        if self.answers.values().any(is_member) {
            return Decision::Join;
        }
        if !self.named.contains(self.node) {
            return Decision::Observe;
        }
        let missing = self.others().filter_map(|node| {
            let reason = match self.answers.get(&node) {
                Some(Answer::Said(_)) => return None,
                Some(Answer::Away) => Missing::Away,
                None => Missing::Unasked,
            };
            Some((node, reason))
        });
        let missing: Vec<_> = missing.collect();
        match cluster {
            Some(cluster) if missing.is_empty() => {
                Decision::Refuse(Conflict::MetadataLost(cluster.to_owned()))
            }
            _ if missing.is_empty() => Decision::Found,
            _ => Decision::Wait(missing),
        }
    }

    fn others(&self) -> impl Iterator<Item = NodeId> {
        self.named.nodes().filter(|node| *node != self.node)
    }

    fn clusters(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.answers
            .iter()
            .filter_map(|(node, answer)| match answer {
                Answer::Said(Past::Member(Some(cluster))) => Some((*node, cluster.as_str())),
                _ => None,
            })
    }
}

#[cfg(test)]
mod tests;
