//! Plans a rebalance that weighs traffic, bytes and counts. Racks and disk capacity are constraints.
//!
//! The plan first drains brokers and relieves filling disks. For a new broker, it then equalizes the counts of each topic, as far as that moves
//! bytes in the right direction. `transfers.rs` corrects traffic and bytes, and small or idle partitions restore the counts. A later step may
//! redirect or cancel an earlier step's move, which costs nothing.

use std::collections::BTreeSet;

use super::disks;
use super::load::{ClusterLoad, Goal, divide, state_of};
use super::manual::ManualPlacement;
use super::overview::{Cause, Reason};
use super::transfers::{ACCEPTABLE, Lever, TARGET};
use super::{BrokerIndex, Member, Move, PlacedPartition, Spread};
use crate::image::MetadataImage;
use dohle_base::cold::ColdSort;
use dohle_base::config::BrokerConfig;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// Below these means per broker, bytes and traffic (in bytes per second) are ignored in favor of counts.
const MIN_BYTES: f64 = 1024.0 * 1024.0;
const MIN_TRAFFIC: f64 = 16.0 * 1024.0;
/// The fraction of a broker's share that may move only for the sake of counts.
const COUNT_ALLOWANCE: f64 = 0.015;
/// A disk is relieved only if its replicas take up this fraction of it. Otherwise other files fill it.
const MIN_RELIEF: f64 = 0.01;
/// How often traffic and bytes are corrected in turn.
const MAX_ROUNDS: usize = 4;

pub(super) struct Request<'a> {
    pub cause: Cause,
    pub leaving: &'a BTreeSet<NodeId>,
    /// Without it, the plan uses only counts.
    pub load: Option<&'a ClusterLoad>,
    pub relieves_disks: bool,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub moves: Vec<(Reason, Move)>,
    /// See `Plan::stuck`.
    pub stuck: Vec<(NodeId, TopicId, PartitionId)>,
    /// The number of replicas that must move but fit on no disk.
    pub without_space: usize,
    /// The number of `stuck` replicas for which no broker has partition capacity.
    pub without_capacity: usize,
}

/// `bytes` gives a partition's size, where known.
pub(super) fn plan(
    image: &MetadataImage,
    config: &BrokerConfig,
    request: &Request<'_>,
    bytes: &dyn Fn(TopicId, PartitionId) -> u64,
) -> Outcome {
    let mut spread = Spread::of(image, request.leaving, bytes);
    spread.restrict(image, config, request.cause);
    if let Some(load) = request.load {
        spread.weigh(image, config, load, request.cause);
    }
    let stuck = spread.empty_leaving();
    spread.assign_shares(config);
    if request.relieves_disks {
        spread.relieve_disks();
    }
    let is_full = request.cause == Cause::Requested;
    if is_full && spread.has_even_traffic() {
        // Equal leader counts would upset the traffic, and correcting that would change many leaders for nothing.
        spread.use_all_racks();
    } else {
        spread.even_counts(is_full);
    }
    if spread.even_load(request.cause) && is_full {
        spread.restore_counts();
    }
    Outcome {
        moves: spread.moves(image),
        stuck,
        without_space: spread.without_space,
        without_capacity: spread.without_capacity,
    }
}

