//! Carries out a plan, a few reassignments at a time, and tracks its progress.
//!
//! A move counts as started only once the image shows it, so a lost command is repeated. A move is dropped if its partition has been reassigned
//! since the plan was computed.

use std::collections::BTreeSet;

use super::Move;
use super::load::{ClusterLoad, state_of, target_replicas};
use super::overview::{Cause, ListedMove, MAX_LISTED_MOVES, Progress, Reason};
use super::reports::PartitionKey;
use super::slots::{Lane, Slots, Urgency};
use super::steps::{TURNS, can_progress};
use super::weighted::max_produce_rate;
use crate::command::{AlterReassignments, Command, Reassignment};
use crate::image::MetadataImage;
use crate::image::node_list::NodeList;
use crate::image::topic_image::PartitionState;
use dohle_base::cold::ColdSort;
use dohle_base::config::BrokerConfig;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

/// A move is dropped after this many attempts to start it.
const MAX_ATTEMPTS: u8 = 10;

#[derive(Debug)]
struct Entry {
    key: PartitionKey,
    from: NodeList,
    to: NodeList,
    reason: Reason,
    lane: Lane,
    attempts: u8,
}

impl Entry {
    fn added(&self) -> impl Iterator<Item = NodeId> {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    fn bytes(&self, load: &ClusterLoad) -> u64 {
        load.bytes(self.key) * self.added().count() as u64
    }

    fn copied_bytes(&self, load: &ClusterLoad) -> u64 {
        self.bytes(load)
            - self
                .added()
                .map(|id| load.uncopied_bytes(id, self.key))
                .sum::<u64>()
    }
}

#[derive(Debug)]
pub(super) struct Rollout {
    pub cause: Cause,
    pending: Vec<Entry>,
    running: Vec<Entry>,
    pub completed_moves: usize,
    pub completed_bytes: u64,
    /// The plan could not include some partitions, or has lost a move.
    pub is_partial: bool,
    /// The number of reassignments in the cluster that can progress, including those of users.
    copying: usize,
}

impl Rollout {
    /// `evacuated` has the brokers that are leaving, or whose disks are filling up.
    pub fn new(
        image: &MetadataImage,
        cause: Cause,
        moves: Vec<(Reason, Move)>,
        evacuated: &BTreeSet<NodeId>,
    ) -> Self {
        let pending = moves.into_iter().filter_map(|(reason, planned)| {
            let key = (planned.topic_id, planned.partition);
            let from: NodeList = target_replicas(state_of(image, key)?).collect();
            let sources = from.iter().filter(|id| !planned.replicas.contains(id));
            let lane = Urgency::of(image, evacuated, sources).lane(image, key);
            Some(Entry {
                key,
                from,
                to: planned.replicas.as_slice().into(),
                reason,
                lane,
                attempts: 0,
            })
        });
        let mut pending: Vec<Entry> = pending.collect();
        pending.cold_sort_by_key(|entry| entry.lane.urgency);
        let mut running = Vec::new();
        for topic in image.topics() {
            for (partition, state) in topic
                .partitions()
                .filter(|(_, state)| can_progress(image, state))
            {
                let from = state
                    .replicas
                    .iter()
                    .filter(|id| !state.adding_replicas().contains(id));
                let urgency = match state.is_throttled() {
                    true => Urgency::of(image, evacuated, state.removing_replicas().iter()),
                    false => Urgency::Manual,
                };
                running.push(Entry {
                    key: (topic.id, partition),
                    from: from.copied().collect(),
                    to: target_replicas(state).collect(),
                    reason: Reason::StartedEarlier,
                    lane: urgency.lane(image, (topic.id, partition)),
                    attempts: 0,
                });
            }
        }
        Self {
            cause,
            pending,
            completed_moves: 0,
            completed_bytes: 0,
            is_partial: !running.is_empty(),
            copying: running.len(),
            running,
        }
    }

    pub fn is_finished(&self) -> bool {
        self.pending.is_empty() && self.running.is_empty()
    }

    /// Whether the plan still has a repair that no user's throttle delays.
    pub fn is_repairing(&self) -> bool {
        let mut entries = self.running.iter().chain(&self.pending);
        entries.any(|entry| entry.lane.is_repair() && !entry.lane.has_topic_throttle)
    }

    pub fn running(&self) -> impl Iterator<Item = PartitionKey> {
        self.running.iter().map(|entry| entry.key)
    }

    pub fn heap_bytes(&self) -> usize {
        (self.pending.capacity() + self.running.capacity()) * size_of::<Entry>()
    }

