//! Sealing, the step after a promotion: a partition's leader aborts the transactions that the source cluster left open, and records
//! the offset at which this cluster's own records start.
//!
//! Every new leader seals again, because its predecessor's markers may not have been replicated. Sealing needs neither the source
//! cluster nor the link, so it continues after the link is deleted.

use std::collections::{BTreeMap, BTreeSet};

use super::blocker::Blocker;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId, TopicPartition};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::{LinkCommand, LinkedTopic, OwnFrom};

/// A promoted partition that its leader must seal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seal {
    pub partition: TopicPartition,
    pub topic_id: TopicId,
    /// The last leader epoch in which the partition was mirrored.
    pub last_epoch: LeaderEpoch,
    /// `None` after a forced promotion, until a leader has recorded it.
    pub own_from: Option<i64>,
    leader_epoch: LeaderEpoch,
}

/// The sealing state of one broker.
#[derive(Debug, Default)]
pub struct Sealer {
    sealed: BTreeSet<(TopicId, PartitionId, LeaderEpoch)>,
}

impl Sealer {
    /// The partitions that `node` leads and has not sealed in their current leader epoch.
    pub fn pending(&mut self, image: &MetadataImage, node: NodeId) -> Vec<Seal> {
        let earlier = std::mem::take(&mut self.sealed);
        let mut pending = Vec::new();
        for linked in image.links().promoted_topics() {
            let Some(topic) = image.topic(&linked.name) else {
                continue;
            };
            let partitions = topic.partitions().zip(&linked.last_epochs);
            for ((index, state), last_epoch) in
                partitions.filter(|partition| partition.0.1.leader == node)
            {
                let key = (topic.id, index, state.leader_epoch);
                if earlier.contains(&key) {
                    self.sealed.insert(key);
                    continue;
                }
                pending.push(Seal {
                    partition: TopicPartition::new(linked.name.as_str(), index.0),
                    topic_id: topic.id,
                    last_epoch: *last_epoch,
                    own_from: linked.own_from(index),
                    leader_epoch: state.leader_epoch,
                });
            }
        }
        pending
    }

    /// Takes each sealed partition with the offset at which its local records start. Returns the commands that record new offsets.
    pub fn on_sealed(&mut self, sealed: Vec<(Seal, i64)>) -> Vec<LinkCommand> {
        let mut found: BTreeMap<String, Vec<(PartitionId, i64)>> = BTreeMap::new();
        for (seal, own_from) in sealed {
            let index = seal.partition.partition;
            if seal.own_from.is_some() {
                self.sealed
                    .insert((seal.topic_id, index, seal.leader_epoch));
            } else {
                let offsets = found.entry(seal.partition.topic.to_string()).or_default();
                offsets.push((index, own_from));
            }
        }
        let command = |(topic, offsets)| LinkCommand::OwnFrom(OwnFrom { topic, offsets });
        found.into_iter().map(command).collect()
    }
}

/// Why a promoted topic is not sealed yet, based on its first unsealed partition.
pub fn blocker(image: &MetadataImage, linked: &LinkedTopic) -> Option<Blocker> {
    let indexes = (0..).zip(&linked.own_from);
    let mut unsealed = indexes.filter(|(_, own_from)| **own_from < 0);
    let (index, _) = unsealed.next()?;
    let partition = TopicPartition::new(linked.name.as_str(), index);
    Some(seal_blocker(image, &partition))
}

pub(super) fn seal_blocker(image: &MetadataImage, partition: &TopicPartition) -> Blocker {
    let state = image.partition(&partition.topic, partition.partition);
    match state.is_some_and(|state| state.leader != NodeId::NONE) {
        true => Blocker::NotSealed(partition.clone()),
        false => Blocker::NotSealedWithoutLeader(partition.clone()),
    }
}
