//! Keeps a restarted replica of a compacted log from missing a tombstone or a transaction marker.
//!
//! These do not expire while a replica is out of sync. But a log may be an old copy, or its broker may have been no replica for a while. So a restarted
//! follower that finds records compacted away beyond its log end copies the whole log again, unless a recent *sync stamp* shows that nothing can have expired.
//!
//! | from | to | when |
//! | --- | --- | --- |
//! | | `Unchecked` | the process starts with this log |
//! | `Unchecked` | `Complete` | the log is empty, reaches the high watermark without a gap, or has a recent stamp at its first gap |
//! | `Unchecked` | `Stale` | it has no such stamp |
//! | `Stale` | `Complete` | the log was discarded |
//! | any | `Complete` | the replica is a confirmed leader, so that its log is the standard |

use std::ops::Range;

use crate::assignment::Assignment;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};

/// A stamp is renewed this many times per `delete.retention.ms`.
const STAMPS_PER_RETENTION: i64 = 8;

/// At `time`, the log was complete and reached `offset`. A tombstone that it lacks could therefore expire only `delete_retention_ms` later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncStamp {
    pub time: TimestampMs,
    pub offset: Offset,
    pub delete_retention_ms: i64,
}

impl SyncStamp {
    /// `current` describes the log now. Half of the retention is the margin for the clocks of other brokers.
    pub fn covers(self, current: Self) -> bool {
        let retention_ms = self.delete_retention_ms.min(current.delete_retention_ms);
        let age_ms = current.time.0.saturating_sub(self.time.0);
        (0..retention_ms / 2).contains(&age_ms) && current.offset >= self.offset
    }

    pub fn to_fields(self) -> [i64; 3] {
        [self.time.0, self.offset.0, self.delete_retention_ms]
    }

    pub fn from_fields([time, offset, delete_retention_ms]: [i64; 3]) -> Self {
        Self {
            time: TimestampMs(time),
            offset: Offset(offset),
            delete_retention_ms,
        }
    }
}

/// A fetch response, before its append.
#[derive(Debug, Clone)]
pub struct Fetched {
    pub log: Range<Offset>,
    pub high_watermark: Offset,
    /// The end of the response's batches, or of the log if it has none.
    pub end: Offset,
    /// Compaction has removed records from the response's range.
    pub has_gap: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyCheck {
    Unchecked,
    Stale,
    /// `stamped` is the time of this process's last stamp.
    Complete {
        stamped: Option<TimestampMs>,
    },
}

/// The copy into an empty log. Other replicas may have expired tombstones before it began, so only one leader's log is a safe source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FirstCopy {
    #[default]
    Done,
    InTerm(LeaderEpoch),
    AfterLeaderChange,
}

impl FirstCopy {
    /// Returns whether the log is stale: it may have records whose tombstones or markers the new leader lacks.
    pub fn on_fetched(&mut self, term: LeaderEpoch, fetched: &Fetched) -> bool {
        *self = match *self {
            _ if fetched.log.is_empty() => Self::InTerm(term),
            Self::InTerm(first) if first != term => Self::AfterLeaderChange,
            other => other,
        };
        let is_stale = *self == Self::AfterLeaderChange && fetched.has_gap;
        if !is_stale && fetched.end >= fetched.high_watermark {
            *self = Self::Done;
        }
        is_stale
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Append,
    /// Report a loss, and append nothing until the controller no longer relies on this log.
    Leave,
    /// Keep the log as it is, because an unconfirmed leader may need it.
    Wait,
    /// Save the log as a stray, and fetch from the leader's log start offset.
    Recopy,
}

impl CopyCheck {
    pub const COMPLETE: Self = Self::Complete { stamped: None };

    /// `is_covered` reads the log's stamp, and returns `SyncStamp::covers`. It is called at most once per process, unless it fails.
    pub fn on_fetched<E>(
        self,
        fetched: &Fetched,
        is_covered: impl FnOnce() -> Result<bool, E>,
    ) -> Result<Self, E> {
        if self != Self::Unchecked {
            return Ok(self);
        }
        let is_complete = match fetched.has_gap {
            _ if fetched.log.is_empty() => true,
            true => is_covered()?,
            false => fetched.end >= fetched.high_watermark,
        };
        Ok(match (is_complete, fetched.has_gap) {
            (true, _) => Self::COMPLETE,
            (false, true) => Self::Stale,
            (false, false) => Self::Unchecked,
        })
    }

    /// A stale log is never continued. After a restart or in a repair, only its short length reveals it.
    pub fn action(self, assignment: &Assignment) -> Action {
        if self != Self::Stale {
            Action::Append
        } else if assignment.is_unconfirmed() {
            Action::Wait
        } else if assignment.is_electable() {
            Action::Leave
        } else {
            Action::Recopy
        }
    }

    /// Returns whether to store `current` as the log's stamp.
    pub fn take_stamp(&mut self, current: SyncStamp, is_confirmed_leader: bool) -> bool {
        let fresh_ms = 0..current.delete_retention_ms / STAMPS_PER_RETENTION;
        let is_due = match *self {
            Self::Complete { stamped } => {
                stamped.is_none_or(|at| !fresh_ms.contains(&current.time.0.saturating_sub(at.0)))
            }
            Self::Unchecked | Self::Stale => is_confirmed_leader,
        };
        if is_due {
            let stamped = Some(current.time);
            *self = Self::Complete { stamped };
        }
        is_due
    }

    /// The stamp that `take_stamp` granted was not stored, so the next one is due at once.
    pub fn on_stamp_failed(&mut self) {
        if let Self::Complete { stamped } = self {
            *stamped = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::{CommitRule, Membership};

    #[test]
    fn a_stamp_covers_half_of_the_shorter_retention() {
        let stamp = SyncStamp::from_fields([1000, 10, 100]);
        for (current, expected) in [
            ([1049, 10, 100], true),
            ([1050, 10, 100], false),
            ([1050, 10, 999], false),
            ([1010, 10, 20], false),
            ([999, 10, 100], false),
            ([1000, 9, 100], false),
        ] {
            assert_eq!(
                stamp.covers(SyncStamp::from_fields(current)),
                expected,
                "{current:?}"
            );
        }
    }

    #[test]
    fn a_stale_log_is_discarded_only_when_nobody_relies_on_it() {
        for (membership, commit_rule, expected) in [
            (Membership::OutOfSync, CommitRule::Isr, Action::Recopy),
            (Membership::InSync, CommitRule::Isr, Action::Leave),
            (Membership::Eligible, CommitRule::QuorumSet, Action::Leave),
            (Membership::OutOfSync, CommitRule::Unconfirmed, Action::Wait),
            (Membership::InSync, CommitRule::Unconfirmed, Action::Wait),
        ] {
            let assignment = Assignment {
                membership,
                commit_rule,
                ..Assignment::UNKNOWN
            };
            assert_eq!(CopyCheck::Stale.action(&assignment), expected);
            assert_eq!(CopyCheck::COMPLETE.action(&assignment), Action::Append);
        }
    }
}