    /// Updates the moves from the image.
    pub fn observe(&mut self, image: &MetadataImage, load: &ClusterLoad) {
        for entry in std::mem::take(&mut self.pending) {
            let state = state_of(image, entry.key).filter(|state| state.leader != NodeId::NONE);
            let has = |replicas: &NodeList| {
                state.is_some_and(|state| target_replicas(state).eq(replicas.iter().copied()))
            };
            if has(&entry.to) {
                self.running.push(entry);
            } else if has(&entry.from) && entry.attempts < MAX_ATTEMPTS {
                self.pending.push(entry);
            } else {
                self.is_partial = true;
            }
        }
        self.running.retain_mut(|entry| {
            let state = state_of(image, entry.key);
            if state.is_some_and(|state| !state.is_throttled()) {
                // A user has replaced the move, or it is complete.
                entry.lane.urgency = Urgency::Manual;
            }
            if state.is_some_and(|state| state.replicas == entry.to && !state.is_reassigned()) {
                self.completed_moves += 1;
                self.completed_bytes += entry.bytes(load);
            }
            state.is_some_and(|state| can_progress(image, state))
        });
        let states = image.topics().flat_map(|topic| topic.partitions());
        self.copying = states
            .filter(|(_, state)| can_progress(image, state))
            .count();
    }

    /// The command that starts the next moves.
    pub fn start_moves(
        &mut self,
        image: &MetadataImage,
        config: &BrokerConfig,
        load: &ClusterLoad,
    ) -> Option<Command> {
        let max_moves = usize::try_from(config.auto_rebalance_partitions_at_once).unwrap_or(1);
        let lanes = self.running.iter().map(|entry| entry.lane);
        let (mut slots, mut free_turns) = (Slots::new(max_moves, self.copying, lanes), TURNS);
        let mut in_flight = InFlight::default();
        for entry in &self.running {
            in_flight.add(entry, config, load);
        }
        let mut partitions = Vec::new();
        for entry in &mut self.pending {
            let copies = entry.added().next().is_some();
            let is_free = if copies {
                slots.has_free(entry.lane)
            } else {
                free_turns > 0
            };
            if !is_free {
                continue;
            }
            if copies && !in_flight.admits(entry, config, load) {
                // Waiting for other moves is not a failed attempt.
                entry.attempts += u8::from(in_flight.bytes.is_empty());
                continue;
            }
            if copies {
                slots.take(entry.lane);
            } else {
                free_turns -= 1;
            }
            entry.attempts += 1;
            in_flight.add(entry, config, load);
            partitions.extend(image.topic_by_id(entry.key.0).map(|topic| Reassignment {
                topic: topic.name.to_string(),
                partition: entry.key.1,
                replicas: Some(entry.to.to_vec()),
            }));
        }
        (!partitions.is_empty()).then_some(Command::AlterReassignments(AlterReassignments {
            partitions,
            allow_replication_factor_change: false,
            throttled: Some(true),
        }))
    }

