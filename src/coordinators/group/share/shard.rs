//! The share group part of a group coordinator shard: turns requests and expired timers into drafts, and drafts into records.

use std::sync::Arc;

use super::command::{
    ShareGroupDescription, ShareGroupHeartbeat, ShareGroupHeartbeatReply, ShareMemberDescription,
    ShareReply, ShareRequest,
};
use super::group::{Member, ShareGroup};
use super::heartbeat::Draft;
use super::records::ShareRecord;
use crate::command::{
    ConsumerGroupHeartbeatReply, DescribedPartitions, JoinGroupReply, OffsetDeleteReply, Reply,
    Request,
};
use crate::consumer::{Cluster, Refusal};
use crate::coordinator::{Release, ReplyToken};
use crate::records::Record;
use crate::server_assigned::{Group, log_records};
use crate::shard::GroupCoordinatorShard;
use crate::{GroupCoordinatorState, GroupDecision};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Now;
use dohle_base::types::TopicId;
use dohle_controller::records::ConfigResourceType;

/// The group that an administrative request changes.
#[derive(Clone, Copy)]
enum Target<'a> {
    Existing(&'a Arc<str>),
    CreatedIfMissing(&'a Arc<str>),
}

impl GroupCoordinatorShard {
    /// A draft of the existing group, or of a new one.
    fn share_draft(&self, hard: &GroupCoordinatorState, group_id: &Arc<str>, now: Now) -> Draft {
        let image = &self.cluster.image;
        let overrides = image.configs(ConfigResourceType::Group, group_id);
        let brokers = image.configs(ConfigResourceType::Broker, "");
        let settings = self.config.share.settings(overrides, brokers);
        let seen = self.share_seen.get(group_id).copied().unwrap_or_default();
        self.new_draft(group_id, hard.share_group(group_id), seen, settings, now)
    }

    fn adopt_share(&mut self, draft: Draft, out: &mut GroupDecision) {
        let (group_id, seen) = self.adopt_draft(draft, out);
        self.share_seen.insert(group_id, seen);
    }

    /// Whether a share group has this ID, or `may_create` is set and the ID is unused.
    fn is_share_group(&self, hard: &GroupCoordinatorState, id: &str, may_create: bool) -> bool {
        let is_unused = self.group(id).is_none() && !hard.is_not_classic(id);
        hard.share_group(id).is_some() || may_create && is_unused
    }

    pub(crate) fn share_request(
        &mut self,
        hard: &GroupCoordinatorState,
        token: ReplyToken,
        request: ShareRequest,
        now: Now,
    ) -> GroupDecision {
        let mut out = GroupDecision::default();
        let reply = match request {
            ShareRequest::Heartbeat(request) => {
                let reply = self.share_heartbeat(hard, &request, &mut out, now);
                ShareReply::Heartbeat(reply.unwrap_or_else(ShareGroupHeartbeatReply::refused))
            }
            ShareRequest::Describe(ids) => {
                let groups = ids.into_iter().map(|id| match hard.share_group(&id) {
                    Some(group) => describe(id, group, &self.cluster),
                    None => {
                        let refusal = self.group_not_found::<ShareGroup>(hard, &id, false);
                        ShareGroupDescription::refused(id, refusal)
                    }
                });
                ShareReply::Describe(groups.collect())
            }
            ShareRequest::StateTopics(id) => {
                let group = hard.share_group(&id);
                let topics = group.map(|group| &group.state_topics.initialized);
                let topics = topics.into_iter().flatten();
                let topics = topics.map(|(topic, named)| (*topic, named.partitions.clone()));
                ShareReply::StateTopics(topics.collect_map())
            }
            ShareRequest::AlterOffsets(request) => {
                let id = request.group_id.clone();
                let changed = self.change_share(
                    hard,
                    Target::CreatedIfMissing(&id),
                    &mut out,
                    now,
                    |draft| draft.alter_offsets(&request),
                );
                ShareReply::AlterOffsets(changed)
            }
            ShareRequest::DeleteOffsets { group_id, topics } => {
                let changed =
                    self.change_share(hard, Target::Existing(&group_id), &mut out, now, |draft| {
                        draft.delete_offsets(topics.as_deref())
                    });
                ShareReply::DeleteOffsets(changed)
            }
            ShareRequest::Initialized {
                group_id,
                partitions,
                is_done,
            } => ShareReply::Done(self.change_share(
                hard,
                Target::Existing(&group_id),
                &mut out,
                now,
                |draft| {
                    draft.initialized(&partitions, is_done);
                    Ok(())
                },
            )),
            ShareRequest::OffsetsDeleted { group_id, topics } => ShareReply::Done(
                self.change_share(hard, Target::Existing(&group_id), &mut out, now, |draft| {
                    draft.offsets_deleted(&topics);
                    Ok(())
                }),
            ),
        };
        out.reply(token, Reply::Share(reply), Release::WhenCommitted);
        out
    }

    fn change_share<T>(
        &mut self,
        hard: &GroupCoordinatorState,
        target: Target<'_>,
        out: &mut GroupDecision,
        now: Now,
        change: impl FnOnce(&mut Draft) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let (group_id, may_create) = match target {
            Target::Existing(id) => (id, false),
            Target::CreatedIfMissing(id) => (id, true),
        };
        if !self.is_share_group(hard, group_id, may_create) {
            return Err(self.group_not_found::<ShareGroup>(hard, group_id, false));
        }
        let mut draft = self.share_draft(hard, group_id, now);
        let changed = change(&mut draft)?;
        self.adopt_share(draft, out);
        Ok(changed)
    }

    fn share_heartbeat(
        &mut self,
        hard: &GroupCoordinatorState,
        request: &ShareGroupHeartbeat,
        out: &mut GroupDecision,
        now: Now,
    ) -> Result<ShareGroupHeartbeatReply, Refusal> {
        let (group_id, member_id) = (&request.group_id, &request.member_id);
        if !self.is_share_group(hard, group_id, request.member_epoch == 0) {
            return Err(self.group_not_found::<ShareGroup>(
                hard,
                group_id,
                request.member_epoch > 0,
            ));
        }
        let mut draft = self.share_draft(hard, group_id, now);
        if request.member_epoch >= 0 {
            let reply = draft.heartbeat(request)?;
            self.adopt_share(draft, out);
            return Ok(reply);
        }
        draft.member(member_id)?;
        draft.remove(member_id);
        draft.cancel(ShareGroup::SESSION_TIMER, member_id);
        self.adopt_share(draft, out);
        Ok(ShareGroupHeartbeatReply {
            member_id: Some(member_id.clone()),
            member_epoch: request.member_epoch,
            ..ShareGroupHeartbeatReply::failed(ErrorCode::None)
        })
    }

    /// Called when a member's session expires.
    pub(crate) fn share_timer(
        &mut self,
        hard: &GroupCoordinatorState,
        group_id: &Arc<str>,
        member_id: &Arc<str>,
        out: &mut GroupDecision,
        now: Now,
    ) {
        let mut draft = self.share_draft(hard, group_id, now);
        if draft.group.member(member_id).is_some() {
            draft.remove(member_id);
            // Restart the session timer, so that the removal is retried if the tombstones are not stored.
            draft.renew_session(member_id);
            self.adopt_share(draft, out);
        }
    }

    /// Starts the members' timers after the partition has loaded.
    pub(crate) fn load_share_groups(&mut self, hard: &GroupCoordinatorState, now: Now) {
        for (group_id, group) in hard.share_groups() {
            let mut draft = self.share_draft(hard, group_id, now);
            for member in group.members() {
                draft.renew_session(&member.member_id);
            }
            self.adopt_share(draft, &mut GroupDecision::default());
        }
    }

    /// Removes deleted topics from share groups. The share coordinator's state is deleted with the topics.
    pub(crate) fn forget_share_topics(
        &mut self,
        hard: &GroupCoordinatorState,
        is_gone: impl Fn(TopicId) -> bool,
        out: &mut GroupDecision,
        now: Now,
    ) {
        for group_id in hard.share_groups().keys() {
            let mut draft = self.share_draft(hard, group_id, now);
            draft.forget_topics(&is_gone);
            if !draft.records.is_empty() {
                self.adopt_share(draft, out);
            }
        }
    }
}

/// Rejects requests that do not apply to share groups, which have no generations and commit no offsets.
pub(crate) fn refuse_share_group(hard: &GroupCoordinatorState, request: &Request) -> Option<Reply> {
    let is_share = |group_id: &Arc<str>| hard.share_group(group_id).is_some();
    let error = ErrorCode::GroupIdNotFound;
    match request {
        Request::JoinGroup(join) if is_share(&join.group_id) => {
            let error = ErrorCode::InconsistentGroupProtocol;
            Some(Reply::JoinGroup(JoinGroupReply::failed("", error)))
        }
        Request::ConsumerGroupHeartbeat(request) if is_share(&request.group_id) => {
            let reason = format!("Group {} is not a consumer group.", request.group_id);
            let refused = ConsumerGroupHeartbeatReply::refused(Refusal::new(error, reason));
            Some(Reply::ConsumerGroupHeartbeat(refused))
        }
        Request::OffsetCommit(commit) if is_share(&commit.group_id) => {
            Some(Reply::OffsetCommit(commit.all_partitions(error)))
        }
        Request::TxnOffsetCommit(txn) if is_share(&txn.commit.group_id) => {
            Some(Reply::OffsetCommit(txn.commit.all_partitions(error)))
        }
        Request::OffsetDelete(delete) if is_share(&delete.group_id) => {
            let topics = Vec::new();
            Some(Reply::OffsetDelete(OffsetDeleteReply { error, topics }))
        }
        _ => None,
    }
}

fn describe(group_id: Arc<str>, group: &ShareGroup, cluster: &Cluster) -> ShareGroupDescription {
    let describe_member = |member: &Arc<Member>| {
        let assigned = member.current.assigned.iter();
        let assigned = assigned.filter_map(|(id, partitions)| {
            let topic = cluster.image.topic_by_id(*id)?;
            Some(DescribedPartitions {
                topic_id: *id,
                topic: topic.name.clone(),
                partitions: partitions.iter().copied().collect(),
            })
        });
        ShareMemberDescription {
            member_id: member.member_id.clone(),
            epoch: member.current.epoch,
            metadata: member.metadata.clone(),
            assigned: assigned.collect(),
        }
    };
    ShareGroupDescription {
        group_id,
        error: ErrorCode::None,
        message: None,
        state: group.state(),
        epoch: group.epoch,
        assignment_epoch: group.target_metadata.epoch,
        members: group.members().map(describe_member).collect(),
    }
}

/// Tombstones for an empty group's remaining records, in an order that is valid for replay.
pub(crate) fn delete(group_id: &Arc<str>) -> Vec<Record> {
    let records = [
        ShareRecord::TargetMetadata(None),
        ShareRecord::State(None),
        ShareRecord::Group(None),
    ];
    log_records::<ShareGroup>(group_id, records)
}
