//! Heartbeats and offset commits of classic and consumer groups.

pub mod consumer_group_heartbeat;
pub mod group_text;
pub mod heartbeat;
pub mod offset_commit;
