//! Looks up a partition's start offset, its end offset, or the first offset at a given time (ListOffsets).

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{Client, ClientError, Refusal, To};
use dohle_base::cold::{CollectMap, join_all};
use dohle_base::error::ErrorCode;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TopicPartition;
use dohle_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use dohle_protocol::messages::{BrokerId, ListOffsetsRequest, StrBytes, TopicName};

/// The offset to look up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    Start,
    End,
    /// The record with the greatest timestamp.
    Newest,
    /// The first record at or after this time, in milliseconds since 1970.
    Time(i64),
}

impl When {
    fn timestamp(self) -> i64 {
        match self {
            Self::End => -1,
            Self::Start => -2,
            Self::Newest => -3,
            Self::Time(ms) => ms,
        }
    }
}

/// `offset` is -1 where there is no such record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundOffset {
    pub offset: i64,
    pub timestamp: i64,
}

/// Each partition's offset or error.
pub type FoundOffsets = BTreeMap<TopicPartition, Result<FoundOffset, Refusal>>;

/// The replica id in the request. With a tool's replica id instead of a consumer's, the offsets would include records above the high watermark.
const CONSUMER: BrokerId = BrokerId(-1);
const TOOL: BrokerId = BrokerId(-2);

/// The request for partitions that one broker leads.
fn list_offsets_request(
    partitions: &[&TopicPartition],
    when: When,
    replica_id: BrokerId,
    committed: bool,
) -> ListOffsetsRequest {
    let mut topics: Vec<ListOffsetsTopic> = Vec::new();
    for TopicPartition { topic, partition } in partitions {
        let requested = ListOffsetsPartition {
            partition_index: partition.0,
            timestamp: when.timestamp(),
            ..ListOffsetsPartition::default()
        };
        match topics.last_mut() {
            Some(last) if last.name.as_str() == &**topic => last.partitions.push(requested),
            _ => topics.push(ListOffsetsTopic {
                name: TopicName(StrBytes::from_string(topic.to_string())),
                partitions: vec![requested],
                ..ListOffsetsTopic::default()
            }),
        }
    }
    ListOffsetsRequest {
        replica_id,
        isolation_level: i8::from(committed),
        topics,
        ..ListOffsetsRequest::default()
    }
}

impl Client {
    /// The leaders of those partitions that exist.
    pub async fn leaders_of<'a>(
        &self,
        partitions: impl Iterator<Item = &'a TopicPartition> + Clone,
    ) -> Result<BTreeMap<TopicPartition, i32>, ClientError> {
        let partitions: Vec<&TopicPartition> = partitions.collect();
        self.find_leaders(partitions).await
    }

    fn find_leaders<'a>(
        &'a self,
        partitions: Vec<&'a TopicPartition>,
    ) -> BoxFuture<'a, Result<BTreeMap<TopicPartition, i32>, ClientError>> {
        Box::pin(async move {
            let mut topics: Vec<&str> = partitions.iter().map(|key| &*key.topic).collect();
            topics.sort_unstable();
            topics.dedup();
            let wanted = partitions.iter().copied().cloned().collect_set();
            let mut leaders = BTreeMap::new();
            if topics.is_empty() {
                return Ok(leaders);
            }
            for topic in self.metadata(Some(&topics), false).await?.topics {
                let name = topic.name.as_ref().map_or("", |name| name.as_str());
                for state in topic.partitions {
                    let partition = TopicPartition::new(name, state.partition_index);
                    if wanted.contains(&partition) {
                        leaders.insert(partition, state.leader_id.0);
                    }
                }
            }
            Ok(leaders)
        })
    }

    /// Queries the partitions' leaders concurrently. With `committed`, the end is the last stable offset.
    pub async fn offsets(
        &self,
        leaders: &BTreeMap<TopicPartition, i32>,
        when: When,
        committed: bool,
    ) -> Result<FoundOffsets, ClientError> {
        self.offsets_for(leaders, when, CONSUMER, committed).await
    }

    /// The log end offsets, including records that consumers cannot see yet. A broker that is no longer the leader also answers this.
    pub async fn log_ends(
        &self,
        leaders: &BTreeMap<TopicPartition, i32>,
    ) -> Result<FoundOffsets, ClientError> {
        self.log_offsets(leaders, When::End).await
    }

    /// Like `offsets`, but also finds records that consumers cannot see yet.
    pub(crate) async fn log_offsets(
        &self,
        leaders: &BTreeMap<TopicPartition, i32>,
        when: When,
    ) -> Result<FoundOffsets, ClientError> {
        self.offsets_for(leaders, when, TOOL, false).await
    }

    fn offsets_for<'a>(
        &'a self,
        leaders: &'a BTreeMap<TopicPartition, i32>,
        when: When,
        replica_id: BrokerId,
        committed: bool,
    ) -> BoxFuture<'a, Result<FoundOffsets, ClientError>> {
        Box::pin(async move {
            let mut found = FoundOffsets::new();
            let mut by_leader: SmallMap<i32, Vec<&TopicPartition>> = SmallMap::new();
            for (partition, leader) in leaders {
                match *leader >= 0 {
                    true => by_leader.entry(*leader).or_default().push(partition),
                    false => {
                        let refusal = Refusal {
                            code: ErrorCode::LeaderNotAvailable,
                            told: None,
                        };
                        found.insert(partition.clone(), Err(refusal));
                    }
                }
            }
            let requests = by_leader.into_iter().map(|(leader, partitions)| {
                let request = list_offsets_request(&partitions, when, replica_id, committed);
                async move { (partitions, self.call(To::Broker(leader), &request).await) }
            });
            for (partitions, response) in join_all(requests).await {
                // Report an error only for this broker's partitions, because the other brokers' results are still useful.
                if let Err(error @ ClientError::Down { .. }) = &response {
                    let refusal = Refusal {
                        code: ErrorCode::LeaderNotAvailable,
                        told: Some(error.to_string()),
                    };
                    found.extend(
                        partitions
                            .into_iter()
                            .map(|key| (key.clone(), Err(refusal.clone()))),
                    );
                    continue;
                }
                for topic in response?.topics {
                    let name: Arc<str> = topic.name.as_str().into();
                    for partition in topic.partitions {
                        let offset = FoundOffset {
                            offset: partition.offset,
                            timestamp: partition.timestamp,
                        };
                        let refused = Refusal::of(partition.error_code, None);
                        let key = TopicPartition::new(Arc::clone(&name), partition.partition_index);
                        found.insert(key, refused.map_or(Ok(offset), Err));
                    }
                }
            }
            Ok(found)
        })
    }
}
