//! The cluster's committed metadata. An image is immutable and cheap to clone, because its maps share structure.
//!
//! Only `replay` produces new images, and the same records yield an equal image on every node. `replay` also maintains aggregates (broker
//! loads, colliding topic names), so that no decision has to scan 100,000 partitions. This module makes no decisions.

pub mod delta;
pub(crate) mod entry_sizes;
pub(crate) mod memory;
pub mod node_list;
pub(crate) mod replay;
pub mod snapshot;
pub mod topic_image;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use minicbor::bytes::ByteVec;
use uuid::Uuid;

use crate::brokers::disk_health::DiskReports;
use crate::brokers::vetting::CachedVerdicts;
use crate::image::delta::ConfigResource;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::links::LinksImage;
use crate::records::services::ServiceRecords;
use crate::records::{BrokerEndpoint, ConfigResourceType, DirectoryId, SupportedFeature};
use crate::security::security_image::SecurityImage;
use crate::tiers::Tiers;
use crate::tiers::ownership::Ownership;
use dohle_base::cluster_format::ClusterFormat;
use dohle_base::config::{ConfigOverrides, tiered_topic};
use dohle_base::types::{NodeId, PartitionId, ProducerId, TopicId, Zxid};

static NO_OVERRIDES: ConfigOverrides = ConfigOverrides::new();

/// The cluster's committed metadata. See the module documentation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MetadataImage {
    pub cluster_id: Option<Arc<str>>,
    pub founding: Option<u64>,
    pub(crate) format: ClusterFormat,
    pub applied: Zxid,
    pub topics: OrdMap<TopicId, Arc<TopicImage>>,
    pub(crate) topic_ids: OrdMap<Arc<str>, TopicId>,
    /// Topic names that contain '.' or '_', keyed by their form in metric names, where the two characters collide.
    pub(crate) unified_names: OrdMap<Arc<str>, OrdSet<Arc<str>>>,
    pub configs: OrdMap<ConfigResourceType, OrdMap<Arc<str>, Arc<ConfigOverrides>>>,
    pub(crate) config_bytes: entry_sizes::ConfigBytes,
    pub brokers: OrdMap<NodeId, Arc<BrokerRegistration>>,
    pub features: OrdMap<Arc<str>, i16>,
    pub next_producer_id: ProducerId,
    /// The ids below this one were issued before a restore.
    pub(crate) producer_id_floor: i64,
    /// Each node's last command that was applied to this image.
    pub requests: OrdMap<NodeId, AppliedRequest>,
    pub loads: OrdMap<NodeId, BrokerLoad>,
    pub partition_count: usize,
    pub security: SecurityImage,
    pub links: LinksImage,
    pub(crate) tiers: Tiers,
    pub(crate) quorum_set_count: usize,
    pub(crate) ownership: Arc<Ownership>,
    pub(crate) services: ServiceRecords,
    pub(crate) verdicts: CachedVerdicts,
}

/// A registered broker, which may or may not be running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerRegistration {
    pub id: NodeId,
    pub incarnation: Uuid,
    /// The broker epoch: the zxid at which this incarnation registered.
    pub epoch: Zxid,
    pub endpoints: Vec<BrokerEndpoint>,
    pub rack: Option<String>,
    pub fenced: bool,
    pub in_controlled_shutdown: bool,
    pub features: Vec<SupportedFeature>,
    /// The online log directories.
    pub directories: Vec<DirectoryId>,
    /// The directories that get no new replicas (KIP-1066).
    pub cordoned_directories: Vec<DirectoryId>,
    /// The online directories that are slow or full.
    pub disk_health: DiskReports,
    /// All of the broker's replicas should move to other brokers.
    pub draining: bool,
    /// The broker has not yet been given its share of the replicas.
    pub unsettled: bool,
    /// The broker copies topics to serve reads, and is never in an ISR.
    pub observes: bool,
    /// The newest format of commands and records that the broker can read (`releases.rs`).
    pub reads: u32,
    /// `log.durable.acks` in the broker's config file.
    pub durable_acks: Option<bool>,
    /// The key by which other nodes authenticate this process.
    pub process_key: Option<ByteVec>,
    /// The subject of the certificate that the node presents to the ensemble, if any.
    pub ensemble_certificate: Option<String>,
    /// How long the broker keeps leading after its last contact with the ensemble (`lease.rs`).
    pub lease_ms: Option<i64>,
}

