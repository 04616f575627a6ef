//! Decides which offset commits a cluster link writes, in both directions, including their metadata, leader epoch, age and size.
//!
//! `mirrored_offsets` decides whether a group's position moves.

use std::sync::Arc;

use crate::mirrored_offsets::{Offsets, Owner, take_over};
use dohle_base::error::ErrorCode;
use dohle_base::types::LeaderEpoch;

/// A group's committed offset in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    pub offset: i64,
    /// -1 if unknown.
    pub leader_epoch: i32,
    pub metadata: Arc<str>,
}

impl Commit {
    /// Leader epochs are not compared, because they differ between the clusters.
    fn matches(&self, other: &Self) -> bool {
        self.offset == other.offset && self.metadata == other.metadata
    }
}

/// One group and partition, as the forward link sees them.
#[derive(Debug, Clone, Copy)]
pub struct Forward<'a> {
    pub source: &'a Commit,
    /// The source's commit in the previous round.
    pub before: Option<&'a Commit>,
    pub here: Option<&'a Commit>,
    /// Both clusters have the same records below this offset.
    pub common: i64,
    /// The partition's leader epoch on this cluster.
    pub partition_epoch: LeaderEpoch,
    pub owner: Owner,
    pub is_promoted: bool,
}

/// The commit to write on this cluster, if any.
pub fn to_copy(seen: &Forward<'_>) -> Option<Commit> {
    let source = seen.source;
    let offset = source.offset.min(seen.common);
    // Keep the source's leader epoch only if it is safe: Java consumers ignore a leader whose epoch is lower than the committed one.
    let is_epoch_valid = offset == source.offset
        && !seen.is_promoted
        && source.leader_epoch <= seen.partition_epoch.0;
    let wanted = Commit {
        offset,
        leader_epoch: if is_epoch_valid {
            source.leader_epoch
        } else {
            -1
        },
        metadata: Arc::clone(&source.metadata),
    };
    let is_copied = match seen.here.filter(|local| local.offset == offset) {
        Some(here) if seen.owner == Owner::Source && !seen.is_promoted => *here != wanted,
        // Replace the metadata only if it has changed on the source, because a local client may have written the current value.
        Some(here) => {
            !here.matches(&wanted) && seen.before.is_some_and(|before| !before.matches(source))
        }
        None => {
            let offsets = Offsets {
                source: source.offset,
                before: seen.before.map(|before| before.offset),
                here: seen.here.map(|local| local.offset),
                common: seen.common,
            };
            take_over(offsets, seen.owner, seen.is_promoted).is_some()
        }
    };
    is_copied.then_some(wanted)
}

const RENEWALS_PER_RETENTION: i64 = 20;
const MAX_RENEWAL_INTERVAL_MS: i64 = 3_600_000;

/// Whether a local offset must be committed again so that it does not expire. The group's members are on the source, so this cluster's coordinator
/// considers the offset unused. Renewing it makes `offsets.retention.minutes` count from the promotion.
pub fn needs_renewal(age_ms: i64, retention_ms: i64, owner: Owner, is_promoted: bool) -> bool {
    let interval_ms = (retention_ms / RENEWALS_PER_RETENTION).min(MAX_RENEWAL_INTERVAL_MS);
    !is_promoted && owner != Owner::Here && age_ms >= interval_ms
}

/// Whether a running reverse link copies a group's offset to the source. Otherwise the local offset follows the source's.
pub fn is_returned(owner: Owner, is_promoted: bool) -> bool {
    owner == Owner::Here || owner == Owner::Both && is_promoted
}

/// One group and partition, as the reverse link sees them. All offsets are expressed in the source's numbering.
#[derive(Debug, Clone, Copy)]
pub struct Reverse<'a> {
    pub here: &'a Commit,
    pub there: Option<&'a Commit>,
    /// The commit that both clusters last agreed on.
    pub sent: Option<&'a Commit>,
    pub owner: Owner,
    pub is_promoted: bool,
    /// The reverse link is finishing.
    pub is_last: bool,
}

