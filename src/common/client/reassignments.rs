//! Starts and cancels partition reassignments (AlterPartitionReassignments).

use std::collections::BTreeMap;

use crate::{Client, ClientError, Refusal, To};
use dohle_base::types::TopicPartition;
use dohle_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use dohle_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId, StrBytes, TopicName};

const TIMEOUT_MS: i32 = 30_000;

/// The target replicas of each partition. `None` cancels its reassignment.
pub type Assignments = BTreeMap<TopicPartition, Option<Vec<i32>>>;

/// Starts or cancels reassignments, and returns the rejected ones with their errors.
pub async fn alter(
    client: &Client,
    places: &Assignments,
    may_change_factor: bool,
) -> Result<BTreeMap<TopicPartition, Refusal>, ClientError> {
    let mut topics: Vec<ReassignableTopic> = Vec::new();
    for (TopicPartition { topic, partition }, replicas) in places {
        let replicas = replicas.as_ref();
        let replicas = replicas.map(|ids| ids.iter().copied().map(BrokerId).collect());
        let partition = ReassignablePartition::default().with_partition_index(partition.0);
        let partition = partition.with_replicas(replicas);
        match topics.last_mut() {
            Some(last) if last.name.as_str() == &**topic => last.partitions.push(partition),
            _ => {
                let name = TopicName(StrBytes::from_string(topic.to_string()));
                let changed = ReassignableTopic::default().with_name(name);
                topics.push(changed.with_partitions(vec![partition]));
            }
        }
    }
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_allow_replication_factor_change(may_change_factor)
        .with_topics(topics);
    let response = client.call(To::Controller, &request).await?;
    if let Some(refusal) = Refusal::of(response.error_code, response.error_message.as_deref()) {
        return Err(refusal.about("partition reassignment"));
    }
    let mut refused = BTreeMap::new();
    for topic in response.responses {
        for result in topic.partitions {
            let refusal = Refusal::of(result.error_code, result.error_message.as_deref());
            let partition = TopicPartition::new(topic.name.as_str(), result.partition_index);
            refused.extend(refusal.map(|refusal| (partition, refusal)));
        }
    }
    Ok(refused)
}
