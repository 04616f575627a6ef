//! OffsetCommit (8), versions 2–10: commits a group's offsets, from a member or from a client acting for the group.
//!
//! v2–4 carry a per-commit retention time; v6 adds leader epochs (KIP-320); v7 adds static members (KIP-345); v8 is flexible; v9 returns
//! GROUP_ID_NOT_FOUND for an unknown group (KIP-848); v10 adds topic ids (KIP-848). The response is sent once the offsets are stored.
//! Matches Apache Kafka 4.4.0.

use std::sync::Arc;

use bytes::Bytes;
use indexmap::IndexMap;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::group_text::{shared, shared_option, wire};
use crate::codec::serve_message;
use crate::{RequestContext, ServedRequest};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, PartitionId, TopicId};
use dohle_controller::image::MetadataImage;
use dohle_group::command::{
    OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, OffsetCommitTopicReply, Reply, Request,
};
use dohle_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use dohle_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use dohle_security::{Operation, ResourceType};

pub fn start(ctx: RequestContext, body: Bytes) -> ServedRequest {
    serve_message(ctx, body, handle)
}

pub async fn handle(ctx: RequestContext, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let group_id = shared(&request.group_id);
    let by_id = ctx.version >= 10;
    let mut answers = ResponseBuilder::new(by_id);
    if !ctx.authorize(Operation::Read, ResourceType::Group, &group_id) {
        for topic in &request.topics {
            answers.refuse(topic, ErrorCode::GroupAuthorizationFailed);
        }
        return answers.into_response();
    }
    let image = ctx.node.metadata();
    let topics: Vec<OffsetCommitTopic> = request
        .topics
        .iter()
        .filter_map(|topic| check(&ctx, &image, by_id, topic, &mut answers))
        .collect();
    if topics.is_empty() {
        return answers.into_response();
    }
    let commit = Request::OffsetCommit(OffsetCommit {
        group_id: group_id.clone(),
        generation: request.generation_id_or_member_epoch,
        member_id: shared(&request.member_id),
        group_instance_id: shared_option(request.group_instance_id.as_ref()),
        retention_time_ms: request.retention_time_ms,
        topics,
        supports_group_id_not_found: ctx.version >= 9,
    });
    if let Reply::OffsetCommit(replies) =
        crate::audit::change_offsets(&ctx, &group_id, commit).await
    {
        answers.merge(replies);
    }
    answers.into_response()
}

/// Returns the part of a topic that goes to the coordinator, and records errors for the rest.
pub(crate) fn check(
    ctx: &RequestContext,
    image: &MetadataImage,
    by_id: bool,
    topic: &OffsetCommitRequestTopic,
    answers: &mut ResponseBuilder,
) -> Option<OffsetCommitTopic> {
    let found = match by_id {
        false => image.topic(&topic.name),
        true => image.topic_by_id(TopicId(topic.topic_id)),
    };
    let name = match (found, by_id) {
        (Some(found), _) => Arc::clone(&found.name),
        (None, false) => shared(&topic.name),
        (None, true) => {
            answers.refuse(topic, ErrorCode::UnknownTopicId);
            return None;
        }
    };
    if !ctx.authorize(Operation::Read, ResourceType::Topic, &name) {
        answers.refuse(topic, ErrorCode::TopicAuthorizationFailed);
        return None;
    }
    let Some(found) = found else {
        answers.refuse(topic, ErrorCode::UnknownTopicOrPartition);
        return None;
    };
    let mut partitions = Vec::with_capacity(topic.partitions.len());
    for partition in &topic.partitions {
        let index = partition.partition_index;
        if found.partition(PartitionId(index)).is_some() {
            partitions.push(translate(partition));
        } else {
            let answered = answers.of(&topic.name, topic.topic_id);
            answered.push((index, ErrorCode::UnknownTopicOrPartition));
        }
    }
    (!partitions.is_empty()).then_some(OffsetCommitTopic {
        name,
        topic_id: found.id,
        partitions,
    })
}

fn translate(partition: &OffsetCommitRequestPartition) -> OffsetCommitPartition {
    let metadata = shared_option(partition.committed_metadata.as_ref());
    OffsetCommitPartition {
        partition: partition.partition_index,
        offset: Offset(partition.committed_offset),
        leader_epoch: LeaderEpoch(partition.committed_leader_epoch),
        metadata: metadata.unwrap_or_else(|| "".into()),
    }
}

