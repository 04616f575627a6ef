//! Finds the pages of a file that are in the page cache but not on the disk, and writes them again.
//!
//! When a writeback fails, Linux marks the pages as clean and reports the error once. A later process can read those pages, and its syncs succeed
//! without writing them. Only a read that bypasses the cache reveals the difference.
//!
//! A direct read may silently use the cache: btrfs does that for compressed and inline extents, and for a buffer whose pages are not mapped yet.

use std::io::{self, IoSlice};

use super::block_writer::BLOCK_BYTES;
use super::log_dir_storage::{is_disk_full, is_unreadable};
use super::storage::{File, read_exact_at};
use crate::fallback::DIRECT_IO;

/// Chunks end at multiples of this size, because the cache drops only whole folios, which can be this large.
const CHUNK_BYTES: usize = 2 << 20;

/// Implements `Storage::redo_failed_writes`. `direct` reads the same file from the disk. Without it, the whole range is written again.
pub(super) fn redo(cached: &dyn File, direct: Option<&dyn File>, from: u64) -> io::Result<u64> {
    // Collect any unreported error, or each affected file would fail one more startup. The comparison finds what that error was about.
    let _ = cached.sync_data();
    let (len, modified) = (cached.len()?, cached.modified()?);
    let from = from - from % BLOCK_BYTES as u64;
    let mut buffer = vec![0; len.saturating_sub(from).min(CHUNK_BYTES as u64) as usize];
    let mut comparison = Comparison {
        cached,
        direct,
        is_reliable: cached
            .fd()
            .is_some_and(dohle_platform::has_reliable_direct_reads),
        // Not zeros, which the allocator would leave unmapped.
        scratch: vec![1; buffer.len() + 2 * BLOCK_BYTES],
        rewritten: 0,
    };
    let mut at = from;
    while at < len {
        let end = (at + 1).next_multiple_of(CHUNK_BYTES as u64).min(len);
        comparison.check(buffer.split_at_mut((end - at) as usize).0, at)?;
        at = end;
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
    Ok(comparison.direct.map_or(0, |_| comparison.rewritten))
}

struct Comparison<'a> {
    cached: &'a dyn File,
    direct: Option<&'a dyn File>,
    /// If not, a range leaves the cache before its direct read.
    is_reliable: bool,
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
        if !self.is_reliable {
            self.drop_cached(at, bytes.len());
        }
        let start = self.scratch.as_ptr().align_offset(BLOCK_BYTES);
        let aligned = start..start + bytes.len().next_multiple_of(BLOCK_BYTES);
        let (Some(direct), Some(stored)) = (self.direct, self.scratch.get_mut(aligned)) else {
            return false;
        };
        match direct.read_at(stored, at) {
            Ok(len) => stored.get(..len) == Some(bytes),
            // The file system has accepted `O_DIRECT`, but not this alignment. That is no sign of a failed write.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                DIRECT_IO.log_once(&error);
                self.direct = None;
                false
            }
            Err(_) => false,
        }
    }

    /// Starts at the chunk's boundary, because a folio may begin before `at`. Those earlier bytes are stored or dirty.
    fn drop_cached(&self, at: u64, len: usize) {
        let before = at % CHUNK_BYTES as u64;
        let end = at + len as u64;
        // The last folio may extend beyond the end of the file.
        let is_last = self.cached.len().is_ok_and(|size| size == end);
        let len = if is_last { 0 } else { before + len as u64 };
        if let Some(fd) = self.cached.fd() {
            dohle_platform::drop_cached(fd, at - before, len);
        }
    }

    fn rewrite(&mut self, bytes: &[u8], at: u64) -> io::Result<()> {
        // Drop the pages first, so that the file system keeps no block state from the failed attempt.
        self.drop_cached(at, bytes.len());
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

    /// A disk that has lost the file's contents. Like btrfs, it serves a read into untouched memory from the cache.
    #[derive(Debug)]
    struct FallsBack(std::sync::Arc<dyn File>);

    impl File for FallsBack {
        fn len(&self) -> io::Result<u64> {
            self.0.len()
        }

        fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
            match buffer.contains(&0) {
                true => self.0.read_at(buffer, at),
                false => Ok(0),
            }
        }

        fn write_at(&self, parts: &mut [IoSlice<'_>], at: u64) -> io::Result<()> {
            self.0.write_at(parts, at)
        }

        fn truncate(&self, len: u64) -> io::Result<()> {
            self.0.truncate(len)
        }

        fn sync_data(&self) -> io::Result<()> {
            self.0.sync_data()
        }

        fn fd(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
            None
        }
    }

    #[test]
    fn the_direct_read_does_not_fall_back_to_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, [7; 5000]).unwrap();
        let direct = FallsBack(RealStorage.open(&path, OpenMode::Write).unwrap());
        assert_eq!(redo(&*direct.0, Some(&direct), 0).unwrap(), 5000);
    }

    /// A file system that accepts `O_DIRECT`, and rejects every direct read.
    #[derive(Debug)]
    struct RejectsReads;

    impl File for RejectsReads {
        fn len(&self) -> io::Result<u64> {
            Ok(0)
        }

        fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
            Err(rustix::io::Errno::INVAL.into())
        }

        fn write_at(&self, _: &mut [IoSlice<'_>], _: u64) -> io::Result<()> {
            Ok(())
        }

        fn truncate(&self, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }

        fn fd(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
            None
        }
    }

    #[test]
    fn a_rejected_direct_read_is_not_reported_as_a_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, [7; 5000]).unwrap();
        let file = RealStorage.open(&path, OpenMode::Write).unwrap();
        assert_eq!(redo(&*file, Some(&RejectsReads), 0).unwrap(), 0);
        assert_eq!(std::fs::read(&path).unwrap(), [7; 5000]);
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
