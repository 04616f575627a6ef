//! Partition and topic statistics for metrics and the Describe APIs.

use std::sync::atomic::AtomicU64;

use dohle_base::types::Offset;

/// What has gone through a topic on this node since it started.
#[derive(Debug, Default)]
pub struct TopicCounters {
    pub messages_in: AtomicU64,
    pub bytes_in: AtomicU64,
    /// Offsets handed out to readers: what was compacted away in between counts, too.
    pub messages_out: AtomicU64,
    pub bytes_out: AtomicU64,
    pub failed_produces: AtomicU64,
}

/// Offsets as `/metrics` and the describing APIs show them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionOffsets {
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// Everything below is in the segment files on disk.
    pub recovery_point: Offset,
    pub size_bytes: u64,
    pub segments: usize,
}
