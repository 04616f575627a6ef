//! Plans a restore without changing anything, and finds what it would lose.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Restorer;
use super::api::{Preview, STALE_BACKUP, Wanted};
use super::brokers::{self, ABORTED_TRANSACTIONS, STORED_POSITIONS};
use super::error::{DROPS_TABLE, RestoreError};
use super::files::has_expired_early;
use super::obstacle::{Advice, Expiry, Obstacle, span};
use super::sources::{overrides, trimmed_topics};
use super::terms::Terms;
use crate::backup::BackupRequest;
use dohle_base::config::{self, TopicConfig};
use dohle_base::internal_topics::{METADATA_TOPIC, SCHEMAS, TRANSACTION_STATE};
use dohle_base::types::{
    LeaderEpoch, NodeId, Offset, PartitionId, TopicId, TopicPartition, random_uuid,
};
use dohle_base::units::counted;
use dohle_client::{FoundOffsets, When};
use dohle_controller::deletions::TopicDeletion;
use dohle_controller::lineage::Lineage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::tiers::cluster_directory;
use dohle_controller::topic_restore::{RestoreCommand, is_loading};
use dohle_controller::topics::is_internal;
use dohle_controller::{MetadataImage, TopicImage};
use dohle_node::Node;
use dohle_node::peer_requests::{self, PeerError};
use dohle_restore_logic::topic_restore::checks::{Outcome, lost_offsets, moves_positions};
use dohle_restore_logic::topic_restore::merge::Seam;
use dohle_restore_logic::topic_restore::{Phase, Restore, Source, epoch_after};
use dohle_tiered_logic::grace::StaleBackup;

/// How long a preview waits for the brokers to back up their newest records.
const ROUND_TIMEOUT: Duration = Duration::from_secs(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A list of problems names this many partitions.
const MAX_LISTED: usize = 10;
const NEW_TABLE: &str = "to write all records to a new table";

/// How an existing topic relates to the restored log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overlap {
    None,
    /// Equal offsets have the same records.
    Same,
    /// Like `Same`, and the restore also copies the records that the backup lacks so far.
    Extended,
}

/// The facts that a preview may show to its user, and the terms in which it gives advice.
#[derive(Clone, Copy)]
pub(super) struct Visibility {
    /// Clients and disks, which need `Describe` on the cluster.
    pub(super) cluster: bool,
    /// The topic's configs, which need `DescribeConfigs` on it.
    pub(super) configs: bool,
    pub(super) terms: &'static Terms,
}

/// Shortens a list that has a line for each partition.
pub(super) fn limited<T: From<String>>(mut lines: Vec<T>) -> Vec<T> {
    let more = lines.len().saturating_sub(MAX_LISTED);
    lines.truncate(MAX_LISTED);
    lines.extend((more > 0).then(|| format!("and {more} more").into()));
    lines
}

/// An error if the retention would delete most of the restored records, unless the operator has chosen it. Otherwise a warning if it would delete any.
/// The message has the values of `shown`.
pub(super) fn retention_problem(
    shown: Option<&TopicConfig>,
    restore: &Restore,
    expiring: u64,
    total: u64,
) -> Result<Option<String>, Obstacle> {
    let expiry = Expiry {
        limits: shown.map(|config| (config.retention_ms, config.retention_bytes)),
        expiring_bytes: expiring,
        total_bytes: total,
    };
    match expiring > total / 2 && !restore.has_own_retention {
        true => Err(Obstacle::Retention(expiry)),
        false => Ok((expiring > 0).then(|| expiry.to_string())),
    }
}

/// Why the brokers that are running could not complete the new topic.
pub(super) fn availability_problem(node: &Node, restore: &Restore) -> Option<Obstacle> {
    let config = config::topic::resolve(&node.config(), &overrides(&restore.target));
    let image = node.metadata();
    let brokers = || image.brokers().filter(|broker| broker.takes_replicas());
    let needed = config
        .min_insync_replicas
        .min(restore.target.replicas.into());
    let needed = usize::try_from(needed).unwrap_or(1).min(brokers().count());
    let active = brokers().filter(|broker| broker.is_active()).count();
    (active < needed).then_some(Obstacle::TooFewBrokers { active })
}

