//! Runs coordinators: pure state machines whose state is stored in the partitions of an internal topic.
//!
//! [`shards`] follows committed metadata and keeps one shard for each partition that this node leads. [`loader`] rebuilds a shard's state
//! from the log, [`shard`] executes its state machine's decisions, and `hearing` determines when deadlines may expire. [`ShardMachine`]
//! defines what they need from a state machine beyond its rules.

pub mod loader;
mod reachability;
pub mod shard;
pub mod shards;

use std::fmt::Debug;

use dohle_base::config::BrokerConfig;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::LeaderEpoch;
use dohle_group::coordinator::{Coordinator, ReplyToken};

pub use shard::{RunningShard, ShardOptions};
pub use shards::LedShards;

/// What a record's key and value turned out to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decoded<R> {
    Record(R),
    /// A kind of record that the machine does not keep.
    UnknownKey {
        version: i16,
    },
}

/// A coordinator's machine with the words that its driver puts around it.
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

    /// What a reign that began in this epoch begins with, before anything is loaded.
    fn begin(config: &BrokerConfig, reign: LeaderEpoch) -> Self::Soft;
    fn options(config: &BrokerConfig) -> ShardOptions;
    /// Over how many partitions keys are spread while the topic is not there.
    fn default_partitions(config: &BrokerConfig) -> i32;

    fn ask(token: ReplyToken, request: Self::Request) -> Self::Command;
    fn load() -> Self::Command;
    fn unload() -> Self::Command;
    /// The answer when the shard cannot even be asked.
    fn refuse(request: &Self::Request, error: ErrorCode) -> Self::Reply;
    /// The same reply when the records it stood for did not commit.
    fn failed(reply: Self::Reply, error: ErrorCode) -> Self::Reply;

    /// The bytes of a record's key, and of its value unless it is a tombstone.
    fn encode(record: &Self::Record) -> (Vec<u8>, Option<Vec<u8>>);
    /// A record that changes nothing, here and in Kafka.
    fn nothing() -> Self::Record;
    fn decode(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<Decoded<Self::Record>, RecordUnreadable>;
    /// When everything that it has is looked through for what has expired.
    fn next_expiry(_soft: &Self::Soft) -> Option<Tick> {
        None
    }

    /// Says in the program's own log what is worth knowing of a record that was stored.
    fn tell(_record: &Self::Record) {}
}

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RecordUnreadable(pub String);
