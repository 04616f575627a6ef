//! Limits the number of partitions that are copied at a time, in such a way that a repair never waits for the slot of a less urgent move.
//!
//! Each lane of repairs has `auto.rebalance.partitions.at.once` slots. Balancing uses only what all reassignments together leave of that number.

use std::collections::BTreeSet;

use super::reports::PartitionKey;
use crate::image::MetadataImage;
use crate::records::ConfigResourceType;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

/// Most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// The move replaces a replica whose broker is down.
    Rereplication,
    /// The move drains a running broker, or relieves a filling disk.
    Evacuation,
    Balance,
    /// A user started the reassignment.
    Manual,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub urgency: Urgency,
    /// A user's replication throttle covers the partition, so the move can be arbitrarily slow.
    pub has_topic_throttle: bool,
}

impl Lane {
    pub fn is_repair(self) -> bool {
        self.urgency <= Urgency::Evacuation
    }
}

impl Urgency {
    /// For a move of the balancer away from `sources`. Replicas must leave the `evacuated` brokers, and unregistered ones.
    pub fn of<'a>(
        image: &MetadataImage,
        evacuated: &BTreeSet<NodeId>,
        sources: impl Iterator<Item = &'a NodeId>,
    ) -> Self {
        let urgent = sources.filter(|id| evacuated.contains(id) || image.broker(**id).is_none());
        let urgencies = urgent.map(|id| match image.is_active(*id) {
            true => Self::Evacuation,
            false => Self::Rereplication,
        });
        urgencies.min().unwrap_or(Self::Balance)
    }

    pub fn lane(self, image: &MetadataImage, (topic, partition): PartitionKey) -> Lane {
        let name = image.topic_by_id(topic).map_or("", |topic| &*topic.name);
        let configs = image.configs(ConfigResourceType::Topic, name);
        let prefix = format!("{partition}:");
        let has_topic_throttle = [
            "leader.replication.throttled.replicas",
            "follower.replication.throttled.replicas",
        ]
        .into_iter()
        .filter_map(|key| configs.get(key))
        .flat_map(|list| list.as_str().split(',').map(str::trim))
        .any(|replica| replica == "*" || replica.starts_with(&prefix));
        Lane {
            urgency: self,
            has_topic_throttle,
        }
    }
}

pub(super) struct Slots {
    max: usize,
    used: SmallMap<Lane, usize>,
    total: usize,
}

impl Slots {
    /// `total` counts all reassignments that can progress, including the `running` moves of the plan.
    pub fn new(max: usize, total: usize, running: impl Iterator<Item = Lane>) -> Self {
        let mut used = SmallMap::new();
        for lane in running {
            *used.entry(lane).or_default() += 1;
        }
        Self { max, used, total }
    }

    pub fn has_free(&self, lane: Lane) -> bool {
        match lane.is_repair() {
            true => self.used.get(&lane).is_none_or(|used| *used < self.max),
            false => self.total < self.max,
        }
    }

    pub fn take(&mut self, lane: Lane) {
        *self.used.entry(lane).or_default() += 1;
        self.total += 1;
    }
}
