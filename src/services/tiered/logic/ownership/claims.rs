//! The claims in the bucket: `CLUSTER/owner/ERA-TERM-TOKEN-SEQUENCE.claim`.
//!
//! The object's name encodes the whole claim, and names sort in the order of their claims, so a request that completes late cannot hide a newer
//! claim. The content is only for operators' commands, which must know whether the owner is running, and which other clusters use its tiers.
//!
//! A restored cluster has its own directory and watches only that one. A takeover therefore writes a claim to the directory of every cluster that has
//! one of its topics. That claim names the new owner as the *successor*, so the next takeover finds the owner from any of these directories.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::{Claim, QUIET_INTERVALS};
use crate::backup::heartbeat::Heartbeat;
use crate::layout::UPLOAD_SUFFIX;
use crate::objects::{Objects, list_after};
use crate::{ErrorKind, TierError, backup, sealed};
use dohle_base::types::{TimestampMs, TopicId};
use dohle_controller::MetadataImage;

/// The maximum number of clusters that one takeover supersedes.
const MAX_CLUSTERS: usize = 1_000;

pub type Topics = BTreeSet<TopicId>;
/// The directories of the clusters that have taken tiers over, each with their topics.
pub type Successors = BTreeMap<String, Topics>;

/// The topics whose tiers a cluster may change, including deleted ones that are not purged yet.
pub fn topics_of(image: &MetadataImage) -> Topics {
    let tiered = image.tiers().map(|((topic, _), _)| topic);
    image.topics().map(|topic| topic.id).chain(tiered).collect()
}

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
    /// The claims whose upload was interrupted, or is in progress.
    unfinished: Vec<Claim>,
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
            let uploads = keys
                .iter()
                .filter_map(|key| key.strip_suffix(UPLOAD_SUFFIX));
            self.unfinished = uploads.filter_map(parse).collect();
            if !self.claims.is_empty() {
                break;
            }
        }
        self.floor = self.claims.iter().rev().take(2).next_back().copied();
        Ok(self.newest())
    }

    /// Removes and returns the keys of all claims but the newest. The newest must stay, because a concurrent listing could miss both the claim that is being
    /// written and the one that is being deleted.
    pub(super) fn take_superseded(&mut self, cluster: &str) -> Vec<String> {
        let newest = self.newest();
        let uploads = self
            .unfinished
            .drain(..)
            .filter(|claim| Some(*claim) < newest);
        let uploads = uploads.map(|claim| key(cluster, claim) + UPLOAD_SUFFIX);
        let superseded = self.claims.drain(..self.claims.len().saturating_sub(1));
        superseded
            .map(|claim| key(cluster, claim))
            .chain(uploads)
            .collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ClaimBody {
    #[n(0)]
    pub time: TimestampMs,
    #[n(1)]
    pub interval_ms: i64,
    #[n(2)]
    pub successors: Successors,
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

/// The cluster that owns a directory, according to the bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Owner {
    /// The newest claim in the directory itself.
    pub claim: Option<Claim>,
    /// The highest era of the directory and its successors.
    pub era: u32,
    /// The longest heartbeat interval that was found.
    pub interval_ms: i64,
    pub backup_term: u64,
    pub last_heartbeat: Option<TimestampMs>,
    /// The owner counts as running until this time.
    pub expiry: Option<TimestampMs>,
    topics: Topics,
    /// The directory and its successors in the order of their discovery, each with its own successors.
    clusters: Vec<(String, Successors)>,
}

impl Owner {
    /// Follows the successors of `cluster` that have any of `topics`.
    pub async fn load(
        store: &impl Objects,
        cluster: &str,
        topics: Topics,
    ) -> Result<Self, TierError> {
        let mut owner = Self {
            // A directory may have a backup, but no claims.
            backup_term: backup::newest_term(store, cluster).await?,
            topics,
            ..Self::default()
        };
        let mut pending = vec![cluster.to_owned()];
        while let Some(next) = pending.pop() {
            if owner.clusters.iter().any(|(seen, _)| *seen == next) {
                continue;
            }
            if owner.clusters.len() >= MAX_CLUSTERS {
                let message = format!(
                    "more than {MAX_CLUSTERS} clusters have taken over tiers of {cluster}; delete the `owner/` directories of those that no longer exist"
                );
                return Err(TierError::new(ErrorKind::Store, message));
            }
            let successors = owner.examine(store, &next).await?;
            let sharing = successors
                .iter()
                .filter(|(_, topics)| !topics.is_disjoint(&owner.topics));
            pending.extend(sharing.map(|(directory, _)| directory.clone()));
            owner.clusters.push((next, successors));
        }
        Ok(owner)
    }

    async fn examine(
        &mut self,
        store: &impl Objects,
        cluster: &str,
    ) -> Result<Successors, TierError> {
        let (mut successors, mut body) = (Successors::new(), None);
        if let Some(claim) = Listing::default().refresh(store, cluster).await? {
            self.era = self.era.max(claim.era);
            if self.clusters.is_empty() {
                self.claim = Some(claim);
            }
            body = load_body(store, &key(cluster, claim)).await?;
        }
        if let Some(body) = body {
            let lifetime_ms = body.interval_ms.saturating_mul(QUIET_INTERVALS);
            let expiry = TimestampMs(body.time.0.saturating_add(lifetime_ms));
            self.interval_ms = self.interval_ms.max(body.interval_ms);
            self.observe(body.time, expiry);
            self.backup_term = self.backup_term.max(body.backup_term);
            successors = body.successors;
        }
        // A directory without claims may have this heartbeat.
        if let Some(heartbeat) = Heartbeat::load(store, cluster).await?
            && Some(heartbeat.time) > self.expiry
        {
            self.observe(heartbeat.time, heartbeat.expiry());
        }
        Ok(successors)
    }

    /// Makes all of the loaded clusters and their copies read-only, except for `successor`, which gets the topics. Call this before writing the
    /// successor's own claim. Each directory is written after its successors, so that an interruption hides none of them.
    pub async fn supersede(
        &self,
        store: &impl Objects,
        successor: &str,
        now: TimestampMs,
    ) -> Result<(), TierError> {
        let claim = Claim {
            era: self.era.saturating_add(1),
            ..Claim::default()
        };
        for (cluster, earlier) in self.clusters.iter().rev() {
            if cluster == successor {
                continue;
            }
            let mut successors = earlier.clone();
            successors.retain(|_, topics| {
                topics.retain(|topic| !self.topics.contains(topic));
                !topics.is_empty()
            });
            successors
                .entry(successor.to_owned())
                .or_default()
                .extend(&self.topics);
            let body = ClaimBody {
                time: now,
                interval_ms: self.interval_ms,
                successors,
                backup_term: self.backup_term,
            };
            body.store(store, cluster, claim).await?;
        }
        Ok(())
    }

    fn observe(&mut self, time: TimestampMs, expiry: TimestampMs) {
        self.last_heartbeat = self.last_heartbeat.max(Some(time));
        self.expiry = self.expiry.max(Some(expiry));
    }

    /// Fails with the evidence if the owner may be running.
    pub fn check_stopped(&self, now: TimestampMs) -> Result<(), OwnerMayRun> {
        match self.last_heartbeat.zip(self.expiry) {
            Some((time, expiry)) if now < expiry => Err(OwnerMayRun::RecentHeartbeat {
                age_seconds: (now.0 - time.0).max(0) / 1000,
                remaining_seconds: (expiry.0 - now.0) / 1000 + 1,
            }),
            None if self.claim.is_some() => Err(OwnerMayRun::UnreadableHeartbeat),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OwnerMayRun {
    #[error(
        "the bucket's owner may still be running: its last heartbeat was {age_seconds} s ago. Without another heartbeat, it counts as stopped in {remaining_seconds} s"
    )]
    RecentHeartbeat {
        age_seconds: i64,
        remaining_seconds: i64,
    },
    #[error("the bucket's owner may still be running: its last heartbeat cannot be read")]
    UnreadableHeartbeat,
}

async fn load_body(store: &impl Objects, key: &str) -> Result<Option<ClaimBody>, TierError> {
    let loaded = store.get(key).await;
    match loaded.and_then(|bytes| sealed::open(key, &bytes)) {
        Err(error) if error.is_loss() => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestStore, run};

    fn load(store: &TestStore, cluster: &str, topics: &[u128]) -> Owner {
        let topics = topics.iter().map(|id| TopicId(uuid::Uuid::from_u128(*id)));
        run(Owner::load(store, cluster, topics.collect())).unwrap()
    }

    fn restore(store: &TestStore, from: &str, to: &str, topics: &[u128]) {
        run(load(store, from, topics).supersede(store, to, TimestampMs(1))).unwrap();
    }

    fn take_back(store: &TestStore, cluster: &str, topics: &[u128]) {
        let owner = load(store, cluster, topics);
        run(owner.supersede(store, cluster, TimestampMs(1))).unwrap();
        let claim = Claim {
            era: owner.era + 1,
            token: 7,
            ..Claim::default()
        };
        let body = ClaimBody {
            time: TimestampMs(1),
            interval_ms: 1,
            successors: Successors::new(),
            backup_term: 0,
        };
        run(body.store(store, cluster, claim)).unwrap();
    }

    /// The clusters whose directory has no claim from another cluster.
    fn writers(store: &TestStore) -> Vec<&'static str> {
        let may_write = |cluster: &&str| {
            load(store, cluster, &[])
                .claim
                .is_none_or(|claim| claim.token == 7)
        };
        ["a/", "r1/", "r2/"].into_iter().filter(may_write).collect()
    }

    #[test]
    fn an_unfinished_claim_is_deleted_once_it_is_superseded() {
        let (store, mut listing) = (TestStore::new(), Listing::default());
        let claim = |sequence| Claim {
            sequence,
            ..Claim::default()
        };
        let unfinished = |sequence| key("c/", claim(sequence)) + UPLOAD_SUFFIX;
        for key in [unfinished(1), key("c/", claim(2)), unfinished(3)] {
            run(store.put(&key, bytes::Bytes::new())).unwrap();
        }
        assert_eq!(run(listing.refresh(&store, "c/")), Ok(Some(claim(2))));
        assert_eq!(listing.take_superseded("c/"), [unfinished(1)]);
    }

    #[test]
    fn only_the_last_takeover_of_a_topic_may_write() {
        let store = TestStore::new();
        restore(&store, "a/", "r1/", &[1]);
        for _resumed in [false, true] {
            restore(&store, "a/", "r2/", &[1]);
            assert_eq!(writers(&store), ["r2/"]);
        }
        for cluster in ["r1/", "a/", "r2/", "a/", "r1/"] {
            take_back(&store, cluster, &[1]);
            assert_eq!(writers(&store), [cluster]);
        }
    }

    #[test]
    fn takeovers_of_different_topics_coexist_until_the_original_returns() {
        let store = TestStore::new();
        restore(&store, "a/", "r1/", &[1]);
        restore(&store, "a/", "r2/", &[2]);
        assert_eq!(writers(&store), ["r1/", "r2/"]);
        take_back(&store, "a/", &[1, 2]);
        assert_eq!(writers(&store), ["a/"]);
    }

    #[test]
    fn the_backup_shows_the_term_of_an_owner_without_claims() {
        let store = TestStore::new();
        for (key, term) in [
            (
                "a/backup/metadata/0000000000000010-0000000000000001.metadata",
                16,
            ),
            (
                "a/backup/v2-indexes/3.0000000000000020-0000000000000001.index",
                32,
            ),
        ] {
            run(store.put(key, bytes::Bytes::new())).unwrap();
            assert_eq!(load(&store, "a/", &[]).backup_term, term);
        }
    }
}
