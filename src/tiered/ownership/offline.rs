//! The bucket's ownership in `dohle standalone` and `dohle restore`, which work on a stopped node.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::disk_identity;
use crate::store::Store;
use dohle_base::config::BrokerConfig;
use dohle_base::types::{NodeId, Zxid};
use dohle_bucket::Bucket;
use dohle_controller::tiers::{self, cluster_directory};
use dohle_controller::{MetadataImage, Record};
use dohle_runtime::wall_clock;
use dohle_tiering::ownership::claims::{self, ClaimBody, Owner};
use dohle_tiering::ownership::{Ownership, View};
use dohle_tiering::{TierError, TierHead, TierKey, succession};

/// `dohle standalone` skips at least 65,536 epochs.
const SKIPPED_ZXIDS: u64 = 1 << 48;
const CONCURRENT_TIERS: usize = 16;
/// A node must be recoverable while the store is down.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const NO_STORE: &str = "no object store is configured; set remote.log.storage.system.enable=true and remote.log.storage.url";

fn open(config: &BrokerConfig) -> Result<Store, String> {
    let bucket = Bucket::open(config).map_err(|error| error.to_string())?;
    let config = Arc::new(ArcSwap::from_pointee(config.clone()));
    Ok(Store::new(bucket.ok_or(NO_STORE)?, config))
}

/// Stops the writes and deletes of `cluster`, whose segments the restored cluster `successor` takes over. Both are directories in the bucket.
pub async fn supersede(
    config: &BrokerConfig,
    cluster: &str,
    successor: &str,
) -> Result<(), String> {
    let superseded = claims::supersede(&open(config)?, cluster, successor, wall_clock()).await;
    superseded.map_err(|error| error.to_string())
}

/// The tiers for which the bucket has a newer segment list than the metadata.
async fn newer_heads(
    store: &Store,
    image: &MetadataImage,
) -> Result<Vec<(TierKey, TierHead)>, TierError> {
    let mut loads = Vec::new();
    for (key, head) in image.tiers() {
        if !head.is_retired && image.topic_by_id(key.0).is_some() {
            loads.push(async move {
                let newer = succession::newer_head(store, head).await;
                newer.map(|newer| newer.map(|head| (key, head)))
            });
        }
    }
    let loads = stream::iter(loads).buffered(CONCURRENT_TIERS);
    let heads: Vec<_> = loads.try_collect().await?;
    Ok(heads.into_iter().flatten().collect())
}

/// What `dohle standalone` changes about the bucket.
#[derive(Debug)]
pub struct Recovery {
    cluster: String,
    ownership: Ownership,
    /// Set for a takeover.
    store: Option<Store>,
    /// That of the previous owner.
    backup_term: u64,
    heads: Vec<(TierKey, TierHead)>,
    /// Why the bucket could not be examined.
    pub store_error: Option<String>,
    /// Why the owner may be running.
    pub obstacle: Option<String>,
}

impl Recovery {
    /// `None` if the cluster has never used a bucket. Writes nothing. A takeover fails if the store does.
    pub async fn plan(
        config: &BrokerConfig,
        image: &MetadataImage,
        take_over: bool,
    ) -> Result<Option<Self>, String> {
        let uses_bucket = config.services().remote_log_storage_system_enable
            || image.ownership().claim.is_some()
            || image.tiers().next().is_some();
        if !uses_bucket || image.cluster_id().is_empty() {
            return match take_over {
                true => Err("--take-over: this node's cluster has no bucket".to_owned()),
                false => Ok(None),
            };
        }
        let mut recovery = Self {
            cluster: cluster_directory(image),
            ownership: Ownership {
                is_held: true,
                ..image.ownership().clone()
            },
            store: None,
            backup_term: 0,
            heads: Vec::new(),
            store_error: None,
            obstacle: None,
        };
        match recovery.examine(config, image, take_over).await {
            Err(error) if take_over => return Err(format!("--take-over: {error}")),
            result => recovery.store_error = result.err(),
        }
        Ok(Some(recovery))
    }

    async fn examine(
        &mut self,
        config: &BrokerConfig,
        image: &MetadataImage,
        take_over: bool,
    ) -> Result<(), String> {
        let store = open(config)?;
        let loaded = Owner::load(&store, &self.cluster);
        let loaded = tokio::time::timeout(FIRST_RESPONSE_TIMEOUT, loaded).await;
        let loaded = loaded.map_err(|_| "the object store did not respond in time")?;
        let owner = loaded.map_err(|error| error.to_string())?;
        self.obstacle = owner.check_stopped(wall_clock()).err();
        if take_over && owner.claim.is_none() {
            let confirmed = crate::location::confirm(image, &store).await;
            confirmed.map_err(|error| error.to_string())?;
        }
        // Otherwise, the leaders compare their logs with the bucket after the takeover.
        if !image.ownership().has_run_read_only {
            let heads = newer_heads(&store, image).await;
            self.heads = heads.map_err(|error| error.to_string())?;
        }
        if take_over {
            let view = View {
                image,
                node: NodeId(config.node_id),
                disk: disk_identity(config.log_dirs.first().map(|dir| dir.as_path())),
                interval_ms: config.services().remote_log_owner_heartbeat_interval_ms,
            };
            let zxid = Zxid(image.applied().0.saturating_add(SKIPPED_ZXIDS));
            self.backup_term = owner.backup_term;
            self.ownership = view.take_over(&owner, zxid, rand::random());
            self.store = Some(store);
        }
        Ok(())
    }

    /// The number of partitions that continue from a newer segment list.
    pub fn newer_tiers(&self) -> usize {
        self.heads.len()
    }

    /// To be appended to the metadata.
    pub fn records(&self) -> Vec<Record> {
        let heads = self.heads.iter();
        let heads = heads.map(|(key, head)| tiers::record(*key, Some(head)));
        [self.ownership.record()].into_iter().chain(heads).collect()
    }

    /// Writes the claim of a takeover, once `records` are durable.
    pub async fn claim(&self) -> Result<(), String> {
        let Some((store, claim)) = self.store.as_ref().zip(self.ownership.claim) else {
            return Ok(());
        };
        let body = ClaimBody {
            time: wall_clock(),
            interval_ms: self.ownership.interval_ms,
            successor: None,
            backup_term: self.backup_term,
        };
        let stored = body.store(store, &self.cluster, claim).await;
        stored.map_err(|error| error.to_string())
    }
}
