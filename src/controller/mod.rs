//! The controller: decides changes to the cluster's metadata, on the ensemble leader.
//!
//! `decide` takes an image and a command and returns records and a reply. ZAB orders the records, and `MetadataImage::replay` applies them
//! on every node. The caller supplies time, randomness and ids. This module uses no tokio, files or clocks.

pub(crate) mod addressee;
pub mod alter_partition;
pub mod balance;
pub mod brokers;
pub mod client_metrics;
pub mod client_quotas;
pub mod command;
pub mod configs;
mod decide;
pub mod delegation_tokens;
pub mod delta;
mod directories;
pub(crate) mod disk_health;
pub mod elect_leaders;
mod elections;
pub mod features;
pub(crate) mod founding_mark;
pub(crate) mod handover;
pub mod image;
pub mod lease;
pub mod links;
pub mod node_list;
mod partition_change;
pub mod partitions;
pub mod placement;
pub mod producer_ids;
mod promises;
pub mod reassignment;
pub mod records;
pub mod releases;
mod replay;
pub(crate) mod restore;
pub mod schema;
pub mod security_changes;
pub mod security_image;
pub mod sessions;
pub mod snapshot;
pub mod story;
#[cfg(test)]
pub(crate) mod testing;
pub mod topic_image;
pub mod topics;

pub use command::{Command, Reply};
pub use decide::{ConfigSchema, Decision, Environment, Mutations, Settings, decide};
pub use delta::{ConfigResource, MetadataDelta, TopicDelta};
pub use image::MetadataImage;
pub use records::Record;
pub use replay::ReplayError;
pub use topic_image::{PartitionState, TopicImage};