impl Reverse<'_> {
    /// Whether the local commit has changed since the clusters last agreed.
    pub fn has_changed(local: &Commit, sent: Option<&Commit>) -> bool {
        sent.is_none_or(|sent| !sent.matches(local))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Return {
    Skip,
    InSync,
    Commit,
    /// Restarts the retention time on the source. A rejection is harmless: it means that the group has members there.
    Renew,
}

/// Decides whether the reverse link commits `here` on the source.
pub fn to_return(seen: &Reverse<'_>) -> Return {
    let (here, is_last) = (seen.here, seen.is_last);
    let is_ours = is_returned(seen.owner, seen.is_promoted);
    let has_changed = Reverse::has_changed(here, seen.sent);
    let commits = match seen.there {
        // The offset may have expired on the source since it was sent.
        None if is_last => true,
        // The source has no offset. If the local offset only follows the source, do not send it, because the forward link is about to delete it.
        None => has_changed && seen.owner != Owner::Source,
        Some(there) if there.offset == here.offset => {
            return match (there.matches(here), is_ours && has_changed) {
                (false, true) => Return::Commit,
                _ if is_last && (is_ours || seen.is_promoted) => Return::Renew,
                _ => Return::InSync,
            };
        }
        Some(_) if !has_changed => false,
        Some(there) if there.offset < here.offset => is_ours || is_last,
        // The local offset is lower. Either the group was reset here, which is copied, or it has already resumed on the source.
        Some(there) => {
            is_ours && (is_last || seen.sent.is_some_and(|sent| sent.offset == there.offset))
        }
    };
    if commits {
        Return::Commit
    } else {
        Return::Skip
    }
}

const MAX_COMMIT_BYTES: usize = 256 << 10;
const COMMIT_OVERHEAD_BYTES: usize = 80;

/// An upper bound of the size of one offset's record in `__consumer_offsets`.
pub fn commit_bytes(group: &str, topic: &str, metadata: &str) -> usize {
    COMMIT_OVERHEAD_BYTES + group.len() + topic.len() + metadata.len()
}

/// Splits a group's offsets into requests. A coordinator stores each request as one batch, which must fit `max.message.bytes`.
#[derive(Debug)]
pub struct CommitSize {
    max_count: usize,
}

impl Default for CommitSize {
    fn default() -> Self {
        Self {
            max_count: usize::MAX,
        }
    }
}

impl CommitSize {
    /// How many of the remaining offsets go into the next request: at least one, if any remain.
    pub fn count(&self, sizes: impl Iterator<Item = usize>) -> usize {
        let mut total = 0;
        let fits = |(index, bytes): &(usize, usize)| {
            total += bytes;
            *index == 0 || total <= MAX_COMMIT_BYTES
        };
        let candidates = sizes.take(self.max_count).enumerate();
        candidates.take_while(fits).count()
    }

    /// Handles the error of a request with `count` offsets. Returns whether to retry with a smaller request.
    pub fn shrink(&mut self, count: usize, error: ErrorCode) -> bool {
        // Coordinators report an oversized batch with either code, depending on their version.
        let may_be_too_large = matches!(
            error,
            ErrorCode::InvalidCommitOffsetSize | ErrorCode::UnknownServerError
        );
        if may_be_too_large && count > 1 {
            self.max_count = count / 2;
        }
        may_be_too_large && count > 1
    }
}

/// Whether a group that fails with this error is skipped and reported, instead of blocking promotions. The source also lists groups that the link is
/// not authorized to read, and does not reveal which topics they consume.
pub fn is_omitted(error: ErrorCode) -> bool {
    error == ErrorCode::GroupAuthorizationFailed
}

/// Whether ListGroups returns every group to a user with these operations on the cluster (KIP-430). A negative value means unknown.
pub fn may_list_all_groups(authorized_operations: i32) -> bool {
    const DESCRIBE: i32 = 1 << 8;
    authorized_operations < 0 || authorized_operations & DESCRIBE != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(offset: i64, leader_epoch: i32, metadata: &str) -> Commit {
        Commit {
            offset,
            leader_epoch,
            metadata: metadata.into(),
        }
    }

    fn mirrored<'a>(source: &'a Commit, local: Option<&'a Commit>) -> Forward<'a> {
        Forward {
            source,
            before: None,
            here: local,
            common: 90,
            partition_epoch: LeaderEpoch(3),
            owner: Owner::Source,
            is_promoted: false,
        }
    }

    #[test]
    fn an_epoch_is_copied_only_if_the_partition_has_reached_it() {
        let copied = |source, local: Option<Commit>| to_copy(&mirrored(&source, local.as_ref()));
        assert_eq!(copied(commit(50, 3, ""), None), Some(commit(50, 3, "")));
        assert_eq!(copied(commit(50, 4, ""), None), Some(commit(50, -1, "")));
        assert_eq!(copied(commit(95, 3, ""), None), Some(commit(90, -1, "")));
        assert_eq!(copied(commit(50, 4, ""), Some(commit(50, -1, ""))), None);
        let repaired = copied(commit(50, 4, ""), Some(commit(50, 4, "")));
        assert_eq!(repaired, Some(commit(50, -1, "")));
    }

    #[test]
    fn metadata_follows_the_source_without_replacing_a_local_commit() {
        let (old, new) = (commit(50, -1, "old"), commit(50, -1, "new"));
        assert_eq!(to_copy(&mirrored(&new, Some(&old))), Some(new.clone()));
        assert_eq!(to_copy(&mirrored(&new, Some(&new))), None);
        for (before, expected) in [(None, false), (Some(&new), false), (Some(&old), true)] {
            let promoted = Forward {
                before,
                is_promoted: true,
                ..mirrored(&new, Some(&old))
            };
            assert_eq!(to_copy(&promoted).is_some(), expected, "{before:?}");
        }
    }

    #[test]
    fn offsets_are_renewed_until_the_promotion() {
        const WEEK_MS: i64 = 7 * 24 * 3_600_000;
        assert!(needs_renewal(3_600_000, WEEK_MS, Owner::Source, false));
        assert!(!needs_renewal(3_599_999, WEEK_MS, Owner::Source, false));
        assert!(needs_renewal(3_000, 60_000, Owner::Both, false));
        assert!(!needs_renewal(WEEK_MS, WEEK_MS, Owner::Source, true));
        assert!(!needs_renewal(WEEK_MS, WEEK_MS, Owner::Here, false));
    }

    #[test]
    fn a_failback_leaves_current_offsets_on_the_source() {
        use Return::{Commit as Set, InSync, Renew, Skip};
        let (here, stale) = (commit(50, -1, "new"), commit(50, -1, "old"));
        let (behind, ahead) = (commit(40, -1, ""), commit(60, -1, ""));
        // Columns: the commit on the source, the last agreed commit, and the expected decisions while running and when finishing.
        let table = [
            (None, None, [Set, Set]),
            (None, Some(&here), [Skip, Set]),
            (Some(&here), Some(&here), [InSync, Renew]),
            (Some(&stale), Some(&stale), [Set, Set]),
            (Some(&behind), Some(&behind), [Set, Set]),
            (Some(&ahead), Some(&ahead), [Set, Set]),
            (Some(&ahead), None, [Skip, Set]),
            (Some(&ahead), Some(&here), [Skip, Skip]),
        ];
        for (there, sent, expected) in table {
            let found = [false, true].map(|is_last| {
                to_return(&Reverse {
                    here: &here,
                    there,
                    sent,
                    owner: Owner::Both,
                    is_promoted: true,
                    is_last,
                })
            });
            assert_eq!(found, expected, "{there:?} {sent:?}");
        }
    }

    #[test]
    fn a_large_group_is_split_until_its_requests_fit() {
        let mut size = CommitSize::default();
        assert_eq!(size.count([4096; 300].into_iter()), 64);
        assert_eq!(size.count([1 << 20, 1].into_iter()), 1);
        assert!(!size.shrink(64, ErrorCode::UnknownMemberId));
        assert!(size.shrink(64, ErrorCode::InvalidCommitOffsetSize));
        assert_eq!(size.count([4096; 300].into_iter()), 32);
        assert!(!size.shrink(1, ErrorCode::InvalidCommitOffsetSize));
    }
}
