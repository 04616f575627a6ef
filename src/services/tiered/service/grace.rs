//! Drives the grace period (`dohle_tiered_logic::grace`): completes the backup before a deletion, saves the offsets of a deleted topic's groups, and
//! ends the period of deleted topics.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::{sleep, timeout};

use crate::backup::requests::{BackupRequest, BackupRequests, Pause};
use crate::coverage::Unrecorded;
use crate::options::TieredOptions;
use crate::store::Store;
use crate::uploader::{self, Uploader};
use dohle_base::config::ConfigOverrides;
use dohle_base::config::topic::resolve;
use dohle_base::types::{NodeId, Offset, PartitionId, TimestampMs, TopicId};
use dohle_controller::deleted_topics::{Coverage, DeletedTopic, GracePeriod, is_restorable};
use dohle_controller::lineage::Lineage;
use dohle_controller::records::services::OpaqueRecord;
use dohle_controller::tiers::{TierChange, cluster_directory};
use dohle_controller::{MetadataDelta, MetadataImage, TopicDelta};
use dohle_node::hooks::{DeletionHook, PlannedTrim};
use dohle_node::{Node, peer_requests};
use dohle_service::records::replace;
use dohle_tiered_logic::backup::list_all;
use dohle_tiered_logic::grace::{Grace, Graces, Purged, StaleBackup, UnsavedTrim, note_expiry};
use dohle_tiered_logic::objects::Objects;
use dohle_tiered_logic::topic_restore::Restore;
use dohle_tiered_logic::topic_restore::checks::GroupOffsets;
use dohle_tiered_logic::topic_restore::starting_point::LastTrim;
use dohle_tiered_logic::{TierError, TierHead, TierKey, sealed};

/// Half of the default request timeout of Kafka's clients.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// The time that the controller gets for a deletion, before producers are accepted again.
const DELETION_TIME: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The deletion time of a topic whose grace period an operator has ended.
pub(crate) const PURGED: TimestampMs = TimestampMs(0);

/// This broker's own option. Without a backup, it has no effect.
pub(crate) fn own_period(node: &Node) -> Option<GracePeriod> {
    let config = node.config();
    let ms = TieredOptions::of(&config).remote_log_backup_grace_ms;
    let has_backup =
        config.remote_log_storage_system_enable && config.remote_log_backup_interval_ms >= 0;
    (ms > 0 && has_backup).then(|| GracePeriod {
        ms,
        compacts_by_default: resolve(&config, &ConfigOverrides::new())
            .cleanup_policy
            .compact,
    })
}

pub(crate) fn period_ms(node: &Node) -> i64 {
    let periods = [
        own_period(node),
        GracePeriod::longest(&node.metadata(), false),
    ];
    periods
        .into_iter()
        .flatten()
        .map(|period| period.ms)
        .max()
        .unwrap_or(0)
}

/// Stores this broker's option in the metadata, if it has changed.
pub(crate) async fn publish_period(node: &Node) {
    let (image, own) = (node.metadata(), own_period(node));
    if image.broker(node.id).is_some()
        && image.service_record(&node.id).ok().flatten() != own
        && let Err(error) = replace(node, &image, &node.id, own.as_ref()).await
    {
        dohle_base::debug!(%error, "failed to publish the grace period; retrying");
    }
}

/// Records that were deleted after this time are kept.
pub(crate) fn kept_since(node: &Node) -> Option<TimestampMs> {
    let period_ms = Some(period_ms(node)).filter(|ms| *ms > 0)?;
    let now = node.partitions.deletion_clock().now().deletion;
    Some(TimestampMs(now.0.saturating_sub(period_ms)).max(PURGED))
}

pub(crate) fn of_partition(node: &Node, key: TierKey) -> Option<Grace> {
    Some(Grace::of(&node.metadata(), key, kept_since(node)?))
}

pub(crate) fn of_all(node: &Node, image: &MetadataImage) -> Graces {
    Graces {
        since: kept_since(node),
        purged: image.service_records::<Purged>().collect(),
    }
}

