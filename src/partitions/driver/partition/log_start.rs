//! Keeps deleted records deleted after a crash or a leader change. Owned by the partition and protected by its lock.
//!
//! Invariant: a follower never reports a log start offset that a crash could lower.

use std::sync::Arc;

use super::Partition;
use dohle_base::types::Offset;
use dohle_controller::deleted_records::DeletedRecords;
use dohle_controller::{MetadataImage, PartitionState};
use dohle_log::Appender;

/// A log start offset that is on disk, or is being written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredStart {
    pub(super) offset: Offset,
    /// A truncation invalidates the writes that are in progress.
    truncations: u32,
}

impl StoredStart {
    pub(super) fn new(offset: Offset) -> Self {
        Self {
            offset,
            truncations: 0,
        }
    }

    pub(super) fn on_truncated(&mut self, log_start: Offset) {
        self.offset = self.offset.min(log_start);
        self.truncations = self.truncations.wrapping_add(1);
    }
}

impl Partition {
    /// Whether this is a follower that cannot report its log start offset before `Partitions::store_log_starts`.
    pub(crate) fn has_unstored_start(&self) -> bool {
        let state = self.state.lock_while_detached();
        state.stored_start.offset < state.log.log_start_offset()
            && !state.role.leads()
            && state.usable().is_ok()
    }

    /// The log start offset that the next checkpoint will have at least. May block on the disk.
    pub(crate) fn begin_storing_start(self: &Arc<Self>) -> StoredStart {
        if self.with_log(|log| log.log_start_for_checkpoint() < log.log_start_offset()) {
            self.flush();
        }
        let state = self.state.lock();
        StoredStart {
            offset: state.log().log_start_for_checkpoint(),
            ..state.stored_start
        }
    }

    pub(crate) fn on_start_stored(&self, new: StoredStart) {
        let stored = &mut self.state.lock().stored_start;
        if stored.truncations == new.truncations {
            stored.offset = stored.offset.max(new.offset);
        }
    }

    /// Whether every follower, live or not, has reported a log start offset of at least `offset`.
    pub fn have_all_deleted(&self, offset: Offset) -> bool {
        let state = self.state.lock();
        let leading = state.role.followers();
        leading.is_none_or(|leading| leading.replicas.have_all_deleted(offset))
    }

    /// Applies the deletion of an earlier leader. Call this before the `on_metadata` that makes this replica the leader.
    pub(crate) fn apply_missed_deletion(&self, image: &MetadataImage, committed: &PartitionState) {
        let deleted = DeletedRecords::of(image, (self.topic_id, self.index));
        let is_earlier = |deleted: &DeletedRecords| deleted.leader_epoch < committed.leader_epoch;
        // A mirror's records have the epochs of another cluster.
        let Some(deleted) = deleted
            .filter(is_earlier)
            .filter(|_| !committed.is_mirrored())
        else {
            return;
        };
        let mut state = self.state.lock();
        let start = deleted.log_start(
            state.log().leader_epochs().entries(),
            state.log.log_end_offset(),
        );
        Appender::new(&mut state).delete_records_before(start);
        state.clamp_high_watermark();
    }
}
