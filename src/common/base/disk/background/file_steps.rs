//! Divides the reads and writes of a job under `run_as` into steps. Those of other threads, and those of simulated files, pass unchanged.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{CURRENT, DiskScheduler, Work};
use crate::disk::storage::{File, is_cached};

/// A smaller read or write, such as that of a batch header or an index entry, does not wait.
const SMALL_BYTES: u64 = 32 << 10;
/// Steps of this size leave room for the kernel's read-ahead.
const READ_AHEAD_BYTES: u64 = 512 << 10;
/// The page cache is probed in pieces of this size.
const PROBED_BYTES: u64 = 256 << 10;

fn current_work(file: &dyn File) -> Option<Work> {
    CURRENT.get().filter(|_| file.fd().is_some())
}

impl DiskScheduler {
    /// Like `File::read_at`, and may fill only a part of the buffer.
    pub(in crate::disk) fn read_at(
        &self,
        file: &dyn File,
        buf: &mut [u8],
        position: u64,
    ) -> io::Result<usize> {
        let wanted = buf.len() as u64;
        let Some(work) = current_work(file).filter(|_| wanted >= SMALL_BYTES) else {
            return file.read_at(buf, position);
        };
        let step = self.step(work);
        let max_bytes = step.max_bytes().unwrap_or(u64::MAX);
        let len = wanted.min(max_bytes);
        if let Some(fd) = file.fd().filter(|_| max_bytes < READ_AHEAD_BYTES) {
            // A read of pages that are already requested starts no read-ahead, which would continue after the step.
            dohle_platform::prefetch(fd, position, len);
        }
        let read = file.read_at(buf.split_at_mut(len as usize).0, position)?;
        step.finish(read as u64);
        Ok(read)
    }

    /// Like `File::read_in`. The start of the range takes no step if it is cached.
    pub(in crate::disk) fn read_in(
        &self,
        file: &dyn File,
        mut position: u64,
        len: u64,
    ) -> io::Result<()> {
        let Some(work) = current_work(file).filter(|_| len >= SMALL_BYTES) else {
            return file.read_in(position, len);
        };
        let end = file.len()?.min(position + len);
        while position < end && is_cached(file, position, PROBED_BYTES.min(end - position)) {
            position += PROBED_BYTES;
        }
        while position < end {
            let step = self.step(work);
            let len = step.max_bytes().unwrap_or(u64::MAX).min(end - position);
            file.read_in(position, len)?;
            step.finish(len);
            position += len;
        }
        Ok(())
    }

    /// Syncs a background job's file in steps. One sync of a whole segment would occupy the disk for seconds.
    pub(in crate::disk) fn after_write(
        &self,
        file: &dyn File,
        bytes: u64,
        unsynced_bytes: &AtomicU64,
    ) -> io::Result<()> {
        let Some(work) = current_work(file) else {
            self.on_written(bytes);
            return Ok(());
        };
        if work == Work::Copy {
            // The flusher syncs these bytes, in a step of its own.
            return Ok(());
        }
        let unsynced = unsynced_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if bytes < SMALL_BYTES {
            return Ok(());
        }
        let step = self.step(work);
        if step.max_bytes().is_some_and(|max| unsynced >= 2 * max) {
            unsynced_bytes.store(0, Ordering::Relaxed);
            file.sync_data()?;
        }
        step.finish(bytes);
        Ok(())
    }
}
