//! Plans the reassignments that spread replicas evenly with as few moves as possible. A plan depends only on the metadata image, so any controller
//! can resume another's rebalance. A balanced cluster gets an empty plan.
//!
//! The steps, in order: move replicas off draining brokers; move replicas that share a rack to a rack that their partition does not use; equalize
//! replica counts; equalize preferred leaders, which moves no data. No step undoes an earlier one or makes any topic less balanced. Partitions
//! without a leader are skipped until they have one. A plan that only drains brokers redistributes the preferred leaderships of those brokers, and
//! changes no other preferred leaders.
//!
//! `weighted.rs` extends these steps with bytes and traffic, and `rebalancer.rs` decides when to plan.

pub mod coordinators;
pub mod directories;
pub mod disks;
pub mod drain_blockers;
pub mod elections;
pub(crate) mod emptied;
mod imbalance;
mod leaders;
pub mod load;
pub(crate) mod manual;
pub mod overview;
pub mod rebalancer;
pub mod reports;
mod rollout;
mod slots;
pub mod steps;
mod transfers;
mod weighted;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::disks::{Disk, FULL_WEIGHT};
use self::load::Level;
use self::overview::Reason;
use crate::brokers::capacity::{self, Limit};
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use dohle_base::cold::ColdSort;
use dohle_base::small_map::SmallMap;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// What a plan rebalances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only replicas that must leave their broker.
    Leaving,
    Everything,
}

/// A partition and its target replicas, with the preferred leader first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub partition: PartitionId,
    pub replicas: Vec<NodeId>,
    /// How many replicas have to be copied.
    pub copies: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// Mandatory moves come first.
    pub moves: Vec<Move>,
    /// Replicas that must move but have no destination: every other broker already has a replica or accepts none.
    pub stuck: Vec<(NodeId, TopicId, PartitionId)>,
}

/// `leaving` lists the brokers to drain. `bytes` gives a partition's size, where known.
pub fn plan(
    image: &MetadataImage,
    leaving: &BTreeSet<NodeId>,
    scope: Scope,
    bytes: &dyn Fn(TopicId, PartitionId) -> u64,
) -> Plan {
    let mut spread = Spread::of(image, leaving, bytes);
    let stuck = spread.empty_leaving();
    spread.even_counts(scope == Scope::Everything);
    let moves = spread.moves(image).into_iter();
    Plan {
        moves: moves.map(|(_, planned_move)| planned_move).collect(),
        stuck,
    }
}

/// Whether a user's reassignment has lost only destinations, which nobody is draining. The original replicas then need no repair.
fn awaits_destination(
    image: &MetadataImage,
    leaving: &BTreeSet<NodeId>,
    state: &PartitionState,
) -> bool {
    state.is_reassigned()
        && !state.is_throttled()
        && state.replicas.iter().all(|id| match image.broker(*id) {
            Some(broker) if state.adding_replicas().contains(id) => {
                !broker.draining && !broker.observes
            }
            Some(_) => !leaving.contains(id),
            None => false,
        })
}

/// An index into the list of brokers.
type BrokerIndex = usize;

#[derive(Default)]
struct Member<'a> {
    id: NodeId,
    rack: Option<&'a str>,
    /// The broker is not being drained.
    stays: bool,
    /// The broker accepts new replicas.
    accepts_replicas: bool,
    /// The broker must not become a preferred leader.
    is_suspect: bool,
    replicas: u32,
    leaders: u32,
    /// The partition capacity, without and with the reserve for repairs.
    max_replicas: u32,
    max_repair_replicas: u32,
    /// A user has emptied the broker, so only a repair may move replicas to it.
    is_emptied: bool,
    /// Replica counts are proportional to this weight.
    weight: u32,
    /// `None` in a plan that uses only counts.
    disk: Option<Disk>,
    bytes: Level,
    traffic: Level,
    /// The indexes of the broker's partitions that have bytes or traffic.
    loaded: BTreeSet<usize>,
}

impl Member<'_> {
    /// Whether an optional move may bring a replica here.
    fn has_capacity(&self) -> bool {
        !self.is_emptied && self.replicas < self.max_replicas
    }

    fn can_repair(&self, placed: &PlacedPartition) -> bool {
        placed.is_exempt || self.replicas < self.max_repair_replicas
    }
}

