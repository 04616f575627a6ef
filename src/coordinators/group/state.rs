//! The hard state of one partition of `__consumer_offsets`: exactly what its records rebuild.
//!
//! Only replay changes it, so two shards that replayed the same records are equal regardless of member activity. Offsets written in a
//! transaction are kept separately until its marker arrives (KIP-447).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use crate::consumer::ConsumerGroup;
use crate::heap_size::{HeapSize, entry_bytes};
use crate::offset_store::OffsetStore;
use crate::records::{GroupMetadataValue, OffsetCommitValue, Record};
use crate::server_assigned;
use crate::share::ShareGroup;
use crate::streams::StreamsGroup;
use dohle_base::cold::ColdSort;
use dohle_base::types::{Offset, ProducerId, TopicId};

/// A committed offset and the position of its record. Of two commits, the later one in the log wins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetAndMetadata {
    pub value: OffsetCommitValue,
    pub record_offset: Offset,
}

type ByPartition<T> = BTreeMap<i32, T>;
type ByTopic<T> = BTreeMap<Arc<str>, ByPartition<T>>;

/// A group, a topic, and the group's entries for that topic.
pub type TopicEntries<'a, T> = (&'a Arc<str>, &'a Arc<str>, &'a ByPartition<T>);

/// A value for each group, topic and partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offsets<T = OffsetAndMetadata> {
    by_group: BTreeMap<Arc<str>, ByTopic<T>>,
    /// The groups that have entries in each topic, for topic deletion.
    groups_of: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

impl<T> Default for Offsets<T> {
    fn default() -> Self {
        Self {
            by_group: BTreeMap::new(),
            groups_of: BTreeMap::new(),
        }
    }
}

impl<T> Offsets<T> {
    pub fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&T> {
        self.by_group.get(group)?.get(topic)?.get(&partition)
    }

    pub fn of_group(&self, group: &str) -> Option<&ByTopic<T>> {
        self.by_group.get(group)
    }

    pub fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_group.keys()
    }

    /// Every entry, in the order of groups, topics and partitions.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>, i32, &T)> {
        self.by_group.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, partitions)| {
                partitions
                    .iter()
                    .map(move |(partition, entry)| (group, topic, *partition, entry))
            })
        })
    }

    /// The entries in these topics, or in all topics, in group and topic order.
    pub fn in_topics(&self, names: Option<&BTreeSet<Arc<str>>>) -> Vec<TopicEntries<'_, T>> {
        let mut found = Vec::new();
        let Some(names) = names else {
            for (group, topics) in &self.by_group {
                found.extend(
                    topics
                        .iter()
                        .map(|(topic, partitions)| (group, topic, partitions)),
                );
            }
            return found;
        };
        for (topic, groups) in names
            .iter()
            .filter_map(|name| self.groups_of.get_key_value(name))
        {
            let of = |group| {
                Some((
                    group,
                    topic,
                    self.by_group.get::<Arc<str>>(group)?.get(topic)?,
                ))
            };
            found.extend(groups.iter().filter_map(of));
        }
        found.cold_sort_by_key(|(group, topic, _)| (*group, *topic));
        found
    }

    fn partitions_mut(&mut self, group: &Arc<str>, topic: &Arc<str>) -> &mut ByPartition<T> {
        let topics = self.by_group.entry(group.clone()).or_default();
        topics.entry(topic.clone()).or_insert_with(|| {
            let groups = self.groups_of.entry(topic.clone()).or_default();
            groups.insert(group.clone());
            ByPartition::new()
        })
    }

    fn put(&mut self, group: &Arc<str>, topic: &Arc<str>, partition: i32, entry: T) {
        self.partitions_mut(group, topic).insert(partition, entry);
    }

    fn remove(&mut self, group: &str, topic: &str, partition: i32) -> Option<T> {
        let topics = self.by_group.get_mut(group)?;
        let partitions = topics.get_mut(topic)?;
        let removed = partitions.remove(&partition);
        if partitions.is_empty() {
            topics.remove(topic);
            if let Some(groups) = self.groups_of.get_mut(topic)
                && groups.remove(group)
                && groups.is_empty()
            {
                self.groups_of.remove(topic);
            }
        }
        if topics.is_empty() {
            self.by_group.remove(group);
        }
        removed
    }
}