/// The deleted topics of this cluster that are in their grace period.
pub(crate) fn deleted_topics(node: &Node, image: &MetadataImage) -> Vec<(TopicId, DeletedTopic)> {
    let (since, cluster) = (kept_since(node), cluster_directory(image));
    let is_kept = |deleted: &DeletedTopic| {
        let is_recent = since.is_some_and(|since| deleted.time.is_none_or(|time| time > since));
        is_recent && deleted.cluster == cluster
    };
    let all = image.service_records::<DeletedTopic>();
    all.filter(|(_, deleted)| is_kept(deleted)).collect()
}

/// Whether the topic is deleted and has no grace period. Both facts must come from one image: in an image from before the deletion, the topic
/// has no `DeletedTopic` record either.
pub(crate) fn may_purge(image: &MetadataImage, topic: TopicId) -> bool {
    image.topic_by_id(topic).is_none() && !image.has_service_record::<DeletedTopic>(&topic)
}

/// Backs up the newest records before they are deleted.
pub(crate) struct FinalBackup(pub(crate) Arc<BackupRequests>, pub(crate) Arc<Unrecorded>);

/// The leaders of those topics that have a grace period.
fn leaders(node: &Node, topics: &[TopicId]) -> BTreeSet<NodeId> {
    let (image, config, mut leaders) = (node.metadata(), node.config(), BTreeSet::new());
    let topics = topics.iter().take_while(|_| period_ms(node) > 0);
    for topic in topics.filter_map(|id| image.topic_by_id(*id)) {
        if is_restorable(&image, &config, topic) {
            leaders.extend(topic.partitions().map(|(_, state)| state.leader));
        }
    }
    leaders
}

/// A restore closes the topic that it replaces by itself, and opens it at once if it fails.
fn pause(node: &Node, topics: &[TopicId], time: Duration) -> Pause {
    let image = node.metadata();
    let restores = image.service_records::<Restore>().map(|(_, own)| own);
    let running = restores.filter(|restore| !restore.has_ended());
    let replaced: BTreeSet<_> = running.filter_map(|restore| restore.replaces).collect();
    let deleted = topics.iter().filter(|id| !replaced.contains(id));
    Pause {
        topic_ids: deleted.map(TopicId::to_string).collect(),
        ms: i64::try_from(time.as_millis()).unwrap_or(0),
    }
}

fn warn_unless(is_complete: bool) {
    if !is_complete {
        dohle_base::warn!(
            "deleting records without a current backup; the newest ones cannot be restored"
        );
    }
}

/// Records a failure for the preview, and forgets that of an earlier attempt.
async fn note_outcome(node: &Node, topics: &[TopicId], is_complete: bool) {
    let (image, stale) = (node.metadata(), (!is_complete).then_some(StaleBackup {}));
    for id in topics {
        if image.has_service_record::<StaleBackup>(id) == is_complete
            && let Err(error) = replace(node, &image, id, stale.as_ref()).await
        {
            dohle_base::debug!(%error, "failed to record the outcome of the last backup");
        }
    }
}

impl DeletionHook for FinalBackup {
    fn before_deletion<'a>(
        &'a self,
        node: &'a Node,
        topics: &'a [TopicId],
        limit: Duration,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // The option or the topic's configs may have changed a moment ago.
            let published = async { tokio::join!(publish_period(node), self.1.record(node, None)) };
            let _ = timeout(limit.min(MAX_WAIT) / 2, published).await;
            let request = BackupRequest {
                runs_round: true,
                pause: Some(pause(node, topics, limit.min(MAX_WAIT) + DELETION_TIME)),
            };
            let mut rounds = Vec::new();
            for leader in leaders(node, topics) {
                rounds.push(peer_requests::send(node, leader, &request));
            }
            let responses = timeout(limit.min(MAX_WAIT) * 7 / 8, join_all(rounds)).await;
            let is_complete = responses
                .is_ok_and(|all| all.into_iter().all(|one| one.is_ok_and(|one| one.value)));
            warn_unless(is_complete);
            let _ = timeout(
                limit.min(MAX_WAIT) / 8,
                note_outcome(node, topics, is_complete),
            )
            .await;
        })
    }

    fn before_trim<'a>(
        &'a self,
        node: &'a Node,
        trims: &'a [PlannedTrim],
        limit: Duration,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut topics = Vec::from_iter(trims.iter().map(|((topic, _), _)| *topic));
            topics.dedup();
            topics.retain(|topic| !leaders(node, &[*topic]).is_empty());
            if topics.is_empty() {
                return;
            }
            let (limit, image, time) = (limit.min(MAX_WAIT), &node.metadata(), node.now());
            let mut notes = Vec::new();
            for (key, offsets) in trims.iter().filter(|(key, _)| topics.contains(&key.0)) {
                let previous = image.service_record::<LastTrim>(key).ok().flatten();
                let trim = LastTrim::after(previous, time, offsets.clone());
                notes.push(async move { replace(node, image, key, Some(&trim)).await });
            }
            // Without its note, a restore brings back earlier deletions too, and says so.
            let noted = timeout(limit * 7 / 8, join_all(notes));
            let (saved, _) = tokio::join!(timeout(limit * 7 / 8, self.0.run_round()), noted);
            let is_complete = saved == Ok(true);
            warn_unless(is_complete);
            let note = async {
                for id in topics.iter().filter(|_| !is_complete) {
                    // The restore then only lacks its warning.
                    let _ =
                        replace(node, &node.metadata(), id, Some(&UnsavedTrim(node.now()))).await;
                }
            };
            let _ = timeout(limit / 8, note).await;
        })
    }
}

