//! Chooses the brokers for a new partition.
//!
//! The algorithm is greedy. Each choice takes the least loaded broker, first within the topic (to spread one topic) and then across the
//! cluster (to spread many single-partition topics). If every broker has a rack, replicas go to racks that the partition does not use yet.
//! Ties are broken by a hash of the topic id, which varies the broker pairings. The result depends only on the image, the weights and the seed.
//!
//! Weights make counts proportional to disk sizes, and steer partitions away from brokers with more than their share of bytes or traffic.
//!
//! As in Kafka, inactive brokers are used only as followers, and only if there are too few active ones. Suspect brokers (`vetting.rs`) are the last
//! choice among the active ones. Brokers whose log directories are all cordoned are never used. A broker at its partition capacity is the last choice, which the caller then rejects.

use std::collections::BTreeSet;

use crate::brokers::capacity::{self, Limit};
use crate::image::node_list::NodeList;
use crate::image::topic_image::TopicImage;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::partitions::balance::disks::FULL_WEIGHT;
use dohle_base::small_map::SmallMap;
use dohle_base::types::NodeId;

/// Why replicas cannot be placed. The message is Kafka's, followed by details specific to dohle.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error("Invalid replication factor {0}: the replication factor must be positive.")]
    NotPositive(i32),
    #[error("All brokers are currently fenced, or have all their log directories cordoned.{0}")]
    NoBroker(String),
    #[error(
        "The target replication factor of {wanted} cannot be reached because only {registered} broker(s) are registered or some brokers have all their log directories cordoned.{left_out}"
    )]
    TooFewBrokers {
        wanted: i32,
        registered: usize,
        left_out: String,
    },
}

/// Sentences that name the registered brokers that accept no replicas.
fn left_out(image: &MetadataImage) -> String {
    let named = |which: fn(&BrokerRegistration) -> bool, label: &str| {
        let ids = image.brokers().filter(|broker| which(broker));
        let ids: Vec<String> = ids.map(|broker| broker.id.to_string()).collect();
        match ids.is_empty() {
            true => String::new(),
            false => format!(" {label}: {}.", ids.join(", ")),
        }
    };
    let drained = "Drained brokers (excluded until you run dohle drain NODE --cancel)";
    named(|broker| broker.draining, drained)
        + &named(
            |broker| broker.observes,
            "Observers (excluded from placement)",
        )
}

/// The effect of a broker's disk and load on placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrokerWeight {
    /// The relative size of the disk, from 1 to `FULL_WEIGHT`.
    pub disk: u32,
    /// The broker is used only if the racks or the replication factor require it.
    pub is_filling: bool,
    /// The broker's surplus of bytes and of traffic, in average partitions. As counts, they cannot attract an unlimited number of partitions.
    pub extra_replicas: i32,
    pub extra_leaders: i32,
}

impl Default for BrokerWeight {
    fn default() -> Self {
        Self {
            disk: FULL_WEIGHT,
            is_filling: false,
            extra_replicas: 0,
            extra_leaders: 0,
        }
    }
}

pub type BrokerWeights = SmallMap<NodeId, BrokerWeight>;

struct Candidate<'a> {
    weight: BrokerWeight,
    /// As the leader, this broker would add an unnecessary replica to a filling disk.
    avoids_leading: bool,
    id: NodeId,
    rack: Option<&'a str>,
    passive: bool,
    is_suspect: bool,
    topic_leaders: u32,
    topic_replicas: u32,
    leaders: u32,
    replicas: u32,
    max_replicas: u32,
    taken: bool,
}

/// Chooses replicas for `count` new partitions, with the preferred leader first. `existing` is the topic if it already has partitions.
pub fn place(
    image: &MetadataImage,
    existing: Option<&TopicImage>,
    count: usize,
    replication_factor: i32,
    seed: u128,
) -> Result<Vec<NodeList>, PlacementError> {
    Placer::new(image, None).place(existing, count, replication_factor, seed)
}

#[derive(Clone, Copy)]
pub struct Placer<'a> {
    pub(crate) image: &'a MetadataImage,
    weights: Option<&'a BrokerWeights>,
}

impl<'a> Placer<'a> {
    pub fn new(image: &'a MetadataImage, weights: Option<&'a BrokerWeights>) -> Self {
        Self { image, weights }
    }

    /// See [`place`].
    pub fn place(
        self,
        existing: Option<&TopicImage>,
        count: usize,
        replication_factor: i32,
        seed: u128,
    ) -> Result<Vec<NodeList>, PlacementError> {
        let image = self.image;
        let mut candidates = candidates(image, existing, count);
        for candidate in &mut candidates {
            let weight = self.weights.and_then(|weights| weights.get(&candidate.id));
            candidate.weight = weight.copied().unwrap_or_default();
        }
        let wanted = usize::try_from(replication_factor)
            .ok()
            .filter(|wanted| *wanted > 0)
            .ok_or(PlacementError::NotPositive(replication_factor))?;
        let mut usable = image.brokers().filter(|broker| broker.takes_replicas());
        if usable.all(|broker| broker.fenced) {
            return Err(PlacementError::NoBroker(left_out(image)));
        }
        if wanted > candidates.len() {
            return Err(PlacementError::TooFewBrokers {
                wanted: replication_factor,
                registered: candidates.len(),
                left_out: left_out(image),
            });
        }
        mark_avoided_leaders(&mut candidates, wanted);
        let first = existing.map_or(0, TopicImage::partition_count);
        let placed = (first..first + count).map(|partition| {
            let seed = mix(seed as u64 ^ (seed >> 64) as u64 ^ mix(partition as u64));
            place_one(&mut candidates, wanted, seed)
        });
        Ok(placed.collect())
    }
}

