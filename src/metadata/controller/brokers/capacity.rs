//! Partition capacity: the memory that each node has for replicas and metadata, and how many replicas fit into it.
//!
//! Use is estimated from the image, as if the node led all of its partitions and were the active controller, so no failover changes it.
//! Open files set no limit, because segment files are closed and reopened on demand. A node that has reported no capacity is unlimited.

use std::sync::Arc;

use minicbor::{Decode, Encode};

use super::stored_state::StoredState;
use crate::command::{ApiError, Command};
use crate::image::MetadataImage;
use crate::image::memory::PARTITION_BYTES;
use crate::records::BrokerEndpoint;
use crate::records::services::ServiceRecord;
use crate::topics::is_internal;
use dohle_base::config::{BrokerConfig, TopicPattern};
use dohle_base::error::ErrorCode;
use dohle_base::internal_topics;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, Zxid};

/// The measured heap memory of a leader with one segment and two followers.
pub const REPLICA_BYTES: u64 = 5_632;
/// A topic's counters, rates and resolved configs on a broker.
const TOPIC_BYTES: u64 = 1_024;
/// The active controller has a second image, with the changes that are not committed yet.
const IMAGES: u64 = 2;
/// Clients can create internal topics too, so their exemption needs a limit.
const MAX_EXEMPT_PARTITIONS: usize = 1_000;

/// How much of a node's memory a change may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    Capacity,
    /// A third more, for repairs and for the metadata of other brokers' partitions.
    WithReserve,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Capacity {
    #[n(0)]
    pub bytes: u64,
    /// `observer.topics`. A copy needs as much memory as a replica.
    #[n(1)]
    pub observed_topics: Option<String>,
    /// While the broker serves only admin requests, the epoch of its last registration. A new registration outdates the value.
    #[n(2)]
    pub admin_only_epoch: Option<Zxid>,
    #[n(3)]
    pub state: Option<StoredState>,
}

impl ServiceRecord for Capacity {
    const NAME: &'static str = "node.capacity";
    type Key = NodeId;
}

impl Capacity {
    pub fn configured(config: &BrokerConfig, budget_bytes: usize) -> Self {
        let observed = config.observer_topics.as_ref();
        Self {
            bytes: match config.memory_partitions_bytes {
                0 => budget_bytes as u64 / 4 * 3,
                bytes => bytes.unsigned_abs(),
            },
            observed_topics: observed.and_then(|_| config.get("observer.topics")),
            admin_only_epoch: None,
            state: Some(StoredState {
                budget: budget_bytes as u64,
                ..StoredState::default()
            }),
        }
    }

    /// Takes the sizes of the stored state from the node's last report.
    pub fn with_reported_state(mut self, image: &MetadataImage, node: NodeId) -> Self {
        let reported = Self::of(image, node).and_then(|capacity| capacity.state);
        if let Some((own, reported)) = self.state.zip(reported) {
            self.state = Some(StoredState {
                budget: own.budget,
                ..reported
            });
        }
        self
    }

    /// The part of `bytes` that the node's other stored state leaves for partitions.
    pub fn usable_bytes(&self, image: &MetadataImage) -> u64 {
        self.remaining_bytes(image, 3, self.bytes)
    }

    /// Repairs may exceed the limit of all stored state by a third too, so that a leak does not block them.
    fn repair_bytes(&self, image: &MetadataImage) -> u64 {
        self.remaining_bytes(image, 4, self.bytes_with_reserve())
    }

    /// The part of so many thirds of the node's memory that its stored state leaves, between an eighth of `max` and `max`.
    fn remaining_bytes(&self, image: &MetadataImage, thirds: u64, max: u64) -> u64 {
        self.memory(image).map_or(max, |(total, used)| {
            (total / 3)
                .saturating_mul(thirds)
                .saturating_sub(used)
                .clamp(max / 8, max)
        })
    }

    /// A value that changes only if the room for replicas changes enough to justify a new rebalance plan.
    pub(crate) fn coarse(self, image: &MetadataImage) -> Self {
        let step = (self.bytes / 16).max(1);
        let taken = self.bytes - self.usable_bytes(image);
        Self {
            bytes: self.bytes - taken / step * step,
            state: None,
            ..self
        }
    }

