//! Runs coordinators: pure state machines whose state is stored in the partitions of an internal topic.
//!
//! [`shards`] follows committed metadata and keeps one shard for each partition that this node leads. [`loader`] rebuilds a shard's state from the
//! log, [`shard`] executes its state machine's decisions, and `reachability` determines when deadlines may expire. [`ShardMachine`] defines the
//! additional operations that these modules need from a state machine.

pub mod loader;
pub(crate) mod memory;
mod reachability;
pub mod shard;
pub mod shards;

use std::fmt::Debug;
use std::sync::Arc;

use dohle_base::config::BrokerConfig;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, ProducerId, TimestampMs};
use dohle_group::coordinator::{Coordinator, Growth, ReplyToken};

pub use shard::{RunningShard, ShardOptions};
pub use shards::LedShards;

/// The result of decoding a record's key and value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decoded<R> {
    Record(R),
    /// A record type that the state machine does not use.
    UnknownKey {
        version: i16,
    },
}

/// A coordinator's state machine, plus the operations that its driver needs.
pub trait ShardMachine:
    Coordinator<
        Hard: Default + Debug + Send,
        Soft: Debug + Send,
        Command: Clone + Debug + Send + Sync,
        Reply: Debug + Send,
        Pending: Debug + Send,
    > + Sized
    + 'static
{
    type Request: Send;

    /// The topic whose partitions hold the state.
    const TOPIC: &'static str;

    /// The initial soft (in-memory only) state, before loading, for the leadership term that began in epoch `term_epoch`.
    fn begin(config: &BrokerConfig, term_epoch: LeaderEpoch) -> Self::Soft;
    fn options(config: &BrokerConfig) -> ShardOptions;
    /// The partition count for mapping keys while the topic does not exist.
    fn default_partitions(config: &BrokerConfig) -> i32;

    fn ask(token: ReplyToken, request: Self::Request) -> Self::Command;
    fn load() -> Self::Command;
    fn unload() -> Self::Command;
    /// The error reply for a request that cannot reach the shard.
    fn refuse(request: &Self::Request, error: ErrorCode) -> Self::Reply;
    /// Converts a reply whose records failed to commit into an error reply.
    fn failed(reply: Self::Reply, error: ErrorCode) -> Self::Reply;

    /// The bytes of a record's key, and of its value unless it is a tombstone.
    fn encode(record: &Self::Record) -> (Vec<u8>, Option<Vec<u8>>);
    /// Like `encode`, in the record version that the broker's options select.
    fn encode_for(_config: &BrokerConfig, record: &Self::Record) -> (Vec<u8>, Option<Vec<u8>>) {
        Self::encode(record)
    }
    /// A record that has no effect, in dohle or in Kafka.
    fn nothing() -> Self::Record;
    fn decode(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<Decoded<Self::Record>, RecordUnreadable>;
    /// The time of the next full scan for expired entries.
    fn next_expiry(_soft: &Self::Soft) -> Option<Tick> {
        None
    }

    /// Sets the latest time by which the next scan may expire entries.
    fn set_deletion_time(_soft: &mut Self::Soft, _time: TimestampMs) {}

    /// Sets the retention for the next scan. A running broker can be held to the other brokers' longer retention.
    fn set_retention(_soft: &mut Self::Soft, _config: &BrokerConfig) {}

    /// An estimate of the state's memory. The driver calls this after every decision, so it must use running totals.
    fn size_bytes(_hard: &Self::Hard, _soft: &Self::Soft) -> usize {
        0
    }

    /// The group or transactional id that a request can create or enlarge.
    fn id_of_request(_request: &Self::Request) -> Option<&Arc<str>> {
        None
    }

    fn id_of_record(_record: &Self::Record) -> Option<&Arc<str>> {
        None
    }

    fn ids<'a>(_hard: &'a Self::Hard, _soft: &'a Self::Soft) -> impl Iterator<Item = &'a Arc<str>> {
        std::iter::empty()
    }

    fn is_stored(_hard: &Self::Hard, _id: &str) -> bool {
        false
    }

    /// The memory that is charged to the holder of an id, or 0 if the id does not exist.
    fn entry_bytes(_hard: &Self::Hard, _soft: &Self::Soft, _id: &Arc<str>) -> usize {
        0
    }

    /// The ids whose size changes when this producer's transaction ends.
    fn ids_in_transaction(_hard: &Self::Hard, _producer: ProducerId) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Called only while stored state is at its memory limit.
    fn growth(_hard: &Self::Hard, _soft: &Self::Soft, _request: &Self::Request) -> Growth {
        Growth::None
    }

    /// Logs noteworthy details of a stored record.
    fn tell(_record: &Self::Record) {}
}

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RecordUnreadable(pub String);
