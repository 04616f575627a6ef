//! Lets a running producer continue if the log lacks its newest batches, because a restore has lost them or retention has deleted them.
//!
//! A restored log has an earlier sequence number of that producer. No error would help: librdkafka treats OUT_OF_ORDER_SEQUENCE_NUMBER as fatal, and also
//! UNKNOWN_PRODUCER_ID for a batch that was in flight during the outage. The log therefore accepts one gap, as it does from a producer that it does not know.
//!
//! Every restore raises the leader epoch far beyond those in the log. The epoch of the producer's last batch thus shows whether a restore has followed it, on every
//! replica and after any restart. The accepted batch has the current epoch, so the next gap is an error again.

use super::producer_state_manager::{Checked, ProducerStateError};
use crate::PartitionLog;
use dohle_base::types::{AppendOrigin, LeaderEpoch};
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::BatchHeader;

/// A restore raises a partition's leader epoch by more than this. Elections do not, within the time for which an idle producer is remembered.
pub const MIN_RESTORE_EPOCH_GAP: i32 = 1 << 15;

/// Sequence numbers wrap at 2^31. A larger distance from the last one means that the batch precedes it.
const MAX_SEQUENCE_GAP: i32 = 1 << 30;

impl PartitionLog {
    /// Whether the leader of `epoch` may append a batch that has a producer id.
    pub fn check_producer(
        &self,
        batch: &BatchHeader,
        marker: Option<EndTxnMarker>,
        origin: AppendOrigin,
        epoch: LeaderEpoch,
    ) -> Result<Checked, ProducerStateError> {
        match self.producers.check(batch, marker, origin) {
            Err(ProducerStateError::OutOfOrder { .. })
                if self.follows_lost_batches(batch, epoch) || self.follows_only_marker(batch) =>
            {
                Ok(Checked::Fresh)
            }
            checked => checked,
        }
    }

    /// Whether `batch` continues the sequence of a producer of which this log has seen only a marker. The producer's batches were deleted before this
    /// replica fetched or replayed them, and a marker has no sequence number. Kafka would expect 0, which is fatal for a producer that keeps its epoch between
    /// transactions. `Verifications::check` still requires 0 from one that does not.
    pub fn follows_only_marker(&self, batch: &BatchHeader) -> bool {
        let entry = self.producers.entry(batch.producer_id);
        entry.is_some_and(|entry| entry.batches.is_empty() && entry.epoch == batch.producer_epoch)
            && batch.is_transactional()
            && batch.base_sequence > 0
    }