/// The result for each partition of a topic.
pub(crate) type PartitionErrors = Vec<(i32, ErrorCode)>;

/// Builds the response in Kafka's order: local rejections first, then the coordinator's results, with each topic's partitions together.
#[derive(Debug)]
pub(crate) struct ResponseBuilder {
    by_id: bool,
    /// Keyed by either name or id. The other is empty.
    topics: IndexMap<(StrBytes, Uuid), PartitionErrors>,
}

impl ResponseBuilder {
    pub(crate) fn new(by_id: bool) -> Self {
        Self {
            by_id,
            topics: IndexMap::new(),
        }
    }

    fn of(&mut self, name: &StrBytes, id: Uuid) -> &mut PartitionErrors {
        let key = match self.by_id {
            true => (StrBytes::default(), id),
            false => (name.clone(), Uuid::nil()),
        };
        self.topics.entry(key).or_default()
    }

    pub(crate) fn refuse(&mut self, topic: &OffsetCommitRequestTopic, error: ErrorCode) {
        let partitions = topic.partitions.iter();
        let refused = partitions.map(|partition| (partition.partition_index, error));
        self.of(&topic.name, topic.topic_id).extend(refused);
    }

    pub(crate) fn merge(&mut self, replies: Vec<OffsetCommitTopicReply>) {
        for reply in replies {
            let answered = self.of(&wire(&reply.name), reply.topic_id.0);
            answered.extend(reply.partitions);
        }
    }

    /// Each topic has either a name or an id. The other is empty.
    pub(crate) fn into_topics(self) -> impl Iterator<Item = (StrBytes, Uuid, PartitionErrors)> {
        let topics = self.topics.into_iter();
        topics.map(|((name, id), partitions)| (name, id, partitions))
    }

    fn into_response(self) -> OffsetCommitResponse {
        let topics = self.into_topics().map(|(name, topic_id, partitions)| {
            let partitions =
                partitions
                    .into_iter()
                    .map(|(index, error)| OffsetCommitResponsePartition {
                        partition_index: index,
                        error_code: error.code(),
                        ..OffsetCommitResponsePartition::default()
                    });
            OffsetCommitResponseTopic {
                name: name.into(),
                topic_id,
                partitions: partitions.collect(),
                ..OffsetCommitResponseTopic::default()
            }
        });
        OffsetCommitResponse {
            topics: topics.collect(),
            ..OffsetCommitResponse::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    #[test]
    fn errors_of_this_broker_come_before_those_of_the_group_topic_by_topic() {
        let (t, u) = (Uuid::from_u128(7), Uuid::from_u128(8));
        let topic = |name: &str, id| OffsetCommitRequestTopic {
            name: wire(name).into(),
            topic_id: id,
            partitions: vec![OffsetCommitRequestPartition::default()],
            ..OffsetCommitRequestTopic::default()
        };
        let reply = |name: &str, id, partition| OffsetCommitTopicReply {
            name: name.into(),
            topic_id: TopicId(id),
            partitions: vec![(partition, ErrorCode::None)],
        };
        for version in 2..=10 {
            let mut answers = ResponseBuilder::new(version >= 10);
            answers.refuse(&topic("u", u), ErrorCode::UnknownTopicOrPartition);
            answers.merge(vec![reply("t", t, 1), reply("u", u, 2)]);
            let response = answers.into_response();
            let codes: Vec<Vec<(i32, i16)>> = response
                .topics
                .iter()
                .map(|topic| {
                    let partitions = topic.partitions.iter();
                    let codes = partitions.map(|entry| (entry.partition_index, entry.error_code));
                    codes.collect()
                })
                .collect();
            assert_eq!(codes, [vec![(0, 3), (2, 0)], vec![(1, 0)]], "v{version}");
            let mut bytes = BytesMut::new();
            response.encode(&mut bytes, version).unwrap();
            let back = OffsetCommitResponse::decode(&mut bytes.freeze(), version).unwrap();
            assert_eq!(back, response, "v{version}");
        }
    }

    #[test]
    fn no_metadata_is_empty_metadata() {
        let partition = OffsetCommitRequestPartition {
            committed_metadata: None,
            ..OffsetCommitRequestPartition::default()
        };
        let translated = translate(&partition);
        assert_eq!(&*translated.metadata, "");
        assert_eq!(translated.leader_epoch, LeaderEpoch::UNKNOWN);
    }
}
