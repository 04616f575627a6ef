//! The controller's commands and replies. Both are sent between nodes (in ZAB's REQUEST), so both are CBOR arrays with explicit field
//! numbers and follow the compatibility rules in `records`.
//!
//! Commands are already authorized: a command contains only operations that its sender may perform.

mod constructors;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use uuid::Uuid;

use crate::brokers::disk_health::DiskReports;
use crate::brokers::vetting::hand_over::HandOver;
use crate::image::delta::ConfigResource;
use crate::links::LinkCommand;
use crate::links::restored_source::FollowRestore;
use crate::partitions::quorum::AlterQuorum;
use crate::records::services::RecordSwap;
use crate::records::{
    BrokerEndpoint, DirectoryId, FeatureLevelRecord, SupportedFeature, uuid_bytes,
};
use crate::recovery::topic_restore::RestoreCommand;
use crate::security::security_changes::{SecurityCommand, SecurityReply};
use crate::tiers::TierCommand;
use crate::tiers::ownership::OwnershipCommand;
use dohle_base::config::ConfigText;
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, ProducerId, TopicId, Zxid};
use dohle_security::token_bucket::Payer;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Command {
    /// The first command of a new cluster.
    #[n(0)]
    FormatCluster(#[n(0)] FormatCluster),
    #[n(1)]
    RegisterBroker(#[n(0)] RegisterBroker),
    #[n(2)]
    ChangeBroker(#[n(0)] ChangeBroker),
    #[n(3)]
    UnregisterBroker(#[n(0)] NodeId),
    #[n(4)]
    CreateTopics(#[n(0)] CreateTopics),
    #[n(5)]
    DeleteTopics(#[n(0)] Vec<TopicId>),
    #[n(6)]
    CreatePartitions(#[n(0)] CreatePartitions),
    /// AlterConfigs: removes every override that the command does not list.
    #[n(7)]
    ReplaceConfigs(#[n(0)] ReplaceConfigs),
    #[n(8)]
    IncrementalAlterConfigs(#[n(0)] IncrementalAlterConfigs),
    #[n(9)]
    AllocateProducerIds(#[n(0)] AllocateProducerIds),
    #[n(10)]
    AssignReplicasToDirs(#[n(0)] AssignReplicasToDirs),
    #[n(11)]
    UpdateFeatures(#[n(0)] UpdateFeatures),
    #[n(12)]
    AlterPartition(#[n(0)] AlterPartition),
    #[n(13)]
    ElectLeaders(#[n(0)] ElectLeaders),
    /// Submitted by the active controller itself. Elects leaders for leaderless partitions where possible, and moves at most this many other
    /// partitions back to their preferred leaders.
    #[n(14)]
    RebalanceLeaders(#[n(0)] u32),
    #[n(15)]
    AlterReassignments(#[n(0)] AlterReassignments),
    #[n(16)]
    MarkBrokers(#[n(0)] MarkBrokers),
    #[n(20)]
    Security(#[n(0)] SecurityCommand),
    #[n(21)]
    Paid(#[n(0)] Paid),
    #[n(22)]
    Link(#[n(0)] LinkCommand),
    /// The reply is `Reply::AlterPartition`. All later commands get `Reply::Done`.
    #[n(23)]
    AlterQuorum(#[n(0)] AlterQuorum),
    #[n(24)]
    Tier(#[n(0)] TierCommand),
    #[n(25)]
    Ownership(#[n(0)] Box<OwnershipCommand>),
    #[n(26)]
    Restore(#[n(0)] Box<RestoreCommand>),
    #[n(27)]
    FollowRestore(#[n(0)] FollowRestore),
    #[n(28)]
    HandOver(#[n(0)] HandOver),
    /// Adjusts existing topics to their replicas, and to the operator's choice of a minimum.
    #[n(29)]
    FollowReplicas,
    #[n(30)]
    Swap(#[n(0)] RecordSwap),
}

/// A command that changes partitions, from a client with a controller mutation quota.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Paid {
    #[n(0)]
    pub by: Payer,
    #[n(1)]
    pub command: Box<Command>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PaidReply {
    /// How long the client has to wait, in milliseconds.
    #[n(0)]
    pub throttle_ms: u64,
    #[n(1)]
    pub reply: Box<Reply>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    #[n(0)]
    FormatCluster(#[n(0)] Result<(), ApiError>),
    #[n(1)]
    RegisterBroker(#[n(0)] Result<(), ApiError>),
    #[n(2)]
    ChangeBroker(#[n(0)] Result<(), ApiError>),
    #[n(3)]
    UnregisterBroker(#[n(0)] Result<(), ApiError>),
    /// In the order of the command.
    #[n(4)]
    CreateTopics(#[n(0)] Vec<Result<CreatedTopic, ApiError>>),
    /// In the order of the command.
    #[n(5)]
    DeleteTopics(#[n(0)] Vec<Result<(), ApiError>>),
    /// In the order of the command.
    #[n(6)]
    CreatePartitions(#[n(0)] Vec<Result<(), ApiError>>),
    /// In the order of the command.
    #[n(7)]
    AlterConfigs(#[n(0)] Vec<Result<(), ApiError>>),
    #[n(8)]
    ProducerIds(#[n(0)] Result<ProducerIdBlock, ApiError>),
    #[n(9)]
    AssignReplicasToDirs(#[n(0)] Result<(), ApiError>),
    #[n(10)]
    UpdateFeatures(#[n(0)] Result<(), ApiError>),
    /// An error for the whole command (a stale broker epoch), or a result for each partition in the order of the command.
    #[n(11)]
    AlterPartition(#[n(0)] Result<Vec<Result<AlteredPartition, ApiError>>, ApiError>),
    #[n(12)]
    ElectLeaders(#[n(0)] Vec<ElectedPartition>),
    /// The reply to a command that has no other result.
    #[n(13)]
    Done(#[n(0)] Result<(), ApiError>),
    /// In the order of the command.
    #[n(14)]
    AlterReassignments(#[n(0)] Vec<Result<(), ApiError>>),
    #[n(20)]
    Security(#[n(0)] SecurityReply),
    #[n(21)]
    Paid(#[n(0)] PaidReply),
}

/// An error as it is returned to the client.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ApiError {
    #[n(0)]
    #[cbor(with = "error_code")]
    pub error: ErrorCode,
    /// With `None`, the client uses its default message for the error code.
    #[n(1)]
    pub message: Option<String>,
}

impl ApiError {
    pub fn new(error: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            error,
            message: Some(message.into()),
        }
    }
}

impl From<ErrorCode> for ApiError {
    fn from(error: ErrorCode) -> Self {
        Self {
            error,
            message: None,
        }
    }
}

impl std::error::Error for ApiError {}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.message {
            Some(message) => write!(f, "{}: {message}", self.error),
            None => write!(f, "{}", self.error),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct FormatCluster {
    #[n(0)]
    pub cluster_id: String,
    #[n(1)]
    pub features: Vec<FeatureLevelRecord>,
    #[n(2)]
    pub founding: Option<u64>,
    /// `None` lets a test start with an upgrade that is not finished.
    #[n(3)]
    pub format: Option<u32>,
}

/// The updates are applied atomically.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UpdateFeatures {
    #[n(0)]
    pub updates: Vec<FeatureUpdate>,
    #[n(1)]
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct FeatureUpdate {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub level: i16,
    /// As in the request: 1 is an upgrade, 2 a safe downgrade, 3 an unsafe downgrade.
    #[n(2)]
    pub upgrade_type: i8,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RegisterBroker {
    #[n(0)]
    pub id: NodeId,
    #[n(1)]
    #[cbor(with = "uuid_bytes")]
    pub incarnation: Uuid,
    #[n(2)]
    pub cluster_id: String,
    #[n(3)]
    pub endpoints: Vec<BrokerEndpoint>,
    #[n(4)]
    pub rack: Option<String>,
    #[n(5)]
    pub features: Vec<SupportedFeature>,
    #[n(6)]
    pub directories: Vec<DirectoryId>,
    #[n(7)]
    pub fenced: bool,
    #[n(8)]
    pub cordoned_directories: Option<Vec<DirectoryId>>,
    /// The broker copies topics to serve reads, and is assigned no replicas.
    #[n(9)]
    pub observes: Option<bool>,
    /// The newest format of commands and records that the broker can read (`releases.rs`).
    #[n(10)]
    pub reads: Option<u32>,
    /// `log.durable.acks` in the broker's config file.
    #[n(11)]
    pub durable_acks: Option<bool>,
    /// The broker epoch of the previous process, if that process flushed and closed its logs.
    #[n(12)]
    pub ended_cleanly: Option<Zxid>,
    /// The key by which other nodes authenticate this process (`common/security/peer_login.rs`).
    #[n(13)]
    pub process_key: Option<ByteVec>,
    /// The subject of the certificate that the node presents to the ensemble (`common/security/server_certificate.rs`).
    #[n(14)]
    pub ensemble_certificate: Option<String>,
    /// How long the broker keeps leading after its last contact with the ensemble (`lease.rs`).
    #[n(15)]
    pub lease_ms: Option<i64>,
}

/// Fields that are `None` are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeBroker {
    #[n(0)]
    pub id: NodeId,
    #[n(1)]
    pub epoch: Zxid,
    #[n(2)]
    pub fenced: Option<bool>,
    #[n(3)]
    pub in_controlled_shutdown: Option<bool>,
    /// Failed directories. They come back online only when a new incarnation registers with them.
    #[n(4)]
    pub offline_directories: Option<Vec<DirectoryId>>,
    /// The complete list of directories that get no new replicas.
    #[n(5)]
    pub cordoned_directories: Option<Vec<DirectoryId>>,
    /// With `fenced`: other brokers that are considered to have failed at the same time.
    #[n(6)]
    pub gone_with: Option<Vec<NodeId>>,
    /// The complete list. Set it together with `cordoned_directories`.
    #[n(7)]
    pub disk_health: Option<DiskReports>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateTopics {
    #[n(0)]
    pub topics: Vec<CreatableTopic>,
    #[n(1)]
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreatableTopic {
    #[n(0)]
    pub name: String,
    /// -1 means the default, or the number implied by the assignments.
    #[n(1)]
    pub num_partitions: i32,
    /// -1 means the default, or the number implied by the assignments.
    #[n(2)]
    pub replication_factor: i16,
    /// Empty: the controller places the replicas.
    #[n(3)]
    pub assignments: Vec<ReplicaAssignment>,
    #[n(4)]
    pub configs: Vec<ConfigEntry>,
}

impl CreatableTopic {
    /// Leaves every setting to the controller, as auto-creation does.
    pub fn with_defaults(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: Vec::new(),
            configs: Vec::new(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaAssignment {
    #[n(0)]
    pub partition: i32,
    #[n(1)]
    pub brokers: Vec<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ConfigEntry {
    #[n(0)]
    pub name: ConfigText,
    #[n(1)]
    pub value: Option<ConfigText>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreatedTopic {
    #[n(0)]
    pub id: TopicId,
    #[n(1)]
    pub num_partitions: i32,
    #[n(2)]
    pub replication_factor: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreatePartitions {
    #[n(0)]
    pub topics: Vec<CreatePartitionsTopic>,
    #[n(1)]
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreatePartitionsTopic {
    #[n(0)]
    pub name: String,
    /// The topic's new partition count.
    #[n(1)]
    pub count: i32,
    /// The brokers of each new partition; `None`: the controller places them.
    #[n(2)]
    pub assignments: Option<Vec<Vec<NodeId>>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReplaceConfigs {
    #[n(0)]
    pub resources: Vec<ReplaceResourceConfigs>,
    #[n(1)]
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReplaceResourceConfigs {
    #[n(0)]
    pub resource: ConfigResource,
    #[n(1)]
    pub configs: Vec<ConfigEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct IncrementalAlterConfigs {
    #[n(0)]
    pub resources: Vec<AlterResourceConfigs>,
    #[n(1)]
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlterResourceConfigs {
    #[n(0)]
    pub resource: ConfigResource,
    #[n(1)]
    pub ops: Vec<AlterConfigOp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlterConfigOp {
    #[n(0)]
    pub name: ConfigText,
    #[n(1)]
    pub op: OpType,
    /// Ignored for `Delete`.
    #[n(2)]
    pub value: Option<ConfigText>,
}

/// The values are Kafka's (KIP-339).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum OpType {
    #[n(0)]
    Set,
    #[n(1)]
    Delete,
    #[n(2)]
    Append,
    #[n(3)]
    Subtract,
}

impl OpType {
    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }

    /// The name of the constant in Kafka's enum.
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Delete => "DELETE",
            Self::Append => "APPEND",
            Self::Subtract => "SUBTRACT",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AllocateProducerIds {
    #[n(0)]
    pub broker: NodeId,
    #[n(1)]
    pub broker_epoch: Zxid,
}

/// Reports which log directory holds each of a broker's replicas (KIP-858).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AssignReplicasToDirs {
    #[n(0)]
    pub broker: NodeId,
    #[n(1)]
    pub broker_epoch: Zxid,
    #[n(2)]
    pub assignments: Vec<DirectoryAssignment>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct DirectoryAssignment {
    #[n(0)]
    pub topic_id: TopicId,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub directory: DirectoryId,
}

/// A leader's request to change the ISR (KIP-497, KIP-841, KIP-903).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlterPartition {
    #[n(0)]
    pub broker: NodeId,
    #[n(1)]
    pub broker_epoch: Zxid,
    #[n(2)]
    pub partitions: Vec<PartitionIsr>,
}

/// The requested ISR, and the partition state that the leader knows.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PartitionIsr {
    #[n(0)]
    pub topic_id: TopicId,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub leader_epoch: LeaderEpoch,
    #[n(3)]
    pub partition_epoch: i32,
    /// Includes the leader.
    #[n(4)]
    pub new_isr: Vec<InSyncReplica>,
    /// The leader was elected uncleanly and is still recovering. It must then be the only ISR member.
    #[n(5)]
    pub recovering: bool,
    /// Every ISR member has all committed records on disk, and acknowledges only flushed records.
    #[n(6)]
    pub on_disk: Option<bool>,
    /// If set, the request is a resignation instead: the leader's own log lacks records, so another replica should lead.
    #[n(7)]
    pub lacks: Option<Lack>,
}

/// Why a leader resigns (`partitions/logic/trust.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Lack {
    /// Another replica has more records, which may have been committed. The leader resigns only if an eligible successor exists.
    #[n(0)]
    Suspected,
    /// The leader is known to lack records. It can lead again only after it has caught up, or by an unclean election.
    #[n(1)]
    Certain,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct InSyncReplica {
    #[n(0)]
    pub id: NodeId,
    /// The broker epoch with which the replica fetched. `None` skips the check, as for the leader itself.
    #[n(1)]
    pub epoch: Option<Zxid>,
}

/// The state of a partition after its leader's request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlteredPartition {
    #[n(0)]
    pub leader: NodeId,
    #[n(1)]
    pub leader_epoch: LeaderEpoch,
    #[n(2)]
    pub isr: Vec<NodeId>,
    #[n(3)]
    pub partition_epoch: i32,
    #[n(4)]
    pub recovering: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ElectLeaders {
    #[n(0)]
    pub kind: ElectionType,
    /// Topic names and partitions. `None` means all partitions.
    #[n(1)]
    pub partitions: Option<Vec<(String, PartitionId)>>,
}

/// The values are Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum ElectionType {
    #[n(0)]
    Preferred,
    #[n(1)]
    Unclean,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ElectedPartition {
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub result: Result<(), ApiError>,
}

/// Reassigns partitions (KIP-455).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlterReassignments {
    #[n(0)]
    pub partitions: Vec<Reassignment>,
    #[n(1)]
    pub allow_replication_factor_change: bool,
    /// Limits copying to `auto.rebalance.throttled.rate`. `None` means unthrottled.
    #[n(2)]
    pub throttled: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Reassignment {
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub partition: PartitionId,
    /// The target replicas, with the preferred leader first. `None` cancels a running reassignment.
    #[n(2)]
    pub replicas: Option<Vec<NodeId>>,
}

/// Sets whether brokers are draining, and whether they have their share of replicas. Fields that are `None` are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MarkBrokers {
    #[n(0)]
    pub ids: Vec<NodeId>,
    #[n(1)]
    pub draining: Option<bool>,
    #[n(2)]
    pub unsettled: Option<bool>,
}

/// Producer ids that one broker may hand out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ProducerIdBlock {
    #[n(0)]
    pub first: ProducerId,
    #[n(1)]
    pub len: i32,
}

mod error_code {
    use minicbor::decode::{Decoder, Error as DecodeError};
    use minicbor::encode::{Encoder, Error as EncodeError, Write};

    use dohle_base::error::ErrorCode;

    pub fn encode<C, W: Write>(
        error: &ErrorCode,
        e: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), EncodeError<W::Error>> {
        e.i16(error.code())?.ok()
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<ErrorCode, DecodeError> {
        // A newer leader may know codes that this node does not.
        Ok(ErrorCode::from_code(d.i16()?).unwrap_or(ErrorCode::UnknownServerError))
    }
}
