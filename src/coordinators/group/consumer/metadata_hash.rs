//! A hash of the topic metadata that an assignment depends on (KIP-1101). A change of the hash triggers a new assignment.
//!
//! XXH3 hashes each topic's id, name, partitions and racks, and then the topic hashes in name order. The result equals Kafka's, so
//! migrating a group from Kafka does not cause a rebalance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use imbl::OrdMap;
use twox_hash::XxHash3_64;

use dohle_base::types::{NodeId, TopicId};
use dohle_controller::image::{BrokerRegistration, MetadataImage};
use dohle_controller::topic_image::TopicImage;

/// Hashing a topic with fewer partitions costs about as much as a cache lookup.
const MIN_CACHED_PARTITIONS: usize = 8;

/// Caches the hashes of large topics, which every join and leave needs. The shard discards the cache when it expires offsets.
#[derive(Debug, Default)]
pub(crate) struct TopicHashes(Mutex<CachedHashes>);

#[derive(Debug, Default)]
struct CachedHashes {
    /// The hashes include the racks of these brokers.
    brokers: OrdMap<NodeId, Arc<BrokerRegistration>>,
    /// A changed topic has a new memory address. The weak reference keeps the old address from being reused.
    topics: BTreeMap<TopicId, (Weak<TopicImage>, u64)>,
    #[cfg(test)]
    computed: usize,
}

impl TopicHashes {
    /// Equal to [`metadata_hash`].
    pub fn metadata_hash(&self, topics: &BTreeSet<Arc<str>>, image: &MetadataImage) -> i64 {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !cached.brokers.ptr_eq(&image.brokers) {
            cached.brokers = image.brokers.clone();
            cached.topics.clear();
        }
        combine(topics, image, |topic| {
            if topic.partition_count() < MIN_CACHED_PARTITIONS {
                return topic_hash(topic, image);
            }
            if let Some((hashed, hash)) = cached.topics.get(&topic.id)
                && std::ptr::eq(hashed.as_ptr(), Arc::as_ptr(topic))
            {
                return *hash;
            }
            #[cfg(test)]
            {
                cached.computed += 1;
            }
            let hash = topic_hash(topic, image);
            cached
                .topics
                .insert(topic.id, (Arc::downgrade(topic), hash));
            hash
        })
    }

    /// The number of cache misses.
    #[cfg(test)]
    pub fn computed(&self) -> usize {
        self.0.lock().unwrap().computed
    }
}

/// The hash of those topics that exist, or 0 if none does.
pub(crate) fn metadata_hash(topics: &BTreeSet<Arc<str>>, image: &MetadataImage) -> i64 {
    combine(topics, image, |topic| topic_hash(topic, image))
}

fn combine(
    names: &BTreeSet<Arc<str>>,
    image: &MetadataImage,
    mut hash: impl FnMut(&Arc<TopicImage>) -> u64,
) -> i64 {
    let mut hashes = Vec::new();
    // The names of existing topics are ASCII, so the order of the set is also Java's.
    for topic in names.iter().filter_map(|name| image.topic(name)) {
        hashes.extend_from_slice(&hash(topic).to_le_bytes());
    }
    match hashes.is_empty() {
        true => 0,
        false => XxHash3_64::oneshot(&hashes).cast_signed(),
    }
}

fn topic_hash(topic: &TopicImage, image: &MetadataImage) -> u64 {
    let (high, least) = topic.id.0.as_u64_pair();
    let mut bytes = vec![0];
    bytes.extend_from_slice(&high.to_le_bytes());
    bytes.extend_from_slice(&least.to_le_bytes());
    put_string(&mut bytes, &topic.name);
    put_length(&mut bytes, topic.partition_count());
    for (index, partition) in topic.partitions() {
        bytes.extend_from_slice(&index.0.to_le_bytes());
        let brokers = partition.replicas.iter().filter_map(|id| image.broker(*id));
        let mut racks: Vec<&str> = brokers
            .filter_map(|broker| broker.rack.as_deref())
            .collect();
        racks.sort_unstable();
        for rack in racks {
            put_length(&mut bytes, rack.encode_utf16().count());
            put_string(&mut bytes, rack);
        }
    }
    XxHash3_64::oneshot(&bytes)
}

fn put_length(bytes: &mut Vec<u8>, length: usize) {
    let length = i32::try_from(length).unwrap_or(i32::MAX);
    bytes.extend_from_slice(&length.to_le_bytes());
}

/// Appends the UTF-16 code units, followed by their count.
fn put_string(bytes: &mut Vec<u8>, text: &str) {
    for unit in text.encode_utf16() {
        bytes.extend_from_slice(&unit.to_le_bytes());
    }
    put_length(bytes, text.encode_utf16().count());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_hash_as_in_kafka() {
        // The hash that Kafka's library computes for the string "ab".
        let mut bytes = Vec::new();
        put_string(&mut bytes, "ab");
        let hash = XxHash3_64::oneshot(&bytes).cast_signed();
        assert_eq!(hash, 8_853_075_174_099_927_999);
        assert_eq!(
            metadata_hash(&BTreeSet::from(["t".into()]), &MetadataImage::default()),
            0
        );
    }
}
