//! The controller's tasks that also read this node's partitions.

pub mod balancer;
pub(crate) mod balancer_state;
pub mod cluster_events;
