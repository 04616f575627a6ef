//! Plans the reassignments that spread replicas evenly with as few moves as possible. A plan depends only on the metadata image, so any controller
//! can resume another's rebalance. A balanced cluster gets an empty plan.
//!
//! The steps, in order: move replicas off draining brokers; move replicas that share a rack to a rack that their partition does not use; equalize
//! replica counts; equalize preferred leaders, which moves no data. No step undoes an earlier one or makes any topic less balanced. Partitions
//! without a leader are skipped until they have one. A plan that only drains brokers redistributes the preferred leaderships of those brokers, and
//! changes no other preferred leaders.

pub mod coordinators;
pub mod drain_blockers;
pub mod elections;
mod leaders;
pub mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::image::MetadataImage;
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
    if scope == Scope::Everything {
        spread.use_all_racks();
        while spread.even_replicas() {}
        spread.even_leaders(|placed| !placed.is_cooling_down());
    } else {
        spread.even_leaders(|placed| placed.loses_leader);
    }
    Plan {
        moves: spread.moves(image),
        stuck,
    }
}

/// An index into the list of brokers.
type BrokerIndex = usize;

struct Member<'a> {
    id: NodeId,
    rack: Option<&'a str>,
    /// The broker is not being drained.
    stays: bool,
    /// The broker accepts new replicas.
    accepts_replicas: bool,
    replicas: u32,
    leaders: u32,
}

struct PlacedPartition {
    topic_id: TopicId,
    partition: PartitionId,
    /// The topic's index among all topics.
    topic: usize,
    replicas: Vec<BrokerIndex>,
    bytes: u64,
    /// A reassignment is already in progress.
    moving: bool,
    /// The partition has no leader to copy from.
    leaderless: bool,
    must_move: bool,
    /// The plan removes its preferred leader.
    loses_leader: bool,
    changed: bool,
}

impl PlacedPartition {
    /// Whether the plan must leave the partition in place, except to drain one of its brokers.
    fn is_cooling_down(&self) -> bool {
        self.moving || self.leaderless
    }
}

