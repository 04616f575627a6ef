//! Detects that the keys of a compacted topic are not where a partitioner would write them.
//!
//! Compaction works within one partition, so a tombstone or a new value in another partition replaces nothing. Clients use different hash functions,
//! and adding partitions remaps the keys. The check reads a bounded sample, so it can miss a few misplaced keys in a large topic.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::configs::TOPIC;
use crate::log_position::Moment;
use crate::{Client, ClientError, Partitioner, Range, Read, Reader, To, each_record};
use dohle_base::cold::CollectMap;
use dohle_protocol::messages::metadata_request::MetadataRequestTopic;
use dohle_protocol::messages::{MetadataRequest, StrBytes, TopicName};
use dohle_security::{Operation, ResourceType};

const MAX_PARTITIONS: usize = 16;
/// The number of records to read at each end of a partition.
const WINDOW_RECORDS: i64 = 100;
const FETCH_BYTES: i32 = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a check. The default stands for a topic that could not be read.
#[derive(Debug, Default)]
pub struct KeyPlacement {
    is_complete: bool,
    /// The user lacks `DescribeConfigs`, so the topic may not be compacted at all.
    is_policy_unknown: bool,
    used: Partitioner,
    /// The number of sampled keys that each partitioner would write to another partition.
    misses: BTreeMap<Partitioner, usize>,
}

impl KeyPlacement {
    fn note(&mut self, key: &[u8], partition: i32, count: i32) {
        for partitioner in Partitioner::ALL {
            if partitioner.partition(key, count) != partition {
                *self.misses.entry(partitioner).or_default() += 1;
            }
        }
    }

    /// The partitioner that fits all sampled keys, if exactly one does.
    pub fn detected(&self) -> Option<Partitioner> {
        let mut fitting = Partitioner::ALL
            .into_iter()
            .filter(|partitioner| !self.misses.contains_key(partitioner));
        fitting.next().filter(|_| fitting.next().is_none())
    }

    /// Like `detected`, but `None` if that partitioner places this key at random, as librdkafka does with an empty key.
    pub fn detected_for(&self, key: &[u8]) -> Option<Partitioner> {
        self.detected()
            .filter(|found| *found != Partitioner::Crc32 || !key.is_empty())
    }

    /// Whether the topic is known to be compacted, and to have keys in other partitions than the partitioner chooses.
    pub fn is_misplaced(&self) -> bool {
        !self.is_policy_unknown && self.misses.contains_key(&self.used)
    }

    /// Like `warning`, for a known key.
    pub fn warning_for(&self, topic: &str, key: &[u8], is_tombstone: bool) -> Option<String> {
        if self.detected_for(key) == self.detected() {
            return self.warning(topic, is_tombstone);
        }
        (is_tombstone || !self.is_policy_unknown).then(|| format!(
            "the keys of topic {topic} are partitioned by crc32, and librdkafka places an empty key at random; its old values may be in any partition"
        ))
    }

    /// Explains why a keyed record may miss its key. If the check is incomplete or the cleanup policy is unknown, only a tombstone causes a warning.
    pub fn warning(&self, topic: &str, is_tombstone: bool) -> Option<String> {
        if self.is_policy_unknown && !is_tombstone {
            return None;
        }
        let used = self.used.name();
        if !self.misses.contains_key(&self.used) {
            return (is_tombstone && !self.is_complete).then(|| format!(
                "topic {topic} could not be read to check that its keys are partitioned by {used}; a tombstone in another partition deletes nothing"
            ));
        }
        let cause = match self.detected() {
            Some(other) => format!(
                "the keys of topic {topic} are partitioned by {}, not {used}",
                other.name()
            ),
            None => format!(
                "some keys of topic {topic} are not partitioned by {used}, because of another partitioner or added partitions"
            ),
        };
        Some(format!(
            "{cause}; a record in another partition does not replace or delete the key's old value"
        ))
    }

    /// Compares `used` with the oldest and newest records. A topic that has one partition, or is known not to be compacted, is not read.
    pub fn check<'a>(client: &'a Client, topic: &'a str, used: Partitioner) -> BoxFuture<'a, Self> {
        Box::pin(async move {
            let mut placement = Self {
                used,
                ..Self::default()
            };
            let outcome = tokio::time::timeout(TIMEOUT, placement.sample(client, topic)).await;
            placement.is_complete = matches!(outcome, Ok(Ok(true)));
            placement
        })
    }