impl BrokerRegistration {
    /// Whether the broker may be in an ISR and lead.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    /// Whether replicas in the directory are usable. True for a replica whose directory is not known.
    pub fn has_online_dir(&self, directory: DirectoryId) -> bool {
        match directory {
            DirectoryId::LOST => false,
            other => other.is_reserved() || self.directories.contains(&other),
        }
    }

    /// Whether the broker has a directory for new replicas.
    pub fn has_uncordoned_dirs(&self) -> bool {
        let cordoned = &self.cordoned_directories;
        cordoned.is_empty() || self.directories.iter().any(|dir| !cordoned.contains(dir))
    }

    /// Whether new replicas may be placed on this broker.
    pub fn takes_replicas(&self) -> bool {
        !self.draining && !self.observes && self.has_uncordoned_dirs()
    }

    pub fn endpoint(&self, listener: &str) -> Option<&BrokerEndpoint> {
        self.endpoints
            .iter()
            .find(|endpoint| endpoint.name == listener)
    }
}

/// The last applied command of a node. Commands that change nothing are not recorded, because they can safely be decided again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedRequest {
    pub incarnation: Uuid,
    pub seq: u64,
}

/// The number of replicas and preferred leaderships assigned to a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BrokerLoad {
    /// Partitions for which the broker is the first replica.
    pub preferred_leaders: u32,
    pub replicas: u32,
}

impl MetadataImage {
    /// The last proposal that is part of this image.
    pub fn applied(&self) -> Zxid {
        self.applied
    }

    /// The cluster mark, which distinguishes this cluster from others with the same id.
    pub fn founding(&self) -> Option<u64> {
        self.founding
    }

    /// Empty only before the cluster's first record.
    pub fn cluster_id(&self) -> &str {
        self.cluster_id.as_deref().unwrap_or_default()
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.topics.get(self.topic_ids.get(name)?)
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.topics.get(&id)
    }

    pub fn topic_id(&self, name: &str) -> Option<TopicId> {
        self.topic_ids.get(name).copied()
    }

    pub fn partition(&self, topic: &str, partition: PartitionId) -> Option<&PartitionState> {
        self.topic(topic)?.partition(partition)
    }

