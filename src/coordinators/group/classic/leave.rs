//! LeaveGroup: members leave voluntarily, or an admin client removes static members by instance id.

use std::sync::Arc;

use super::group::{ClassicGroup, ClassicGroupState as State};
use super::rebalance::{maybe_complete_join_phase, prepare_rebalance, remove_member};
use crate::DecisionContext;
use crate::command::{LeaveGroup, LeavingMember, LeftMember};
use dohle_base::error::ErrorCode;

pub(crate) fn leave(
    group: &mut ClassicGroup,
    turn: &mut DecisionContext<'_>,
    request: &LeaveGroup,
) -> Vec<LeftMember> {
    let members: Vec<LeftMember> = request
        .members
        .iter()
        .map(|leaving| LeftMember {
            member_id: leaving.member_id.clone(),
            group_instance_id: leaving.group_instance_id.clone(),
            error: leave_one(group, turn, leaving)
                .err()
                .unwrap_or(ErrorCode::None),
        })
        .collect();
    if members.iter().any(|left| left.error == ErrorCode::None) {
        match group.state {
            State::CompletingRebalance | State::Stable => prepare_rebalance(group, turn),
            State::PreparingRebalance => maybe_complete_join_phase(group, turn),
            State::Empty => {}
        }
    }
    members
}

fn leave_one(
    group: &mut ClassicGroup,
    turn: &mut DecisionContext<'_>,
    leaving: &LeavingMember,
) -> Result<(), ErrorCode> {
    let member_id: Arc<str> = if leaving.member_id.is_empty() {
        leaving
            .group_instance_id
            .as_deref()
            .and_then(|instance_id| group.static_member_id(instance_id))
            .cloned()
            .ok_or(ErrorCode::UnknownMemberId)?
    } else {
        if !group.pending_join.contains(&leaving.member_id) {
            let instance_id = leaving.group_instance_id.as_deref();
            group.validate_member(&leaving.member_id, instance_id)?;
        }
        leaving.member_id.clone()
    };
    remove_member(group, turn, &member_id);
    Ok(())
}
