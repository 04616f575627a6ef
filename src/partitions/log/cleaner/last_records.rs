//! Selects the batch of each producer whose header must survive compaction, because a new replica builds its producer state from it.
//!
//! Kafka keeps a producer's last batch in the log. A truncation may remove that batch, so dohle keeps the last one below the high watermark.

use std::collections::HashMap;
use std::io;

use super::filter::LastRecord;
use crate::directory::checkpoint::{SmallFile, read_small_file};
use crate::partition::partition_log::PartitionLog;
use crate::producers::producer_recovery::snapshot_path;
use crate::producers::producer_snapshot;
use crate::producers::producer_state_manager::ProducerEntry;
use dohle_base::types::{Offset, ProducerId};

impl PartitionLog {
    /// For a rewrite of the segments below `end`, which is the base offset of a segment. Blocks on disk I/O.
    pub(super) fn last_records(
        &self,
        end: Offset,
        high_watermark: Offset,
    ) -> io::Result<HashMap<ProducerId, LastRecord>> {
        let last_record = |entry: &ProducerEntry| {
            let mut offsets = entry.batches.iter().map(|batch| batch.last_offset);
            let committed = offsets.clone().rfind(|offset| *offset < high_watermark);
            LastRecord {
                last_data_offset: committed.or(offsets.next_back()),
                epoch: entry.epoch,
            }
        };
        let entries = self.producers.entries().into_iter();
        let mut last_records: HashMap<_, _> = entries
            .map(|(id, entry)| (id, last_record(entry)))
            .collect();
        // Uncommitted batches have displaced the committed state of these producers in memory.
        let is_displaced = |id: &ProducerId| self.producers.is_only_from(*id, high_watermark);
        if last_records.keys().any(is_displaced)
            && let SmallFile::Bytes(snapshot) =
                read_small_file(&*self.storage, &snapshot_path(&self.dir, end))?
        {
            let stored = producer_snapshot::entries(&snapshot).into_iter().flatten();
            let stored = stored.filter(|(id, _)| is_displaced(id));
            last_records.extend(stored.map(|(id, entry)| (id, last_record(&entry))));
        }
        Ok(last_records)
    }
}
