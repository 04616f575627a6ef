//! Handles produced batches that may start a transaction in their partition. They are appended once the transaction coordinator has
//! confirmed the partition (KIP-890).
//!
//! All such batches of a request are verified together. No later request on the connection may start until they are in the log, or
//! the producer's next batch would overtake them.

use std::sync::Arc;

use bytes::Bytes;

use crate::RequestContext;
use dohle_base::error::ErrorCode;
use dohle_base::types::{PartitionId, ProducerEpoch, ProducerId};
use dohle_coordinator_driver::txn_partitions::{TransactionWriter, Unverified};
use dohle_log::NewTransaction;
use dohle_protocol::messages::StrBytes;
use dohle_protocol::produce::ProducePartitionResponse;
use dohle_protocol::record_batch::{BatchHeader, is_transactional};
use dohle_protocol::record_summary::RecordSummary;

/// The first version in which a write adds its partition to the transaction implicitly.
const JOINS_SINCE: i16 = 12;
/// The first version in which clients understand TRANSACTION_ABORTABLE.
pub(super) const KNOWS_ABORTABLE_SINCE: i16 = 11;

/// A batch that waits for verification by the coordinator, and its position in the response.
#[derive(Debug)]
pub(crate) struct DeferredBatch {
    pub(crate) place: (usize, usize),
    pub(crate) index: PartitionId,
    pub(crate) unverified: Unverified,
    pub(crate) records: Bytes,
    pub(crate) summary: Option<RecordSummary>,
}

/// Describes a batch that may start a transaction. Returns `None` for any other batch.
pub(crate) fn new_transaction(batch: &[u8], version: i16) -> Option<NewTransaction> {
    if !is_transactional(batch) {
        return None;
    }
    let header = BatchHeader::parse(batch).ok()?;
    header.has_producer_id().then_some(NewTransaction {
        producer_id: header.producer_id,
        epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
        joins: version >= JOINS_SINCE,
    })
}

/// Whether the transactional batches come from several producers, and so cannot belong to one transaction.
pub(crate) fn has_several_producers<'a>(batches: impl Iterator<Item = &'a [u8]>) -> bool {
    let mut producers = batches.filter_map(producer_of);
    let first = producers.next();
    producers.any(|producer| Some(producer) != first)
}

fn producer_of(batch: &[u8]) -> Option<(ProducerId, ProducerEpoch)> {
    let new = new_transaction(batch, 0)?;
    Some((new.producer_id, new.epoch))
}

/// Verifies all postponed partitions. Returns an error response for each that must not be written to.
pub(crate) async fn verify(
    ctx: &RequestContext,
    transactional_id: &str,
    postponed: &[DeferredBatch],
) -> Vec<Result<(), ProducePartitionResponse>> {
    let mut producers = postponed
        .iter()
        .filter_map(|postponed_append| producer_of(&postponed_append.records));
    let (producer_id, epoch) = producers
        .next()
        .unwrap_or((ProducerId::NONE, ProducerEpoch::NONE));
    let writer = TransactionWriter {
        transactional_id: Arc::from(transactional_id),
        producer_id,
        epoch,
        joins: ctx.version >= JOINS_SINCE,
    };
    let unverified: Vec<Unverified> = postponed
        .iter()
        .map(|postponed_append| postponed_append.unverified.clone())
        .collect();
    let errors = ctx.node.verify_transaction(&writer, &unverified).await;
    let answers = postponed
        .iter()
        .zip(errors)
        .map(|(postponed_append, error)| match error {
            ErrorCode::None => Ok(()),
            error => Err(refused(postponed_append.index, error, ctx.version)),
        });
    answers.collect()
}

/// Maps a coordinator error to one that producers understand.
fn refused(index: PartitionId, error: ErrorCode, version: i16) -> ProducePartitionResponse {
    const NOT_ADDED: &str = "Partition was not added to the transaction";
    let (error, message) = match error {
        ErrorCode::ProducerFenced => (ErrorCode::InvalidProducerEpoch, None),
        ErrorCode::InvalidTxnState => (error, Some(NOT_ADDED.to_owned())),
        ErrorCode::TransactionAbortable if version < KNOWS_ABORTABLE_SINCE => {
            (ErrorCode::InvalidTxnState, Some(NOT_ADDED.to_owned()))
        }
        ErrorCode::ConcurrentTransactions if version >= JOINS_SINCE => (error, None),
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::ConcurrentTransactions => {
            let reason = format!(
                "Unable to verify the partition has been added to the transaction. Underlying error: {}",
                error.name()
            );
            (ErrorCode::NotEnoughReplicas, Some(reason))
        }
        error => (error, None),
    };
    ProducePartitionResponse {
        error_message: message.map(StrBytes::from_string),
        ..ProducePartitionResponse::failed(index, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinator_errors_are_mapped_to_produce_errors() {
        let table = [
            (
                ErrorCode::ProducerFenced,
                9,
                ErrorCode::InvalidProducerEpoch,
            ),
            (
                ErrorCode::ProducerFenced,
                12,
                ErrorCode::InvalidProducerEpoch,
            ),
            (
                ErrorCode::TransactionAbortable,
                10,
                ErrorCode::InvalidTxnState,
            ),
            (
                ErrorCode::TransactionAbortable,
                11,
                ErrorCode::TransactionAbortable,
            ),
            (ErrorCode::NotCoordinator, 12, ErrorCode::NotEnoughReplicas),
            (
                ErrorCode::ConcurrentTransactions,
                11,
                ErrorCode::NotEnoughReplicas,
            ),
            (
                ErrorCode::ConcurrentTransactions,
                12,
                ErrorCode::ConcurrentTransactions,
            ),
            (
                ErrorCode::InvalidProducerIdMapping,
                12,
                ErrorCode::InvalidProducerIdMapping,
            ),
        ];
        for (error, version, wanted) in table {
            let response = refused(PartitionId(0), error, version);
            assert_eq!(response.error, wanted, "{error} v{version}");
        }
    }

    #[test]
    fn a_request_has_one_producer() {
        use dohle_log::test_log::batch;
        use dohle_log::test_txn::txn_batch;
        let (a, b) = (txn_batch(1, 0, 0), txn_batch(2, 0, 0));
        let plain = batch(0, 1, 1);
        let several =
            |batches: &[&Vec<u8>]| has_several_producers(batches.iter().map(|b| b.as_slice()));
        assert!(!several(&[&plain, &a, &a]));
        assert!(several(&[&a, &plain, &b]));
        assert!(!several(&[&plain, &plain]));
    }
}