fn candidates<'a>(
    image: &'a MetadataImage,
    existing: Option<&TopicImage>,
    count: usize,
) -> Vec<Candidate<'a>> {
    let has_racks = image.has_racks();
    let mut candidates: Vec<Candidate<'_>> = image
        .brokers()
        .filter(|broker| broker.takes_replicas())
        .map(|broker| {
            let load = image.load(broker.id);
            Candidate {
                weight: BrokerWeight::default(),
                avoids_leading: false,
                id: broker.id,
                rack: broker.rack.as_deref().filter(|_| has_racks),
                passive: !broker.is_active(),
                is_suspect: image.lasting_objections().any(|(id, _)| id == broker.id),
                topic_leaders: 0,
                topic_replicas: 0,
                leaders: load.preferred_leaders,
                replicas: load.replicas,
                max_replicas: capacity::max_replicas(image, broker.id, count, Limit::Capacity),
                taken: false,
            }
        })
        .collect();
    for (_, partition) in existing.into_iter().flat_map(TopicImage::partitions) {
        for (position, node) in partition.replicas.iter().enumerate() {
            // Candidates are sorted by broker id.
            let found = candidates.binary_search_by_key(node, |candidate| candidate.id);
            if let Some(candidate) = found.ok().and_then(|at| candidates.get_mut(at)) {
                candidate.topic_replicas += 1;
                candidate.topic_leaders += u32::from(position == 0);
            }
        }
    }
    candidates
}

/// A leader needs no more space than a follower, so brokers with filling disks lead if the replication factor or the racks require them anyway.
fn mark_avoided_leaders(candidates: &mut [Candidate<'_>], wanted: usize) {
    let (mut racks, mut racks_with_space) = (BTreeSet::new(), BTreeSet::new());
    let mut brokers_with_space = 0;
    for candidate in candidates.iter() {
        racks.insert(candidate.rack);
        if !candidate.passive && !candidate.weight.is_filling {
            racks_with_space.insert(candidate.rack);
            brokers_with_space += 1;
        }
    }
    let lacks_racks = racks_with_space.len() < racks.len().min(wanted);
    for candidate in candidates {
        let is_required = brokers_with_space < wanted
            || lacks_racks && !racks_with_space.contains(&candidate.rack);
        candidate.avoids_leading = candidate.weight.is_filling && !is_required;
    }
}

fn place_one(candidates: &mut [Candidate<'_>], wanted: usize, seed: u64) -> NodeList {
    let mut chosen: Vec<NodeId> = Vec::with_capacity(wanted);
    let mut racks: Vec<Option<&str>> = Vec::with_capacity(wanted);
    for position in 0..wanted {
        let worst_off = candidates
            .iter_mut()
            .filter(|candidate| !candidate.taken)
            .min_by_key(|candidate| {
                let tie = mix(seed ^ candidate.id.0 as u64);
                let weight = candidate.weight;
                let per_disk = |count: i64| {
                    count * i64::from(FULL_WEIGHT * FULL_WEIGHT) / i64::from(weight.disk)
                };
                let topic_replicas = per_disk(candidate.topic_replicas.into());
                let replicas =
                    per_disk(i64::from(candidate.replicas) + i64::from(weight.extra_replicas));
                let is_avoided = if position == 0 {
                    candidate.avoids_leading
                } else {
                    weight.is_filling
                };
                let is_full = candidate.replicas >= candidate.max_replicas;
                let avoided = (is_full, candidate.passive, candidate.is_suspect, is_avoided);
                if position == 0 {
                    // Balance leaders first, because they do most of the work: within the topic, then across the cluster.
                    let leaders = [
                        candidate.topic_leaders.into(),
                        i64::from(candidate.leaders) + i64::from(weight.extra_leaders),
                    ];
                    // Without followers, only the choice of leaders can respect the disks' sizes.
                    let leaders = if wanted == 1 {
                        leaders.map(per_disk)
                    } else {
                        leaders
                    };
                    (
                        usize::from(candidate.passive),
                        avoided,
                        leaders,
                        [replicas, topic_replicas],
                        tie,
                    )
                } else {
                    let same_rack = racks.iter().filter(|rack| **rack == candidate.rack);
                    (
                        same_rack.count(),
                        avoided,
                        [topic_replicas, replicas],
                        [0, 0],
                        tie,
                    )
                }
            });
        let Some(candidate) = worst_off else { break };
        candidate.taken = true;
        candidate.topic_replicas += 1;
        candidate.replicas += 1;
        if position == 0 {
            candidate.topic_leaders += 1;
            candidate.leaders += 1;
        }
        racks.push(candidate.rack);
        chosen.push(candidate.id);
    }
    for candidate in candidates {
        candidate.taken = false;
    }
    NodeList::from(chosen.as_slice())
}

/// SplitMix64's finisher: neighbouring inputs give unrelated outputs.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests;
