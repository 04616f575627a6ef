//! OffsetDelete (47), version 0 (KIP-496): deletes a group's committed offsets for the given partitions.
//!
//! Fails for topics that a member subscribes to (GROUP_SUBSCRIBED_TO_TOPIC), and fails entirely for a non-consumer group that has
//! members. Matches Apache Kafka 4.4.0.

use std::sync::Arc;

use indexmap::IndexMap;
use kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

use dohle_base::error::ErrorCode;
use dohle_base::types::PartitionId;
use dohle_data_plane::RequestContext;
use dohle_data_plane::groups::group_text::{check_group, shared, wire};
use dohle_group::command::{OffsetDelete, OffsetDeleteReply, Reply, Request};
use dohle_security::{Operation, ResourceType};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let group_id = shared(&request.group_id);
    if let Err(error) = check_group(&ctx, Operation::Delete, &group_id) {
        return OffsetDeleteResponse::default().with_error_code(error.code());
    }
    let mut refused = TopicResults::new();
    let topics = request
        .topics
        .iter()
        .map(|topic| (shared(&topic.name), check(&ctx, topic, &mut refused)))
        .filter(|(_, partitions)| !partitions.is_empty())
        .collect();
    let delete = Request::OffsetDelete(OffsetDelete {
        group_id: group_id.clone(),
        topics,
    });
    match dohle_data_plane::audit::change_offsets(&ctx, &group_id, delete).await {
        Reply::OffsetDelete(reply) => answer(refused, reply),
        _ => OffsetDeleteResponse::default().with_error_code(ErrorCode::UnknownServerError.code()),
    }
}

/// The partition results, with one entry per topic.
type TopicResults = IndexMap<Arc<str>, Vec<(i32, ErrorCode)>>;

/// Returns the partitions that go to the coordinator, and records errors for the rest.
fn check(
    ctx: &RequestContext,
    topic: &OffsetDeleteRequestTopic,
    refused: &mut TopicResults,
) -> Vec<i32> {
    let image = ctx.node.metadata();
    let allowed = ctx.authorize(Operation::Read, ResourceType::Topic, &topic.name);
    let mut good = Vec::with_capacity(topic.partitions.len());
    for partition in &topic.partitions {
        let index = partition.partition_index;
        let error = match image.partition(&topic.name, PartitionId(index)) {
            _ if !allowed => ErrorCode::TopicAuthorizationFailed,
            None => ErrorCode::UnknownTopicOrPartition,
            Some(_) => {
                good.push(index);
                continue;
            }
        };
        merge(refused, shared(&topic.name), vec![(index, error)]);
    }
    good
}

fn merge(answers: &mut TopicResults, topic: Arc<str>, partitions: Vec<(i32, ErrorCode)>) {
    answers.entry(topic).or_default().extend(partitions);
}

/// Uses Kafka's order: local rejections first, then the coordinator's results. A group-level error replaces the whole response.
fn answer(refused: TopicResults, reply: OffsetDeleteReply) -> OffsetDeleteResponse {
    if reply.error.is_error() {
        return OffsetDeleteResponse::default().with_error_code(reply.error.code());
    }
    let mut answers = refused;
    for topic in reply.topics {
        merge(&mut answers, topic.name, topic.partitions);
    }
    let topics = answers.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(index, error)| {
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(error.code())
        });
        OffsetDeleteResponseTopic::default()
            .with_name(wire(&name).into())
            .with_partitions(partitions.collect())
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_group::command::OffsetDeleteTopicReply;

    #[test]
    fn errors_of_this_broker_come_before_those_of_the_group_topic_by_topic() {
        let mut refused = TopicResults::new();
        let unknown = ErrorCode::UnknownTopicOrPartition;
        merge(&mut refused, "u".into(), vec![(9, unknown)]);
        let topic = |name: &str, partitions| OffsetDeleteTopicReply {
            name: name.into(),
            partitions,
        };
        let reply = OffsetDeleteReply {
            error: ErrorCode::None,
            topics: vec![
                topic("t", vec![(0, ErrorCode::GroupSubscribedToTopic)]),
                topic("u", vec![(1, ErrorCode::None)]),
            ],
        };
        let response = answer(refused.clone(), reply);
        let answered: Vec<(&str, i32, i16)> = response
            .topics
            .iter()
            .flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|partition| {
                    (
                        topic.name.as_str(),
                        partition.partition_index,
                        partition.error_code,
                    )
                })
            })
            .collect();
        assert_eq!(answered, [("u", 9, 3), ("u", 1, 0), ("t", 0, 86)]);
        let failed = OffsetDeleteReply {
            error: ErrorCode::NonEmptyGroup,
            topics: Vec::new(),
        };
        let response = answer(refused, failed);
        assert_eq!((response.error_code, response.topics.len()), (68, 0));
    }
}
