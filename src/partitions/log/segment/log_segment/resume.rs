//! A segment's part in writing, checking and applying a resume point (`startup::resume_point`).

use std::io;
use std::sync::Arc;

use super::{LogSegment, open_existing};
use crate::integrity::blocks::{FileChecksum, add_to_checksum};
use crate::integrity::verify::file_checksum;
use dohle_base::disk::storage::{File, OpenMode, Storage};

impl LogSegment {
    pub(crate) fn bytes_since_resume_point(&self) -> u32 {
        self.indexes()
            .map_or(0, |indexes| indexes.bytes_since_resume_point)
    }

    pub(crate) fn set_bytes_since_resume_point(&mut self, bytes: u32) {
        if let Some(indexes) = &mut self.indexes {
            indexes.bytes_since_resume_point = bytes;
        }
    }

    /// Covers the batches from the last index entry on. Their positions, offsets and epochs identify all earlier batches too.
    pub(crate) fn checksum_of_last_headers(&self, storage: &dyn Storage) -> io::Result<u32> {
        let last = self.indexes().and_then(|indexes| indexes.offsets.last());
        self.scan(storage, last.map_or(0, |entry| entry.position))?
            .try_fold(0, |sum, batch| Ok(add_to_checksum(sum, &batch?.header)))
    }

    /// The active segment's index files that have entries, each with the checksum of those entries.
    pub(crate) fn written_indexes(
        &self,
        storage: &dyn Storage,
    ) -> io::Result<Vec<(Arc<dyn File>, FileChecksum)>> {
        let all = [
            (".index", self.indexes().map(|all| all.offsets.checksum())),
            (".timeindex", self.indexes().map(|all| all.times.checksum())),
            (".txnindex", self.aborted.checksum()),
        ];
        all.into_iter()
            .filter_map(|(suffix, sum)| Some((suffix, sum.filter(|sum| sum.len > 0)?)))
            .map(|(suffix, sum)| Ok((storage.open(&self.path(suffix), OpenMode::Read)?, sum)))
            .collect()
    }

    /// Ignores entries that were appended to the files later.
    pub(crate) fn has_intact_indexes(&self, storage: &dyn Storage) -> io::Result<bool> {
        for (file, expected) in self.written_indexes(storage)? {
            if file_checksum(&*file, expected.len)? != Some(expected) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether this segment is undamaged, and `saved` agrees with its size and with the blocks that the manifest lists.
    pub(crate) fn may_begin_with(&self, saved: &Self) -> bool {
        let (own, other) = (self.state(), saved.state());
        let mut pairs = own.blocks.list().iter().zip(other.blocks.list());
        self.base_offset == saved.base_offset
            && self.size >= saved.size
            && saved.largest.is_some()
            && !own.blocks.has_damage()
            && pairs.all(|(listed, block)| listed.end != block.end || listed == block)
    }

    /// Takes the state that a scan up to the end of `saved` would build.
    pub(crate) fn resume_from(&mut self, storage: &dyn Storage, mut saved: Self) -> io::Result<()> {
        let (path, len) = (
            self.path(".txnindex"),
            saved.aborted.checksum().map_or(0, |sum| sum.len),
        );
        if open_existing(storage, &path)?.map_or(Ok(0), |file| file.len())? > len {
            let file = storage.open(&path, OpenMode::Write)?;
            file.truncate(len)?;
            file.sync_data()?;
        }
        self.aborted = std::mem::take(&mut saved.aborted);
        self.indexes = saved.indexes.take();
        self.largest = saved.largest;
        if self.state().blocks.end().position < saved.size {
            self.state().blocks = saved.state().blocks.clone();
        }
        self.first_timestamp(storage).map(drop)
    }
}
