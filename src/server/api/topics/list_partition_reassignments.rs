//! ListPartitionReassignments (46), version 0 (KIP-455): the reassignments in progress.
//!
//! As in Apache Kafka 4.4.0, partitions that do not exist or are not being reassigned are omitted. Any node can respond, using metadata
//! at least as recent as the request.

use std::time::Duration;

use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    BrokerId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId};
use dohle_controller::topic_image::{PartitionState, TopicImage};
use dohle_data_plane::RequestContext;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

/// Kafka responds even with a timeout of 0, which some clients send by default. Asking the leader needs a round trip.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn handle(
    ctx: RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let response = ListPartitionReassignmentsResponse::default().with_error_message(None);
    if !ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER) {
        return response.with_error_code(ErrorCode::ClusterAuthorizationFailed.code());
    }
    let within = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let within = within.max(MIN_TIMEOUT);
    let current = ctx.node.current_metadata_with(|_| false, within);
    let Some(image) = current.await else {
        return response.with_error_code(ErrorCode::RequestTimedOut.code());
    };
    let topics = match &request.topics {
        None => {
            let topics = image.topics();
            let topics = topics.filter_map(|topic| ongoing(topic, topic.partitions()));
            topics.collect()
        }
        Some(requested) => {
            let topics = requested.iter().filter_map(|requested| {
                let topic = image.topic(&requested.name)?;
                let partitions = requested.partition_indexes.iter().filter_map(|index| {
                    let index = PartitionId(*index);
                    Some((index, topic.partition(index)?))
                });
                ongoing(topic, partitions)
            });
            topics.collect()
        }
    };
    response.with_topics(topics)
}

fn ongoing<'a>(
    topic: &TopicImage,
    partitions: impl Iterator<Item = (PartitionId, &'a PartitionState)>,
) -> Option<OngoingTopicReassignment> {
    let moving = partitions.filter(|(_, state)| state.is_reassigned());
    let moving: Vec<OngoingPartitionReassignment> = moving
        .map(|(index, state)| {
            OngoingPartitionReassignment::default()
                .with_partition_index(index.0)
                .with_replicas(ids(&state.replicas))
                .with_adding_replicas(ids(state.adding_replicas()))
                .with_removing_replicas(ids(state.removing_replicas()))
        })
        .collect();
    let name = TopicName(StrBytes::from_string(topic.name.to_string()));
    (!moving.is_empty()).then(|| {
        OngoingTopicReassignment::default()
            .with_name(name)
            .with_partitions(moving)
    })
}

fn ids(nodes: &[NodeId]) -> Vec<BrokerId> {
    nodes.iter().map(|node| BrokerId(node.0)).collect()
}
