//! The health of log directories in the metadata, and how the controller responds to a slow, hanging or full directory.
//!
//! A broker reports only what it measures (`partitions/logic/stall_detector.rs`). The controller compares the replicas of each partition, so nothing
//! changes if their disks are equally impaired. Leadership moves only to an in-sync replica with a better disk, and the ISR never shrinks below
//! `min.insync.replicas`.
//!
//! A restarted broker registers without reports.

use minicbor::{Decode, Encode};

use crate::brokers::vetting::Suspicion;
use crate::command::{ChangeBroker, Command};
use crate::decide::Settings;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::image::{BrokerRegistration, MetadataImage};
use crate::partitions::partition_change::{Election, PartitionChange, Rules};
use crate::records::{DirectoryId, PartitionChangeRecord, Record};
use dohle_base::cold::ColdSort;
use dohle_base::types::{NodeId, PartitionId};

/// A disk counts as far slower than another if their levels differ by at least this much, which is a factor of four to eight.
const FAR_SLOWER_LEVELS: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Speed {
    #[default]
    #[n(0)]
    Normal = 0,
    /// Flushes are slow, but the disk is not stalled yet. Without this state, a disk that stalls first would look much worse than another that is equally slow.
    #[n(1)]
    Slow = 1,
    /// Fast again, but not yet for long enough to rejoin the ISR or to lead.
    #[n(2)]
    Recovering = 2,
    /// A flush missed its deadline, or all flushes have been slow for the length of that deadline.
    #[n(3)]
    Stalled = 3,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum Room {
    #[default]
    #[n(0)]
    Enough = 0,
    /// Produce requests are rejected. A follower still replicates.
    #[n(1)]
    Low = 1,
    /// Writes fail, or are about to.
    #[n(2)]
    Exhausted = 2,
}

/// The default is a healthy directory, which is not reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
pub struct DiskHealth {
    #[n(0)]
    pub speed: Speed,
    /// A flush takes at least 2^level ms. 0 while the speed is normal.
    #[n(1)]
    pub level: u8,
    #[n(2)]
    pub room: Room,
}

/// The directories of one broker that are not healthy.
pub type DiskReports = Vec<(DirectoryId, DiskHealth)>;

impl DiskHealth {
    /// The directory's health, as the broker last reported it.
    pub(crate) fn of_directory(broker: &BrokerRegistration, directory: DirectoryId) -> Self {
        let mut reports = broker.disk_health.iter();
        let reported = reports.find(|(id, _)| *id == directory);
        reported.map(|(_, health)| *health).unwrap_or_default()
    }

    fn of_replica(image: &MetadataImage, state: &PartitionState, node: NodeId) -> Self {
        let broker = image.broker(node);
        let Some(broker) = broker.filter(|broker| !broker.disk_health.is_empty()) else {
            return Self::default();
        };
        match broker.directories.as_slice() {
            // A broker with one directory does not report assignments.
            [only] => Self::of_directory(broker, *only),
            _ => Self::of_directory(broker, state.directory(node)),
        }
    }

    /// Returns a copy with the slower of the two speeds.
    pub fn with_slower_speed(self, other: Self) -> Self {
        let (speed, level) = (self.speed, self.level).max((other.speed, other.level));
        Self {
            speed,
            level,
            ..self
        }
    }

    fn is_impaired(self) -> bool {
        self.speed >= Speed::Recovering || self.room > Room::Enough
    }

    fn is_far_slower_than(self, other: Self) -> bool {
        self.speed >= Speed::Recovering
            && (other.speed == Speed::Normal
                || self.level >= other.level.saturating_add(FAR_SLOWER_LEVELS))
    }

    /// Whether a replica on the other disk would be the better leader.
    pub(crate) fn is_worse_than(self, other: Self) -> bool {
        other.room == Room::Enough
            && (self.is_far_slower_than(other)
                || self.room > Room::Enough && !other.is_far_slower_than(self))
    }

    /// Whether a follower on this disk would delay the producers of that leader.
    fn delays(self, leader: Self) -> bool {
        self.is_far_slower_than(leader)
            || self.room == Room::Exhausted && leader.room == Room::Enough
    }

    /// The health to use when deciding whether to move work away. A recovering disk counts as merely slow, so it keeps its leaderships and ISR
    /// memberships. Otherwise the first of several slow disks to recover would take over all of them.
    fn for_eviction(self) -> Self {
        match self.speed {
            Speed::Recovering => Self {
                speed: Speed::Slow,
                ..self
            },
            _ => self,
        }
    }
}

/// Omits the healthy directories.
pub fn unhealthy(all: impl IntoIterator<Item = (DirectoryId, DiskHealth)>) -> DiskReports {
    let all = all.into_iter();
    all.filter(|(_, health)| *health != DiskHealth::default())
        .collect()
}

/// The command that replaces a broker's cordoned directories and reports.
pub fn report(
    broker: &BrokerRegistration,
    cordoned: Vec<DirectoryId>,
    reports: DiskReports,
) -> Command {
    Command::ChangeBroker(ChangeBroker {
        cordoned_directories: Some(cordoned),
        disk_health: Some(reports),
        ..ChangeBroker::new(broker.id, broker.epoch)
    })
}

fn directories(broker: &BrokerRegistration) -> impl Iterator<Item = DiskHealth> {
    let online = broker.directories.iter();
    online.map(|directory| DiskHealth::of_directory(broker, *directory))
}

/// Whether a report can affect any partition. Does not look at partitions.
pub fn any_impaired(image: &MetadataImage) -> bool {
    let active = image.brokers().filter(|broker| broker.is_active());
    let mut reported = active.filter(|broker| !broker.disk_health.is_empty());
    reported.any(|broker| directories(broker).any(DiskHealth::is_impaired))
}

/// Whether clients would be served better without this broker, because its slow partitions have in-sync replicas on far faster disks.
///
/// False if all in-sync replicas of some partition are slow. Otherwise each of their brokers would conclude that it can be replaced.
pub fn has_faster_peer(image: &MetadataImage, node: NodeId) -> bool {
    let states = image.topics().flat_map(|topic| topic.partitions());
    let held = states.filter(|(_, state)| state.replicas.contains(&node));
    let mut is_replaceable = held.filter_map(|(_, state)| {
        let own = DiskHealth::of_replica(image, state, node);
        if own.speed < Speed::Recovering {
            return None;
        }
        let peers = state
            .isr
            .iter()
            .filter(|peer| **peer != node && image.may_lead(state, **peer));
        let healths = peers.map(|peer| DiskHealth::of_replica(image, state, *peer));
        healths
            .map(|peer| peer.room == Room::Enough && own.is_far_slower_than(peer))
            .max()
    });
    is_replaceable.next() == Some(true) && is_replaceable.all(|replaceable| replaceable)
}

/// Whether waiting for this replica's flushes is pointless.
pub(crate) fn is_stalled(image: &MetadataImage, state: &PartitionState, node: NodeId) -> bool {
    let own = DiskHealth::of_replica(image, state, node).for_eviction();
    let mut others = state.isr.iter().filter(|other| **other != node);
    others.any(|other| own.is_far_slower_than(DiskHealth::of_replica(image, state, *other)))
}

/// The replicas whose disks have a health report. Usually there are none.
pub(crate) fn of_replicas(
    image: &MetadataImage,
    state: &PartitionState,
) -> Vec<(NodeId, DiskHealth)> {
    let all = state.replicas.iter();
    all.map(|node| (*node, DiskHealth::of_replica(image, state, *node)))
        .filter(|(_, health)| *health != DiskHealth::default())
        .collect()
}

/// Whether a replica outside the ISR must stay out because of its disk. A replica that is needed to reach `min_isr` may always join.
pub fn is_sidelined(
    image: &MetadataImage,
    state: &PartitionState,
    node: NodeId,
    min_isr: usize,
) -> bool {
    let health = |node| DiskHealth::of_replica(image, state, node);
    !state.isr.contains(&node)
        && state.isr.len() >= min_isr
        && health(node).delays(health(state.leader))
}

/// Moves leadership and ISR membership away from impaired disks, wherever the other replicas allow it.
pub fn reroute(image: &MetadataImage, settings: &Settings) -> Vec<Record> {
    let mut records = Vec::new();
    if !any_impaired(image) {
        return records;
    }
    for topic in image.topics() {
        let mut rules = None;
        for (index, state) in topic.partitions() {
            let is_impaired =
                |node: &NodeId| DiskHealth::of_replica(image, state, *node).is_impaired();
            if state.leader == NodeId::NONE || !state.isr.iter().any(is_impaired) {
                continue;
            }
            let rules = *rules.get_or_insert_with(|| Rules::of(image, settings, topic));
            let change = reroute_partition(image, topic, index, state, rules);
            records.extend(change.map(Record::PartitionChange));
        }
    }
    records
}

fn reroute_partition(
    image: &MetadataImage,
    topic: &TopicImage,
    index: PartitionId,
    state: &PartitionState,
    rules: Rules,
) -> Option<PartitionChangeRecord> {
    let health = |node: NodeId| DiskHealth::of_replica(image, state, node);
    let current = health(state.leader).for_eviction();
    let candidates = state.replicas.iter().copied().filter(|node| {
        state.isr.contains(node)
            && image.may_lead(state, *node)
            && image.suspicion(state, *node) == Suspicion::None
            && current.is_worse_than(health(*node))
    });
    let leader = candidates.min_by_key(|node| health(*node));
    let leader = leader.unwrap_or(state.leader);
    let followers = state.isr.iter().copied().filter(|node| *node != leader);
    let mut evicted: Vec<NodeId> = followers
        .filter(|node| health(*node).for_eviction().delays(health(leader)))
        .collect();
    evicted.cold_sort_by_key(|node| std::cmp::Reverse(health(*node)));
    evicted.truncate(state.isr.len().saturating_sub(rules.min_isr.max(1)));
    if leader == state.leader && evicted.is_empty() {
        return None;
    }
    let mut change = PartitionChange::new(state, rules);
    change.election = Election::Online;
    change.isr.retain(|node| !evicted.contains(node));
    change.successor = Some(leader);
    let may_confirm = |node| state.is_quorum_member(node) && image.may_lead(state, node);
    change.decide(topic.id, index, &|node| node == leader || may_confirm(node))
}

#[cfg(test)]
mod tests;
