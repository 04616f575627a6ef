//! Share groups (KIP-932): members share the individual records of a partition instead of owning the partition.
//!
//! Three state machines cooperate. The group coordinator tracks members and their partitions ([`heartbeat`], in `__consumer_offsets`). Each
//! partition's leader tracks which member holds which record ([`partition`]). The share coordinator stores the delivery state
//! ([`coordinator`], in `__share_group_state`), so that a new leader can resume from it.

pub mod command;
mod config;
pub mod coordinator;
mod group;
mod heartbeat;
mod offsets;
pub mod partition;
pub mod records;
mod runs;
pub mod session;
mod shard;

pub use config::{ShareGroupConfig, ShareSettings, limits};
pub use group::ShareGroup;
pub use heartbeat::Seen;
pub use records::ShareRecord;

pub use group::LOADED_PARTITION_BYTES;
pub(crate) use shard::{delete, refuse_share_group};
