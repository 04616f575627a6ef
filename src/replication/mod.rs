//! Replication's decisions, pure: what is in sync, how far it may be read, what a fetch session
//! remembers on either side, how fast a consumer is answered.

pub(crate) mod admission;
pub mod cutover;
pub mod diverging;
pub mod fetch_session;
pub mod fetcher;
pub mod high_watermark;
pub mod mirrored_offsets;
pub mod mirroring;
pub mod pace;
pub mod quota;
pub(crate) mod repair;
pub mod replicas;
pub mod returning;
pub(crate) mod stall_detector;
pub mod trust;
