//! Tracks a connection's batches that failed with a retriable error (NOT_ENOUGH_REPLICAS, or a leader that is not ready yet).
//!
//! Batches that were already in flight behind a failed one are rejected with the same error. Kafka instead evaluates each batch on its own, which has
//! two bad outcomes. It may return OUT_OF_ORDER_SEQUENCE_NUMBER, after which librdkafka bumps its epoch and may duplicate records stored in the
//! previous epoch. Or, if the log does not know the producer yet, it appends the later batches before the first.
//!
//! The error is repeated only once per batch, and only for batches that arrive soon after the failure. A batch that is resent without its predecessor
//! goes through the log's normal checks.
//!
//! Those checks suffice for a producer that the log knows. Once an entry is forgotten, the connection's other producers must show that they start with their
//! oldest batch (`partitions/log/producers/rejected_batches.rs`).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{PartitionId, ProducerEpoch, ProducerId, TopicId};
use dohle_controller::topics::MAX_NAME_LENGTH;
use dohle_host::monotonic_clock;
use dohle_protocol::record_batch::{BatchHeader, increment_sequence};

/// Batches that were already in flight arrive within this time.
const IN_FLIGHT_MS: i64 = 1_000;
/// The same limit after an error that the producer retries on this broker. It covers the clients' default request timeouts, because a batch in
/// flight can wait that long for memory or for a quota.
const DELAYED_MS: i64 = 60_000;
/// The most partitions that are tracked.
const MOST: usize = 1000;

/// A partition as a request names it. It may not exist.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    pub(crate) topic: String,
    pub(crate) topic_id: TopicId,
    pub(crate) index: PartitionId,
}

/// The producer and sequence range of an idempotent batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sequenced {
    producer: (ProducerId, ProducerEpoch),
    first: i32,
    next: i32,
}

impl Sequenced {
    pub(crate) fn of(batch: &[u8]) -> Option<Self> {
        let header = BatchHeader::parse(batch).ok()?;
        header.has_producer_id().then(|| Self {
            producer: (header.producer_id, header.producer_epoch),
            first: header.base_sequence,
            next: increment_sequence(header.last_sequence(), 1),
        })
    }
}

#[derive(Debug)]
struct RejectedBatch {
    batch: Sequenced,
    error: ErrorCode,
    /// When the entry expires.
    until: Tick,
}

#[derive(Debug, Default)]
struct State {
    last: Mutex<HashMap<Target, RejectedBatch>>,
    has_forgotten: AtomicBool,
}

/// The last rejected batch of each partition.
#[derive(Debug, Clone, Default)]
pub struct RefusedBatches(Arc<State>);

impl RefusedBatches {
    /// Whether a rejected batch was dropped before its retry arrived.
    pub(crate) fn has_forgotten(&self) -> bool {
        self.0.has_forgotten.load(Ordering::Relaxed)
    }

    fn forget(&self) {
        self.0.has_forgotten.store(true, Ordering::Relaxed);
    }

    /// If `batch` directly follows the partition's last rejected batch, returns the error of that batch.
    pub(crate) fn error_before(
        &self,
        target: impl FnOnce() -> Target,
        batch: Sequenced,
    ) -> Option<ErrorCode> {
        let mut refused = self.0.last.lock();
        if refused.is_empty() {
            return None;
        }
        let before = refused.remove(&target())?;
        let is_same_producer = before.batch.producer == batch.producer;
        if is_same_producer && before.batch.next == batch.first && monotonic_clock() < before.until
        {
            return Some(before.error);
        }
        if !is_same_producer || batch.first > before.batch.first {
            self.forget();
        }
        None
    }