pub(super) fn too_few_brokers(image: &MetadataImage) -> Obstacle {
    let brokers = image.brokers().filter(|broker| broker.takes_replicas());
    let active = brokers.filter(|broker| broker.is_active()).count();
    Obstacle::TooFewBrokers { active }
}

/// The warnings that follow from the way in which the source's records were deleted.
fn deletion_warnings(image: &MetadataImage, restore: &Restore) -> Vec<String> {
    let source = &restore.source;
    let is_from_backup = source.deleted_at.is_some() && !restore.reads_files;
    let is_stale = is_from_backup && image.has_service_record::<StaleBackup>(&source.id);
    let mut warnings = Vec::from_iter(is_stale.then(|| STALE_BACKUP.to_owned()));
    if is_from_backup && image.topic(TRANSACTION_STATE).is_some() {
        warnings.push(format!(
            "transactions may have been open at the deletion. {ABORTED_TRANSACTIONS}"
        ));
    }
    warnings
}

/// Why a restore may not delete `old`, whatever its offsets.
pub(super) fn replacement_obstacle(
    node: &Node,
    restore: &Restore,
    old: &TopicImage,
) -> Option<RestoreError> {
    let (name, topic) = (&old.name, old.name.to_string());
    let (existing, restored) = (old.partition_count(), restore.target.epochs.len());
    let loss = match restore.skips_missing {
        true => Some(Obstacle::MayLackRecords(topic)),
        false => (existing > restored).then_some(Obstacle::MorePartitions {
            topic,
            existing,
            restored,
        }),
    };
    let loss = loss
        .filter(|_| !restore.discards_records)
        .map(RestoreError::from);
    let image = node.metadata();
    let drops_table = image
        .configs(ConfigResourceType::Topic, name)
        .get(DROPS_TABLE);
    let drops_table = drops_table.filter(|value| value.trim().eq_ignore_ascii_case("true"));
    let table = drops_table.map(|_| RestoreError::DropsTable(name.to_string()));
    loss.or(table)
        .or_else(|| availability_problem(node, restore).map(RestoreError::from))
}

/// The next step if the replaced topic has an open transaction. `None` if the restore may discard that transaction.
pub(super) fn transaction_advice(restore: &Restore) -> Option<Advice> {
    match restore.merges {
        true => Some(Advice::PauseTransactions),
        false => (!restore.discards_records).then_some(Advice::StopProducers),
    }
}

fn merge_obstacle(
    image: &MetadataImage,
    restore: &Restore,
    old: &TopicImage,
    has_records: bool,
) -> Option<RestoreError> {
    if Lineage::of(image, old.id)
        .ancestor(restore.source.id)
        .is_some()
    {
        return Some(RestoreError::AlreadyMerged(old.name.to_string()));
    }
    (restore.target.name == SCHEMAS && has_records).then(|| Obstacle::MergesSchemaIds.into())
}

/// Names the options of a different topic that the restored one does not have. Their values need `DescribeConfigs`.
fn replaced_options(
    image: &MetadataImage,
    old: &TopicImage,
    restore: &Restore,
    terms: &Terms,
) -> Vec<String> {
    let (own, name) = (
        image.configs(ConfigResourceType::Topic, &old.name),
        &old.name,
    );
    let differing = own.iter().filter(|(key, value)| {
        restore.target.configs.get(key.as_str()).map(String::as_str) != Some(value.as_str())
    });
    let differing = Vec::from_iter(differing.map(|(key, _)| key.to_string()));
    let options = (!differing.is_empty()).then(|| {
        format!(
            "topic {name} gets the backup's options, and loses its own {}; to keep one, {}",
            limited(differing).join(", "),
            terms.add_config
        )
    });
    let table = own.get("iceberg.enable").is_some_and(|value| value.as_str() == "true").then(|| {
        match restore.merges && restore.continues_source(image) {
            true => format!("the table of the existing topic {name} does not get the restored records if it is in upsert mode, or has not recorded its gaps; {NEW_TABLE}, {}", terms.add_new_table),
            false => format!("a table that the existing topic {name} has created or taken over does not get the restored records; {NEW_TABLE}, {}", terms.add_new_table),
        }
    });
    options.into_iter().chain(table).collect()
}

