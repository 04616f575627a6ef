//! The metadata records. ZAB orders them, the image is rebuilt from them, and snapshots consist of them.
//!
//! Records are CBOR arrays with explicit field numbers. Never renumber a field or change its meaning. Add a field as an `Option` with the
//! next number: it decodes as `None` from an old log, and an old node skips it. An unknown record kind stops an old node, so `releases`
//! withholds new kinds until the upgrade is finished. A test pins the bytes of every kind.

pub mod services;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use uuid::Uuid;

use self::services::ServiceKey;
use crate::brokers::disk_health::DiskReports;
use crate::command::Reply;
use crate::image::node_list::NodeList;
use crate::links::LinkRecord;
use crate::partitions::quorum::QuorumSet;
use crate::security::security_image::SecurityRecord;
use crate::tiers::ownership::Ownership;
use crate::tiers::{TierHead, TierKey};
use dohle_base::config::ConfigText;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, ProducerId, TopicId, Zxid};

/// One metadata change. A proposal carries a list of records, which are replayed atomically.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Record {
    #[n(0)]
    Cluster(#[n(0)] ClusterRecord),
    #[n(1)]
    FeatureLevel(#[n(0)] FeatureLevelRecord),
    #[n(2)]
    RegisterBroker(#[n(0)] RegisterBrokerRecord),
    #[n(3)]
    BrokerChange(#[n(0)] BrokerChangeRecord),
    #[n(4)]
    UnregisterBroker(#[n(0)] UnregisterBrokerRecord),
    #[n(5)]
    Topic(#[n(0)] TopicRecord),
    #[n(6)]
    Partition(#[n(0)] PartitionRecord),
    #[n(7)]
    PartitionChange(#[n(0)] PartitionChangeRecord),
    #[n(8)]
    RemoveTopic(#[n(0)] RemoveTopicRecord),
    #[n(9)]
    Config(#[n(0)] ConfigRecord),
    #[n(10)]
    ProducerIds(#[n(0)] ProducerIdsRecord),
    #[n(11)]
    Request(#[n(0)] RequestRecord),
    /// The metadata format of this record and all later ones (`releases.rs`).
    #[n(12)]
    Format(#[n(0)] u32),
    /// Sets or removes the head of a partition's remote tier.
    #[n(13)]
    Tier(#[n(0)] TierKey, #[n(1)] Option<TierHead>),
    #[n(14)]
    QuorumSet(#[n(0)] (TopicId, PartitionId), #[n(1)] Option<QuorumSet>),
    #[n(15)]
    Ownership(#[n(0)] Box<Ownership>),
    /// The lowest producer id that is not retired.
    #[n(16)]
    ProducerIdFloor(#[n(0)] i64),
    /// Sets or removes a `ServiceRecord`.
    #[n(17)]
    Service(#[n(0)] ServiceKey, #[n(1)] Option<ByteVec>),
    #[n(20)]
    Security(#[n(0)] SecurityRecord),
    #[n(21)]
    Link(#[n(0)] LinkRecord),
}

impl Record {
    /// Sets one config of a resource.
    pub fn config(
        resource_type: ConfigResourceType,
        name: impl Into<String>,
        key: impl Into<ConfigText>,
        value: impl Into<ConfigText>,
    ) -> Self {
        Self::Config(ConfigRecord {
            resource_type,
            resource_name: name.into(),
            key: key.into(),
            value: Some(value.into()),
        })
    }

    pub fn topic_config(
        topic: impl Into<String>,
        key: impl Into<ConfigText>,
        value: impl Into<ConfigText>,
    ) -> Self {
        Self::config(ConfigResourceType::Topic, topic, key, value)
    }
}

/// The first record of a cluster. It holds the cluster id, which is set once.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ClusterRecord {
    #[n(0)]
    pub cluster_id: String,
    /// The random cluster mark. It is needed because `cluster.id` can give two clusters the same id. `migrate` adds a missing one.
    #[n(1)]
    pub founding: Option<u64>,
}

/// A finalized feature (KIP-584); level 0 removes it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct FeatureLevelRecord {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub level: i16,
}

/// Where a broker listens.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BrokerEndpoint {
    /// The listener's name in `advertised.listeners`.
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub host: String,
    #[n(2)]
    pub port: u16,
    #[n(3)]
    pub security_protocol: SecurityProtocol,
}

/// The values are Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum SecurityProtocol {
    #[n(0)]
    Plaintext,
    #[n(1)]
    Ssl,
    #[n(2)]
    SaslPlaintext,
    #[n(3)]
    SaslSsl,
}

/// The levels of a feature that a broker supports.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SupportedFeature {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub min: i16,
    #[n(2)]
    pub max: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RegisterBrokerRecord {
    #[n(0)]
    pub id: NodeId,
    /// Generated each time the broker's process starts.
    #[n(1)]
    #[cbor(with = "uuid_bytes")]
    pub incarnation: Uuid,
    /// The broker epoch. In the log this is `None`, and the epoch is the record's zxid. A snapshot stores it explicitly.
    #[n(2)]
    pub epoch: Option<Zxid>,
    #[n(3)]
    pub endpoints: Vec<BrokerEndpoint>,
    #[n(4)]
    pub rack: Option<String>,
    #[n(5)]
    pub fenced: bool,
    #[n(6)]
    pub in_controlled_shutdown: bool,
    #[n(7)]
    pub features: Vec<SupportedFeature>,
    #[n(8)]
    pub directories: Vec<DirectoryId>,
    /// The directories that get no new replicas (KIP-1066).
    #[n(9)]
    pub cordoned_directories: Option<Vec<DirectoryId>>,
    #[n(10)]
    pub draining: Option<bool>,
    #[n(11)]
    pub unsettled: Option<bool>,
    /// The broker copies topics to serve reads, and is assigned no replicas.
    #[n(12)]
    pub observes: Option<bool>,
    /// The newest format of commands and records that the broker can read (`releases.rs`).
    #[n(13)]
    pub reads: Option<u32>,
    /// `log.durable.acks` in the broker's config file.
    #[n(14)]
    pub durable_acks: Option<bool>,
    /// The key by which other nodes authenticate this process (`common/security/peer_login.rs`).
    #[n(15)]
    pub process_key: Option<ByteVec>,
    /// The subject of the certificate that the node presents to the ensemble.
    #[n(16)]
    pub ensemble_certificate: Option<String>,
    /// How long the broker keeps leading after its last contact with the ensemble (`lease.rs`).
    #[n(17)]
    pub lease_ms: Option<i64>,
    #[n(18)]
    pub disk_health: Option<DiskReports>,
}

/// Fields that are `None` are unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BrokerChangeRecord {
    #[n(0)]
    pub id: NodeId,
    #[n(1)]
    pub epoch: Zxid,
    #[n(2)]
    pub fenced: Option<bool>,
    #[n(3)]
    pub in_controlled_shutdown: Option<bool>,
    /// The new list of online directories.
    #[n(4)]
    pub directories: Option<Vec<DirectoryId>>,
    #[n(5)]
    pub cordoned_directories: Option<Vec<DirectoryId>>,
    /// All of the broker's replicas should move to other brokers.
    #[n(6)]
    pub draining: Option<bool>,
    /// The broker has not yet been given its share of the replicas.
    #[n(7)]
    pub unsettled: Option<bool>,
    /// Set together with `cordoned_directories`.
    #[n(8)]
    pub disk_health: Option<DiskReports>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UnregisterBrokerRecord {
    #[n(0)]
    pub id: NodeId,
    #[n(1)]
    pub epoch: Zxid,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TopicRecord {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub id: TopicId,
}

/// The complete state of a partition. A topic's partition records are in index order, starting at 0.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PartitionRecord {
    #[n(0)]
    pub topic_id: TopicId,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub replicas: NodeList,
    #[n(3)]
    pub isr: NodeList,
    #[n(4)]
    pub leader: NodeId,
    #[n(5)]
    pub leader_epoch: LeaderEpoch,
    #[n(6)]
    pub partition_epoch: i32,
    /// Eligible leader replicas (KIP-966).
    #[n(7)]
    pub elr: Option<NodeList>,
    #[n(8)]
    pub last_known_elr: Option<NodeList>,
    #[n(9)]
    pub adding_replicas: Option<NodeList>,
    #[n(10)]
    pub removing_replicas: Option<NodeList>,
    /// One entry per replica. `None` if no broker has reported its directory yet.
    #[n(11)]
    pub directories: Option<Vec<DirectoryId>>,
    /// Whether the leader was elected uncleanly and has not yet recovered.
    #[n(12)]
    pub recovering: Option<bool>,
    /// Copying for a reassignment is limited to `auto.rebalance.throttled.rate`.
    #[n(13)]
    pub throttled: Option<bool>,
    /// Replicas whose broker restarted without their data, and that have not been in sync since.
    #[n(14)]
    pub emptied: Option<NodeList>,
    /// The epoch in which the leadership term began, if it is earlier than the current epoch.
    #[n(15)]
    pub reign: Option<LeaderEpoch>,
    #[n(16)]
    pub volatile: Option<bool>,
    /// The partition mirrors another cluster (`links.rs`).
    #[n(17)]
    pub mirrored: Option<bool>,
}

impl PartitionRecord {
    /// A new partition, led by its first in-sync replica.
    pub fn new(
        topic_id: TopicId,
        partition: PartitionId,
        replicas: NodeList,
        isr: NodeList,
    ) -> Self {
        Self {
            topic_id,
            partition,
            leader: isr.first().copied().unwrap_or(NodeId::NONE),
            replicas,
            isr,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            elr: None,
            last_known_elr: None,
            adding_replicas: None,
            removing_replicas: None,
            directories: None,
            recovering: None,
            throttled: None,
            emptied: None,
            volatile: None,
            reign: None,
            mirrored: None,
        }
    }
}

/// Fields that are `None` are unchanged, and the partition epoch increases by one. Setting `leader`, even to the same broker, starts a new
/// leader epoch. It also starts a new leadership term unless `reign_goes_on` is set.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PartitionChangeRecord {
    #[n(0)]
    pub topic_id: TopicId,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub replicas: Option<NodeList>,
    #[n(3)]
    pub isr: Option<NodeList>,
    #[n(4)]
    pub leader: Option<NodeId>,
    #[n(5)]
    pub elr: Option<NodeList>,
    #[n(6)]
    pub last_known_elr: Option<NodeList>,
    #[n(7)]
    pub adding_replicas: Option<NodeList>,
    #[n(8)]
    pub removing_replicas: Option<NodeList>,
    #[n(9)]
    pub directories: Option<Vec<DirectoryId>>,
    #[n(10)]
    pub recovering: Option<bool>,
    /// Applies until the reassignment ends.
    #[n(11)]
    pub throttled: Option<bool>,
    #[n(12)]
    pub emptied: Option<NodeList>,
    /// The same process remains the leader, and only the leader epoch changes.
    #[n(13)]
    pub reign_goes_on: Option<bool>,
    /// Acknowledged records may exist only in memory (`durability.rs`).
    #[n(14)]
    pub volatile: Option<bool>,
    #[n(15)]
    pub mirrored: Option<bool>,
    /// With `leader`: a lower bound for the new leader epoch.
    #[n(16)]
    pub epoch_at_least: Option<LeaderEpoch>,
}

impl PartitionChangeRecord {
    /// A record that changes nothing.
    pub fn new(topic_id: TopicId, partition: PartitionId) -> Self {
        Self {
            topic_id,
            partition,
            replicas: None,
            isr: None,
            leader: None,
            elr: None,
            last_known_elr: None,
            adding_replicas: None,
            removing_replicas: None,
            directories: None,
            recovering: None,
            throttled: None,
            emptied: None,
            reign_goes_on: None,
            volatile: None,
            mirrored: None,
            epoch_at_least: None,
        }
    }

    /// Starts a new leader epoch within the same leadership term.
    pub fn begin_epoch(&mut self, leader: NodeId) {
        self.leader = Some(leader);
        self.reign_goes_on = Some(true);
    }
}

/// Removes a topic with its partitions and configs.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RemoveTopicRecord {
    #[n(0)]
    pub topic_id: TopicId,
}

/// The types of resources that have configs. The values are those of Kafka's `ConfigResource.Type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum ConfigResourceType {
    #[n(2)]
    Topic,
    #[n(4)]
    Broker,
    /// The controller never stores log levels.
    #[n(64)]
    BrokerLogger,
    #[n(16)]
    ClientMetrics,
    #[n(32)]
    Group,
}

impl ConfigResourceType {
    pub const ALL: [ConfigResourceType; 5] = [
        Self::Topic,
        Self::Broker,
        Self::BrokerLogger,
        Self::ClientMetrics,
        Self::Group,
    ];

    pub fn code(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::BrokerLogger => 8,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }

    /// The name of the constant in Kafka's enum.
    pub fn name(self) -> &'static str {
        match self {
            Self::Topic => "TOPIC",
            Self::Broker => "BROKER",
            Self::BrokerLogger => "BROKER_LOGGER",
            Self::ClientMetrics => "CLIENT_METRICS",
            Self::Group => "GROUP",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ConfigRecord {
    #[n(0)]
    pub resource_type: ConfigResourceType,
    /// For a broker, this is its id, or empty for the cluster-wide default.
    #[n(1)]
    pub resource_name: String,
    #[n(2)]
    pub key: ConfigText,
    /// `None` removes the key.
    #[n(3)]
    pub value: Option<ConfigText>,
}

/// Records that a block of producer ids was allocated to a broker, and where the next block starts.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ProducerIdsRecord {
    #[n(0)]
    pub broker: NodeId,
    #[n(1)]
    pub broker_epoch: Zxid,
    #[n(2)]
    pub next_producer_id: ProducerId,
}

/// Identifies the command that produced this proposal. If the controller fails before it replies and the command is resent, this record
/// prevents it from being applied twice.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RequestRecord {
    #[n(0)]
    pub node: NodeId,
    /// The submitting process. A new process numbers its commands from 1 again.
    #[n(1)]
    #[cbor(with = "uuid_bytes")]
    pub incarnation: Uuid,
    /// Increases in the order in which the node submits commands.
    #[n(2)]
    pub seq: u64,
    /// The reply, which the submitting node returns once it has applied the proposal. Snapshots omit it.
    #[n(3)]
    pub reply: Option<Reply>,
}

/// A log directory of a broker (KIP-858).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct DirectoryId(
    #[n(0)]
    #[cbor(with = "uuid_bytes")]
    pub Uuid,
);

impl DirectoryId {
    /// The values are Kafka's. 0 is also written for a replica whose directory is unknown.
    pub const UNASSIGNED: Self = Self(Uuid::from_u128(1));
    /// The replica is in an offline directory, but it is not known in which.
    pub const LOST: Self = Self(Uuid::from_u128(2));

    /// Kafka's reserved ids end at 100.
    pub fn is_reserved(self) -> bool {
        self.0.as_u128() < 100
    }
}

/// A uuid as 16 bytes.
pub mod uuid_bytes {
    use minicbor::decode::{Decoder, Error as DecodeError};
    use minicbor::encode::{Encoder, Error as EncodeError, Write};
    use uuid::Uuid;

    pub fn encode<C, W: Write>(
        id: &Uuid,
        e: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), EncodeError<W::Error>> {
        e.bytes(id.as_bytes())?.ok()
    }

    pub fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<Uuid, DecodeError> {
        Uuid::from_slice(d.bytes()?)
            .map_err(|_| DecodeError::message("a UUID must be 16 bytes long"))
    }
}

#[cfg(test)]
mod tests;
