//! Keeps the journal from dropping records whose copy in the segment is lost or damaged.
//!
//! Linux keeps a write error with the file's inode, and may evict the inode once the file is closed. The next sync then succeeds. The failed pages are
//! evicted with the inode, so a read reveals the loss while the journal still has the records. A lost write looks like any other damage. In both cases, the log is
//! closed, and its recovery takes the records from the journal. If the disk is failing, that recovery's sync takes the directory offline.

use std::io;

use super::damage::DamagedRange;
use crate::partition::failure::NeedsRecovery;
use crate::partition::partition_log::PartitionLog;
use crate::segment::log_segment::LogSegment;

impl PartitionLog {
    /// Call before a sync after which the journal may drop this log's entries. If a segment lacks any of their records, closes the log and fails with
    /// `NeedsRecovery`. Unless `may_block`, fails with `WouldBlock` instead of reading a segment or closing the log.
    pub(crate) fn read_back_journaled(&mut self, may_block: bool) -> io::Result<()> {
        let Some(damage) = self.journaled_damage(may_block)? else {
            return Ok(());
        };
        if !may_block {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        dohle_base::error!(partition = %self.topic_partition, %damage, "recent records are damaged in their segment; recovering them from the journal. Check the disk");
        self.require_recovery();
        Err(NeedsRecovery::error())
    }

    fn journaled_damage(&self, may_block: bool) -> io::Result<Option<DamagedRange>> {
        for (at, segment) in self.segments.iter().enumerate().rev() {
            if self.end_of(at) <= self.flushed {
                break;
            }
            let is_damaged = !segment.damaged_ranges().is_empty();
            let is_deleted = {
                let mut state = segment.state();
                state.was_deleted &= is_damaged;
                state.was_deleted
            };
            let is_journaled =
                self.flushed.max(segment.base_offset()) < self.durable && !is_deleted;
            segment.check_if_evicted(|| match is_journaled {
                true if may_block => self.read_back(segment),
                true => Err(io::ErrorKind::WouldBlock.into()),
                false => Ok(()),
            })?;
            let is_in_journal = |range: &DamagedRange| {
                is_journaled && range.first.max(self.flushed) < range.end.min(self.durable)
            };
            if let Some(range) = segment.damaged_ranges().into_iter().find(is_in_journal) {
                return Ok(Some(range));
            }
        }
        Ok(None)
    }

    /// Verifies the blocks that reach beyond the recovery point.
    fn read_back(&self, segment: &LogSegment) -> io::Result<()> {
        let verifier = segment.verifier(&self.storage, &self.epochs);
        let state = segment.state();
        let first = state.blocks.start_of(state.blocks.index_of(self.flushed));
        drop(state);
        let mut next = Some(first.position);
        while let Some(position) = next {
            next = verifier.scrub(position)?;
        }
        Ok(())
    }
}
