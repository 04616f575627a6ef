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
/// As many as one snapshot usually makes superfluous, and a few more.
const MOST: usize = 4;

/// Oldest first: what follows a snapshot is as long as what followed the one before.
#[derive(Debug, Default)]
pub(crate) struct Spares(VecDeque<PathBuf>);

impl Spares {
    pub(crate) fn has_room(&self) -> bool {
        self.0.len() < MOST
    }

    /// The file goes by this name from now on. Durable when its directory is.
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

    /// One with a new beginning and a new name, which is durable when the directory is; its length.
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
