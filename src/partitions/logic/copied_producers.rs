//! Distinguishes the source cluster's producers from local producers that got their id before a cluster link was created.
//!
//! Both clusters may have issued the same id, and a mirror topic's log holds the state of the source's producer under that id. Without these checks,
//! the log could acknowledge a local producer's new batch as a duplicate, fence that producer, or reject its transaction marker.
//!
//! The same applies to an adopted log, and to the producers that got their id before the adoption.

use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs, TopicPartition};
use dohle_controller::adopted_logs::AdoptedLogs;
use dohle_controller::image::MetadataImage;
use dohle_controller::producer_ids::is_left_to_others;

/// The largest producer epoch gap that an idempotent producer is expected to close. It raises its epoch by one per rejection, so it would time out
/// before closing a larger gap.
const MAX_EPOCH_GAP: i16 = 3;

/// False if no other check in this module can reject the producer.
pub fn may_collide(image: &MetadataImage, topic: &str, producer: ProducerId) -> bool {
    is_left_to_others(image, producer.0) || AdoptedLogs::affecting(image, topic, producer).is_some()
}

/// The offset from which this cluster has written the records, if the topic has others. It is `i64::MAX` until a promotion is complete.
fn own_from(image: &MetadataImage, partition: &TopicPartition) -> Option<i64> {
    let linked = image.links().copied_topic(&partition.topic);
    let linked = linked.map(|topic| topic.own_from(partition.partition).unwrap_or(i64::MAX));
    let adopted = image
        .topic_id(&partition.topic)
        .and_then(|id| AdoptedLogs::of(image, id));
    linked.max(adopted.map(|logs| logs.end(partition.partition)))
}

/// Whether a transaction must abort instead of writing to `topic`. The abort gives its producer a new id.
pub fn must_abort(image: &MetadataImage, topic: &str, producer: ProducerId) -> bool {
    is_left_to_others(image, producer.0) && image.links().copied_topic(topic).is_some()
        || AdoptedLogs::affecting(image, topic, producer)
            .is_some_and(|logs| !logs.has_own_producers)
}

/// A partition's state for one producer id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredProducer {
    pub epoch: ProducerEpoch,
    /// The end of the last batch. `None` if a transaction marker has raised the epoch since.
    pub last_offset: Option<Offset>,
    /// The coordinator epoch of the last transaction marker, or -1.
    pub coordinator_epoch: i32,
}

/// Whether copied producer state could conflict with a transaction, whose coordinator has `coordinator_epoch`.
///
/// Produce applies `must_abort` only in this case.
pub fn conflicts_with_transaction(
    image: &MetadataImage,
    partition: &TopicPartition,
    stored: Option<StoredProducer>,
    coordinator_epoch: i32,
) -> bool {
    let Some(own_from) = own_from(image, partition) else {
        return false;
    };
    // Until the promotion is complete, more state may be copied.
    if own_from == i64::MAX {
        return true;
    }
    // A copied marker cannot be recognized, because marker offsets are not stored. So treat any marker as a conflict if its coordinator epoch would fence the
    // local coordinator.
    stored.is_some_and(|stored| {
        stored.last_offset.is_some_and(|last| last.0 < own_from)
            || stored.coordinator_epoch > coordinator_epoch
    })
}

/// A produced batch.
#[derive(Debug, Clone, Copy)]
pub struct Batch {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    pub max_timestamp: TimestampMs,
    pub is_transactional: bool,
}

/// The result of checking a batch against the log's producer state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogCheck {
    Accepted,
    /// A stored batch has the same epoch and sequence numbers.
    Duplicate {
        last_offset: Offset,
        timestamp: TimestampMs,
    },
    /// The epoch is stale or the sequence is out of order.
    Rejected(StoredProducer),
}

