//! Heartbeat: keeps a member's session alive and tells the member when it must rejoin.

use super::group::{ClassicGroup, ClassicGroupState as State};
use super::rebalance::schedule_session;
use crate::DecisionContext;
use crate::command::Heartbeat;
use dohle_base::error::ErrorCode;

pub fn heartbeat(
    group: &ClassicGroup,
    turn: &mut DecisionContext<'_>,
    request: &Heartbeat,
) -> ErrorCode {
    let instance_id = request.group_instance_id.as_deref();
    if let Err(error) = group.validate_member(&request.member_id, instance_id) {
        return error;
    }
    if !group.is_generation_of(&request.member_id, request.generation) {
        return ErrorCode::IllegalGeneration;
    }
    match group.state {
        State::Empty => ErrorCode::UnknownMemberId,
        State::PreparingRebalance => {
            schedule_session(group, turn, &request.member_id);
            ErrorCode::RebalanceInProgress
        }
        State::CompletingRebalance | State::Stable => {
            schedule_session(group, turn, &request.member_id);
            ErrorCode::None
        }
    }
}
