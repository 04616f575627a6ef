//! Deletes the oldest records of partitions (DeleteRecords).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Client, ClientError, Position, Refusal, To, When};
use crate::log_position::{Moment, before_now};
use crate::missing_timestamps::{self, Ranges};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicPartition;
use dohle_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use dohle_protocol::messages::{DeleteRecordsRequest, StrBytes, TopicName};

const TIMEOUT_MS: i32 = 30_000;
/// How long a deletion by time reads every record before it takes samples.
const READ_TIME: Duration = Duration::from_secs(5);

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

/// Ends a deletion by time at each partition's first record without a timestamp, because its age is unknown. `kept` has the records that remain.
/// Returns the warnings for the user.
pub fn keep_records_of_unknown_age<'a>(
    client: &'a Client,
    before: Moment,
    kept: &'a mut Ranges,
) -> BoxFuture<'a, Result<Vec<String>, ClientError>> {
    Box::pin(async move {
        match before {
            Moment::Ago(_) => {}
            Moment::Time(ms) if ms <= before_now(0) => {}
            _ => return Ok(Vec::new()),
        }
        let leaders = kept
            .iter()
            .map(|(partition, kept)| (partition.clone(), kept.leader))
            .collect_map();
        let mut deleted = Ranges::new();
        for (partition, start) in client.offsets(&leaders, When::Start, false).await? {
            let next = start.map_err(|refusal| refusal.about(&partition))?.offset;
            if let Some(kept) = kept.get(&partition).filter(|kept| next < kept.next) {
                deleted.insert(
                    partition,
                    Position {
                        next,
                        until: kept.next,
                        ..*kept
                    },
                );
            }
        }
        let (first, unchecked) = match missing_timestamps::find(client, &deleted, READ_TIME).await {
            Ok(found) => (
                found.first,
                found.is_sampled.then_some("there are too many to read"),
            ),
            Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => (
                starts_without_timestamp(client, &deleted).await?,
                Some("that requires Read on the topic"),
            ),
            Err(error) => {
                return Err(ClientError::Other(format!(
                    "cannot read the records to check their age, so nothing was deleted; retry, or give an offset instead of a time: {error}"
                )));
            }
        };
        let mut warnings = Vec::new();
        for (partition, offset) in first {
            if let Some(kept) = kept.get_mut(&partition) {
                warnings.push(format!(
                    "the records of {partition} from offset {offset} are not deleted, because some have no timestamp and may be recent. To delete them, give an offset, such as {}",
                    kept.next
                ));
                kept.next = offset;
            }
        }
        warnings.extend(unchecked.map(|cause| format!(
            "not every record was checked for a missing timestamp, because {cause}. An unchecked record without one counts as old"
        )));
        Ok(warnings)
    })
}

/// A topic whose configs the user may not describe counts as not compacted, which keeps its records.
async fn compacted_topics(
    client: &Client,
    gaps: &BTreeMap<TopicPartition, i64>,
) -> Result<Vec<String>, ClientError> {
    let mut names = Vec::from_iter(gaps.keys().map(|partition| partition.topic.to_string()));
    names.dedup();
    let mut compacted = Vec::new();
    for name in names {
        let configs = client
            .configs(To::Any, (crate::configs::TOPIC, &name))
            .await;
        let configs = match configs {
            Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => continue,
            configs => configs.map_err(|error| {
                ClientError::Other(format!("cannot read the cleanup policy of topic {name}, so nothing was deleted: {error}"))
            })?,
        };
        let policy = configs
            .iter()
            .find(|config| config.name.as_str() == "cleanup.policy");
        if policy
            .and_then(|policy| policy.value.as_deref())
            .is_some_and(|policy| policy.contains("compact"))
        {
            compacted.push(name);
        }
    }
    Ok(compacted)
}

/// The start of each range whose first offset has no timestamp. This needs no permission to read. A gap in a compacted topic looks the same, so such a
/// topic is not checked.
async fn starts_without_timestamp(
    client: &Client,
    ranges: &Ranges,
) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
    let leaders = ranges
        .iter()
        .map(|(partition, range)| (partition.clone(), range.leader))
        .collect_map();
    let mut starts = BTreeMap::new();
    for (partition, first) in client.offsets(&leaders, When::Time(0), false).await? {
        let first = first.map_err(|refusal| refusal.about(&partition))?.offset;
        if let Some(range) = ranges
            .get(&partition)
            .filter(|range| first < 0 || first > range.next)
        {
            starts.insert(partition, range.next);
        }
    }
    let compacted = compacted_topics(client, &starts).await?;
    starts.retain(|partition, _| !compacted.contains(&partition.topic.to_string()));
    Ok(starts)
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

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::ClientOptions;
    use dohle_security::Principal;

    #[test]
    fn a_topic_counts_as_not_compacted_without_describe_configs() {
        let client = Client::new(ClientOptions::default(), None);
        let (user, host) = (Principal::user("alice"), IpAddr::from([127, 0, 0, 1]));
        let client = client.on_behalf_of(&user, host, Box::new(|_, _, _| false));
        let gaps = BTreeMap::from([(TopicPartition::new("t", 0), 5)]);
        let compacted = compacted_topics(&client, &gaps).now_or_never();
        assert!(compacted.unwrap().unwrap().is_empty());
    }
}