impl Restorer {
    /// Also checks that every broker can do its part.
    async fn refresh_backup(
        &self,
        image: &MetadataImage,
        runs_round: bool,
    ) -> Result<Option<String>, RestoreError> {
        let active = image.brokers().filter(|broker| broker.is_active());
        let brokers: Vec<NodeId> = active.map(|broker| broker.id).collect();
        let mut is_current = true;
        for runs_round in [false].into_iter().chain(runs_round.then_some(true)) {
            let request = BackupRequest { runs_round };
            let mut sent = Vec::new();
            for broker in &brokers {
                sent.push(timeout(
                    if runs_round {
                        ROUND_TIMEOUT
                    } else {
                        PROBE_TIMEOUT
                    },
                    peer_requests::send(&self.node, *broker, &request),
                ));
            }
            for (broker, response) in brokers.iter().zip(join_all(sent).await) {
                match response {
                    Ok(Ok(response)) if response.value => {}
                    Ok(Ok(_)) if !runs_round => return Err(RestoreError::NoStore(*broker)),
                    Ok(Err(PeerError::Unsupported)) => {
                        return Err(RestoreError::Unsupported(*broker));
                    }
                    _ => is_current &= !runs_round,
                }
            }
        }
        Ok((!is_current).then(|| {
            "a broker has not backed up its newest records; see `dohle explain`".to_owned()
        }))
    }

    fn new_restore(
        &self,
        image: &MetadataImage,
        wanted: &Wanted,
        source: Source,
    ) -> Result<Restore, RestoreError> {
        let name = &wanted.name;
        let existing = image.topic(name);
        match existing {
            _ if is_internal(name) || name == METADATA_TOPIC => {
                return Err(Obstacle::InternalName(name.clone()).into());
            }
            Some(topic) if is_loading(image, topic) => {
                return Err(Obstacle::NameLoading(name.clone()).into());
            }
            Some(_) if !wanted.replace => {
                return Err(Obstacle::NameExists(name.clone()).into());
            }
            Some(topic) if topic.is_mirrored() => {
                return Err(RestoreError::Mirror(name.clone()));
            }
            Some(_) if !self.node.config().delete_topic_enable => {
                return Err(RestoreError::DeletionDisabled(name.clone()));
            }
            _ => {}
        }
        let mut target = source.definition.clone();
        (target.name, target.tiers) = (name.clone(), Vec::new());
        target.configs.extend(wanted.configs.clone());
        let defaults = &mut target.defaults;
        let chosen = wanted
            .configs
            .keys()
            .filter(|key| defaults.values.contains_key(*key));
        defaults.overridden.extend(chosen.cloned());
        let mut restore = Restore {
            source,
            target,
            replaces: existing.map(|topic| topic.id),
            discards_records: wanted.discard_records,
            skips_missing: wanted.skip_missing,
            token: 0,
            total_bytes: 0,
            offsets: Vec::new(),
            has_own_retention: wanted
                .configs
                .keys()
                .any(|key| key.starts_with("retention.")),
            phase: Phase::Copying,
            time: self.node.now(),
            notes: Vec::new(),
            pending_offsets: None,
            is_clean: false,
            min_epoch: None,
            merges: false,
            data_ends: Vec::new(),
            reads_files: false,
            placements: Vec::new(),
            min_in_sync: 0,
            has_staged: false,
            is_canceled: false,
        };
        if !restore.replaces_original(&cluster_directory(image)) {
            restore.min_epoch = existing.map(|old| epoch_after(old));
            if let Some(old) = existing.filter(|_| wanted.merge) {
                let epochs = &mut restore.target.epochs;
                epochs.resize(epochs.len().max(old.partition_count()), LeaderEpoch(0));
                restore.merges = true;
            }
        }
        Ok(restore)
    }

