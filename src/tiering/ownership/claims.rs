//! The claims in the bucket: `CLUSTER/owner/ERA-TERM-TOKEN-SEQUENCE.claim`.
//!
//! The name is the claim, and names sort like claims, so a request that completes late cannot hide a newer one. The content is only for operators'
//! commands, which must know whether the owner is running.

use minicbor::{Decode, Encode};

use super::{Claim, QUIET_INTERVALS};
use crate::backup::heartbeat::Heartbeat;
use crate::objects::{Objects, list_after};
use crate::{TierError, sealed};
use dohle_base::types::TimestampMs;

/// The longest chain of restored clusters that is followed.
const MAX_SUCCESSORS: usize = 16;

fn directory(cluster: &str) -> String {
    format!("{cluster}owner/")
}

fn stem(cluster: &str, claim: Claim) -> String {
    let Claim {
        era,
        term,
        token,
        sequence,
    } = claim;
    let directory = directory(cluster);
    format!("{directory}{era:08x}-{term:08x}-{token:016x}-{sequence:016x}")
}

fn key(cluster: &str, claim: Claim) -> String {
    stem(cluster, claim) + ".claim"
}

fn parse(key: &str) -> Option<Claim> {
    let name = key.rsplit_once('/')?.1.strip_suffix(".claim")?;
    let mut fields = name.split('-');
    let mut field = || u64::from_str_radix(fields.next()?, 16).ok();
    Some(Claim {
        era: field()?.try_into().ok()?,
        term: field()?.try_into().ok()?,
        token: field()?,
        sequence: field()?,
    })
}

/// The claims that the last listing returned, in order.
#[derive(Debug, Default)]
pub struct Listing {
    claims: Vec<Claim>,
    /// The next listing starts here. A versioned bucket is slow to list past its deleted claims.
    floor: Option<Claim>,
}

impl Listing {
    pub fn newest(&self) -> Option<Claim> {
        self.claims.last().copied()
    }

    /// Returns the newest claim.
    pub async fn refresh(
        &mut self,
        store: &impl Objects,
        cluster: &str,
    ) -> Result<Option<Claim>, TierError> {
        let directory = directory(cluster);
        let floor = self.floor.map(|claim| stem(cluster, claim));
        for after in floor.into_iter().chain([directory.clone()]) {
            let keys = list_after(store, &directory, after).await?;
            self.claims = keys.iter().filter_map(|key| parse(key)).collect();
            if !self.claims.is_empty() {
                break;
            }
        }
        self.floor = self.claims.iter().rev().take(2).next_back().copied();
        Ok(self.newest())
    }

    /// Spares the newest claim, because a concurrent listing can miss both a claim that is being written and one that is being deleted.
    pub(super) fn take_superseded(&mut self, cluster: &str) -> Vec<String> {
        let superseded = self.claims.drain(..self.claims.len().saturating_sub(1));
        superseded.map(|claim| key(cluster, claim)).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ClaimBody {
    #[n(0)]
    pub time: TimestampMs,
    #[n(1)]
    pub interval_ms: i64,
    /// The directory of the cluster that `dohle restore --take-over` has given the segments to.
    #[n(2)]
    pub successor: Option<String>,
    #[n(3)]
    pub backup_term: u64,
}

impl ClaimBody {
    pub async fn store(
        &self,
        store: &impl Objects,
        cluster: &str,
        claim: Claim,
    ) -> Result<(), TierError> {
        store.put(&key(cluster, claim), sealed::seal(self)).await
    }
}

/// What the bucket shows of the cluster that owns a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Owner {
    pub claim: Option<Claim>,
    /// The longest heartbeat interval that was found.
    pub interval_ms: i64,
    pub backup_term: u64,
    pub last_heartbeat: Option<TimestampMs>,
    /// The owner counts as running until this time.
    pub expiry: Option<TimestampMs>,
}

impl Owner {
    /// Follows the successors of `cluster`, since they use its segments.
    pub async fn load(store: &impl Objects, cluster: &str) -> Result<Self, TierError> {
        let (mut owner, mut next) = (Self::default(), Some(cluster.to_owned()));
        for _ in 0..MAX_SUCCESSORS {
            let Some(cluster) = next.take() else { break };
            let claim = Listing::default().refresh(store, &cluster).await?;
            owner.claim = owner.claim.or(claim);
            let body = match claim {
                Some(claim) => load_body(store, &key(&cluster, claim)).await?,
                None => None,
            };
            if let Some(body) = body {
                let lifetime_ms = body.interval_ms.saturating_mul(QUIET_INTERVALS);
                let expiry = TimestampMs(body.time.0.saturating_add(lifetime_ms));
                owner.interval_ms = owner.interval_ms.max(body.interval_ms);
                owner.observe(body.time, expiry);
                owner.backup_term = owner.backup_term.max(body.backup_term);
                next = body.successor;
            }
            // The previous release writes no claims.
            if let Some(heartbeat) = Heartbeat::load(store, &cluster).await?
                && Some(heartbeat.time) > owner.expiry
            {
                owner.observe(heartbeat.time, heartbeat.expiry());
            }
        }
        Ok(owner)
    }

    fn observe(&mut self, time: TimestampMs, expiry: TimestampMs) {
        self.last_heartbeat = self.last_heartbeat.max(Some(time));
        self.expiry = self.expiry.max(Some(expiry));
    }

    /// Fails with the evidence if the owner may be running.
    pub fn check_stopped(&self, now: TimestampMs) -> Result<(), String> {
        match self.last_heartbeat.zip(self.expiry) {
            Some((time, expiry)) if now < expiry => Err(format!(
                "the bucket's owner may still be running: its last heartbeat was {} s ago. Without another heartbeat, it counts as stopped in {} s",
                (now.0 - time.0).max(0) / 1000,
                (expiry.0 - now.0) / 1000 + 1
            )),
            None if self.claim.is_some() => Err(
                "the bucket's owner may still be running: its last heartbeat cannot be read"
                    .to_owned(),
            ),
            _ => Ok(()),
        }
    }
}

async fn load_body(store: &impl Objects, key: &str) -> Result<Option<ClaimBody>, TierError> {
    let loaded = store.get(key).await;
    match loaded.and_then(|bytes| sealed::open(key, &bytes)) {
        Err(error) if error.is_loss() => Ok(None),
        result => result.map(Some),
    }
}

/// Makes `cluster` and all of its copies read-only, because the cluster in the directory `successor` gets its segments.
pub async fn supersede(
    store: &impl Objects,
    cluster: &str,
    successor: &str,
    now: TimestampMs,
) -> Result<(), TierError> {
    let owner = Owner::load(store, cluster).await?;
    let claim = Claim {
        era: owner.claim.map_or(0, |claim| claim.era).saturating_add(1),
        ..Claim::default()
    };
    let body = ClaimBody {
        time: now,
        interval_ms: owner.interval_ms,
        successor: Some(successor.to_owned()),
        backup_term: owner.backup_term,
    };
    body.store(store, cluster, claim).await
}
