//! The rules that a partition applies while a cluster link copies it, and when it is sealed after its promotion.
//!
//! Retention and compaction work on whole segments, and a mirror's segments differ from the source's, especially while it is catching up. Local
//! cleanup would therefore delete records that the source still serves. A mirror follows the source's log start offset instead.

use dohle_base::types::LeaderEpoch;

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

/// Whether `own_from` is final and may be reported. Copied records above the high watermark can still be lost in a leader change, and the reverse
/// link would then skip the local records that reuse their offsets.
pub fn is_final(own_from: i64, high_watermark: i64) -> bool {
    own_from <= high_watermark
}

/// Whether an open transaction was copied from the source cluster. `first` is its first offset and the leader epoch of that offset,
/// which is unknown once the record has been deleted.
pub fn is_copied(
    first: i64,
    epoch: Option<LeaderEpoch>,
    last_epoch: LeaderEpoch,
    own_from: Option<i64>,
) -> bool {
    match epoch {
        Some(epoch) => epoch <= last_epoch,
        None => own_from.is_none_or(|own_from| first < own_from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_is_compacted_only_when_space_is_short() {
        let disk = |free| DiskUsage {
            log: 100,
            free,
            min_free: 10,
        };
        assert!(may_compact(false, disk(1_000)));
        assert!(!may_compact(true, disk(120)));
        assert!(may_compact(true, disk(119)));
    }
}
