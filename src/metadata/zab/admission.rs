//! Decides which peers may connect: a peer must have the same cluster and protocol version, and must not use a copy of another node's disk.
//! `votes` decides whether a connected peer's vote counts.

use core::ops::RangeInclusive;

use uuid::Uuid;

use crate::founding::Past;
use crate::voters::{Voter, Voters};
use dohle_base::types::NodeId;

/// The version of the messages and the handshake.
pub const PROTOCOL_VERSION: u16 = 2;
/// The versions that a node understands.
pub const VERSIONS: RangeInclusive<u16> = crate::previous_release::VERSION..=PROTOCOL_VERSION;

/// The first message that each end of a connection sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    pub version: u16,
    /// `None` for a node that has never belonged to a cluster.
    pub cluster_id: Option<String>,
    /// Whether the disk has no metadata.
    pub is_new: bool,
    /// The cluster mark, if known, which distinguishes clusters with the same id.
    pub founding: Option<u64>,
    pub node: NodeId,
    /// The id of the node's `zab` directory. A wiped disk has a new one.
    pub directory: Uuid,
    /// Whether the node considers itself a voter.
    pub is_voter: bool,
    /// Identifies the process, and changes on every restart.
    pub incarnation: Uuid,
}

impl Hello {
    pub fn past(&self) -> Past {
        match (&self.cluster_id, self.is_new) {
            (Some(cluster), _) => Past::Member(Some(cluster.clone())),
            (None, true) => Past::New,
            (None, false) => Past::Member(None),
        }
    }
}

/// Why a connection is rejected. The rejected node logs the same message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "node {node} uses ensemble protocol version {version}, but this node uses version {PROTOCOL_VERSION}"
    )]
    Version { node: NodeId, version: u16 },
    #[error(
        "node {node} belongs to cluster {theirs}, but this node belongs to cluster {ours}: \
         one of them is configured with the wrong address or log directory"
    )]
    Cluster {
        node: NodeId,
        theirs: String,
        ours: String,
    },
    #[error(
        "node {0} belongs to a different cluster with the same cluster.id: one of the two clusters was bootstrapped on empty disks. \
         Reattach the original disks to that cluster's nodes. Alternatively, decide which cluster to discard, and restart its nodes with empty log directories"
    )]
    Founding(NodeId),
    #[error("duplicate node.id {0}: another node is configured with the same ID as this node")]
    SameNode(NodeId),
    #[error(
        "node {node} has the same directory.id ({directory}) as voter {of}, so its log directory is a copy. \
         Attach node {node}'s own disk, or, if it has none, restart it with an empty log directory"
    )]
    Copy {
        node: NodeId,
        directory: Uuid,
        of: NodeId,
    },
}

/// Checks a peer's `Hello` against the local node's state.
pub fn admit(
    hello: &Hello,
    node: NodeId,
    cluster_id: Option<&str>,
    voters: &Voters,
) -> Result<(), Refusal> {
    if !VERSIONS.contains(&hello.version) {
        return Err(Refusal::Version {
            node: hello.node,
            version: hello.version,
        });
    }
    if hello.node == node {
        return Err(Refusal::SameNode(node));
    }
    if let (Some(peer_cluster_id), Some(own_cluster_id)) = (&hello.cluster_id, cluster_id)
        && peer_cluster_id != own_cluster_id
    {
        return Err(Refusal::Cluster {
            node: hello.node,
            theirs: peer_cluster_id.clone(),
            ours: own_cluster_id.to_owned(),
        });
    }
    let has_its_disk = |(other, voter): &(NodeId, &Voter)| {
        *other != hello.node && voter.directory == Some(hello.directory)
    };
    let mut voters = voters.iter().filter(|_| !hello.directory.is_nil());
    match voters.find(has_its_disk) {
        Some((of, _)) => Err(Refusal::Copy {
            node: hello.node,
            directory: hello.directory,
            of,
        }),
        None => Ok(()),
    }
}

/// Compares the cluster marks, because all clusters that are bootstrapped with the same `cluster.id` have the same id.
pub fn is_of_same_founding(peer_hello: &Hello, own: &Hello) -> Result<(), Refusal> {
    match peer_hello.founding.zip(own.founding) {
        Some((one, other)) if one != other => Err(Refusal::Founding(peer_hello.node)),
        _ => Ok(()),
    }
}