    /// Whether a restore may have lost batches between the producer's last one and `batch`. Never true in a transaction, which must not commit without
    /// some of its records.
    pub fn follows_lost_batches(&self, batch: &BatchHeader, epoch: LeaderEpoch) -> bool {
        let entry = self.producers.entry(batch.producer_id);
        let Some((entry, last)) = entry.and_then(|entry| Some((entry, entry.batches.back()?)))
        else {
            return false;
        };
        let distance = batch.base_sequence.wrapping_sub(last.last_sequence) & i32::MAX;
        let is_later = match batch.producer_epoch == entry.epoch {
            true => (2..MAX_SEQUENCE_GAP).contains(&distance),
            false => batch.producer_epoch > entry.epoch && batch.base_sequence > 0,
        };
        // A batch that is no longer in the local log may be from any epoch.
        let written_in = self.epoch_of(last.last_offset).unwrap_or(LeaderEpoch(0));
        is_later
            && epoch.0.saturating_sub(written_in.0) >= MIN_RESTORE_EPOCH_GAP
            && !batch.is_transactional()
            && entry.current_txn_first_offset.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::test_log::{config, flush, log};
    use dohle_base::disk::memory::MemStorage;
    use dohle_base::disk::storage::Storage;
    use dohle_base::error::ErrorCode::{self, InvalidProducerEpoch, OutOfOrderSequenceNumber};
    use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
    use dohle_protocol::compression::Compression;
    use dohle_protocol::record_batch::BatchBuilder;

    const RESTORED: i32 = 70_000;

    fn batch(producer: i64, epoch: i16, sequence: i32) -> Vec<u8> {
        let builder = BatchBuilder::new(Offset::ZERO, Compression::None);
        let mut builder = builder.producer(ProducerId(producer), ProducerEpoch(epoch), sequence);
        builder.append(TimestampMs(1000), None, Some(b"v"), &[]);
        builder.build()
    }

    /// Returns the batch's offset.
    fn send(log: &mut PartitionLog, leader_epoch: i32, batch: &[u8]) -> Result<i64, ErrorCode> {
        let (epoch, now) = (LeaderEpoch(leader_epoch), TimestampMs(1000));
        let appended = log.append_as_leader(batch, epoch, AppendOrigin::Client, now);
        appended
            .map(|info| info.first_offset.0)
            .map_err(|error| error.code())
    }

    #[test]
    fn each_producer_may_skip_sequences_once_after_a_restore() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut first = log(&storage, config());
        let table = [
            (3, batch(1, 0, 10), Ok(0)),
            (3, batch(2, 1, 10), Ok(1)),
            // An election is no restore.
            (900, batch(1, 0, 20), Err(OutOfOrderSequenceNumber)),
            // Retries are not stored again.
            (RESTORED, batch(1, 0, 10), Ok(0)),
            (RESTORED, batch(1, 0, 9), Err(OutOfOrderSequenceNumber)),
            (RESTORED, batch(1, 0, 20), Ok(2)),
            (RESTORED, batch(1, 0, 20), Ok(2)),
            (RESTORED, batch(1, 0, 30), Err(OutOfOrderSequenceNumber)),
        ];
        for (row, (leader_epoch, batch, expected)) in table.into_iter().enumerate() {
            assert_eq!(
                send(&mut first, leader_epoch, &batch),
                expected,
                "row {row}"
            );
        }
        flush(&mut first);
        first.close_clean().unwrap();

        let mut restarted = log(&storage, config());
        let table = [
            (batch(1, 0, 30), Err(OutOfOrderSequenceNumber)),
            (batch(2, 0, 20), Err(InvalidProducerEpoch)),
            // The first batches of this producer epoch were lost.
            (batch(2, 2, 5), Ok(3)),
            (batch(2, 3, 5), Err(OutOfOrderSequenceNumber)),
        ];
        for (row, (batch, expected)) in table.into_iter().enumerate() {
            assert_eq!(
                send(&mut restarted, RESTORED + 1, &batch),
                expected,
                "row {row}"
            );
        }
    }

    #[test]
    fn a_producer_continues_after_its_marker_unless_each_transaction_has_its_own_epoch() {
        use crate::test_txn::{txn_batch, txn_marker};
        for (joins, expected) in [(false, Ok(1)), (true, Err(OutOfOrderSequenceNumber))] {
            let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
            let (mut log, now) = (log(&storage, config()), TimestampMs(1000));
            log.require_verification();
            let marker = txn_marker(7, true, 1);
            log.append_as_leader(&marker, LeaderEpoch(0), AppendOrigin::Coordinator, now)
                .unwrap();
            let new = crate::NewTransaction {
                producer_id: ProducerId(7),
                epoch: ProducerEpoch(0),
                base_sequence: 5,
                joins,
            };
            let guard = log.begin_transaction(new, now).unwrap().unwrap();
            log.transaction_verified(new.producer_id, guard);
            let overtaking = send(&mut log, 0, &txn_batch(7, 6, 1));
            assert_eq!(overtaking, Err(OutOfOrderSequenceNumber));
            assert_eq!(send(&mut log, 0, &txn_batch(7, 5, 1)), expected);
        }
    }

    #[test]
    fn a_transaction_never_skips_sequences() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = log(&storage, config());
        send(&mut log, 0, &batch(1, 0, 0)).unwrap();
        let mut header = BatchHeader::parse(&batch(1, 0, 5)).unwrap();
        assert!(log.follows_lost_batches(&header, LeaderEpoch(RESTORED)));
        header.attributes |= 0x10;
        assert!(header.is_transactional());
        assert!(!log.follows_lost_batches(&header, LeaderEpoch(RESTORED)));
    }
}
