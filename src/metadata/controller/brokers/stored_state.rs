//! The one limit on all stored state: each kind may use seven eighths of the budget that the other kinds leave.
//!
//! The largest kind therefore stops growing first. A kind also has its own maximum, and may always use an eighth of that, so that a leak of one kind
//! locks out no other. A limit applies on every node that holds the state or may take it over.
//!
//! Partitions and metadata entries are counted in the image. Each node reports its other state with its `Capacity`; a node of an earlier release sets no limit.

use minicbor::{Decode, Encode};

use super::capacity::{self, Capacity};
use crate::image::MetadataImage;
use crate::topics::{CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE};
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

/// The memory that one node has for stored state, and the part that it would use after any failover.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    pub state: StoredState,
    pub total_bytes: u64,
    pub used_bytes: u64,
}

impl Room {
    /// Omits the state that counts toward the partition capacity.
    pub fn without_partitions(image: &MetadataImage, capacity: &Capacity) -> Option<Self> {
        let state = capacity.state?;
        let entries = (image.entry_bytes() - image.config_bytes.topics) as u64;
        Some(Self {
            state,
            // An operator who raises `memory.partitions.bytes` has memory beyond the budget.
            total_bytes: state.budget.max(capacity.bytes_with_reserve()),
            used_bytes: state.sizes().into_iter().fold(entries, u64::saturating_add),
        })
    }

    fn of(image: &MetadataImage, node: NodeId, capacity: &Capacity) -> Option<Self> {
        let mut room = Self::without_partitions(image, capacity)?;
        room.used_bytes = room
            .used_bytes
            .saturating_add(capacity.needed_bytes(image, node));
        Some(room)
    }

    /// The limit of a kind whose part of `used_bytes` is `own_bytes`.
    pub fn limit(&self, own_bytes: u64, max_bytes: u64) -> u64 {
        let others = self.used_bytes.saturating_sub(own_bytes);
        (self.total_bytes.saturating_sub(others) / 8 * 7).clamp(max_bytes / 8, max_bytes)
    }

    fn producer_limit(&self) -> u64 {
        self.limit(self.state.producers, self.state.budget / 8 * 3)
    }

    fn coordinator_limit(&self) -> u64 {
        let state = &self.state;
        self.limit(
            state.coordinators + state.standby_coordinators,
            state.budget / 4 * 3,
        )
    }

    fn schema_limit(&self) -> u64 {
        let state = &self.state;
        self.limit(state.schemas + state.standby_schemas, state.budget / 4)
    }
}

/// All nodes that must be able to load the metadata.
pub(crate) fn rooms(image: &MetadataImage) -> impl Iterator<Item = (NodeId, Room)> {
    image
        .service_records::<Capacity>()
        .filter(move |(node, _)| !capacity::is_retired(image, *node))
        .filter_map(move |(node, capacity)| Some((node, Room::of(image, node, &capacity)?)))
}

/// The limits that one broker enforces, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub producers: u64,
    /// Set if a follower has less room for producers than this broker: its limit, and how much more it holds.
    pub follower_producers: Option<(u64, i64)>,
    /// For the coordinator partitions that the broker leads now.
    pub coordinators: u64,
    /// For all coordinator partitions that it may take over.
    pub all_coordinators: u64,
    pub schemas: u64,
    /// For the logs with all their segments.
    pub logs: u64,
}

/// One node's view of the other nodes, and of the partitions that it shares with them.
#[derive(Debug)]
pub struct Neighbors {
    me: NodeId,
    brokers: SmallMap<NodeId, Room>,
    /// Each follower of this node's partitions, and whether it has every partition that this node has.
    followers: SmallMap<NodeId, bool>,
    /// The number of coordinator partitions, by leader and replica.
    coordinators: SmallMap<(NodeId, NodeId), u64>,
    standby_coordinators: u64,
    largest_schemas: u64,
    /// This node's `Capacity::needed_bytes`.
    partition_bytes: u64,
}

