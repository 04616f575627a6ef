//! InitProducerId: assigns a producer id and epoch to a transactional producer, and fences earlier instances.
//!
//! A producer that sends its current id and epoch (KIP-360) continues from them, unless another instance has initialized since. A retry gets
//! the same response. An open transaction is aborted first. A producer id from before a cluster link or a restore is replaced, if the request
//! carries a fresh one.

use std::sync::Arc;

use super::{LAST_EPOCH, TxnCoordinatorState, ending};
use crate::command::{Answer, InitProducerId};
use crate::metadata::TransactionMetadata;
use crate::shard::{DecisionContext, RequestOutcome};
use dohle_base::error::ErrorCode;
use dohle_base::types::{ProducerEpoch, ProducerId};
use dohle_controller::producer_ids::supersedes;

/// The id and epoch to give the producer of a transactional id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Grant {
    /// The current ones, because the first response was lost.
    Same,
    NextEpoch,
    NewProducerId,
}

pub(crate) fn init(
    turn: &mut DecisionContext<'_>,
    hard: &TxnCoordinatorState,
    init: &InitProducerId,
) -> Result<RequestOutcome, ErrorCode> {
    let id = &init.transactional_id;
    if init.timeout_ms <= 0 || init.timeout_ms > turn.config.max_timeout_ms {
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    let Some(known) = hard.get(id) else {
        let Some(fresh_id) = init.fresh_id else {
            return Ok(RequestOutcome::Answer(Answer::NeedsProducerId));
        };
        let new = TransactionMetadata::new(fresh_id, init.timeout_ms, turn.now.wall);
        return Ok(begin(turn, id, new, ProducerEpoch::NONE));
    };
    let last_epoch = turn.last_epoch(id);
    if let Some((producer_id, epoch)) = init.expected
        && known.state.is_over()
        && known.has_just_replaced(producer_id, epoch, last_epoch)
    {
        // A retry: the response with the new id was lost.
        let answer = Answer::Producer(known.producer_id, known.epoch);
        return Ok(RequestOutcome::Answer(answer));
    }
    if let Some((producer_id, epoch)) = init.expected
        && !is_own_producer(known, producer_id, epoch)
    {
        return Err(ErrorCode::ProducerFenced);
    }
    let expected = init.expected.map(|(_, epoch)| epoch);
    let grant = grant(known, expected, last_epoch)?;
    if known.state.decision().is_some() {
        return Ok(RequestOutcome::Wait);
    }
    if !known.state.is_over() {
        if expected.is_some_and(|expected| expected != known.epoch) {
            // A delayed request from a producer that has since continued. It must not abort the open transaction.
            return Err(ErrorCode::ProducerFenced);
        }
        // The owner of the open transaction is gone or is abandoning it. The fencing epoch is not given to any client.
        ending::fence(turn, id, known);
        return Ok(RequestOutcome::Wait);
    }
    let wall = turn.now.wall;
    let grant = match init.fresh_id {
        Some(fresh_id) if supersedes(fresh_id, known.producer_id) => Grant::NewProducerId,
        _ => grant,
    };
    match grant {
        Grant::Same => Ok(RequestOutcome::Answer(Answer::Producer(
            known.producer_id,
            known.epoch,
        ))),
        Grant::NextEpoch => {
            let producer = (known.producer_id, known.epoch.next());
            let next = known.initialized(producer, init.timeout_ms, wall);
            let last = init.expected.map_or(ProducerEpoch::NONE, |_| known.epoch);
            Ok(begin(turn, id, next, last))
        }
        Grant::NewProducerId => {
            let Some(fresh_id) = init.fresh_id else {
                return Ok(RequestOutcome::Answer(Answer::NeedsProducerId));
            };
            let next = known.initialized((fresh_id, ProducerEpoch(0)), init.timeout_ms, wall);
            let last = init
                .expected
                .map_or(ProducerEpoch::NONE, |(_, epoch)| epoch);
            Ok(begin(turn, id, next, last))
        }
    }
}

/// Whether the id and epoch that a producer reports belong to this transactional id. This includes the previous producer id if its epochs were
/// exhausted, because the producer may have missed the new id.
fn is_own_producer(
    known: &TransactionMetadata,
    producer_id: ProducerId,
    epoch: ProducerEpoch,
) -> bool {
    producer_id == known.producer_id
        || (producer_id == known.previous_producer_id && epoch >= LAST_EPOCH)
}

fn grant(
    known: &TransactionMetadata,
    expected: Option<ProducerEpoch>,
    last: ProducerEpoch,
) -> Result<Grant, ErrorCode> {
    let next = match known.is_epoch_exhausted() {
        true => Grant::NewProducerId,
        false => Grant::NextEpoch,
    };
    match expected {
        None => Ok(next),
        Some(expected) if expected == known.epoch => Ok(next),
        // The epoch above `LAST_EPOCH` is reserved for fencing, and no client may have it.
        Some(expected) if expected == last && known.epoch > LAST_EPOCH => Ok(next),
        Some(expected) if expected == last => Ok(Grant::Same),
        Some(_) => Err(ErrorCode::ProducerFenced),
    }
}

fn begin(
    turn: &mut DecisionContext<'_>,
    id: &Arc<str>,
    next: TransactionMetadata,
    last_epoch: ProducerEpoch,
) -> RequestOutcome {
    let answer = Answer::Producer(next.producer_id, next.epoch);
    turn.set_last_epoch(id, last_epoch);
    turn.store(id, next);
    RequestOutcome::Answer(answer)
}
