//! A hash of the topic metadata that an assignment depends on (KIP-1101). A change of the hash triggers a new assignment.
//!
//! XXH3 hashes each topic's id, name, partitions and racks, and then the topic hashes in name order. The result equals Kafka's, so
//! migrating a group from Kafka does not cause a rebalance.

use std::collections::BTreeSet;
use std::sync::Arc;

use twox_hash::XxHash3_64;

use dohle_controller::image::MetadataImage;
use dohle_controller::topic_image::TopicImage;

/// Of those of the topics that exist; 0 for none.
pub(crate) fn metadata_hash(topics: &BTreeSet<Arc<str>>, image: &MetadataImage) -> i64 {
    let mut hashes = Vec::new();
    let mut names: Vec<&Arc<str>> = topics.iter().collect();
    // Java's order of strings.
    names.sort_by(|a, b| a.encode_utf16().cmp(b.encode_utf16()));
    for topic in names.into_iter().filter_map(|name| image.topic(name)) {
        hashes.extend_from_slice(&topic_hash(topic, image).to_le_bytes());
    }
    match hashes.is_empty() {
        true => 0,
        false => XxHash3_64::oneshot(&hashes).cast_signed(),
    }
}

fn topic_hash(topic: &TopicImage, image: &MetadataImage) -> u64 {
    let (most, least) = topic.id.0.as_u64_pair();
    let mut bytes = vec![0];
    bytes.extend_from_slice(&most.to_le_bytes());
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

/// UTF-16 units, and how many there were.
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
        // What Kafka's library says of the string "ab".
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
