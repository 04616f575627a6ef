//! The structure shared by all coordinators: `decide` examines a request and produces the response, and `replay` applies records.
//!
//! A state machine owns no clock, file or task. Its *hard* state is exactly what its records rebuild, and only
//! [`Coordinator::replay`] changes it. Its *soft* state (deadlines, parked requests) is discarded when leadership is lost. The driver
//! appends a decision's records, replays them once they are in the log, and releases the responses when that is safe. If the decision
//! depends on the outcome of the append, the driver reports it through [`Coordinator::settle`].

use std::fmt;

use dohle_base::error::ErrorCode;
use dohle_base::state_machine::{Now, Tick};
use dohle_base::types::{Offset, ProducerEpoch, ProducerId};
use dohle_protocol::end_txn_marker::EndTxnMarker;

/// Identifies a waiting request. The driver passes it in with a command, and gets it back exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyToken(pub u64);

impl fmt::Display for ReplyToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// When a reply may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// Immediately, because the reply does not depend on the log.
    AtOnce,
    /// Once every record appended so far, including those of this decision, is below the high watermark.
    WhenCommitted,
}

/// A reply to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing<R> {
    pub token: ReplyToken,
    pub reply: R,
    pub release: Release,
}

/// How a decision relates to a client's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum InTransaction {
    #[default]
    Not,
    /// The records take effect when this producer's transaction commits.
    Of(ProducerId, ProducerEpoch),
    /// The decision has no records, and ends a producer's transaction in this partition.
    End(TransactionEnd),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionEnd {
    pub producer_id: ProducerId,
    pub epoch: ProducerEpoch,
    pub marker: EndTxnMarker,
    pub transaction_version: i16,
}

/// The actions that a state machine requests, in this order: append, replay, reply.
#[derive(Debug)]
pub struct Decision<Record, Reply, Pending> {
    pub records: Vec<Record>,
    pub transaction: InTransaction,
    /// The records may go into several batches: they do not depend on each other.
    pub splittable: bool,
    pub replies: Vec<Outgoing<Reply>>,
    /// To be handed to [`Coordinator::settle`] once the append has failed or its records are committed.
    pub pending: Option<Pending>,
}

impl<Record, Reply, Pending> Default for Decision<Record, Reply, Pending> {
    fn default() -> Self {
        Self {
            records: Vec::new(),
            transaction: InTransaction::Not,
            splittable: false,
            replies: Vec::new(),
            pending: None,
        }
    }
}

impl<Record, Reply, Pending> Decision<Record, Reply, Pending> {
    pub fn reply(&mut self, token: ReplyToken, reply: Reply, release: Release) {
        self.replies.push(Outgoing {
            token,
            reply,
            release,
        });
    }
}

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The records are below the high watermark.
    Committed,
    /// Nothing was appended, and nothing was replayed.
    NotAppended(ErrorCode),
    /// The records are in the log and replayed, but did not commit in time.
    NotCommitted(ErrorCode),
}

/// How a request would enlarge a coordinator's state. While memory is short, the driver uses this to decide which requests to reject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    None,
    /// An existing group would grow by about this many bytes.
    Existing(usize),
    /// The request would create a group or a transactional id of about this many bytes.
    NewEntry(usize),
}

/// The state machine of one coordinator partition.
pub trait Coordinator {
    type Hard;
    type Soft;
    type Command;
    type Record;
    type Reply;
    type Pending;

    fn decide(
        hard: &Self::Hard,
        soft: &mut Self::Soft,
        command: Self::Command,
        now: Now,
    ) -> Decision<Self::Record, Self::Reply, Self::Pending>;

    /// Applies the record at `offset`. `producer` identifies the transaction that wrote it, if any.
    fn replay(hard: &mut Self::Hard, record: &Self::Record, offset: Offset, producer: ProducerId);

    /// Applies the end of `producer`'s transaction.
    fn replay_transaction_end(_hard: &mut Self::Hard, _producer: ProducerId, _committed: bool) {}

    /// Called when the append that `pending` was waiting for has finished.
    fn settle(
        hard: &Self::Hard,
        soft: &mut Self::Soft,
        pending: Self::Pending,
        outcome: Outcome,
        now: Now,
    ) -> Decision<Self::Record, Self::Reply, Self::Pending>;

    /// When [`Coordinator::on_deadline`] is due next, if ever.
    fn next_deadline(soft: &Self::Soft) -> Option<Tick>;

    /// Handles one expired deadline; the driver calls again while more have expired. The coordinator has been continuously
    /// reachable by clients since `heard_since`.
    fn on_deadline(
        hard: &Self::Hard,
        soft: &mut Self::Soft,
        now: Now,
        heard_since: Tick,
    ) -> Decision<Self::Record, Self::Reply, Self::Pending>;
}