    /// Plans the restore from the kept files or from the bucket. If the one that serves it better is incomplete, the other stands in.
    async fn examine_source(
        &self,
        wanted: &Wanted,
        visible: Visibility,
        restore: &mut Restore,
        preview: &mut Preview,
    ) -> Result<(), RestoreError> {
        let (image, source) = (self.node.metadata(), &restore.source);
        let is_own = source.cluster == cluster_directory(&image);
        let is_live = is_own && source.deleted_at.is_none();
        let is_kept =
            is_own && TopicDeletion::of(&image, source.id).is_some_and(|kept| kept.on_disk_ms > 0);
        let has_files = is_kept || is_live && trimmed_topics(&image).contains(&source.id);
        let prefers_files = wanted.deleted_since.is_none()
            && (is_kept && restore.replaces.is_none()
                || is_own && has_expired_early(&image, source));
        if (prefers_files || !self.is_in_bucket(source))
            && self
                .examine_files(wanted, visible, restore, preview)
                .await?
        {
            return Ok(());
        }
        let mut from_files = (restore.clone(), preview.clone());
        let from_bucket = async {
            self.store()?.wait_for_permit().await?;
            let warnings = &mut preview.warnings;
            warnings.extend(self.refresh_backup(&image, is_live).await?);
            warnings.extend(self.await_kept_files(restore).await?);
            self.examine_backup(wanted, visible, restore, preview).await
        };
        let examined = from_bucket.await;
        if (examined.is_err() || !preview.obstacles.is_empty())
            && has_files
            && self
                .examine_files(wanted, visible, &mut from_files.0, &mut from_files.1)
                .await?
            && from_files.1.obstacles.is_empty()
        {
            (*restore, *preview) = from_files;
            return Ok(());
        }
        examined
    }

    /// Returns the restore that would start, and its description.
    pub(super) async fn preview(
        &self,
        wanted: &Wanted,
        visible: Visibility,
    ) -> Result<(Restore, Preview), RestoreError> {
        let terms = visible.terms;
        let sources = self.sources(wanted.cluster.as_deref()).await?;
        let image = self.node.metadata();
        let existing = (image.topic_id(&wanted.name)).filter(|_| wanted.cluster.is_none());
        let lineage = existing.map(|id| Lineage::of(&image, id));
        let source = sources.choose(wanted, existing, &lineage.unwrap_or_default())?;
        let is_live = source.cluster == cluster_directory(&image) && source.deleted_at.is_none();
        let mut restore = self.new_restore(&image, wanted, source)?;
        let mut preview = Preview {
            name: wanted.name.clone(),
            replicas: restore.target.replicas,
            partitions: restore.target.epochs.len(),
            replaces: restore.replaces.map(|id| id.to_string()),
            ..Preview::default()
        };
        Box::pin(self.examine_source(wanted, visible, &mut restore, &mut preview)).await?;
        let image = self.node.metadata();
        if let Some(topic) = image.topic_by_id(restore.source.id).filter(|_| {
            is_live && !restore.reads_files && restore.replaces != Some(restore.source.id)
        }) {
            let lost = self.lost_with(topic, &restore, Overlap::Same).await;
            preview.warnings.extend(match lost {
                Ok((lost, _)) => Vec::from_iter(
                    lost.iter()
                        .map(|lost| format!("not in the backup yet: {lost}")),
                ),
                Err(error) => vec![format!("the backup may lack the newest records: {error}")],
            });
        }
        if let Some(old) = restore.replaces.and_then(|id| image.topic_by_id(id)) {
            self.examine_replaced(old, &restore, visible, &mut preview)
                .await?;
        }
        if restore.replaces.is_none() {
            let problem = availability_problem(&self.node, &restore);
            preview
                .warnings
                .extend(problem.map(|problem| problem.render(terms)));
            let consumers = brokers::consumer_warning(
                &self.node,
                &wanted.name,
                visible.cluster,
                restore.source.id,
            );
            preview.warnings.extend(consumers.await);
            let transaction =
                brokers::transaction_obstacle(&self.node, &wanted.name, restore.takes_over_name());
            preview.obstacles.extend(transaction.await);
        }
        preview.warnings.extend(deletion_warnings(&image, &restore));
        self.examine_groups(&restore, terms, &mut preview).await?;
        let step = restore.creation(&image, &[]);
        let validation = RestoreCommand {
            id: TopicId(random_uuid()),
            step,
            swap: None,
        };
        preview.obstacles.extend(
            self.submit(&validation)
                .await
                .err()
                .map(|error| error.to_string()),
        );
        let brokers = image
            .brokers()
            .filter(|broker| broker.takes_replicas())
            .count();
        self.place(&mut restore, visible, &mut preview).await;
        if usize::try_from(preview.replicas).is_ok_and(|replicas| replicas > brokers) {
            preview.warnings.push(format!(
                "the topic gets only {brokers} of its {} replicas until more brokers join",
                preview.replicas
            ));
        }
        if visible.configs {
            preview.configs = restore.target.configs.clone();
        }
        let has_table = preview
            .configs
            .keys()
            .any(|key| key.starts_with("iceberg."));
        if has_table && !restore.continues_source(&image) {
            preview.warnings.push("the topic has iceberg.* configs; see `dohle tables` after the restore, because an existing table must be taken over".to_owned());
        } else if has_table && preview.undeleted_offsets > Some(0) {
            preview.warnings.push(format!("the restored records do not fill the gaps of a table in upsert mode, or gaps that the table has not recorded; {NEW_TABLE}, {}", terms.add_new_table));
        }
        Ok((restore, preview))
    }

