//! A partition that transactions write to. It uses the real log, which each new leader reopens.

use std::path::Path;
use std::sync::Arc;

use super::mutation::Mutation;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::error::ErrorCode;
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, ProducerId, TimestampMs};
use dohle_log::test_log::{DIR, config, log, open_log, read_bytes};
use dohle_log::{AppendError, NewTransaction, PartitionLog, VerificationGuard, open};
use dohle_protocol::record_batch::Batches;
use dohle_txn::command::Marker;

pub(super) struct SimPartition {
    storage: Arc<dyn Storage>,
    log: PartitionLog,
    /// The number of leader changes. Responses to an earlier leader are ignored.
    pub(super) moves: u64,
    verifies: bool,
}

impl SimPartition {
    pub(super) fn new(mutation: Mutation) -> Self {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut partition = Self {
            log: log(&storage, config()),
            storage,
            moves: 0,
            verifies: mutation != Mutation::SkipVerification,
        };
        partition.lead();
        partition
    }

    fn lead(&mut self) {
        if self.verifies {
            self.log.require_verification();
        }
    }

    /// Simulates a leader change, which keeps only the log.
    pub(super) fn moved(&mut self) {
        let opened = open_log(config(), false, 0);
        let log = open(Arc::clone(&self.storage), Path::new(DIR), opened, &|_| {});
        self.log = log.expect("a log in memory opens");
        self.moves += 1;
        self.lead();
    }

    /// Returns the verification that a batch must wait for, if the coordinator has to be asked.
    pub(super) fn begin(
        &mut self,
        new: NewTransaction,
        now: TimestampMs,
    ) -> Result<Option<VerificationGuard>, ErrorCode> {
        let begun = self.log.begin_transaction(new, now);
        let guard = begun.map_err(|error| AppendError::from(error).code())?;
        Ok(guard.filter(|_| self.verifies))
    }

    pub(super) fn verified(&mut self, producer: ProducerId, guard: VerificationGuard) {
        self.log.transaction_verified(producer, guard);
    }

    pub(super) fn append(&mut self, batch: &[u8], now: TimestampMs) -> ErrorCode {
        self.write(batch, AppendOrigin::Client, now)
    }

    pub(super) fn mark(&mut self, marker: &Marker, now: TimestampMs) -> ErrorCode {
        let end = dohle_protocol::end_txn_marker::EndTxnMarker {
            committed: marker.committed,
            coordinator_epoch: marker.coordinator_epoch,
        };
        let transaction = &marker.transaction;
        let batch = end.to_batch(transaction.producer_id, transaction.epoch, now);
        let origin = AppendOrigin::Marker {
            transaction_version: marker.transaction_version,
        };
        self.write(&batch, origin, now)
    }

    fn write(&mut self, batch: &[u8], origin: AppendOrigin, now: TimestampMs) -> ErrorCode {
        let appended = self
            .log
            .append_as_leader(batch, LeaderEpoch(0), origin, now);
        self.log
            .on_high_watermark_updated(self.log.log_end_offset());
        match appended {
            Ok(_) => ErrorCode::None,
            Err(error) => error.code(),
        }
    }

    /// Whether a transaction is open here.
    pub(super) fn is_held_back(&self) -> bool {
        self.log.producers().first_undecided_offset().is_some()
    }

    /// The values that a `read_committed` consumer would return. A batch's timestamp serves as its value.
    pub(super) fn read_committed(&self) -> Vec<i64> {
        let end = self.log.log_end_offset();
        let stable = self.log.producers().first_undecided_offset().unwrap_or(end);
        let aborted = self.log.collect_aborted(Offset::ZERO, stable);
        let aborted = aborted.expect("an index in memory is read");
        let bytes = read_bytes(&self.log, 0, usize::MAX, stable.0, true);
        let batches = Batches::new(&bytes).map(|batch| batch.expect("a whole batch").0);
        let read = batches.filter(|batch| {
            let is_aborted = aborted.iter().any(|one| {
                one.producer_id == batch.producer_id
                    && (one.first_offset..=one.last_offset).contains(&batch.base_offset)
            });
            batch.base_offset < stable && !batch.is_control() && !is_aborted
        });
        read.map(|batch| batch.max_timestamp.0).collect()
    }
}
