//! The batches of new producers that were recently rejected for lack of memory. Pure.
//!
//! A log accepts any sequence from an unknown producer. If memory is freed between two pipelined batches, the second must be rejected too. Otherwise, the
//! retry of the first would be out of order.

use std::collections::VecDeque;

use dohle_base::types::{ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::record_batch::BatchHeader;

const MAX_ENTRIES: usize = 4096;
/// An entry expires, because the producer may have sent its retry to another leader.
const REMEMBERED_MS: u64 = 30_000;

#[derive(Debug)]
struct Rejected {
    /// Starts with the number of the log.
    key: (u64, ProducerId, ProducerEpoch),
    sequence: i32,
    at: TimestampMs,
}

/// Oldest first, with at most one entry per key.
#[derive(Debug, Default)]
pub(crate) struct RejectedBatches(VecDeque<Rejected>);

impl RejectedBatches {
    /// Decides on a batch whose producer the log does not know.
    pub(crate) fn rejects(
        &mut self,
        log: u64,
        batch: &BatchHeader,
        is_full: bool,
        now: TimestampMs,
    ) -> bool {
        while self
            .0
            .front()
            .is_some_and(|oldest| oldest.at.0.abs_diff(now.0) > REMEMBERED_MS)
        {
            self.0.pop_front();
        }
        let key = (log, batch.producer_id, batch.producer_epoch);
        let sequence = batch.base_sequence;
        if let Some(index) = self.0.iter().rposition(|earlier| earlier.key == key) {
            if self
                .0
                .get(index)
                .is_some_and(|earlier| earlier.sequence < sequence)
            {
                return true;
            }
            self.0.remove(index);
        }
        if is_full {
            if self.0.len() == MAX_ENTRIES {
                self.0.pop_front();
            }
            self.0.push_back(Rejected {
                key,
                sequence,
                at: now,
            });
        }
        is_full
    }
}
