//! The clients of the tiered topic: idempotent producers, transactions, and consumers that start at any offset.

use std::sync::Arc;

use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use super::history::{History, Record};
use crate::chance::Chance;
use dohle_base::disk::storage::read_exact_at;
use dohle_base::error::ErrorCode;
use dohle_base::types::{
    AppendOrigin, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs,
};
use dohle_log::FetchedSlice;
use dohle_partition_driver::partition::{CommitOutcome, Isolation, Partition, ReadRequest};
use dohle_protocol::compression::Compression;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::{BatchBuilder, Batches, Records};

const REQUEST_TIMEOUT_MS: i64 = 300;
const EPOCH: ProducerEpoch = ProducerEpoch(0);

pub(super) fn request(offset: Offset, isolation: Isolation) -> ReadRequest {
    ReadRequest {
        any_replica: isolation != Isolation::LogEnd,
        ..ReadRequest::new(offset, 500, isolation)
    }
}

pub(super) fn bytes_of(slice: &FetchedSlice) -> Vec<u8> {
    let mut bytes = vec![0; slice.len as usize];
    read_exact_at(&*slice.file, &mut bytes, slice.position).unwrap();
    bytes
}

fn new_producer_id(chance: &mut Chance) -> ProducerId {
    ProducerId((chance.next() >> 2) as i64)
}

/// An append that waits for its commit.
struct Attempt {
    /// The epoch in which the leader was elected.
    epoch: LeaderEpoch,
    offset: i64,
    commit: Option<Receiver<CommitOutcome>>,
    deadline: i64,
}

/// An idempotent producer with one batch in flight.
pub(super) struct Producer {
    id: ProducerId,
    sequence: i32,
    batch: Vec<Record>,
    attempt: Option<Attempt>,
    /// If set, the producer retries a batch for as long as its records exist, so the retries also reach leaders that never had those records.
    loses_responses: bool,
}

impl Producer {
    pub(super) fn new(chance: &mut Chance, loses_responses: bool) -> Self {
        Self {
            id: new_producer_id(chance),
            sequence: 0,
            batch: Vec::new(),
            attempt: None,
            loses_responses,
        }
    }

    /// Sends a new batch or a retry, unless one is in flight.
    pub(super) fn send(
        &mut self,
        leader: &Arc<Partition>,
        now: TimestampMs,
        chance: &mut Chance,
        history: &mut History,
    ) {
        let (None, Ok(epoch)) = (&self.attempt, leader.reign()) else {
            return;
        };
        if self.batch.is_empty() {
            for _ in 0..chance.between(1, 3) {
                self.batch.push(Record {
                    value: chance.next(),
                    timestamp: now.0,
                });
            }
        }
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None).producer(
            self.id,
            EPOCH,
            self.sequence,
        );
        for record in &self.batch {
            batch.append(
                TimestampMs(record.timestamp),
                None,
                Some(&record.value.to_be_bytes()),
                &[],
            );
        }
        match leader.append(&batch.build(), AppendOrigin::Client, true, now) {
            Ok(appended) => {
                history.on_append(appended.info.last_offset.0 + 1);
                self.attempt = Some(Attempt {
                    epoch,
                    offset: appended.info.first_offset.0,
                    commit: appended.commit,
                    deadline: now.0 + REQUEST_TIMEOUT_MS,
                });
            }
            // The previous batch was lost in an unclean election, or deleted.
            Err(error) if error.code() == ErrorCode::OutOfOrderSequenceNumber => {
                *self = Self::new(chance, self.loses_responses);
            }
            Err(_) => {}
        }
    }

    pub(super) fn poll(&mut self, now: TimestampMs, history: &mut History) -> Result<(), String> {
        let Some(mut attempt) = self.attempt.take() else {
            return Ok(());
        };
        match attempt
            .commit
            .as_mut()
            .map_or(Ok(Ok(())), Receiver::try_recv)
        {
            Ok(Ok(())) if history.trusts(attempt.epoch) => {
                for (offset, record) in (attempt.offset..).zip(&self.batch) {
                    history.observe(offset, *record)?;
                }
                if !self.loses_responses || history.is_deletable(attempt.offset) {
                    self.sequence += self.batch.len() as i32;
                    self.batch.clear();
                }
            }
            Err(TryRecvError::Empty) if now.0 < attempt.deadline => self.attempt = Some(attempt),
            _ => {}
        }
        Ok(())
    }
}

