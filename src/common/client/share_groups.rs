//! Share groups: their members, lag and start offsets.
//!
//! A share group commits no offsets and completes records in any order. For display, each partition gets an equivalent committed offset: its end offset minus
//! its lag.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{Client, ClientError, Group, GroupMember, Refusal, To, When};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use dohle_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use dohle_protocol::messages::share_group_describe_response::Member;
use dohle_protocol::messages::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, GroupId,
    ShareGroupDescribeRequest, TopicName, text,
};

/// How a group's members divide the work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reads {
    /// Each member has its own partitions.
    Partitions,
    /// A share group: individual records are distributed among the members.
    Records,
}

/// A share group's position in a partition that it has started to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharePosition {
    /// All records below this offset are complete.
    pub start: i64,
    /// `None` if the broker does not report it.
    pub lag: Option<i64>,
}

type Positions = BTreeMap<TopicPartition, SharePosition>;

fn check(group: &str, code: i16, message: Option<&str>) -> Result<(), ClientError> {
    let refusal = Refusal::of(code, message);
    refusal.map_or(Ok(()), |error| Err(error.about(format!("group {group}"))))
}

impl Client {
    /// Describes a group, which may be a share group. Fails if it does not exist.
    pub fn any_group<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(Group, Reads), ClientError>> {
        Box::pin(async move {
            match self.group(name).await {
                Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
                    let group = self.share_group(name).await?;
                    Ok((group.ok_or(error)?, Reads::Records))
                }
                group => Ok((group?, Reads::Partitions)),
            }
        })
    }

    /// `None` if it is not a share group, or the broker does not support share groups.
    async fn share_group(&self, name: &str) -> Result<Option<Group>, ClientError> {
        let coordinator = self.coordinator(name).await?;
        let request =
            ShareGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(name))]);
        let response = match self.call(To::Broker(coordinator), &request).await {
            Err(ClientError::Unsupported { .. }) => return Ok(None),
            response => response?,
        };
        let is_none = [ErrorCode::GroupIdNotFound, ErrorCode::UnsupportedVersion];
        let is_none = is_none.map(ErrorCode::code);
        let mut groups = response.groups.into_iter();
        let Some(group) = groups.find(|group| !is_none.contains(&group.error_code)) else {
            return Ok(None);
        };
        check(name, group.error_code, group.error_message.as_deref())?;
        let positions = self.share_positions(name, coordinator).await?;
        let leaders = self.leaders_of(positions.keys()).await?;
        let ends = self.offsets(&leaders, When::End, false).await?;
        // Fetch the positions after the end offsets, so that records written in between do not count as complete.
        let positions = self.share_positions(name, coordinator).await?;
        let committed = positions.into_iter().map(|(partition, at)| {
            let end = ends.get(&partition).and_then(|end| end.as_ref().ok());
            let done = end.zip(at.lag).map(|(end, lag)| end.offset - lag);
            (partition, done.unwrap_or(at.start).max(at.start))
        });
        Ok(Some(Group {
            group: name.to_owned(),
            state: group.group_state.to_string(),
            assignor: group.assignor_name.to_string(),
            coordinator,
            members: group.members.into_iter().map(member).collect(),
            committed: committed.collect_map(),
            epochs: Some([group.group_epoch, group.assignment_epoch]),
            ..Group::default()
        }))
    }

    /// Queries the group's coordinator. Leaderless partitions are omitted.
    pub async fn share_positions(
        &self,
        name: &str,
        coordinator: i32,
    ) -> Result<BTreeMap<TopicPartition, SharePosition>, ClientError> {
        Ok(self.fetch_positions(name, coordinator).await?.0)
    }

    /// The group's start offsets, for callers that must not miss a partition: an omitted partition is an error. A group that does not exist has
    /// no offsets.
    pub async fn share_offsets(
        &self,
        name: &str,
        coordinator: i32,
    ) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        match self.fetch_positions(name, coordinator).await {
            Ok((all, None)) => Ok(all.into_iter().map(|(key, at)| (key, at.start)).collect()),
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(BTreeMap::new()),
            Ok((_, Some(error))) | Err(error) => Err(error),
        }
    }

    /// Also returns the reason if a partition is omitted.
    fn fetch_positions<'a>(
        &'a self,
        name: &'a str,
        coordinator: i32,
    ) -> BoxFuture<'a, Result<(Positions, Option<ClientError>), ClientError>> {
        Box::pin(async move {
            let group = DescribeShareGroupOffsetsRequestGroup {
                group_id: GroupId(text(name)),
                topics: None,
                ..Default::default()
            };
            let request = DescribeShareGroupOffsetsRequest {
                groups: vec![group],
                ..Default::default()
            };
            let (mut positions, mut left_out) = (Positions::new(), None);
            for group in self.call(To::Broker(coordinator), &request).await?.groups {
                check(name, group.error_code, group.error_message.as_deref())?;
                for topic in group.topics {
                    let topic_name: Arc<str> = topic.topic_name.as_str().into();
                    for one in &topic.partitions {
                        let refused = check(name, one.error_code, one.error_message.as_deref());
                        left_out = left_out.or(refused.err());
                    }
                    let known = topic.partitions.into_iter();
                    for one in
                        known.filter(|entry| entry.error_code == 0 && entry.start_offset >= 0)
                    {
                        let partition =
                            TopicPartition::new(topic_name.clone(), one.partition_index);
                        let at = SharePosition {
                            start: one.start_offset,
                            lag: Some(one.lag).filter(|lag| *lag >= 0),
                        };
                        positions.insert(partition, at);
                    }
                }
            }
            Ok((positions, left_out))
        })
    }

    /// Sets the start offsets of an empty share group.
    pub fn set_share_offsets<'a>(
        &'a self,
        name: &'a str,
        offsets: &'a BTreeMap<TopicPartition, i64>,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
            for (TopicPartition { topic, partition }, offset) in offsets {
                let partition_request = AlterShareGroupOffsetsRequestPartition::default()
                    .with_partition_index(partition.0)
                    .with_start_offset(*offset);
                topics.entry(topic).or_default().push(partition_request);
            }
            let topics = topics.into_iter().map(|(topic, partitions)| {
                AlterShareGroupOffsetsRequestTopic::default()
                    .with_topic_name(TopicName(text(topic)))
                    .with_partitions(partitions)
            });
            let request = AlterShareGroupOffsetsRequest::default()
                .with_group_id(GroupId(text(name)))
                .with_topics(topics.collect());
            let coordinator = self.coordinator(name).await?;
            let response = self.call(To::Broker(coordinator), &request).await?;
            check(name, response.error_code, response.error_message.as_deref())?;
            for topic in &response.responses {
                for partition_result in &topic.partitions {
                    let topic = topic.topic_name.as_str();
                    let what = format!("{name}, {topic}-{}", partition_result.partition_index);
                    check(
                        &what,
                        partition_result.error_code,
                        partition_result.error_message.as_deref(),
                    )?;
                }
            }
            Ok(())
        })
    }
}

fn member(member: Member) -> GroupMember {
    let topics = member.assignment.topic_partitions.into_iter();
    let owns = topics.flat_map(|topic| {
        let name: Arc<str> = topic.topic_name.as_str().into();
        let partitions = topic.partitions.into_iter();
        partitions.map(move |index| TopicPartition::new(name.clone(), index))
    });
    GroupMember {
        id: member.member_id.to_string(),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        owns: owns.collect(),
        epoch: Some(member.member_epoch),
        ..GroupMember::default()
    }
}