    /// Describes the records of `topic` that the restored topic would lack. Also returns `moves_positions` for any partition.
    async fn lost_with(
        &self,
        topic: &TopicImage,
        restore: &Restore,
        overlap: Overlap,
    ) -> Result<(Vec<String>, bool), RestoreError> {
        let leaders = topic
            .partitions()
            .map(|(index, state)| (TopicPartition::new(&*topic.name, index.0), state.leader.0));
        let (leaders, client): (BTreeMap<_, _>, _) = (leaders.collect(), self.client()?);
        let failed = |error| RestoreError::Offsets(topic.name.to_string(), error);
        let starts = client
            .offsets(&leaders, When::Start, false)
            .await
            .map_err(failed)?;
        let ends = client.log_ends(&leaders).await.map_err(failed)?;
        let (mut lost, mut moves_any) = (Vec::new(), false);
        for key in leaders.keys() {
            let offset = |found: &FoundOffsets| match found.get(key) {
                Some(Ok(found)) => Ok(Offset(found.offset)),
                _ => Err(RestoreError::PartitionOffsets(
                    topic.name.to_string(),
                    key.partition.0,
                )),
            };
            let (end, mut planned) = (offset(&ends)?, restore.planned(key.partition));
            if overlap == Overlap::Extended {
                planned.end = planned.end.max(end);
            }
            let is_same_log = overlap != Overlap::None;
            moves_any |= moves_positions(end, &planned, is_same_log);
            let ranges = lost_offsets(offset(&starts)?..end, planned, is_same_log);
            lost.extend(
                ranges
                    .iter()
                    .map(|range| format!("{} of partition {}", span(range), key.partition)),
            );
        }
        Ok((limited(lost), moves_any))
    }