    /// Returns false if the user may not read the topic, or if a partition has no leader.
    async fn sample(&mut self, client: &Client, topic: &str) -> Result<bool, ClientError> {
        let name = TopicName(StrBytes::from_string(topic.to_owned()));
        // The permissions are requested first, so that a user who may only write causes no denials in the audit log.
        let request = MetadataRequest::default()
            .with_topics(Some(vec![
                MetadataRequestTopic::default().with_name(Some(name)),
            ]))
            .with_allow_auto_topic_creation(false)
            .with_include_topic_authorized_operations(true);
        let Some(found) = client.call(To::Any, &request).await?.topics.pop() else {
            return Ok(false);
        };
        let may = |operation: Operation| {
            found.topic_authorized_operations & (1_i32 << operation.code()) != 0
                && client.user_may(operation, ResourceType::Topic, topic)
        };
        let count = i32::try_from(found.partitions.len()).unwrap_or(i32::MAX);
        if count < 2 || (may(Operation::DescribeConfigs) && !is_compacted(client, topic).await?) {
            return Ok(true);
        }
        self.is_policy_unknown = !may(Operation::DescribeConfigs);
        if !may(Operation::Read) {
            return Ok(false);
        }
        let led = found
            .partitions
            .iter()
            .filter(|state| state.leader_id.0 >= 0);
        let partitions: Vec<i32> = led.map(|state| state.partition_index).collect();
        for from in [Moment::Last(WINDOW_RECORDS), Moment::Start] {
            let range = Range {
                from,
                to: Some(Moment::End),
                partitions: partitions.clone(),
                committed: false,
            };
            let mut positions = client.positions(&[topic], &range).await?;
            positions.retain(|_, position| position.next < position.until);
            // The first partitions have the keys from before any partitions were added.
            let positions = positions.into_iter().take(MAX_PARTITIONS).collect_map();
            self.read(
                Reader::new(client, positions, false).with_max_bytes(FETCH_BYTES),
                count,
            )
            .await?;
        }
        Ok(partitions.len() == found.partitions.len())
    }

    /// Stops reading a partition after the first fetch that has a live key.
    async fn read(&mut self, mut reader: Reader<'_>, count: i32) -> Result<(), ClientError> {
        while !reader.is_done() {
            for read in reader.next().await? {
                let Read::Records(fetched) = read else {
                    continue;
                };
                let mut sampled = 0;
                let next = each_record(&fetched, |_, record| {
                    // An earlier tombstone may itself be misplaced, and librdkafka places empty keys at random.
                    if let (Some(key @ [_, ..]), Some(_)) = (record.key, record.value) {
                        self.note(key, fetched.partition.partition.0, count);
                        sampled += 1;
                    }
                    match sampled < WINDOW_RECORDS {
                        true => ControlFlow::Continue(()),
                        false => ControlFlow::Break(()),
                    }
                });
                let next = next.map_err(|error| ClientError::Other(error.to_string()))?;
                reader.seen(
                    &fetched.partition,
                    if sampled > 0 { fetched.until } else { next },
                );
            }
        }
        Ok(())
    }
}

async fn is_compacted(client: &Client, topic: &str) -> Result<bool, ClientError> {
    let configs = client.configs(To::Any, (TOPIC, topic)).await?;
    let policy = configs
        .iter()
        .find(|config| config.name.as_str() == "cleanup.policy");
    Ok(policy
        .and_then(|config| config.value.as_deref())
        .is_some_and(|value| value.contains("compact")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_key_has_no_partition_under_crc32() {
        for used in Partitioner::ALL {
            let mut placement = KeyPlacement {
                used,
                is_complete: true,
                ..KeyPlacement::default()
            };
            for key in 0..30_u8 {
                placement.note(&[key], used.partition(&[key], 6), 6);
            }
            let is_random = used == Partitioner::Crc32;
            assert_eq!(placement.detected_for(b"k"), Some(used));
            assert_eq!(placement.detected_for(b"").is_none(), is_random);
            assert_eq!(placement.warning_for("t", b"", true).is_some(), is_random);
        }
    }

    #[test]
    fn another_partitioner_and_added_partitions_are_detected() {
        use Partitioner::{Crc32, Fnv1a, Murmur2};
        for (writer, old_count, detected, warns) in [
            (Murmur2, 6, Some(Murmur2), false),
            (Crc32, 6, Some(Crc32), true),
            (Fnv1a, 6, Some(Fnv1a), true),
            (Murmur2, 3, None, true),
        ] {
            let mut placement = KeyPlacement::default();
            for key in 0..30 {
                placement.note(&[key], writer.partition(&[key], old_count), 6);
            }
            assert_eq!(placement.detected(), detected);
            assert_eq!(placement.warning("t", false).is_some(), warns);
            placement.is_policy_unknown = true;
            placement.is_complete = true;
            assert_eq!(placement.warning("t", false), None);
            assert_eq!(placement.warning("t", true).is_some(), warns);
        }
    }
}