    /// The topics whose state is being deleted, with their names.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        let ids = self.topic_ids.values();
        ids.filter_map(|id| self.topics.get(id))
    }

    /// Topics in name order, starting at the first name that is not less than `name`.
    pub fn topics_from(&self, name: &str) -> impl Iterator<Item = &Arc<TopicImage>> {
        let names = self
            .topic_ids
            .range::<_, str>((std::ops::Bound::Included(name), std::ops::Bound::Unbounded));
        names.filter_map(|(_, id)| self.topics.get(id))
    }

    /// A cheap test of whether two images have the same topics and brokers. It can return false for equal images.
    pub fn shows_the_same_as(&self, other: &Self) -> bool {
        self.topics.ptr_eq(&other.topics)
            && self.topic_ids.ptr_eq(&other.topic_ids)
            && (self.brokers.ptr_eq(&other.brokers) || self.brokers == other.brokers)
    }

    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Returns a topic whose metric names would collide with those of a topic called `name`.
    pub fn colliding_topic(&self, name: &str) -> Option<&Arc<str>> {
        if !name.contains(['.', '_']) {
            return None;
        }
        let colliding = self.unified_names.get(unified(name).as_str())?;
        colliding.iter().find(|other| other.as_ref() != name)
    }

    /// The overrides of a resource, which may be empty. Cluster-wide broker configs are under the empty name.
    pub fn configs(&self, kind: ConfigResourceType, name: &str) -> &ConfigOverrides {
        self.shared_configs(kind, name)
            .map_or(&NO_OVERRIDES, |configs| configs.as_ref())
    }

    /// Like `configs`, but returns a shared handle that the caller can keep.
    pub fn shared_configs(
        &self,
        kind: ConfigResourceType,
        name: &str,
    ) -> Option<&Arc<ConfigOverrides>> {
        self.configs.get(&kind)?.get(name)
    }

    /// Every resource that has an override.
    pub fn configured_resources(&self) -> impl Iterator<Item = ConfigResource> {
        self.configs.iter().flat_map(|(kind, resources)| {
            resources
                .keys()
                .map(|name| ConfigResource::new(*kind, name.as_ref()))
        })
    }

    /// The overrides of all resources of one kind, by their names.
    pub fn configs_of_kind(
        &self,
        kind: ConfigResourceType,
    ) -> impl Iterator<Item = &ConfigOverrides> {
        let resources = self.configs.get(&kind).into_iter();
        resources.flat_map(|resources| resources.values().map(|configs| configs.as_ref()))
    }

    pub fn broker(&self, id: NodeId) -> Option<&Arc<BrokerRegistration>> {
        self.brokers.get(&id)
    }

    /// Sorted by id.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<BrokerRegistration>> {
        self.brokers.values()
    }

    /// Whether the topic has `remote.storage.enable`.
    pub fn is_tiered(&self, topic: &str) -> bool {
        tiered_topic::is_enabled(self.configs(ConfigResourceType::Topic, topic))
    }

    /// Services run their cluster-wide work on this broker. Two brokers can briefly both consider themselves the first.
    pub fn is_first_active_broker(&self, node: NodeId) -> bool {
        let mut active = self.brokers().filter(|broker| broker.is_active());
        active.next().is_some_and(|broker| broker.id == node)
    }

    /// Counts the broker's out-of-sync replicas, excluding those being removed. While there are any, stopping another broker may leave too few
    /// replicas in sync.
    pub fn partitions_behind(&self, id: NodeId) -> usize {
        let partitions = self.topics().flat_map(|topic| topic.partitions());
        let behind = partitions.filter(|(_, state)| {
            let is_moving_here = || state.adding_replicas().contains(&id);
            state.replicas.contains(&id) && !state.isr.contains(&id) && !is_moving_here()
        });
        behind.count()
    }

    /// Whether the directory of a broker's replica is online, as far as is known.
    pub fn is_in_online_dir(&self, state: &PartitionState, id: NodeId) -> bool {
        self.broker(id)
            .is_some_and(|broker| broker.has_online_dir(state.directory(id)))
    }

    /// The number of partitions that have a quorum set.
    pub fn quorum_set_count(&self) -> usize {
        self.quorum_set_count
    }

    pub fn is_active(&self, id: NodeId) -> bool {
        self.broker(id).is_some_and(|broker| broker.is_active())
    }

    /// Whether the broker's replica is available, regardless of which records it has.
    pub fn may_lead(&self, state: &PartitionState, id: NodeId) -> bool {
        self.is_active(id) && self.is_in_online_dir(state, id)
    }

    /// Whether replicas are spread over racks, which requires that all brokers except draining and observing ones have a rack. Racks are configured
    /// one broker at a time, and the first broker with a rack must not be given a replica of every partition.
    pub fn has_racks(&self) -> bool {
        let mut members = self
            .brokers()
            .filter(|node| !node.draining && !node.observes);
        members.all(|broker| broker.rack.is_some())
    }

    pub fn load(&self, id: NodeId) -> BrokerLoad {
        self.loads.get(&id).copied().unwrap_or_default()
    }

    pub fn last_request(&self, node: NodeId) -> Option<AppliedRequest> {
        self.requests.get(&node).copied()
    }

    /// Whether this command, or a later one from the same process, has already been applied.
    pub fn is_applied(&self, node: NodeId, incarnation: Uuid, seq: u64) -> bool {
        self.requests
            .get(&node)
            .is_some_and(|last| last.incarnation == incarnation && last.seq >= seq)
    }

    /// Finalized features, by name.
    pub fn features(&self) -> impl Iterator<Item = (&str, i16)> {
        self.features
            .iter()
            .map(|(name, level)| (name.as_ref(), *level))
    }

    /// 0 when it is not finalized.
    pub fn feature(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    pub fn security(&self) -> &SecurityImage {
        &self.security
    }

    /// The memory of the ACLs, users, quotas, delegation tokens and config values, which `memory_bytes` omits.
    pub fn entry_bytes(&self) -> usize {
        let configs = &self.config_bytes;
        self.security.access_bytes()
            + self.security.token_bytes
            + configs.topics
            + configs.brokers
            + configs.clients
    }

    pub fn links(&self) -> &LinksImage {
        &self.links
    }

    /// Where the next block of producer ids starts.
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }
}

/// Metric names turn '.' into '_'.
pub(crate) fn unified(name: &str) -> String {
    name.replace('.', "_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, partition_of};

    #[test]
    fn a_broker_is_behind_where_its_replica_is_not_in_sync() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        partition_of(&mut image, &[1, 2], &[1], 1);
        let behind = [1, 2, 3].map(|id| image.partitions_behind(NodeId(id)));
        assert_eq!(behind, [0, 1, 0]);
    }
}