/// Each transaction has its own producer, whose id determines the outcome. Every leader therefore writes the same marker.
fn is_aborted(producer: ProducerId) -> bool {
    producer.0 % 2 == 1
}

fn append_unobserved(
    leader: &Arc<Partition>,
    batch: &[u8],
    origin: AppendOrigin,
    now: TimestampMs,
    history: &mut History,
) {
    if let Ok(appended) = leader.append(batch, origin, true, now) {
        history.on_append(appended.info.last_offset.0 + 1);
    }
}

pub(super) fn begin_transaction(
    leader: &Arc<Partition>,
    now: TimestampMs,
    chance: &mut Chance,
    history: &mut History,
) {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None)
        .producer(new_producer_id(chance), EPOCH, 0)
        .transactional(true);
    batch.append(now, None, Some(&chance.next().to_be_bytes()), &[]);
    // `AppendOrigin::Coordinator` skips the verification by a transaction coordinator.
    append_unobserved(
        leader,
        &batch.build(),
        AppendOrigin::Coordinator,
        now,
        history,
    );
}

/// Ends the oldest open transaction, if there is one.
pub(super) fn end_transaction(leader: &Arc<Partition>, now: TimestampMs, history: &mut History) {
    let Some(producer) = leader.with_log(|log| log.producers().first_undecided_producer()) else {
        return;
    };
    let marker = EndTxnMarker {
        committed: !is_aborted(producer),
        coordinator_epoch: 0,
    };
    let origin = AppendOrigin::Marker {
        transaction_version: 1,
    };
    append_unobserved(
        leader,
        &marker.to_batch(producer, EPOCH, now),
        origin,
        now,
        history,
    );
}

/// Fetches once and checks the response. `offset` lies between the replica's log start offset and its high watermark. Returns the next offset, or
/// `None` if the fetch must be retried.
pub(super) fn consume(
    replica: &Partition,
    offset: i64,
    isolation: Isolation,
    history: &mut History,
) -> Result<Option<i64>, String> {
    let outcome = match replica.read(request(Offset(offset), isolation)) {
        Ok(outcome) => outcome,
        Err(ErrorCode::OffsetOutOfRange) => return Err(format!("offset {offset} is out of range")),
        Err(_) => return Ok(None),
    };
    let bytes = outcome.slice.as_ref().map(bytes_of).unwrap_or_default();
    let mut next = offset;
    for (header, batch) in Batches::new(&bytes).map_while(Result::ok) {
        history.check_deleted(next..header.base_offset.0, "a fetch skipped records")?;
        if isolation == Isolation::ReadCommitted
            && header.is_transactional()
            && !header.is_control()
        {
            let is_reported = outcome
                .aborted
                .iter()
                .flatten()
                .any(|one| one.producer_id == header.producer_id);
            if is_reported != is_aborted(header.producer_id) {
                let offset = header.base_offset;
                return Err(format!(
                    "read_committed has the wrong outcome for offset {offset}"
                ));
            }
        }
        for record in &Records::new(batch, 1 << 20).unwrap() {
            let record = record.unwrap();
            let value = match header.is_control() {
                true => header.producer_id.0 as u64,
                false => u64::from_be_bytes(record.value.unwrap_or_default().try_into().unwrap()),
            };
            if record.offset.0 >= offset {
                history.observe(
                    record.offset.0,
                    Record {
                        value,
                        timestamp: header.max_timestamp.0,
                    },
                )?;
            }
        }
        next = header.next_offset().0;
    }
    Ok((next > offset).then_some(next))
}
