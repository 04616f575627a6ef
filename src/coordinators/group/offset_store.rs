//! The committed offsets of one shard, in a compact form.
//!
//! All offsets are 48-byte entries of one sorted list, so a group or topic with a single offset needs no container of its own. Group IDs and topic
//! names are stored once. Fields that most commits leave empty are allocated separately.
//!
//! Invariants: a name stays in its table, and a pair stays in `groups_by_topic`, exactly as long as an entry refers to it. The index of a name
//! depends on the order of earlier commits, so every result is sorted by name instead.

mod name_table;
mod sorted_list;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use crate::heap_size::HeapSize;
use crate::records::OffsetCommitValue;
use crate::state::OffsetAndMetadata;
use dohle_base::cold::ColdSort;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicId};
use name_table::NameTable;
use sorted_list::SortedList;

/// An entry, with its share of the spare capacity and of `groups_by_topic`.
pub(crate) const ENTRY_BYTES: usize = 64;

#[derive(Debug, Clone)]
struct Entry {
    group: u32,
    topic: u32,
    partition: i32,
    leader_epoch: LeaderEpoch,
    offset: Offset,
    commit_timestamp: TimestampMs,
    record_offset: Offset,
    details: Option<Arc<Details>>,
}

impl HeapSize for Details {
    fn heap_bytes(&self) -> usize {
        self.metadata.heap_bytes()
    }
}

impl Entry {
    /// Shared details count for the entry that is added first, and for the one that is removed last.
    fn size_bytes(&self) -> isize {
        let details = self.details.as_ref().filter(|_| !self.shares_details());
        (ENTRY_BYTES + details.map_or(0, HeapSize::heap_bytes)).cast_signed()
    }

    fn shares_details(&self) -> bool {
        self.details
            .as_ref()
            .is_some_and(|details| Arc::strong_count(details) > 1)
    }

    fn key(&self) -> (u32, u32, i32) {
        (self.group, self.topic, self.partition)
    }
}

/// The rarely used fields of an offset.
#[derive(Debug, PartialEq, Eq)]
struct Details {
    metadata: Arc<str>,
    expire_timestamp: Option<TimestampMs>,
    /// Set if the ID differs from the one in the topic table.
    topic_id: Option<TopicId>,
}

/// The running totals of one group.
#[derive(Debug, Clone, Copy, Default)]
struct GroupSize {
    entry_bytes: u32,
    topics: u32,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct OffsetStore {
    groups: NameTable<GroupSize>,
    /// Each topic name is stored with the topic ID from the first offset commit for that name.
    topics: NameTable<TopicId>,
    /// Sorted by [`Entry::key`].
    entries: SortedList<Entry>,
    /// Pairs of topic index and group index, so that deleting a topic needs no scan.
    groups_by_topic: SortedList<(u32, u32)>,
    /// Some clients send the same metadata for every partition of a commit. Those entries share one allocation.
    last_details: Weak<Details>,
    entry_bytes: usize,
    /// The length of `groups_by_topic`.
    pub pair_count: usize,
}

/// The offsets of one group in one topic.
#[derive(Clone, Copy)]
pub(crate) struct TopicOffsets<'a> {
    pub group: &'a Arc<str>,
    pub topic: &'a Arc<str>,
    topic_id: TopicId,
    indexes: (u32, u32),
    entries: &'a SortedList<Entry>,
}

impl<'a> TopicOffsets<'a> {
    /// In partition order.
    pub fn partitions(self) -> impl Iterator<Item = (i32, OffsetAndMetadata)> + use<'a> {
        let (indexes, topic_id) = (self.indexes, self.topic_id);
        self.entries
            .range(move |entry| (entry.group, entry.topic).cmp(&indexes))
            .map(move |entry| (entry.partition, expand(entry, topic_id)))
    }
}