impl Spread<'_> {
    fn restrict(&mut self, image: &MetadataImage, config: &BrokerConfig, cause: Cause) {
        let pattern = config.auto_rebalance_exclude_topics.as_ref();
        let topics = image.topics().map(|topic| {
            (
                pattern.is_some_and(|pattern| pattern.matches(&topic.name)),
                ManualPlacement::of(image, topic.id),
            )
        });
        let topics: Vec<(bool, ManualPlacement)> = topics.collect();
        for placed in &mut self.partitions {
            if let Some((is_excluded, manual)) = topics.get(placed.topic) {
                placed.is_excluded = *is_excluded;
                placed.is_manual = manual.partitions.contains(&placed.partition);
            }
            placed.is_fixed = match cause {
                Cause::Requested => false,
                Cause::Drain | Cause::FillingDisk => true,
                Cause::UnevenTraffic | Cause::UnevenBytes => placed.is_manual,
            };
        }
    }

    fn weigh(
        &mut self,
        image: &MetadataImage,
        config: &BrokerConfig,
        load: &ClusterLoad,
        cause: Cause,
    ) {
        let largest = load.largest_disk(image);
        for member in &mut self.members {
            member.disk = load.disks.get(&member.id).copied();
            member.weight = disks::weight(member.disk.map_or(largest, |disk| disk.size), largest);
        }
        let mut in_flight = Vec::new();
        for (index, placed) in self.partitions.iter_mut().enumerate() {
            let key = (placed.topic_id, placed.partition);
            let rates = load.rates(key);
            placed.traffic = match cause {
                // A broker is often added because traffic has just risen.
                Cause::Requested => rates.long_term.max(rates.recent),
                _ => rates.long_term,
            };
            placed.outruns_copy = rates.recent_produced > max_produce_rate(config);
            for (position, at) in placed.replicas.iter().enumerate() {
                if let Some(member) = self.members.get_mut(*at).filter(|_| placed.has_load()) {
                    member.loaded.insert(index);
                    member.bytes.load += placed.bytes as f64;
                    member.traffic.load += placed.traffic_at(position);
                }
            }
            if placed.moving
                && let Some(state) = state_of(image, key)
            {
                in_flight.extend(
                    state
                        .adding_replicas()
                        .iter()
                        .map(|id| (*id, load.uncopied_bytes(*id, key) as f64)),
                );
                in_flight.extend(
                    state
                        .removing_replicas()
                        .iter()
                        .map(|id| (*id, -(placed.bytes as f64))),
                );
            }
        }
        for (id, bytes) in in_flight {
            if let Ok(at) = self.members.binary_search_by_key(&id, |member| member.id) {
                self.use_disk(at, bytes);
            }
        }
    }

    fn assign_shares(&mut self, config: &BrokerConfig) {
        let size = |member: &Member<'_>| {
            member
                .disk
                .filter(|_| member.accepts_replicas && !member.is_emptied)
                .map_or(0.0, |disk| disk.size)
        };
        let bytes = self.members.iter_mut().map(|member| {
            let weight = size(member);
            (&mut member.bytes, weight)
        });
        divide(bytes.collect(), MIN_BYTES);
        // Without preferred elections, a new preferred leader would receive no traffic.
        if config.auto_leader_rebalance_enable {
            let traffic = self.members.iter_mut().map(|member| {
                let weight = f64::from(size(member) > 0.0);
                (&mut member.traffic, weight)
            });
            divide(traffic.collect(), MIN_TRAFFIC);
        }
    }

    /// 0 if the goal is ignored.
    pub(super) fn smallest_share(&self, goal: Goal) -> f64 {
        let shares = self.members.iter().map(|member| member.level(goal).share);
        shares
            .filter(|share| *share > 0.0)
            .reduce(f64::min)
            .unwrap_or(0.0)
    }

    fn has_even_traffic(&self) -> bool {
        self.smallest_share(Goal::Traffic) > 0.0
            && self
                .members
                .iter()
                .all(|member| member.traffic.deviation().abs() <= ACCEPTABLE)
    }

    /// Adds bytes to a broker's disk, which other brokers may share.
    pub(super) fn use_disk(&mut self, at: BrokerIndex, bytes: f64) {
        let Some(pool) = self.disk(at).filter(|_| bytes != 0.0).map(|disk| disk.pool) else {
            return;
        };
        let disks = self
            .members
            .iter_mut()
            .filter_map(|member| member.disk.as_mut());
        for disk in disks.filter(|disk| disk.pool == pool) {
            disk.used += bytes;
        }
    }

    pub(super) fn disk(&self, at: BrokerIndex) -> Option<&disks::Disk> {
        self.members.get(at)?.disk.as_ref()
    }

    pub(super) fn has_room(
        &self,
        placed: &PlacedPartition,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> bool {
        self.members.get(to).is_some_and(Member::has_capacity)
            && self
                .disk(to)
                .is_none_or(|disk| disk.has_room(placed.bytes as f64, self.disk(from)))
    }

    fn relieve_disks(&mut self) {
        for from in 0..self.members.len() {
            let Some(member) = self.members.get(from).filter(|member| {
                member.disk.is_some_and(|disk| {
                    disk.is_filling() && member.bytes.load >= MIN_RELIEF * disk.capacity
                })
            }) else {
                continue;
            };
            let held: Vec<usize> = member.loaded.iter().copied().collect();
            let min_bytes = member.min_weight(Goal::Bytes);
            for includes_manual in [false, true] {
                // The largest replicas that do not overshoot, and then the smallest that does.
                let largest = held.iter().rev().map(|index| (*index, false));
                for (index, may_overshoot) in largest.chain(held.iter().map(|index| (*index, true)))
                {
                    let excess = self.disk(from).map_or(0.0, disks::Disk::excess);
                    let is_suitable = self.partitions.get(index).is_some_and(|placed| {
                        let bytes = placed.bytes as f64;
                        (includes_manual || !placed.is_manual)
                            && bytes >= min_bytes
                            && (may_overshoot || bytes <= excess)
                    });
                    if excess > 0.0
                        && is_suitable
                        && let Some((position, to)) = self.relief_for(index, from)
                    {
                        self.replace(index, position, to, Reason::FillingDisk);
                    }
                }
            }
        }
    }

    /// The replica's position, and the emptiest broker that can take it.
    fn relief_for(&self, index: usize, from: BrokerIndex) -> Option<(usize, BrokerIndex)> {
        let placed = self
            .partitions
            .get(index)
            .filter(|placed| !placed.is_cooling_down() && !placed.outruns_copy)?;
        let (position, source, bytes) = (
            placed.position(from)?,
            self.disk(from)?,
            placed.bytes as f64,
        );
        let destinations = (0..self.members.len()).filter_map(|to| {
            let disk = self
                .disk(to)
                .filter(|disk| disk.can_relieve(bytes, source))?;
            let member = self
                .members
                .get(to)
                .filter(|member| member.can_repair(placed))?;
            self.keeps_racks(placed, position, to)
                .then(|| (!member.has_capacity(), disk.used_fraction_with(bytes), to))
        });
        let (.., to) = destinations.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)))?;
        Some((position, to))
    }

    /// Returns whether the plan weighs any load.
    fn even_load(&mut self, cause: Cause) -> bool {
        let mut evens_bytes = cause != Cause::UnevenTraffic;
        for round in 0..=MAX_ROUNDS {
            if evens_bytes {
                self.equalize(Lever::Replicas(Goal::Bytes));
            }
            self.equalize(Lever::Leaders);
            // Never end with replica moves for traffic: they ignore bytes, so another plan would have to copy again.
            if round == MAX_ROUNDS || !self.equalize(Lever::Replicas(Goal::Traffic)) {
                break;
            }
            (evens_bytes, self.has_copied_for_traffic) = (true, true);
        }
        self.smallest_share(Goal::Bytes) > 0.0 || self.smallest_share(Goal::Traffic) > 0.0
    }

    /// Equalizes counts with the partitions that hardly affect the other goals.
    fn restore_counts(&mut self) {
        self.spare_bytes = COUNT_ALLOWANCE * self.smallest_share(Goal::Bytes);
        let share = self.smallest_share(Goal::Traffic);
        if share > 0.0 {
            let mut by_traffic: Vec<&mut PlacedPartition> = self.partitions.iter_mut().collect();
            by_traffic.cold_sort_by(|a, b| a.traffic.total_cmp(&b.traffic));
            let mut spare_traffic = COUNT_ALLOWANCE * share;
            for placed in by_traffic {
                spare_traffic -= placed.traffic;
                placed.keeps_leader = spare_traffic < 0.0;
            }
        }
        while self.even_replicas() {}
        self.even_leaders(|placed| !placed.is_cooling_down() && !placed.keeps_leader);
    }

    /// Whether a move brings both brokers' bytes closer to their shares.
    pub(super) fn evens_bytes(
        &self,
        placed: &PlacedPartition,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> bool {
        let bytes = placed.bytes as f64;
        let brokers = self.members.get(from).zip(self.members.get(to));
        brokers.is_some_and(|(source, destination)| {
            destination.bytes.load + bytes <= destination.bytes.share
                && source.bytes.load - bytes >= (1.0 - TARGET) * source.bytes.share
        })
    }

    /// How much of `spare_bytes` a move for counts would use. `None` forbids the move.
    pub(super) fn count_move_cost(
        &self,
        placed: &PlacedPartition,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> Option<f64> {
        let moves_traffic = placed.keeps_leader && placed.position(from) == Some(0);
        if moves_traffic || placed.outruns_copy || !self.has_room(placed, from, to) {
            return None;
        }
        let bytes = placed.bytes as f64;
        let source = self.members.get(from)?;
        let is_over_capacity = source.replicas > source.max_replicas;
        match is_over_capacity
            || self.evens_bytes(placed, from, to)
            || self.members.get(to)?.bytes.share == 0.0
        {
            true => Some(0.0),
            false => (bytes <= self.spare_bytes).then_some(bytes),
        }
    }
}

/// The produce rate that throttled copying can still catch up with, in bytes per second.
pub(super) fn max_produce_rate(config: &BrokerConfig) -> f64 {
    0.8 * config.auto_rebalance_throttled_rate as f64
}