#[derive(Default)]
struct PlacedPartition {
    topic_id: TopicId,
    partition: PartitionId,
    /// The topic's index among all topics.
    topic: usize,
    replicas: Vec<BrokerIndex>,
    /// The replicas before the plan.
    original: Vec<BrokerIndex>,
    bytes: u64,
    /// In bytes per second.
    traffic: f64,
    /// A reassignment is already in progress.
    moving: bool,
    awaits_destination: bool,
    /// The partition has no leader to copy from.
    leaderless: bool,
    /// The topic matches `auto.rebalance.exclude.topics`.
    is_excluded: bool,
    /// Partition capacity does not limit the repair of this topic.
    is_exempt: bool,
    /// A user chose the replicas.
    is_manual: bool,
    /// The partition does not move for the sake of traffic or bytes.
    is_fixed: bool,
    /// The partition has too much traffic to change its leader for the sake of counts.
    keeps_leader: bool,
    /// Producers write faster than a throttled replica could copy.
    outruns_copy: bool,
    /// The plan removes its preferred leader.
    loses_leader: bool,
    /// The most urgent reason for which the plan moves a replica.
    reason: Option<Reason>,
    leader_reason: Option<Reason>,
    /// A move for counts was allowed because it evens out disk use.
    evens_bytes: bool,
}

impl PlacedPartition {
    /// Whether the plan must leave the partition in place, except to drain one of its brokers.
    fn is_cooling_down(&self) -> bool {
        self.moving || self.leaderless || self.is_excluded
    }

    fn position(&self, broker: BrokerIndex) -> Option<usize> {
        self.replicas.iter().position(|at| *at == broker)
    }

    fn traffic_at(&self, position: usize) -> f64 {
        if position == 0 { self.traffic } else { 0.0 }
    }

    fn has_load(&self) -> bool {
        self.bytes > 0 || self.traffic > 0.0
    }
}

#[derive(Default)]
struct Spread<'a> {
    members: Vec<Member<'a>>,
    partitions: Vec<PlacedPartition>,
    /// The replica count for each topic and broker.
    of_topics: Vec<u32>,
    /// The bytes that may still move only for the sake of counts.
    spare_bytes: f64,
    /// The number of replicas that must move but fit on no disk.
    without_space: usize,
    /// The number of replicas that must move but exceed the partition capacity of their destination.
    without_capacity: usize,
    /// The work that the current search for transfers has done.
    examined: usize,
    /// Leader changes alone could not even out the traffic, so later moves for bytes must not upset it.
    has_copied_for_traffic: bool,
}

impl<'a> Spread<'a> {
    fn of(
        image: &'a MetadataImage,
        leaving: &BTreeSet<NodeId>,
        bytes: &dyn Fn(TopicId, PartitionId) -> u64,
    ) -> Self {
        let states = || image.topics().flat_map(|topic| topic.partitions());
        // Include unregistered brokers that still have replicas.
        let mut ids: BTreeSet<NodeId> = image.brokers().map(|broker| broker.id).collect();
        ids.extend(states().flat_map(|(_, state)| state.replicas.iter()));
        let has_racks = image.has_racks();
        let emptied = emptied::brokers(image);
        let members = ids.iter().map(|id| {
            let broker = image.broker(*id);
            let stays = broker.is_some() && !leaving.contains(id);
            let takes = image.is_proved(*id) && broker.is_some_and(|b| b.has_uncordoned_dirs());
            Member {
                id: *id,
                rack: broker.and_then(|broker| broker.rack.as_deref().filter(|_| has_racks)),
                stays,
                accepts_replicas: stays && takes,
                is_suspect: image.is_suspect(*id),
                max_replicas: capacity::max_replicas(image, *id, 0, Limit::Capacity),
                max_repair_replicas: capacity::max_replicas(image, *id, 0, Limit::WithReserve),
                is_emptied: emptied.contains(id),
                weight: FULL_WEIGHT,
                ..Member::default()
            }
        });
        let members: Vec<Member<'_>> = members.collect();
        let mut spread = Self {
            of_topics: vec![0; image.topic_count() * members.len()],
            members,
            partitions: Vec::with_capacity(image.partition_count()),
            ..Self::default()
        };
        let awaits = |state: &PartitionState| awaits_destination(image, leaving, state);
        for (topic, image) in image.topics().enumerate() {
            for (partition, state) in image.partitions() {
                let removing = state.removing_replicas();
                let kept = state.replicas.iter().filter(|id| !removing.contains(id));
                let at = |id: &NodeId| spread.members.binary_search_by_key(id, |m| m.id).ok();
                let replicas: Vec<BrokerIndex> = kept.filter_map(at).collect();
                let placed = PlacedPartition {
                    topic_id: image.id,
                    partition,
                    topic,
                    original: replicas.clone(),
                    replicas,
                    bytes: bytes(image.id, partition),
                    moving: state.is_reassigned(),
                    awaits_destination: awaits(state),
                    is_exempt: capacity::is_exempt(&image.name, image.partition_count()),
                    leaderless: state.leader == NodeId::NONE,
                    ..PlacedPartition::default()
                };
                spread.count(&placed);
                spread.partitions.push(placed);
            }
        }
        // Smallest first, so that the cheaper of two equally good moves is chosen.
        spread.partitions.cold_sort_by_key(|placed| placed.bytes);
        spread
    }

