//! Routes classic protocol requests to consumer groups, and converts groups between the two protocols.

use std::sync::Arc;

use super::draft::{Draft, Refusal};
use super::group::{ConsumerGroup, Member};
use super::{MemberTimer, classic_member, leave, migration};
use crate::classic::{self, ClassicGroup, ClassicGroupState};
use crate::command::{
    Heartbeat, JoinGroup, JoinGroupReply, LeaveGroup, LeftMember, Reply, SyncGroup, SyncGroupReply,
};
use crate::coordinator::{Release, ReplyToken};
use crate::records::Record;
use crate::shard::GroupCoordinatorShard;
use crate::{GroupCoordinatorState, GroupDecision, Pending, TimerKey};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Now;

/// Returns the consumer group if it has members. An empty group takes the type of the next member to join.
pub(crate) fn nonempty_consumer_group<'a>(
    hard: &'a GroupCoordinatorState,
    group_id: &str,
) -> Option<&'a ConsumerGroup> {
    hard.consumer_group(group_id)
        .filter(|group| !group.is_empty())
}

impl GroupCoordinatorShard {
    /// Downgrades the consumer group if this join allows it. Returns whether the member will join a classic group.
    pub(crate) fn downgrade_for_join(
        &mut self,
        hard: &GroupCoordinatorState,
        request: &JoinGroup,
        out: &mut GroupDecision,
        now: Now,
    ) -> bool {
        let draft = self.draft(hard, &request.group_id, now);
        let Some(before) = migration::replaced_static_member(&draft, request) else {
            return false;
        };
        // If there are no other members, the join simply creates a new group.
        if draft.group.size() > 1 {
            self.remove_members(draft, &[before], out);
        }
        true
    }

    pub(crate) fn join_consumer_group(
        &mut self,
        hard: &GroupCoordinatorState,
        token: ReplyToken,
        request: &JoinGroup,
        out: &mut GroupDecision,
        now: Now,
    ) {
        let mut draft = self.draft(hard, &request.group_id, now);
        let (reply, release) = match classic_member::join(&mut draft, request) {
            Ok(reply) => {
                self.adopt(draft, out);
                (reply, Release::WhenCommitted)
            }
            Err(refusal) => {
                let member_id = request.member_id.clone();
                (
                    JoinGroupReply::failed(member_id, refusal.error),
                    Release::AtOnce,
                )
            }
        };
        out.reply(token, Reply::JoinGroup(reply), release);
    }

    pub(crate) fn sync_consumer_group(
        &mut self,
        hard: &GroupCoordinatorState,
        token: ReplyToken,
        request: &SyncGroup,
        out: &mut GroupDecision,
        now: Now,
    ) {
        let mut draft = self.draft(hard, &request.group_id, now);
        let reply = classic_member::sync(&mut draft, request);
        self.adopt(draft, out);
        let reply = reply.unwrap_or_else(|refusal| SyncGroupReply::failed(refusal.error));
        out.reply(token, Reply::SyncGroup(reply), Release::WhenCommitted);
    }

    pub(crate) fn heartbeat_to_consumer_group(
        &mut self,
        hard: &GroupCoordinatorState,
        request: &Heartbeat,
        out: &mut GroupDecision,
        now: Now,
    ) -> ErrorCode {
        let mut draft = self.draft(hard, &request.group_id, now);
        let answer = classic_member::heartbeat(&mut draft, request);
        self.adopt(draft, out);
        answer
            .err()
            .map_or(ErrorCode::None, |refusal| refusal.error)
    }

    pub(crate) fn leave_consumer_group(
        &mut self,
        hard: &GroupCoordinatorState,
        request: &LeaveGroup,
        out: &mut GroupDecision,
        now: Now,
    ) -> Vec<LeftMember> {
        let draft = self.draft(hard, &request.group_id, now);
        let mut gone: Vec<Arc<Member>> = Vec::new();
        let mut answers = Vec::with_capacity(request.members.len());
        for leaving in &request.members {
            let member = classic_member::leaving(&draft, leaving);
            answers.push(LeftMember {
                member_id: leaving.member_id.clone(),
                group_instance_id: leaving.group_instance_id.clone(),
                error: member
                    .as_ref()
                    .err()
                    .map_or(ErrorCode::None, |refusal| refusal.error),
            });
            let is_new = |member: &Arc<Member>| {
                gone.iter()
                    .all(|other_member| !Arc::ptr_eq(other_member, member))
            };
            if let Some(member) = member.ok().filter(is_new) {
                gone.push(member);
            }
        }
        self.remove_members(draft, &gone, out);
        answers
    }

    /// Removes these members, and downgrades the group if only classic members remain.
    pub(crate) fn remove_members(
        &mut self,
        mut draft: Draft,
        members: &[Arc<Member>],
        out: &mut GroupDecision,
    ) {
        if members.is_empty() || !migration::may_downgrade(&draft, members) {
            leave::fence(&mut draft, members);
            self.adopt(draft, out);
            return;
        }
        let (group_id, now) = (draft.group_id, draft.now);
        let value = migration::downgraded(&draft.group, members, &draft.cluster, now.wall);
        out.records.extend(super::delete(&group_id, &draft.group));
        out.records.push(Record::GroupMetadata {
            group: group_id.clone(),
            value: Some(value.clone()),
        });
        for member in draft.group.members() {
            for timer in MemberTimer::ALL {
                let member_id = member.member_id.clone();
                let key = TimerKey::Consumer(timer, group_id.clone(), member_id);
                self.timers.cancel(&key);
            }
        }
        self.seen.remove(&group_id);
        self.causes.remove(&group_id);
        let mut group = ClassicGroup::load(group_id.clone(), &value);
        for member in draft.group.members() {
            group.remember_epoch(&member.member_id, member.current.epoch);
        }
        self.insert(group);
        if let (Some(group), mut turn) = self.parts(&group_id, out, now) {
            for member_id in group.member_ids() {
                classic::schedule_session(group, &mut turn, &member_id);
            }
            classic::prepare_rebalance(group, &mut turn);
        }
        out.pending = Some(Pending::Downgraded(group_id));
    }

    /// Starts a consumer group from the classic group with the same id. An empty group passes on its offsets and its generation. Generation
    /// numbers must not be reused, or a long-delayed request could be mistaken for a current one.
    pub fn upgrade(&self, draft: &mut Draft) -> Result<(), Refusal> {
        match self.group(&draft.group_id) {
            Some(group) if !group.is(ClassicGroupState::Empty) => migration::upgrade(draft, group),
            Some(group) => {
                // A group that only has offsets is at generation 0, which is below the initial assignment epoch of a consumer group.
                draft.group.epoch = draft.group.epoch.max(group.generation);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Called when a classic group has become a consumer group. Its members must resend their requests.
    pub(crate) fn retire_classic(
        &mut self,
        group_id: &Arc<str>,
        out: &mut GroupDecision,
        now: Now,
    ) {
        if let (Some(group), mut turn) = self.parts(group_id, out, now) {
            classic::fail_all_waiters(group, &mut turn, ErrorCode::RebalanceInProgress);
            for member_id in group.member_ids() {
                turn.timers
                    .cancel(&TimerKey::Session(group_id.clone(), member_id));
            }
            turn.timers.cancel(&TimerKey::Join(group_id.clone()));
            turn.timers.cancel(&TimerKey::Sync(group_id.clone()));
        }
        if let Some(group) = self.remove(group_id) {
            out.records.insert(0, Record::tombstone_of_group(group_id));
            out.pending = Some(Pending::Removed(vec![group]));
        }
    }
}