/// A copy of the committed offsets that exists only after a call of [`GroupCoordinatorState::offsets`]. It does not affect equality.
#[derive(Debug, Clone, Default)]
struct OffsetsView(OnceLock<Offsets>);

impl PartialEq for OffsetsView {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for OffsetsView {}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupCoordinatorState {
    groups: BTreeMap<Arc<str>, GroupMetadataValue>,
    consumer_groups: BTreeMap<Arc<str>, ConsumerGroup>,
    share_groups: BTreeMap<Arc<str>, ShareGroup>,
    streams_groups: BTreeMap<Arc<str>, StreamsGroup>,
    offsets: OffsetStore,
    offsets_view: OffsetsView,
    pending_transactional_offsets: BTreeMap<ProducerId, Offsets>,
    /// The reverse index: the producers that have a pending offset for each partition.
    open_transactions: Offsets<BTreeSet<ProducerId>>,
    /// The memory of each group's pending offsets.
    pending_bytes_by_group: BTreeMap<Arc<str>, usize>,
    /// The memory of the groups and of the pending offsets.
    bytes: usize,
}

/// The memory of an open transaction's maps for one group, in both indexes.
const TRANSACTION_BYTES: usize = 3 << 10;

/// An offset of an open transaction, in both indexes.
pub(crate) const PENDING_OFFSET_BYTES: usize = 384;

fn pending_bytes(offset: &OffsetAndMetadata) -> usize {
    PENDING_OFFSET_BYTES + offset.value.metadata.heap_bytes()
}

impl GroupCoordinatorState {
    /// An estimate of the state's memory, from running totals.
    pub fn size_bytes(&self) -> usize {
        self.bytes + self.offsets.size_bytes()
    }

    /// The memory of a group's offsets in open transactions.
    pub(crate) fn pending_bytes_of(&self, group: &str) -> usize {
        self.pending_bytes_by_group.get(group).copied().unwrap_or(0)
    }

    fn count_pending(&mut self, group: &Arc<str>, added: usize, removed: usize) {
        self.bytes = self.bytes + added - removed;
        match self.pending_bytes_of(group) + added - removed {
            0 => self.pending_bytes_by_group.remove(group),
            bytes => self.pending_bytes_by_group.insert(group.clone(), bytes),
        };
    }

    /// The groups that have offsets in this producer's open transaction.
    pub fn groups_in_transaction(&self, producer: ProducerId) -> impl Iterator<Item = &Arc<str>> {
        self.pending_transactional_offsets
            .get(&producer)
            .into_iter()
            .flat_map(Offsets::groups)
    }

    /// The number of pairs of a group and a topic in which it has offsets.
    pub fn group_topic_count(&self) -> usize {
        self.offsets.pair_count
    }

    /// Panics if a running total differs from the sum over the entries.
    #[cfg(test)]
    pub(crate) fn check_size(&self) {
        fn sum<T>(groups: &BTreeMap<Arc<str>, T>, size: fn(&Arc<str>, &T) -> usize) -> usize {
            groups.iter().map(|(id, group)| size(id, group)).sum()
        }
        let mut by_group = BTreeMap::new();
        for pending in self.pending_transactional_offsets.values() {
            let offsets = pending.iter();
            let offsets = offsets.map(|(group, .., offset)| (group, pending_bytes(offset)));
            let maps = pending.groups().map(|group| (group, TRANSACTION_BYTES));
            for (group, bytes) in offsets.chain(maps) {
                *by_group.entry(group.clone()).or_insert(0) += bytes;
            }
        }
        assert_eq!(by_group, self.pending_bytes_by_group);
        let bytes = by_group.values().sum::<usize>()
            + sum(&self.groups, entry_bytes)
            + sum(&self.consumer_groups, server_assigned::size_bytes)
            + sum(&self.share_groups, server_assigned::size_bytes)
            + sum(&self.streams_groups, server_assigned::size_bytes);
        assert_eq!(bytes, self.bytes);
    }

    pub fn consumer_groups(&self) -> &BTreeMap<Arc<str>, ConsumerGroup> {
        &self.consumer_groups
    }

