//! A draft of a decision: a copy of the group, the records applied to it so far, and the cluster state that the decision needs.
//!
//! If the request succeeds, the shard takes over the draft's records and timers. Otherwise the draft is discarded without effect.

use std::sync::Arc;

use super::Seen;
use super::group::{ConsumerGroup, Member};
use super::records::{ConsumerRecord, GroupValue};
use super::{MemberTimer, cause, metadata_hash::metadata_hash};
use crate::GroupConfig;
use crate::heartbeats;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Now;
use dohle_base::types::TopicId;
use dohle_controller::image::MetadataImage;

/// Why a request is refused, in Kafka's words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub error: ErrorCode,
    pub message: String,
}

impl Refusal {
    pub fn new(error: ErrorCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { error, message }
    }
}

/// The topics and brokers there are; every change has another version.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub image: Arc<MetadataImage>,
    pub version: u64,
}

impl Cluster {
    /// Whether the topic that had this name and id is gone; another one may have the name. Of offsets that were committed without an id
    /// nobody knows, nor before the first metadata has come.
    pub fn has_lost(&self, name: &str, id: TopicId) -> bool {
        self.version > 0 && !id.is_zero() && self.image.topic_id(name) != Some(id)
    }
}

/// What a group has set for itself, or the broker for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupSettings {
    pub session_timeout_ms: i32,
    pub heartbeat_interval_ms: i32,
    pub assignment_interval_ms: i32,
}

/// What becomes of a member's deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimerChange {
    /// So many milliseconds from now.
    Set(i32),
    /// The same unless it runs already.
    SetOnce(i32),
    Cancel,
}

pub struct Draft {
    pub group_id: Arc<str>,
    pub group: ConsumerGroup,
    pub seen: Seen,
    /// What has last happened to a member, in words.
    pub by_member: Option<String>,
    pub records: Vec<ConsumerRecord>,
    pub timers: Vec<(MemberTimer, Arc<str>, TimerChange)>,
    pub now: Now,
    pub cluster: Cluster,
    pub config: Arc<GroupConfig>,
    pub settings: GroupSettings,
}

impl Draft {
    pub fn emit(&mut self, record: ConsumerRecord) {
        self.by_member = cause::of_record(&self.group, &record).or(self.by_member.take());
        self.group.replay(&record);
        self.records.push(record);
    }

    pub fn schedule(&mut self, timer: MemberTimer, member_id: &Arc<str>, delay_ms: i32) {
        let change = TimerChange::Set(delay_ms);
        self.timers.push((timer, member_id.clone(), change));
    }

    /// A classic member has so long to join again, from when it was first told.
    pub fn schedule_join(&mut self, member: &Member) {
        let change = TimerChange::SetOnce(member.metadata.rebalance_timeout_ms);
        self.timers
            .push((MemberTimer::Join, member.member_id.clone(), change));
    }

    pub fn cancel(&mut self, timer: MemberTimer, member_id: &Arc<str>) {
        self.timers
            .push((timer, member_id.clone(), TimerChange::Cancel));
    }

    pub fn member(&self, member_id: &str) -> Result<Arc<Member>, Refusal> {
        let member = self.group.member(member_id).cloned();
        member.ok_or_else(|| heartbeats::no_member(member_id, &self.group_id))
    }

    /// The static member, if it is there and the request comes from who it is now.
    pub fn static_member(
        &self,
        instance_id: &str,
        member_id: &str,
    ) -> Result<Arc<Member>, Refusal> {
        let Some(member) = self.group.static_member(instance_id).cloned() else {
            return Err(heartbeats::no_instance(instance_id));
        };
        if *member.member_id != *member_id {
            return Err(heartbeats::fenced_instance(
                member_id,
                instance_id,
                &member.member_id,
            ));
        }
        Ok(member)
    }

    /// Whether topics have changed since the group looked, or what it saw then was never stored.
    pub fn has_new_metadata(&self) -> bool {
        self.seen.version != self.cluster.version || self.group.epoch < self.seen.epoch
    }

    /// Begins a new epoch if it must, or if anything about the group's topics has changed.
    pub fn update_epoch(&mut self, must: bool) {
        let hash = metadata_hash(&self.group.subscribed_topics(), &self.cluster.image);
        if must || hash != self.group.metadata_hash {
            self.emit(ConsumerRecord::Group(Some(GroupValue {
                epoch: self.group.epoch + 1,
                metadata_hash: hash,
            })));
            self.seen.changed_at = self.now.tick;
        }
        self.seen.version = self.cluster.version;
        self.seen.epoch = self.group.epoch;
        if self.group.has_partition_metadata {
            self.emit(ConsumerRecord::PartitionMetadata(false));
        }
    }
}
