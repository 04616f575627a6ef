//! The topic ids that this cluster has used. An id names one history, so none of them is given to another log.
//!
//! Tier heads, objects, the directories of an offline broker and the caches of clients all outlive a topic, and would attach to a new topic with its id.
//! A deletion therefore leaves a fingerprint of the id. The fingerprints are service records, so the backup in the bucket has them too.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use crate::table_offsets::TableOffsets;
use dohle_base::types::{PartitionId, TopicId};

/// With 256 shards, a cluster remembers about 65,000 deletions in less than 500 kB.
const MAX_FINGERPRINTS_PER_SHARD: usize = 256;

/// One shard of the deleted ids.
#[derive(Debug, Default, Encode, Decode)]
struct DeletedIds {
    #[n(0)]
    fingerprints: BTreeSet<u32>,
    /// The shard has exceeded its limit, and all of its ids count as used. That only costs a mirror topic the id of its source.
    #[n(1)]
    has_overflowed: bool,
}

impl ServiceRecord for DeletedIds {
    const NAME: &'static str = "deleted.topic.ids";
    type Key = String;
}

/// The shard and the fingerprint of an id. Every release must compute the same values.
fn locate(id: TopicId) -> (String, u32) {
    let (high, low) = id.0.as_u64_pair();
    let bits = high ^ low;
    (format!("{:02x}", bits as u8), (bits >> 8) as u32)
}

impl DeletedIds {
    fn of(image: &MetadataImage, shard: &String) -> Self {
        match image.service_record(shard) {
            Ok(stored) => stored.unwrap_or_default(),
            Err(_) => Self::overflowed(),
        }
    }

    fn overflowed() -> Self {
        Self {
            fingerprints: BTreeSet::new(),
            has_overflowed: true,
        }
    }

    fn contains(&self, fingerprint: u32) -> bool {
        self.has_overflowed || self.fingerprints.contains(&fingerprint)
    }
}

/// The records that accompany the deletion of these topics.
pub fn on_deletion(image: &MetadataImage, ids: impl IntoIterator<Item = TopicId>) -> Vec<Record> {
    let mut shards = BTreeMap::new();
    for (key, fingerprint) in ids.into_iter().map(locate) {
        let shard = shards
            .entry(key)
            .or_insert_with_key(|key| DeletedIds::of(image, key));
        if !shard.contains(fingerprint) {
            shard.fingerprints.insert(fingerprint);
        }
        if shard.fingerprints.len() > MAX_FINGERPRINTS_PER_SHARD {
            *shard = DeletedIds::overflowed();
        }
    }
    let record = |(key, shard)| DeletedIds::to_record(key, Some(shard));
    shards.iter().map(record).collect()
}

/// Whether a topic of this cluster has this id, or may have had it.
///
/// A stored deletion may have no fingerprint, so any other state under the id counts too.
pub fn is_used(image: &MetadataImage, id: TopicId) -> bool {
    let (shard, fingerprint) = locate(id);
    let partitions = (id, PartitionId(0))..=(id, PartitionId(i32::MAX));
    image.topic_by_id(id).is_some()
        || DeletedIds::of(image, &shard).contains(fingerprint)
        || image.links().taken_ids.contains(&id)
        || image.tiers.range(partitions).next().is_some()
        || image.service_record::<TableOffsets>(&id) != Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, commit};

    /// The ids with the same `shard` share a record.
    fn id(shard: u8, number: usize) -> TopicId {
        TopicId(uuid::Uuid::from_u128(
            (number as u128) << 8 | u128::from(shard),
        ))
    }

    fn delete(image: &mut MetadataImage, ids: impl Iterator<Item = TopicId>) {
        let records = on_deletion(image, ids);
        commit(image, &records);
    }

    #[test]
    fn a_full_shard_forgets_no_id_and_stops_growing() {
        let mut image = cluster_of(&[(1, None)]);
        let numbers = || 1..=MAX_FINGERPRINTS_PER_SHARD;
        delete(&mut image, numbers().take(100).map(|number| id(1, number)));
        delete(&mut image, numbers().skip(100).map(|number| id(1, number)));
        assert!(numbers().all(|number| is_used(&image, id(1, number))));
        assert!(!is_used(&image, id(1, 1000)));

        let full = image.to_snapshot().len();
        delete(&mut image, (1000..2000).map(|number| id(1, number)));
        assert!(image.to_snapshot().len() < full);
        assert!(
            numbers()
                .chain(1000..2000)
                .all(|number| is_used(&image, id(1, number)))
        );
        assert!(!is_used(&image, id(2, 1)));
    }
}
