//! Decides whether a broker may change the cluster's objects. A copy of a cluster has the original's id and mark, so the proof is a chain of *claims*.
//!
//! At every heartbeat, one broker announces the next claim in the metadata, and then writes it to the bucket (`claims`). Invariants:
//!
//! * A cluster that finds a claim that its metadata did not announce is read-only. A copy finds one within a heartbeat of a running original.
//! * A broker that starts announces nothing until it knows that it is not such a copy: it has the same mount as before, or a running broker has
//!   announced a claim since it registered, or it has the same files and the bucket has been quiet for `QUIET_INTERVALS`.
//! * A broker writes only within half an interval of a listing that showed its cluster's claim. A new term waits a whole interval before it writes.
//!
//! Neither conditional writes nor synchronized clocks are needed. A volume snapshot that starts while the original is down, and was taken after its
//! last heartbeat, cannot be told from the original. It becomes the owner, and the original then becomes read-only.

pub mod claims;

use crate::objects::Objects;
use crate::{ErrorKind, TierError};
use claims::{ClaimBody, Listing, Owner, Successors};
use dohle_base::state_machine::{Now, Tick};
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::MetadataImage;
use dohle_controller::tiers::cluster_directory;
pub use dohle_controller::tiers::ownership::{Claim, DiskIdentity, Ownership, OwnershipCommand};

/// An owner counts as stopped after this many intervals without a heartbeat.
pub const QUIET_INTERVALS: i64 = 3;
/// A check lists the claims again after each change that it makes, up to this many times.
const MAX_STEPS: usize = 4;
/// The zxid margin of a takeover. It allows for 256 elections since the previous owner's last heartbeat.
const ZXID_MARGIN: u64 = 1 << 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    Standalone,
    ForeignClaim,
    CopiedFiles,
}

impl Reason {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Standalone => {
                "the cluster was started with `dohle standalone`, so it may be a copy"
            }
            Self::ForeignClaim => {
                "another cluster has taken over this directory of the bucket, or this cluster's metadata is from a backup"
            }
            Self::CopiedFiles => {
                "this broker's metadata directory is not the one with which the cluster last used the bucket, so it may be a copy"
            }
        }
    }

    pub fn error(self) -> TierError {
        let message = format!(
            "the bucket is read-only: {}; see `dohle bucket status`",
            self.describe()
        );
        TierError::new(ErrorKind::NewerObjects, message)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Access {
    /// The broker does not know yet whether its cluster owns the bucket.
    #[default]
    Pending,
    /// The broker may write and delete until this time.
    Owner(Tick),
    ReadOnly(Reason),
}

/// A broker, and its current metadata.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    pub image: &'a MetadataImage,
    pub node: NodeId,
    pub disk: DiskIdentity,
    /// The configured time between two heartbeats.
    pub interval_ms: i64,
}

