//! Keeps producers that got their id before a cluster link was created apart from the source cluster's producers.
//!
//! Both clusters have issued those ids, and a mirror topic's log holds the state of the source's producer under the same id. Without
//! these checks, the log could acknowledge a new batch as a duplicate, fence its producer, or reject its transaction marker.

use dohle_base::types::{Offset, ProducerId, TimestampMs, TopicPartition};
use dohle_controller::image::MetadataImage;
use dohle_controller::producer_ids::is_left_to_others;

/// Whether a transaction must abort instead of writing to `topic`. The abort gives its producer a new id.
pub fn must_abort(image: &MetadataImage, topic: &str, producer: ProducerId) -> bool {
    is_left_to_others(image, producer.0) && image.links().copied_topic(topic).is_some()
}

/// A produced batch.
#[derive(Debug, Clone, Copy)]
pub struct Batch {
    pub producer: ProducerId,
    pub max_timestamp: TimestampMs,
    /// The topic stores the producer's timestamps (`CreateTime`).
    pub keeps_timestamp: bool,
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
    /// The epoch is stale or the sequence is out of order. `last_offset` is that of the id's last batch.
    Rejected {
        last_offset: Option<Offset>,
    },
}

/// Whether the log mistakes the batch's producer for one of the source cluster. The response is then UNKNOWN_PRODUCER_ID, after which
/// clients retry with a higher epoch.
pub fn is_mistaken(
    image: &MetadataImage,
    partition: &TopicPartition,
    batch: Batch,
    check: LogCheck,
) -> bool {
    if !is_left_to_others(image, batch.producer.0) {
        return false;
    }
    let linked = image.links().copied_topic(&partition.topic);
    let own_from = linked.map(|topic| topic.own_from(partition.partition).unwrap_or(i64::MAX));
    let is_copied = |offset: Offset| own_from.is_some_and(|own_from| offset.0 < own_from);
    match check {
        LogCheck::Accepted => false,
        // A retry has the same timestamp. This also works if release 0.1 has deleted the link, and with it the copied offsets.
        LogCheck::Duplicate {
            last_offset,
            timestamp,
        } => {
            let is_comparable = batch.keeps_timestamp && batch.max_timestamp.0 >= 0;
            timestamp != batch.max_timestamp && (is_comparable || is_copied(last_offset))
        }
        LogCheck::Rejected { last_offset } => last_offset.map_or(linked.is_some(), is_copied),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reverse_link::tests::{decide, promoted_at};
    use dohle_controller::links::LinkCommand;
    use dohle_controller::testing::cluster_of;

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
        promoted_at(&mut image, 100);
        assert!(must_abort(&image, "t", OLD));
        assert!(!must_abort(&image, "other", OLD));
        assert!(!must_abort(&image, "t", image.next_producer_id()));
        decide(&mut image, LinkCommand::Delete("old".to_owned()));
        assert!(must_abort(&image, "t", OLD), "after the link is deleted");
    }

    #[test]
    fn copied_state_does_not_count_against_a_local_producer() {
        let mut image = cluster_of(&[(1, None)]);
        let mistaken = |image: &MetadataImage, keeps_timestamp, check| {
            let batch = Batch {
                producer: OLD,
                max_timestamp: TimestampMs(5),
                keeps_timestamp,
            };
            is_mistaken(image, &TopicPartition::new("t", 0), batch, check)
        };
        assert!(!mistaken(&image, true, duplicate(99, 4)), "without a link");
        promoted_at(&mut image, 100);
        let rejected = |offset: Option<i64>| LogCheck::Rejected {
            last_offset: offset.map(Offset),
        };
        let table = [
            (true, LogCheck::Accepted, false),
            (true, duplicate(99, 4), true),
            (false, duplicate(99, 4), true),
            // Retries: of a producer that came from the source, and on a LogAppendTime topic.
            (true, duplicate(99, 5), false),
            (false, duplicate(100, 4), false),
            (true, rejected(Some(99)), true),
            (true, rejected(None), true),
            (true, rejected(Some(100)), false),
        ];
        let mut without_link = image.clone();
        decide(&mut without_link, LinkCommand::Delete("old".to_owned()));
        for (keeps_timestamp, check, expected) in table {
            let found = [&image, &without_link].map(|it| mistaken(it, keeps_timestamp, check));
            assert_eq!(found, [expected; 2], "{check:?}");
        }
    }
}
