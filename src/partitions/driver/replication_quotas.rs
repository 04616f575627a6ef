//! Applies the decisions of `dohle_partition_logic::quota` to the tasks on this node that send and fetch replica data.
//!
//! One quota covers all follower fetches that this node serves, and one covers all of its fetchers. `/metrics` exposes the throttled
//! traffic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use dohle_base::config::BrokerConfig;
use dohle_host::monotonic_clock;
use dohle_partition_logic::quota::{Exceeded, Limits, Quotas, Side, Throttled};

#[derive(Debug, Default)]
struct QuotaUsage {
    quotas: Mutex<Quotas>,
    bytes: AtomicU64,
    /// Includes replicas that are not throttled.
    all_bytes: AtomicU64,
}

#[derive(Debug)]
pub struct ReplicationQuotas {
    config: Arc<ArcSwap<BrokerConfig>>,
    leader: QuotaUsage,
    follower: QuotaUsage,
}

impl ReplicationQuotas {
    pub fn new(config: Arc<ArcSwap<BrokerConfig>>) -> Self {
        Self {
            config,
            leader: QuotaUsage::default(),
            follower: QuotaUsage::default(),
        }
    }

    fn used(&self, side: Side) -> &QuotaUsage {
        match side {
            Side::Leader => &self.leader,
            Side::Follower => &self.follower,
        }
    }

    /// Records the bytes replicated for one partition.
    pub fn record(&self, side: Side, throttled: Throttled, bytes: usize) {
        let (used, bytes) = (self.used(side), bytes as u64);
        used.all_bytes.fetch_add(bytes, Ordering::Relaxed);
        if !throttled.is_any() || bytes == 0 {
            return;
        }
        used.bytes.fetch_add(bytes, Ordering::Relaxed);
        let limits = Limits::of(&self.config.load(), side);
        let now = monotonic_clock();
        used.quotas.lock().record(now, throttled, bytes, limits);
    }

    pub fn exceeded(&self, side: Side) -> Exceeded {
        let limits = Limits::of(&self.config.load(), side);
        let quotas = &self.used(side).quotas;
        quotas.lock().exceeded(monotonic_clock(), limits)
    }

    /// The total for all replicas since startup.
    pub fn replicated_bytes(&self, side: Side) -> u64 {
        self.used(side).all_bytes.load(Ordering::Relaxed)
    }

    /// The total for throttled replicas since startup.
    pub fn copied_bytes(&self, side: Side) -> u64 {
        self.used(side).bytes.load(Ordering::Relaxed)
    }
}
