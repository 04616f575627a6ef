//! Short forms of methods, for tests.

use std::io;

use dohle_base::types::{Offset, TimestampMs};

use crate::{FilesToDelete, LogManager, PartitionLog};

impl LogManager {
    /// Deletes the renamed files whose delay has expired.
    pub fn remove_doomed(&self, now: TimestampMs) {
        for store in self.stores() {
            store.remove_pending_while(|remove_at| remove_at <= now, || true);
        }
    }
}

impl PartitionLog {
    pub fn delete_old_segments(
        &mut self,
        bound: Offset,
        now: TimestampMs,
    ) -> io::Result<Option<FilesToDelete>> {
        self.delete_segments(bound, now, true)
    }
}
