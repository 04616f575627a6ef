//! The draft of a decision about a streams group, and the group's soft state.

use std::sync::Arc;

use imbl::OrdMap;

use super::MemberTimer;
use super::command::Progress;
use super::description::TopologyDescription;
use super::group::{Member, StreamsGroup};
use super::plan::Plan;
use super::records::{GroupValue, MemberState, StreamsRecord};
use super::task::Task;
use super::warmup::Warmup;
use crate::consumer::Refusal;
use crate::{heartbeats, server_assigned};
use dohle_base::state_machine::Tick;

/// A group's soft state, which is not passed to the next coordinator.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// The metadata version in which the group's topics were last looked up, and the result.
    pub(super) version: u64,
    pub(super) plan: Option<Arc<Plan>>,
    /// When the group last got a new epoch or assignment.
    pub(super) changed_at: Tick,
    /// A previously empty group waits for more members until this time.
    pub(super) gathers_until: Tick,
    /// The member that requested an application shutdown. The request stays in effect until all members have left.
    pub(super) shutdown_by: Option<Arc<str>>,
    /// Changes whenever the partitions served by an endpoint change.
    pub(super) endpoints_epoch: i32,
    /// The progress of the members that report it.
    pub(super) progress: OrdMap<Arc<str>, Arc<Progress>>,
    /// The warm-up tasks of the target assignment. A task warms up on at most one member.
    pub(super) warming: OrdMap<Task, Warmup>,
    pub(crate) description: Option<Arc<TopologyDescription>>,
    /// No member is asked for the description before this time.
    pub(super) next_request_at: Tick,
}

pub type Draft = server_assigned::Draft<StreamsGroup>;

impl Draft {
    /// Renews the member's session. Its revocation timer keeps running until the tasks are revoked or `epoch_changed`.
    pub fn update_timers(&mut self, member_id: &Arc<str>, epoch_changed: bool) {
        self.renew_session(member_id);
        let revoking = self.group.member(member_id).filter(|member| {
            member.current.state == MemberState::UnrevokedTasks
                && !member.current.pending_revocation.is_empty()
        });
        let timer = MemberTimer::Revocation;
        match revoking.map(|member| member.metadata.rebalance_timeout_ms) {
            Some(timeout_ms) if epoch_changed => self.schedule(timer, member_id, timeout_ms),
            Some(timeout_ms) => self.schedule_unless_running(timer, member_id, timeout_ms),
            None => self.cancel(timer, member_id),
        }
    }

    /// Returns the member that sent a request, which must be in the group.
    pub fn sender(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<Arc<Member>, Refusal> {
        let Some(instance_id) = instance_id else {
            return self.member(member_id);
        };
        let owner = self.group.static_member(instance_id, member_id);
        heartbeats::static_member(owner, instance_id, member_id)
    }

    /// Starts the next epoch with the contents of `value`.
    pub fn begin_epoch(&mut self, value: GroupValue) {
        let epoch = self.group.epoch() + 1;
        let value = Arc::new(GroupValue { epoch, ..value });
        self.emit(StreamsRecord::Group(Some(value)));
        self.seen.changed_at = self.now.tick;
    }

    pub fn endpoints_changed(&mut self) {
        self.seen.endpoints_epoch = self.seen.endpoints_epoch.checked_add(1).unwrap_or(1);
    }

    /// Drops the member's soft state.
    pub fn forget(&mut self, member: &Member) {
        self.seen.progress.remove(&member.member_id);
        if member.metadata.endpoint.is_some() {
            self.endpoints_changed();
        }
    }

    /// Removes a member. The other members get its tasks with their next heartbeats.
    pub fn remove(&mut self, member: &Member) {
        self.delete_member(&member.member_id);
        self.forget(member);
        self.begin_epoch(GroupValue::clone(&self.group.value));
        self.finish_assignment_if_empty();
    }
}
