//! Diagnoses why expired records have not been deleted.
//!
//! Retention deletes whole segments, oldest first, once a segment's newest record has expired. A single unexpired record therefore retains
//! its own segment and all later ones.

use super::{Finding, listed, span};
use dohle_base::types::TopicPartition;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionFacts {
    pub partition: TopicPartition,
    pub start: i64,
    pub end: i64,
    /// The offset and timestamp of the first record that is within the retention period, or has no timestamp (-1).
    pub first_kept: Option<(i64, i64)>,
    /// The record with the maximum timestamp, if the broker reports it (Kafka 3.0 and later).
    pub newest: Option<(i64, i64)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionFacts {
    pub topic: String,
    /// `cleanup.policy`
    pub policy: String,
    /// Negative means unlimited.
    pub retention_ms: i64,
    /// Negative means unlimited.
    pub retention_bytes: i64,
    pub segment_ms: i64,
    /// `message.timestamp.type` is `LogAppendTime`.
    pub has_append_time: bool,
    pub now_ms: i64,
    pub partitions: Vec<PartitionFacts>,
    /// The partitions whose offsets could not be read.
    pub unknown: Vec<TopicPartition>,
}

/// The tolerated clock skew of clients.
const CLOCKS_MS: i64 = 60_000;

/// The message when there are no findings.
pub fn healthy_summary(topic: &str) -> String {
    format!("{topic} has no records older than its retention period")
}

pub fn explain(facts: &RetentionFacts) -> Vec<Finding> {
    let topic = &facts.topic;
    if !facts.policy.contains("delete") {
        return vec![Finding::new(
            format!(
                "{topic} is compacted: the latest record for each key is retained regardless of its age"
            ),
            vec![format!("cleanup.policy={}", facts.policy)],
            format!(
                "run `dohle configs set topic/{topic} cleanup.policy=compact,delete` to also delete old records"
            ),
        )];
    }
    if facts.retention_ms < 0 && facts.retention_bytes < 0 {
        return vec![Finding::new(
            format!("{topic} has unlimited retention: records are never deleted"),
            vec!["retention.ms=-1, retention.bytes=-1".to_owned()],
            format!(
                "run `dohle configs set topic/{topic} retention.ms=604800000` to retain one week of records"
            ),
        )];
    }
    if facts.retention_ms < 0 {
        return Vec::new();
    }
    let mut findings = Vec::new();
    findings.extend(future_timestamp(facts));
    findings.extend(young_segments(facts));
    findings.extend(missing_timestamps(facts));
    findings.extend(due(facts));
    findings.extend(unknown(facts));
    findings
}

fn unknown(facts: &RetentionFacts) -> Option<Finding> {
    let (first, count) = (facts.unknown.first()?, facts.unknown.len());
    Some(Finding::new(
        format!("the age of the records in {first} is unknown: its leader is not available"),
        Vec::from_iter((count > 1).then(|| format!("further partitions: {}", count - 1))),
        format!("run `dohle explain {first}` to find the cause"),
    ))
}

/// A client cannot tell the age of records without a timestamp.
fn missing_timestamps(facts: &RetentionFacts) -> Option<Finding> {
    let missing = facts.partitions.iter().filter_map(|state| {
        let (offset, _) = state.first_kept.filter(|(_, time)| *time < 0)?;
        let name = state.partition.to_string();
        let line = format!("{name}: the first one is at offset {offset}");
        Some((name, line))
    });
    let (names, evidence): (Vec<String>, Vec<String>) = missing.unzip();
    (!names.is_empty()).then(|| Finding::new(
        format!(
            "records in {} have no timestamp: retention counts from the largest timestamp in their segment or, if it has none, from its last write",
            listed(&names)
        ),
        evidence,
        match facts.has_append_time {
            true => "no action is needed: new records get the broker's time, and the existing ones remain until their segment expires".to_owned(),
            false => format!(
                "run `dohle configs set topic/{} message.timestamp.type=LogAppendTime` to give new records the broker's time; the existing ones remain until their segment expires",
                facts.topic
            ),
        },
    ))
}

/// Every record has expired, but the broker's retention check has not run yet.
fn due(facts: &RetentionFacts) -> Option<Finding> {
    let all = facts.partitions.iter();
    let due =
        all.filter(|partition| partition.first_kept.is_none() && partition.end > partition.start);
    let (names, evidence): (Vec<String>, Vec<String>) = due
        .map(|partition| {
            let (name, old) = (
                partition.partition.to_string(),
                partition.end - partition.start,
            );
            let line = format!("{name}: expired records: {old}");
            (name, line)
        })
        .unzip();
    (!names.is_empty()).then(|| Finding::new(
        format!(
            "all readable records in {} have expired and will be deleted at the next retention check",
            listed(&names)
        ),
        evidence,
        "wait for the next check, which runs every log.retention.check.interval.ms (5 minutes by default)",
    ))
}

/// A record with a future timestamp blocks the deletion of all later records until it expires.
fn future_timestamp(facts: &RetentionFacts) -> Option<Finding> {
    let future = facts.partitions.iter().filter_map(|partition| {
        let (offset, time) = partition.newest.or(partition.first_kept)?;
        // A broker still reports a trimmed record until it deletes the segment.
        (offset >= partition.start && time > facts.now_ms + CLOCKS_MS)
            .then_some((partition, offset, time))
    });
    let future: Vec<_> = future.collect();
    let (first, offset, time) = future.first()?;
    let evidence = future.iter().map(|(state, offset, time)| {
        let ahead = span(time - facts.now_ms);
        let behind = state.end - state.start;
        format!(
            "{}: offset {offset} has a timestamp {ahead} in the future; records retained: {behind}",
            state.partition
        )
    });
    let (partition, before) = (&first.partition, offset + 1);
    let due = span(time.saturating_add(facts.retention_ms) - facts.now_ms);
    let unexpired = match first.first_kept {
        Some((kept, _)) if kept < *offset => {
            format!(", including up to {} that have not expired", offset - kept)
        }
        _ => String::new(),
    };
    Some(Finding::new(
        format!(
            "the record at offset {offset} of {partition} blocks retention: its timestamp is in the future"
        ),
        evidence.collect(),
        format!(
            "run `dohle log trim {} --partition {} --before {before}` to delete this record and all earlier ones{unexpired}; otherwise it expires in \
             {due}. Set message.timestamp.after.max.ms to reject such records",
            partition.topic, partition.partition
        ),
    ))
}

/// Expired records that share a segment with an unexpired one.
fn young_segments(facts: &RetentionFacts) -> Option<Finding> {
    let held = facts.partitions.iter().filter_map(|partition| {
        let (offset, time) = partition.first_kept?;
        let is_held = offset > partition.start && (0..=facts.now_ms + CLOCKS_MS).contains(&time);
        is_held.then_some((partition, offset, time))
    });
    let held: Vec<_> = held.collect();
    let (first, offset, time) = held.first()?;
    let names: Vec<String> = held
        .iter()
        .map(|(state, ..)| state.partition.to_string())
        .collect();
    let evidence = held.iter().map(|(state, offset, time)| {
        let due = span((time + facts.retention_ms - facts.now_ms).max(0));
        let old = offset - state.start;
        format!(
            "{}: expired records: {old}; their segment will be deleted in {due} at the earliest",
            state.partition
        )
    });
    let age = span((facts.now_ms - time).max(0));
    Some(Finding::new(
        format!(
            "expired records in {} are retained until their whole segment expires: the record at offset {offset} of {} is only {age} old",
            listed(&names),
            first.partition
        ),
        evidence.collect(),
        format!(
            "lower the topic's segment.ms (currently {}) or segment.bytes so that segments roll sooner",
            span(facts.segment_ms)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;
    const NOW: i64 = 1_798_000_000_000;

    /// `first_kept` is also used as the newest record.
    fn facts(policy: &str, retention_ms: i64, first_kept: Option<(i64, i64)>) -> RetentionFacts {
        RetentionFacts {
            topic: "t".to_owned(),
            policy: policy.to_owned(),
            retention_ms,
            retention_bytes: -1,
            segment_ms: 7 * DAY,
            has_append_time: false,
            now_ms: NOW,
            unknown: Vec::new(),
            partitions: vec![PartitionFacts {
                partition: TopicPartition::new("t", 0),
                start: 100,
                end: 900,
                first_kept,
                newest: first_kept,
            }],
        }
    }

    #[test]
    fn one_from_the_future_is_found_behind_young_ones() {
        let mut later = facts("delete", DAY, Some((100, NOW - 5)));
        later.partitions[0].newest = Some((120, NOW + DAY));
        let findings = explain(&later);
        assert!(
            findings[0]
                .cause
                .starts_with("the record at offset 120 of t-0 blocks retention")
        );
        assert!(findings[0].next.contains("up to 20 that have not expired"));
    }

    #[test]
    fn the_record_that_blocks_retention_is_named() {
        let table = [
            (facts("delete", DAY, Some((100, NOW - 5))), ""),
            (
                facts("delete", DAY, None),
                "all readable records in t-0 have expired",
            ),
            (
                facts("delete", DAY, Some((170, -1))),
                "records in t-0 have no timestamp",
            ),
            (facts("compact", DAY, None), "t is compacted"),
            (facts("delete", -1, None), "t has unlimited retention"),
            (
                facts("delete", DAY, Some((170, NOW + 400 * DAY))),
                "the record at offset 170 of t-0 blocks retention",
            ),
            (
                facts("compact,delete", DAY, Some((170, NOW - DAY / 2))),
                "expired records in t-0 are retained until their whole segment expires: the record at offset 170 of t-0 is only 12 h old",
            ),
        ];
        for (facts, expected) in table {
            let findings = explain(&facts);
            let cause = findings
                .first()
                .map_or("", |finding| finding.cause.as_str());
            assert!(cause.starts_with(expected), "{expected}: {cause}");
            assert_eq!(findings.is_empty(), expected.is_empty());
        }
    }

    #[test]
    fn an_unreadable_partition_gets_no_all_clear() {
        let mut facts = facts("delete", DAY, Some((100, NOW)));
        assert_eq!(explain(&facts), []);
        facts.unknown.push(TopicPartition::new("t", 1));
        assert!(explain(&facts)[0].cause.contains("t-1 is unknown"));
    }
}