    fn count(&mut self, placed: &PlacedPartition) {
        for (position, at) in placed.replicas.iter().enumerate() {
            if let Some(member) = self.members.get_mut(*at) {
                member.replicas += 1;
                member.leaders += u32::from(position == 0);
            }
            let members = self.members.len();
            if let Some(of_topic) = self.of_topics.get_mut(placed.topic * members + at) {
                *of_topic += 1;
            }
        }
    }

    fn of_topic(&self, topic: usize, at: BrokerIndex) -> u32 {
        let index = topic * self.members.len() + at;
        self.of_topics.get(index).copied().unwrap_or(0)
    }

    /// Counts the partition's replicas in `rack`, excluding the one at `position`.
    fn neighbours(&self, placed: &PlacedPartition, position: usize, rack: Option<&str>) -> usize {
        let others = placed.replicas.iter().enumerate();
        let others = others.filter(|(other, _)| *other != position);
        let racks = others.filter_map(|(_, at)| self.members.get(*at));
        racks.filter(|member| member.rack == rack).count()
    }

    /// Whether `to` can take the replica at `position` without reducing the partition's spread across racks.
    fn keeps_racks(&self, placed: &PlacedPartition, position: usize, to: BrokerIndex) -> bool {
        let source = placed
            .replicas
            .get(position)
            .and_then(|at| self.members.get(*at));
        source
            .zip(self.members.get(to))
            .is_some_and(|(source, destination)| {
                destination.accepts_replicas
                    && !placed.replicas.contains(&to)
                    && (source.rack == destination.rack
                        || self.neighbours(placed, position, destination.rack)
                            <= self.neighbours(placed, position, source.rack))
            })
    }

    /// Picks the best destination for a replica among `brokers`. Returns `(neighbors, broker)`, where `neighbors` counts the
    /// partition's other replicas in that broker's rack.
    fn best(
        &self,
        placed: &PlacedPartition,
        position: usize,
        brokers: impl Iterator<Item = BrokerIndex>,
    ) -> Option<(usize, BrokerIndex)> {
        let members = brokers.filter_map(|at| Some((at, self.members.get(at)?)));
        let free =
            members.filter(|(at, member)| member.accepts_replicas && !placed.replicas.contains(at));
        let rated = free.map(|(at, member)| {
            let neighbours = self.neighbours(placed, position, member.rack);
            let bytes = placed.bytes as f64;
            let lacks_space = (
                !member.can_repair(placed),
                member.disk.map(|disk| !disk.fits(bytes)),
                !member.has_capacity(),
                member.disk.map(|disk| !disk.has_room(bytes, None)),
            );
            let counts = [self.of_topic(placed.topic, at), member.replicas]
                .map(|count| count * FULL_WEIGHT / member.weight);
            (neighbours, (lacks_space, counts), at)
        });
        rated.min().map(|(neighbours, _, at)| (neighbours, at))
    }

    fn replace(&mut self, index: usize, position: usize, to: BrokerIndex, reason: Reason) {
        let members = self.members.len();
        let Some(placed) = self.partitions.get_mut(index) else {
            return;
        };
        let Some(slot) = placed.replicas.get_mut(position) else {
            return;
        };
        let from = std::mem::replace(slot, to);
        placed.reason = Some(placed.reason.map_or(reason, |earlier| earlier.min(reason)));
        placed.loses_leader |= position == 0 && reason.is_mandatory();
        let (bytes, traffic, has_load) = (
            placed.bytes as f64,
            placed.traffic_at(position),
            placed.has_load(),
        );
        let topic = placed.topic;
        let leads = u32::from(position == 0);
        for (at, comes) in [(from, false), (to, true)] {
            let change = |count: &mut u32, by: u32| {
                *count = if comes { *count + by } else { *count - by };
            };
            let sign = if comes { 1.0 } else { -1.0 };
            self.use_disk(at, sign * bytes);
            if let Some(member) = self.members.get_mut(at) {
                member.bytes.load += sign * bytes;
                member.traffic.load += sign * traffic;
                if comes && has_load {
                    member.loaded.insert(index);
                } else {
                    member.loaded.remove(&index);
                }
                change(&mut member.replicas, 1);
                change(&mut member.leaders, leads);
            }
            if let Some(of_topic) = self.of_topics.get_mut(topic * members + at) {
                change(of_topic, 1);
            }
        }
    }