    pub(crate) fn of(image: &MetadataImage, node: NodeId) -> Option<Self> {
        image.service_record(&node).ok().flatten()
    }

    /// The command that stores this capacity. `None` if it is stored already.
    pub fn report(&self, image: &MetadataImage, node: NodeId) -> Option<Command> {
        (Self::of(image, node).as_ref() != Some(self))
            .then(|| image.replace_service_record(&node, Some(self)))
    }

    /// The memory that the node needs for its replicas and the metadata.
    pub fn needed_bytes(&self, image: &MetadataImage, node: NodeId) -> u64 {
        let replicas = u64::from(image.load(node).replicas) + self.observed_count(image, ("", 0));
        metadata_bytes(image, 0) + replicas * REPLICA_BYTES
    }

    /// The most memory that the controller assigns to the node, apart from internal topics.
    pub fn bytes_with_reserve(&self) -> u64 {
        self.bytes.saturating_add(self.bytes / 3)
    }

    /// The partitions that an observer broker copies. `new` is a topic and its number of new partitions.
    fn observed_count(&self, image: &MetadataImage, new: (&str, usize)) -> u64 {
        let Some(Ok(pattern)) = self.observed_topics.as_deref().map(TopicPattern::new) else {
            return 0;
        };
        let topics = image
            .topics
            .values()
            .map(|topic| (&*topic.name, topic.partition_count()));
        let observed = topics
            .chain([new])
            .filter(|(name, _)| pattern.matches(name) && !is_internal(name));
        observed.map(|(_, count)| count as u64).sum()
    }

    /// `None` if not even the metadata fits.
    fn max_replicas(
        &self,
        image: &MetadataImage,
        new_partitions: usize,
        limit: Limit,
    ) -> Option<u64> {
        let bytes = match limit {
            Limit::Capacity => self.usable_bytes(image),
            Limit::WithReserve => self.repair_bytes(image),
        };
        Some(bytes.checked_sub(metadata_bytes(image, new_partitions))? / REPLICA_BYTES)
    }
}

fn metadata_bytes(image: &MetadataImage, new_partitions: usize) -> u64 {
    IMAGES * (image.memory_bytes() + new_partitions * PARTITION_BYTES) as u64
        + image.topic_count() as u64 * TOPIC_BYTES
        + image.config_bytes.topics as u64
}

/// The capacity that a new topic without configs needs on a node that has all of its partitions.
pub fn new_topic_bytes(name: &str, partitions: usize) -> u64 {
    if is_exempt(name, partitions) {
        return 0;
    }
    let in_image = crate::image::memory::TOPIC_BYTES + partitions * PARTITION_BYTES;
    IMAGES * in_image as u64 + TOPIC_BYTES + partitions as u64 * REPLICA_BYTES
}

/// The most replicas that a broker may have once the cluster has `new_partitions` more partitions.
pub(crate) fn max_replicas(
    image: &MetadataImage,
    broker: NodeId,
    new_partitions: usize,
    limit: Limit,
) -> u32 {
    Capacity::of(image, broker).map_or(u32::MAX, |capacity| {
        let max = capacity.max_replicas(image, new_partitions, limit);
        u32::try_from(max.unwrap_or(0)).unwrap_or(u32::MAX)
    })
}

/// Groups, transactions and schemas must also work in a full cluster.
pub(crate) fn is_exempt(topic: &str, partitions: usize) -> bool {
    partitions <= MAX_EXEMPT_PARTITIONS && internal_topics::find(topic).is_some()
}

/// A stopped broker without replicas limits nothing.
pub(super) fn is_retired(image: &MetadataImage, node: NodeId) -> bool {
    image.load(node).replicas == 0 && image.broker(node).is_some_and(|broker| broker.fenced)
}

