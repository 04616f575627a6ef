//! The active controller's view of the cluster's load: partition sizes, smoothed traffic and disks, built from the brokers' reports.
//!
//! Traffic is the bytes that clients produce to and consume from a partition's leader. It is attributed to the preferred leader, so a restart
//! does not look like an imbalance. Only a round of reports that includes idle partitions visits every partition.
//!
//! Lost reports and controller failovers must not distort the rates, because a plan can follow at once. While a leader's report is missing, its
//! partitions keep their smoothed rates. A report after such a gap counts as the average over the time that it covers.

use std::collections::{BTreeMap, BTreeSet};

use super::disks::{self, Disk, DiskLimit};
use super::reports::{FileSystem, LoadReport, NoReport, PartitionKey, ReportRequest};
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use crate::topics::placement::{BrokerWeight, BrokerWeights};
use dohle_base::config::BrokerConfig;
use dohle_base::small_map::SmallMap;
use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, TopicId};

/// An idle partition's traffic is forgotten below this rate, in bytes per second.
const NEGLIGIBLE_RATE: f64 = 16.0;
/// A broker is balanced while its load is within this fraction of its share.
pub const TOLERANCE: f64 = 0.1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    Traffic,
    Bytes,
}

impl Goal {
    /// Smaller differences between brokers neither start a rebalance nor affect placement.
    fn min_difference(self) -> f64 {
        match self {
            Self::Traffic => 16.0 * 1024.0,
            Self::Bytes => 16.0 * 1024.0 * 1024.0,
        }
    }
}

/// In bytes per second.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rates {
    /// Since the previous round of reports.
    latest: f64,
    latest_produced: f64,
    /// Smoothed over `auto.rebalance.window.ms`.
    pub recent: f64,
    pub recent_produced: f64,
    /// Smoothed over up to `auto.rebalance.cycle.ms`.
    pub long_term: f64,
}

/// A broker's load, and the load that it would have in a balanced cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Level {
    pub load: f64,
    /// 0 if the broker takes no part in balancing.
    pub share: f64,
}

impl Level {
    /// The relative difference from the share.
    pub fn deviation(self) -> f64 {
        match self.share > 0.0 {
            true => self.load / self.share - 1.0,
            false => 0.0,
        }
    }

    /// `Some(true)` for too much load, and `Some(false)` for too little.
    pub fn imbalance(self, goal: Goal) -> Option<bool> {
        let is_large = (self.load - self.share).abs() >= goal.min_difference();
        (is_large && self.deviation().abs() > TOLERANCE).then_some(self.load > self.share)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    pub bytes: Level,
    pub traffic: Level,
    pub latest_traffic: Level,
    /// For display: the traffic of the partitions that the broker leads now.
    pub recent_traffic: f64,
}

#[derive(Debug, Default)]
pub(super) struct ClusterLoad {
    sizes: BTreeMap<TopicId, Vec<u64>>,
    rates: BTreeMap<PartitionKey, Rates>,
    copied: BTreeMap<(NodeId, PartitionKey), u64>,
    file_systems: SmallMap<NodeId, Vec<FileSystem>>,
    pub disks: SmallMap<NodeId, Disk>,
    pub usage: SmallMap<NodeId, Usage>,
    /// The brokers that did not report in the last round.
    pub missing: SmallMap<NodeId, NoReport>,
    /// The brokers that have no share, because a user has emptied them.
    pub emptied: BTreeSet<NodeId>,
    pub reported_at: Option<Tick>,
    pub cluster_uptime_ms: u64,
    /// The time that the reports to this controller cover.
    observed_ms: u64,
}

/// The responses to one request.
#[derive(Debug)]
pub struct Round {
    pub request: ReportRequest,
    pub reports: Vec<(NodeId, Result<LoadReport, NoReport>)>,
}

pub(super) fn state_of(image: &MetadataImage, key: PartitionKey) -> Option<&PartitionState> {
    image.topic_by_id(key.0)?.partition(key.1)
}

/// The replicas that the partition has once its reassignment, if any, is complete.
pub(super) fn target_replicas(state: &PartitionState) -> impl Iterator<Item = NodeId> {
    let replicas = state.replicas.iter().copied();
    replicas.filter(|id| !state.removing_replicas().contains(id))
}

impl ClusterLoad {
    pub fn bytes(&self, (topic, partition): PartitionKey) -> u64 {
        let size = self
            .sizes
            .get(&topic)
            .and_then(|sizes| sizes.get(partition.0 as usize));
        size.copied().unwrap_or(0)
    }

    pub fn rates(&self, key: PartitionKey) -> Rates {
        self.rates.get(&key).copied().unwrap_or_default()
    }

    /// The bytes that a new replica has not copied yet.
    pub fn uncopied_bytes(&self, broker: NodeId, key: PartitionKey) -> u64 {
        let copied = self.copied.get(&(broker, key)).copied();
        self.bytes(key).saturating_sub(copied.unwrap_or(0))
    }

