//! CreatePartitions (37), versions 0–3 (KIP-195): increases a topic's partition count.
//!
//! v2 is flexible; v3 can return a throttling error (KIP-599). Matches Apache Kafka 4.4.0. Results are in request order.

use std::collections::BTreeSet;

use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use super::create_topics::duplicates;
use crate::submit::{message, submit_with_quota, unexpected};
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::command::{
    ApiError, Command, CreatePartitions, CreatePartitionsTopic, Reply,
};
use dohle_data_plane::RequestContext;
use dohle_data_plane::topic_changes::log_topic_change;
use dohle_security::{Operation, ResourceType};

/// From this version, a client over its quota is rejected (KIP-599). Older clients are throttled instead.
const REFUSED_SINCE: i16 = 3;

pub(crate) async fn handle(
    ctx: RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let duplicates = duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
    let refusal = |name: &str| {
        if duplicates.contains(name) {
            Some(ApiError::new(
                ErrorCode::InvalidRequest,
                "Duplicate topic name.",
            ))
        } else if !ctx.authorize(Operation::Alter, ResourceType::Topic, name) {
            Some(ErrorCode::TopicAuthorizationFailed.into())
        } else {
            None
        }
    };
    let refusals: Vec<Option<ApiError>> = request
        .topics
        .iter()
        .map(|topic| refusal(&topic.name))
        .collect();
    let requested = request.topics.iter().zip(&refusals);
    let topics = requested.filter(|(_, refusal)| refusal.is_none());
    let topics: Vec<CreatePartitionsTopic> = topics
        .map(|(topic, _)| CreatePartitionsTopic {
            name: topic.name.to_string(),
            count: topic.count,
            assignments: topic.assignments.as_ref().map(|assignments| {
                let brokers = assignments.iter().map(|assignment| {
                    let ids = assignment.broker_ids.iter();
                    ids.map(|id| NodeId(id.0)).collect()
                });
                brokers.collect()
            }),
        })
        .collect();
    let (created, throttle_time_ms) = create(&ctx, topics, &request).await;
    let mut created = created.into_iter();
    let (mut answered, mut grown) = (BTreeSet::new(), Vec::new());
    let mut response = CreatePartitionsResponse::default().with_throttle_time_ms(throttle_time_ms);
    for (topic, refusal) in request.topics.iter().zip(refusals) {
        let outcome = match refusal {
            Some(refusal) => Err(refusal),
            None => created.next().unwrap_or_else(|| Err(unexpected())),
        };
        if !answered.insert(topic.name.as_str()) {
            continue;
        }
        let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        response.results.push(match outcome {
            Ok(()) => {
                let (name, count) = (topic.name.as_str(), topic.count);
                grown.push(format!("{name} (partitions: {count})"));
                result
            }
            Err(error) => result
                .with_error_code(error.error.code())
                .with_error_message(message(error)),
        });
    }
    if !request.validate_only {
        log_topic_change(&ctx, "partition count increased", &grown);
    }
    response
}

async fn create(
    ctx: &RequestContext,
    topics: Vec<CreatePartitionsTopic>,
    request: &CreatePartitionsRequest,
) -> (Vec<Result<(), ApiError>>, i32) {
    let count = topics.len();
    if count == 0 {
        return (Vec::new(), 0);
    }
    let command = Command::CreatePartitions(CreatePartitions {
        topics,
        validate_only: request.validate_only,
    });
    let (reply, throttle_ms) =
        submit_with_quota(ctx, command, request.timeout_ms, REFUSED_SINCE).await;
    let results = match reply {
        Ok(Reply::CreatePartitions(results)) => results,
        Ok(_) => vec![Err(unexpected()); count],
        Err(error) => vec![Err(error); count],
    };
    (results, throttle_ms)
}
