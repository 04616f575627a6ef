//! Runs the check of `dohle_tiered_logic::location` before each upload of a segment, until it has passed once.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use crate::store::Store;
use dohle_base::config::table_options::WAREHOUSE_URL;
use dohle_bucket::Bucket;
use dohle_controller::MetadataImage;
use dohle_controller::tiers::{TierHead, cluster_directory};
use dohle_node::Node;
use dohle_tiered_logic::backup::BackupStore as _;
use dohle_tiered_logic::{ErrorKind, TierError, location};

/// The path of a `file://` store, if it does not exist. Blocks on the disk.
pub(crate) fn missing_directory(bucket: &Bucket) -> Option<&str> {
    let root = bucket.url().strip_prefix("file://")?;
    matches!(Path::new(root).try_exists(), Ok(false)).then_some(root)
}

/// Fails if a cluster that has used a store would create a new directory for it. Blocks on the disk.
pub(crate) fn check_directory(image: &MetadataImage, bucket: &Bucket) -> Result<(), TierError> {
    let has_lists = || image.tiers().any(|(_, head)| head.list.is_some());
    let (is_claimed, option) = match image.claimed_warehouse() {
        Some(url) if url == bucket.url() => (true, WAREHOUSE_URL),
        other => (other.is_none(), "remote.log.storage.url"),
    };
    match missing_directory(bucket) {
        Some(root) if is_claimed && image.ownership().claim.is_some() || has_lists() => {
            let message = format!(
                "the directory {root} does not exist, but this cluster has already used an object store; mount the directory, or correct \
                 {option}. To use a new, empty store, create the directory"
            );
            Err(TierError::new(ErrorKind::Store, message))
        }
        _ => Ok(()),
    }
}

/// Fails if the cluster has published segments, but the store has neither these nor any other object of the cluster.
pub(crate) async fn check_not_empty(image: &MetadataImage, store: &Store) -> Result<(), TierError> {
    let has_lists = image.tiers().any(|(_, head)| head.list.is_some());
    if has_lists
        && store
            .directories(&cluster_directory(image))
            .await?
            .is_empty()
    {
        confirm(image, store).await?;
    }
    Ok(())
}

/// Returns false if the cluster has published no segment.
pub(crate) async fn confirm(image: &MetadataImage, store: &Store) -> Result<bool, TierError> {
    let directories = published(image).map(|head| head.directory.clone());
    let directories = Vec::from_iter(directories.take(location::MAX_DIRECTORIES));
    location::confirm(store, &directories).await
}

/// Like `confirm`, and also downloads current lists.
pub(crate) async fn read_lists(image: &MetadataImage, store: &Store) -> Result<bool, TierError> {
    let has_lists = confirm(image, store).await?;
    store.is_confirmed.fetch_or(has_lists, Relaxed);
    location::read_current_lists(store, published(image).collect()).await?;
    Ok(has_lists)
}

fn published(image: &MetadataImage) -> impl Iterator<Item = &TierHead> {
    let published = image.tiers().filter(|(key, head)| {
        !head.is_retired && head.live_list().is_some() && image.topic_by_id(key.0).is_some()
    });
    published.map(|(_, head)| &**head)
}

/// Succeeds without confirming the store while the cluster has published no segment.
pub(crate) async fn check(node: &Node, store: &Store) -> Result<(), TierError> {
    if !store.is_confirmed.load(Relaxed) {
        let is_confirmed = confirm(&node.metadata(), store).await?;
        store.is_confirmed.fetch_or(is_confirmed, Relaxed);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::BrokerConfig;
    use dohle_controller::records::services::ServiceRecord as _;
    use dohle_controller::testing::{cluster_of, commit};
    use dohle_controller::tiers::ownership::{Claim, ClaimedWarehouse, Ownership};

    #[test]
    fn claims_in_a_warehouse_do_not_prevent_a_new_store() {
        let parent = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| {
            Bucket::open_url(
                &format!("file://{}/{name}", parent.path().display()),
                &BrokerConfig::default(),
            )
            .unwrap()
        });
        let mut image = cluster_of(&[(1, None)]);
        let ownership = Ownership {
            claim: Some(Claim::default()),
            ..Ownership::default()
        };
        commit(&mut image, &[ownership.record()]);
        assert!(check_directory(&image, &new).is_err());
        let warehouse = ClaimedWarehouse {
            url: old.url().to_owned(),
        };
        commit(
            &mut image,
            &[ClaimedWarehouse::to_record(&(), Some(&warehouse))],
        );
        assert_eq!(check_directory(&image, &new), Ok(()));
        assert!(
            check_directory(&image, &old)
                .unwrap_err()
                .message
                .contains(WAREHOUSE_URL)
        );
    }
}
