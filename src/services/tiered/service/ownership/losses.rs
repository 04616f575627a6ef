//! Compares a cluster with the bucket before a takeover, and names the previous owner's data that the cluster will not have.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::error::OwnershipError;
use super::offline::{CONCURRENT_TIERS, Replica, logs_of, tiers_of};
use crate::store::Store;
use dohle_base::cold::ColdSort;
use dohle_base::types::{Offset, PartitionId, TopicId};
use dohle_controller::MetadataImage;
use dohle_controller::tiers::cluster_directory;
use dohle_controller::topics::is_internal;
use dohle_log::LogFolder;
use dohle_protocol::record_batch::BatchHeader;
use dohle_tiered_logic::backup::catalog::{Catalog, PartitionBackup};
use dohle_tiered_logic::backup::metadata::{self, SavedTopic};
use dohle_tiered_logic::backup::{BackupStore as _, saved};
use dohle_tiered_logic::succession::{self, ListRelation, StoppedLog as _};
use dohle_tiered_logic::{ErrorKind, TierError, TierHead, TierKey};

const MAX_LINES: usize = 200;
/// The length of a topic id in the name of a topic's directory.
const TOPIC_ID_BYTES: usize = 22;

/// The previous owner's data that this cluster cannot serve after a takeover.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Losses {
    /// One line for each topic or partition.
    pub lines: Vec<String>,
    /// The directory to which the takeover copies the previous owner's backup. `None` if there is no backup.
    pub saved_as: Option<String>,
    /// Some of the data is in no backup, so `dohle restore` cannot recover it.
    pub needs_force: bool,
}

impl Losses {
    /// Fails if the takeover would make data unrecoverable.
    pub fn check(&self, force: bool) -> Result<(), OwnershipError> {
        match self.needs_force && !force {
            true => Err(OwnershipError::WouldLoseData),
            false => Ok(()),
        }
    }

    /// Copies the previous owner's backup. Call this before the takeover.
    pub(super) async fn save(&self, store: &Store, cluster: &str) -> Result<(), OwnershipError> {
        let Some(target) = &self.saved_as else {
            return Ok(());
        };
        let copied = saved::copy(store, cluster, target).await;
        copied.map_err(OwnershipError::SaveBackup)
    }

    fn add(&mut self, line: String, is_in_backup: bool) {
        self.needs_force |= !is_in_backup;
        self.lines.push(match is_in_backup {
            true => line,
            false => format!("{line} (in no backup)"),
        });
    }
}

/// How the previous owner's records of a partition relate to this cluster's.
#[derive(Debug)]
enum Difference {
    /// The partition has all records, or gets the newer ones unless clients write to it first.
    None,
    Lacks(Range<Offset>),
    Diverges(Range<Offset>),
    /// These offsets are in a tier that this cluster has retired, and whose objects it will therefore delete.
    Deleted(Range<Offset>),
}

pub(super) fn offsets(range: &Range<Offset>) -> String {
    format!("offsets {} to {}", range.start.0, range.end.0 - 1)
}

/// The topics in the backup of `cluster`; `None` without an intact backup.
pub(super) async fn saved_topics(
    store: &Store,
    cluster: &str,
) -> Result<Option<Vec<SavedTopic>>, TierError> {
    match metadata::load(store, cluster).await {
        Ok(loaded) => Ok(Some(loaded.saved.topics)),
        Err(error) if error.is_loss() => Ok(None),
        Err(error) => Err(error),
    }
}

/// The name and id of the topic whose tiers are in `directory`.
pub(super) fn topic_of<'a>(cluster: &str, directory: &'a str) -> Option<(&'a str, TopicId)> {
    let name = directory.strip_prefix(cluster)?.strip_suffix('/')?;
    let (name, id) = name.split_at_checked(name.len().checked_sub(TOPIC_ID_BYTES)?)?;
    Some((name.strip_suffix('-')?, id.parse().ok()?))
}

struct Comparison<'a> {
    store: &'a Store,
    image: &'a MetadataImage,
    cluster: String,
    topics: Vec<SavedTopic>,
    catalog: Catalog,
    heads: BTreeMap<TierKey, TierHead>,
    logs: BTreeMap<TierKey, &'a LogFolder>,
}

