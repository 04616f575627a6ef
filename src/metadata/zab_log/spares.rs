//! Obsolete segment files that are kept for reuse.
//!
//! Flushing into already allocated space writes only the proposals: no zero fill, no block allocation, and no blocks to free when a segment
//! is deleted. A spare is durably renamed before it is overwritten, so no needed data is lost whichever name survives a crash.
//! Spares are deleted at startup.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use dohle_base::disk::storage::{OpenMode, Storage};

pub(crate) const PREFIX: &str = "spare.";
/// Slightly more than the number of segments that one snapshot usually frees.
const MOST: usize = 4;

/// Reused oldest first, because the segments after each snapshot have similar lengths to those after the previous one.
#[derive(Debug, Default)]
pub(crate) struct Spares(VecDeque<PathBuf>);

impl Spares {
    pub(crate) fn has_room(&self) -> bool {
        self.0.len() < MOST
    }

    /// Renames a segment to a spare. The rename is durable once the directory is synced.
    pub(crate) fn put(
        &mut self,
        storage: &dyn Storage,
        from: &Path,
        to: PathBuf,
    ) -> io::Result<()> {
        storage.rename(from, &to)?;
        self.0.push_back(to);
        Ok(())
    }

    /// Gives a spare a new header and a new name, and returns its length. The name is durable once the directory is synced.
    pub(crate) fn take(
        &mut self,
        storage: &dyn Storage,
        to: &Path,
        beginning: &[u8],
    ) -> io::Result<Option<u64>> {
        let Some(spare) = self.0.pop_front() else {
            return Ok(None);
        };
        let file = storage.open(&spare, OpenMode::Write)?;
        file.write_at(&mut [IoSlice::new(beginning)], 0)?;
        file.sync_data()?;
        storage.rename(&spare, to)?;
        file.len().map(Some)
    }
}