    pub fn refused(&self, target: impl FnOnce() -> Target, batch: Sequenced, error: ErrorCode) {
        // Clients also resend a batch after UNKNOWN_PRODUCER_ID, so its successors must not overtake it.
        if !error.is_retriable() && error != ErrorCode::UnknownProducerId {
            return;
        }
        let (mut refused, target) = (self.0.last.lock(), target());
        if refused.len() == refused.capacity().min(MOST) {
            // No later batch removes the entry of a deleted topic.
            let now = monotonic_clock();
            let expired = refused.extract_if(|_, rejected| now >= rejected.until);
            expired.for_each(|_| self.forget());
        }
        if refused.len() >= MOST {
            self.forget();
        } else if target.topic.len() <= MAX_NAME_LENGTH {
            let until = monotonic_clock().plus_ms(match error {
                ErrorCode::NotEnoughReplicas | ErrorCode::KafkaStorageError => DELAYED_MS,
                _ => IN_FLIGHT_MS,
            });
            let replaced = refused.insert(
                target,
                RejectedBatch {
                    batch,
                    error,
                    until,
                },
            );
            if replaced.is_some_and(|replaced| replaced.batch.producer != batch.producer) {
                self.forget();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_host::clock::testing::SIMULATED;

    fn target(index: i32) -> Target {
        Target {
            topic: "t".to_owned(),
            topic_id: TopicId::ZERO,
            index: PartitionId(index),
        }
    }

    fn batch(epoch: i16, first: i32, next: i32) -> Sequenced {
        Sequenced {
            producer: (ProducerId(7), ProducerEpoch(epoch)),
            first,
            next,
        }
    }

    #[test]
    fn only_what_was_on_its_way_shares_the_error() {
        const ERROR: ErrorCode = ErrorCode::NotEnoughReplicas;
        let refused = RefusedBatches::default();
        let error_for = |index, batch| refused.error_before(|| target(index), batch);
        let refuse = |batch| refused.refused(|| target(0), batch, ERROR);
        refuse(batch(0, 0, 10));
        assert_eq!(error_for(1, batch(0, 10, 20)), None, "another partition");
        assert_eq!(error_for(0, batch(0, 10, 20)), Some(ERROR));
        refuse(batch(0, 10, 20));
        assert_eq!(error_for(0, batch(0, 20, 25)), Some(ERROR));
        refuse(batch(0, 20, 25));
        assert_eq!(error_for(0, batch(0, 0, 10)), None, "it is sent again");
        assert_eq!(error_for(0, batch(0, 10, 20)), None, "and was taken");
        assert!(!refused.has_forgotten());
        for other in [batch(0, 10, 20), batch(1, 25, 30), batch(0, 30, 31)] {
            refuse(batch(0, 20, 25));
            assert_eq!(error_for(0, other), None, "{other:?}");
        }
        refused.refused(|| target(0), batch(0, 0, 1), ErrorCode::MessageTooLarge);
        assert_eq!(error_for(0, batch(0, 1, 2)), None, "it is not sent again");
    }

    #[test]
    fn what_comes_later_was_not_on_its_way() {
        let refused = RefusedBatches::default();
        for (later, expected) in [
            (IN_FLIGHT_MS - 1, Some(ErrorCode::NotLeaderOrFollower)),
            (IN_FLIGHT_MS, None),
        ] {
            SIMULATED.set(Some(Tick(7)));
            let error = ErrorCode::NotLeaderOrFollower;
            refused.refused(|| target(0), batch(0, 0, 1), error);
            SIMULATED.set(Some(Tick(7).plus_ms(later)));
            let actual = refused.error_before(|| target(0), batch(0, 1, 2));
            assert_eq!(actual, expected, "{later} ms");
            assert_eq!(refused.has_forgotten(), expected.is_none());
        }
        SIMULATED.set(None);
    }

    #[test]
    fn a_delayed_batch_does_not_overtake_its_rejected_predecessor() {
        let refused = RefusedBatches::default();
        for error in [ErrorCode::NotEnoughReplicas, ErrorCode::KafkaStorageError] {
            SIMULATED.set(Some(Tick(0)));
            refused.refused(|| target(0), batch(0, 0, 1), error);
            SIMULATED.set(Some(Tick(29_000)));
            let actual = refused.error_before(|| target(0), batch(0, 1, 2));
            assert_eq!(actual, Some(error));
        }
        SIMULATED.set(None);
    }

    #[test]
    fn it_remembers_no_more_than_it_may() {
        let refused = RefusedBatches::default();
        for index in 0..2 * MOST as i32 {
            refused.refused(
                || target(index),
                batch(0, 0, 1),
                ErrorCode::NotLeaderOrFollower,
            );
        }
        assert_eq!(refused.0.last.lock().len(), MOST);
        assert!(refused.has_forgotten());
    }
}