impl View<'_> {
    fn newest_broker_epoch(&self) -> u64 {
        let epochs = self.image.brokers().map(|broker| broker.epoch.0);
        epochs.max().unwrap_or(0)
    }

    fn recorded_disk(&self) -> Option<DiskIdentity> {
        self.image.ownership().disks.get(&self.node.0).copied()
    }

    /// The shorter of this broker's interval and the one in the metadata. The brokers' options can differ, and other clusters that watch the
    /// heartbeats rely on the recorded interval.
    fn shortest_interval_ms(&self) -> i64 {
        match self.image.ownership().claim {
            Some(_) => self.interval_ms.min(self.image.ownership().interval_ms),
            None => self.interval_ms,
        }
    }

    fn announce(&self, claim: Claim, parent: Option<Claim>) -> Ownership {
        let mut disks = self.image.ownership().disks.clone();
        disks.retain(|node, _| self.image.broker(NodeId(*node)).is_some());
        disks.insert(self.node.0, self.disk);
        Ownership {
            claim: Some(claim),
            parent,
            interval_ms: self.interval_ms,
            broker_epoch: self.newest_broker_epoch(),
            disks,
            is_held: false,
            has_run_read_only: false,
            zxid_offset: self.image.ownership().zxid_offset,
            first_backup_term: self.image.ownership().first_backup_term,
        }
    }

    /// The record that takes the bucket over from `owner`. The cluster continues at `zxid` or later.
    pub fn take_over(&self, owner: &Owner, zxid: Zxid, token: u64) -> Ownership {
        let own = self.image.ownership();
        let heads = self.image.tiers().map(|(_, head)| head.era());
        let era = heads
            .chain(own.claim.map(|claim| claim.era))
            .fold(owner.era, u32::max);
        let claim = Claim {
            era: era.saturating_add(1),
            token,
            ..Claim::default()
        };
        // Add no margin if the last claim is this cluster's own, as after moving its files.
        let margin = match owner.claim.is_some_and(|found| own.has_announced(found)) {
            true => 1,
            false => ZXID_MARGIN,
        };
        let term = owner.backup_term.saturating_add(margin);
        let zxid_offset = own.zxid_offset.max(term.saturating_sub(zxid.0));
        Ownership {
            interval_ms: self.interval_ms.max(owner.interval_ms),
            zxid_offset,
            first_backup_term: zxid.0.saturating_add(zxid_offset),
            ..self.announce(claim, owner.claim)
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Decision {
    ReadOnly(Reason),
    Wait,
    /// Announce this record, and write its claim.
    Announce(Ownership),
    /// Write the announced claim, which the bucket lacks.
    Write(Claim),
    /// The broker may write. If a record is given, it is a heartbeat that is due.
    Own(Option<Ownership>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The ownership record has changed in the meantime. This broker has applied that change.
    Conflict,
    Unavailable,
}

/// The operations that a broker needs besides those of the store. The store must not check the ownership itself.
pub trait Environment: Objects {
    fn random(&self) -> u64;

    fn now(&self) -> Now;

    fn with_view<T>(&self, read: impl FnOnce(View<'_>) -> T) -> T;

    /// On success, this broker has applied the change.
    fn commit(&self, command: OwnershipCommand) -> impl Future<Output = Result<(), Refusal>>;
}

/// The ownership state of one broker process, from startup to exit.
#[derive(Debug, Default)]
pub struct Guard {
    access: Access,
    /// This process is known to belong to the cluster that announced the claim in the metadata, and not to a copy of it.
    is_confirmed: bool,
    /// The time since which every listing of the claims has succeeded.
    watching_since: Option<Tick>,
    /// The announced claim at the last check, and when it was first seen.
    announced: Option<(Claim, Tick)>,
    /// The first claim of a new term (sequence 0), and when it was first seen in the bucket.
    settling: Option<(Claim, Tick)>,
    /// The time of the last check, and the announced claim and the highest broker epoch after it.
    checked: Option<(Tick, Option<Claim>, u64)>,
    listing: Listing,
}

/// The time at which `value` was first observed in `slot`.
fn observed_since(slot: &mut Option<(Claim, Tick)>, value: Claim, now: Tick) -> Tick {
    let known = slot.filter(|(claim, _)| *claim == value);
    slot.insert(known.unwrap_or((value, now))).1
}

impl Guard {
    pub fn access(&self) -> Access {
        self.access
    }

    /// Whether `check` must run although no request waits for it. In an idle cluster, usually only one broker checks in each interval.
    pub fn is_due(&mut self, view: View<'_>, now: Tick) -> bool {
        let Some((at, claim, broker_epoch)) = self.checked else {
            return true;
        };
        let (current, interval_ms) = (view.image.ownership().claim, view.shortest_interval_ms());
        let since = current.map(|claim| observed_since(&mut self.announced, claim, now));
        match self.access {
            Access::Pending => current != claim || now >= at.plus_ms(interval_ms / 4),
            Access::ReadOnly(_) => current != claim || now >= at.plus_ms(interval_ms),
            Access::Owner(_) => {
                let is_late = since.is_none_or(|since| now >= since.plus_ms(interval_ms));
                broker_epoch != view.newest_broker_epoch()
                    || is_late && now >= at.plus_ms(interval_ms / 4)
            }
        }
    }

    fn decide(&mut self, view: View<'_>, newest: Option<Claim>, now: Tick, token: u64) -> Decision {
        let own = view.image.ownership();
        let watching_since = *self.watching_since.get_or_insert(now);
        if own.is_held {
            return Decision::ReadOnly(Reason::Standalone);
        }
        if newest.is_some_and(|found| !own.has_announced(found)) {
            return Decision::ReadOnly(Reason::ForeignClaim);
        }
        let Some(claim) = own.claim else {
            let first = Claim {
                token,
                sequence: 1,
                ..Claim::default()
            };
            return Decision::Announce(view.announce(first, None));
        };
        let (broker, disk) = (view.image.broker(view.node), view.recorded_disk());
        self.is_confirmed |= broker.is_some_and(|broker| broker.epoch.0 <= own.broker_epoch)
            || view.disk.mount.is_some() && disk == Some(view.disk);
        if self.is_confirmed {
            return self.decide_as_owner(view, claim, newest, now);
        }
        let is_quiet =
            now >= watching_since.plus_ms(own.interval_ms.saturating_mul(QUIET_INTERVALS));
        let created = disk.map(|disk| disk.created.zip(view.disk.created));
        if created.is_none_or(|times| times.is_some_and(|(then, now)| then != now)) {
            // Wait if another broker may still confirm that this broker is not a copy.
            return match is_quiet || view.image.brokers().count() == 1 {
                true => Decision::ReadOnly(Reason::CopiedFiles),
                false => Decision::Wait,
            };
        }
        if !is_quiet {
            return Decision::Wait;
        }
        let next = Claim {
            term: claim.term.saturating_add(1),
            token,
            sequence: 0,
            ..claim
        };
        let parent = match newest.is_none_or(|found| claim.continues(found)) {
            true => own.claim,
            false => own.parent,
        };
        Decision::Announce(view.announce(next, parent))
    }

    fn decide_as_owner(
        &mut self,
        view: View<'_>,
        claim: Claim,
        newest: Option<Claim>,
        now: Tick,
    ) -> Decision {
        let own = view.image.ownership();
        let since = observed_since(&mut self.announced, claim, now);
        if newest.is_none_or(|found| !claim.continues(found)) {
            // The broker that has announced the claim is probably writing it.
            return match now >= since.plus_ms(view.shortest_interval_ms() / 4) {
                true => Decision::Write(claim),
                false => Decision::Wait,
            };
        }
        let next = Claim {
            sequence: claim.sequence + 1,
            ..claim
        };
        let heartbeat = view.announce(next, own.parent);
        if claim.sequence == 0 {
            let since = observed_since(&mut self.settling, claim, now);
            return match now >= since.plus_ms(own.interval_ms) {
                true => Decision::Announce(heartbeat),
                false => Decision::Wait,
            };
        }
        let is_due = now >= since.plus_ms(view.shortest_interval_ms())
            || heartbeat.broker_epoch != own.broker_epoch
            || heartbeat.disks != own.disks
            || own.has_run_read_only;
        Decision::Own(is_due.then_some(heartbeat))
    }

    /// Compares the bucket with the metadata, and writes a heartbeat if one is due. After an error, `access` is still valid, but may not have been
    /// renewed.
    pub async fn check(&mut self, env: &impl Environment) -> Result<(), TierError> {
        let mut result = Ok(false);
        for _ in 0..MAX_STEPS {
            result = self.step(env).await;
            if result != Ok(true) {
                break;
            }
        }
        let now = env.now().tick;
        self.checked = Some(env.with_view(|view| {
            let claim = view.image.ownership().claim;
            (now, claim, view.newest_broker_epoch())
        }));
        result.map(drop)
    }

    /// Returns whether the decision must be repeated.
    async fn step(&mut self, env: &impl Environment) -> Result<bool, TierError> {
        let cluster = env.with_view(|view| cluster_directory(view.image));
        if env.with_view(|view| view.image.ownership().is_held) {
            // The metadata alone shows this, so it applies even if the store is down.
            return Ok(self.become_read_only(env, Reason::Standalone).await);
        }
        let started = env.now().tick;
        let listed = self.listing.refresh(env, &cluster).await;
        // Restart the quiet period after an error, because the owner cannot write heartbeats during an outage of the store either.
        let newest = listed.inspect_err(|_| self.watching_since = None)?;
        let (expected, decision, lease_ms) = env.with_view(|view| {
            let decision = self.decide(view, newest, env.now().tick, env.random());
            let lease_ms = view.shortest_interval_ms() / 2;
            (view.image.ownership().clone(), decision, lease_ms)
        });
        let (owner, is_owner) = (
            Access::Owner(started.plus_ms(lease_ms)),
            matches!(decision, Decision::Own(_)),
        );
        if !matches!(decision, Decision::ReadOnly(_)) {
            self.access = if is_owner { owner } else { Access::Pending };
        }
        let new = match decision {
            Decision::ReadOnly(reason) => return Ok(self.become_read_only(env, reason).await),
            Decision::Wait | Decision::Own(None) => return Ok(false),
            Decision::Write(claim) => return self.write(env, claim).await.map(|()| true),
            Decision::Announce(new) | Decision::Own(Some(new)) => new,
        };
        let claim = new.claim;
        match (env.commit(OwnershipCommand { expected, new }).await, claim) {
            (Ok(()), Some(claim)) => self.write(env, claim).await.map(|()| !is_owner),
            (Err(Refusal::Conflict), _) => Ok(!is_owner),
            _ => Ok(false),
        }
    }

    /// Returns true if the decision was based on stale metadata. The command that this sends to the controller detects stale metadata, and records
    /// the read-only state for `dohle standalone`.
    async fn become_read_only(&mut self, env: &impl Environment, reason: Reason) -> bool {
        if self.access == Access::ReadOnly(reason) {
            return false;
        }
        self.access = Access::Pending;
        let expected = env.with_view(|view| view.image.ownership().clone());
        let is_announced = |found| expected.has_announced(found);
        if reason == Reason::ForeignClaim && self.listing.newest().is_some_and(is_announced) {
            return true;
        }
        let new = Ownership {
            has_run_read_only: true,
            ..expected.clone()
        };
        match env.commit(OwnershipCommand { expected, new }).await {
            Ok(()) => self.access = Access::ReadOnly(reason),
            Err(refusal) => return refusal == Refusal::Conflict,
        }
        false
    }

    /// Writes a claim that the metadata has announced.
    pub async fn write(&mut self, env: &impl Environment, claim: Claim) -> Result<(), TierError> {
        let cluster = &env.with_view(|view| cluster_directory(view.image));
        observed_since(&mut self.announced, claim, env.now().tick);
        let body = ClaimBody {
            time: env.now().wall,
            interval_ms: env.with_view(|view| view.image.ownership().interval_ms),
            successors: Successors::new(),
            backup_term: env.with_view(|view| view.image.backup_term()),
        };
        body.store(env, cluster, claim).await?;
        // Superseded claims are harmless, and the credentials may not allow deletion.
        let _ = env.delete(self.listing.take_superseded(cluster)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, commit};

    #[test]
    fn a_new_owner_with_lower_zxids_has_higher_backup_terms() {
        for former_term in [0, 1 << 60] {
            let (mut image, mut owner) = (cluster_of(&[(1, None)]), Owner::default());
            owner.backup_term = former_term;
            let view = View {
                image: &image,
                node: NodeId(1),
                disk: DiskIdentity::default(),
                interval_ms: 1,
            };
            let new = view.take_over(&owner, image.applied(), 7);
            commit(&mut image, &[new.record()]);
            assert!((former_term + 1..=image.backup_term()).contains(&new.first_backup_term));
        }
    }

    #[test]
    fn a_takeover_from_the_own_claim_preserves_the_terms_of_the_previous_release() {
        let (mut image, mut owner) = (cluster_of(&[(1, None)]), Owner::default());
        (owner.claim, owner.backup_term) = (Some(Claim::default()), image.backup_term());
        let own = Ownership {
            claim: owner.claim,
            ..Ownership::default()
        };
        commit(&mut image, &[own.record()]);
        let view = View {
            image: &image,
            node: NodeId(1),
            disk: DiskIdentity::default(),
            interval_ms: 1,
        };
        assert_eq!(view.take_over(&owner, image.applied(), 7).zxid_offset, 0);
    }
}