/// The cluster that a node's disk belongs to, and the node's current role.
#[derive(Debug, Clone, Copy)]
pub struct LocalMembership<'a> {
    pub cluster_id: Option<&'a str>,
    pub founding: Option<u64>,
    /// This node is the leader, or has been elected.
    pub leads: bool,
    pub voters: &'a Voters,
}

/// Why an established peer connection must be closed. A node that was new at the handshake had no cluster to compare with the peer's, so it checks
/// again once it knows its cluster.
///
/// Until then, the node must not lead an observer that already belongs to a cluster, because the node may be bootstrapping a different one. Voters
/// stay connected, because the bootstrap needs them and they reported new disks.
pub fn disconnect_reason(peer_hello: &Hello, own: LocalMembership<'_>) -> Option<&'static str> {
    let Some(own_cluster_id) = own.cluster_id else {
        let is_observer = peer_hello.cluster_id.is_some() && !own.voters.contains(peer_hello.node);
        let reason =
            "the peer already belongs to a cluster, and this node is still bootstrapping its own";
        return (own.leads && is_observer).then_some(reason);
    };
    let has_other_id = peer_hello
        .cluster_id
        .as_deref()
        .is_some_and(|id| id != own_cluster_id);
    let mut marks = peer_hello.founding.zip(own.founding).into_iter();
    let is_other = has_other_id || marks.any(|(first, other)| first != other);
    is_other.then_some("the peer belongs to a different cluster")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_judged_again_by_what_a_server_has_become() {
        let voters = Voters::of([1, 2].map(NodeId));
        let (new, first) = ((None, None), (Some("c"), Some(1)));
        let (unmarked, second, other) =
            ((Some("c"), None), (Some("c"), Some(2)), (Some("d"), None));
        // The peer's id and cluster, this node's cluster, whether this node leads, and whether the connection stays open.
        let table = [
            (9, new, new, true, true),
            (9, first, new, false, true),
            (9, first, new, true, false),
            (2, first, new, true, true),
            (9, new, first, true, true),
            (9, first, first, true, true),
            (9, unmarked, first, true, true),
            (9, first, second, false, false),
            (2, first, other, false, false),
        ];
        for case @ (node, theirs, (cluster_id, founding), leads, stays) in table {
            let hello = Hello {
                version: PROTOCOL_VERSION,
                cluster_id: theirs.0.map(str::to_owned),
                is_new: false,
                founding: theirs.1,
                node: NodeId(node),
                directory: Uuid::nil(),
                is_voter: false,
                incarnation: Uuid::nil(),
            };
            let own = LocalMembership {
                cluster_id,
                founding,
                leads,
                voters: &voters,
            };
            assert_eq!(disconnect_reason(&hello, own).is_none(), stays, "{case:?}");
        }
    }

    #[test]
    fn each_refusal_has_its_reason() {
        let ours = Uuid::from_u128(7);
        let voters = Voters::new([
            (NodeId(1), Voter::at("a", 1)),
            (NodeId(2), Voter::at("b", 2).with_directory(ours)),
        ]);
        let hello = |node: i32, directory: u128, cluster: Option<&str>| Hello {
            version: PROTOCOL_VERSION,
            cluster_id: cluster.map(str::to_owned),
            is_new: false,
            founding: None,
            node: NodeId(node),
            directory: Uuid::from_u128(directory),
            is_voter: true,
            incarnation: Uuid::nil(),
        };
        let admit_peer = |hello: &Hello| admit(hello, NodeId(1), Some("c"), &voters);
        assert_eq!(admit_peer(&hello(2, 7, Some("c"))), Ok(()));
        assert_eq!(admit_peer(&hello(2, 7, None)), Ok(()), "it is new");
        assert_eq!(admit_peer(&hello(9, 1, Some("c"))), Ok(()), "an observer");
        let replaced = hello(2, 8, Some("c"));
        assert_eq!(
            admit_peer(&replaced),
            Ok(()),
            "another disk, which has no vote"
        );
        let refusals = [
            (hello(3, 7, Some("c")), "a copy"),
            (hello(2, 7, Some("d")), "belongs to cluster d"),
            (hello(1, 7, Some("c")), "duplicate node.id"),
            (
                Hello {
                    version: 9,
                    ..hello(2, 7, Some("c"))
                },
                "version 9",
            ),
        ];
        for (hello, reason) in refusals {
            let refusal = admit_peer(&hello).unwrap_err().to_string();
            assert!(refusal.contains(reason), "{refusal}");
        }
        assert_eq!(
            admit(&hello(2, 7, Some("d")), NodeId(1), None, &voters),
            Ok(())
        );
    }
}
