//! Keeps the files of a partition's trimmed records, before retention or compaction removes them.

use std::io;
use std::ops::Range;

use super::{Partition, State};
use dohle_base::types::{Offset, TimestampMs};
use dohle_log::{LogManager, RetentionLimits};

impl State {
    /// A full disk needs the space more than a restore needs the files.
    fn may_keep_files(&self) -> bool {
        self.place.dir.space().refused() == dohle_base::disk::Refused::Nobody
    }

    /// Whether the log has deleted records whose files are not kept yet.
    pub(super) fn has_unkept_records(&self) -> bool {
        let (start, to_keep) = (self.log.log_start_offset(), self.to_keep.as_ref());
        to_keep.is_some_and(|offsets| offsets.start < start) && self.may_keep_files()
    }

    /// Whether the files of the next records that the log deletes must be kept.
    pub(super) fn keeps_next_records(&self) -> bool {
        let (start, to_keep) = (self.log.log_start_offset(), self.to_keep.as_ref());
        to_keep.is_some_and(|offsets| offsets.end > start) && self.may_keep_files()
    }

    /// Whether the retention was shortened, and its grace period has not begun yet.
    pub(super) fn awaits_grace_period(&self) -> bool {
        let current = RetentionLimits::of(&self.config);
        let accepted = self.accepted_retention;
        accepted.is_some_and(|accepted| current.is_shorter_than(accepted)) && self.may_keep_files()
    }
}

impl Partition {
    /// `offsets` comes from the metadata, which has it before the leader moves the log start offset.
    pub(crate) fn set_trimmed(&self, offsets: Range<Offset>) {
        self.state.lock().to_keep = (!offsets.is_empty()).then(|| Box::new(offsets));
    }

    /// Lets retention delete records down to these limits.
    pub fn accept_retention(&self, limits: RetentionLimits) {
        self.state.lock().accepted_retention = Some(limits);
    }

    /// The accepted limits, and those of the current config.
    pub(crate) fn retention_limits(&self) -> (RetentionLimits, RetentionLimits) {
        let state = self.state.lock_while_detached();
        let current = RetentionLimits::of(&state.config);
        (state.accepted_retention.unwrap_or(current), current)
    }

    pub(crate) fn has_unkept_records(&self) -> bool {
        self.state.lock_while_detached().has_unkept_records()
    }

    /// Blocks on the disk if there is anything to keep.
    pub fn keep_trimmed(&self, logs: &LogManager, now: TimestampMs) -> io::Result<()> {
        if !self.has_unkept_records() {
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
