//! The options for creating a peer, and the errors from creating one or proposing.

use uuid::Uuid;

use crate::settings::Settings;
use crate::voters::{InvalidVoters, Voters};
use dohle_base::types::{NodeId, Zxid};

/// This node cannot propose, because it is not an established leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is not the ensemble leader")]
pub struct NotLeading;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnsembleError {
    #[error("ensemble.voters lists no voters")]
    NoVoters,
    /// The log is intact, but contains an invalid set of voters.
    #[error("cannot read the voter configuration at zxid {0:#x} of the metadata log: {1}")]
    Voters(Zxid, InvalidVoters),
}

#[derive(Debug, Clone)]
pub struct PeerOptions {
    pub node: NodeId,
    /// The id of the `zab` directory. Without it, no directory id is recorded for this voter.
    pub directory: Option<Uuid>,
    /// The cluster id from any log directory that has one. `None` until the cluster has an id.
    pub cluster_id: Option<String>,
    /// `cluster.id`: the only cluster that this node bootstraps or joins.
    pub wanted_cluster: Option<String>,
    /// `ensemble.voters`, which applies until the log has a configuration. A node that is not listed is an observer.
    pub voters: Voters,
    /// Whether a node without a history, or a sole voter, waits to hear from its peers before it participates (see `founding`). If false, the voters
    /// are known to start together.
    pub asks: bool,
    pub settings: Settings,
    /// The seed for the peer's randomness.
    pub seed: u64,
}

impl PeerOptions {
    pub fn new(node: NodeId, voters: Voters) -> Self {
        Self {
            node,
            directory: None,
            cluster_id: None,
            wanted_cluster: None,
            voters,
            asks: false,
            settings: Settings::default(),
            seed: 0,
        }
    }
}
