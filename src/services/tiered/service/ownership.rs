//! The ownership check that every write and delete of a running broker must pass. It drives `dohle_tiered_logic::ownership`.
//!
//! `http` serves `dohle bucket`, and `offline` supports the commands that work on a stopped node.

mod error;
pub(crate) mod http;
mod losses;
mod lost_directory;
pub mod offline;
mod preparation;
pub(crate) mod shared;
pub(crate) mod shared_folder;

use std::hash::Hasher as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;

pub use self::error::OwnershipError;
pub use self::http::{BucketState, BucketStatus};
pub use self::losses::Losses;
use crate::location;
use crate::options::TieredOptions;
use crate::store::Store;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::{Now, Tick};
use dohle_controller::MetadataImage;
use dohle_controller::command::Reply;
use dohle_controller::tiers::cluster_directory;
use dohle_host::monotonic_clock;
use dohle_log::ZAB_DIR;
use dohle_node::Node;
use dohle_tiered_logic::objects::Objects;
use dohle_tiered_logic::ownership::{
    Access, DiskIdentity, Environment, Guard, OwnershipCommand, Refusal, View,
};
use dohle_tiered_logic::{ErrorKind, TierError};

/// How often the metadata is examined. This sends no request to the store.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Short, because writes to the bucket wait while a heartbeat is being announced.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// `log_dir` is the node's first log directory.
pub fn disk_identity(log_dir: Option<&Path>) -> DiskIdentity {
    let Some(Ok(directory)) = log_dir.map(|dir| std::fs::metadata(dir.join(ZAB_DIR))) else {
        return DiskIdentity::default();
    };
    let created = directory.created().ok();
    let created = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let mount = dohle_platform::boot_id().map(|boot_id| {
        // The hash function need not be stable: a different one after an upgrade would only delay the first upload.
        let mut hasher = std::hash::DefaultHasher::new();
        hasher.write(boot_id.as_bytes());
        hasher.write_u64(directory.dev());
        hasher.write_u64(directory.ino());
        hasher.finish()
    });
    DiskIdentity {
        created: created.map(|time| time.as_nanos() as u64),
        mount,
    }
}

/// The outcome of the last check.
#[derive(Debug, Clone, Default)]
struct Checked {
    access: Access,
    error: Option<TierError>,
    at: Tick,
}

#[derive(Debug)]
pub(crate) struct Gate {
    /// Weak, because the node holds the store, which holds this gate.
    node: Weak<Node>,
    disk: DiskIdentity,
    /// Held during a check, so that concurrent requests share one.
    guard: tokio::sync::Mutex<Guard>,
    checked: Mutex<Checked>,
}

impl Gate {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        let first = node.partitions.logs().dirs().first();
        Self {
            node: Arc::downgrade(node),
            disk: disk_identity(first.map(|dir| dir.path())),
            guard: tokio::sync::Mutex::default(),
            checked: Mutex::default(),
        }
    }

    pub(crate) fn access(&self) -> Access {
        self.checked.lock().access
    }

    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        self.node.upgrade()
    }

    pub(crate) fn metadata(&self) -> Option<Arc<MetadataImage>> {
        self.node.upgrade().map(|node| node.metadata())
    }

    /// The number of takeovers of the bucket.
    pub(crate) fn era(&self) -> u32 {
        let node = self.node.upgrade();
        let claim = node.and_then(|node| node.metadata().ownership().claim);
        claim.map_or(0, |claim| claim.era)
    }

    /// Whether jobs that change the bucket should start. They also start while the store is failing, so that they report its error.
    pub(crate) fn admits_jobs(&self) -> bool {
        let checked = self.checked.lock();
        match checked.access {
            Access::Owner(_) => true,
            Access::Pending => checked.error.is_some(),
            Access::ReadOnly(_) => false,
        }
    }

    /// `None` if the lease has expired, and no check has failed since `requested_at`.
    fn verdict(&self, requested_at: Tick) -> Option<Result<(), TierError>> {
        let checked = self.checked.lock();
        match checked.access {
            Access::Owner(until) if requested_at <= until => Some(Ok(())),
            Access::Owner(_) => checked
                .error
                .clone()
                .filter(|_| checked.at > requested_at)
                .map(Err),
            Access::Pending => Some(Err(checked.error.clone().unwrap_or_else(not_known))),
            Access::ReadOnly(reason) => Some(Err(reason.error())),
        }
    }

    /// Fails unless the cluster owns the bucket. Renews the lease if necessary.
    pub(crate) async fn permit(&self, store: &Store) -> Result<(), TierError> {
        let requested_at = monotonic_clock();
        if let Some(verdict) = self.verdict(requested_at) {
            return verdict;
        }
        let mut guard = self.guard.lock().await;
        if let (None, Some(node)) = (self.verdict(requested_at), self.node.upgrade()) {
            let claimant = Claimant {
                node: &node,
                gate: self,
                store,
            };
            claimant.check(&mut guard).await;
        }
        let failed = || self.checked.lock().error.clone().unwrap_or_else(not_known);
        self.verdict(requested_at).unwrap_or_else(|| Err(failed()))
    }
}

