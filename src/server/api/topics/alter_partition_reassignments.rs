//! AlterPartitionReassignments (45), versions 0–1 (KIP-455): starts a reassignment, or cancels one and restores the original replicas.
//!
//! v1 can forbid changing the replication factor (KIP-860). Matches Apache Kafka 4.4.0. The response is sent once the controller has
//! accepted the reassignment, long before the replicas have moved.

use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};

use crate::submit::{message, submit, unexpected};
use dohle_base::types::{NodeId, PartitionId};
use dohle_controller::command::{AlterReassignments, ApiError, Command, Reassignment, Reply};
use dohle_data_plane::RequestContext;
use dohle_security::Operation;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let response = AlterPartitionReassignmentsResponse::default();
    if request.topics.is_empty() {
        return response;
    }
    let (response, results) = match alter(&ctx, &request).await {
        Ok(results) => {
            let change_factor = request.allow_replication_factor_change;
            let response = response.with_allow_replication_factor_change(change_factor);
            (response.with_error_message(None), results)
        }
        Err(error) => {
            let count = request.topics.iter().map(|topic| topic.partitions.len());
            let results = vec![Err(error.clone()); count.sum()];
            let response = response.with_error_code(error.error.code());
            (response.with_error_message(message(error)), results)
        }
    };
    let mut results = results.into_iter();
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(results.by_ref());
        let partitions = partitions
            .map(|(partition, result)| partition_response(partition.partition_index, result));
        ReassignableTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    response.with_responses(topics.collect())
}

fn partition_response(index: i32, result: Result<(), ApiError>) -> ReassignablePartitionResponse {
    let response = ReassignablePartitionResponse::default()
        .with_partition_index(index)
        .with_error_message(None);
    match result {
        Ok(()) => response,
        Err(error) => response
            .with_error_code(error.error.code())
            .with_error_message(message(error)),
    }
}

async fn alter(
    ctx: &RequestContext,
    request: &AlterPartitionReassignmentsRequest,
) -> Result<Vec<Result<(), ApiError>>, ApiError> {
    ctx.authorize_cluster(Operation::Alter)?;
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| Reassignment {
            topic: topic.name.to_string(),
            partition: PartitionId(partition.partition_index),
            replicas: partition
                .replicas
                .as_ref()
                .map(|replicas| replicas.iter().map(|id| NodeId(id.0)).collect()),
        })
    });
    let partitions: Vec<Reassignment> = partitions.collect();
    let mut results = ctx.node.replicas.check_repairs(&partitions).await;
    let checked = partitions.into_iter().zip(&results);
    let allowed = checked.filter_map(|(requested, result)| result.is_ok().then_some(requested));
    let command = Command::AlterReassignments(AlterReassignments {
        partitions: allowed.collect(),
        allow_replication_factor_change: request.allow_replication_factor_change,
        throttled: None,
    });
    let reply = submit(ctx, command, Some(request.timeout_ms)).await?;
    let Reply::AlterReassignments(decided) = reply else {
        return Err(unexpected());
    };
    let allowed = results.iter_mut().filter(|result| result.is_ok());
    for (result, decided) in allowed.zip(decided) {
        *result = decided;
    }
    Ok(results)
}
