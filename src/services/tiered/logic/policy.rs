//! Decides what to upload and what to delete, from a snapshot of a partition that this broker leads. The rules are Kafka's (KIP-405, KIP-950, KIP-1241).

use std::ops::Range;
use std::sync::Arc;

use crate::list::Segment;
use crate::{TierChange, TierHead};
use dohle_base::config::TopicConfig;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};

/// The value of `local.retention.*` that means "the same as `retention.*`".
const TOTAL_RETENTION: i64 = -2;
/// The value of `remote.copy.lag.*` that means "the same as `local.retention.*`".
const LOCAL_RETENTION: i64 = -1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalSegment {
    pub start: Offset,
    pub end: Offset,
    pub bytes: u64,
    /// The largest record timestamp, or the time of the last write if that timestamp is missing or in the future.
    pub written: TimestampMs,
}

impl LocalSegment {
    /// The result is an estimate if `offset` is inside the segment.
    fn bytes_from(&self, offset: Offset) -> u64 {
        let count = |start: Offset| u128::try_from(self.end.0 - start.0).unwrap_or(0);
        let bytes =
            u128::from(self.bytes) * count(offset.max(self.start)) / count(self.start).max(1);
        u64::try_from(bytes).unwrap_or(self.bytes)
    }
}

/// While no other clock confirms the wall clock, the records' ages are observed at this interval.
const AGE_INTERVAL_MS: i64 = 5_000;

/// The offsets below which the leader has stored all records for `retention.ms`, and for `local.retention.ms`.
#[derive(Debug, Clone, Copy, Default)]
pub struct AgedOffsets {
    pub total: Offset,
    pub local: Offset,
}

#[derive(Debug, Clone)]
pub struct LeaderView {
    /// The first epoch of the leadership term.
    pub leader_epoch: LeaderEpoch,
    /// The time by which segments expire.
    pub now: TimestampMs,
    /// How far the wall clock is ahead of `now`.
    pub wall_lead_ms: i64,
    /// Below these offsets, the records' age on the monotonic clock confirms the wall clock.
    pub aged: AgedOffsets,
    pub config: Arc<TopicConfig>,
    pub head: Option<Arc<TierHead>>,
    pub local_start: Offset,
    pub last_stable_offset: Offset,
    /// The last segment is the active one.
    pub segments: Vec<LocalSegment>,
    /// The modification time of the first segment, if it has expired and the storage keeps such times.
    pub first_modified: Option<TimestampMs>,
    /// The offset below which the local segments exceed `retention.ms`.
    pub expired_below: Offset,
    /// The offset below which the local segments alone exceed `retention.bytes`.
    pub oversized_below: Offset,
    /// Retention keeps the records from this offset on for the topic's Iceberg table. The two offsets above already respect it.
    pub held_from: Option<Offset>,
}

/// A negative limit is unlimited.
fn exceeds(amount: i64, limit: i64) -> bool {
    limit >= 0 && amount > limit
}

