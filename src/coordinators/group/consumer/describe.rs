//! ConsumerGroupDescribe, and how the older describe and list requests report a consumer group.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::draft::Cluster;
use super::group::{ConsumerGroup, Member};
use super::records::TopicPartitions;
use super::target::preferred_assignor;
use crate::assignor::Assignor;
use crate::command::{
    ConsumerGroupDescription, ConsumerMemberDescription, DescribedGroup, DescribedPartitions,
};
use dohle_base::error::ErrorCode;

pub fn describe(
    group_id: Arc<str>,
    group: &ConsumerGroup,
    offered: &[Assignor],
    cluster: &Cluster,
) -> ConsumerGroupDescription {
    ConsumerGroupDescription {
        group_id,
        error: ErrorCode::None,
        message: None,
        state: group.state(),
        epoch: group.epoch,
        assignment_epoch: group.target_metadata.epoch,
        assignor: preferred_assignor(group, offered).name(),
        members: group
            .members()
            .map(|member| describe_member(member, group, cluster))
            .collect(),
    }
}

fn describe_member(
    member: &Arc<Member>,
    group: &ConsumerGroup,
    cluster: &Cluster,
) -> ConsumerMemberDescription {
    let current = &member.current;
    // The member still owns the partitions that it is revoking.
    let mut assigned = TopicPartitions::new();
    for (topic, partitions) in current.assigned.iter().chain(&current.pending_revocation) {
        assigned
            .entry(*topic)
            .or_default()
            .extend(partitions.keys());
    }
    ConsumerMemberDescription {
        member_id: member.member_id.clone(),
        epoch: current.epoch,
        metadata: member.metadata.clone(),
        assigned: with_names(&assigned, cluster),
        target: with_names(&group.target(&member.member_id), cluster),
    }
}

/// Deleted topics are omitted.
fn with_names(partitions: &TopicPartitions, cluster: &Cluster) -> Vec<DescribedPartitions> {
    let topics = partitions
        .iter()
        .filter_map(|(id, partitions): (_, &BTreeSet<i32>)| {
            let topic = cluster.image.topic_by_id(*id)?;
            Some(DescribedPartitions {
                topic_id: *id,
                topic: topic.name.clone(),
                partitions: partitions.iter().copied().collect(),
            })
        });
    topics.collect()
}

/// DescribeGroups reports a group of another type as not existing.
pub(crate) fn described_as_classic(
    group_id: &Arc<str>,
    supports_group_id_not_found: bool,
) -> DescribedGroup {
    let mut dead = DescribedGroup::failed(group_id.clone(), ErrorCode::None);
    dead.state = "Dead";
    if supports_group_id_not_found {
        dead.error = ErrorCode::GroupIdNotFound;
        dead.error_message = Some(format!("Group {group_id} is not a classic group."));
    }
    dead
}
