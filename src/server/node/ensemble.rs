//! The controller's tasks that also read this node's partitions, and the modules of `dohle-metadata-driver`.

pub mod balancer;
pub(crate) mod balancer_state;
pub mod cluster_events;

pub use dohle_metadata_driver::{metadata_repair, standalone, zab_link, zab_peer, zab_settings};
