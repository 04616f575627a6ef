//! Deletes Kafka's objects after their records have expired, if the operator allows it.
//!
//! An import writes an *inventory* of Kafka's objects for each partition. The inventory is stored outside the partition's directory, so it outlives
//! the segment tables and the topic, and the operator can allow the deletion at any later time. The inventory's key contains the lowest end offset of
//! its segments, so a listing shows whether any deletion is due.

use crate::layout::{INDEXES, LOG, MANIFEST};
use crate::objects::Objects;
use crate::sweep::PAGE_KEYS;
use crate::{ErrorKind, TierError, TierKey, sealed};
use dohle_base::types::{Offset, PartitionId};
use dohle_controller::MetadataImage;
use dohle_controller::tiers::cluster_directory;

/// The end offset of each segment, and the key of its objects without the suffix.
pub type Inventory = Vec<(Offset, String)>;

pub fn directory(image: &MetadataImage) -> String {
    format!("{}adopted/", cluster_directory(image))
}

fn parse_name(name: &str) -> Option<(TierKey, Offset)> {
    let (topic, rest) = name.split_once('.')?;
    let (partition, end) = rest.split_once('.')?;
    let key = (topic.parse().ok()?, PartitionId(partition.parse().ok()?));
    Some((key, Offset(end.parse().ok()?)))
}

/// Writes an inventory, unless it is empty.
pub async fn write(
    store: &impl Objects,
    directory: &str,
    (topic, partition): TierKey,
    inventory: Inventory,
) -> Result<(), TierError> {
    let Some(end) = inventory.iter().map(|entry| entry.0).min() else {
        return Ok(());
    };
    let key = format!("{directory}{topic}.{}.{}", partition.0, end.0);
    store.put(&key, sealed::seal(&inventory)).await
}

/// The offset below which no adopted record is needed. Stale metadata gives a lower offset, never a higher one.
pub fn expired_below(image: &MetadataImage, key: TierKey) -> Offset {
    match image.tier(key) {
        _ if image.is_imported_topic_deleted(key.0) => Offset(i64::MAX),
        Some(head) if head.is_retired => Offset(i64::MAX),
        Some(head) => head.start,
        None => Offset::ZERO,
    }
}

/// Deletes the expired objects of all partitions, and returns the number of segments. Several brokers may do so at the same time. One partition's
/// failure does not stop the others, unless the store has failed.
pub async fn delete_expired(
    store: &impl Objects,
    directory: &str,
    expired_below: impl Fn(TierKey) -> Offset,
) -> Result<usize, TierError> {
    let (mut after, mut deleted, mut damage) = (directory.to_owned(), 0, None);
    loop {
        let mut keys = store.list(directory, &after, PAGE_KEYS).await?;
        for key in &keys {
            let Some((partition, end)) = key.strip_prefix(directory).and_then(parse_name) else {
                continue;
            };
            let below = expired_below(partition);
            if end > below {
                continue;
            }
            match shrink(store, directory, key.as_str(), partition, below).await {
                Ok(count) => deleted += count,
                // Another broker has replaced the inventory.
                Err(error) if error.kind == ErrorKind::Missing => {}
                Err(error) if error.kind == ErrorKind::Damaged => damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        let is_full = keys.len() >= PAGE_KEYS;
        match keys.pop().filter(|_| is_full) {
            Some(last) => after = last,
            None => return damage.map_or(Ok(deleted), Err),
        }
    }
}

async fn shrink(
    store: &impl Objects,
    directory: &str,
    key: &str,
    partition: TierKey,
    below: Offset,
) -> Result<usize, TierError> {
    let inventory: Inventory = sealed::open(key, &store.get(key).await?)?;
    let (expired, remaining): (Inventory, Inventory) =
        inventory.into_iter().partition(|entry| entry.0 <= below);
    let mut objects = Vec::new();
    for (_, stem) in &expired {
        objects.extend([LOG, INDEXES, MANIFEST].map(|suffix| format!("{stem}{suffix}")));
    }
    store.delete(objects).await?;
    write(store, directory, partition, remaining).await?;
    store.delete(vec![key.to_owned()]).await?;
    Ok(expired.len())
}
