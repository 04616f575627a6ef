//! Moves one member toward its target assignment: first it revokes tasks, then it receives those that no other member blocks.

use std::sync::Arc;

use super::draft::Draft;
use super::group::{Member, StreamsGroup};
use super::records::{CurrentAssignment, MemberState, StreamsRecord};
use super::task::{Duties, Duty, HeldDuties, Role};

/// `owned` lists the tasks that the member reports owning, if it reported them.
pub(super) fn reconcile(draft: &mut Draft, member: &Member, owned: Option<&Duties>) {
    let current = &*member.current;
    let target_epoch = draft.group.target_metadata.epoch;
    let may_have_any = |duties: &HeldDuties| {
        owned.is_none_or(|owned| duties.keys().any(|duty| owned.contains(duty)))
    };
    let epoch = match current.state {
        MemberState::Stable if current.epoch == target_epoch => return,
        MemberState::UnrevokedTasks if may_have_any(&current.pending_revocation) => return,
        MemberState::UnrevokedTasks => (current.epoch + 1).min(target_epoch),
        MemberState::Stable | MemberState::UnreleasedTasks => current.epoch,
    };
    let target = draft.group.target(&member.member_id);
    let held = current.assigned.clone().into_iter();
    let (mut assigned, revoked): (HeldDuties, HeldDuties) =
        held.partition(|(duty, _)| target.contains(duty));
    let (epoch, state, pending_revocation) = if !revoked.is_empty() && may_have_any(&revoked) {
        (epoch, MemberState::UnrevokedTasks, revoked)
    } else {
        let mut state = MemberState::Stable;
        for duty in target.iter() {
            if assigned.contains_key(duty) {
                continue;
            }
            if is_blocked(&draft.group, member, duty) {
                state = MemberState::UnreleasedTasks;
            } else {
                let is_active = duty.0 == Role::Active;
                assigned.insert(duty.clone(), if is_active { target_epoch } else { 0 });
            }
        }
        (target_epoch, state, HeldDuties::new())
    };
    let next = CurrentAssignment {
        epoch,
        previous_epoch: current.previous_epoch,
        state,
        assigned,
        pending_revocation,
    };
    if next != *current {
        let next = Some(Arc::new(CurrentAssignment {
            previous_epoch: current.epoch,
            ..next
        }));
        draft.emit(StreamsRecord::Current(member.member_id.clone(), next));
        draft.seen.changed_at = draft.now.tick;
    }
}

/// Whether another member holds the task in a role that prevents this member from taking it in the given role. This member has already revoked its
/// own copy of the task.
fn is_blocked(group: &StreamsGroup, member: &Member, (role, task): &Duty) -> bool {
    group.holders(task).any(|(its_role, holder)| {
        let are_both_active = *role == Role::Active && its_role == Role::Active;
        let is_beside = holder.metadata.process_id == member.metadata.process_id;
        holder.member_id != member.member_id && (are_both_active || is_beside)
    })
}

/// When a member rejoins from a different process, removes those of its tasks that the new process already holds.
pub(super) fn part_with_doubles(draft: &mut Draft, member_id: &Arc<str>) {
    let Some(member) = draft.group.member(member_id).cloned() else {
        return;
    };
    let mut next = CurrentAssignment::clone(&member.current);
    for held in [&mut next.assigned, &mut next.pending_revocation] {
        held.retain(|duty, _| !is_blocked(&draft.group, &member, duty));
    }
    if next != *member.current {
        let next = Some(Arc::new(next));
        draft.emit(StreamsRecord::Current(member_id.clone(), next));
    }
}