fn expand(entry: &Entry, topic_id: TopicId) -> OffsetAndMetadata {
    let details = entry.details.as_deref();
    OffsetAndMetadata {
        value: OffsetCommitValue {
            offset: entry.offset,
            leader_epoch: entry.leader_epoch,
            metadata: details.map_or_else(Arc::default, |details| details.metadata.clone()),
            commit_timestamp: entry.commit_timestamp,
            expire_timestamp: details.and_then(|details| details.expire_timestamp),
            topic_id: details
                .and_then(|details| details.topic_id)
                .unwrap_or(topic_id),
        },
        record_offset: entry.record_offset,
    }
}

impl OffsetStore {
    pub fn size_bytes(&self) -> usize {
        self.entry_bytes + self.groups.size_bytes + self.topics.size_bytes
    }

    /// The memory of the groups' ids, which a live classic group shares.
    pub fn id_bytes(&self) -> usize {
        self.groups.size_bytes
    }

    fn entry(&self, group: &str, topic: &str, partition: i32) -> Option<&Entry> {
        let key = (
            self.groups.index_of(group)?,
            self.topics.index_of(topic)?,
            partition,
        );
        self.entries.get(|entry| entry.key().cmp(&key))
    }

    pub fn get(&self, group: &str, topic: &str, partition: i32) -> Option<OffsetAndMetadata> {
        let entry = self.entry(group, topic, partition)?;
        Some(expand(entry, self.topics.get(entry.topic)?.1))
    }

    /// The bytes of metadata that a commit of `metadata` would reuse or free. `None` if the offset does not exist.
    pub fn replaced_bytes(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
        metadata: &str,
    ) -> Option<usize> {
        let entry = self.entry(group, topic, partition)?;
        let stored = entry
            .details
            .as_ref()
            .map_or("", |details| &details.metadata);
        Some(stored.len() * usize::from(stored == metadata || !entry.shares_details()))
    }

    /// A group's bytes without its id, and the number of its topics.
    pub fn size_of_group(&self, group: &str) -> Option<(usize, usize)> {
        let (_, size) = self.groups.get(self.groups.index_of(group)?)?;
        Some((size.entry_bytes as usize, size.topics as usize))
    }

    /// Updates the totals of the store and of one group.
    fn count(&mut self, group: u32, bytes: isize, topics: isize) {
        self.entry_bytes = self.entry_bytes.saturating_add_signed(bytes);
        self.pair_count = self.pair_count.saturating_add_signed(topics);
        if let Some(size) = self.groups.value_mut(group) {
            size.entry_bytes = size.entry_bytes.saturating_add_signed(bytes as i32);
            size.topics = size.topics.saturating_add_signed(topics as i32);
        }
    }

    pub fn has_group(&self, group: &str) -> bool {
        self.groups.index_of(group).is_some()
    }

