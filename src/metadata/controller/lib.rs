//! The controller: decides changes to the cluster's metadata, on the ensemble leader.
//!
//! `decide` takes an image and a command and returns records and a reply. ZAB orders the records, and `MetadataImage::replay` applies them
//! on every node. The caller supplies time, randomness and ids. This module uses no tokio, files or clocks.

pub mod adopted_logs;
pub mod brokers;
pub mod cluster;
pub mod command;
pub mod configs;
mod decide;
pub mod deleted_records;
mod entry_limits;
pub mod image;
mod invariants;
pub mod links;
pub mod migrate;
pub mod partitions;
pub mod previous_release;
pub mod records;
pub mod recovery;
pub mod security;
pub mod table_offsets;
pub mod table_owner;
#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;
pub mod tiers;
pub mod topics;

pub use command::{Command, Reply};
pub use decide::{
    ConfigSchema, Decision, Environment, Mutations, Settings, WithObservations, decide,
};
pub use image::MetadataImage;
pub use image::delta::{ConfigResource, MetadataDelta, TopicDelta};
pub use image::replay::ReplayError;
pub use image::topic_image::{PartitionState, TopicImage};
pub use records::Record;

pub use brokers::{disk_health, lease, request_target, sessions, vetting};
pub use cluster::{cluster_events, features, producer_ids, releases};
pub use configs::{client_metrics, cluster_options, schema, static_options};
pub use image::{delta, node_list, snapshot, topic_image};
pub use partitions::{alter_partition, balance, elect_leaders, handover, quorum, reassignment};
pub use recovery::{kraft, lineage, restore, salvage, topic_restore};
pub use security::{client_quotas, delegation_tokens, security_changes, security_image};
pub use topics::{declared_topics, deleted_topics, deletions, placement, topic_policy};