impl Comparison<'_> {
    async fn add_missing_topics(&self, losses: &mut Losses) -> Result<(), TierError> {
        let (image, cluster) = (self.image, self.cluster.as_str());
        let tiered: BTreeSet<TopicId> = image.tiers().map(|((topic, _), _)| topic).collect();
        let mut known: BTreeSet<TopicId> = image.topics().map(|topic| topic.id).collect();
        for SavedTopic { name, id, .. } in &self.topics {
            if !known.insert(*id) {
                continue;
            }
            losses.lines.push(match (tiered.contains(id), image.topic(name)) {
                (true, _) => format!("topic {name}, which was deleted here. The takeover deletes its tiered segments, so restore it first if you need it"),
                (false, Some(_)) => format!("topic {name}; this cluster has another topic with that name"),
                (false, None) => format!("topic {name}"),
            });
        }
        known.extend(tiered);
        for directory in saved::find(self.store, cluster).await? {
            let topics = saved_topics(self.store, &directory).await?;
            known.extend(topics.unwrap_or_default().iter().map(|topic| topic.id));
        }
        for directory in self.store.directories(cluster).await? {
            if let Some((name, id)) = topic_of(cluster, &directory)
                && !known.contains(&id)
            {
                let line = format!("topic {name}, whose tiered segments are in {directory}");
                losses.add(line, false);
            }
        }
        Ok(())
    }

    /// The partitions of this cluster's topics that have a tier or a backup, with the names of their topics.
    fn partitions(&self) -> Vec<(String, TierKey)> {
        let mut keys: BTreeSet<TierKey> = self.heads.keys().copied().collect();
        for topic in &self.topics {
            let indexes = (0..).take(topic.partitions.len());
            keys.extend(indexes.map(|index| (topic.id, PartitionId(index))));
        }
        let mut partitions = Vec::new();
        for key in keys {
            let topic = self.image.topic_by_id(key.0);
            partitions.extend(topic.map(|topic| (topic.name.to_string(), key)));
        }
        partitions.cold_sort();
        partitions
    }

    /// The header of the backup's batch that contains `offset`.
    async fn saved_batch(
        &self,
        found: &PartitionBackup,
        offset: Offset,
    ) -> Result<Option<BatchHeader>, TierError> {
        let piece = found.manifest.as_ref().and_then(|manifest| {
            let mut pieces = manifest.pieces().copied();
            pieces.find(|piece| piece.end > offset)
        });
        let Some(piece) = piece else {
            return Ok(None);
        };
        let data = piece.load(self.store, &found.prefix).await?;
        let batch = succession::batch_at(&data, offset);
        Ok(batch.and_then(|batch| BatchHeader::parse(batch).ok()))
    }

    /// Whether the backup has a different batch at the offset of `local`. Compaction changes neither of the compared fields.
    async fn has_other_batch(
        &self,
        found: &PartitionBackup,
        local: BatchHeader,
    ) -> Result<bool, TierError> {
        let saved = self.saved_batch(found, local.base_offset).await?;
        let identity =
            |batch: BatchHeader| (batch.base_offset, batch.leader_epoch, batch.producer_id);
        Ok(saved.is_some_and(|saved| {
            let has_same_size = saved.size_in_bytes() == local.size_in_bytes();
            identity(saved) != identity(local) || has_same_size && saved != local
        }))
    }

    /// Whether a backup that ends at `end`, within the tier of `head`, is from another history. A copy writes with higher epochs than its original.
    async fn has_later_epoch(
        &self,
        found: &PartitionBackup,
        head: Option<&TierHead>,
        end: Offset,
    ) -> Result<bool, TierError> {
        let Some(list) = head
            .and_then(|head| head.list)
            .filter(|list| end <= list.end)
        else {
            return Ok(false);
        };
        let last = self.saved_batch(found, end.plus(-1)).await?;
        Ok(last.is_some_and(|last| last.leader_epoch > list.last_epoch))
    }

    async fn compare(&self, key: TierKey) -> Result<Difference, TierError> {
        let (store, head) = (self.store, self.heads.get(&key));
        let folder = self.logs.get(&key).copied();
        let log = Replica { store, folder };
        let found = self.catalog.find(store, key).await?;
        let bounds = found.manifest.as_ref().map(|manifest| &manifest.bounds);
        let log_start = bounds.map_or(Offset::ZERO, |bounds| bounds.log_start);
        let saved = bounds.map_or(Offset::ZERO..Offset::ZERO, |bounds| {
            bounds.start..bounds.end
        });
        let newer = match head {
            Some(head) => succession::newer_head(store, head, &log).await?,
            None => None,
        };
        let is_retired = head.is_some_and(|head| head.is_retired);
        let head = head.filter(|_| !is_retired);
        let tiered_end = match newer {
            Some(ListRelation::Diverges(tiered)) if is_retired => {
                return Ok(Difference::Deleted(tiered));
            }
            Some(ListRelation::Continues(newer)) if is_retired && newer.list.is_some() => {
                return Ok(Difference::Deleted(newer.start..newer.end()));
            }
            _ if is_retired && folder.is_none() => return Ok(Difference::None),
            Some(ListRelation::Diverges(tiered)) => {
                return Ok(Difference::Diverges(
                    tiered.start..tiered.end.max(saved.end),
                ));
            }
            Some(ListRelation::Continues(newer)) => newer.end(),
            None => head.map_or(log_start, TierHead::end),
        };
        let local = log.last_batch_before(saved.end).await?;
        let has_other_batch = match local {
            Some(local) => self.has_other_batch(&found, local).await?,
            None => self.has_later_epoch(&found, head, saved.end).await?,
        };
        if has_other_batch {
            let start = if tiered_end < saved.end {
                tiered_end
            } else {
                saved.start
            };
            return Ok(Difference::Diverges(start..saved.end));
        }
        let end = local.map_or(tiered_end, |local| local.next_offset().max(tiered_end));
        Ok(match end < saved.end {
            true => Difference::Lacks(end..saved.end),
            false => Difference::None,
        })
    }

    async fn add_partitions(&self, losses: &mut Losses) -> Result<(), TierError> {
        let mut partitions = self.partitions();
        let (count, mut has_group_state) = (partitions.len(), false);
        partitions.retain(|(_, key)| {
            let topic = self.image.topic_by_id(key.0);
            self.logs.contains_key(key)
                || self.heads.get(key).is_some_and(|head| head.is_retired)
                || topic.is_none_or(|topic| topic.partition(key.1).is_none())
        });
        let saved: BTreeSet<TopicId> = self.topics.iter().map(|topic| topic.id).collect();
        for batch in partitions.chunks(CONCURRENT_TIERS) {
            let mut comparisons = Vec::new();
            for (_, key) in batch {
                comparisons.push(self.compare(*key));
            }
            for ((topic, key), difference) in batch.iter().zip(join_all(comparisons).await) {
                let is_in_backup =
                    saved.contains(&key.0) && !matches!(difference, Ok(Difference::Deleted(_)));
                let text = match difference {
                    Ok(Difference::None) => continue,
                    Ok(Difference::Lacks(range)) => offsets(&range),
                    Ok(Difference::Diverges(range)) => format!(
                        "{}, where this cluster has written other records",
                        offsets(&range)
                    ),
                    Ok(Difference::Deleted(range)) => format!(
                        "{}. The takeover deletes these segments, because tiered storage is disabled for the topic here",
                        offsets(&range)
                    ),
                    Err(error) if error.kind == ErrorKind::Store => return Err(error),
                    Err(error) => {
                        format!("unknown offsets, because the comparison failed: {error}")
                    }
                };
                match is_internal(topic) {
                    true => has_group_state = true,
                    false => losses.add(format!("{topic}-{}: {text}", key.1), is_in_backup),
                }
            }
        }
        let groups = has_group_state.then(|| "newer group offsets".to_owned());
        losses.lines.extend(groups);
        if let skipped @ 1.. = count - partitions.len() {
            let line = format!(
                "possibly records of the partitions without a replica on this node, which were not compared: {skipped}"
            );
            losses.add(line, !saved.is_empty());
        }
        Ok(())
    }
}

