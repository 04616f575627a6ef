//! A future log (KIP-113): the copy of a log that is moving to another directory of the same broker. It is filled with unchanged batches.
//!
//! `replica_store::moves` creates it and promotes it to the current log.

use std::io;

use super::append::AppendError;
use super::partition_log::PartitionLog;
use crate::directory::replica_store::FUTURE_SUFFIX;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicPartition};
use dohle_protocol::record_batch::BatchHeader;

const LONGEST_NAME: usize = 255;

/// Whether Kafka's name for the copy fits a file system (KAFKA-4893): it is not cut.
pub fn can_be_moved(topic_partition: &TopicPartition) -> bool {
    // A dot and a uuid without dashes.
    topic_partition.to_string().len() + 1 + 32 + FUTURE_SUFFIX.len() <= LONGEST_NAME
}

/// How far the log that is copied reaches: what of a copy is beyond it is not part of it any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyBounds {
    pub log_start: Offset,
    pub valid_end: Offset,
}

impl PartitionLog {
    pub fn is_future(&self) -> bool {
        let name = self.directory().file_name();
        name.is_some_and(|name| name.to_string_lossy().ends_with(FUTURE_SUFFIX))
    }

    /// What a copy that ends at `end`, with a last batch of `epoch`, has to be cut to.
    pub fn copy_bounds(&self, end: Offset, epoch: Option<LeaderEpoch>) -> CopyBounds {
        let of_epoch = epoch.and_then(|epoch| self.end_offset_for_epoch(epoch));
        let valid_end = of_epoch.map_or(self.log_end, |(_, end)| end.min(self.log_end));
        CopyBounds {
            log_start: self.log_start,
            valid_end: valid_end.min(end),
        }
    }

    /// Cuts a copy to what is still in the log that is copied.
    pub fn keep_to(&mut self, bounds: CopyBounds) -> io::Result<()> {
        if bounds.log_start > self.log_end {
            return self.truncate_fully_and_start_at(bounds.log_start);
        }
        self.truncate_to(bounds.valid_end)?;
        self.delete_records_before(bounds.log_start)
    }

    /// Appends whole batches of the log that is copied. The first of all may begin before the log start, in
    /// its middle DeleteRecords has cut.
    pub fn append_copied(&mut self, records: &[u8], now: TimestampMs) -> Result<(), AppendError> {
        let start = self.log_start;
        let first = BatchHeader::parse(records)?.base_offset;
        if self.log_end == start && first < start {
            self.truncate_fully_and_start_at(first)?;
        }
        // The log's own epochs are not doubted.
        self.append_as_follower(records, LeaderEpoch(i32::MAX), now)?;
        self.delete_records_before(start)?;
        Ok(())
    }

    /// A copy that is complete takes over what is known besides the batches: epochs without records, and
    /// producers whose batches are gone.
    pub fn take_state_of(&mut self, log: &PartitionLog) -> io::Result<()> {
        self.epochs = log.epochs.clone();
        self.epochs.truncate_from_start(self.log_start);
        self.epochs_dirty = true;
        self.producers = log.producers.clone();
        self.producers_unknown_from = log.producers_unknown_from;
        self.is_tiered = log.is_tiered;
        self.set_cleaner_checkpoint(log.cleaner_checkpoint());
        self.snapshot_offset = None;
        if let Some(snapshot) = self.write_producer_snapshot()? {
            self.unsynced.push(snapshot);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