fn offsets_directory(cluster: &str, topic: TopicId) -> String {
    format!("{cluster}deleted/{topic}/")
}

/// One broker's offsets of a deleted topic, and the partitions of `__consumer_offsets` that it had loaded.
type SavedOffsets = (GroupOffsets, Vec<PartitionId>);

/// The offsets that this broker's coordinators are about to delete with their topics.
pub(crate) fn offsets_to_save(
    node: &Node,
    image: &MetadataImage,
    delta: &MetadataDelta,
) -> BTreeMap<TopicId, SavedOffsets> {
    let deleted = delta.topics.iter().filter_map(|(id, change)| match change {
        TopicDelta::Deleted(topic) if image.has_service_record::<DeletedTopic>(id) => {
            Some((&*topic.name, *id))
        }
        _ => None,
    });
    let deleted: BTreeMap<&str, TopicId> = deleted.collect();
    if deleted.is_empty() {
        return BTreeMap::new();
    }
    let loaded = node.groups.loaded_partitions();
    let saved = deleted
        .values()
        .map(|id| (*id, (GroupOffsets::default(), loaded.clone())));
    let mut saved: BTreeMap<TopicId, SavedOffsets> = saved.collect();
    let values = RefCell::new(Vec::new());
    let found = node.groups.offsets_where(|_, topic, value| {
        let id = deleted.get(topic);
        let commit = id.map(|id| (*id, (value.offset, value.metadata.to_string())));
        values.borrow_mut().extend(commit);
        id.is_some()
    });
    for ((group, partition), (id, commit)) in found.into_iter().zip(values.into_inner()) {
        let (GroupOffsets(groups), _) = saved.entry(id).or_default();
        let commits = groups.entry(group.to_string()).or_default();
        commits.insert(partition.partition, commit);
    }
    saved
}

/// Retries for as long as the topics are in their grace period.
pub(crate) async fn save_offsets(
    node: Arc<Node>,
    store: Arc<Store>,
    saved: BTreeMap<TopicId, SavedOffsets>,
) {
    for (id, offsets) in saved {
        let directory = offsets_directory(&cluster_directory(&node.metadata()), id);
        let key = format!("{directory}{}.offsets", node.id);
        while let Err(error) = store.put(&key, sealed::seal(&offsets)).await {
            dohle_base::debug!(key, %error, "failed to save the group offsets of a deleted topic; retrying");
            sleep(RETRY_INTERVAL).await;
            if !node.metadata().has_service_record::<DeletedTopic>(&id) {
                break;
            }
        }
    }
}

/// Also returns the number of partitions of `__consumer_offsets` whose offsets were saved.
pub(crate) async fn load_offsets(
    store: &Store,
    cluster: &str,
    topic: TopicId,
) -> Result<(GroupOffsets, usize), TierError> {
    let (mut all, mut covered) = (GroupOffsets::default(), BTreeSet::new());
    for key in list_all(store, &offsets_directory(cluster, topic)).await? {
        if key.ends_with(".offsets") {
            let (offsets, loaded): SavedOffsets = sealed::open(&key, &store.get(&key).await?)?;
            all.0.extend(offsets.0);
            covered.extend(loaded);
        }
    }
    Ok((all, covered.len()))
}

