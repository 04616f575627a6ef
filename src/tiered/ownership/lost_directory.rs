//! Finds the backup and the tiers of a cluster that has lost its metadata, and with it the name of its directory in the bucket.

use std::collections::BTreeMap;

use super::losses::offsets;
use super::offline::logs_of;
use crate::restore::age;
use crate::store::Store;
use dohle_base::types::{Offset, PartitionId};
use dohle_controller::MetadataImage;
use dohle_controller::tiers::cluster_directory;
use dohle_log::LogFolder;
use dohle_runtime::wall_clock;
use dohle_tiering::backup::BackupStore as _;
use dohle_tiering::backup::catalog::PartitionBackup;
use dohle_tiering::backup::heartbeat::Heartbeat;
use dohle_tiering::backup::metadata::{self, SavedTopic};
use dohle_tiering::backup::recovery::{PartitionPlan, PlanOptions};
use dohle_tiering::{TierError, TierKey};

/// The base offset of the first segment. Blocks on the disk.
fn local_start(folder: &LogFolder) -> Option<Offset> {
    let entries = std::fs::read_dir(&folder.path).ok()?.flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let starts = names.filter_map(|name| name.strip_suffix(".log")?.parse().ok());
    starts.min().map(Offset)
}

/// One line for each partition whose tier has records that its local log lacks.
async fn hidden_records(
    store: &Store,
    topics: &[SavedTopic],
    logs: &BTreeMap<TierKey, &LogFolder>,
) -> Result<String, TierError> {
    let mut lines = String::new();
    let options = PlanOptions {
        skips_missing: true,
        ..PlanOptions::default()
    };
    for topic in topics {
        for (partition, index) in topic.partitions.iter().zip(0..) {
            let tier = partition.tier.clone();
            let plan =
                PartitionPlan::load(store, PartitionBackup::default(), tier, options).await?;
            let log = logs.get(&(topic.id, PartitionId(index)));
            let local = log.and_then(|folder| local_start(folder));
            let hidden = plan.log_start..local.map_or(plan.end(), |start| start.min(plan.end()));
            if !hidden.is_empty() {
                lines += &format!("  * {}-{index}: {}\n", topic.name, offsets(&hidden));
            }
        }
    }
    Ok(lines)
}

/// Describes the other backups of this cluster id. Empty if the metadata shows that the cluster has used its current directory.
pub(super) async fn describe(
    store: &Store,
    image: &MetadataImage,
    folders: &[LogFolder],
) -> Result<String, TierError> {
    let (own, mut text) = (cluster_directory(image), String::new());
    if image.ownership().claim.is_some() || image.tiers().next().is_some() {
        return Ok(text);
    }
    let id = |directory: &str| directory.rsplit_once('-').map(|(id, _)| id.to_owned());
    let mut directories = store.directories("").await?;
    directories.retain(|directory| *directory != own && id(directory) == id(&own));
    for directory in directories {
        let loaded = match metadata::load(store, &directory).await {
            Err(error) if error.is_loss() => continue,
            loaded => loaded?,
        };
        let heartbeat = Heartbeat::load(store, &directory).await?;
        let age = age(
            heartbeat.map_or(loaded.time, |last| last.time),
            wall_clock(),
        );
        let name = directory.trim_end_matches('/');
        text += &format!(
            "The bucket has a backup of this cluster from {age} ago, with its options and ACLs. To use it instead of this command, run \
             `dohle restore --cluster {name}` with empty log.dirs.\n"
        );
        let hidden = hidden_records(store, &loaded.saved.topics, &logs_of(image, folders)).await?;
        if !hidden.is_empty() {
            text += &format!(
                "These tiered records will be unreadable in this cluster. `dohle restore --cluster {name} --topic NAME` recovers them, also later:\n{hidden}"
            );
        }
    }
    Ok(text)
}
