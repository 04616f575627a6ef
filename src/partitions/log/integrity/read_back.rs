//! Keeps the journal from dropping records whose copy in the segment is lost or damaged.
//!
//! Linux keeps a write error with the file's inode, and may evict the inode once the file is closed. The next sync then succeeds. The failed pages are
//! evicted with the inode, so a read reveals the loss while the journal still has the records. A lost write looks like any other damage. In both cases, the
//! journal's bytes are written to the segment again. If the disk is failing, the sync takes the directory offline.
//!
//! Only a block's checksum shows that the block is restored. Any remaining damage is left to the ordinary repair.

use std::io;
use std::sync::{Arc, Weak};

use super::damage::DamagedRange;
use super::scan::Depth;
use super::window::{CHUNK_BYTES, Window};
use crate::directory::journal::Journal;
use crate::partition::flush::FlushPoint;
use crate::partition::partition_log::PartitionLog;
use crate::segment::log_segment::LogSegment;
use dohle_base::disk::storage::OpenMode;

impl PartitionLog {
    /// Call after `begin_journal`, with the journal that gets the batches.
    pub fn use_journal(&mut self, journal: &Arc<Journal>) {
        if self.journal.as_ptr() != Arc::as_ptr(journal) {
            self.journal = Arc::downgrade(journal);
        }
    }

    /// Call before a sync after which the journal may drop this log's entries. Unless `may_block`, fails with `WouldBlock` instead of using the disk.
    pub(crate) fn read_back_journaled(&self, may_block: bool) -> io::Result<()> {
        let blocking = || match may_block {
            true => Ok(()),
            false => Err(io::Error::from(io::ErrorKind::WouldBlock)),
        };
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
                true => blocking().and_then(|()| self.read_back(segment)),
                false => Ok(()),
            })?;
            if let Some(damage) = self.journaled_damage(segment) {
                blocking()?;
                self.restore_from_journal(segment, &damage)?;
            }
        }
        Ok(())
    }

    fn journaled_damage(&self, segment: &LogSegment) -> Option<DamagedRange> {
        let mut ranges = segment.damaged_ranges().into_iter();
        ranges.find(|range| range.first.max(self.flushed) < range.end.min(self.durable))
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
        let mut damage = segment.damaged_ranges().into_iter();
        let Some(range) = damage.find(|range| range.has_records() && range.end > self.durable)
        else {
            return Ok(());
        };
        let durable = self.mark_in(segment).map(|mark| mark.position);
        self.require_intact_from(segment, durable.unwrap_or(range.position))
    }

    /// Fails for a lost write of batches that are not durable yet. The journal does not have them, and no flush may acknowledge them.
    fn require_intact_from(&self, segment: &LogSegment, mut position: u32) -> io::Result<()> {
        let lost = || {
            let path = segment.path(".log");
            let message = format!("the disk has lost a write to {}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, message)
        };
        let file = segment.file(&*self.storage)?;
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

    /// The end of the durable records, if it is in this segment. A truncation clears it, syncs the segment and voids the journal's entries.
    fn mark_in(&self, segment: &LogSegment) -> Option<FlushPoint> {
        (self.durable_mark).filter(|mark| mark.segment == segment.base_offset())
    }

    fn restore_from_journal(&self, segment: &LogSegment, damage: &DamagedRange) -> io::Result<()> {
        let Some((mark, journal)) = self.mark_in(segment).zip(Weak::upgrade(&self.journal)) else {
            return Ok(());
        };
        self.write_tail()?;
        let file = match self.storage.open(&segment.path(".log"), OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        journal
            .contents()?
            .unreleased(self)
            .write_into(&*file, mark)?;
        // The segment's own descriptor belongs to another file if a program has replaced this one.
        file.sync_data()?;
        segment.close_file();
        // Invalidates the verifications in progress, which may have read the old bytes.
        segment.state().on_files_changed();
        let verifier = segment.verifier(&self.storage, &self.epochs);
        let blocks = segment.state().blocks.clone();
        for (start, block) in blocks.iter_from(blocks.index_of(self.flushed)) {
            if block.is_damaged() && block.checksum().is_some() {
                let files = verifier.files();
                let (verdict, _) =
                    files.check(Some(&*file), start, block, start.offset, Depth::Full)?;
                segment.state().apply(verdict);
            }
        }
        if self.journaled_damage(segment).is_none() {
            dohle_base::error!(partition = %self.topic_partition, file = %damage.file.display(), position = damage.position, "restored damaged records from the journal; check the disk");
        }
        Ok(())
    }
}