/// Writes nothing. `folders` are this node's logs, and `era` is the one that the takeover starts.
pub(super) async fn find(
    store: &Store,
    image: &MetadataImage,
    folders: &[LogFolder],
    era: u32,
) -> Result<Losses, TierError> {
    let cluster = cluster_directory(image);
    let topics = saved_topics(store, &cluster).await?;
    let (has_backup, mut losses) = (topics.is_some(), Losses::default());
    let mut heads = tiers_of(store, image).await?;
    let retired = image.tiers().filter(|(_, head)| head.is_retired);
    heads.extend(retired.map(|(key, head)| (key, TierHead::clone(head))));
    let comparison = Comparison {
        store,
        image,
        topics: topics.unwrap_or_default(),
        catalog: Catalog::load(store, &cluster).await?,
        heads,
        logs: logs_of(image, folders),
        cluster,
    };
    comparison.add_missing_topics(&mut losses).await?;
    comparison.add_partitions(&mut losses).await?;
    // Options, ACLs and quotas are not compared, so the backup is saved even if no loss is known.
    if has_backup {
        losses.saved_as = Some(saved::directory(&comparison.cluster, era));
    }
    if let more @ 1.. = losses.lines.len().saturating_sub(MAX_LINES) {
        losses.lines.truncate(MAX_LINES);
        losses.lines.push(format!("and {more} more"));
    }
    Ok(losses)
}
