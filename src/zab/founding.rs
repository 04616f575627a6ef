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

/// What a server says of its disk on every connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Past {
    /// There is nothing of any cluster on it.
    New,
    /// It has been in a cluster, or is to begin one alone; in this one, if it knows the id already.
    Member(Option<String>),
    /// It is of a release that does not say, and names no cluster.
    Untold,
}

/// What is known of another server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Said(Past),
    /// There is no connection to it.
    Away,
}

/// What the own disk says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Own<'a> {
    /// Nothing of the ensemble is on it. Other log directories may know of a cluster.
    New { remembers: Option<&'a str> },
    /// The log of the ensemble is, with these voters.
    Member {
        cluster: Option<&'a str>,
        voters: &'a Voters,
    },
}

/// All there is to decide by.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    pub node: NodeId,
    pub own: Own<'a>,
    /// `ensemble.voters`; this server alone where that is empty.
    pub named: &'a Voters,
    /// `cluster.id`: the only one that will do.
    pub wanted: Option<&'a str>,
    /// Who led the same cluster with other changes, and was not heard since.
    pub rival: Option<NodeId>,
    /// Of those that were asked.
    pub answers: &'a BTreeMap<NodeId, Answer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// A cluster begins, with the voters that are named.
    Found,
    /// There is one: this server goes to it, and votes if the cluster's voters say so.
    Join,
    /// The same of a server that is no voter: it goes wherever the voters are.
    Observe,
    Wait(Vec<(NodeId, Missing)>),
    /// No waiting helps.
    Refuse(Conflict),
}

/// Why a voter is waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// It was not heard yet.
    Unasked,
    Away,
    /// Of an older release: whether its disk is new it cannot say.
    Untold,
    /// It is there, and its disk is not the one that has the vote.
    OtherDisk,
    /// It led another part of the cluster, and neither leads now nor has an empty disk.
    Rival,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Missing::Unasked => "it has not responded yet",
            Missing::Away => "it is unreachable",
            Missing::Untold => {
                "it runs an older release that does not report whether its disk is new"
            }
            Missing::OtherDisk => "it has a new disk and cannot vote until a leader is elected",
            Missing::Rival => "it is not the ensemble leader, and its disk is not empty",
        })
    }
}

/// Two things that cannot both be so.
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

/// Whether a server that has no links, because `ensemble.voters` is not set, can do without. No waiting helps one that cannot.
pub fn can_be_alone(node: NodeId, voters: &Voters) -> Result<(), Conflict> {
    match voters.nodes().all(|voter| voter == node) {
        true => Ok(()),
        false => Err(Conflict::NobodyNamed(voters.to_string())),
    }
}

/// Whether `ensemble.voters` and the disk have no voter in common. The disk may be another cluster's, or the option
/// older than changes that were made while the cluster ran: those that are named can tell.
pub fn are_strangers(named: &Voters, voters: &Voters) -> bool {
    voters.iter().all(|(node, voter)| {
        let is_named = named
            .get(node)
            .is_some_and(|named| (&named.host, named.port) == (&voter.host, voter.port));
        // One that began alone has no address on its disk.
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
            let why = match self.answers.get(&rival) {
                None => Missing::Unasked,
                Some(Answer::Away) => Missing::Away,
                Some(Answer::Said(_)) => Missing::Rival,
            };
            return Decision::Wait(vec![(rival, why)]);
        }
        match self.own {
            Own::Member { cluster, voters } => self.decide_member(cluster, voters),
            Own::New { remembers } => self.decide_new(remembers),
        }
    }

    /// It is in its cluster. But one that was alone there leads at once: before it does so beside servers that it knows
    /// nothing of, it hears whether they have a cluster, too. So does one whose disk knows none of the places that are named: clients find it
    /// as a server of theirs.
    fn decide_member(&self, ours: Option<&str>, voters: &Voters) -> Decision {
        let is_alone = voters.len() == 1 && voters.contains(self.node);
        let asks = is_alone || are_strangers(self.named, voters);
        if !asks || !self.named.contains(self.node) {
            return Decision::Join;
        }
        if let Some(ours) = ours {
            let other = self.clusters().find(|(_, theirs)| *theirs != ours);
            if let Some((node, theirs)) = other {
                return Decision::Refuse(Conflict::OtherCluster {
                    node,
                    theirs: theirs.to_owned(),
                    ours: ours.to_owned(),
                });
            }
        }
        let unasked = self
            .others()
            .filter(|node| !self.answers.contains_key(node));
        let unasked: Vec<_> = unasked.map(|node| (node, Missing::Unasked)).collect();
        if unasked.is_empty() {
            Decision::Join
        } else {
            Decision::Wait(unasked)
        }
    }

    fn decide_new(&self, remembers: Option<&str>) -> Decision {
        let known = self.clusters().map(|(_, cluster)| cluster).chain(remembers);
        let known: BTreeSet<&str> = known.collect();
        let mut known = known.into_iter();
        let cluster = known.next();
        if let (Some(one), Some(other)) = (cluster, known.next()) {
            return Decision::Refuse(Conflict::Disagreement(one.to_owned(), other.to_owned()));
        }
        // Where one voter is named, a new server speaks as a member, too: only an id tells of a cluster.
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
            let why = match self.answers.get(&node) {
                Some(Answer::Said(Past::New)) => return None,
                Some(Answer::Said(_)) => Missing::Untold,
                Some(Answer::Away) => Missing::Away,
                None => Missing::Unasked,
            };
            Some((node, why))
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
