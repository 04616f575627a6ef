//! The contract between a member and its driver.
//!
//! The driver passes any number of inputs (`Member::on_*`, `submit` and `sync`), and then calls `Member::advance`. It performs the outputs in order.
//! `Member::next_deadline` returns when the next call is due without an input.

use std::sync::Arc;

use uuid::Uuid;

use crate::addresses::Targets;
use crate::leader_requests::{LeaderResponse, Relayed};
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, TimestampMs, Zxid};
use dohle_controller::placement::BrokerWeights;
use dohle_controller::snapshot::RecordsError;
use dohle_controller::{ConfigSchema, MetadataDelta, MetadataImage};
use dohle_zab::founding::Conflict;
use dohle_zab::{EnsembleError, Hello, Message, Persist, Proposal, Snapshot, Voter, Voters};

/// A reading of the node's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Now {
    /// The monotonic time, for timeouts.
    pub tick: Tick,
    /// A monotonic time that includes suspensions of the machine, for the lease.
    pub lease: Tick,
    /// Only reported to other nodes.
    pub wall: TimestampMs,
}

/// The inputs that a member reads when it needs them.
pub trait Host {
    /// Stands for the caller of a request.
    type Waiter;

    fn random(&self) -> u64;
    /// A random id for a cluster or a topic.
    fn new_id(&self) -> Uuid;
    fn schema(&self) -> &dyn ConfigSchema;
    fn broker_weights(&self) -> Arc<BrokerWeights>;

    /// Runs the controller's decision on one command, so that the driver can measure it.
    fn measure_decision<R>(&self, decide: impl FnOnce() -> R) -> R {
        decide()
    }
}

/// The result of a request. A sync has no `LeaderResponse`.
pub type Response = Result<Option<LeaderResponse>, RequestError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestError {
    /// No leader has responded in time. The request may have taken effect.
    TimedOut,
    /// A failover or a snapshot has interrupted the request. It may have taken effect.
    Interrupted,
    /// The request had no effect.
    TooLarge,
}

/// How this node introduces itself, and which peers it admits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub hello: Hello,
    pub voters: Voters,
    /// This node is up to date with a leader.
    pub is_current: bool,
}

#[derive(Debug)]
pub enum Output<W> {
    /// Send the message on the node's current connection.
    Send(NodeId, Message),
    /// Close the node's connection for this reason, and report that with `on_disconnected`.
    Close(NodeId, &'static str),
    /// From now on, dial these nodes whenever they are not connected. Other connections stay open.
    Dial(Targets),
    /// Ask the node at this address for its identity, without a peer connection. If it responds, call `on_probed`.
    Probe(Voter),
    /// Use this identity in future handshakes.
    Identify(Identity),
    /// Make the writes durable, and then call `on_durable`.
    Persist(Persist),
    /// Save the log before the next write, which replaces it with the history of this leader.
    Quarantine(NodeId),
    /// After the earlier writes, start a new segment and store this snapshot. Then call `on_snapshot_written`.
    WriteSnapshot(Arc<MetadataImage>, Voters),
    /// Delete the log that the snapshot at this zxid covers, and then call `on_log_shortened`.
    ShortenLog(Zxid),
    /// Encode the image for a learner, and then call `on_snapshot_taken`.
    TakeSnapshot(Arc<MetadataImage>),
    /// Pass the change to the rest of the node. `is_replay` holds until the node has joined for the first time.
    Publish {
        image: Arc<MetadataImage>,
        delta: Box<MetadataDelta>,
        is_replay: bool,
    },
    /// The node holds its lease until this time of `Now::lease`.
    Lease(Tick),
    /// The only response to a request.
    Respond(W, Response),
    /// Another node asks this broker to hand its partitions over.
    Handover(Relayed),
    Event(Event),
}

/// A fact for logs, metrics and the simulator's checks. It needs no action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Looking,
    Leading {
        epoch: u32,
    },
    Following {
        leader: NodeId,
        epoch: u32,
    },
    Proposed(Zxid),
    Applied {
        proposal: Proposal,
        records: usize,
        is_leader: bool,
    },
    /// A leader's snapshot has replaced the image.
    Restored(Snapshot),
    /// This leader has proposed a requested change of the voters.
    VotersChanged(Voters),
    /// This leader has proposed a voter's new address.
    VoterMoved(NodeId, Voter),
    Formatted(String),
    /// This leader has proposed the mark of a cluster that had none.
    Marked,
    SessionExpired(NodeId),
    /// This node has rejected a peer, because the peer's release is not supported.
    UnsupportedPeer(NodeId, &'static str),
    /// A request from this node, or a response from the leader, is of a later release.
    Undecodable(Option<NodeId>),
    Violation {
        by: NodeId,
        what: &'static str,
    },
}

/// Why a member cannot start or continue. It must not be used afterward.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Ensemble(#[from] EnsembleError),
    #[error(transparent)]
    Conflict(#[from] Conflict),
    #[error("the metadata at zxid {0:#x} cannot be applied: {1}")]
    Records(Zxid, RecordsError),
    /// Partitions and coordinators have acted on the discarded history, and their epochs cannot decrease.
    #[error(
        "this node's metadata history differed from the leader's and was replaced. Restart this node"
    )]
    Diverged,
}
