//! The controller mutation quota (KIP-599): one token bucket for each set of clients that share a quota.
//!
//! Creating or deleting a partition costs one token. When the bucket is empty, the request is rejected. If the client's protocol version has no error
//! code for this, the request succeeds and the client is throttled until the bucket is no longer overdrawn.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::quota::{QuotaEntity, QuotaKey, Quotas};
use dohle_base::rate_windows::Windows;
use dohle_base::state_machine::Tick;

/// Above this number of buckets, those that are not overdrawn are dropped.
const KEPT: usize = 10_000;

/// The client whose quota is charged for a partition mutation.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Payer {
    #[n(0)]
    pub user: String,
    #[n(1)]
    pub client_id: String,
    /// The client understands quota errors, so its requests can be rejected.
    #[n(2)]
    pub is_refused: bool,
}

#[derive(Debug)]
struct Bucket {
    tokens: f64,
    filled: Tick,
}

/// The token buckets of the active controller, which alone creates and deletes partitions. A new controller starts with full buckets.
#[derive(Debug, Default)]
pub struct Buckets {
    /// `controller.quota.window.*`. A bucket's capacity is the quota over all windows.
    windows: Windows,
    of: BTreeMap<QuotaEntity, Bucket>,
}

/// The result of charging a mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Charged {
    pub is_refused: bool,
    /// How long the client must wait.
    pub throttle_ms: u64,
}

const FREE: Charged = Charged {
    is_refused: false,
    throttle_ms: 0,
};

impl Bucket {
    fn fill(&mut self, now: Tick, limit: f64, full: f64) {
        let seconds = now.0.saturating_sub(self.filled.0) as f64 / 1000.0;
        self.tokens = full.min(self.tokens + limit * seconds);
        self.filled = now;
    }
}

impl Buckets {
    pub fn new(windows: Windows) -> Self {
        let of = BTreeMap::new();
        Self { windows, of }
    }

    /// Takes one token per partition, unless the bucket was already overdrawn and the client can be rejected.
    pub fn charge(
        &mut self,
        quotas: &Quotas,
        payer: &Payer,
        now: Tick,
        partitions: usize,
    ) -> Charged {
        let key = QuotaKey::ControllerMutationRate;
        let found = quotas.of_client(key, &payer.user, &payer.client_id);
        let Some((shared, limit)) = found else {
            return FREE;
        };
        if self.of.len() >= KEPT {
            self.of.retain(|_, bucket| bucket.tokens < 0.0);
        }
        let seconds = (self.windows.count * self.windows.size_ms) as f64 / 1000.0;
        let full = limit * seconds;
        let bucket = self.of.entry(shared).or_insert_with(|| Bucket {
            tokens: full,
            filled: now,
        });
        bucket.fill(now, limit, full);
        let is_refused = payer.is_refused && bucket.tokens < 0.0;
        if !is_refused {
            bucket.tokens -= partitions as f64;
        }
        // A client that can be rejected is not throttled for a mutation that was accepted.
        let waits = bucket.tokens < 0.0 && payer.is_refused == is_refused;
        let throttle_ms = if waits {
            (-bucket.tokens / limit * 1000.0).round() as u64
        } else {
            0
        };
        Charged {
            is_refused,
            throttle_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quota::{EntityName, Limit};

    fn quotas(limit: f64) -> Quotas {
        let mut quotas = Quotas::default();
        let default_entity = QuotaEntity {
            user: Some(EntityName::Default),
            ..QuotaEntity::default()
        };
        let limit = Some(Limit::new(limit));
        quotas.set(&default_entity, QuotaKey::ControllerMutationRate, limit);
        quotas
    }

    fn payer(user: &str, is_refused: bool) -> Payer {
        Payer {
            user: user.to_owned(),
            client_id: String::new(),
            is_refused,
        }
    }

    #[test]
    fn an_overdrawn_bucket_refuses_until_it_is_filled_again() {
        let (quotas, mut buckets) = (quotas(2.0), Buckets::default());
        let mut charge = |user: &str, is_refused, at, partitions| {
            let payer = payer(user, is_refused);
            let charged = buckets.charge(&quotas, &payer, Tick(at), partitions);
            (!charged.is_refused, charged.throttle_ms)
        };
        // The bucket starts with 22 tokens, and a mutation may overdraw it.
        assert_eq!(charge("a", true, 0, 30), (true, 0));
        assert_eq!(charge("a", true, 1000, 1), (false, 3000));
        assert_eq!(charge("b", true, 1000, 1), (true, 0));
        // An old client is throttled instead of rejected.
        assert_eq!(charge("a", false, 1000, 4), (true, 5000));
        assert_eq!(charge("a", true, 5999, 1), (false, 1));
        assert_eq!(charge("a", true, 6001, 1), (true, 0));
    }

    #[test]
    fn longer_windows_make_larger_buckets() {
        let (quotas, payer) = (quotas(2.0), payer("a", true));
        let mut buckets = Buckets::new(Windows::of(10, 60));
        let mut charge = |at, partitions| buckets.charge(&quotas, &payer, Tick(at), partitions);
        assert_eq!(charge(0, 1200), FREE);
        assert_eq!(charge(0, 2), FREE);
        assert!(charge(0, 1).is_refused);
    }

    #[test]
    fn a_client_without_a_quota_is_not_charged() {
        let mut buckets = Buckets::default();
        let quotas = Quotas::default();
        let charged = buckets.charge(&quotas, &payer("a", true), Tick(0), usize::MAX);
        assert_eq!(charged, FREE);
        assert!(buckets.of.is_empty());
    }
}
