//! Deletes the oldest records of partitions (DeleteRecords).

use std::collections::BTreeMap;

use super::{Client, ClientError, Position, Refusal, To};
use crate::log_position::Moment;
use dohle_base::error::ErrorCode;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicPartition;
use dohle_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use dohle_protocol::messages::{DeleteRecordsRequest, StrBytes, TopicName};

const TIMEOUT_MS: i32 = 30_000;

/// The new start offset of each partition, or the error.
pub type StartOffsets = BTreeMap<TopicPartition, Result<i64, Refusal>>;

/// Detects an offset beyond the end of a partition, which is probably a timestamp and would delete all records. Returns the offset, the partition and
/// its end.
pub fn past_end(
    before: Moment,
    kept: &BTreeMap<TopicPartition, Position>,
) -> Option<(i64, &TopicPartition, i64)> {
    let Moment::Offset(offset) = before else {
        return None;
    };
    let (partition, position) = kept.iter().find(|(_, position)| position.until < offset)?;
    Some((offset, partition, position.until))
}

/// Deletes the records before each offset. The offset -1 stands for the high watermark.
pub async fn delete_before(
    client: &Client,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<StartOffsets, ClientError> {
    let mut results = StartOffsets::new();
    let mut by_leader: SmallMap<i32, Vec<DeleteRecordsTopic>> = SmallMap::new();
    let leaders = client.leaders_of(offsets.keys()).await?;
    for (partition, offset) in offsets {
        let Some(leader) = leaders.get(partition).filter(|leader| **leader >= 0) else {
            let code = match leaders.contains_key(partition) {
                true => ErrorCode::LeaderNotAvailable,
                false => ErrorCode::UnknownTopicOrPartition,
            };
            results.insert(partition.clone(), Err(Refusal { code, told: None }));
            continue;
        };
        let deletion = DeleteRecordsPartition::default()
            .with_partition_index(partition.partition.0)
            .with_offset(*offset);
        let topics = by_leader.entry(*leader).or_default();
        match topics.last_mut() {
            Some(last) if last.name.as_str() == &*partition.topic => last.partitions.push(deletion),
            _ => {
                let name = TopicName(StrBytes::from_string(partition.topic.to_string()));
                let topic = DeleteRecordsTopic::default().with_name(name);
                topics.push(topic.with_partitions(vec![deletion]));
            }
        }
    }
    for (leader, topics) in by_leader {
        let request = DeleteRecordsRequest::default()
            .with_topics(topics)
            .with_timeout_ms(TIMEOUT_MS);
        for topic in client.call(To::Broker(leader), &request).await?.topics {
            for result in topic.partitions {
                let partition = TopicPartition::new(topic.name.as_str(), result.partition_index);
                let refused = Refusal::of(result.error_code, None);
                results.insert(partition, refused.map_or(Ok(result.low_watermark), Err));
            }
        }
    }
    Ok(results)
}