    /// Every replica as (partition index, position). Positions are in reverse order, so followers come before leaders.
    fn slots(&self) -> Vec<(usize, usize)> {
        let partitions = self.partitions.iter().enumerate();
        let slots = partitions.flat_map(|(index, placed)| {
            let positions = (0..placed.replicas.len()).rev();
            positions.map(move |position| (index, position))
        });
        slots.collect()
    }

    fn slot(
        &self,
        index: usize,
        position: usize,
    ) -> Option<(&PlacedPartition, BrokerIndex, &Member<'_>)> {
        let placed = self.partitions.get(index)?;
        let at = *placed.replicas.get(position)?;
        Some((placed, at, self.members.get(at)?))
    }

    /// Returns the replicas that have no destination.
    fn empty_leaving(&mut self) -> Vec<(NodeId, TopicId, PartitionId)> {
        let mut stuck = Vec::new();
        for (index, position) in self.slots() {
            let Some((placed, _, member)) = self.slot(index, position) else {
                continue;
            };
            if member.stays || placed.leaderless || placed.awaits_destination {
                continue;
            }
            match self.best(placed, position, 0..self.members.len()) {
                Some((_, to)) if !self.members.get(to).is_some_and(|to| to.can_repair(placed)) => {
                    stuck.push((member.id, placed.topic_id, placed.partition));
                    self.without_capacity += 1;
                }
                Some((_, to)) if self.fits(placed, to) => {
                    self.replace(index, position, to, Reason::Drain)
                }
                Some(_) => self.without_space += 1,
                None => stuck.push((member.id, placed.topic_id, placed.partition)),
            }
        }
        stuck
    }

    /// Unless `is_full`, only redistributes the preferred leaderships that the plan has removed.
    fn even_counts(&mut self, is_full: bool) {
        if is_full {
            self.use_all_racks();
            while self.even_replicas() {}
            self.even_leaders(|placed| !placed.is_cooling_down());
        } else {
            self.even_leaders(|placed| placed.loses_leader);
        }
    }

    fn fits(&self, placed: &PlacedPartition, to: BrokerIndex) -> bool {
        self.disk(to)
            .is_none_or(|disk| disk.fits(placed.bytes as f64))
    }

    fn use_all_racks(&mut self) {
        for (index, position) in self.slots() {
            let Some((placed, _, member)) = self.slot(index, position) else {
                continue;
            };
            let neighbours = self.neighbours(placed, position, member.rack);
            if member.rack.is_none() || neighbours == 0 || placed.is_cooling_down() {
                continue;
            }
            if let Some((fewer, to)) = self.best(placed, position, 0..self.members.len())
                && fewer < neighbours
                && self.fits(placed, to)
                && self.members.get(to).is_some_and(Member::has_capacity)
            {
                self.replace(index, position, to, Reason::Racks);
            }
        }
    }

