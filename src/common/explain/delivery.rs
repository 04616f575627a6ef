//! Reports a record whose timestamp delays the records behind it, in a topic with `delivery.delay.ms`.

use super::{Finding, Kind, span};
use dohle_base::types::TopicPartition;

/// A timestamp up to this far ahead is attributed to the producer's clock.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The pending record with the largest timestamp of its partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LatestRecord {
    pub partition: TopicPartition,
    pub offset: i64,
    /// How far its timestamp is in the future.
    pub ahead_ms: i64,
    pub delay_ms: i64,
    pub log_end: i64,
}

/// A notice, because the producer may have scheduled the record on purpose.
pub fn explain(latest: &LatestRecord) -> Option<Finding> {
    let (partition, offset) = (&latest.partition, latest.offset);
    let (topic, index, next) = (&partition.topic, partition.partition.0, offset + 1);
    let behind = latest.log_end - next;
    (behind > 0 && latest.ahead_ms > CLOCK_SKEW_MS).then(|| {
        let due = span(latest.ahead_ms.saturating_add(latest.delay_ms));
        let finding = Finding::new(
            format!("the record at offset {offset} of {partition} is not due for {due}, and later records wait behind it"),
            vec![format!(
                "its timestamp is {} in the future; later records: {behind}",
                span(latest.ahead_ms)
            )],
            format!(
                "if that time is a mistake, check the producer's clock. `dohle log trim {topic} --partition {index} --before {next}` deletes this record and all earlier ones. Later records that are older than retention.ms then expire"
            ),
        );
        finding.with_kind(Kind::Notice)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_future_record_with_successors_is_reported() {
        for (ahead_ms, log_end, is_reported) in
            [(3_600_000, 9, true), (3_600_000, 8, false), (500, 9, false)]
        {
            let latest = LatestRecord {
                partition: TopicPartition::new("t", 0),
                offset: 7,
                ahead_ms,
                delay_ms: 1000,
                log_end,
            };
            assert_eq!(explain(&latest).is_some(), is_reported, "{latest:?}");
        }
    }
}
