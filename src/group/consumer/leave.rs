//! Removes members that leave, that time out, or that fail to revoke their partitions in time.

use std::sync::Arc;

use super::draft::{Draft, Refusal};
use super::group::Member;
use super::records::{AssignedPartitions, ConsumerRecord, CurrentAssignment};
use super::{MemberTimer, regex};
use crate::command::ConsumerGroupHeartbeat;
use crate::server_assigned::LEAVE_STATIC_EPOCH;

/// Between two attempts to put a member out.
const RETRY_MS: i32 = 500;

/// Whom a heartbeat that says goodbye takes out of the group: nobody when a static member only leaves for a while.
pub(super) fn leave(
    draft: &mut Draft,
    request: &ConsumerGroupHeartbeat,
) -> Result<Option<Arc<Member>>, Refusal> {
    let member = match &request.instance_id {
        None => draft.member(&request.member_id)?,
        Some(instance_id) => draft.static_member(instance_id, &request.member_id)?,
    };
    if request.instance_id.is_some() && request.member_epoch == LEAVE_STATIC_EPOCH {
        leave_for_a_while(draft, &member);
        return Ok(None);
    }
    Ok(Some(member))
}

/// A static member keeps its partitions until its session ends. They count as given to it long ago, so that it may commit
/// under its next id.
fn leave_for_a_while(draft: &mut Draft, member: &Member) {
    let mut assigned = member.current.assigned.clone();
    for epoch in assigned
        .values_mut()
        .flat_map(|partitions| partitions.values_mut())
    {
        *epoch = 0;
    }
    let current = CurrentAssignment {
        epoch: LEAVE_STATIC_EPOCH,
        assigned,
        pending_revocation: AssignedPartitions::new(),
        ..(*member.current).clone()
    };
    let current = Some(Arc::new(current));
    draft.emit(ConsumerRecord::Current(member.member_id.clone(), current));
}

/// Puts members out; what they had is free.
pub(super) fn fence(draft: &mut Draft, members: &[Arc<Member>]) {
    if members.is_empty() {
        return;
    }
    for member in members {
        draft.delete_member(&member.member_id);
        for timer in [
            MemberTimer::Revocation,
            MemberTimer::Join,
            MemberTimer::Sync,
        ] {
            draft.cancel(timer, &member.member_id);
        }
        // Should its tombstones not be stored, it is put out again; else there is nobody left to be put out.
        draft.schedule(MemberTimer::Session, &member.member_id, RETRY_MS);
    }
    regex::forget_unused(draft);
    draft.update_epoch(true);
    draft.finish_assignment_if_empty();
}