    /// Moves replicas from brokers above their share to brokers below it. Returns whether anything moved.
    fn even_replicas(&mut self) -> bool {
        let mut moved = false;
        // First the moves that improve a topic's balance, then those that leave it unchanged.
        for gain in [2, 1] {
            let shares = self.shares();
            let share = |at: BrokerIndex| shares.get(at).copied().unwrap_or(0);
            let members = self.members.iter().enumerate();
            let below_share: Vec<BrokerIndex> = members
                .filter(|(at, member)| member.replicas < share(*at))
                .map(|(at, _)| at)
                .collect();
            if below_share.is_empty() {
                break;
            }
            for (index, position) in self.slots() {
                let Some((placed, from, member)) = self.slot(index, position) else {
                    continue;
                };
                if placed.is_cooling_down() || !member.stays || member.replicas <= share(from) {
                    continue;
                }
                let here = self.of_topic(placed.topic, from);
                let allowed = below_share.iter().copied().filter(|at| {
                    self.members.get(*at).is_some_and(|other| {
                        other.replicas < share(*at)
                            && self.of_topic(placed.topic, *at) * member.weight / other.weight
                                + gain
                                <= here
                    }) && self.keeps_racks(placed, position, *at)
                        && self.count_move_cost(placed, from, *at).is_some()
                });
                if let Some((_, to)) = self.best(placed, position, allowed) {
                    let evens_bytes = placed.bytes > 0 && self.evens_bytes(placed, from, to);
                    self.spare_bytes -= self.count_move_cost(placed, from, to).unwrap_or(0.0);
                    self.replace(index, position, to, Reason::ReplicaCount);
                    if let Some(placed) = self.partitions.get_mut(index) {
                        placed.evens_bytes |= evens_bytes;
                    }
                    moved = true;
                }
            }
        }
        moved
    }

    /// The target replica count of each broker. Targets for equal disks differ by at most one, and minimize movement.
    fn shares(&self) -> Vec<u32> {
        let mut limited = SmallMap::new();
        loop {
            let shares = self.shares_beside(&limited);
            let members = self.members.iter().zip(&shares).enumerate();
            let before = limited.len();
            limited.extend(members.filter_map(|(at, (member, share))| {
                let max = if member.is_emptied {
                    member.replicas
                } else {
                    member.max_replicas
                };
                (*share > max).then_some((at, max))
            }));
            if limited.len() == before {
                return shares;
            }
        }
    }

    /// Divides the replicas that remain when the `limited` brokers have the given counts.
    fn shares_beside(&self, limited: &SmallMap<BrokerIndex, u32>) -> Vec<u32> {
        let staying = || {
            self.members
                .iter()
                .enumerate()
                .filter(|(at, member)| member.stays && !limited.contains_key(at))
        };
        let all: u32 = self
            .members
            .iter()
            .filter(|member| member.stays)
            .map(|member| member.replicas)
            .sum();
        let total = u64::from(all.saturating_sub(limited.values().sum()));
        let weights: u64 = staying().map(|(_, member)| u64::from(member.weight)).sum();
        let rounded_down = staying().map(|(at, member)| {
            let share = (total * u64::from(member.weight) / weights) as u32;
            (i64::from(member.replicas) - i64::from(share), at, share)
        });
        let mut by_surplus: Vec<(i64, BrokerIndex, u32)> = rounded_down.collect();
        by_surplus.cold_sort_by(|a, b| b.cmp(a));
        let divided: u64 = by_surplus.iter().map(|(.., share)| u64::from(*share)).sum();
        let remainder = total - divided;
        let mut shares = Vec::from_iter(
            (0..self.members.len()).map(|at| limited.get(&at).copied().unwrap_or(0)),
        );
        for ((_, at, rounded_down), rank) in by_surplus.into_iter().zip(0..) {
            if let Some(share) = shares.get_mut(at) {
                *share = rounded_down + u32::from(rank < remainder);
            }
        }
        shares
    }

    /// The most urgent moves come first.
    fn moves(&self, image: &MetadataImage) -> Vec<(Reason, Move)> {
        let moves = self.partitions.iter().filter_map(|placed| {
            let reason = if placed
                .replicas
                .iter()
                .any(|at| !placed.original.contains(at))
            {
                placed.reason?
            } else if placed.replicas.first() != placed.original.first() {
                placed.leader_reason.or(placed.reason)?
            } else {
                return None;
            };
            let topic = image.topic_by_id(placed.topic_id)?;
            let before = &topic.partition(placed.partition)?.replicas;
            let ids = placed
                .replicas
                .iter()
                .filter_map(|at| Some(self.members.get(*at)?.id));
            let replicas: Vec<NodeId> = ids.collect();
            let planned_move = Move {
                topic: topic.name.clone(),
                topic_id: topic.id,
                partition: placed.partition,
                copies: replicas.iter().filter(|id| !before.contains(id)).count(),
                replicas,
            };
            let shown = match reason {
                Reason::ReplicaCount if placed.evens_bytes => Reason::Bytes,
                other => other,
            };
            Some((reason, (shown, planned_move)))
        });
        let mut moves: Vec<_> = moves.collect();
        moves.cold_sort_by_key(|(urgency, _)| *urgency);
        moves.into_iter().map(|(_, listed)| listed).collect()
    }
}

#[cfg(test)]
mod tests;