struct Spread<'a> {
    members: Vec<Member<'a>>,
    partitions: Vec<PlacedPartition>,
    /// The replica count for each topic and broker.
    of_topics: Vec<u32>,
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
        let members = ids.iter().map(|id| {
            let broker = image.broker(*id);
            let stays = broker.is_some() && !leaving.contains(id);
            let takes = broker.is_some_and(|b| b.is_active() && b.has_uncordoned_dirs());
            Member {
                id: *id,
                rack: broker.and_then(|broker| broker.rack.as_deref().filter(|_| has_racks)),
                stays,
                accepts_replicas: stays && takes,
                replicas: 0,
                leaders: 0,
            }
        });
        let members: Vec<Member<'_>> = members.collect();
        let mut spread = Self {
            of_topics: vec![0; image.topic_count() * members.len()],
            members,
            partitions: Vec::with_capacity(image.partition_count()),
        };
        for (topic, image) in image.topics().enumerate() {
            for (partition, state) in image.partitions() {
                let removing = state.removing_replicas();
                let kept = state.replicas.iter().filter(|id| !removing.contains(id));
                let at = |id: &NodeId| spread.members.binary_search_by_key(id, |m| m.id).ok();
                let placed = PlacedPartition {
                    topic_id: image.id,
                    partition,
                    topic,
                    replicas: kept.filter_map(at).collect(),
                    bytes: bytes(image.id, partition),
                    moving: state.is_reassigned(),
                    leaderless: state.leader == NodeId::NONE,
                    must_move: false,
                    loses_leader: false,
                    changed: false,
                };
                spread.count(&placed);
                spread.partitions.push(placed);
            }
        }
        // Smallest first, so that the cheaper of two equally good moves is chosen.
        spread.partitions.sort_by_key(|placed| placed.bytes);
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

    /// Picks the best destination for a replica among the brokers that `allowed` accepts. Returns `(neighbors, broker)`, where `neighbors` counts the
    /// partition's other replicas in that broker's rack.
    fn best(
        &self,
        placed: &PlacedPartition,
        position: usize,
        allowed: impl Fn(BrokerIndex, &Member<'_>) -> bool,
    ) -> Option<(usize, BrokerIndex)> {
        let members = self.members.iter().enumerate();
        let free = members.filter(|(at, member)| {
            member.accepts_replicas && !placed.replicas.contains(at) && allowed(*at, member)
        });
        let rated = free.map(|(at, member)| {
            let neighbours = self.neighbours(placed, position, member.rack);
            let load = (self.of_topic(placed.topic, at), member.replicas);
            (neighbours, load, at)
        });
        rated.min().map(|(neighbours, _, at)| (neighbours, at))
    }

    fn replace(&mut self, index: usize, position: usize, to: BrokerIndex) {
        let members = self.members.len();
        let Some(placed) = self.partitions.get_mut(index) else {
            return;
        };
        let Some(slot) = placed.replicas.get_mut(position) else {
            return;
        };
        let from = std::mem::replace(slot, to);
        placed.changed = true;
        let topic = placed.topic;
        let leads = u32::from(position == 0);
        for (at, comes) in [(from, false), (to, true)] {
            let change = |count: &mut u32, by: u32| {
                *count = if comes { *count + by } else { *count - by };
            };
            if let Some(member) = self.members.get_mut(at) {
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
            if member.stays || placed.leaderless {
                continue;
            }
            match self.best(placed, position, |_, _| true) {
                Some((_, to)) => {
                    self.replace(index, position, to);
                    if let Some(placed) = self.partitions.get_mut(index) {
                        placed.must_move = true;
                        placed.loses_leader |= position == 0;
                    }
                }
                None => stuck.push((member.id, placed.topic_id, placed.partition)),
            }
        }
        stuck
    }

    fn use_all_racks(&mut self) {
        for (index, position) in self.slots() {
            let Some((placed, _, member)) = self.slot(index, position) else {
                continue;
            };
            let neighbours = self.neighbours(placed, position, member.rack);
            if neighbours == 0 || placed.is_cooling_down() {
                continue;
            }
            if let Some((fewer, to)) = self.best(placed, position, |_, _| true)
                && fewer < neighbours
            {
                self.replace(index, position, to);
            }
        }
    }

    /// Moves replicas from brokers above their share to brokers below it. Returns whether anything moved.
    fn even_replicas(&mut self) -> bool {
        let mut moved = false;
        // First the moves that improve a topic's balance, then those that leave it unchanged.
        for gain in [2, 1] {
            let shares = self.shares(|member| member.replicas);
            let share = |at: BrokerIndex| shares.get(at).copied().unwrap_or(0);
            for (index, position) in self.slots() {
                let Some((placed, from, member)) = self.slot(index, position) else {
                    continue;
                };
                if placed.is_cooling_down() || !member.stays || member.replicas <= share(from) {
                    continue;
                }
                let here = self.of_topic(placed.topic, from);
                let neighbours = self.neighbours(placed, position, member.rack);
                let best = self.best(placed, position, |at, member| {
                    let there = self.of_topic(placed.topic, at);
                    member.replicas < share(at)
                        && there + gain <= here
                        && self.neighbours(placed, position, member.rack) <= neighbours
                });
                if let Some((_, to)) = best {
                    self.replace(index, position, to);
                    moved = true;
                }
            }
        }
        moved
    }

    /// The target count of each broker. Targets differ by at most one and minimize movement.
    fn shares(&self, count: impl Fn(&Member<'_>) -> u32) -> Vec<u32> {
        let staying = self.members.iter().enumerate();
        let mut staying: Vec<(u32, BrokerIndex)> = staying
            .filter(|(_, member)| member.stays)
            .map(|(at, member)| (count(member), at))
            .collect();
        staying.sort_unstable_by(|a, b| b.cmp(a));
        let total: u32 = staying.iter().map(|(count, _)| count).sum();
        let brokers = u32::try_from(staying.len()).unwrap_or(u32::MAX).max(1);
        let mut shares = vec![0; self.members.len()];
        for ((_, at), rank) in staying.iter().zip(0..) {
            if let Some(share) = shares.get_mut(*at) {
                *share = total / brokers + u32::from(rank < total % brokers);
            }
        }
        shares
    }

    fn moves(&self, image: &MetadataImage) -> Vec<Move> {
        let changed = self.partitions.iter().filter(|placed| placed.changed);
        let mut moves: Vec<(bool, Move)> = changed
            .filter_map(|placed| {
                let topic = image.topic_by_id(placed.topic_id)?;
                let before = &topic.partition(placed.partition)?.replicas;
                let ids = placed.replicas.iter();
                let ids = ids.filter_map(|at| Some(self.members.get(*at)?.id));
                let replicas: Vec<NodeId> = ids.collect();
                let copies = replicas.iter().filter(|id| !before.contains(id)).count();
                let there = (replicas != **before).then(|| Move {
                    topic: topic.name.clone(),
                    topic_id: topic.id,
                    partition: placed.partition,
                    replicas,
                    copies,
                });
                Some((!placed.must_move, there?))
            })
            .collect();
        moves.sort_by_key(|(can_wait, _)| *can_wait);
        moves
            .into_iter()
            .map(|(_, planned_move)| planned_move)
            .collect()
    }
}

#[cfg(test)]
mod tests;
