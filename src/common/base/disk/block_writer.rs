//! Appends to a file in whole blocks, as direct I/O requires.
//!
//! The last, partial block is kept in memory and rewritten with the next append; the rest of a block is padded with zeros. Buffers,
//! positions and lengths are block-aligned. The file must have no other writer.

use std::io::{self, IoSlice};
use std::sync::Arc;

use super::block_buffer::BlockBuffer;
use super::storage::File;
use crate::collections::SmallVec;

/// A block size that every file system and disk accepts.
pub const BLOCK_BYTES: usize = 4096;
/// Buffer memory above this size is released after a large write.
const KEPT_BYTES: usize = 8 << 20;

/// Appends to a file in whole blocks.
#[derive(Debug)]
pub struct BlockWriter {
    file: Arc<dyn File>,
    /// The file position at which the buffer starts.
    base: u64,
    buffer: BlockBuffer,
    /// The number of buffered bytes that are already in the file.
    written: usize,
}

impl BlockWriter {
    /// Resumes writing after `prefix`, the file's valid contents.
    pub fn behind(file: Arc<dyn File>, prefix: &[u8]) -> Self {
        let base = prefix.len() - prefix.len() % BLOCK_BYTES;
        let mut buffer = BlockBuffer::default();
        buffer.extend(prefix.get(base..).unwrap_or_default());
        Self {
            file,
            base: base as u64,
            written: buffer.len(),
            buffer,
        }
    }

    /// Continues at the start of another file, with the same buffer.
    pub fn restart(&mut self, file: Arc<dyn File>) {
        (self.file, self.base, self.written) = (file, 0, 0);
        self.buffer.resize(0);
    }

    /// Speeds up large writes, for up to 2 MiB of additional memory.
    pub fn use_huge_pages(&mut self) {
        self.buffer.uses_huge_pages = true;
    }

    /// The size of the buffer.
    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    pub fn file(&self) -> &dyn File {
        &*self.file
    }

    /// The end of the written data.
    pub fn position(&self) -> u64 {
        self.base + self.written as u64
    }