    pub fn consumer_group(&self, group: &str) -> Option<&ConsumerGroup> {
        self.consumer_groups.get(group)
    }

    pub fn share_groups(&self) -> &BTreeMap<Arc<str>, ShareGroup> {
        &self.share_groups
    }

    pub fn share_group(&self, group: &str) -> Option<&ShareGroup> {
        self.share_groups.get(group)
    }

    pub fn streams_groups(&self) -> &BTreeMap<Arc<str>, StreamsGroup> {
        &self.streams_groups
    }

    pub fn streams_group(&self, group: &str) -> Option<&StreamsGroup> {
        self.streams_groups.get(group)
    }

    /// Whether a group of another type has this id, so that a classic group cannot use it.
    pub fn is_not_classic(&self, group: &str) -> bool {
        self.consumer_groups.contains_key(group)
            || self.share_groups.contains_key(group)
            || self.streams_groups.contains_key(group)
    }

    /// Classic groups that have a record of their own, as last stored.
    pub fn groups(&self) -> &BTreeMap<Arc<str>, GroupMetadataValue> {
        &self.groups
    }

    /// The committed offsets as nested maps. The first call builds the maps, and replay maintains them from then on. They take up to
    /// 1 kB per offset, so the broker does not call this method.
    pub fn offsets(&self) -> &Offsets {
        self.offsets_view.0.get_or_init(|| {
            let mut view = Offsets::default();
            for (group, topic, partition, offset) in self.offsets.iter() {
                view.put(group, topic, partition, offset);
            }
            view
        })
    }

    /// Every committed offset, in group, topic and partition order.
    pub fn committed_offsets(
        &self,
    ) -> impl Iterator<Item = (&Arc<str>, &Arc<str>, i32, OffsetAndMetadata)> {
        let all = self.offsets.iter();
        all.filter(|(_, topic, ..)| !crate::offsets::is_kept_name(topic))
    }

    /// Each group's offsets in a deleted topic that had this name, whether or not they have moved to their kept name yet.
    pub fn kept_offsets(
        &self,
        name: &str,
        id: TopicId,
    ) -> Vec<(&Arc<str>, i32, OffsetAndMetadata)> {
        let names = [name.into(), crate::offsets::kept_name(id)].into();
        let found = self.offsets.in_topics(&names).into_iter();
        let all = found.flat_map(|offsets| {
            offsets
                .partitions()
                .map(move |(index, at)| (offsets.group, index, at))
        });
        all.filter(|(.., at)| [id, TopicId::ZERO].contains(&at.value.topic_id))
            .collect()
    }

    pub(crate) fn offset_store(&self) -> &OffsetStore {
        &self.offsets
    }

    /// The partitions, by group, that have an offset in an open transaction.
    pub fn open_transactions(&self) -> &Offsets<BTreeSet<ProducerId>> {
        &self.open_transactions
    }

    pub fn has_open_transaction(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.open_transactions
            .get(group, topic, partition)
            .is_some()
    }

    /// The topic ids with which open transactions have committed offsets for this partition.
    pub fn pending_topic_ids(&self, group: &str, topic: &str, partition: i32) -> Vec<TopicId> {
        let producers = self.open_transactions.get(group, topic, partition);
        producers
            .into_iter()
            .flatten()
            .filter_map(|producer| self.pending_transactional_offsets.get(producer))
            .filter_map(|pending| pending.get(group, topic, partition))
            .map(|pending| pending.value.topic_id)
            .collect()
    }

    /// Whether any record of the group is left.
    pub fn knows(&self, group: &str) -> bool {
        self.groups.contains_key(group)
            || self.consumer_groups.contains_key(group)
            || self.share_groups.contains_key(group)
            || self.streams_groups.contains_key(group)
            || self.offsets.has_group(group)
            || self.open_transactions.of_group(group).is_some()
    }

