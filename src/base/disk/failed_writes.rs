//! Finds the pages of a file that are in the page cache but not on the disk, and writes them again.
//!
//! When a writeback fails, Linux marks the pages as clean and reports the error once. A later process can read those pages, and its syncs succeed
//! without writing them. Only a read that bypasses the cache reveals the difference.

use std::io::{self, IoSlice};
use std::num::NonZeroU64;

use rustix::fs::{Advice, fadvise};

use super::block_writer::BLOCK_BYTES;
use super::log_dir_storage::{is_disk_full, is_unreadable};
use super::storage::{File, read_exact_at};

const CHUNK_BYTES: usize = 1 << 20;

/// Implements `Storage::redo_failed_writes`. `direct` reads the same file from the disk. Without it, the whole range is written again.
pub(super) fn redo(cached: &dyn File, direct: Option<&dyn File>, from: u64) -> io::Result<u64> {
    // Collect any unreported error, or each affected file would fail one more startup. The comparison finds what that error was about.
    let _ = cached.sync_data();
    let (len, modified) = (cached.len()?, cached.modified()?);
    let from = from - from % BLOCK_BYTES as u64;
    let chunk_len = |at: u64| len.saturating_sub(at).min(CHUNK_BYTES as u64) as usize;
    let mut buffer = vec![0; chunk_len(from)];
    let mut comparison = Comparison {
        cached,
        direct,
        scratch: vec![0; buffer.len() + 2 * BLOCK_BYTES],
        rewritten: 0,
    };
    for at in (from..len).step_by(CHUNK_BYTES) {
        comparison.check(buffer.split_at_mut(chunk_len(at)).0, at)?;
    }
    if from < len {
        comparison.confirm_length(len)?;
    }
    // Retention uses this time for records without timestamps. Only the file's owner may set it.
    if let Some(at) = modified
        && cached.modified()? != modified
    {
        let _ = cached.set_modified(at);
    }
    if comparison.rewritten > 0 {
        cached.sync_data()?;
    }
    Ok(direct.map_or(0, |_| comparison.rewritten))
}

struct Comparison<'a> {
    cached: &'a dyn File,
    direct: Option<&'a dyn File>,
    scratch: Vec<u8>,
    rewritten: u64,
}

impl Comparison<'_> {
    fn check(&mut self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        match read_exact_at(self.cached, bytes, at) {
            Ok(()) if self.is_stored(bytes, at) => Ok(()),
            Ok(()) => self.rewrite(bytes, at),
            Err(error) if !is_unreadable(&error) => Err(error),
            // Neither the cache nor the disk has this block. Its readers treat it as damage.
            Err(_) if bytes.len() <= BLOCK_BYTES => Ok(()),
            Err(_) => (bytes.chunks_mut(BLOCK_BYTES))
                .zip((at..).step_by(BLOCK_BYTES))
                .try_for_each(|(block, at)| self.check(block, at)),
        }
    }

    fn is_stored(&mut self, bytes: &[u8], at: u64) -> bool {
        let start = self.scratch.as_ptr().align_offset(BLOCK_BYTES);
        let aligned = start..start + bytes.len().next_multiple_of(BLOCK_BYTES);
        let (Some(direct), Some(stored)) = (self.direct, self.scratch.get_mut(aligned)) else {
            return false;
        };
        let read = direct.read_at(stored, at);
        read.is_ok_and(|len| stored.get(..len) == Some(bytes))
    }

    fn rewrite(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        // Drop the pages first, so that the file system keeps no block state from the failed attempt.
        if let Some(fd) = self.cached.fd() {
            let _ = fadvise(
                fd,
                at,
                NonZeroU64::new(bytes.len() as u64),
                Advice::DontNeed,
            );
        }
        self.rewritten += bytes.len() as u64;
        self.cached.write_at(&mut [IoSlice::new(bytes)], at)
    }

    /// A failed last block that has only zeros equals the hole on the disk, but XFS has not stored the new length.
    fn confirm_length(&self, len: u64) -> io::Result<()> {
        let at = (len - 1) - (len - 1) % BLOCK_BYTES as u64;
        let mut last = vec![0; (len - at) as usize];
        if read_exact_at(self.cached, &mut last, at).is_err() || last.iter().any(|byte| *byte != 0)
        {
            return Ok(());
        }
        match self.cached.write_at(&mut [IoSlice::new(&last)], at) {
            // Only copy-on-write needs space for this, and a node must be able to start on a full disk.
            Err(error) if is_disk_full(&error) => Ok(()),
            written => written,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::crash::CrashStorage;
    use crate::disk::storage::{OpenMode, RealStorage, Storage};

    #[test]
    fn failed_pages_reach_the_disk_only_if_they_are_written_again() {
        for (is_reported, is_redone) in [(true, false), (true, true), (false, true)] {
            let (disk, path) = (CrashStorage::default(), Path::new("/d/f"));
            disk.create_dir_all(Path::new("/d")).unwrap();
            let file = disk.open(path, OpenMode::Create).unwrap();
            let bytes = vec![7; CHUNK_BYTES + 5000];
            file.write_at(&mut [IoSlice::new(&bytes)], 0).unwrap();
            disk.fail_writeback(path);
            assert!(!is_reported || file.sync_data().is_err());
            assert!(!is_redone || disk.redo_failed_writes(path, 9).unwrap() > 0);
            file.sync_data().unwrap();
            disk.evict_failed_files();
            let mut stored = vec![0; bytes.len()];
            read_exact_at(&*file, &mut stored, 0).unwrap();
            assert_eq!(stored == bytes, is_redone);
        }
    }

    #[test]
    fn a_healthy_file_keeps_its_contents_and_its_modification_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        for bytes in [vec![], vec![0; 10], vec![7; CHUNK_BYTES + 5000]] {
            std::fs::write(&path, &bytes).unwrap();
            let file = RealStorage.open(&path, OpenMode::Write).unwrap();
            let time = crate::types::TimestampMs(5000);
            file.set_modified(time).unwrap();
            assert_eq!(RealStorage.redo_failed_writes(&path, 3).unwrap(), 0);
            assert_eq!(file.modified().unwrap(), Some(time));
            assert!(std::fs::read(&path).unwrap() == bytes);
        }
    }
}