impl Neighbors {
    /// Visits every partition.
    pub fn of(image: &MetadataImage, me: NodeId, capacity: &Capacity) -> Self {
        let is_broker = |node| image.broker(node).is_some();
        let brokers: SmallMap<_, _> = rooms(image)
            .filter(|(node, _)| *node != me && is_broker(*node) && is_broker(me))
            .collect();
        let mut coordinators = SmallMap::<(NodeId, NodeId), u64>::new();
        let topics =
            [CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE].map(|name| image.topic(name));
        for (_, state) in topics.iter().flatten().flat_map(|topic| topic.partitions()) {
            for replica in state.replicas.iter() {
                *coordinators.entry((state.leader, *replica)).or_default() += 1;
            }
        }
        let count = |leader, replica| coordinators.get(&(leader, replica)).copied().unwrap_or(0);
        let standby_coordinators = brokers
            .iter()
            .map(|(node, room)| {
                room.state.coordinators / count(*node, *node).max(1) * count(*node, me)
            })
            .sum();
        let active = brokers.iter().filter(|(node, _)| image.is_active(**node));
        let largest_schemas = active
            .map(|(_, room)| room.state.schemas)
            .max()
            .unwrap_or(0);
        Self {
            me,
            brokers,
            followers: followers(image, me),
            coordinators,
            standby_coordinators,
            largest_schemas,
            partition_bytes: capacity.needed_bytes(image, me),
        }
    }

    /// Adds the standby state to `measured`. Returns `reported` instead if the difference is too small for a metadata write.
    pub fn next_report(&self, reported: StoredState, measured: StoredState) -> StoredState {
        let schemas = match self.largest_schemas.max(measured.schemas) {
            // After a restart of the cluster, no broker loads the schemas until a client needs one.
            0 => reported.schemas + reported.standby_schemas,
            loaded => loaded,
        };
        let next = StoredState {
            standby_coordinators: self.standby_coordinators,
            standby_schemas: schemas - measured.schemas,
            ..measured
        };
        let budgets = self.brokers.values().map(|room| room.state.budget);
        let step = budgets.fold(next.budget, u64::min) / REPORT_DIVISOR;
        let mut sizes = next.sizes().into_iter().zip(reported.sizes());
        match next.budget != reported.budget || sizes.any(|(new, old)| new.abs_diff(old) > step) {
            true => next,
            false => reported,
        }
    }

    /// `capacity` is this node's latest report, which may not be in the image yet.
    pub fn limits(&self, image: &MetadataImage, capacity: &Capacity) -> Option<Limits> {
        let mut own = Room::without_partitions(image, capacity)?;
        let logs = own.limit(own.state.segments, own.state.budget / 4 * 3);
        own.used_bytes += self.partition_bytes;
        let schemas = self.brokers.values().map(Room::schema_limit);
        Some(Limits {
            producers: own.producer_limit(),
            follower_producers: self.fullest_follower(image, &own),
            coordinators: self.coordinator_limit(&own),
            all_coordinators: own.coordinator_limit(),
            schemas: schemas.fold(own.schema_limit(), u64::min),
            logs,
        })
    }

    /// A follower cannot reject a producer, so its leaders do.
    fn fullest_follower(&self, image: &MetadataImage, own: &Room) -> Option<(u64, i64)> {
        let followers = self.followers.iter().filter_map(|(node, has_all)| {
            let room = self.brokers.get(node)?;
            // The producers of a stopped broker expire, although its report stays.
            let reported = room.state.producers * u64::from(image.is_active(*node));
            let held = reported.max(own.state.producers * u64::from(*has_all));
            Some((
                room.producer_limit(),
                held as i64 - own.state.producers as i64,
            ))
        });
        let limit_here = |(limit, more): &(u64, i64)| *limit as i64 - more;
        followers
            .min_by_key(limit_here)
            .filter(|follower| limit_here(follower) < own.producer_limit() as i64)
    }

    /// Each replica divides its limit among its coordinator partitions, so a failover raises the new leader's limit together with its state.
    fn coordinator_limit(&self, own: &Room) -> u64 {
        let counts = &self.coordinators;
        if counts
            .keys()
            .all(|(leader, replica)| leader == replica || *leader == NodeId::NONE)
        {
            return own.coordinator_limit().min(own.state.budget / 8 * 3);
        }
        let led = counts.get(&(self.me, self.me)).copied().unwrap_or(0);
        let limit_of = |node: NodeId, room: &Room| {
            let held = counts.iter().filter(|((_, replica), _)| *replica == node);
            let held: u64 = held.map(|(_, count)| count).sum();
            let limit = room.coordinator_limit();
            // The minimum leaves room for a large group on a broker that leads few partitions.
            (limit / held.max(1) * led).max(limit / 8)
        };
        self.brokers
            .iter()
            .filter(|(node, _)| counts.contains_key(&(self.me, **node)))
            .map(|(node, room)| limit_of(*node, room))
            .fold(limit_of(self.me, own), u64::min)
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
