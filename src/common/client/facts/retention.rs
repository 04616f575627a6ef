//! Collects a topic's retention options and, for each partition, the first record that has not expired.

use futures_util::future::BoxFuture;

use jiff::Timestamp;

use super::gaps::recorded;
use super::tiers::is_enabled;
use super::{number, topic_configs};
use crate::{Client, ClientError, FoundOffset, Position, Refusal, When, missing_timestamps};
use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;
use dohle_explain::retention::{PartitionFacts, RetentionFacts};

const WEEK_MS: i64 = 604_800_000;

fn offset(found: Result<FoundOffset, Refusal>) -> Option<i64> {
    let found = found.map_err(|refusal| refusal.about("offset"));
    Some(recorded("the offsets of a partition", found)?.offset)
}

pub fn retention<'a>(
    client: &'a Client,
    topic: &'a str,
) -> BoxFuture<'a, Result<RetentionFacts, ClientError>> {
    Box::pin(async move {
        let found = client.topic(topic, false).await?;
        let configs = topic_configs(client, topic).await?;
        let retention_ms = number(&configs, "retention.ms", WEEK_MS);
        let now_ms = Timestamp::now().as_millisecond();
        let leaders = found.partitions.iter().map(|metadata| {
            let partition = TopicPartition::new(topic, metadata.partition_index);
            (partition, metadata.leader_id.0)
        });
        let leaders = leaders.collect_map();
        let starts = client.offsets(&leaders, When::Start, false).await?;
        let ends = client.offsets(&leaders, When::End, false).await?;
        let oldest = When::Time(now_ms.saturating_sub(retention_ms.max(0)).max(0));
        let mut kept = client.offsets(&leaders, oldest, false).await?;
        // Fail on a lookup error. Otherwise an object store outage would be reported as "all records have expired".
        if is_enabled(&configs, "remote.storage.enable") {
            for (partition, found) in &kept {
                if let Err(refusal) = found {
                    return Err(refusal.clone().about(partition));
                }
            }
        }
        let newest = client.offsets(&leaders, When::Newest, false).await;
        let mut newest = recorded("the newest records", newest).unwrap_or_default();
        let partitions = starts.into_iter().filter_map(|(partition, start)| {
            let (start, end) = (offset(start)?, offset(ends.get(&partition)?.clone())?);
            let found = |found: Option<Result<FoundOffset, Refusal>>| {
                let found = found?.ok().filter(|found| found.offset >= 0)?;
                Some((found.offset, found.timestamp))
            };
            let (first, newest) = (kept.remove(&partition), newest.remove(&partition));
            Some(PartitionFacts {
                partition,
                start,
                end,
                first_kept: found(first),
                newest: found(newest),
            })
        });
        let mut partitions: Vec<PartitionFacts> = partitions.collect();
        let expired = partitions.iter().filter_map(|facts| {
            let range = Position {
                leader: *leaders
                    .get(&facts.partition)
                    .filter(|_| retention_ms >= 0)?,
                next: facts.start,
                until: facts.first_kept.map_or(facts.end, |(offset, _)| offset),
            };
            Some((facts.partition.clone(), range))
        });
        let expired = expired.collect_map();
        let missing = missing_timestamps::find_quickly(client, &expired).await;
        let mut unknown = leaders.clone();
        for facts in &mut partitions {
            unknown.remove(&facts.partition);
            if let Some(offset) = missing.get(&facts.partition) {
                facts.first_kept = Some((*offset, -1));
            }
        }
        Ok(RetentionFacts {
            topic: topic.to_owned(),
            policy: configs
                .get("cleanup.policy")
                .cloned()
                .unwrap_or_else(|| "delete".to_owned()),
            retention_ms,
            retention_bytes: number(&configs, "retention.bytes", -1),
            segment_ms: number(&configs, "segment.ms", WEEK_MS),
            has_append_time: (configs.get("message.timestamp.type"))
                .is_some_and(|kind| kind == "LogAppendTime"),
            now_ms,
            partitions,
            unknown: unknown.into_keys().collect(),
        })
    })
}