    pub fn replay(&mut self, record: &Record, record_offset: Offset, producer: ProducerId) {
        match record {
            Record::GroupMetadata { group, value } => {
                let previous = match value {
                    Some(value) => self.groups.insert(group.clone(), value.clone()),
                    None => self.groups.remove(group),
                };
                self.bytes += value.as_ref().map_or(0, |value| entry_bytes(group, value));
                self.bytes -= previous.map_or(0, |value| entry_bytes(group, &value));
            }
            Record::OffsetCommit {
                group,
                topic,
                partition,
                value: Some(value),
            } => {
                let entry = OffsetAndMetadata {
                    value: value.clone(),
                    record_offset,
                };
                if producer == ProducerId::NONE {
                    self.put_offset(group, topic, *partition, entry);
                } else {
                    self.replay_pending(group, topic, *partition, producer, entry);
                }
            }
            Record::OffsetCommit {
                group,
                topic,
                partition,
                value: None,
            } => self.replay_tombstone(group, topic, *partition),
            Record::Consumer { group, record } => {
                server_assigned::replay(&mut self.consumer_groups, group, record, &mut self.bytes)
            }
            Record::Share { group, record } => {
                server_assigned::replay(&mut self.share_groups, group, record, &mut self.bytes)
            }
            Record::Streams { group, record } => {
                server_assigned::replay(&mut self.streams_groups, group, record, &mut self.bytes)
            }
        }
    }

    fn put_offset(
        &mut self,
        group: &Arc<str>,
        topic: &Arc<str>,
        partition: i32,
        entry: OffsetAndMetadata,
    ) {
        self.offsets.put(group, topic, partition, &entry);
        if let Some(view) = self.offsets_view.0.get_mut() {
            view.put(group, topic, partition, entry);
        }
    }

    fn replay_pending(
        &mut self,
        group: &Arc<str>,
        topic: &Arc<str>,
        partition: i32,
        producer: ProducerId,
        entry: OffsetAndMetadata,
    ) {
        let pending = self
            .pending_transactional_offsets
            .entry(producer)
            .or_default();
        let maps = usize::from(pending.of_group(group).is_none()) * TRANSACTION_BYTES;
        let added = maps + pending_bytes(&entry);
        let replaced = pending.get(group, topic, partition);
        let removed = replaced.map_or(0, pending_bytes);
        pending.put(group, topic, partition, entry);
        self.count_pending(group, added, removed);
        let partitions = self.open_transactions.partitions_mut(group, topic);
        partitions.entry(partition).or_default().insert(producer);
    }

    fn replay_tombstone(&mut self, group: &Arc<str>, topic: &str, partition: i32) {
        self.offsets.remove(group, topic, partition);
        if let Some(view) = self.offsets_view.0.get_mut() {
            view.remove(group, topic, partition);
        }
        let producers = self
            .open_transactions
            .remove(group, topic, partition)
            .unwrap_or_default();
        for producer in producers {
            if let Some(pending) = self.pending_transactional_offsets.get_mut(&producer)
                && let Some(removed) = pending.remove(group, topic, partition)
            {
                let maps = usize::from(pending.of_group(group).is_none()) * TRANSACTION_BYTES;
                self.count_pending(group, 0, maps + pending_bytes(&removed));
            }
        }
    }

    /// Applies or discards the offsets of the producer's transaction.
    pub fn replay_transaction_end(&mut self, producer: ProducerId, committed: bool) {
        let Some(pending) = self.pending_transactional_offsets.remove(&producer) else {
            return;
        };
        for group in pending.groups() {
            self.count_pending(group, 0, TRANSACTION_BYTES);
        }
        for (group, topic, partition, entry) in pending.iter() {
            self.count_pending(group, 0, pending_bytes(entry));
            self.close_transaction(group, topic, partition, producer);
            if !committed {
                continue;
            }
            let newer = self
                .offsets
                .get(group, topic, partition)
                .is_none_or(|known| entry.record_offset > known.record_offset);
            if newer {
                self.put_offset(group, topic, partition, entry.clone());
            }
        }
    }

    fn close_transaction(
        &mut self,
        group: &Arc<str>,
        topic: &Arc<str>,
        partition: i32,
        producer: ProducerId,
    ) {
        let Some(mut producers) = self.open_transactions.remove(group, topic, partition) else {
            return;
        };
        producers.remove(&producer);
        if !producers.is_empty() {
            self.open_transactions
                .put(group, topic, partition, producers);
        }
    }
}
