//! Removes the local records that the source of a repair has compacted away.

use std::collections::HashSet;
use std::io;
use std::ops::Range;

use dohle_base::types::{NodeId, Offset, TimestampMs};
use dohle_protocol::record_batch::BatchHeader;

use super::compacted::CompactedLog;
use super::replica_reader::{ReadOutcome, ReplicaReader};
use crate::cleaner::retain_records;
use crate::producers::producer_recovery::invalid;
use crate::segment::transaction_index::AbortedTxn;

/// Makes one pass through the local log.
#[derive(Default)]
pub(super) struct Pruner<'a> {
    readers: Vec<(ReplicaReader<'a>, Offset)>,
    /// The aborted transactions whose markers the repair may drop.
    aborted: Vec<AbortedTxn>,
    last_batches: Option<&'a HashSet<Offset>>,
    /// The unreachable replica, if that caused the error that `prune` returned.
    pub unreachable: Option<NodeId>,
}

impl<'a> Pruner<'a> {
    /// `readers` has each source, and the offset up to which it prunes. `span` is the part of the log that is being repaired.
    pub fn new(
        readers: Vec<(ReplicaReader<'a>, Offset)>,
        log: &'a CompactedLog,
        span: &Range<Offset>,
    ) -> Self {
        let aborted = log.listed_aborts();
        let aborted = aborted.filter(|txn| span.contains(&txn.last_offset));
        Self {
            readers,
            aborted: aborted.copied().collect(),
            last_batches: Some(&log.last_batches),
            unreachable: None,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.readers.is_empty()
    }

    /// Returns the batch without the records that the source has removed: `None` if the batch is unchanged, and an empty result if it is removed
    /// entirely. Markers are kept, because the transaction index refers to them.
    pub fn prune(&mut self, batch: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut pruned: Option<Vec<u8>> = None;
        for (reader, until) in &mut self.readers {
            let batch = pruned.as_deref().unwrap_or(batch);
            let ours = BatchHeader::parse(batch).map_err(invalid)?;
            if ours.is_control() || ours.base_offset >= *until {
                continue;
            }
            let (theirs, bytes) = match reader.seek(ours.base_offset) {
                ReadOutcome::Batch(header, bytes) => (header, bytes),
                ReadOutcome::Unknown(_) | ReadOutcome::End => {
                    let is_aborted = self.aborted.iter().any(|txn| {
                        txn.producer_id == ours.producer_id
                            && txn.last_offset < *until
                            && (txn.first_offset..txn.last_offset).contains(&ours.base_offset)
                    });
                    // Without its marker, an aborted batch would become visible. The source keeps the marker of a producer's last batch.
                    let is_last =
                        (self.last_batches).is_some_and(|last| last.contains(&ours.last_offset()));
                    if is_aborted && ours.is_transactional() && !is_last {
                        return Ok(Some(Vec::new()));
                    }
                    continue;
                }
                ReadOutcome::Unreachable => {
                    self.unreachable = Some(reader.replica);
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
            };
            if theirs.base_offset > ours.last_offset() {
                return Ok(Some(Vec::new()));
            }
            // An empty batch that was written by `dohle log skip` does not show that compaction removed the records.
            let is_same_batch = theirs.base_offset == ours.base_offset
                && theirs.last_offset() == ours.last_offset()
                && (theirs.records_count > 0 || theirs.max_timestamp != TimestampMs::NONE);
            if theirs.crc == ours.crc || !is_same_batch {
                continue;
            }
            let mut offsets = HashSet::new();
            retain_records(&theirs, &bytes, |record| offsets.insert(record.offset))
                .map_err(invalid)?;
            if usize::try_from(theirs.records_count) == Ok(offsets.len()) {
                let rewritten = retain_records(&ours, batch, |log_record| {
                    offsets.contains(&log_record.offset)
                });
                pruned = rewritten.map_err(invalid)?.or(pruned);
            }
        }
        Ok(pruned)
    }
}
