//! Keeps the files of a partition's trimmed records, before retention or compaction removes them.

use std::io;
use std::ops::Range;

use super::{Partition, State};
use dohle_base::types::{Offset, TimestampMs};
use dohle_log::LogManager;

impl State {
    /// Whether the log has deleted records whose files are not kept yet. A full disk needs the space more.
    pub(super) fn has_unkept_records(&self) -> bool {
        let start = self.log.log_start_offset();
        self.to_keep
            .as_ref()
            .is_some_and(|offsets| offsets.start < start)
            && self.place.dir.space().refused() == dohle_base::disk::Refused::Nobody
    }
}

impl Partition {
    /// `offsets` comes from the metadata, which has it before the leader moves the log start offset.
    pub(crate) fn set_trimmed(&self, offsets: Range<Offset>) {
        self.state.lock().to_keep = (!offsets.is_empty()).then(|| Box::new(offsets));
    }

    /// Blocks on the disk if there is anything to keep.
    pub fn keep_trimmed(&self, logs: &LogManager, now: TimestampMs) -> io::Result<()> {
        if !self.state.lock_while_detached().has_unkept_records() {
            return Ok(());
        }
        let mut state = self.state.lock();
        let Some(offsets) = state.to_keep.as_deref().cloned() else {
            return Ok(());
        };
        let start = state.log.log_start_offset();
        state.detached(|log| {
            logs.store_of(log.directory())?
                .keep_trimmed(log, offsets.clone(), now)
        })?;
        state.to_keep =
            (start < offsets.end).then(|| Box::new(start.max(offsets.start)..offsets.end));
        Ok(())
    }
}