    async fn examine_replaced(
        &self,
        old: &TopicImage,
        restore: &Restore,
        visible: Visibility,
        preview: &mut Preview,
    ) -> Result<(), RestoreError> {
        let mut obstacles = Vec::from_iter(replacement_obstacle(&self.node, restore, old));
        let (image, name) = (self.node.metadata(), &old.name);
        // The leaders check both again before anything is deleted, so an unrelated broker that does not respond is no obstacle.
        let extends_copy = match brokers::check_all_respond(&self.node, name).await {
            Err(error) if restore.merges => return Err(error),
            responded => responded.is_ok(),
        };
        if let Some(advice) = transaction_advice(restore)
            && let Ok(Some(index)) = brokers::open_transaction(&self.node, name).await
        {
            let (topic, partition) = (name.to_string(), PartitionId(index));
            obstacles.push(
                Obstacle::OpenTransaction {
                    topic,
                    partition,
                    advice,
                }
                .into(),
            );
        }
        let overlap = match restore.replaces_original(&cluster_directory(&image)) {
            true if extends_copy => Overlap::Extended,
            true => Overlap::Same,
            false => Overlap::None,
        };
        if overlap == Overlap::None {
            preview
                .warnings
                .extend(replaced_options(&image, old, restore, visible.terms));
        }
        let lost = self.lost_with(old, restore, overlap).await;
        if restore.merges {
            let has_records = !matches!(&lost, Ok((kept, _)) if kept.is_empty());
            obstacles.extend(merge_obstacle(&image, restore, old, has_records));
            let count = restore.source.definition.epochs.len();
            preview.warnings.extend((old.partition_count() != count).then(|| {
                format!("topic {name} has {}, and its source has {count}. Records keep their partitions, so a key can occur in two of them", counted(old.partition_count(), "partition"))
            }));
        }
        let rendered = obstacles
            .iter()
            .map(|obstacle| obstacle.render(visible.terms));
        preview.obstacles.extend(rendered);
        if !matches!(lost, Ok((_, false))) {
            preview.warnings.push(STORED_POSITIONS.to_owned());
            let connected = brokers::consumer_obstacle(&self.node, name, visible.cluster).await?;
            preview.obstacles.extend(connected);
        }
        match lost.map(|(lost, _)| lost) {
            Ok(lost) if lost.is_empty() => {}
            Ok(kept) if restore.merges => preview.warnings.push(format!(
                "these records of topic {name} follow the restored ones, at new offsets: {}",
                kept.join(", ")
            )),
            Ok(lost) if restore.discards_records => preview.warnings.push(format!(
                "these records of topic {name} are deleted: {}",
                lost.join(", ")
            )),
            Ok(lost) => {
                let advice = match overlap {
                    Overlap::None => Advice::Merge,
                    _ => Advice::StopProducers,
                };
                let topic = name.to_string();
                let obstacle = Obstacle::WouldLoseRecords {
                    topic,
                    lost,
                    advice,
                };
                preview.obstacles.push(obstacle.render(visible.terms));
            }
            Err(error) if restore.discards_records => preview.warnings.push(error.to_string()),
            Err(error) => return Err(error),
        }
        if restore.discards_records && !restore.merges && overlap != Overlap::Extended {
            preview.warnings.push(format!("records that are written to topic {name} during the restore are deleted too; the result names them"));
        }
        Ok(())
    }

    async fn examine_groups(
        &self,
        restore: &Restore,
        terms: &Terms,
        preview: &mut Preview,
    ) -> Result<(), RestoreError> {
        // Only the outcomes are shown, so the new offsets need not be known.
        let seams = restore.partitions().map(|index| Seam {
            restored: restore.planned(index),
            markers: 0,
            appended: Offset::ZERO..Offset(i64::MAX),
            shift: 0,
        });
        let seams = Vec::from_iter(seams);
        let affected = self
            .affected_groups(restore, &restore.offsets, &seams)
            .await?;
        // The user needs Read on the groups that this names.
        let obstacle = affected
            .obstacle()
            .map(|note| (terms.note)(note).to_string());
        preview.obstacles.extend(obstacle);
        if affected.is_partial {
            preview.warnings.push("a group coordinator was unavailable when the topic was deleted, so its groups' offsets were not saved. Groups that are not listed start at their auto.offset.reset".to_owned());
        }
        let mut groups = BTreeMap::new();
        for group in affected.with_members {
            groups.insert(group, "has no offsets, and starts at its auto.offset.reset");
        }
        for group in affected.share_groups {
            groups.insert(group, "is a share group, and starts at its share.auto.offset.reset unless you reset its offsets");
        }
        for group in affected.kept_share_groups {
            groups.insert(
                group,
                "is a share group, and continues at its start offsets",
            );
        }
        for (group, (outcome, _)) in affected.planned {
            let outcome = match outcome {
                Outcome::Kept => "continues at its offsets",
                Outcome::Clamped => "continues at its offsets, or at the nearest restored one",
                Outcome::Rewound => "starts at the first restored record",
                Outcome::Shifted => {
                    "continues at the same records as in the existing topic; in a partition where it has no offset there, it continues in the restored records"
                }
                Outcome::Repeats => {
                    "continues at its offsets in the restored records, and then reads the existing ones again"
                }
            };
            groups.insert(group, outcome);
        }
        preview.groups = groups
            .into_iter()
            .map(|(group, outcome)| (group, outcome.to_owned()))
            .collect();
        if restore.takes_over_name()
            && restore.replaces.is_none()
            && preview.groups.is_empty()
            && !restore.reads_files
        {
            preview.warnings.push("the backup has no group offsets for this topic; consumers start at their auto.offset.reset".to_owned());
        }
        Ok(())
    }
}
