//! The streams group part of a group coordinator shard: turns requests and expired timers into drafts, and drafts into records.
//!
//! An empty group switches between the classic and streams protocols to match the first member that joins, and keeps its offsets.

use std::sync::Arc;

use super::command::{
    StreamsGroupDescription, StreamsHeartbeat, StreamsHeartbeatReply, StreamsMemberDescription,
    StreamsReply, StreamsRequest, UpdateDescription, plain,
};
use super::draft::{Draft, Seen};
use super::group::StreamsGroup;
use super::records::{MemberState, StreamsRecord};
use super::{MemberTimer, description, heartbeat};
use crate::classic::ClassicGroupState;
use crate::command::{ConsumerGroupHeartbeatReply, JoinGroupReply, ListedGroup, Reply, Request};
use crate::consumer::Refusal;
use crate::coordinator::{Release, ReplyToken};
use crate::records::Record;
use crate::shard::GroupCoordinatorShard;
use crate::{GroupCoordinatorState, GroupDecision, TimerKey};
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Now;
use dohle_controller::records::ConfigResourceType;

/// The name of a group type, as ListGroups shows and filters it; its members' protocol has the same.
const GROUP_TYPE: &str = "streams";
/// The descriptions of topologies in one shard take no more.
const MAX_DESCRIPTIONS_BYTES: usize = 8 * description::MAX_BYTES;

impl GroupCoordinatorShard {
    /// A draft of the group as it is, or of a new one.
    fn streams_draft(&self, hard: &GroupCoordinatorState, group_id: &Arc<str>, now: Now) -> Draft {
        let image = &self.cluster.image;
        let overrides = image.configs(ConfigResourceType::Group, group_id);
        let brokers = image.configs(ConfigResourceType::Broker, "");
        let group = hard.streams_group(group_id);
        // What is known of a group that had this id before is not of this one.
        let seen = group.and_then(|_| self.streams_seen.get(group_id));
        Draft {
            group_id: group_id.clone(),
            group: group.cloned().unwrap_or_default(),
            seen: seen.cloned().unwrap_or_default(),
            records: Vec::new(),
            now,
            cluster: self.cluster.clone(),
            settings: self.config.streams.settings(overrides, brokers),
        }
    }

    fn adopt_streams(&mut self, draft: Draft, out: &mut GroupDecision) {
        out.records.extend(of_group(&draft.group_id, draft.records));
        self.streams_seen.insert(draft.group_id, draft.seen);
    }

    /// Sets the clocks of a member that was heard of. That for giving tasks back runs on until it has given back what it had to.
    fn watch(&mut self, draft: &Draft, member_id: &Arc<str>, has_moved_on: bool) {
        let key = |timer| TimerKey::Streams(timer, draft.group_id.clone(), member_id.clone());
        let (now, session_ms) = (draft.now.tick, draft.settings.session_timeout_ms);
        self.timers
            .schedule_to_hear(key(MemberTimer::Session), now, i64::from(session_ms));
        let key = key(MemberTimer::Revocation);
        let member = draft.group.member(member_id);
        match member.filter(|member| member.current.state == MemberState::UnrevokedTasks) {
            Some(member) if member.current.pending_revocation.is_empty() => {
                self.timers.cancel(&key);
            }
            Some(member) if has_moved_on || self.timers.deadline(&key).is_none() => {
                let timeout_ms = i64::from(member.metadata.rebalance_timeout_ms);
                self.timers.schedule_to_hear(key, now, timeout_ms);
            }
            Some(_) => {}
            None => self.timers.cancel(&key),
        }
    }

    /// Why there is no streams group of this id. Where there is no group at all, Kafka's words begin with `called`.
    fn no_streams_group(&self, hard: &GroupCoordinatorState, id: &str, called: &str) -> Refusal {
        let is_other = self.group(id).is_some() || hard.is_not_classic(id);
        let why = match is_other {
            true => format!("Group {id} is not a streams group."),
            false => format!("{called} {id} not found."),
        };
        Refusal::new(ErrorCode::GroupIdNotFound, why)
    }

