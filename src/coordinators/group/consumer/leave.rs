//! Removes members that leave, that time out, or that fail to revoke their partitions in time.

use std::sync::Arc;

use super::draft::{Draft, Refusal};
use super::group::Member;
use super::records::{AssignedPartitions, ConsumerRecord, CurrentAssignment};
use super::{MemberTimer, regex};
use crate::command::ConsumerGroupHeartbeat;
use crate::server_assigned::LEAVE_STATIC_EPOCH;

/// The delay between attempts to remove a member.
const RETRY_MS: i32 = 500;

/// Handles a leave heartbeat. Returns the member to remove, or `None` if a static member leaves temporarily.
pub(super) fn leave(
    draft: &mut Draft,
    request: &ConsumerGroupHeartbeat,
) -> Result<Option<Arc<Member>>, Refusal> {
    let member = match &request.instance_id {
        None => draft.member(&request.member_id)?,
        Some(instance_id) => draft.static_member(instance_id, &request.member_id)?,
    };
    if request.instance_id.is_some() && request.member_epoch == LEAVE_STATIC_EPOCH {
        leave_temporarily(draft, &member);
        return Ok(None);
    }
    Ok(Some(member))
}

/// A static member keeps its partitions until its session expires. Their assignment epochs are reset to 0, so that it can commit under its next
/// member id.
fn leave_temporarily(draft: &mut Draft, member: &Member) {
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

/// Removes the members and frees their partitions.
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
        // This timer retries the removal if the tombstones are not stored. If they are stored, the timer finds no member and does nothing.
        draft.schedule(MemberTimer::Session, &member.member_id, RETRY_MS);
    }
    regex::forget_unused(draft);
    draft.update_epoch(true);
    draft.finish_assignment_if_empty();
}
