//! The size and the use of each node's pool of stored state. The pool is the part of the memory budget that the partitions leave.
//!
//! A pool counts all state that its node holds or may take over. Partitions and metadata entries are counted in the image. Each node reports its other
//! state with its `Capacity`. `dohle_base::fairness` divides a pool among its holders.

use minicbor::{Decode, Encode};

use super::capacity::{self, Capacity};
use crate::image::MetadataImage;
use crate::topics::{CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE};
use dohle_base::fairness::Level;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

/// A node reports again once a size has changed by this fraction of the smallest budget.
const REPORT_DIVISOR: u64 = 64;

/// A node's budget, and the bytes of its state that the image does not show.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoredState {
    #[n(0)]
    pub budget: u64,
    /// Includes the partitions that the node follows.
    #[n(1)]
    pub producers: u64,
    #[n(2)]
    pub coordinators: u64,
    #[n(3)]
    pub schemas: u64,
    /// The memory of logs beyond the estimate for one segment each.
    #[n(4)]
    pub segments: u64,
    /// The state of the coordinator partitions that the node follows.
    #[n(5)]
    pub standby_coordinators: u64,
    /// The schemas that the node has not loaded yet.
    #[n(6)]
    pub standby_schemas: u64,
}

impl StoredState {
    fn sizes(&self) -> [u64; 6] {
        [
            self.producers,
            self.coordinators,
            self.schemas,
            self.segments,
            self.standby_coordinators,
            self.standby_schemas,
        ]
    }
}

impl Capacity {
    /// The node's memory for partitions and stored state, and the part that the latter would use after any failover.
    pub(crate) fn memory(&self, image: &MetadataImage) -> Option<(u64, u64)> {
        let state = self.state?;
        // Topic configs count toward the partition capacity.
        let entries = (image.entry_bytes() - image.config_bytes.topics) as u64;
        // An operator who raises `memory.partitions.bytes` has memory beyond the budget.
        let total = state.budget.max(self.bytes_with_reserve());
        Some((
            total,
            state.sizes().into_iter().fold(entries, u64::saturating_add),
        ))
    }

    /// `partition_bytes` is the node's `needed_bytes`. A node that is full of partitions keeps an eighth of its memory for the pool.
    fn level(&self, image: &MetadataImage, partition_bytes: u64) -> Option<Level> {
        let ((total, used), segments) = (self.memory(image)?, self.state?.segments);
        let size = total.saturating_sub(partition_bytes.saturating_add(segments));
        Some(Level {
            used_bytes: (used - segments) as usize,
            size_bytes: size.max(total / 8) as usize,
        })
    }
}

/// The pools of all nodes that must be able to load the metadata.
pub(crate) fn levels(image: &MetadataImage) -> impl Iterator<Item = (NodeId, StoredState, Level)> {
    let capacities = image.service_records::<Capacity>();
    capacities
        .filter(move |(node, _)| !capacity::is_retired(image, *node))
        .filter_map(move |(node, capacity)| {
            let level = capacity.level(image, capacity.needed_bytes(image, node))?;
            Some((node, capacity.state?, level))
        })
}

/// The limits that one broker enforces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub own: Level,
    /// The fullest pool of this broker and its followers. A follower cannot reject state, so its leaders do.
    pub fullest: Level,
    /// Every broker loads all schemas.
    pub schema_bytes: usize,
}

/// One node's view of the other nodes, and of the partitions that it shares with them.
#[derive(Debug)]
pub struct Neighbors {
    me: NodeId,
    brokers: SmallMap<NodeId, (StoredState, Level)>,
    /// Each follower of this node's partitions, and whether it has every partition that this node has.
    followers: SmallMap<NodeId, bool>,
    /// The number of coordinator partitions, by leader and replica.
    coordinators: SmallMap<(NodeId, NodeId), u64>,
    largest_schemas: u64,
    /// This node's `Capacity::needed_bytes`.
    partition_bytes: u64,
}