    /// Whether the last round reported how much a new replica has copied.
    pub(super) fn knows_progress(&self, broker: NodeId, key: PartitionKey) -> bool {
        self.copied.contains_key(&(broker, key))
    }

    pub fn is_complete(&self) -> bool {
        self.reported_at.is_some() && self.missing.is_empty()
    }

    /// An estimate, which assumes that the maps' nodes are half full.
    pub fn heap_bytes(&self, image: &MetadataImage) -> usize {
        2 * self.rates.len() * size_of::<(PartitionKey, Rates)>()
            + 2 * self.sizes.len() * size_of::<(TopicId, Vec<u64>)>()
            + image.partition_count() * size_of::<u64>()
    }

    /// Returns the time that the round covers.
    pub fn on_round(
        &mut self,
        image: &MetadataImage,
        config: &BrokerConfig,
        now: Tick,
        round: Round,
    ) -> u64 {
        let reports = round
            .reports
            .iter()
            .filter_map(|(_, report)| report.as_ref().ok());
        let elapsed_ms = match self.reported_at.replace(now) {
            Some(previous) => now.0.saturating_sub(previous.0),
            None => reports.map(|report| report.elapsed_ms).min().unwrap_or(0),
        };
        let elapsed_ms = elapsed_ms.max(1);
        for rates in self.rates.values_mut() {
            (rates.latest, rates.latest_produced) = (0.0, 0.0);
        }
        let missed = std::mem::take(&mut self.missing);
        self.copied.clear();
        for (id, report) in round.reports {
            match report {
                Ok(report) => {
                    self.on_report(image, id, report, elapsed_ms, missed.contains_key(&id))
                }
                Err(reason) => drop(self.missing.insert(id, reason)),
            }
        }
        self.file_systems.retain(|id, _| image.is_active(*id));
        self.disks = disks::of_brokers(&self.file_systems, DiskLimit::of(config));
        self.smooth(image, config, elapsed_ms);
        self.usage.retain(|id, _| image.broker(*id).is_some());
        for broker in image.brokers() {
            self.usage.entry(broker.id).or_default();
        }
        if round.request.all_partitions {
            self.sum_bytes(image);
        }
        self.sum_traffic(image);
        self.emptied = super::emptied::brokers(image);
        self.assign_shares(image, |usage| &mut usage.bytes, |disk| disk.size);
        self.assign_shares(image, |usage| &mut usage.traffic, |_| 1.0);
        self.assign_shares(image, |usage| &mut usage.latest_traffic, |_| 1.0);
        elapsed_ms
    }

    fn on_report(
        &mut self,
        image: &MetadataImage,
        id: NodeId,
        report: LoadReport,
        elapsed_ms: u64,
        was_missing: bool,
    ) {
        let is_first = !self.file_systems.contains_key(&id);
        let covered_ms = match is_first || was_missing {
            true => report.elapsed_ms.max(elapsed_ms),
            false => elapsed_ms,
        };
        let per_second = |bytes: u64| bytes as f64 * 1000.0 / covered_ms as f64;
        for (key, sample) in report.led.iter() {
            self.set_size(image, key, sample.local_bytes);
            if sample.produced_bytes > 0 || sample.consumed_bytes > 0 {
                let produced = per_second(sample.produced_bytes);
                let total = produced + per_second(sample.consumed_bytes);
                let mut initial = Rates::default();
                if is_first && was_missing {
                    // The earlier rounds do not show that the partition was idle.
                    (initial.recent, initial.long_term) = (total, total);
                    initial.recent_produced = produced;
                }
                let rates = self.rates.entry(key).or_insert(initial);
                rates.latest += total;
                rates.latest_produced += produced;
            }
        }
        self.copied
            .extend(report.copied.iter().map(|(key, bytes)| ((id, key), *bytes)));
        self.cluster_uptime_ms = self.cluster_uptime_ms.max(report.cluster_uptime_ms);
        self.file_systems.insert(id, report.file_systems);
    }

    fn set_size(&mut self, image: &MetadataImage, key: PartitionKey, bytes: u64) -> Option<()> {
        let topic = image.topic_by_id(key.0)?;
        let state = topic.partition(key.1)?;
        let sizes = self.sizes.entry(key.0).or_default();
        sizes.resize(topic.partition_count(), 0);
        let previous = std::mem::replace(sizes.get_mut(key.1.0 as usize)?, bytes);
        if previous != bytes {
            for id in target_replicas(state) {
                self.usage.entry(id).or_default().bytes.load += bytes as f64 - previous as f64;
            }
        }
        Some(())
    }

