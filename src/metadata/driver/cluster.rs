//! This node's access to its cluster: the current config and metadata, and connections to the brokers.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::peers::broker_connection::OwnKeys;
use crate::peers::broker_pool::BrokerPool;
use crate::quorum_wait::QuorumWait;
use crate::zab_peer::{MetadataHandle, SubmitError};
use dohle_base::config::BrokerConfig;
use dohle_base::types::NodeId;
use dohle_controller::image::MetadataImage;

/// The longest that a request for an unknown resource waits for this node to sync its metadata.
const SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// The cluster, as one node sees it. `peers/broker_pool.rs` has the methods that send requests to brokers.
#[derive(Debug)]
pub struct Cluster {
    /// This node's id.
    pub id: NodeId,
    pub metadata: MetadataHandle,
    pub brokers: BrokerPool,
    pub(crate) own_keys: OwnKeys,
    config: Arc<ArcSwap<BrokerConfig>>,
    side_effects: QuorumWait,
    changes: QuorumWait,
    stopping: watch::Sender<bool>,
}

impl Cluster {
    pub fn new(
        id: NodeId,
        config: Arc<ArcSwap<BrokerConfig>>,
        metadata: MetadataHandle,
        own_keys: OwnKeys,
    ) -> Self {
        Self {
            id,
            metadata,
            brokers: BrokerPool::default(),
            own_keys,
            config,
            side_effects: QuorumWait::for_implicit_change(),
            changes: QuorumWait::for_client_change(),
            stopping: watch::Sender::new(false),
        }
    }

    /// Ends all long polls, on shutdown.
    pub fn give_up_waits(&self) {
        self.stopping.send_replace(true);
    }

    /// Resolves once `give_up_waits` has been called.
    pub async fn waits_given_up(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .stopping
            .subscribe()
            .wait_for(|stopping| *stopping)
            .await;
    }

    /// The current config, including dynamic overrides.
    pub fn config(&self) -> Arc<BrokerConfig> {
        self.config.load_full()
    }

    /// Committed metadata, as of this node's last applied commit.
    pub fn metadata(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    /// All metadata known to be committed, including changes that a slow local disk keeps this node from applying.
    pub fn newest_metadata(&self) -> Arc<MetadataImage> {
        let applied = self.metadata();
        let preview = self.metadata.lease().preview_after(&applied);
        preview.unwrap_or(applied)
    }

    /// Returns the local metadata if it satisfies `is_found`. Otherwise syncs with the leader first, so that the result includes everything that any
    /// node had reported to a client before this call. Falls back to the local image if no leader responds soon.
    pub async fn metadata_with(
        &self,
        is_found: impl Fn(&MetadataImage) -> bool,
    ) -> Arc<MetadataImage> {
        if self.metadata.leader().is_none() {
            return self.metadata();
        }
        let current = self.current_metadata_with(is_found, SYNC_TIMEOUT).await;
        current.unwrap_or_else(|| self.metadata())
    }

    /// Like `metadata_with`, for callers that must not see stale state. Returns `None` if no leader responds in time.
    pub async fn current_metadata_with(
        &self,
        is_found: impl Fn(&MetadataImage) -> bool,
        within: Duration,
    ) -> Option<Arc<MetadataImage>> {
        let image = self.metadata();
        if is_found(&image) {
            return Some(image);
        }
        let synced = tokio::time::timeout(within, self.metadata.sync()).await;
        matches!(synced, Ok(Ok(()))).then(|| self.metadata())
    }

    fn has_leader(&self) -> bool {
        self.metadata.leader().is_some()
    }

    /// Waits for a side effect of another request. Fails quickly if there is no quorum.
    pub async fn wait_briefly<T>(
        &self,
        decided: impl Future<Output = Result<T, SubmitError>>,
    ) -> Result<T, SubmitError> {
        self.side_effects.wait(|| self.has_leader(), decided).await
    }

    /// Waits for a change that a client requested without a timeout, as long as there is an active controller.
    pub async fn wait_while_led<T>(
        &self,
        decided: impl Future<Output = Result<T, SubmitError>>,
    ) -> Result<T, SubmitError> {
        self.changes.wait(|| self.has_leader(), decided).await
    }
}
