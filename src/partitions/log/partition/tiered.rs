//! Preserves the producer state of a log whose earlier records are in a remote tier.
//!
//! Records below the start of such a log still exist, so a retry of them must still be recognized. The state is in the snapshot at the first
//! segment and in the batches after it. Invariants:
//!
//! * The snapshot at the first segment is durable before that segment becomes the first one on disk.
//! * No stored log start offset is beyond the durable files, because recovery would then reset the log.

use std::io;

use super::future_log::CopyBounds;
use super::partition_log::PartitionLog;
use crate::directory::replica_store::unless_full;
use crate::producers::producer_recovery::{StagedSnapshot, snapshot_path, sync_snapshot};
use crate::producers::producer_snapshot;
use crate::segment::log_segment::LogSegment;
use dohle_base::types::Offset;

impl PartitionLog {
    /// Sets whether the partition has a remote tier. If it has, the log start offset that clients see is stored in the metadata, so it is harmless if
    /// a crash moves the local log start offset back.
    pub fn set_tiered(&mut self, is_tiered: bool) {
        if std::mem::replace(&mut self.is_tiered, is_tiered) != is_tiered {
            self.on_changed();
        }
    }

    /// The complete encoding of the producer state that a replica cannot rebuild from the batches at and after `offset`. Blocks on disk I/O.
    pub fn export_producers(&self, offset: Offset) -> io::Result<Vec<u8>> {
        let producers = self.inherited_producers(offset)?;
        Ok(producer_snapshot::encode_complete(&producers))
    }

    /// The producer state with which a future log must restart, if this log is tiered and the copy does not reach its start.
    pub fn producers_for_copy(&self, bounds: CopyBounds) -> io::Result<Option<Vec<u8>>> {
        (self.is_tiered && bounds.valid_end < bounds.log_start)
            .then(|| self.export_producers(bounds.log_start))
            .transpose()
    }

    /// Like `keep_to`, with the result of `producers_for_copy`.
    pub fn align_copy(&mut self, bounds: CopyBounds, producers: Option<&[u8]>) -> io::Result<()> {
        match producers {
            Some(snapshot) => self.reset_with_snapshot(bounds.log_start, snapshot),
            None => self.keep_to(bounds),
        }
    }

    /// Empties the log. An unreadable snapshot counts as an empty one.
    pub(crate) fn reset_with_snapshot(
        &mut self,
        offset: Offset,
        snapshot: &[u8],
    ) -> io::Result<()> {
        self.is_tiered = true;
        let producers = producer_snapshot::decode_complete(snapshot).unwrap_or_default();
        self.reset(offset, producers.before(offset))
    }

    pub(crate) fn first_base_offset(&self) -> Offset {
        let first = self.segments.first();
        first.map_or(self.log_start, LogSegment::base_offset)
    }

    /// Lower than the log start offset only while a tiered log has unflushed records below its start.
    pub fn log_start_for_checkpoint(&self) -> Offset {
        self.storable_log_start(self.flushed)
    }

    /// The log start offset for a checkpoint or a manifest, if the segment files are durable up to `flushed`.
    pub(crate) fn storable_log_start(&self, flushed: Offset) -> Offset {
        match self.is_tiered {
            true => self
                .log_start
                .min(flushed.max(self.first_base_offset()).max(self.synced_start)),
            false => self.log_start,
        }
    }

    /// The offset from which producer state is rebuilt if there is no snapshot.
    pub(crate) fn replay_start(&self) -> Offset {
        match self.is_tiered {
            true => self.log_start.min(self.first_base_offset()),
            false => self.log_start,
        }
    }

    /// Syncs the first `count` segments and the snapshots at their ends, unless a flush has already done so. A crash can interrupt their deletion at
    /// any segment, and recovery then rebuilds the producer state from the remaining ones.
    pub(crate) fn sync_before_deletion(&self, count: usize) -> io::Result<()> {
        for (at, segment) in self.segments.iter().enumerate().take(count) {
            let end = self.end_of(at);
            if end < self.flushed {
                continue;
            }
            if end > self.flushed {
                segment.file(&*self.storage)?.sync_data()?;
            }
            sync_snapshot(&*self.storage, &self.dir, end)?;
        }
        Ok(())
    }

    /// Writes the missing snapshots at the ends of the first `count` segments, which are about to be deleted. A log has no snapshots after unrepaired damage.
    /// The new ones list no open transactions, so the manifest must already have a log start beyond these segments.
    pub(super) fn replace_missing_snapshots(&self, count: usize) -> io::Result<()> {
        let (storage, dir) = (&*self.storage, &*self.dir);
        let mut ends = (0..count)
            .map(|at| self.end_of(at))
            .filter(|end| !storage.exists(&snapshot_path(dir, *end)));
        let written = ends.try_for_each(|end| {
            StagedSnapshot::write(storage, dir, &self.producers.before(end))?
                .install(storage, dir, end)
        });
        unless_full(
            written,
            dir,
            "cannot store the state of the producers in the remote tier",
        )
    }
}
