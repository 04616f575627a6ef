//! Validates offset commits and fetches for a consumer group.
//!
//! A member commits with its current epoch, or with an earlier epoch for partitions that it already owned then (KIP-1251), so a commit in
//! flight during a rebalance is not lost. Non-members cannot commit while the group has members.
//!
//! Classic members identify topics by name. If a topic is deleted and recreated, they keep reading the same partitions of the new topic
//! until they learn of the new assignment. Such commits are rejected, because they would overwrite the new owner's offsets.

use super::Cluster;
use super::group::{ConsumerGroup, Member};
use crate::command::{OffsetCommit, OffsetFetch};
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;

fn stale(member: &Member) -> ErrorCode {
    match member.uses_classic_protocol() {
        true => ErrorCode::IllegalGeneration,
        false => ErrorCode::StaleMemberEpoch,
    }
}

/// Checks whether the request may be stored. One invalid partition fails the whole request.
pub(crate) fn check_commit(
    group: &ConsumerGroup,
    cluster: &Cluster,
    request: &OffsetCommit,
) -> Result<(), ErrorCode> {
    if request.generation < 0 && group.is_empty() {
        return Ok(());
    }
    let member = group.member(&request.member_id);
    let member = member.ok_or(ErrorCode::UnknownMemberId)?;
    // Clients understand stale member epochs from version 9 on.
    if !member.uses_classic_protocol() && !request.supports_group_id_not_found {
        return Err(ErrorCode::UnsupportedVersion);
    }
    check_epoch(member, request)?;
    check_owner(group, cluster, member, request)
}

/// Like `check_commit`, for a transactional commit. The producer may name no member, and understands stale epochs only from version 6 on.
pub(crate) fn check_txn_commit(
    group: &ConsumerGroup,
    cluster: &Cluster,
    request: &OffsetCommit,
) -> Result<(), ErrorCode> {
    let is_anonymous = request.member_id.is_empty() && request.group_instance_id.is_none();
    if request.generation < 0 && (group.is_empty() || is_anonymous) {
        return Ok(());
    }
    let member = group.member(&request.member_id);
    let member = member.ok_or(ErrorCode::UnknownMemberId)?;
    check_epoch(member, request).map_err(|error| match error {
        ErrorCode::StaleMemberEpoch if !request.supports_group_id_not_found => {
            ErrorCode::IllegalGeneration
        }
        error => error,
    })?;
    check_owner(group, cluster, member, request)
}

/// Rejects a classic member's commit for a recreated topic once the group has assigned the partition to another member.
fn check_owner(
    group: &ConsumerGroup,
    cluster: &Cluster,
    member: &Member,
    request: &OffsetCommit,
) -> Result<(), ErrorCode> {
    let is_behind = member.current.epoch < group.target_metadata.epoch;
    if !is_behind || !member.uses_classic_protocol() || cluster.version == 0 {
        return Ok(());
    }
    let assigned = &member.current.assigned;
    let target = group.target(&member.member_id);
    let is_own = |topic: &TopicId, partition: i32| {
        let (now, next) = (assigned.get(topic), target.get(topic));
        now.is_some_and(|now| now.contains_key(&partition))
            || next.is_some_and(|next| next.contains(&partition))
    };
    let had_before = |partition: i32| {
        let mut lost = assigned
            .iter()
            .filter(|(topic, _)| cluster.image.topic_by_id(**topic).is_none());
        lost.any(|(_, partitions)| partitions.contains_key(&partition))
    };
    let is_anothers = request.topics.iter().any(|topic| {
        let mut partitions = topic.partitions.iter().map(|entry| entry.partition);
        partitions.any(|entry| !is_own(&topic.topic_id, entry) && had_before(entry))
    });
    match is_anothers {
        true => Err(ErrorCode::IllegalGeneration),
        false => Ok(()),
    }
}

fn check_epoch(member: &Member, request: &OffsetCommit) -> Result<(), ErrorCode> {
    let current = &member.current;
    if request.generation == current.epoch {
        return Ok(());
    }
    let since = |topic: &TopicId, partition: i32| {
        let mut held = [&current.assigned, &current.pending_revocation].into_iter();
        held.find_map(|held| held.get(topic)?.get(&partition).copied())
    };
    let had_all = request.topics.iter().all(|topic| {
        let mut partitions = topic.partitions.iter();
        partitions.all(|entry| {
            since(&topic.topic_id, entry.partition).is_some_and(|since| request.generation >= since)
        })
    });
    match request.generation < current.epoch && had_all {
        true => Ok(()),
        false => Err(stale(member)),
    }
}

/// A request that names no member may always fetch offsets.
pub(crate) fn validate_fetch(
    group: &ConsumerGroup,
    request: &OffsetFetch,
) -> Result<(), ErrorCode> {
    let Some((member_id, epoch)) = &request.member else {
        return Ok(());
    };
    let member = group.member(member_id).ok_or(ErrorCode::UnknownMemberId)?;
    match *epoch == member.current.epoch {
        true => Ok(()),
        false => Err(stale(member)),
    }
}
