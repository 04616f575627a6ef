//! The last batches of a producer. They are stored inline, so that a producer's memory does not grow after it was admitted.

use std::ops::Deref;

use super::producer_state_manager::BatchMetadata;
use dohle_base::collections::SmallVec;

/// A producer's maximum number of in-flight requests.
const BATCHES_KEPT: usize = 5;

/// Oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetainedBatches(pub(super) SmallVec<BatchMetadata, BATCHES_KEPT>);

impl Deref for RetainedBatches {
    type Target = [BatchMetadata];

    fn deref(&self) -> &[BatchMetadata] {
        &self.0
    }
}

impl RetainedBatches {
    pub fn back(&self) -> Option<&BatchMetadata> {
        self.last()
    }

    pub(super) fn push(&mut self, batch: BatchMetadata) {
        if self.len() == BATCHES_KEPT {
            self.0.remove(0);
        }
        self.0.push(batch);
    }

    /// Adds a batch that precedes the others, if there are any.
    pub(super) fn push_earlier(&mut self, batch: BatchMetadata) {
        if (1..BATCHES_KEPT).contains(&self.len()) {
            self.0.insert(0, batch);
        }
    }
}