    /// Adds to the next write.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend(bytes);
    }

    /// Adds zeros to the next write, for the caller to fill in.
    pub fn push_zeroes(&mut self, len: usize) -> &mut [u8] {
        let from = self.buffer.len();
        self.buffer.resize(from + len);
        self.buffer.get_mut(from)
    }

    /// The bytes of the next write.
    pub fn pushed(&mut self) -> &mut [u8] {
        self.buffer.get_mut(self.written)
    }

    /// The buffer that `push` extends. It starts at a block boundary.
    pub fn buffer(&mut self) -> &mut BlockBuffer {
        &mut self.buffer
    }

    /// Discards the bytes that were pushed since the last write.
    pub fn discard(&mut self) {
        self.buffer.resize(self.written);
    }

    /// Writes the pushed bytes, followed by at least `zeroes` zeros, and returns where the zeros end. On failure, the pushed bytes are
    /// discarded. The data is durable once the file is synced.
    pub fn write(&mut self, zeroes: usize) -> io::Result<u64> {
        self.write_with(&mut [], zeroes)
    }

    /// Like `write`, for data that continues in `more`. All buffers but the last must have whole blocks.
    pub fn write_with(&mut self, more: &mut [BlockBuffer], zeroes: usize) -> io::Result<u64> {
        let end = self.buffer.len() + more.iter().map(BlockBuffer::len).sum::<usize>();
        let whole = (end + zeroes).next_multiple_of(BLOCK_BYTES);
        let last = more.last_mut().unwrap_or(&mut self.buffer);
        let partial = last.len() - end % BLOCK_BYTES..last.len();
        last.resize(last.len() + whole - end);
        let buffers = std::iter::once(&mut self.buffer).chain(&mut *more);
        let mut slices: SmallVec<_, 1> = buffers
            .map(|buffer| IoSlice::new(buffer.get_mut(0)))
            .collect();
        let done = self.file.write_at(&mut slices, self.base);
        drop(slices);
        if let Err(error) = done {
            self.discard();
            return Err(error);
        }
        let written_to = self.base + whole as u64;
        (self.base, self.written) = (self.base + (end - partial.len()) as u64, partial.len());
        match more.last_mut() {
            Some(last) => {
                last.resize(partial.end);
                self.buffer.resize(0);
                self.buffer.extend(last.get_mut(partial.start));
            }
            None => self.buffer.keep(partial, KEPT_BYTES),
        }
        Ok(written_to)
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::BorrowedFd;
    use std::path::Path;

    use parking_lot::Mutex;

    use super::super::storage::{OpenMode, RealStorage, Storage, read_exact_at};
    use super::*;

    /// A file that accepts only whole blocks.
    #[derive(Debug, Default)]
    struct Blocks {
        bytes: Mutex<Vec<u8>>,
        fails: Mutex<bool>,
    }

    impl File for Blocks {
        fn len(&self) -> io::Result<u64> {
            Ok(self.bytes.lock().len() as u64)
        }

        fn read_at(&self, _buf: &mut [u8], _position: u64) -> io::Result<usize> {
            Ok(0)
        }

        fn write_at(&self, slices: &mut [IoSlice<'_>], position: u64) -> io::Result<()> {
            assert_eq!(position % BLOCK_BYTES as u64, 0);
            let mut bytes = self.bytes.lock();
            let mut at = position as usize;
            for slice in slices {
                assert_eq!(slice.len() % BLOCK_BYTES, 0);
                assert_eq!(slice.as_ptr().align_offset(BLOCK_BYTES), 0);
                if *self.fails.lock() {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                let end = at + slice.len();
                let len = bytes.len().max(end);
                bytes.resize(len, 0xff);
                bytes[at..end].copy_from_slice(slice);
                at = end;
            }
            Ok(())
        }

        fn truncate(&self, _len: u64) -> io::Result<()> {
            Ok(())
        }

        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }

        fn fd(&self) -> Option<BorrowedFd<'_>> {
            None
        }
    }

    fn pattern(seed: usize, len: usize) -> Vec<u8> {
        (0..len).map(|at| (seed * 31 + at * 7 + 1) as u8).collect()
    }

    #[test]
    fn appends_of_any_length_are_written_by_whole_blocks() {
        let mut writer = BlockWriter::behind(Arc::new(Blocks::default()), &[]);
        check_appends(&mut writer);
        writer.use_huge_pages();
        check_appends(&mut writer);
    }

    fn check_appends(writer: &mut BlockWriter) {
        let file = Arc::new(Blocks::default());
        writer.restart(file.clone());
        let mut expected = Vec::new();
        let lens = [
            1,
            4095,
            4096,
            0,
            300_000,
            5000,
            3,
            8192,
            KEPT_BYTES + 70_000,
            12,
            4084,
        ];
        for (seed, len) in lens.into_iter().enumerate() {
            let bytes = pattern(seed, len);
            let (head, tail) = bytes.split_at(len / 2);
            writer.push(head);
            writer.push_zeroes(tail.len()).copy_from_slice(tail);
            assert_eq!(*writer.pushed(), bytes);
            let zeroes = seed * 1000;
            let written_to = writer.write(zeroes).unwrap();
            expected.extend(bytes);
            assert_eq!(writer.position(), expected.len() as u64);
            let file = file.bytes.lock();
            assert_eq!(file[..expected.len()], expected);
            assert!(written_to as usize >= expected.len() + zeroes);
            assert!(
                file[expected.len()..written_to as usize]
                    .iter()
                    .all(|b| *b == 0)
            );
        }
    }

    #[test]
    fn what_is_discarded_or_fails_leaves_the_block_before_it() {
        let file = Arc::new(Blocks::default());
        let before = pattern(1, 3 * BLOCK_BYTES + 100);
        let position = before.len() as u64;
        let mut writer = BlockWriter::behind(file.clone(), &before);
        writer.push(&pattern(2, 9000));
        writer.discard();
        assert!(writer.pushed().is_empty());
        writer.push(&pattern(3, 9000));
        *file.fails.lock() = true;
        assert!(writer.write(0).is_err());
        assert_eq!(writer.position(), position);
        *file.fails.lock() = false;
        writer.push(&pattern(4, 50));
        writer.write(0).unwrap();
        let bytes = file.bytes.lock();
        let block = &bytes[3 * BLOCK_BYTES..];
        assert_eq!(block.len(), BLOCK_BYTES);
        assert_eq!(block[..100], before[3 * BLOCK_BYTES..]);
        assert_eq!(block[100..150], pattern(4, 50));
        assert!(block[150..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_long_write_does_not_keep_its_memory() {
        let mut writer = BlockWriter::behind(Arc::new(Blocks::default()), &[]);
        writer.push(&pattern(1, 3 * KEPT_BYTES));
        writer.write(0).unwrap();
        assert!(writer.memory_bytes() <= 2 * BLOCK_BYTES);
    }

    #[test]
    fn a_file_past_the_page_cache_is_written_and_read() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("f");
        let unbuffered = |path: &Path| RealStorage.open(path, OpenMode::Unbuffered);
        assert!(unbuffered(&path).is_err(), "it must exist");
        let file = RealStorage.open(&path, OpenMode::Create).unwrap();
        // Switching direct I/O off succeeds only if it was on.
        let direct = |file: &dyn File| {
            let copy = file.fd().unwrap().try_clone_to_owned().unwrap();
            dohle_platform::set_direct(&copy.into(), false)
        };
        let can = dohle_platform::set_direct(&std::fs::File::open(&path).unwrap(), true);
        let mut writer = BlockWriter::behind(unbuffered(&path).unwrap(), &[]);
        for seed in 0..3 {
            writer.push(&pattern(seed, 3000));
            writer.write(0).unwrap();
            writer.file().sync_data().unwrap();
        }
        assert_eq!(direct(writer.file()), can);
        assert!(!direct(&*file));
        let mut read = vec![0; 9000];
        read_exact_at(&*file, &mut read, 0).unwrap();
        assert_eq!(
            read,
            (0..3).flat_map(|s| pattern(s, 3000)).collect::<Vec<_>>()
        );
        // An unaligned write still succeeds.
        let odd = unbuffered(&path).unwrap();
        odd.write_at(&mut [IoSlice::new(b"odd")], 8999).unwrap();
        assert_eq!(file.len().unwrap(), 3 * BLOCK_BYTES as u64);
        read_exact_at(&*file, &mut read, 2).unwrap();
        assert_eq!(read[8997..], *b"odd");
        assert!(!direct(&*odd));
    }
}
