//! ElectLeaders (43), versions 0–2 (KIP-183): runs a preferred leader election or, from v1, an unclean election (KIP-460), which picks
//! an out-of-sync replica when no other is available.
//!
//! v2 is flexible. Matches Apache Kafka 4.4.0. Any node accepts the request and forwards it to the controller.

use std::collections::BTreeMap;

use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::submit::{message, submit, unexpected};
use dohle_base::error::ErrorCode;
use dohle_base::types::PartitionId;
use dohle_controller::command::{
    ApiError, Command, ElectLeaders, ElectedPartition, ElectionType, Reply,
};
use dohle_data_plane::RequestContext;
use dohle_security::Operation;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    match elect(&ctx, &request).await {
        Ok(results) => answer(&ctx, &request, results),
        Err(error) => refuse(ctx.version, &request, &error),
    }
}

async fn elect(
    ctx: &RequestContext,
    request: &ElectLeadersRequest,
) -> Result<Vec<ElectedPartition>, ApiError> {
    ctx.authorize_cluster(Operation::Alter)?;
    let kind = match request.election_type {
        0 => ElectionType::Preferred,
        1 => ElectionType::Unclean,
        other => {
            let reason = format!("Unknown election type {other}");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    };
    let partitions = request.topic_partitions.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            let name = topic.topic.as_str();
            let indexes = topic.partitions.iter();
            indexes.map(|index| (name.to_owned(), PartitionId(*index)))
        });
        partitions.collect()
    });
    let command = Command::ElectLeaders(ElectLeaders { kind, partitions });
    match submit(ctx, command, Some(request.timeout_ms)).await? {
        Reply::ElectLeaders(results) => Ok(results),
        _ => Err(unexpected()),
    }
}

/// Results are in request order. A request for all topics also lists those in which no partition needed an election.
fn answer(
    ctx: &RequestContext,
    request: &ElectLeadersRequest,
    results: Vec<ElectedPartition>,
) -> ElectLeadersResponse {
    let mut results = results.into_iter();
    let topics = match &request.topic_partitions {
        Some(topics) => {
            let topics = topics.iter().map(|topic| {
                let results = results.by_ref().take(topic.partitions.len());
                let partitions = results.map(partition_result).collect();
                election_result(topic.topic.clone(), partitions)
            });
            topics.collect()
        }
        None => {
            let mut partitions: BTreeMap<String, Vec<PartitionResult>> = BTreeMap::new();
            for topic in ctx.node.metadata().topics() {
                partitions.insert(topic.name.to_string(), Vec::new());
            }
            for result in results {
                let topic = partitions.entry(result.topic.clone()).or_default();
                topic.push(partition_result(result));
            }
            let named = partitions.into_iter().map(|(name, partitions)| {
                election_result(TopicName(StrBytes::from_string(name)), partitions)
            });
            named.collect()
        }
    };
    ElectLeadersResponse::default().with_replica_election_results(topics)
}

fn election_result(topic: TopicName, partitions: Vec<PartitionResult>) -> ReplicaElectionResult {
    ReplicaElectionResult::default()
        .with_topic(topic)
        .with_partition_result(partitions)
}

fn partition_result(elected: ElectedPartition) -> PartitionResult {
    let result = PartitionResult::default()
        .with_partition_id(elected.partition.0)
        .with_error_message(None);
    match elected.result {
        Ok(()) => result,
        Err(error) => result
            .with_error_code(error.error.code())
            .with_error_message(message(error)),
    }
}

/// Returns the error for every named partition, because version 0 has no top-level error code.
fn refuse(version: i16, request: &ElectLeadersRequest, error: &ApiError) -> ElectLeadersResponse {
    let topics = request.topic_partitions.iter().flatten().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            partition_result(ElectedPartition {
                topic: topic.topic.to_string(),
                partition: PartitionId(*partition),
                result: Err(error.clone()),
            })
        });
        election_result(topic.topic.clone(), partitions.collect())
    });
    let whole = if version == 0 { 0 } else { error.error.code() };
    ElectLeadersResponse::default()
        .with_error_code(whole)
        .with_replica_election_results(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_data_plane::testing::check_encodes;
    use kafka_protocol::messages::elect_leaders_request::TopicPartitions;

    #[test]
    fn a_refusal_can_be_sent_in_every_version() {
        let topic = TopicName(StrBytes::from_static_str("t"));
        let named = TopicPartitions::default()
            .with_topic(topic)
            .with_partitions(vec![1]);
        let request = ElectLeadersRequest::default().with_topic_partitions(Some(vec![named]));
        let error = ApiError::new(ErrorCode::RequestTimedOut, "late");
        for version in 0..=2 {
            let refused = refuse(version, &request, &error);
            check_encodes(&refused, version);
            let partition = &refused.replica_election_results[0].partition_result[0];
            assert_eq!(partition.error_code, ErrorCode::RequestTimedOut.code());
        }
    }
}
