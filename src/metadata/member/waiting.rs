//! Describes which cluster this node belongs to and which voters it is waiting for. Used by `/health/ready`, `dohle status` and the log.

use std::fmt;

use serde_json::{Value, json};

use dohle_base::config::HostPort;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;
use dohle_zab::founding::{Decision, Missing};
use dohle_zab::{Peer, Voter};

/// Why this node has no leader yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The cluster that the node belongs to, or has heard of.
    pub cluster_id: Option<String>,
    why: &'static str,
    missing: Vec<MissingVoter>,
    /// How long there has been no leader.
    pub(crate) seconds: u64,
    /// The cluster has either continued without this node or stalled.
    pub(crate) is_cut_off: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct MissingVoter {
    node: NodeId,
    address: Option<String>,
    why: String,
}

impl Waiting {
    /// Returns `None` if the peer is up to date with a leader. `refusals` has the last failure reason for each disconnected node.
    /// `referred` is a leader that other nodes follow, and that this node cannot reach.
    pub(crate) fn of(
        peer: &Peer,
        refusals: &SmallMap<NodeId, String>,
        referred: Option<(NodeId, Option<&Voter>)>,
    ) -> Option<Self> {
        if peer.is_current() {
            return None;
        }
        let cluster_id = peer.cluster_id().map(str::to_owned);
        let reason = match (peer.decision(), peer.is_new(), &cluster_id) {
            (Decision::Wait(_), true, _) => {
                "this node has an empty disk and will not bootstrap a cluster until every voter in ensemble.voters reports an empty disk too"
            }
            (Decision::Wait(_), false, _) if peer.rival().is_some() => {
                "the metadata histories have diverged: another node has led this cluster since dohle standalone was run. To discard the other \
                 node's history, restart that node with an empty disk and keep its old one, or run dohle standalone on this node"
            }
            (Decision::Wait(_), false, _) => {
                "this node belongs to a cluster and is checking whether the other nodes in ensemble.voters belong to a different one"
            }
            _ if referred.is_some() => {
                "the ensemble has a leader, but this node cannot connect to it"
            }
            _ if peer.is_damaged() => {
                "this node's metadata files were damaged, so it waits for a voter that has the lost changes. Start the other voters. \
                 If this node still waits when each of them is connected or permanently lost, run dohle standalone on the node with the most recent change"
            }
            _ if peer.suspected_loss().is_some() => {
                "this node's last metadata write is incomplete but may have been committed. The node is waiting until a voter with that write, or every voter, is reachable. Start the other voters. If one is permanently lost, run dohle standalone on the node with the most recent change"
            }
            (_, true, Some(_)) => {
                "this node has an empty disk, and the ensemble it is joining has no leader. Start a majority of the voters with their \
                 original disks; if those disks are permanently lost, run dohle standalone on a node that still has its data"
            }
            (_, true, None) => "no ensemble leader found yet",
            (_, false, _) => {
                "the ensemble has no leader; electing one requires a majority of the voters"
            }
        };
        let missing = match referred {
            Some((leader, _)) if !matches!(peer.decision(), Decision::Wait(_)) => {
                vec![(leader, Missing::Away)]
            }
            _ => peer.missing(),
        };
        let missing = missing.into_iter().map(|(node, missing)| {
            let referred = referred.and_then(|(leader, at)| at.filter(|_| leader == node));
            let refusal = refusals.get(&node).filter(|_| missing == Missing::Away);
            MissingVoter {
                node,
                address: peer.address(node).or(referred).map(address),
                why: refusal.cloned().unwrap_or_else(|| missing.to_string()),
            }
        });
        Some(Self {
            cluster_id,
            why: reason,
            missing: missing.collect(),
            seconds: 0,
            is_cut_off: false,
        })
    }

    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// The unreachable voters.
    pub fn missing(&self) -> impl Iterator<Item = NodeId> {
        self.missing.iter().map(|missing| missing.node)
    }

    /// Describes each unreachable voter, with its address and the reason.
    pub fn missing_in_words(&self) -> impl Iterator<Item = String> {
        let missing = self.missing.iter();
        missing.map(
            |MissingVoter {
                 node,
                 address,
                 why: reason,
             }| match address {
                Some(address) => format!("node {node} ({address}): {reason}"),
                None => format!("node {node}: {reason}"),
            },
        )
    }

    pub fn to_json(&self) -> Value {
        let missing = self.missing.iter().map(
            |MissingVoter {
                 node,
                 address,
                 why: reason,
             }| json!({ "id": node.0, "address": address, "why": reason }),
        );
        json!({ "why": self.why, "seconds": self.seconds, "missing": missing.collect::<Vec<_>>() })
    }
}

fn address(voter: &Voter) -> String {
    HostPort::new(&voter.host, voter.port).to_string()
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(cluster) = &self.cluster_id {
            write!(f, "cluster {cluster}: ")?;
        }
        f.write_str(self.why)?;
        let mut missing = self.missing_in_words();
        missing.try_for_each(|missing| write!(f, "; {missing}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_zab::{PeerOptions, Recovered, Voters};

    #[test]
    fn the_message_names_the_missing_voters_and_the_reason() {
        let voters =
            Voters::new([1, 2].map(|node| (NodeId(node), Voter::at("host", 9000 + node as u16))));
        let options = PeerOptions {
            asks: true,
            ..PeerOptions::new(NodeId(1), voters)
        };
        let mut peer = Peer::new(options, Recovered::default()).unwrap();
        peer.step(dohle_zab::Input::Start, dohle_base::state_machine::Tick(0));
        peer.miss(NodeId(2), None);
        let refusals = SmallMap::from([(NodeId(2), "it sleeps".to_owned())]);
        let waiting = Waiting::of(&peer, &refusals, None).unwrap();
        let description = "; node 2 (host:9002): it sleeps";
        assert!(waiting.to_string().ends_with(description), "{waiting}");
        assert_eq!(waiting.to_json()["missing"][0]["address"], "host:9002");
    }
}
