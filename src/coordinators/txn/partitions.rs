//! AddPartitionsToTxn, AddOffsetsToTxn, and verification that a produced batch belongs to a transaction.
//!
//! The first partition starts the transaction and its timeout. A partition is confirmed as part of a transaction only after that is stored,
//! so the next coordinator writes its marker if this one fails.

use super::{TimerKey, TxnCoordinatorState};
use crate::command::{AddPartitions, Answer};
use crate::metadata::TransactionState;
use crate::shard::{DecisionContext, RequestOutcome};
use dohle_base::error::ErrorCode;

pub(crate) fn add(
    turn: &mut DecisionContext<'_>,
    hard: &TxnCoordinatorState,
    add: &AddPartitions,
) -> Result<RequestOutcome, ErrorCode> {
    let id = &add.transactional_id;
    let known = hard.get(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
    if known.decision_gives(add.producer_id, add.epoch) {
        // This is the producer's next transaction, which starts when the current one is complete.
        return Ok(RequestOutcome::Wait);
    }
    if known.producer_id != add.producer_id {
        return Err(ErrorCode::InvalidProducerIdMapping);
    }
    if known.epoch != add.epoch {
        return Err(ErrorCode::ProducerFenced);
    }
    if add.verify_only {
        let partitions = add.partitions.iter().map(|partition| {
            let error = match known.partitions.contains(partition) {
                true => ErrorCode::None,
                false => ErrorCode::TransactionAbortable,
            };
            (partition.clone(), error)
        });
        return Ok(RequestOutcome::Answer(Answer::Partitions(
            partitions.collect(),
        )));
    }
    let is_ongoing = known.state == TransactionState::Ongoing;
    if !is_ongoing || !add.partitions.is_subset(&known.partitions) {
        let next = known.with_partitions(&add.partitions, add.client_version, turn.now.wall);
        if !is_ongoing {
            let timeout_ms = i64::from(next.timeout_ms);
            turn.schedule(TimerKey::Timeout(id.clone()), timeout_ms);
        }
        turn.store(id, next);
    }
    let partitions = add.partitions.iter();
    let added = partitions.map(|partition| (partition.clone(), ErrorCode::None));
    Ok(RequestOutcome::Answer(Answer::Partitions(added.collect())))
}
