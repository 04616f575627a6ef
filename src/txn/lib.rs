//! The transaction coordinator for one partition of `__transaction_state` (KIP-98, KIP-360, KIP-588, KIP-890). Pure.
//!
//! Hard state ([`TxnCoordinatorState`]) is rebuilt from the records: the producer and transaction state of each transactional id. Soft
//! state ([`TxnCoordinatorShard`]) is the parked requests, the timers, and the partitions that still need a marker.
//!
//! A transaction ends in three steps. First the decision is stored (PrepareCommit or PrepareAbort), after which it is irreversible. Once that
//! record is committed, the client gets its response and markers are sent to all partition leaders, with retries. Finally the completion is
//! stored (CompleteCommit or CompleteAbort). A coordinator that loads the partition in between resends the markers, which is harmless.
//!
//! Invariants: a marker is written only for a committed decision; a transaction begins only after all markers of the id's previous
//! transaction are written; an epoch is never given to two producers; every request token is returned exactly once.

pub mod command;
mod ending;
mod markers;
mod metadata;
mod partitions;
mod producers;
pub mod records;
mod shard;
mod state;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use metadata::{TransactionMetadata, TransactionState};
pub use shard::{TxnCoordinator, TxnCoordinatorShard};
pub use state::TxnCoordinatorState;

use dohle_base::types::{ProducerEpoch, ProducerId};
use dohle_group::coordinator::Decision;

/// The options a shard decides by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnConfig {
    /// The leader epoch of the partition: markers carry it, so that an earlier coordinator's are refused.
    pub coordinator_epoch: i32,
    /// `transaction.max.timeout.ms`
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`
    pub id_expiration_check_interval_ms: i64,
    /// `add.partitions.to.txn.retry.backoff.max.ms`: how long a request waits for the end of the transaction before.
    pub max_wait_ms: i64,
}

/// From this `transaction.version` on every transaction has an epoch of its own (KIP-890).
const EPOCH_BUMPED_SINCE: i16 = 2;

/// From this `transaction.version` on records have the fields of version 1.
const RECORD_VERSION_1_SINCE: i16 = 1;

/// A marker that could not be written is tried again after so long.
const RETRY_MARKERS_AFTER_MS: i64 = 100;

/// So is the abort of a transaction that takes too long, which holds up whoever reads what is committed.
const RETRY_ABORT_AFTER_MS: i64 = 500;

/// The last epoch that a client is given: one more is left to fence it.
const LAST_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

pub type TxnDecision = Decision<records::Record, command::Reply, Pending>;

/// One transaction of one producer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionKey {
    pub transactional_id: Arc<str>,
    pub producer_id: ProducerId,
    /// The epoch its markers have.
    pub epoch: ProducerEpoch,
}

/// What a decision left open until its append has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pending {
    /// How this transaction ends is decided: once that is committed its markers may be written.
    Decided(TransactionKey),
    /// These have all their markers: until that is stored they are not over.
    Completed(Vec<TransactionKey>),
}

/// What a deadline is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimerKey {
    /// The transaction of this id takes too long.
    Timeout(Arc<str>),
    /// Markers of this id's transaction are to be written again.
    Markers(Arc<str>),
    /// Requests wait for the end of this id's transaction.
    Waiting(Arc<str>),
    /// The next look for transactional ids that nobody uses any more.
    Expiration,
}
