//! Describes topics by partition, including the eligible leader replicas (ELR), which Metadata does not return.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;

use super::{Client, ClientError, Refusal, To};
use dohle_base::cold::ColdSort;
use dohle_base::types::TopicId;
use dohle_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use dohle_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition;
use dohle_protocol::messages::{DescribeTopicPartitionsRequest, StrBytes, TopicName};

/// The maximum number of partitions in one response page.
const PAGE: i32 = 2000;

#[derive(Debug, Clone, PartialEq)]
pub struct DescribedTopic {
    pub name: String,
    pub id: TopicId,
    /// In partition order. Brokers before 3.7 do not report the ELR.
    pub partitions: Vec<DescribeTopicPartitionsResponsePartition>,
}

impl Client {
    /// Describes topics by name. Fails if one does not exist.
    pub fn describe_topics<'a>(
        &'a self,
        names: &'a [&'a str],
    ) -> BoxFuture<'a, Result<Vec<DescribedTopic>, ClientError>> {
        Box::pin(async move {
            let mut found: BTreeMap<String, DescribedTopic> = BTreeMap::new();
            if names.is_empty() {
                return Ok(Vec::new());
            }
            let requested = names.iter().map(|name| {
                let name = TopicName(StrBytes::from_string((*name).to_owned()));
                TopicRequest::default().with_name(name)
            });
            let mut request = DescribeTopicPartitionsRequest::default()
                .with_topics(requested.collect())
                .with_response_partition_limit(PAGE);
            loop {
                let response = match self.call(To::Any, &request).await {
                    Err(ClientError::Unsupported { .. }) => return self.by_metadata(names).await,
                    response => response?,
                };
                for topic in response.topics {
                    let name = topic.name.map_or(String::new(), |name| name.to_string());
                    if let Some(refusal) = Refusal::of(topic.error_code, None) {
                        return Err(refusal.about(format!("topic {name}")));
                    }
                    let known = found.entry(name.clone()).or_insert(DescribedTopic {
                        name,
                        id: TopicId(topic.topic_id),
                        partitions: Vec::new(),
                    });
                    known.partitions.extend(topic.partitions);
                }
                let Some(next) = response.next_cursor else {
                    return Ok(found.into_values().collect());
                };
                let cursor = Cursor::default()
                    .with_topic_name(next.topic_name)
                    .with_partition_index(next.partition_index);
                request.cursor = Some(cursor);
            }
        })
    }

    async fn by_metadata(&self, names: &[&str]) -> Result<Vec<DescribedTopic>, ClientError> {
        let mut topics = Vec::new();
        for mut topic in self.metadata(Some(names), false).await?.topics {
            let name = topic.name.map_or(String::new(), |name| name.to_string());
            if let Some(refusal) = Refusal::of(topic.error_code, None) {
                return Err(refusal.about(format!("topic {name}")));
            }
            topic
                .partitions
                .cold_sort_by_key(|partition| partition.partition_index);
            let partitions = topic.partitions.into_iter().map(|partition| {
                DescribeTopicPartitionsResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_leader_id(partition.leader_id)
                    .with_replica_nodes(partition.replica_nodes)
                    .with_isr_nodes(partition.isr_nodes)
                    .with_offline_replicas(partition.offline_replicas)
                    .with_eligible_leader_replicas(None)
                    .with_last_known_elr(None)
            });
            topics.push(DescribedTopic {
                name,
                id: TopicId(topic.topic_id),
                partitions: partitions.collect(),
            });
        }
        topics.cold_sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }
}
