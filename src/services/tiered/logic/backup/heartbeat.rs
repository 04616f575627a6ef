//! The object that a running cluster rewrites once per backup interval. `dohle restore --take-over` uses it to detect that the cluster is still
//! running.

use minicbor::{Decode, Encode};

use crate::objects::Objects;
use crate::{TierError, sealed};
use dohle_base::types::TimestampMs;

/// Allows for a failover of the broker that writes the heartbeat, and for clock skew.
const MARGIN_MS: i64 = 30_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Heartbeat {
    #[n(0)]
    pub time: TimestampMs,
    /// The cluster's `remote.log.backup.interval.ms`.
    #[n(1)]
    pub interval_ms: i64,
}

fn key(cluster: &str) -> String {
    format!("{}heartbeat", super::directory(cluster))
}

impl Heartbeat {
    /// `cluster` is the cluster's directory.
    pub async fn store(self, store: &impl Objects, cluster: &str) -> Result<(), TierError> {
        store.put(&key(cluster), sealed::seal(&self)).await
    }

    /// Returns `None` if the object is missing or damaged.
    pub async fn load(store: &impl Objects, cluster: &str) -> Result<Option<Self>, TierError> {
        let key = key(cluster);
        let loaded = store.get(&key).await;
        match loaded.and_then(|bytes| sealed::open::<Self>(&key, &bytes)) {
            Ok(heartbeat) => Ok(Some(heartbeat)),
            Err(error) if error.is_loss() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The time from which the cluster counts as stopped, because it has missed two heartbeats.
    pub fn expiry(self) -> TimestampMs {
        let lifetime = self.interval_ms.saturating_mul(2).saturating_add(MARGIN_MS);
        TimestampMs(self.time.0.saturating_add(lifetime))
    }
}
