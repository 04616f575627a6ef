//! The controller: decides changes to the cluster's metadata, on the ensemble leader.
//!
//! `decide` takes an image and a command and returns records and a reply. ZAB orders the records, and `MetadataImage::replay` applies them
//! on every node. The caller supplies time, randomness and ids. This module uses no tokio, files or clocks.

pub mod alter_partition;
pub mod balance;
pub mod brokers;
pub mod client_metrics;
pub mod client_quotas;
pub mod cluster_events;
pub mod command;
pub mod configs;
mod decide;
pub mod declared_topics;
pub mod delegation_tokens;
pub mod delta;
mod directories;
pub mod disk_health;
mod durability;
pub mod elect_leaders;
mod elections;
pub mod features;
pub mod founding_mark;
pub mod handover;
pub mod image;
pub mod kraft;
pub mod lease;
pub mod links;
pub mod node_list;
mod partition_change;
pub mod partitions;
pub mod placement;
pub mod producer_ids;
pub mod reassignment;
pub mod records;
pub mod releases;
mod replay;
pub mod request_target;
pub mod restore;
pub mod salvage;
pub mod schema;
pub mod security_changes;
pub mod security_image;
pub mod sessions;
pub mod snapshot;
#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;
pub mod tiers;
pub mod topic_image;
mod topic_policy;
pub mod topics;

pub use command::{Command, Reply};
pub use decide::{ConfigSchema, Decision, Environment, Mutations, Settings, decide};
pub use delta::{ConfigResource, MetadataDelta, TopicDelta};
pub use image::MetadataImage;
pub use records::Record;
pub use replay::ReplayError;
pub use topic_image::{PartitionState, TopicImage};