    /// Exponential smoothing, which is a plain average until the reports cover its period.
    fn smooth(&mut self, image: &MetadataImage, config: &BrokerConfig, elapsed_ms: u64) {
        self.observed_ms = self.observed_ms.saturating_add(elapsed_ms);
        let observed = self.observed_ms as f64;
        let window = config.auto_rebalance_window_ms as f64;
        // The period grows with the history, so that an initial bulk load is soon forgotten.
        let long_term = (observed / 4.0)
            .min(config.auto_rebalance_cycle_ms as f64)
            .max(window);
        let factor = |period: f64| (elapsed_ms as f64 / period.min(observed)).min(1.0);
        let (fast, slow) = (factor(window), factor(long_term));
        self.rates.retain(|key, rates| {
            if !self.missing.is_empty()
                && state_of(image, *key)
                    .is_some_and(|state| self.missing.contains_key(&state.leader))
            {
                return true;
            }
            rates.recent += fast * (rates.latest - rates.recent);
            rates.recent_produced += fast * (rates.latest_produced - rates.recent_produced);
            rates.long_term += slow * (rates.latest - rates.long_term);
            rates.latest > 0.0 || rates.recent.max(rates.long_term) >= NEGLIGIBLE_RATE
        });
    }

    fn sum_bytes(&mut self, image: &MetadataImage) {
        for usage in self.usage.values_mut() {
            usage.bytes.load = 0.0;
        }
        self.sizes.retain(|id, sizes| {
            let Some(topic) = image.topic_by_id(*id) else {
                return false;
            };
            for ((_, state), bytes) in topic.partitions().zip(sizes) {
                for id in target_replicas(state) {
                    self.usage.entry(id).or_default().bytes.load += *bytes as f64;
                }
            }
            true
        });
    }

    fn sum_traffic(&mut self, image: &MetadataImage) {
        for usage in self.usage.values_mut() {
            *usage = Usage {
                bytes: usage.bytes,
                ..Usage::default()
            };
        }
        self.rates.retain(|key, rates| {
            let Some(state) = state_of(image, *key) else {
                return false;
            };
            if let Some(preferred) = state.replicas.first() {
                let usage = self.usage.entry(*preferred).or_default();
                usage.traffic.load += rates.long_term;
                usage.latest_traffic.load += rates.latest;
            }
            if let Some(usage) = self.usage.get_mut(&state.leader) {
                usage.recent_traffic += rates.recent;
            }
            true
        });
    }

    fn assign_shares(
        &mut self,
        image: &MetadataImage,
        level: fn(&mut Usage) -> &mut Level,
        weight: fn(&Disk) -> f64,
    ) {
        let levels = self.usage.iter_mut().map(|(id, usage)| {
            let takes_part = image
                .broker(*id)
                .is_some_and(|broker| broker.takes_replicas() && !image.is_suspect(*id));
            (
                level(usage),
                self.disks
                    .get(id)
                    .filter(|_| takes_part && !self.emptied.contains(id))
                    .map_or(0.0, weight),
            )
        });
        divide(levels.collect(), 0.0);
    }

    /// The size of the largest disk that takes replicas.
    pub fn largest_disk(&self, image: &MetadataImage) -> f64 {
        let brokers = image.brokers().filter(|broker| broker.takes_replicas());
        brokers
            .filter_map(|broker| Some(self.disks.get(&broker.id)?.size))
            .fold(0.0, f64::max)
    }

    /// Empty unless every broker has reported.
    pub fn broker_weights(&self, image: &MetadataImage) -> BrokerWeights {
        let largest = self.largest_disk(image);
        let replicas: f64 = image
            .loads
            .values()
            .map(|load| f64::from(load.replicas))
            .sum();
        let bytes: f64 = self.usage.values().map(|usage| usage.bytes.load).sum();
        let traffic: f64 = self.usage.values().map(|usage| usage.traffic.load).sum();
        // Converts a surplus into a number of average partitions.
        let surplus = |level: Level, goal, per_partition: f64| match level.imbalance(goal) {
            Some(_) => ((level.load - level.share) / per_partition).round() as i32,
            None => 0,
        };
        let disks = self.disks.iter().filter(|_| self.is_complete());
        let weights = disks.filter_map(|(id, disk)| {
            let usage = self.usage.get(id)?;
            let weight = BrokerWeight {
                disk: disks::weight(disk.size, largest),
                is_filling: disk.is_filling(),
                extra_replicas: surplus(usage.bytes, Goal::Bytes, bytes / replicas),
                extra_leaders: surplus(
                    usage.traffic,
                    Goal::Traffic,
                    traffic / image.partition_count() as f64,
                ),
            };
            Some((*id, weight))
        });
        weights.collect()
    }
}

/// Divides the load among the levels with a positive weight. All shares are 0 if their mean would be below `min_share`.
pub(super) fn divide(levels: Vec<(&mut Level, f64)>, min_share: f64) {
    let weighted = || levels.iter().filter(|(_, weight)| *weight > 0.0);
    let load: f64 = weighted().map(|(level, _)| level.load).sum();
    let weights: f64 = weighted().map(|(_, weight)| weight).sum();
    let is_significant = load > min_share * weighted().count() as f64;
    for (level, weight) in levels {
        level.share = if is_significant {
            load * weight / weights
        } else {
            0.0
        };
    }
}
