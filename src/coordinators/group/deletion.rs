//! Removes deleted or replaced groups from a shard, and the groups' state for deleted topics.

use std::sync::Arc;

use super::{GroupCoordinatorState, GroupDecision, Pending, consumer, offsets, share, streams};
use crate::classic::ClassicGroupState as State;
use crate::records::Record;
use crate::shard::GroupCoordinatorShard;
use crate::share::ShareRecord;
use crate::streams::StreamsRecord;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Now;
use dohle_base::types::TopicId;
use dohle_controller::image::MetadataImage;

/// Whether a newer group has taken the id of a share or streams group. This can happen because a release that does not support these group types
/// treats their ids as unused.
pub(crate) fn is_replaced(hard: &GroupCoordinatorState, id: &str) -> bool {
    let is_taken = hard.groups().contains_key(id) || hard.consumer_group(id).is_some();
    match hard.share_group(id) {
        // A share group commits no offsets, so any offsets belong to another group.
        Some(_) => is_taken || hard.offset_store().has_group(id),
        None => is_taken && hard.streams_group(id).is_some(),
    }
}

/// Tombstones for all replaced groups and their members. The offsets are kept, because they now belong to the newer groups.
pub(crate) fn replaced(hard: &GroupCoordinatorState) -> Vec<Record> {
    let mut records = Vec::new();
    let groups = hard.share_groups().iter();
    for (id, group) in groups.filter(|(id, _)| is_replaced(hard, id)) {
        let members = group.members().flat_map(|member| {
            [
                ShareRecord::Current(member.member_id.clone(), None),
                ShareRecord::Target(member.member_id.clone(), None),
                ShareRecord::Member(member.member_id.clone(), None),
            ]
        });
        records.extend(members.map(|record| Record::Share {
            group: id.clone(),
            record,
        }));
        records.extend(share::delete(id));
    }
    let groups = hard.streams_groups().iter();
    for (id, group) in groups.filter(|(id, _)| is_replaced(hard, id)) {
        let members = group.members().flat_map(|member| {
            [
                StreamsRecord::Current(member.member_id.clone(), None),
                StreamsRecord::Target(member.member_id.clone(), None),
                StreamsRecord::Member(member.member_id.clone(), None),
            ]
        });
        records.extend(members.map(|record| Record::Streams {
            group: id.clone(),
            record,
        }));
        records.extend(streams::delete(id));
    }
    records
}

impl GroupCoordinatorShard {
    pub fn delete_groups(
        &mut self,
        hard: &GroupCoordinatorState,
        ids: Vec<Arc<str>>,
        out: &mut GroupDecision,
        now: Now,
    ) -> Vec<(Arc<str>, ErrorCode)> {
        let mut results = Vec::with_capacity(ids.len());
        let mut removed = Vec::new();
        for id in ids {
            if let Some(group) = hard.consumer_group(&id) {
                let error = match group.is_empty() {
                    true => ErrorCode::None,
                    false => ErrorCode::NonEmptyGroup,
                };
                if group.is_empty() {
                    let (_, mut turn) = self.parts(&id, out, now);
                    offsets::delete_all(hard, &id, &mut turn);
                    out.records.extend(consumer::delete(&id, group));
                }
                results.push((id, error));
                continue;
            }
            if let Some(group) = hard.share_group(&id) {
                let error = match group.is_empty() {
                    true => ErrorCode::None,
                    false => ErrorCode::NonEmptyGroup,
                };
                if group.is_empty() {
                    out.records.extend(share::delete(&id));
                }
                results.push((id, error));
                continue;
            }
            if let Some(group) = hard.streams_group(&id) {
                let error = match group.is_empty() {
                    true => ErrorCode::None,
                    false => ErrorCode::NonEmptyGroup,
                };
                if group.is_empty() {
                    let (_, mut turn) = self.parts(&id, out, now);
                    offsets::delete_all(hard, &id, &mut turn);
                    out.records.extend(streams::delete(&id));
                }
                results.push((id, error));
                continue;
            }
            let error = match self.group(&id) {
                None => ErrorCode::GroupIdNotFound,
                Some(group) if !group.is(State::Empty) => ErrorCode::NonEmptyGroup,
                Some(_) => ErrorCode::None,
            };
            if error == ErrorCode::None {
                let (_, mut turn) = self.parts(&id, out, now);
                offsets::delete_all(hard, &id, &mut turn);
                out.records.push(Record::tombstone_of_group(&id));
                removed.extend(self.remove(&id));
            }
            results.push((id, error));
        }
        out.pending = (!removed.is_empty()).then_some(Pending::Removed(removed));
        results
    }

    pub fn delete_topics(
        &mut self,
        hard: &GroupCoordinatorState,
        topics: &[(Arc<str>, TopicId)],
        now: Now,
    ) -> GroupDecision {
        let mut out = GroupDecision {
            splittable: true,
            ..GroupDecision::default()
        };
        let cluster = self.cluster.clone();
        let (_, mut turn) = self.parts("", &mut out, now);
        offsets::delete_topics(hard, &cluster, topics, &mut turn);
        let is_gone = |id| topics.iter().any(|(_, gone)| *gone == id);
        self.forget_share_topics(hard, is_gone, &mut out, now);
        out
    }

    /// Applies new cluster metadata. The first call also finds the topics that were deleted before the shard loaded. The shard is notified separately
    /// of later deletions.
    pub fn on_new_metadata(
        &mut self,
        hard: &GroupCoordinatorState,
        image: Arc<MetadataImage>,
        now: Now,
    ) -> GroupDecision {
        let is_first = self.cluster.version == 0;
        self.cluster.image = image;
        self.cluster.version += 1;
        let mut out = GroupDecision {
            splittable: true,
            ..GroupDecision::default()
        };
        if is_first {
            let cluster = self.cluster.clone();
            let (_, mut turn) = self.parts("", &mut out, now);
            offsets::delete_lost_topics(hard, &cluster, &mut turn);
            let is_gone = |id| cluster.image.topic_by_id(id).is_none();
            self.forget_share_topics(hard, is_gone, &mut out, now);
        }
        out
    }
}
