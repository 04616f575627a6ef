//! Checks the epoch and the sequence numbers of a batch or a marker against its producer's entry, as Kafka's `ProducerAppendInfo` does.

use super::producer_state_manager::{BatchMetadata, Checked, ProducerEntry, ProducerStateError};
use dohle_base::types::{AppendOrigin, ProducerEpoch};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchHeader, increment_sequence};

/// The first transaction version that bumps the epoch for every transaction (KIP-890).
const EPOCH_BUMPED_SINCE: i16 = 2;

impl ProducerEntry {
    pub(super) fn check_epoch(&self, batch: &BatchHeader) -> Result<(), ProducerStateError> {
        if batch.producer_epoch < self.epoch {
            return Err(self.stale(batch));
        }
        Ok(())
    }

    fn stale(&self, batch: &BatchHeader) -> ProducerStateError {
        ProducerStateError::StaleEpoch {
            producer: batch.producer_id,
            epoch: batch.producer_epoch,
            seen: self.epoch,
        }
    }

    pub(super) fn duplicate_of(&self, batch: &BatchHeader) -> Option<BatchMetadata> {
        let same = |known: &&BatchMetadata| {
            known.first_sequence() == batch.base_sequence
                && known.last_sequence == batch.last_sequence()
        };
        let batches = self.batches.iter().find(same).copied();
        batches.filter(|_| batch.producer_epoch == self.epoch)
    }

    pub(super) fn check_sequence(&self, batch: &BatchHeader) -> Result<(), ProducerStateError> {
        let last = self.batches.back();
        let (expected, current) = match last {
            Some(last) if batch.producer_epoch == self.epoch => (
                increment_sequence(last.last_sequence, 1),
                last.last_sequence,
            ),
            // Either a new epoch, or a producer that has no batches, as after a transaction marker.
            _ => (0, -1),
        };
        if batch.base_sequence == expected {
            return Ok(());
        }
        Err(ProducerStateError::OutOfOrder {
            producer: batch.producer_id,
            incoming: batch.base_sequence,
            current,
        })
    }

    pub(super) fn check_marker(
        &self,
        batch: &BatchHeader,
        marker: EndTxnMarker,
        origin: AppendOrigin,
    ) -> Result<Checked, ProducerStateError> {
        self.check_epoch(batch)?;
        let bumped = matches!(origin, AppendOrigin::Marker { transaction_version } if transaction_version >= EPOCH_BUMPED_SINCE);
        // With transaction version 2, a marker's epoch is one higher than that of its batches. An equal epoch is valid only if the coordinator is retrying the
        // marker, or the producer's epochs are exhausted.
        let repeated = self.current_txn_first_offset.is_none()
            || batch.producer_epoch == ProducerEpoch(i16::MAX);
        if bumped && batch.producer_epoch == self.epoch && !repeated {
            return Err(self.stale(batch));
        }
        if self.coordinator_epoch > marker.coordinator_epoch {
            return Err(ProducerStateError::CoordinatorFenced {
                producer: batch.producer_id,
                epoch: marker.coordinator_epoch,
                seen: self.coordinator_epoch,
            });
        }
        Ok(Checked::Fresh)
    }
}
