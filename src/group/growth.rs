//! Estimates how much a request would enlarge a shard's state, before the request is decided.
//!
//! Heartbeats, rebalances and commits of known members and partitions never count as growth, so running applications continue when memory is short.

use std::sync::Arc;

use crate::command::{JoinGroup, OffsetCommit, Request, SyncGroup};
use crate::coordinator::Growth;
use crate::heap_size::HeapSize;
use crate::offset_store::ENTRY_BYTES;
use crate::server_assigned::Group;
use crate::share::command::ShareRequest;
use crate::streams::command::StreamsRequest;
use crate::{GroupCoordinatorShard, GroupCoordinatorState};

/// A new member, without its subscription.
const MEMBER_BYTES: usize = 1 << 10;
/// Subscriptions, assignments and commit metadata vary in size during normal operation. They count as growth only if they grow beyond these sizes.
const ORDINARY_SUBSCRIPTION_BYTES: usize = 16 << 10;
const ORDINARY_COMMIT_METADATA_BYTES: usize = 128;

impl GroupCoordinatorShard {
    pub fn growth(&self, hard: &GroupCoordinatorState, request: &Request) -> Growth {
        match self.added_bytes(hard, request) {
            None | Some((_, 0)) => Growth::None,
            Some((group_id, bytes)) if hard.knows(group_id) => Growth::Existing(bytes),
            Some(_) => Growth::NewEntry,
        }
    }

    /// Returns the group id and the bytes.
    fn added_bytes<'a>(
        &self,
        hard: &GroupCoordinatorState,
        request: &'a Request,
    ) -> Option<(&'a Arc<str>, usize)> {
        Some(match request {
            Request::JoinGroup(join) => (&join.group_id, self.join_bytes(hard, join)),
            Request::SyncGroup(sync) => (&sync.group_id, assignment_bytes(hard, sync)),
            Request::OffsetCommit(commit) => (&commit.group_id, commit_bytes(hard, commit)),
            Request::TxnOffsetCommit(txn) => {
                (&txn.commit.group_id, commit_bytes(hard, &txn.commit))
            }
            Request::ConsumerGroupHeartbeat(heartbeat) => {
                let group = hard.consumer_group(&heartbeat.group_id);
                let replaced =
                    group.and_then(|group| group.static_member(heartbeat.instance_id.as_ref()?));
                let member_id = replaced.map_or(&heartbeat.member_id, |member| &member.member_id);
                let bytes = heartbeat.subscribed_topic_names.heap_bytes();
                (
                    &heartbeat.group_id,
                    heartbeat_bytes(group, member_id, heartbeat.member_epoch, bytes),
                )
            }
            Request::Share(request) => match &**request {
                ShareRequest::Heartbeat(heartbeat) => {
                    let group = hard.share_group(&heartbeat.group_id);
                    let bytes = heartbeat.subscribed_topic_names.heap_bytes();
                    (
                        &heartbeat.group_id,
                        heartbeat_bytes(group, &heartbeat.member_id, heartbeat.member_epoch, bytes),
                    )
                }
                ShareRequest::AlterOffsets(alter) => {
                    (&alter.group_id, alter.topics.len() * ENTRY_BYTES)
                }
                _ => return None,
            },
            Request::Streams(StreamsRequest::Heartbeat(heartbeat)) => {
                let group = hard.streams_group(&heartbeat.group_id);
                let bytes = heartbeat.tags.heap_bytes();
                (
                    &heartbeat.group_id,
                    heartbeat_bytes(group, &heartbeat.member_id, heartbeat.member_epoch, bytes),
                )
            }
            Request::Streams(StreamsRequest::UpdateDescription(update)) => {
                (&update.group_id, update.description.size())
            }
            _ => return None,
        })
    }

    fn join_bytes(&self, hard: &GroupCoordinatorState, join: &JoinGroup) -> usize {
        let classic = self.group(&join.group_id).and_then(|group| {
            let replaced = join
                .group_instance_id
                .as_ref()
                .and_then(|id| group.static_member_id(id));
            Some(
                group
                    .member(replaced.unwrap_or(&join.member_id))?
                    .protocols
                    .heap_bytes(),
            )
        });
        let stored =
            classic.or_else(|| stored_bytes(hard.consumer_group(&join.group_id), &join.member_id));
        member_bytes(stored, join.protocols.heap_bytes())
    }
}

fn stored_bytes<G: Group>(group: Option<&G>, member_id: &str) -> Option<usize> {
    Some(group?.membership().member(member_id)?.metadata.heap_bytes())
}

fn heartbeat_bytes<G: Group>(
    group: Option<&G>,
    member_id: &str,
    epoch: i32,
    subscription_bytes: usize,
) -> usize {
    match stored_bytes(group, member_id) {
        // Only epoch 0 joins. An unknown member with another epoch must learn that it was removed.
        None if epoch != 0 => 0,
        stored => member_bytes(stored, subscription_bytes),
    }
}

/// `stored` is `None` for a new member.
fn member_bytes(stored: Option<usize>, subscription_bytes: usize) -> usize {
    match stored {
        Some(stored) => subscription_bytes.saturating_sub(stored.max(ORDINARY_SUBSCRIPTION_BYTES)),
        None => MEMBER_BYTES + subscription_bytes,
    }
}

/// Compares the totals, because a rebalance can give one member the partitions of all others.
fn assignment_bytes(hard: &GroupCoordinatorState, sync: &SyncGroup) -> usize {
    let large: usize = sync
        .assignments
        .iter()
        .map(|(_, assignment)| member_bytes(Some(0), assignment.len()))
        .sum();
    if large == 0 {
        return 0;
    }
    large.saturating_sub(
        hard.groups()
            .get(&sync.group_id)
            .map_or(0, HeapSize::heap_bytes),
    )
}

fn commit_bytes(hard: &GroupCoordinatorState, commit: &OffsetCommit) -> usize {
    let mut bytes = 0;
    for topic in &commit.topics {
        for offset in &topic.partitions {
            let metadata_bytes = offset.metadata.len();
            bytes += match hard
                .offset_store()
                .get(&commit.group_id, &topic.name, offset.partition)
            {
                Some(stored) => metadata_bytes.saturating_sub(
                    stored
                        .value
                        .metadata
                        .len()
                        .max(ORDINARY_COMMIT_METADATA_BYTES),
                ),
                None => ENTRY_BYTES + metadata_bytes,
            };
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_assignments_count_as_growth() {
        let added = |bytes: usize| {
            let sync = SyncGroup {
                group_id: "g".into(),
                generation: 1,
                member_id: "m".into(),
                group_instance_id: None,
                protocol_type: None,
                protocol_name: None,
                assignments: vec![("m".into(), vec![0_u8; bytes].into())],
            };
            assignment_bytes(&GroupCoordinatorState::default(), &sync)
        };
        assert_eq!(
            [1000, ORDINARY_SUBSCRIPTION_BYTES + 500].map(added),
            [0, 500]
        );
    }
}
