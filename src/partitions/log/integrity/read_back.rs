//! Checks journaled records in a segment whose file was closed before its flush.
//!
//! Linux keeps a write error with the file's inode, and may evict the inode once the file is closed. The next sync then succeeds. The failed pages are
//! evicted with the inode, so a read reveals the loss while the journal still has the records.

use std::io;

use super::window::{CHUNK_BYTES, Window};
use crate::partition::partition_log::PartitionLog;
use crate::segment::log_segment::LogSegment;

impl PartitionLog {
    /// Call before a sync after which the journal may drop this log's entries. Fails with `InvalidData` if a write was lost.
    /// Unless `may_block`, fails with `WouldBlock` if a segment must be read.
    pub(crate) fn read_back_journaled(&self, may_block: bool) -> io::Result<()> {
        for (at, segment) in self.segments.iter().enumerate().rev() {
            if self.end_of(at) <= self.flushed {
                break;
            }
            let is_journaled = self.flushed.max(segment.base_offset()) < self.durable;
            let is_damaged = !segment.damaged_ranges().is_empty();
            let is_deleted = {
                let mut state = segment.state();
                state.was_deleted &= is_damaged;
                state.was_deleted
            };
            segment.check_if_evicted(|| match is_journaled && !is_deleted {
                true if may_block => self.read_back(segment),
                true => Err(io::ErrorKind::WouldBlock.into()),
                false => Ok(()),
            })?;
        }
        Ok(())
    }

    fn read_back(&self, segment: &LogSegment) -> io::Result<()> {
        let lost = || {
            let path = segment.path(".log");
            let message = format!("the disk has lost a write to {}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, message)
        };
        let file = segment.file(&*self.storage)?;
        let first = segment.find(&*self.storage, self.flushed)?;
        let mut position = first.ok_or_else(lost)?.position;
        let mut window = Window::new(Some(&*file), segment.size(), CHUNK_BYTES)?;
        while position < segment.size() {
            let header = window.header(position)?.ok_or_else(lost)?;
            if !window.has_valid_crc(position, &header)? {
                return Err(lost());
            }
            position += header.size_in_bytes() as u32;
        }
        Ok(())
    }
}
