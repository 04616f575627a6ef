//! The group coordinator's commands and replies for streams groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::description::TopologyDescription;
use super::records::{Endpoint, MemberMetadata};
use super::task::{Duties, TaskOffsets};
use super::topology::{InternalTopic, Topology};
use crate::consumer::Refusal;
use dohle_base::error::ErrorCode;

#[derive(Debug, Clone)]
pub enum StreamsRequest {
    Heartbeat(Box<StreamsHeartbeat>),
    Describe(Vec<Arc<str>>),
    UpdateDescription(UpdateDescription),
}

/// A field that is `None`, or a timeout of -1, is unchanged since the previous heartbeat.
#[derive(Debug, Clone, Default)]
pub struct StreamsHeartbeat {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    /// 0 to join, -1 to leave, -2 to leave temporarily as a static member.
    pub member_epoch: i32,
    /// The epoch of the endpoint information that the member has.
    pub endpoints_epoch: i32,
    pub instance_id: Option<Arc<str>>,
    pub rack_id: Option<Arc<str>>,
    pub rebalance_timeout_ms: i32,
    /// Sent when the member joins.
    pub topology: Option<Arc<Topology>>,
    /// The tasks that the member currently owns.
    pub owned: Option<Duties>,
    pub process_id: Option<Arc<str>>,
    pub endpoint: Option<Endpoint>,
    pub tags: Option<BTreeMap<Arc<str>, Arc<str>>>,
    /// The changelog offsets of the member's local task state, and the changelogs' end offsets.
    pub offsets: Option<TaskOffsets>,
    pub end_offsets: Option<TaskOffsets>,
    pub shutdown_application: bool,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    /// Version 1 and later: the member can be told about missing tags, and asked for a topology description.
    pub is_of_version_1: bool,
}

#[derive(Debug, Clone)]
pub struct UpdateDescription {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    pub topology_epoch: i32,
    pub description: Arc<TopologyDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamsReply {
    Heartbeat(Result<StreamsHeartbeatReply, Refusal>),
    Describe(Vec<(Arc<str>, Result<StreamsGroupDescription, Refusal>)>),
    UpdateDescription(Result<(), Refusal>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusCode {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

/// A condition that is reported to a member but is not an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub code: StatusCode,
    pub detail: String,
}

impl Status {
    pub fn new(code: StatusCode, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { code, detail }
    }
}

/// Partitions by the names of their topics.
pub type NamedPartitions = BTreeMap<Arc<str>, Vec<i32>>;

/// The partitions whose state can be queried at an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Served {
    pub active: NamedPartitions,
    pub standby: NamedPartitions,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamsHeartbeatReply {
    pub member_id: Arc<str>,
    pub member_epoch: i32,
    pub heartbeat_interval_ms: i32,
    pub task_offset_interval_ms: i32,
    /// Not set for a member that is leaving.
    pub acceptable_recovery_lag: Option<i64>,
    pub statuses: Vec<Status>,
    /// `None` means unchanged.
    pub assignment: Option<Duties>,
    pub wants_description: bool,
    pub endpoints_epoch: i32,
    /// `None` means unchanged.
    pub endpoints: Option<BTreeMap<Endpoint, Served>>,
    /// Topics to create on the member's behalf.
    pub missing_topics: Vec<InternalTopic>,
}

/// A member's last report on its local task state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    pub offsets: TaskOffsets,
    pub end_offsets: TaskOffsets,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsGroupDescription {
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub topology: Option<Arc<Topology>>,
    pub description: Option<Arc<TopologyDescription>>,
    pub members: Vec<StreamsMemberDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsMemberDescription {
    pub member_id: Arc<str>,
    pub epoch: i32,
    pub metadata: Arc<MemberMetadata>,
    pub progress: Arc<Progress>,
    pub assigned: Duties,
    pub target: Arc<Duties>,
}

/// An error without a message.
pub fn plain(error: ErrorCode) -> Refusal {
    Refusal::new(error, "")
}

impl StreamsRequest {
    /// The response when the request cannot reach the shard.
    pub fn refuse(&self, error: ErrorCode) -> StreamsReply {
        match self {
            Self::Heartbeat(_) => StreamsReply::Heartbeat(Err(plain(error))),
            Self::Describe(ids) => {
                let groups = ids.iter().map(|id| (id.clone(), Err(plain(error))));
                StreamsReply::Describe(groups.collect())
            }
            Self::UpdateDescription(_) => StreamsReply::UpdateDescription(Err(plain(error))),
        }
    }
}

impl StreamsReply {
    /// Converts this reply into an error because its records did not commit.
    pub fn failed(self, error: ErrorCode) -> Self {
        match self {
            Self::Heartbeat(_) => Self::Heartbeat(Err(plain(error))),
            Self::Describe(groups) => {
                let groups = groups.into_iter().map(|(id, _)| (id, Err(plain(error))));
                Self::Describe(groups.collect())
            }
            Self::UpdateDescription(_) => Self::UpdateDescription(Err(plain(error))),
        }
    }
}
