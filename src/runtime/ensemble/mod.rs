//! This node's part in the ZAB ensemble and in the controller.

pub mod balancer;
pub mod cluster_events;
pub mod metadata_repair;
pub mod standalone;
pub(crate) mod wakeup_relay;
pub mod zab_link;
pub mod zab_peer;
pub mod zab_settings;
