//! Estimates of the heap memory that coordinator state occupies, including the allocator's overhead.
//!
//! An estimate depends only on a value's content, never on its capacity. Running totals can therefore subtract exactly what they added.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::streams::{task, topology};
use crate::{consumer, records, share, streams};
use dohle_base::types::{TopicId, TopicPartition};

/// The two reference counts of an `Arc`.
pub(crate) const ARC_HEADER_BYTES: usize = 16;
/// A member's entries in the two maps of the shard's timers.
pub(crate) const TIMER_BYTES: usize = 200;

pub trait HeapSize {
    /// Excludes the value itself.
    fn heap_bytes(&self) -> usize;
}

pub(crate) fn allocation(bytes: usize) -> usize {
    match bytes {
        0 => 0,
        bytes => (bytes + 8).next_multiple_of(16).max(32),
    }
}

/// The nodes of a B-tree. A node has room for eleven entries, and is a little more than half full.
pub(crate) fn tree_bytes(entries: usize, entry_bytes: usize) -> usize {
    let nodes = match entries {
        0..=11 => entries.min(1),
        _ => entries / 6 + 1,
    };
    nodes * allocation(16 + 11 * entry_bytes)
}

/// An entry of a large `BTreeMap`, with its share of the nodes.
pub fn entry_bytes<K: HeapSize, V: HeapSize>(key: &K, value: &V) -> usize {
    size_of::<(K, V)>() * 7 / 4 + key.heap_bytes() + value.heap_bytes()
}

impl HeapSize for Arc<str> {
    fn heap_bytes(&self) -> usize {
        allocation(ARC_HEADER_BYTES + self.len())
    }
}

impl HeapSize for Bytes {
    fn heap_bytes(&self) -> usize {
        allocation(self.len())
    }
}

impl<T: HeapSize> HeapSize for Arc<T> {
    fn heap_bytes(&self) -> usize {
        allocation(ARC_HEADER_BYTES + size_of::<T>()) + T::heap_bytes(self)
    }
}

impl<T: HeapSize> HeapSize for Option<T> {
    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::heap_bytes)
    }
}

impl<A: HeapSize, B: HeapSize> HeapSize for (A, B) {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes() + self.1.heap_bytes()
    }
}

fn total<'a, T: HeapSize + 'a>(values: impl IntoIterator<Item = &'a T>) -> usize {
    values.into_iter().map(T::heap_bytes).sum()
}

impl<T: HeapSize> HeapSize for Vec<T> {
    fn heap_bytes(&self) -> usize {
        allocation(size_of_val(self.as_slice())) + total(self)
    }
}

impl<T: HeapSize> HeapSize for BTreeSet<T> {
    fn heap_bytes(&self) -> usize {
        tree_bytes(self.len(), size_of::<T>()) + total(self)
    }
}

impl<K: HeapSize, V: HeapSize> HeapSize for BTreeMap<K, V> {
    fn heap_bytes(&self) -> usize {
        tree_bytes(self.len(), size_of::<(K, V)>()) + total(self.keys()) + total(self.values())
    }
}

/// Implements [`HeapSize`] as the sum over the listed fields.
macro_rules! sum_of_fields {
    ($($type:ty { $($field:ident),* })*) => {$(
        impl HeapSize for $type {
            fn heap_bytes(&self) -> usize {
                0 $(+ self.$field.heap_bytes())*
            }
        }
    )*};
}

sum_of_fields! {
    i16 {}
    i32 {}
    TopicId {}
    TopicPartition { topic }
    records::GroupMetadataValue { protocol_type, protocol, members }
    // The live member shares the other fields, and counts them.
    records::MemberMetadata { assignment }
    consumer::records::MemberMetadata { instance_id, rack_id, client_id, client_host, subscribed_topic_names, subscribed_topic_regex, server_assignor, classic }
    consumer::records::ClassicMetadata { protocols }
    consumer::records::CurrentAssignment { assigned, pending_revocation }
    consumer::records::ResolvedRegex { topics }
    share::coordinator::ShareKey { group }
    share::records::MemberMetadata { rack_id, client_id, client_host, subscribed_topic_names }
    share::records::CurrentAssignment { assigned }
    share::records::NamedPartitions { name, partitions }
    share::records::StateTopics { initializing, initialized, deleting }
    streams::records::MemberMetadata { instance_id, rack_id, client_id, client_host, process_id, endpoint, tags }
    streams::records::Endpoint { host }
    streams::records::CurrentAssignment { assigned, pending_revocation }
    task::Role {}
    task::Task { subtopology }
    topology::Topology { subtopologies }
    topology::Subtopology { id, source_topics, changelog_topics, repartition_sink_topics, repartition_source_topics, copartition_groups }
    topology::InternalTopic { name, configs }
    topology::CopartitionGroup { source_topics, repartition_source_topics }
}