    pub(crate) fn streams_request(
        &mut self,
        hard: &GroupCoordinatorState,
        token: ReplyToken,
        request: StreamsRequest,
        now: Now,
    ) -> GroupDecision {
        let mut out = GroupDecision::default();
        let reply = match request {
            StreamsRequest::Heartbeat(request) => {
                StreamsReply::Heartbeat(self.streams_heartbeat(hard, &request, &mut out, now))
            }
            StreamsRequest::Describe(ids) => {
                let groups = ids.into_iter().map(|id| {
                    let described = match hard.streams_group(&id) {
                        Some(group) => Ok(describe(group, self.streams_seen.get(&id))),
                        None => Err(self.no_streams_group(hard, &id, "Group")),
                    };
                    (id, described)
                });
                StreamsReply::Describe(groups.collect())
            }
            StreamsRequest::UpdateDescription(update) => {
                StreamsReply::UpdateDescription(self.update_description(hard, update, now))
            }
        };
        let reply = Reply::Streams(Box::new(reply));
        out.reply(token, reply, Release::WhenCommitted);
        out
    }

    fn streams_heartbeat(
        &mut self,
        hard: &GroupCoordinatorState,
        request: &StreamsHeartbeat,
        out: &mut GroupDecision,
        now: Now,
    ) -> Result<StreamsHeartbeatReply, Refusal> {
        let (group_id, member_id) = (&request.group_id, &request.member_id);
        // Without the metadata every topic would seem to be missing, and every task be taken away.
        if self.cluster.version == 0 {
            return Err(plain(ErrorCode::CoordinatorLoadInProgress));
        }
        let classic = self.group(group_id);
        let is_classic = classic.is_some();
        let is_free = classic.is_none_or(|group| group.is(ClassicGroupState::Empty))
            && !hard.is_not_classic(group_id);
        match request.member_epoch {
            _ if hard.streams_group(group_id).is_some() => {}
            0 if is_free => {}
            ..0 => return Err(self.no_streams_group(hard, group_id, "Group")),
            _ => return Err(self.no_streams_group(hard, group_id, "Streams group")),
        }
        let mut draft = self.streams_draft(hard, group_id, now);
        let epoch_before = draft.group.member(member_id).map(|one| one.current.epoch);
        let reply = match request.member_epoch {
            ..0 => heartbeat::leave(&mut draft, request)?,
            _ => heartbeat::heartbeat(&mut draft, request)?,
        };
        self.watch(&draft, member_id, epoch_before != Some(reply.member_epoch));
        self.adopt_streams(draft, out);
        if is_classic {
            self.retire_classic(group_id, (out, now));
        }
        Ok(reply)
    }

    fn update_description(
        &mut self,
        hard: &GroupCoordinatorState,
        update: UpdateDescription,
        now: Now,
    ) -> Result<(), Refusal> {
        let group_id = update.group_id;
        if hard.streams_group(&group_id).is_none() {
            return Err(self.no_streams_group(hard, &group_id, "Group"));
        }
        let mut draft = self.streams_draft(hard, &group_id, now);
        draft.member(&update.member_id)?;
        let known = draft.group.topology.as_ref().map_or(-1, |one| one.epoch);
        if update.topology_epoch != known {
            let why = format!(
                "Topology epoch {} does not match the group's current topology epoch {known}.",
                update.topology_epoch
            );
            return Err(Refusal::new(ErrorCode::InvalidRequest, why));
        }
        let size = update.description.size();
        let others = self.streams_seen.iter().filter(|(id, _)| **id != group_id);
        let others = others.filter_map(|(_, seen)| Some(seen.description.as_ref()?.size()));
        if size > description::MAX_BYTES || size + others.sum::<usize>() > MAX_DESCRIPTIONS_BYTES {
            let why = "The topology description is too large for the coordinator to store.";
            let error = ErrorCode::StreamsTopologyDescriptionUpdateFailed;
            return Err(Refusal::new(error, why));
        }
        draft.seen.description = Some(update.description);
        self.streams_seen.insert(group_id, draft.seen);
        Ok(())
    }

