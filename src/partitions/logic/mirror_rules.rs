//! Decides which local retention and compaction apply to a partition while a cluster link copies it.
//!
//! Retention and compaction work on whole segments, and a mirror's segments differ from the source's, especially while it is catching up. Local
//! cleanup would therefore delete records that the source still serves. A mirror follows the source's log start offset instead.

/// Whether `retention.ms`, `retention.bytes` and DeleteRecords requests may move the log start offset.
pub fn may_delete_records(is_mirrored: bool) -> bool {
    !is_mirrored
}

/// The sizes that decide whether a mirror is compacted, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct DiskUsage {
    pub log: u64,
    pub free: u64,
    /// The free space below which the log directory rejects writes.
    pub min_free: u64,
}

/// The source does not report how far it has compacted, so a mirror is compacted only if it would otherwise fill the disk.
pub fn may_compact(is_mirrored: bool, disk: DiskUsage) -> bool {
    let wanted = disk.log.saturating_add(disk.min_free.saturating_mul(2));
    // The free space is 0 until it has been measured.
    !is_mirrored || (1..wanted).contains(&disk.free)
}