    /// The groups that have offsets, in ID order.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        let indexes = self.groups.indexes();
        indexes.filter_map(|index| Some(&self.groups.get(index)?.0))
    }

    /// In topic order.
    pub fn of_group(&self, group: &str) -> Vec<TopicOffsets<'_>> {
        let index = self.groups.index_of(group);
        index.map_or_else(Vec::new, |index| self.topics_of(index))
    }

    /// In group and topic order.
    pub fn all_topics(&self) -> impl Iterator<Item = TopicOffsets<'_>> {
        let groups = self.groups.indexes();
        groups.flat_map(|group| self.topics_of(group))
    }

    /// The offsets of all groups in these topics, in group and topic order.
    pub fn in_topics(&self, names: &BTreeSet<Arc<str>>) -> Vec<TopicOffsets<'_>> {
        let mut found = Vec::new();
        for topic in names.iter().filter_map(|name| self.topics.index_of(name)) {
            let pairs = self.groups_by_topic.range(|pair| pair.0.cmp(&topic));
            found.extend(pairs.filter_map(|(_, group)| self.topic_offsets(*group, topic)));
        }
        found.cold_sort_by_key(|offsets| (offsets.group, offsets.topic));
        found
    }

    /// In group, topic and partition order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>, i32, OffsetAndMetadata)> {
        self.all_topics().flat_map(|offsets| {
            let partitions = offsets.partitions();
            partitions.map(move |(index, offset)| (offsets.group, offsets.topic, index, offset))
        })
    }

    fn topics_of(&self, group: u32) -> Vec<TopicOffsets<'_>> {
        let (mut topics, mut last) = (Vec::new(), None);
        for entry in self.entries.range(|entry| entry.group.cmp(&group)) {
            if last.replace(entry.topic) != Some(entry.topic) {
                topics.extend(self.topic_offsets(group, entry.topic));
            }
        }
        topics.sort_unstable_by_key(|offsets| offsets.topic);
        topics
    }

    fn topic_offsets(&self, group: u32, topic: u32) -> Option<TopicOffsets<'_>> {
        let (name, topic_id) = self.topics.get(topic)?;
        Some(TopicOffsets {
            group: &self.groups.get(group)?.0,
            topic: name,
            topic_id: *topic_id,
            indexes: (group, topic),
            entries: &self.entries,
        })
    }

    pub fn put(
        &mut self,
        group: &Arc<str>,
        topic: &Arc<str>,
        partition: i32,
        offset: &OffsetAndMetadata,
    ) {
        let value = &offset.value;
        let group = self.groups.intern(group, GroupSize::default());
        let topic = self.topics.intern(topic, value.topic_id);
        let entry = Entry {
            group,
            topic,
            partition,
            leader_epoch: value.leader_epoch,
            offset: value.offset,
            commit_timestamp: value.commit_timestamp,
            record_offset: offset.record_offset,
            details: self.details(topic, value),
        };
        let key = entry.key();
        let bytes = entry.size_bytes();
        if let Some(previous) = self.entries.put(|other| other.key().cmp(&key), entry) {
            self.count(group, bytes - previous.size_bytes(), 0);
        } else {
            let pair = (topic, group);
            let previous = self.groups_by_topic.put(|other| other.cmp(&pair), pair);
            self.count(group, bytes, previous.is_none().into());
        }
    }

    fn details(&mut self, topic: u32, value: &OffsetCommitValue) -> Option<Arc<Details>> {
        let stored_id = self.topics.get(topic).map(|(_, id)| *id);
        let topic_id = Some(value.topic_id).filter(|id| Some(*id) != stored_id);
        if value.metadata.is_empty() && value.expire_timestamp.is_none() && topic_id.is_none() {
            return None;
        }
        let details = Details {
            metadata: value.metadata.clone(),
            expire_timestamp: value.expire_timestamp,
            topic_id,
        };
        let last = self.last_details.upgrade().filter(|last| **last == details);
        let details = last.unwrap_or_else(|| Arc::new(details));
        self.last_details = Arc::downgrade(&details);
        Some(details)
    }

    pub fn remove(&mut self, group_id: &str, topic_name: &str, partition: i32) {
        let group = self.groups.index_of(group_id);
        let Some((group, topic)) = group.zip(self.topics.index_of(topic_name)) else {
            return;
        };
        let key = (group, topic, partition);
        let removed = self.entries.remove(|entry| entry.key().cmp(&key));
        self.count(group, -removed.as_ref().map_or(0, Entry::size_bytes), 0);
        let in_topic = |entry: &Entry| (entry.group, entry.topic).cmp(&(group, topic));
        if self.entries.get(in_topic).is_some() {
            return;
        }
        let pair = self
            .groups_by_topic
            .remove(|pair| pair.cmp(&(topic, group)));
        self.count(group, 0, -isize::from(pair.is_some()));
        if self.entries.get(|entry| entry.group.cmp(&group)).is_none() {
            self.groups.remove(group_id);
        }
        let remaining = self.groups_by_topic.get(|pair| pair.0.cmp(&topic));
        if remaining.is_none() {
            self.topics.remove(topic_name);
        }
    }
}

/// Compares the offsets, not their layout.
impl PartialEq for OffsetStore {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for OffsetStore {}

#[cfg(test)]
mod tests;
