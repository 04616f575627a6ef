//! State of the cluster as a whole: its mark, features, releases and producer ids, and the events that operators see in the log.

pub mod cluster_events;
pub mod controller_key;
pub mod features;
pub mod producer_ids;
pub mod releases;