/// A broker with direct access to the store, for the claims themselves.
#[derive(Clone, Copy)]
struct Claimant<'a> {
    node: &'a Node,
    gate: &'a Gate,
    store: &'a Store,
}

impl Claimant<'_> {
    async fn check(&self, guard: &mut Guard) {
        let error = guard.check(self).await.err();
        let (access, at) = (guard.access(), monotonic_clock());
        let checked = Checked {
            access,
            error: error.clone(),
            at,
        };
        let previous = std::mem::replace(&mut *self.gate.checked.lock(), checked);
        let directory = cluster_directory(&self.node.metadata());
        match (previous.access, access) {
            (Access::Owner(_), Access::Owner(_)) => {}
            (_, Access::Owner(_)) => dohle_base::info!(directory, "this cluster owns the bucket"),
            (previous, Access::ReadOnly(reason)) if previous != access => dohle_base::warn!(
                directory,
                reason = reason.describe(),
                "the bucket is read-only: nothing is uploaded, backed up or deleted, and local segments are kept. If its owner is gone for good, run `dohle bucket take-over`"
            ),
            _ => {}
        }
        if let Some(error) = error.filter(|_| previous.error.is_none()) {
            dohle_base::warn!(directory, %error, "cannot renew the claim on the bucket; retrying");
        }
    }
}

fn not_known() -> TierError {
    let reason = "this broker has not confirmed yet that its cluster owns the bucket";
    TierError::new(ErrorKind::NotCommitted, reason)
}

/// Writes the heartbeats, and notices another owner. Runs until the service stops.
async fn watch(node: Arc<Node>, gate: Arc<Gate>, store: Arc<Store>) {
    let claimant = Claimant {
        node: &node,
        gate: &gate,
        store: &store,
    };
    loop {
        let mut guard = gate.guard.lock().await;
        // The cluster's directory is final once the cluster has a cluster mark.
        let is_due = |view: View<'_>| {
            view.image.founding().is_some() && guard.is_due(view, monotonic_clock())
        };
        if claimant.with_view(is_due) {
            claimant.check(&mut guard).await;
        }
        drop(guard);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Objects for Claimant<'_> {
    async fn put(&self, key: &str, data: Bytes) -> Result<(), TierError> {
        // Confirm the store first, so that the cluster does not claim the empty mount point of an unmounted share.
        if !self.store.is_confirmed.load(Relaxed) {
            location::check_not_empty(&self.node.metadata(), self.store).await?;
        }
        self.store.put_ungated(key, data).await
    }

    async fn get(&self, key: &str) -> Result<Bytes, TierError> {
        self.store.get(key).await
    }

    async fn list(
        &self,
        directory: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<String>, TierError> {
        self.store.list(directory, after, limit).await
    }

    async fn delete(&self, keys: Vec<String>) -> Result<(), TierError> {
        self.store.delete_ungated(keys).await
    }
}

impl Environment for Claimant<'_> {
    fn random(&self) -> u64 {
        rand::random()
    }

    fn now(&self) -> Now {
        Now {
            wall: self.node.now(),
            tick: monotonic_clock(),
        }
    }

    fn with_view<T>(&self, read: impl FnOnce(View<'_>) -> T) -> T {
        let config = self.node.config();
        read(View {
            image: &self.node.metadata(),
            node: self.node.id,
            disk: self.gate.disk,
            interval_ms: TieredOptions::of(&config).remote_log_owner_heartbeat_interval_ms,
        })
    }

    async fn commit(&self, command: OwnershipCommand) -> Result<(), Refusal> {
        let submitted = self.node.submit_while_led(command.to_command());
        match tokio::time::timeout(COMMIT_TIMEOUT, submitted).await {
            Ok(Ok(Reply::Done(Ok(())))) => Ok(()),
            Ok(Ok(Reply::Done(Err(refused)))) => match refused.error {
                ErrorCode::InvalidUpdateVersion => Err(Refusal::Conflict),
                _ => Err(Refusal::Unavailable),
            },
            _ => Err(Refusal::Unavailable),
        }
    }
}