fn reaches(amount: i64, limit: i64) -> bool {
    limit >= 0 && amount >= limit
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Whether a log lacks records of its tier, or has different records at their offsets. Both can happen after an unclean election or the loss of a
/// disk. `epoch_before` returns the leader epoch of the local record before an offset, if it is known.
pub fn is_behind_tier(
    head: &TierHead,
    log_end: Offset,
    epoch_before: impl FnOnce(Offset) -> Option<LeaderEpoch>,
) -> bool {
    let has_diverged = || {
        let list = head
            .live_list()
            .filter(|list| list.last_epoch != LeaderEpoch::UNKNOWN)?;
        Some(epoch_before(list.end)? != list.last_epoch)
    };
    log_end < head.end() || has_diverged() == Some(true)
}

impl LeaderView {
    /// The head, if the partition has a tier and is meant to keep it.
    pub fn active_head(&self) -> Option<&TierHead> {
        let head = self.head.as_deref();
        head.filter(|head| !head.is_retired && self.config.remote_storage_enable)
    }

    fn age_ms(&self, timestamp: TimestampMs) -> i64 {
        self.now.0.saturating_sub(timestamp.0)
    }

    /// Like `age_ms`, for records that end at `end`. `aged` is one of the `AgedOffsets`.
    fn witnessed_age_ms(&self, timestamp: TimestampMs, end: Offset, aged: Offset) -> i64 {
        let lead_ms = if end <= aged { self.wall_lead_ms } else { 0 };
        self.age_ms(timestamp).saturating_add(lead_ms)
    }

    /// The local retention limits by time and by size.
    pub fn local_retention(&self) -> (i64, i64) {
        let config = &self.config;
        let resolve = |local, total| {
            if local == TOTAL_RETENTION {
                total
            } else {
                local
            }
        };
        (
            resolve(config.local_retention_ms, config.retention_ms),
            resolve(config.local_retention_bytes, config.retention_bytes),
        )
    }

    /// Each local segment, with the size of the segments after it.
    fn with_later_bytes(&self) -> impl Iterator<Item = (&LocalSegment, i64)> {
        let mut later: u64 = self.segments.iter().map(|segment| segment.bytes).sum();
        self.segments.iter().map(move |segment| {
            later -= segment.bytes;
            (segment, signed(later))
        })
    }

    /// The change to the head that is due, if any, among those that need no access to the store. Retention therefore also works while the store is
    /// down.
    pub fn metadata_change(&self) -> Option<TierChange> {
        let head = self.head.as_deref().filter(|head| !head.is_retired);
        let head = match (head, self.config.remote_storage_enable) {
            (None, false) => return None,
            (None, true) => return Some(TierChange::Begin(self.local_start)),
            (Some(_), false) => return Some(TierChange::Retire),
            (Some(head), true) => head,
        };
        // The head does not show whether a remote segment lacks timestamps. Such a segment is older than the first local one.
        let is_tier_expired = head.live_list().is_none_or(|list| {
            let newest = list
                .max_timestamp
                .max(self.first_modified.unwrap_or(TimestampMs::NONE));
            exceeds(
                self.witnessed_age_ms(newest, list.end, self.aged.total),
                self.config.retention_ms,
            )
        });
        let expired_below = if is_tier_expired {
            self.expired_below
        } else {
            Offset::ZERO
        };
        let mut start = expired_below.max(self.oversized_below);
        if head.live_list().is_none() {
            // Records can be deleted locally while `Begin` is in flight, so advance to the local start. Otherwise the first upload would move the log
            // start offset back.
            start = start.max(self.local_start);
        }
        (start > head.start).then_some(TierChange::MoveStart(start))
    }

    /// The log start offset that retention requires, given the oldest remote segments. `None` if it is the current one.
    pub fn retention_start(&self, head: &TierHead, oldest: &[Segment]) -> Option<Offset> {
        let list = head.list.filter(|_| self.config.cleanup_policy.delete)?;
        let local = self
            .segments
            .iter()
            .map(|segment| segment.bytes_from(list.end));
        let mut remaining = list.bytes + local.sum::<u64>();
        let expired = oldest.iter().take_while(|segment| {
            remaining = remaining.saturating_sub(segment.bytes);
            exceeds(
                self.witnessed_age_ms(segment.retention_timestamp, segment.end, self.aged.total),
                self.config.retention_ms,
            ) || reaches(signed(remaining), self.config.retention_bytes)
        });
        expired
            .take_while(|segment| self.held_from.is_none_or(|held| segment.end <= held))
            .last()
            .map(|last| last.end)
            .filter(|start| *start > head.start)
    }

    /// The closed segments, or parts of them, that are due for upload. Their transactions are all decided.
    pub fn uploads(&self) -> Vec<LocalSegment> {
        let Some(head) = self
            .active_head()
            .filter(|_| !self.config.remote_log_copy_disable)
        else {
            return Vec::new();
        };
        let (retention_ms, retention_bytes) = self.local_retention();
        let resolve = |lag, retention| {
            if lag == LOCAL_RETENTION {
                retention
            } else {
                lag
            }
        };
        let lag_ms = resolve(self.config.remote_copy_lag_ms, retention_ms);
        let lag_bytes = resolve(self.config.remote_copy_lag_bytes, retention_bytes);
        let from = head.end().max(self.local_start);
        let closed = self
            .with_later_bytes()
            .take(self.segments.len().saturating_sub(1));
        let pending = closed.skip_while(|(segment, _)| segment.end <= from);
        let due = pending.take_while(|(segment, later)| {
            // An early upload does no harm, so the wall clock needs no witness.
            let age_ms = self
                .age_ms(segment.written)
                .saturating_add(self.wall_lead_ms)
                .max(0);
            segment.end <= self.last_stable_offset
                && (reaches(age_ms, lag_ms)
                    || reaches(*later, lag_bytes)
                    || lag_ms < 0 && lag_bytes < 0)
        });
        let part = |(segment, _): (&LocalSegment, i64)| LocalSegment {
            start: segment.start.max(from),
            bytes: segment.bytes_from(from),
            ..*segment
        };
        due.map(part).collect()
    }

    /// The oldest segments that exceed the local retention, whether they are in the bucket or not.
    fn locally_expired(&self) -> impl Iterator<Item = &LocalSegment> {
        let (limit_ms, limit_bytes) = self.local_retention();
        let expired = self.with_later_bytes().take_while(move |(segment, later)| {
            segment.end <= self.local_start
                || exceeds(
                    self.witnessed_age_ms(segment.written, segment.end, self.aged.local),
                    limit_ms,
                )
                || reaches(*later, limit_bytes)
        });
        expired.map(|(segment, _)| segment)
    }

    /// The local offsets that exceed the local retention and are in the bucket.
    pub fn releasable(&self) -> Option<Range<Offset>> {
        let head = self
            .active_head()
            .filter(|_| !self.config.remote_log_copy_disable)?;
        // A new leader's high watermark can stay below the end of the tier, and the log start offset cannot pass it.
        let limit = head.end().min(self.last_stable_offset);
        let tiered = self
            .locally_expired()
            .take_while(|segment| segment.end <= limit);
        let offsets = self.local_start.max(head.start)..tiered.last()?.end;
        (!offsets.is_empty()).then_some(offsets)
    }

    /// The time until a segment reaches an age limit, which can change the other results of this view. `oldest_remote` is the retention timestamp of
    /// the first remote segment.
    pub fn until_next_expiry_ms(&self, oldest_remote: Option<TimestampMs>) -> Option<i64> {
        let list = self.head.as_deref().and_then(TierHead::live_list);
        let local = self.segments.iter().map(|segment| segment.written);
        let times = local
            .chain(oldest_remote)
            .chain(self.first_modified)
            .chain(list.map(|list| list.max_timestamp));
        let limits = [
            self.config.retention_ms,
            self.local_retention().0,
            self.config.remote_copy_lag_ms,
        ];
        let remaining = times.flat_map(|time| {
            let limits = limits.into_iter().filter(|limit| *limit >= 0);
            limits.map(move |limit| limit.saturating_sub(self.age_ms(time)))
        });
        let observation = (self.wall_lead_ms > 0).then_some(AGE_INTERVAL_MS);
        remaining.filter(|ms| *ms >= 0).chain(observation).min()
    }

    /// Whether the active segment is all that remains to be uploaded, and exceeds the local retention.
    pub fn must_roll(&self) -> bool {
        let head = self
            .active_head()
            .filter(|_| !self.config.remote_log_copy_disable);
        head.zip(self.segments.last())
            .is_some_and(|(head, active)| {
                active.bytes > 0
                    && active.start <= head.end()
                    && self.locally_expired().last() == Some(active)
            })
    }
}

#[cfg(test)]
mod tests;