impl Neighbors {
    /// Visits every partition.
    pub fn of(image: &MetadataImage, me: NodeId, capacity: &Capacity) -> Self {
        let is_broker = |node| image.broker(node).is_some();
        let brokers: SmallMap<_, _> = levels(image)
            .filter(|(node, ..)| *node != me && is_broker(*node) && is_broker(me))
            .map(|(node, state, level)| (node, (state, level)))
            .collect();
        let mut coordinators = SmallMap::<(NodeId, NodeId), u64>::new();
        let topics =
            [CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE].map(|name| image.topic(name));
        for (_, state) in topics.iter().flatten().flat_map(|topic| topic.partitions()) {
            for replica in state.replicas.iter() {
                *coordinators.entry((state.leader, *replica)).or_default() += 1;
            }
        }
        let active = brokers.iter().filter(|(node, _)| image.is_active(**node));
        let largest_schemas = active
            .map(|(_, (state, _))| state.schemas)
            .max()
            .unwrap_or(0);
        Self {
            me,
            brokers,
            followers: followers(image, me),
            coordinators,
            largest_schemas,
            partition_bytes: capacity.needed_bytes(image, me),
        }
    }

    /// The state of the coordinator partitions that `replica` has. Each leader's partitions count as equally large.
    fn coordinator_bytes(&self, replica: NodeId, own: &StoredState) -> u64 {
        let count = |leader, replica| {
            self.coordinators
                .get(&(leader, replica))
                .copied()
                .unwrap_or(0)
        };
        let others = self.brokers.iter().map(|(node, (state, _))| (*node, state));
        let bytes = |(leader, state): (NodeId, &StoredState)| {
            state.coordinators / count(leader, leader).max(1) * count(leader, replica)
        };
        others.chain([(self.me, own)]).map(bytes).sum()
    }

    /// Adds the standby state to `measured`. `reported` is the node's last report.
    pub fn with_standby(&self, reported: StoredState, measured: StoredState) -> StoredState {
        let schemas = match self.largest_schemas.max(measured.schemas) {
            // After a restart of the cluster, no broker loads the schemas until a client needs one.
            0 => reported.schemas + reported.standby_schemas,
            loaded => loaded,
        };
        StoredState {
            standby_coordinators: self.coordinator_bytes(self.me, &StoredState::default()),
            standby_schemas: schemas - measured.schemas,
            ..measured
        }
    }

    /// Whether the difference justifies a metadata write.
    pub fn must_report(&self, reported: StoredState, next: StoredState) -> bool {
        let budgets = self.brokers.values().map(|(state, _)| state.budget);
        let step = budgets.fold(next.budget, u64::min) / REPORT_DIVISOR;
        let mut sizes = next.sizes().into_iter().zip(reported.sizes());
        next.budget != reported.budget || sizes.any(|(new, old)| new.abs_diff(old) > step)
    }

    /// `capacity` has this node's current state, which may not be in the image yet.
    pub fn limits(&self, image: &MetadataImage, capacity: &Capacity) -> Option<Limits> {
        let (state, own) = (
            capacity.state?,
            capacity.level(image, self.partition_bytes)?,
        );
        // A follower's report lags behind the state that it replicates from this node.
        let followers = self.followers.iter().filter_map(|(node, has_all)| {
            let (reported, level) = self.brokers.get(node)?;
            // The producers of a stopped broker expire, although its report stays.
            let producers = (reported.producers * u64::from(image.is_active(*node)))
                .max(state.producers * u64::from(*has_all));
            let before = reported.producers + reported.coordinators + reported.standby_coordinators;
            let after = producers + self.coordinator_bytes(*node, &state);
            let used_bytes = level.used_bytes.saturating_sub(before as usize) + after as usize;
            Some(Level {
                used_bytes,
                ..*level
            })
        });
        let room = |level: &Level| level.limit_bytes() as i64 - level.used_bytes as i64;
        let schema_bytes = |(state, level): &(StoredState, Level)| {
            level.limit_for((state.schemas + state.standby_schemas) as usize)
        };
        Some(Limits {
            own,
            fullest: [own].into_iter().chain(followers).min_by_key(room)?,
            schema_bytes: self
                .brokers
                .values()
                .map(schema_bytes)
                .fold(schema_bytes(&(state, own)), usize::min),
        })
    }
}

fn followers(image: &MetadataImage, me: NodeId) -> SmallMap<NodeId, bool> {
    let (mut held, mut shared) = (0, SmallMap::<NodeId, (usize, bool)>::new());
    let states = image.topics.values().flat_map(|topic| topic.partitions());
    for (_, state) in states.filter(|(_, state)| state.replicas.contains(&me)) {
        held += 1;
        for replica in state.replicas.iter().filter(|replica| **replica != me) {
            let (count, follows) = shared.entry(*replica).or_default();
            *count += 1;
            *follows |= state.leader == me;
        }
    }
    shared
        .into_iter()
        .filter_map(|(node, (count, follows))| follows.then_some((node, count == held)))
        .collect()
}

#[cfg(test)]
mod tests;
