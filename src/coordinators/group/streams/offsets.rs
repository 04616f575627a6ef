//! Validates offset commits and fetches for a streams group.
//!
//! A member commits with its current epoch, or with an earlier epoch for tasks that it already owned then, so a transaction in flight
//! during a rebalance is not lost. Non-members cannot commit while the group has members.

use super::group::{Member, StreamsGroup};
use super::task::{Role, Task};
use crate::command::{OffsetCommit, OffsetFetch};
use dohle_base::error::ErrorCode;

/// Checks whether the request may be stored. One invalid partition fails the whole request.
pub(crate) fn check_commit(
    group: &StreamsGroup,
    request: &OffsetCommit,
    is_transactional: bool,
) -> Result<(), ErrorCode> {
    let is_anonymous = request.member_id.is_empty() && request.group_instance_id.is_none();
    if request.generation < 0 && (group.is_empty() || is_transactional && is_anonymous) {
        return Ok(());
    }
    let member = group.member(&request.member_id);
    let member = member.ok_or(ErrorCode::UnknownMemberId)?;
    // The versions that support GROUP_ID_NOT_FOUND also support STALE_MEMBER_EPOCH.
    let knows_stale_epochs = request.supports_group_id_not_found;
    if !is_transactional && !knows_stale_epochs {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let epoch = member.current.epoch;
    if request.generation == epoch
        || request.generation < epoch && owned_all_since_epoch(group, member, request)
    {
        Ok(())
    } else if knows_stale_epochs {
        Err(ErrorCode::StaleMemberEpoch)
    } else {
        Err(ErrorCode::IllegalGeneration)
    }
}

/// Whether the member has owned all of the request's partitions since the request's epoch.
fn owned_all_since_epoch(group: &StreamsGroup, member: &Member, request: &OffsetCommit) -> bool {
    let held = [&member.current.assigned, &member.current.pending_revocation];
    request.topics.iter().all(|topic| {
        let topology = group.topology.as_ref();
        let Some(reader) = topology.and_then(|topology| topology.reader_of(&topic.name)) else {
            return false;
        };
        topic.partitions.iter().all(|partition| {
            let task = Task {
                subtopology: reader.id.clone(),
                partition: partition.partition,
            };
            let duty = (Role::Active, task);
            let since = held.iter().find_map(|held| held.get(&duty));
            since.is_some_and(|since| request.generation >= *since)
        })
    })
}

/// A request that names no member may always fetch offsets.
pub(crate) fn validate_fetch(group: &StreamsGroup, request: &OffsetFetch) -> Result<(), ErrorCode> {
    let Some((member_id, epoch)) = &request.member else {
        return Ok(());
    };
    let member = group.member(member_id).ok_or(ErrorCode::UnknownMemberId)?;
    match *epoch == member.current.epoch {
        true => Ok(()),
        false => Err(ErrorCode::StaleMemberEpoch),
    }
}
