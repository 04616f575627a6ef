//! A segment's part of the shutdown summary: its manifest entry and, for the active segment, the state of its indexes.

use std::path::Path;
use std::sync::Arc;

use super::{Indexes, LogSegment, file_name};
use crate::integrity::manifest::{get_option, get_segment, put_option, put_segment};
use crate::integrity::verify::INDEXES;
use crate::segment::index_file::IndexFile;
use crate::segment::transaction_index::TransactionIndex;
use dohle_base::disk::storage::{DirEntry, Storage};

impl LogSegment {
    pub(crate) fn has_index_files(&self, storage: &dyn Storage) -> bool {
        let is_spilled =
            |indexes: &Indexes| indexes.offsets.checksum().len + indexes.times.checksum().len > 0;
        self.indexes().is_some_and(is_spilled) || storage.exists(&self.path(".index"))
    }

    pub(crate) fn can_be_summarized(&self) -> bool {
        let state = self.state();
        let has_damaged_page = self.indexes().is_some_and(|indexes| {
            indexes.offsets.has_damaged_page() || indexes.times.has_damaged_page()
        });
        !state.blocks.has_damage()
            && !state.damaged_indexes.any()
            && !has_damaged_page
            && state.blocks.end().position == self.size
            && self.aborted.checksum().is_some()
    }

    pub(crate) fn summarize(&self, out: &mut Vec<u8>) {
        put_segment(out, &self.manifest_entry());
        put_option(out, &self.indexes, |out, indexes| {
            indexes.offsets.encode(out);
            indexes.times.encode(out);
        });
    }

    pub(crate) fn from_summary(dir: &Arc<Path>, input: &mut &[u8]) -> Option<Self> {
        let entry = get_segment(input)?;
        let mut segment = Self::new(Arc::clone(dir), entry.base_offset(), entry.size());
        segment.expect(&entry);
        let aborted = entry.summary?.aborted?;
        segment.aborted = TransactionIndex::of_len(aborted.len);
        segment.aborted.set_checksum(Some(aborted));
        segment.indexes = get_option(input, |input| {
            Some(Box::new(Indexes {
                offsets: IndexFile::decode(input)?,
                times: IndexFile::decode(input)?,
                bytes_since_entry: 0,
                bytes_since_resume_point: 0,
                has_old_entries: true,
            }))
        })?;
        Some(segment)
    }

    /// The number of this segment's files in a sorted listing. `None` if one is missing or has the wrong size.
    pub(crate) fn count_files(&self, files: &[DirEntry]) -> Option<usize> {
        let stem = file_name(self.base_offset, "");
        let own = files
            .iter()
            .skip(files.partition_point(|file| file.name < stem))
            .map_while(|file| Some((file.name.strip_prefix(&stem)?, file.len)));
        let len = |wanted: &str| {
            own.clone()
                .find_map(|(suffix, len)| (suffix == wanted).then_some(len))
        };
        let (log, aborted, indexes) = (len(".log"), len(".txnindex"), INDEXES.map(len));
        let has_indexes = match self.state().index_checksums {
            Some(expected) => expected.map(|index| Some(index.len)) == indexes,
            None => self.indexes.is_some() || self.size == 0 || !indexes.contains(&None),
        };
        // A log creates its first segment file with its first record.
        let has_log = log == Some(self.size.into())
            || log.is_none() && self.size == 0 && self.base_offset.0 == 0;
        (has_log && has_indexes && aborted.unwrap_or(0) == self.aborted.checksum()?.len)
            .then(|| [log, aborted].iter().chain(&indexes).flatten().count())
    }
}
