//! Writes the active segment's indexes to their files. The write is a step of its own, so that it can run without the partition's lock.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::LogSegment;
use crate::segment::index_file::NewEntries;
use crate::segment::time_index::TimeEntry;
use dohle_base::disk::storage::{File, OpenMode, Storage};

/// The entries that the offset index's file and the time index's file lack. The indexes must not change until `finish_index_write`.
#[derive(Debug)]
pub(crate) struct IndexWrite {
    files: [(PathBuf, NewEntries); 2],
    /// The files will be complete, so their checksums can be recorded.
    is_final: bool,
}

impl IndexWrite {
    /// Blocks on disk I/O. Returns the files, which are not synced.
    pub(crate) fn run(&self, storage: &dyn Storage) -> io::Result<Vec<Arc<dyn File>>> {
        let write = |(path, entries): &(PathBuf, NewEntries)| {
            let file = storage.open(path, OpenMode::Create)?;
            entries.write(&*file).map(|()| file)
        };
        self.files.iter().map(write).collect()
    }
}

impl LogSegment {
    fn index_write(&self, suffix: &str, is_final: bool) -> Option<IndexWrite> {
        let (indexes, path) = (self.indexes()?, |kind| {
            self.path(&format!("{kind}{suffix}"))
        });
        let files = [
            (path(".index"), indexes.offsets.new_entries()),
            (path(".timeindex"), indexes.times.new_entries()),
        ];
        Some(IndexWrite { files, is_final })
    }

    /// Whether the entries in memory fill this many pages.
    pub(crate) fn has_full_index_pages(&self, pages: usize) -> bool {
        let indexes = self.indexes.as_ref();
        indexes.is_some_and(|indexes| indexes.offsets.has_full_pages(pages))
    }

    /// Returns `None` until the entries fill `pages`.
    pub(crate) fn begin_spill(&mut self, pages: usize) -> Option<IndexWrite> {
        let indexes = self.indexes.as_mut();
        indexes
            .filter(|indexes| indexes.offsets.has_full_pages(pages))?
            .has_old_entries = true;
        self.index_write("", false)
    }

    /// Completes the indexes. `suffix` is added to the file names. Returns `None` unless this is the active segment.
    pub(crate) fn begin_index_write(&mut self, suffix: &str) -> Option<IndexWrite> {
        if let Some(largest) = self.largest.filter(|largest| largest.timestamp.0 >= 0) {
            let relative_offset = largest.offset.0 - self.base_offset.0;
            self.indexes.as_mut()?.times.push(TimeEntry {
                timestamp: largest.timestamp,
                relative_offset: u32::try_from(relative_offset).unwrap_or(u32::MAX),
            });
        }
        self.index_write(suffix, true)
    }

    pub(crate) fn finish_index_write(&mut self, write: &IndexWrite) {
        let (Some(indexes), [(_, offsets), (_, times)]) = (&mut self.indexes, &write.files) else {
            return;
        };
        indexes.offsets.on_written(offsets);
        indexes.times.on_written(times);
        if write.is_final {
            let checksums = [indexes.offsets.checksum(), indexes.times.checksum()];
            self.state().on_indexes_written(checksums);
        }
    }

    /// Moves index entries to their files, once enough have accumulated. After an error, they stay in memory, and the next call retries.
    pub(crate) fn spill_indexes(&mut self, storage: &dyn Storage) {
        if let Some(write) = self.begin_spill(1)
            && write.run(storage).is_ok()
        {
            self.finish_index_write(&write);
        }
    }

    /// Updates the index files, for external readers and for a clean startup.
    pub(crate) fn write_indexes(
        &mut self,
        storage: &dyn Storage,
        suffix: &str,
    ) -> io::Result<Vec<Arc<dyn File>>> {
        let Some(write) = self.begin_index_write(suffix) else {
            return Ok(Vec::new());
        };
        let files = write.run(storage)?;
        self.finish_index_write(&write);
        Ok(files)
    }

    /// Closes the segment for appends: writes the indexes and frees their memory. Returns the index files.
    pub fn retire(&mut self, storage: &dyn Storage) -> io::Result<Vec<Arc<dyn File>>> {
        self.retire_as(storage, "")
    }

    /// Like `retire`, but adds a suffix to the file names, for a copy that is renamed later.
    pub(crate) fn retire_as(
        &mut self,
        storage: &dyn Storage,
        suffix: &str,
    ) -> io::Result<Vec<Arc<dyn File>>> {
        let mut files = self.write_indexes(storage, suffix)?;
        files.extend(self.aborted_file(storage)?);
        self.aborted.close_file();
        self.drop_indexes();
        Ok(files)
    }

    /// Frees the memory of indexes that have been written completely.
    pub(crate) fn drop_indexes(&mut self) {
        match self.indexes.take().map(|indexes| indexes.has_old_entries) {
            Some(true) => self.state().distrust_indexes(),
            Some(false) if self.aborted.is_empty() => self.state().trust_indexes(),
            _ => {}
        }
        self.index.close();
    }
}