    pub fn progress(
        &self,
        image: &MetadataImage,
        load: &ClusterLoad,
        is_preview: bool,
    ) -> Progress {
        let entries = || self.running.iter().chain(&self.pending);
        let ids = |list: &NodeList| list.iter().map(|id| id.0).collect();
        let moves = entries()
            .take(MAX_LISTED_MOVES)
            .enumerate()
            .filter_map(|(at, entry)| {
                Some(ListedMove {
                    topic: image.topic_by_id(entry.key.0)?.name.to_string(),
                    partition: entry.key.1.0,
                    from: ids(&entry.from),
                    to: ids(&entry.to),
                    reason: entry.reason,
                    bytes: entry.bytes(load),
                    copied_bytes: (at < self.running.len()).then(|| entry.copied_bytes(load)),
                })
            });
        Progress {
            cause: self.cause,
            is_preview,
            total_bytes: self.completed_bytes
                + entries().map(|entry| entry.bytes(load)).sum::<u64>(),
            copied_bytes: self.completed_bytes
                + self
                    .running
                    .iter()
                    .map(|entry| entry.copied_bytes(load))
                    .sum::<u64>(),
            completed_moves: self.completed_moves,
            running_moves: self.running.len(),
            pending_moves: self.pending.len(),
            pending_copies: self.pending.iter().map(|entry| entry.added().count()).sum(),
            moves: moves.collect(),
        }
    }
}

/// Whether the balancer started this move, and canceling it removes no in-sync replica.
fn may_cancel(state: &PartitionState) -> bool {
    state.is_throttled()
        && state.leader != NodeId::NONE
        && !state.removing_replicas().is_empty()
        && !state
            .adding_replicas()
            .iter()
            .any(|id| state.isr.contains(id))
}

/// Cancels the moves whose remaining bytes no longer fit on their destinations. It reads the image, because a move can outlive its plan.
pub(super) fn cancel_moves_without_space(
    image: &MetadataImage,
    load: &ClusterLoad,
) -> Option<Command> {
    let mut arriving: SmallMap<usize, f64> = SmallMap::new();
    let mut partitions = Vec::new();
    for topic in image.topics() {
        for (partition, state) in topic.partitions().filter(|(_, state)| may_cancel(state)) {
            let key = (topic.id, partition);
            let mut with_move = arriving.clone();
            let mut overflows = false;
            for id in state.adding_replicas().iter() {
                if let Some(disk) = load.disks.get(id)
                    && !load.missing.contains_key(id)
                {
                    let bytes = with_move.entry(disk.pool).or_default();
                    if load.knows_progress(*id, key) {
                        *bytes += load.uncopied_bytes(*id, key) as f64;
                    }
                    overflows |= disk.used_fraction_with(*bytes) >= 1.0;
                }
            }
            // An empty partition fits on any disk, so the next plan would start its move again.
            if overflows && load.bytes(key) > 0 {
                partitions.push(Reassignment {
                    topic: topic.name.to_string(),
                    partition,
                    replicas: None,
                });
            } else {
                arriving = with_move;
            }
        }
    }
    cancellation(partitions)
}

/// Cancels the moves after which only suspect brokers could lead. Other moves to such a broker keep their progress.
pub(super) fn cancel_moves_to_suspects(image: &MetadataImage) -> Option<Command> {
    let mut suspects = image.lasting_objections();
    suspects.find(|(id, _)| image.load(*id).replicas > 0)?;
    let mut partitions = Vec::new();
    for topic in image.topics() {
        let endangered = topic.partitions().filter(|(_, state)| {
            may_cancel(state) && target_replicas(state).all(|id| image.is_suspect(id))
        });
        partitions.extend(endangered.map(|(partition, _)| Reassignment {
            topic: topic.name.to_string(),
            partition,
            replicas: None,
        }));
    }
    cancellation(partitions)
}

fn cancellation(partitions: Vec<Reassignment>) -> Option<Command> {
    (!partitions.is_empty()).then_some(Command::AlterReassignments(AlterReassignments {
        partitions,
        allow_replication_factor_change: false,
        // Otherwise the partitions would count as manually placed.
        throttled: Some(true),
    }))
}

/// The disk space and the part of the throttled rate that running moves need.
#[derive(Default)]
struct InFlight {
    /// The bytes that have yet to arrive, by `Disk::pool`.
    bytes: SmallMap<Option<usize>, f64>,
    /// By `Lane::has_topic_throttle`, so that moves under a user's throttle delay no others.
    rates: SmallMap<bool, RateUse>,
}

#[derive(Default, Clone, Copy)]
struct RateUse {
    produce_rate: f64,
    /// The producers of a moving partition exceed the throttled rate. Such a move may never finish, so `produce_rate` excludes it.
    has_stalled_move: bool,
}

impl InFlight {
    fn add(&mut self, entry: &Entry, config: &BrokerConfig, load: &ClusterLoad) {
        let rate = load.rates(entry.key).recent_produced;
        for id in entry.added() {
            let pool = load.disks.get(&id).map(|disk| disk.pool);
            *self.bytes.entry(pool).or_default() += load.uncopied_bytes(id, entry.key) as f64;
            // The throttled rate does not apply to users' reassignments.
            if entry.lane.urgency == Urgency::Manual {
                continue;
            }
            let used = self.rates.entry(entry.lane.has_topic_throttle).or_default();
            if rate > config.auto_rebalance_throttled_rate as f64 {
                used.has_stalled_move = true;
            } else {
                used.produce_rate += rate;
            }
        }
    }

    fn admits(&self, entry: &Entry, config: &BrokerConfig, load: &ClusterLoad) -> bool {
        let rate = load.rates(entry.key).recent_produced;
        let used = self
            .rates
            .get(&entry.lane.has_topic_throttle)
            .copied()
            .unwrap_or_default();
        let can_catch_up = used.produce_rate == 0.0 && !used.has_stalled_move
            || rate == 0.0
            || used.produce_rate + rate <= max_produce_rate(config);
        let mut disks = entry.added().filter_map(|id| load.disks.get(&id));
        can_catch_up
            && disks.all(|disk| {
                let arriving = self.bytes.get(&Some(disk.pool)).unwrap_or(&0.0);
                disk.fits(arriving + load.bytes(entry.key) as f64)
            })
    }
}
