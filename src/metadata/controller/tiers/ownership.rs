//! The cluster's side of the proof that it owns its directory in the bucket. `services/tiered/logic/ownership.rs` has the protocol.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::cluster::producer_ids;
use crate::command::{ApiError, Command};
use crate::image::MetadataImage;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use dohle_base::error::ErrorCode;

/// Identifies an object by which a cluster claims its directory. The greatest claim in the bucket belongs to the owner.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Claim {
    /// Counts the takeovers.
    #[n(0)]
    pub era: u32,
    /// Increases at each cluster start that had to assume that the cluster's previous run had ended.
    #[n(1)]
    pub term: u32,
    /// Random for each term.
    #[n(2)]
    pub token: u64,
    /// Counts the heartbeats. A claim with sequence 0 only stops the previous owner, and permits no writes.
    #[n(3)]
    pub sequence: u64,
}

impl Claim {
    /// Whether this claim is `earlier`, or one of the heartbeats after it.
    pub fn continues(self, earlier: Self) -> bool {
        (self.era, self.term, self.token) == (earlier.era, earlier.term, earlier.token)
            && self.sequence >= earlier.sequence
    }
}

/// Distinguishes a node's metadata directory from its copies. A field is `None` if the system does not provide it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct DiskIdentity {
    /// The directory's creation time. It differs in a copy of the files, but not in a volume snapshot.
    #[n(0)]
    pub created: Option<u64>,
    /// A hash of the kernel's boot id, the device and the inode. No two running nodes have the same hash, because a node locks its directory.
    #[n(1)]
    pub mount: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Ownership {
    /// The last claim that was announced, which means recorded in the metadata. The claim is written to the bucket afterward.
    #[n(0)]
    pub claim: Option<Claim>,
    /// The claim that the current term replaces.
    #[n(1)]
    pub parent: Option<Claim>,
    /// The time between two heartbeats.
    #[n(2)]
    pub interval_ms: i64,
    /// The highest broker epoch when the claim was announced. A broker whose epoch is not above it belongs to the cluster run that announced the claim.
    #[n(3)]
    pub broker_epoch: u64,
    /// The disk with which each broker last announced a claim.
    #[n(4)]
    pub disks: BTreeMap<i32, DiskIdentity>,
    /// Whether `dohle standalone` has run since the last takeover of the bucket.
    #[n(5)]
    pub is_held: bool,
    /// A broker has run read-only since the announcement, so clients may have reused offsets that the owner has uploaded.
    #[n(6)]
    pub has_run_read_only: bool,
    /// Keeps `MetadataImage::backup_term` above that of every former owner.
    #[n(7)]
    pub zxid_offset: u64,
    /// The backup's generations with a lower term are from before the last takeover.
    #[n(8)]
    pub first_backup_term: u64,
}

impl Ownership {
    /// Whether `found`, a claim in the bucket, is one that this cluster has announced or is replacing.
    pub fn has_announced(&self, found: Claim) -> bool {
        let mut own = self.claim.into_iter().chain(self.parent);
        own.any(|claim| claim.continues(found))
    }

    pub fn record(&self) -> Record {
        Record::Ownership(Box::new(self.clone()))
    }
}

/// Exists while the claims are in the warehouse of Iceberg tables, because the cluster has no tiered storage.
#[derive(Debug, Encode, Decode)]
pub struct ClaimedWarehouse {
    #[n(0)]
    pub url: String,
}

impl ServiceRecord for ClaimedWarehouse {
    const NAME: &'static str = "claimed.warehouse";
    type Key = ();
}

/// A compare-and-swap. The controller replies with `Reply::Done`, and INVALID_UPDATE_VERSION if the record is not the expected one.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct OwnershipCommand {
    #[n(0)]
    pub expected: Ownership,
    #[n(1)]
    pub new: Ownership,
}

impl OwnershipCommand {
    pub fn to_command(&self) -> Command {
        Command::Ownership(Box::new(self.clone()))
    }

    pub(crate) fn decide(&self, image: &MetadataImage) -> Result<Vec<Record>, ApiError> {
        if *image.ownership() != self.expected {
            let reason = "the bucket's ownership has changed since the request was made";
            return Err(ApiError::new(ErrorCode::InvalidUpdateVersion, reason));
        }
        let is_changed = self.new != self.expected;
        let mut records = Vec::from_iter(is_changed.then(|| self.new.record()));
        // Retire the producer ids after a takeover or a read-only run. The cluster may be a copy whose original has issued later producer epochs, and
        // a takeover adopts those epochs with the remote tiers.
        let state = |ownership: &Ownership| {
            (
                ownership.claim.map_or(0, |claim| claim.era),
                ownership.has_run_read_only,
            )
        };
        if state(&self.new) > state(&self.expected) {
            records.extend(producer_ids::retire_issued(image));
        }
        Ok(records)
    }
}

impl MetadataImage {
    pub fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    /// The URL in `ClaimedWarehouse`.
    pub fn claimed_warehouse(&self) -> Option<String> {
        Some(self.service_record::<ClaimedWarehouse>(&()).ok()??.url)
    }

    /// The number that orders the writers of the backup. It is the zxid, unless the cluster has taken over the bucket from a cluster with higher
    /// zxids.
    pub fn backup_term(&self) -> u64 {
        self.applied().0.saturating_add(self.ownership.zxid_offset)
    }
}