/// Whether the log mistakes the batch's producer for a producer of the source cluster. The response is then UNKNOWN_PRODUCER_ID, after which clients
/// retry with a higher epoch.
pub fn has_id_collision(
    image: &MetadataImage,
    partition: &TopicPartition,
    batch: Batch,
    check: LogCheck,
) -> bool {
    if check == LogCheck::Accepted || !may_collide(image, &partition.topic, batch.producer) {
        return false;
    }
    let own_from = own_from(image, partition);
    let is_copied = |offset: Offset| own_from.is_some_and(|own_from| offset.0 < own_from);
    match check {
        LogCheck::Accepted => false,
        // A duplicate of a copied batch is a true retry only if the timestamps match too: its producer has moved here from the source. Local batches are not
        // compared this way, because some clients, such as KafkaJS, retry with a new timestamp.
        LogCheck::Duplicate {
            last_offset,
            timestamp,
        } => timestamp != batch.max_timestamp && is_copied(last_offset),
        LogCheck::Rejected(stored) => {
            // A transactional producer recovers by getting a new id. Any other producer fails immediately with INVALID_PRODUCER_EPOCH if the epoch
            // gap is large.
            let gap = stored.epoch.0.saturating_sub(batch.epoch.0);
            let can_recover = batch.is_transactional || gap <= MAX_EPOCH_GAP;
            can_recover && stored.last_offset.map_or(own_from.is_some(), is_copied)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::links::LinkCommand;
    use dohle_controller::testing::{cluster_of, promote_at, run_link};

    const OLD: ProducerId = ProducerId(7);

    fn duplicate(last_offset: i64, timestamp: i64) -> LogCheck {
        LogCheck::Duplicate {
            last_offset: Offset(last_offset),
            timestamp: TimestampMs(timestamp),
        }
    }

    #[test]
    fn only_an_old_id_aborts_and_only_on_a_linked_topic() {
        let mut image = cluster_of(&[(1, None)]);
        promote_at(&mut image, 100);
        assert!(must_abort(&image, "t", OLD));
        assert!(!must_abort(&image, "other", OLD));
        assert!(!must_abort(&image, "t", image.next_producer_id()));
        run_link(&mut image, LinkCommand::Delete("old".to_owned()));
        assert!(must_abort(&image, "t", OLD), "after the link is deleted");
    }

    fn stored(epoch: i16, last_offset: Option<i64>, coordinator_epoch: i32) -> StoredProducer {
        StoredProducer {
            epoch: ProducerEpoch(epoch),
            last_offset: last_offset.map(Offset),
            coordinator_epoch,
        }
    }

    fn rejected(epoch: i16, last_offset: Option<i64>) -> LogCheck {
        LogCheck::Rejected(stored(epoch, last_offset, -1))
    }

    /// Checks a batch with epoch 1 and timestamp 5.
    fn mistaken(
        image: &MetadataImage,
        topic: &str,
        is_transactional: bool,
        check: LogCheck,
    ) -> bool {
        let batch = Batch {
            producer: OLD,
            epoch: ProducerEpoch(1),
            max_timestamp: TimestampMs(5),
            is_transactional,
        };
        has_id_collision(image, &TopicPartition::new(topic, 0), batch, check)
    }

    #[test]
    fn copied_state_does_not_count_against_a_local_producer() {
        let mut image = cluster_of(&[(1, None)]);
        assert!(
            !mistaken(&image, "t", false, duplicate(99, 4)),
            "without a link"
        );
        promote_at(&mut image, 100);
        let table = [
            (LogCheck::Accepted, false),
            (duplicate(99, 4), true),
            // A retry by a producer that has moved here from the source.
            (duplicate(99, 5), false),
            (rejected(1, Some(99)), true),
            (rejected(1, None), true),
            (rejected(1, Some(100)), false),
        ];
        let mut without_link = image.clone();
        run_link(&mut without_link, LinkCommand::Delete("old".to_owned()));
        for (check, expected) in table {
            let found =
                [&image, &without_link].map(|metadata| mistaken(metadata, "t", false, check));
            assert_eq!(found, [expected; 2], "{check:?}");
        }
    }

    #[test]
    fn a_retry_of_a_local_batch_may_have_a_new_timestamp() {
        let mut image = cluster_of(&[(1, None)]);
        promote_at(&mut image, 100);
        assert!(!mistaken(&image, "other", false, duplicate(99, 4)));
        assert!(!mistaken(&image, "t", false, duplicate(100, 4)));
    }

    #[test]
    fn an_idempotent_producer_retries_only_across_a_small_epoch_gap() {
        let mut image = cluster_of(&[(1, None)]);
        promote_at(&mut image, 100);
        for last_offset in [Some(99), None] {
            assert!(mistaken(&image, "t", false, rejected(4, last_offset)));
            assert!(!mistaken(&image, "t", false, rejected(5, last_offset)));
            assert!(mistaken(&image, "t", true, rejected(5000, last_offset)));
        }
    }

    #[test]
    fn a_transaction_conflicts_only_with_copied_state() {
        let mut image = cluster_of(&[(1, None)]);
        promote_at(&mut image, 100);
        let table = [
            ("t", None, false),
            ("t", Some(stored(0, Some(99), -1)), true),
            ("t", Some(stored(0, Some(100), 2)), false),
            // The markers of the local coordinator, and of a source coordinator that would fence it.
            ("t", Some(stored(1, None, 2)), false),
            ("t", Some(stored(1, None, 3)), true),
            ("other", Some(stored(0, Some(99), 3)), false),
        ];
        for (topic, stored, expected) in table {
            let partition = TopicPartition::new(topic, 0);
            let found = conflicts_with_transaction(&image, &partition, stored, 2);
            assert_eq!(found, expected, "{topic}: {stored:?}");
        }
    }
}
