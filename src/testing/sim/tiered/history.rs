//! The committed records of the current topic, as clients have seen them, and which of them may be deleted.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use dohle_base::types::{LeaderEpoch, TopicId};

/// The maximum size of a simulated record in a log, even in a batch of its own.
const MAX_RECORD_BYTES: i64 = 80;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    /// Unique within a run.
    pub(super) value: u64,
    pub(super) timestamp: i64,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Retention {
    pub(super) ms: Option<i64>,
    pub(super) bytes: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) topic: TopicId,
    pub(super) retention: Retention,
    /// The last unclean election. Earlier leaders may have records that no longer exist.
    pub(super) unclean_epoch: Option<LeaderEpoch>,
    records: BTreeMap<i64, Record>,
    offsets: HashMap<u64, i64>,
    /// The largest log end offset of any leader.
    log_end: i64,
    deletable_below: i64,
}

impl History {
    pub(super) fn new(topic: TopicId) -> Self {
        Self {
            topic,
            ..Self::default()
        }
    }

    /// Whether the records of the leader that was elected in `epoch` still count.
    pub(super) fn trusts(&self, epoch: LeaderEpoch) -> bool {
        Some(epoch) >= self.unclean_epoch
    }

    pub(super) fn on_append(&mut self, log_end: i64) {
        self.log_end = self.log_end.max(log_end);
    }

    pub(super) fn allow_deletion(&mut self, below: i64) {
        self.deletable_below = self.deletable_below.max(below);
    }

    pub(super) fn is_deletable(&self, offset: i64) -> bool {
        offset < self.deletable_below
    }

    pub(super) fn apply_retention(&mut self, now: i64) {
        let Retention { ms, bytes } = self.retention;
        for (offset, record) in self.records.range(self.deletable_below..) {
            let later_bytes = (self.log_end - offset - 1) * MAX_RECORD_BYTES;
            let is_expired = ms.is_some_and(|ms| now - record.timestamp > ms);
            if !is_expired && bytes.is_none_or(|bytes| later_bytes < bytes) {
                break;
            }
            self.deletable_below = offset + 1;
        }
    }

    /// Only the records in the remote tier are certain to survive an unclean election.
    pub(super) fn on_unclean_election(&mut self, epoch: LeaderEpoch, tiered_end: Option<i64>) {
        self.unclean_epoch = Some(epoch);
        self.records.retain(|offset, _| Some(*offset) < tiered_end);
        if tiered_end.is_none() {
            // Offsets are now reused, and each replica applies retention to its own records, so any existing offset may be deleted.
            self.allow_deletion(self.log_end);
        }
    }

    /// A client has seen that this record is committed.
    pub(super) fn observe(&mut self, offset: i64, record: Record) -> Result<(), String> {
        let known = *self.records.entry(offset).or_insert(record);
        if known != record {
            return Err(format!(
                "offset {offset} has changed from {known:?} to {record:?}"
            ));
        }
        // The producer state of deleted or lost records may be forgotten.
        let other = self.offsets.insert(record.value, offset).unwrap_or(offset);
        if other != offset && !self.is_deletable(other.min(offset)) && self.unclean_epoch.is_none()
        {
            return Err(format!(
                "{record:?} is stored twice, at the offsets {other} and {offset}"
            ));
        }
        Ok(())
    }

    /// Fails with `problem` if a record in `offsets` must still exist.
    pub(super) fn check_deleted(&self, offsets: Range<i64>, problem: &str) -> Result<(), String> {
        let from = offsets.start.max(self.deletable_below);
        if from >= offsets.end {
            return Ok(());
        }
        match self.records.range(from..).next() {
            Some((offset, _)) if *offset < offsets.end => Err(format!(
                "{problem}: offset {offset} of {offsets:?} must still exist"
            )),
            _ => Ok(()),
        }
    }
}