/// Fails if a node has no room for a topic's new partitions or replicas. `new_replicas` has the broker of each new replica.
pub(crate) fn check<'a>(
    image: &MetadataImage,
    topic: &str,
    new_partitions: usize,
    new_replicas: impl Iterator<Item = &'a NodeId>,
    limit: Limit,
) -> Result<(), ApiError> {
    let existing = image
        .topic(topic)
        .map_or(0, |topic| topic.partition_count());
    if is_exempt(topic, existing + new_partitions) {
        return Ok(());
    }
    let mut added: SmallMap<NodeId, u64> = SmallMap::new();
    for broker in new_replicas {
        *added.entry(*broker).or_default() += 1;
    }
    for (node, capacity) in image.service_records::<Capacity>() {
        let held = u64::from(image.load(node).replicas);
        let (mut replicas, limit) = match added.get(&node) {
            Some(added) => (held + added, limit),
            None if new_partitions == 0 || is_retired(image, node) => continue,
            None => (held, Limit::WithReserve),
        };
        let max = capacity.max_replicas(image, new_partitions, limit);
        // Counting an observer's copies visits every topic, which is unnecessary if all partitions would fit.
        if max < Some((image.partition_count() + new_partitions) as u64) {
            replicas += capacity.observed_count(image, (topic, new_partitions));
        }
        let cause = match max {
            Some(max) if replicas <= max => continue,
            Some(max) => format!("it would have {replicas} replicas, but has room for {max}"),
            None => "the cluster metadata would not fit".to_owned(),
        };
        // Every node holds all metadata, regardless of the number of brokers.
        let add_brokers = if max.is_some() { " add brokers," } else { "" };
        let mut message = format!(
            "Topic {topic} would exceed the partition capacity of node {node}: {cause} (memory.partitions.bytes={}, by default three \
             quarters of memory.budget.bytes). Delete topics,{add_brokers} or give the node more memory.",
            capacity.bytes
        );
        let usable = capacity.usable_bytes(image);
        if usable < capacity.bytes {
            message += &format!(
                " Other stored state leaves only {usable} bytes for partitions: see `dohle explain memory`."
            );
        }
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    Ok(())
}

/// The command that removes the capacity of a node that is neither a registered broker nor in the ensemble.
pub fn remove_stale(
    image: &MetadataImage,
    is_in_ensemble: impl Fn(NodeId) -> bool,
) -> Option<Command> {
    let mut nodes = image.service_records::<Capacity>().map(|(node, _)| node);
    let stale = nodes.find(|node| image.broker(*node).is_none() && !is_in_ensemble(*node))?;
    Some(image.replace_service_record::<Capacity>(&stale, None))
}

/// The brokers that served only admin requests after their last start. They may have stopped since.
pub fn admin_only_brokers(image: &MetadataImage) -> impl Iterator<Item = (NodeId, Capacity)> {
    image
        .service_records::<Capacity>()
        .filter(move |(node, capacity)| {
            image
                .broker(*node)
                .is_some_and(|broker| capacity.admin_only_epoch == Some(broker.epoch))
        })
}

pub fn is_admin_only(image: &MetadataImage, node: NodeId) -> bool {
    admin_only_brokers(image).any(|(id, _)| id == node)
}

/// The metadata as an admin-only broker presents it: with the broker's current endpoints, and with all other admin-only brokers fenced.
///
/// Their registrations are those of earlier processes. On a copied disk, they have the addresses of the original cluster.
pub fn admin_only_view(
    image: &MetadataImage,
    me: NodeId,
    endpoints: &[BrokerEndpoint],
) -> MetadataImage {
    let mut view = image.clone();
    for (node, _) in admin_only_brokers(image) {
        if let Some(broker) = view.brokers.get_mut(&node)
            && node != me
        {
            Arc::make_mut(broker).fenced = true;
        }
    }
    if let Some(broker) = view.brokers.get_mut(&me) {
        Arc::make_mut(broker).endpoints = endpoints.to_vec();
    }
    view
}

/// Gives a node room for this many replicas, beside the current metadata.
#[cfg(any(test, feature = "test-hooks"))]
pub fn limit_replicas(image: &mut MetadataImage, node: i32, replicas: u64) {
    let capacity = Capacity {
        bytes: metadata_bytes(image, 0) + replicas * REPLICA_BYTES,
        observed_topics: None,
        admin_only_epoch: None,
        state: None,
    };
    crate::testing::commit(
        image,
        &[Capacity::to_record(&NodeId(node), Some(&capacity))],
    );
}

#[cfg(test)]
mod tests;
