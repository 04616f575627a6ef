//! The group coordinator's commands and replies for share groups.
//!
//! Delivery state belongs to the share coordinator, which may be on another broker. A reply lists the work for the share coordinator, and
//! the caller reports the result back.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::records::MemberMetadata;
use crate::command::{DescribedPartitions, append_error_for_clients};
use crate::consumer::{Refusal, TopicPartitions};
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicId;

#[derive(Debug, Clone)]
pub enum ShareRequest {
    Heartbeat(ShareGroupHeartbeat),
    Describe(Vec<Arc<str>>),
    /// The share coordinator has initialized the group's state for these partitions, or failed to.
    Initialized {
        group_id: Arc<str>,
        partitions: TopicPartitions,
        is_done: bool,
    },
    /// Lists the partitions in which the group has state.
    StateTopics(Arc<str>),
    /// Resets the start offsets of an empty group, given by topic and partition.
    AlterOffsets(AlterOffsets),
    /// Deletes an empty group's offsets for these topics. `None` means all topics.
    DeleteOffsets {
        group_id: Arc<str>,
        topics: Option<Vec<Arc<str>>>,
    },
    /// The share coordinator has deleted its state for these topics.
    OffsetsDeleted {
        group_id: Arc<str>,
        topics: Vec<TopicId>,
    },
}

/// A field that is `None` is unchanged since the previous heartbeat.
#[derive(Debug, Clone)]
pub struct ShareGroupHeartbeat {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    /// 0 to join, -1 to leave.
    pub member_epoch: i32,
    pub rack_id: Option<Arc<str>>,
    pub subscribed_topic_names: Option<Vec<Arc<str>>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
}

#[derive(Debug, Clone)]
pub struct AlterOffsets {
    pub group_id: Arc<str>,
    pub topics: BTreeMap<Arc<str>, BTreeMap<i32, i64>>,
}

/// A request for the share coordinator to initialize a group's partitions, each with its start offset. -1 leaves the start offset unset.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InitializeState {
    pub state_epoch: i32,
    pub partitions: BTreeMap<TopicId, BTreeMap<i32, i64>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareReply {
    Heartbeat(ShareGroupHeartbeatReply),
    Describe(Vec<ShareGroupDescription>),
    Done(Result<(), Refusal>),
    /// The partitions that have state, by topic.
    StateTopics(TopicPartitions),
    AlterOffsets(Result<InitializeState, Refusal>),
    /// The partitions to delete, by topic. Topics without state are omitted.
    DeleteOffsets(Result<TopicPartitions, Refusal>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroupHeartbeatReply {
    pub error: ErrorCode,
    pub message: Option<String>,
    pub member_id: Option<Arc<str>>,
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    /// `None` means unchanged.
    pub assignment: Option<TopicPartitions>,
    pub initialize: Option<InitializeState>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroupDescription {
    pub group_id: Arc<str>,
    pub error: ErrorCode,
    pub message: Option<String>,
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub members: Vec<ShareMemberDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareMemberDescription {
    pub member_id: Arc<str>,
    pub epoch: i32,
    pub metadata: Arc<MemberMetadata>,
    pub assigned: Vec<DescribedPartitions>,
}

impl ShareGroupHeartbeatReply {
    pub fn refused(refusal: Refusal) -> Self {
        let message = Some(refusal.message).filter(|message| !message.is_empty());
        Self {
            message,
            ..Self::failed(refusal.error)
        }
    }

    pub fn failed(error: ErrorCode) -> Self {
        Self {
            error,
            message: None,
            member_id: None,
            member_epoch: 0,
            heartbeat_interval_ms: 0,
            assignment: None,
            initialize: None,
        }
    }
}

impl ShareGroupDescription {
    pub fn refused(group_id: Arc<str>, refusal: Refusal) -> Self {
        Self {
            message: Some(refusal.message),
            ..Self::failed(group_id, refusal.error)
        }
    }

    pub fn failed(group_id: Arc<str>, error: ErrorCode) -> Self {
        Self {
            group_id,
            error,
            message: None,
            state: "",
            epoch: 0,
            assignment_epoch: 0,
            members: Vec::new(),
        }
    }
}

impl ShareRequest {
    /// The response when the request cannot reach the shard.
    pub fn refuse(&self, error: ErrorCode) -> ShareReply {
        match self {
            Self::Heartbeat(_) => ShareReply::Heartbeat(ShareGroupHeartbeatReply::failed(error)),
            Self::Describe(ids) => {
                let failed = ids
                    .iter()
                    .map(|id| ShareGroupDescription::failed(id.clone(), error));
                ShareReply::Describe(failed.collect())
            }
            Self::StateTopics(_) | Self::Initialized { .. } | Self::OffsetsDeleted { .. } => {
                ShareReply::Done(Err(Refusal::new(error, "")))
            }
            Self::AlterOffsets(_) => ShareReply::AlterOffsets(Err(Refusal::new(error, ""))),
            Self::DeleteOffsets { .. } => ShareReply::DeleteOffsets(Err(Refusal::new(error, ""))),
        }
    }
}

impl ShareReply {
    /// Converts this reply into an error because its records did not commit.
    pub fn failed(self, error: ErrorCode) -> Self {
        let error = append_error_for_clients(error);
        let refused = || Refusal::new(error, "");
        match self {
            Self::Heartbeat(_) => Self::Heartbeat(ShareGroupHeartbeatReply::failed(error)),
            Self::Describe(groups) => {
                let failed = groups
                    .into_iter()
                    .map(|group| ShareGroupDescription::failed(group.group_id, error));
                Self::Describe(failed.collect())
            }
            Self::Done(_) | Self::StateTopics(_) => Self::Done(Err(refused())),
            Self::AlterOffsets(_) => Self::AlterOffsets(Err(refused())),
            Self::DeleteOffsets(_) => Self::DeleteOffsets(Err(refused())),
        }
    }
}
