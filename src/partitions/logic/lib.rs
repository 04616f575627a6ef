//! Pure replication logic: the ISR, the high watermark, both sides of a fetch session, and the pacing of consumers.

pub mod active_partitions;
pub mod admission;
pub mod copied_producers;
pub mod cutover;
pub mod diverging;
pub mod fetch_interrupt;
pub mod fetch_session;
pub mod fetcher;
pub mod flush_pipeline;
pub mod high_watermark;
pub mod link_lifecycle;
pub mod mirror_compaction;
pub mod mirrored_commits;
pub mod mirrored_offsets;
pub mod mirroring;
pub mod observer_copy;
pub mod pace;
pub mod partition_changes;
pub mod quota;
mod released;
pub mod repair;
pub mod replicas;
pub mod reverse_batches;
pub mod reverse_link;
pub mod stall_detector;
pub mod trust;
