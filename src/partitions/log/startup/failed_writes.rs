//! Chooses the files of a log that recovery compares with the disk, because a failed write may have left their contents in the page cache only.
//!
//! Records below the recovery point were synced, and so were the files that belong to earlier segments.

use std::io;
use std::path::Path;

use crate::directory::checkpoint::PARTITION_METADATA;
use crate::integrity::manifest_file::{MANIFEST, NEXT_MANIFEST};
use crate::integrity::verify::INDEXES;
use crate::producers::earlier_batches::EARLIER_BATCHES;
use crate::segment::log_segment::LogSegment;
use dohle_base::disk::storage::Storage;
use dohle_base::types::Offset;

/// With the default index interval, a smaller segment has all its index entries in memory.
const MIN_INDEXED_BYTES: u32 = 256 << 10;

/// The active segment's indexes are unsynced even if all its records are flushed.
pub(super) fn redo_indexes(storage: &dyn Storage, segment: &LogSegment) -> io::Result<()> {
    let written = INDEXES
        .into_iter()
        .filter(|_| segment.size() >= MIN_INDEXED_BYTES);
    for suffix in written.chain(segment.has_aborted().then_some(".txnindex")) {
        storage.redo_failed_writes(&segment.path(suffix), 0)?;
    }
    Ok(())
}

/// For a log with unflushed records: every file but the segments, except for those that belong to offsets below `first`.
pub(super) fn redo_auxiliary(storage: &dyn Storage, dir: &Path, first: Offset) -> io::Result<()> {
    for entry in storage.list(dir)? {
        let (stem, suffix) = entry.name.split_once('.').unwrap_or_default();
        let is_affected = match stem.parse() {
            Ok(offset) => {
                Offset(offset) >= first
                    && (suffix.ends_with("index")
                        || suffix.starts_with("snapshot")
                        || entry.name.ends_with(EARLIER_BATCHES))
            }
            Err(_) => [NEXT_MANIFEST, PARTITION_METADATA].contains(&entry.name.as_str()),
        };
        if is_affected && entry.len > 0 {
            storage.redo_failed_writes(&dir.join(&entry.name), 0)?;
        }
    }
    Ok(())
}

/// A manifest that was not renamed may announce a removal. If it were lost later, its predecessor would report the removed records as damage.
pub(super) fn redo_manifest(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    if storage.exists(&dir.join(MANIFEST)) {
        storage.redo_failed_writes(&dir.join(NEXT_MANIFEST), 0)?;
    }
    Ok(())
}
