//! ZAB, the atomic broadcast protocol that replicates the metadata, as a pure state machine.
//!
//! Inputs go to `Peer::step` and `Peer::propose`. `Peer::ready` returns what to write, send and deliver. An action that requires a durable
//! write stays inside the state machine until that write's `Receipt` arrives. Receipts cannot be forged, so the driver cannot send or deliver
//! too early by mistake. The driver supplies the time and a random seed, and owns the connections.
//!
//! The phases follow the paper (Junqueira, Reed, Serafini: "Zab: High-performance broadcast for primary-backup systems", DSN 2011):
//! `looking` and `election`; Discovery and Synchronization in `leading` and `following`; and `broadcast`. A leader is also its own learner.
//! An ensemble of one node runs the same code.
//!
//! Invariants:
//!
//! * An epoch is accepted durably before it is acknowledged, and counts only for the first leader that it was promised to.
//! * The history is durable before `currentEpoch` names its epoch, and `currentEpoch` is durable before NEWLEADER is acknowledged.
//! * Nothing is proposed before a quorum has acknowledged NEWLEADER.
//! * A proposal is durable before it is acknowledged.
//! * Proposals are delivered once each, in zxid order. A delivered proposal is durable locally, and was either acknowledged by a quorum or
//!   part of an established leader's history.

/// Whether a test has enabled this mutation. Always false outside tests.
macro_rules! mutated {
    ($peer:expr, $mutation:ident) => {{
        #[cfg(any(test, feature = "test-hooks"))]
        let is_mutated = $peer.mutation == crate::mutation::Mutation::$mutation;
        #[cfg(not(any(test, feature = "test-hooks")))]
        let is_mutated = false;
        is_mutated
    }};
}

pub mod admission;
mod broadcast;
pub mod checksums;
pub mod codec;
mod disk;
pub mod election;
mod following;
pub mod founding;
#[cfg(any(test, fuzzing, feature = "test-hooks"))]
pub mod fuzz;
mod greeting;
pub mod history;
mod invariants;
mod leading;
mod learner;
mod looking;
pub mod lost_proposals;
pub mod message;
#[cfg(any(test, feature = "test-hooks"))]
pub mod mutation;
pub mod options;
pub mod peer;
pub mod previous_release;
pub mod ready;
mod receiver;
mod reconfig;
mod requests;
mod serving;
pub mod settings;
pub mod standalone;
pub mod status;
#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;
pub mod voters;
mod votes;

pub use admission::{Hello, PROTOCOL_VERSION, Refusal};
pub use history::follows;
pub use looking::follow_established_leader;
pub use message::{Message, Proposal, ProposalKind};
pub use options::{EnsembleError, NotLeading, PeerOptions};
pub use peer::{Peer, Phase};
pub use ready::{Answer, Event, Input, Persist, Ready, Receipt, Request, Snapshot, Write};
pub use reconfig::{AbsentVoter, Change, ReconfigError, VoterChangeError};
pub use requests::NoLeader;
pub use settings::Settings;
pub use standalone::Rival;
pub use status::{LearnerStatus, Role, Status};
pub use voters::{Voter, Voters};

/// The state that a peer loads from its disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recovered {
    /// The newest epoch that the peer has promised to follow.
    pub accepted_epoch: u32,
    /// The newest epoch whose complete initial history the peer has.
    pub current_epoch: u32,
    /// The last zxid in the snapshot.
    pub snapshot: dohle_base::types::Zxid,
    /// The voters in the snapshot. Without a snapshot, the configured voters apply.
    pub voters: Option<Voters>,
    /// The proposals after the snapshot, in order. Only a leader can determine whether they are committed.
    pub proposals: Vec<Proposal>,
    pub rival: Option<Rival>,
}

#[cfg(any(test, feature = "test-hooks"))]
mod test_shortcuts;
#[cfg(test)]
mod tests;