    /// A member was silent, or has not given back what it must.
    pub(crate) fn streams_timer(
        &mut self,
        hard: &GroupCoordinatorState,
        (timer, group_id, member_id): (MemberTimer, Arc<str>, Arc<str>),
        out: &mut GroupDecision,
        now: Now,
    ) {
        let mut draft = self.streams_draft(hard, &group_id, now);
        let Some(member) = draft.group.member(&member_id).cloned() else {
            return;
        };
        if timer == MemberTimer::Session || member.current.state == MemberState::UnrevokedTasks {
            draft.remove(&member);
            // Should its tombstones not be stored, it is put out again; else there is nobody left to be put out.
            self.watch(&draft, &member_id, true);
            self.adopt_streams(draft, out);
        }
    }

    /// Starts the clocks of the members of a loaded partition.
    pub(crate) fn load_streams_groups(&mut self, hard: &GroupCoordinatorState, now: Now) {
        for (group_id, group) in hard.streams_groups() {
            let mut draft = self.streams_draft(hard, group_id, now);
            for member in group.members() {
                self.watch(&draft, &member.member_id, true);
            }
            // Members know numbers of the coordinator before: none of them is to be taken for one of these.
            draft.seen.endpoints_epoch = i32::try_from(now.wall.0 % (1 << 30)).unwrap_or(0);
            self.streams_seen.insert(group_id.clone(), draft.seen);
        }
    }
}

/// Members of other protocols do not get into a streams group.
pub(crate) fn refuse_streams_group(
    hard: &GroupCoordinatorState,
    request: &Request,
) -> Option<Reply> {
    match request {
        Request::JoinGroup(join) if !hard.streams_group(&join.group_id)?.is_empty() => {
            let error = ErrorCode::InconsistentGroupProtocol;
            Some(Reply::JoinGroup(JoinGroupReply::failed("", error)))
        }
        Request::ConsumerGroupHeartbeat(request) => {
            hard.streams_group(&request.group_id)?;
            let why = format!("Group {} is not a consumer group.", request.group_id);
            let refusal = Refusal::new(ErrorCode::GroupIdNotFound, why);
            let refused = ConsumerGroupHeartbeatReply::refused(refusal);
            Some(Reply::ConsumerGroupHeartbeat(refused))
        }
        _ => None,
    }
}

fn describe(group: &StreamsGroup, seen: Option<&Seen>) -> StreamsGroupDescription {
    let members = group.members().map(|member| {
        let progress = seen.and_then(|seen| seen.progress.get(&member.member_id));
        StreamsMemberDescription {
            member_id: member.member_id.clone(),
            epoch: member.current.epoch,
            metadata: member.metadata.clone(),
            progress: progress.cloned().unwrap_or_default(),
            assigned: member.current.assigned.keys().cloned().collect(),
            target: group.target(&member.member_id),
        }
    });
    let plan = seen.and_then(|seen| seen.plan.as_ref());
    let topology = group.topology.as_ref().map(|topology| match plan {
        Some(plan) if plan.is_ready() => Arc::new(plan.applied_to(topology)),
        _ => topology.clone(),
    });
    StreamsGroupDescription {
        state: group.state(),
        epoch: group.epoch(),
        assignment_epoch: group.target_metadata.epoch,
        topology,
        description: seen.and_then(|seen| seen.description.clone()),
        members: members.collect(),
    }
}

pub(crate) fn listed(group_id: &Arc<str>, group: &StreamsGroup) -> ListedGroup {
    ListedGroup {
        group_id: group_id.clone(),
        protocol_type: GROUP_TYPE.into(),
        state: group.state(),
        group_type: GROUP_TYPE,
    }
}

fn of_group(group_id: &Arc<str>, records: Vec<StreamsRecord>) -> Vec<Record> {
    let records = records.into_iter().map(|record| Record::Streams {
        group: group_id.clone(),
        record,
    });
    records.collect()
}

/// Tombstones for all that is left of a group that nobody is in, in Kafka's order.
pub(crate) fn delete(group_id: &Arc<str>) -> Vec<Record> {
    let records = vec![
        StreamsRecord::TargetMetadata(None),
        StreamsRecord::Group(None),
        StreamsRecord::Topology(None),
    ];
    of_group(group_id, records)
}
