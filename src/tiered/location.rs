//! Runs the check of `dohle_tiering::location` until it has passed once: in the background, and before each upload of a segment.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::store::Store;
use dohle_controller::MetadataImage;
use dohle_runtime::Node;
use dohle_tiering::{TierError, location};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Returns false if the cluster has published no segment.
pub(crate) async fn confirm(image: &MetadataImage, store: &Store) -> Result<bool, TierError> {
    let published = image.tiers().filter(|(key, head)| {
        !head.is_retired && head.live_list().is_some() && image.topic_by_id(key.0).is_some()
    });
    let directories = published.map(|(_, head)| head.directory.clone());
    let directories: Vec<String> = directories.take(location::MAX_DIRECTORIES).collect();
    location::confirm(store, &directories).await
}

/// Succeeds without confirming the store while the cluster has published no segment.
pub(crate) async fn check(node: &Node, store: &Store) -> Result<(), TierError> {
    if !store.is_confirmed.load(Relaxed) {
        let is_confirmed = confirm(&node.metadata(), store).await?;
        store.is_confirmed.fetch_or(is_confirmed, Relaxed);
    }
    Ok(())
}

/// Reports a wrong store before this broker leads a tiered partition.
pub(crate) async fn watch(node: Arc<Node>, store: Arc<Store>) {
    while !store.is_confirmed.load(Relaxed) {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(error) = check(&node, &store).await {
            dohle_base::warn!(url = store.bucket.url(), %error, "object store check failed; this broker uploads no segments until it passes");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
