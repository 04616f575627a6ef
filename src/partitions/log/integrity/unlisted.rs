//! Looks for lost data in a segment that has no checksums yet, such as one that Kafka wrote, or one whose manifest is lost.
//!
//! The first scan of such a segment decides what the manifest will list. These checks keep the manifest from recording a shortened segment or an
//! incomplete transaction index as correct.

use std::collections::HashMap;
use std::io;

use super::blocks::{Block, BlockState, Point};
use super::scan::FoundBatch;
use super::verify::SegmentFiles;
use crate::directory::checkpoint::{SmallFile, read_small_file};
use crate::producers::producer_recovery::snapshot_path;
use crate::producers::producer_snapshot;
use crate::segment::log_segment::file_name;
use crate::segment::offset_index;
use crate::segment::transaction_index::{AbortedTxn, TransactionIndex};
use dohle_base::disk::log_dir_storage::is_damage;
use dohle_base::types::{Offset, ProducerId};

impl SegmentFiles<'_> {
    /// The block for the offsets between the last batch, which ends at `reached`, and the next segment. `None` if compaction explains the gap.
    pub(super) fn missing_end(&self, reached: Point, end: Point) -> io::Result<Option<Block>> {
        let is_closed = end.offset != Offset(i64::MAX);
        if reached.position < end.position || reached.offset >= end.offset || !is_closed {
            return Ok(None);
        }
        let index = self.open(".index")?;
        let last = index.and_then(|index| offset_index::entry_in_file(&*index, u32::MAX).ok()?);
        let is_indexed = last.is_some_and(|entry| {
            let offset = self.base_offset.plus(i64::from(entry.relative_offset));
            entry.position >= end.position && (reached.offset..end.offset).contains(&offset)
        });
        let state = BlockState::Damaged(None);
        Ok(match is_indexed {
            true => Some(Block { end, state }),
            false => self.is_dense.then(|| Block::suspected_gap(end)),
        })
    }

    /// Whether `batches`, which begin at `start`, abort a transaction that the transaction index does not list.
    pub(super) fn has_unindexed_abort(
        &self,
        start: Point,
        batches: &[FoundBatch],
    ) -> io::Result<bool> {
        let is_abort = |batch: &FoundBatch| batch.marker.is_some_and(|marker| !marker.committed);
        if !batches.iter().any(is_abort) {
            return Ok(false);
        }
        let indexed = match self.indexed_aborts() {
            Err(error) if is_damage(&error) => return Ok(true),
            indexed => indexed?,
        };
        // A missing index entry is evidence only if the transaction has records: a marker without records has no entry, and the cleaner removes an
        // entry together with its records.
        let mut ongoing = match start.position == 0 && self.is_dense {
            true => self.ongoing_at_start()?,
            false => HashMap::new(),
        };
        for batch in batches
            .iter()
            .filter(|batch| batch.header.is_transactional())
        {
            let (producer, offset) = (batch.header.producer_id, batch.header.base_offset);
            if !batch.header.is_control() {
                if batch.header.records_count > 0 {
                    ongoing.entry(producer).or_insert(offset);
                }
            } else if let Some(first) = ongoing.remove(&producer).filter(|_| is_abort(batch)) {
                let entry = indexed.get(&offset);
                if !entry
                    .is_some_and(|txn| txn.producer_id == producer && txn.first_offset <= first)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The entries of the transaction index, keyed by the offset of their marker.
    fn indexed_aborts(&self) -> io::Result<HashMap<Offset, AbortedTxn>> {
        let Some(file) = self.open(".txnindex")? else {
            return Ok(HashMap::new());
        };
        let path = self.dir.join(file_name(self.base_offset, ".txnindex"));
        let all = TransactionIndex::of_len(file.len()?).all(self.storage, &path)?;
        Ok(all.into_iter().map(|txn| (txn.last_offset, txn)).collect())
    }

    /// The first offset of each transaction that is open where the segment begins, if a producer snapshot records that.
    fn ongoing_at_start(&self) -> io::Result<HashMap<ProducerId, Offset>> {
        let path = snapshot_path(self.dir, self.base_offset);
        let SmallFile::Bytes(bytes) = read_small_file(self.storage, &path)? else {
            return Ok(HashMap::new());
        };
        let producers = producer_snapshot::decode(&bytes).unwrap_or_default();
        let entries = producers.entries().into_iter();
        Ok(entries
            .filter_map(|(id, entry)| Some((id, entry.current_txn_first_offset?)))
            .collect())
    }
}
