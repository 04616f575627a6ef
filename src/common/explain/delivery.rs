//! Reports a record that its timestamp delays, in a topic with `delivery.delay.ms`.

use super::{Finding, Kind, span};
use dohle_base::types::TopicPartition;

/// A timestamp up to this far ahead is attributed to the producer's clock.
pub const CLOCK_SKEW_MS: i64 = 60_000;

/// The first record of its partition whose timestamp is more than `CLOCK_SKEW_MS` ahead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledRecord {
    pub partition: TopicPartition,
    pub offset: i64,
    /// How far its timestamp is in the future.
    pub ahead_ms: i64,
    pub delay_ms: i64,
}

/// A notice, because the producer may have scheduled the record on purpose.
pub fn explain(record: &ScheduledRecord) -> Finding {
    let (partition, offset) = (&record.partition, record.offset);
    let due = span(record.ahead_ms.saturating_add(record.delay_ms));
    let finding = Finding::new(
        format!(
            "the record at offset {offset} of {partition} is not due for at least {due}, and consumers cannot read past it"
        ),
        vec![format!(
            "its timestamp is {} in the future",
            span(record.ahead_ms)
        )],
        format!(
            "if that time is a mistake, check the producer's clock. `dohle configs set topic/{} delivery.delay.ms=-1` releases all pending records of the topic. With a new delay, this record blocks again until it is due or deleted",
            partition.topic
        ),
    );
    finding.with_kind(Kind::Notice)
}