/// Notes the time of new deletions, and removes the records whose period has ended. The brokers then delete those topics' objects. A topic in `in_use` stays.
pub(crate) async fn maintain(
    node: &Node,
    store: &Store,
    in_use: &BTreeSet<TopicId>,
) -> Result<(), String> {
    let image = node.metadata();
    let kept: BTreeMap<_, _> = deleted_topics(node, &image).into_iter().collect();
    let ids: Vec<TopicId> = image.service_keys::<DeletedTopic>().collect();
    for id in ids {
        let new = match kept.get(&id) {
            Some(deleted) if deleted.time.is_none() => Some(DeletedTopic {
                time: Some(node.now()),
                ..deleted.clone()
            }),
            None if !in_use.contains(&id) => None,
            _ => continue,
        };
        if new.is_none() {
            let keys = list_all(store, &offsets_directory(&cluster_directory(&image), id)).await;
            let deleted = store.delete(keys.map_err(|error| error.to_string())?).await;
            deleted.map_err(|error| error.to_string())?;
            dohle_base::info!(topic_id = %id, "the grace period of a deleted topic has ended");
        }
        replace(node, &image, &id, new.as_ref())
            .await
            .map_err(|error| error.to_string())?;
    }
    let since = kept_since(node);
    let trims = image.service_records::<LastTrim>();
    let ended = trims.filter(|(_, trim)| since.is_none_or(|since| trim.time <= since));
    for (key, _) in Vec::from_iter(ended) {
        let removed = replace::<LastTrim>(node, &image, &key, None).await;
        removed.map_err(|error| error.to_string())?;
    }
    remove_orphans::<StaleBackup>(node, &image).await?;
    remove_orphans::<UnsavedTrim>(node, &image).await?;
    remove_orphans::<Coverage>(node, &image).await?;
    remove_orphans::<Lineage>(node, &image).await?;
    remove_orphans::<Purged>(node, &image).await
}

/// Lets the records that only the tier has expire, so that they get their grace period when the tier is discarded. The local log begins at `start`.
pub(crate) async fn before_retirement(uploader: &Uploader, start: Offset) -> Result<(), TierError> {
    let Uploader {
        node,
        store,
        partition,
        leader_epoch,
    } = uploader;
    let has_older = |head: &Arc<TierHead>| head.list.is_some_and(|list| list.start < start);
    let grace = of_partition(node, partition.tier_key());
    let Some(grace) = grace.filter(|_| partition.tier_head().as_ref().is_some_and(has_older))
    else {
        return Ok(());
    };
    let head =
        uploader::commit(node, partition, *leader_epoch, TierChange::MoveStart(start)).await?;
    note_expiry(&**store, &head, grace, node.now()).await
}

/// Removes the records of topics that neither exist nor are in their grace period.
async fn remove_orphans<R: OpaqueRecord<Key = TopicId> + Send + Sync>(
    node: &Node,
    image: &MetadataImage,
) -> Result<(), String> {
    // A restore writes the lineage before it creates the topic.
    let is_coming = |id: &TopicId| Restore::of(image, *id).is_some_and(|own| !own.has_ended());
    let is_gone = |id: &TopicId| may_purge(image, *id) && !is_coming(id);
    let orphans: Vec<TopicId> = image.service_keys::<R>().filter(is_gone).collect();
    for id in orphans {
        let removed = replace::<R>(node, image, &id, None).await;
        removed.map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::command::Command;
    use dohle_controller::records::services::ServiceRecord as _;
    use dohle_controller::testing::{cluster_of, commit, make, run, topic};

    #[test]
    fn no_image_allows_a_purge_before_the_grace_period_has_ended() {
        let mut image = cluster_of(&[(1, None)]);
        let period = GracePeriod {
            ms: 1000,
            compacts_by_default: true,
        };
        let record = GracePeriod::to_record(&NodeId(1), Some(&period));
        commit(&mut image, &[record]);
        make(&mut image, vec![topic("orders", 1, 1)]);
        let id = image.topic_id("orders").unwrap();
        assert!(!may_purge(&image, id), "before the deletion");
        run(&mut image, Command::DeleteTopics(vec![id]));
        assert!(!may_purge(&image, id), "during the grace period");
        commit(&mut image, &[DeletedTopic::to_record(&id, None)]);
        assert!(may_purge(&image, id));
    }
}
