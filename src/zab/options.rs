//! The options for creating a peer, and the errors from creating one or proposing.

use uuid::Uuid;

use crate::settings::Settings;
use crate::voters::{InvalidVoters, Voters};
use dohle_base::types::{NodeId, Zxid};

/// Nothing can be proposed here now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is not the ensemble leader")]
pub struct NotLeading;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnsembleError {
    #[error("ensemble.voters lists no voters")]
    NoVoters,
    /// The log is whole but cannot be what it should be.
    #[error("cannot read the voter configuration at zxid {0:#x} of the metadata log: {1}")]
    Voters(Zxid, InvalidVoters),
}

/// What a peer is told of itself.
#[derive(Debug, Clone)]
pub struct PeerOptions {
    pub node: NodeId,
    /// Of the `zab` directory. Without one it is not recorded with the voters.
    pub directory: Option<Uuid>,
    /// None until the cluster has one; else of any log directory that knows it.
    pub cluster_id: Option<String>,
    /// `cluster.id`: the only one that it founds or joins.
    pub wanted_cluster: Option<String>,
    /// `ensemble.voters`: what counts until the log says otherwise. Who is not among them observes.
    pub voters: Voters,
    /// A server without a history, or alone in its cluster, hears the others before it takes part (`founding`). Otherwise the
    /// voters are known to begin together.
    pub asks: bool,
    pub settings: Settings,
    /// Chance, as far as a peer needs any.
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
