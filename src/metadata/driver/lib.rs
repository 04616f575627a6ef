//! This node's part in the ZAB ensemble and in the controller, and its connections to the other nodes.
//!
//! The rest of the node reaches all of this through [`Cluster`]. This crate knows no partitions and no coordinators.

mod cluster;
pub mod lease;
pub mod peers;
mod quorum_wait;
mod wakeup_relay;
pub mod zab_link;
pub mod zab_peer;
pub mod zab_settings;

pub use cluster::Cluster;
