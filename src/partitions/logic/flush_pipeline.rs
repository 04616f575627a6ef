//! The follower's side of pipelined replication: which records are fetched but not yet durable, and whether the follower may fetch more.
//!
//! The fetcher task owns this state, next to the `Fetcher`. Invariant: every position given to the `Fetcher` is tracked here until it is durable. A
//! fetch either lists all tracked partitions with their durable offsets, or waits until none is left. A leader therefore never treats an unflushed
//! record as acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::fetcher::{FollowedPartition, Position};
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_protocol::durable_offsets::DurableOffset;

/// A fetcher pauses when this many of its bytes are unflushed. More would lengthen the flush rounds that other partitions wait for.
pub const MAX_UNFLUSHED_BYTES: usize = 16 << 20;

/// On a fast disk, a fetcher with fewer unflushed bytes than this waits for the flush before it fetches again. That saves messages, because the next
/// fetch also serves as the flush report.
pub const MIN_UNFLUSHED_BYTES: usize = 128 << 10;
/// From this flush time on, a fetcher never waits. Records that it fetched only after a flush would miss the next flush, which another fetcher starts at once.
const SLOW_FLUSH: Duration = Duration::from_micros(800);
/// A fetcher waits at most this long for such a flush, so that one slow log does not delay the others.
pub const MAX_FLUSH_WAIT_MS: i64 = 20;

/// The state of a follower's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlushProgress {
    /// All records below this offset are as durable as the topic requires.
    pub durable: Offset,
    pub log_end: Offset,
}

/// The result of [`FlushPipeline::refresh`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Refreshed {
    /// The durable offsets that have changed since the previous refresh.
    pub advanced: Vec<DurableOffset>,
    /// Partitions whose flush failed, or whose leadership term ended. Their positions must not be sent.
    pub lost: Vec<FollowedPartition>,
}

#[derive(Debug)]
struct Unflushed {
    leader_epoch: LeaderEpoch,
    /// `None` before the first refresh.
    durable: Option<Offset>,
    /// When `durable` last changed.
    since: Tick,
    /// The end offset and the size of each unflushed append.
    appends: VecDeque<(Offset, usize)>,
}

#[derive(Debug, Default)]
pub struct FlushPipeline {
    /// The leader has confirmed on the current connection that it reads durable offsets.
    is_confirmed: bool,
    flush_time: Duration,
    unflushed: BTreeMap<FollowedPartition, Unflushed>,
}

impl FlushPipeline {
    /// The next connection may reach a leader that runs a different release, so support for durable offsets must be confirmed again.
    pub fn on_disconnected(&mut self) {
        self.is_confirmed = false;
    }

    pub fn on_response(&mut self, is_confirmed: bool) {
        self.is_confirmed = is_confirmed;
    }

    /// Sets the usual duration of a flush on the follower's disk.
    pub fn set_flush_time(&mut self, flush_time: Duration) {
        self.flush_time = flush_time;
    }

    /// Tracks a new position, which was reached by appending `bytes`.
    pub fn track(&mut self, partition: FollowedPartition, position: Position, bytes: usize) {
        let entry = self.unflushed.entry(partition).or_insert(Unflushed {
            leader_epoch: position.leader_epoch,
            durable: None,
            since: Tick(0),
            appends: VecDeque::new(),
        });
        entry.leader_epoch = position.leader_epoch;
        // After a truncation, the removed records need no flush.
        entry.appends.retain(|(end, _)| *end <= position.offset);
        if bytes > 0 {
            entry.appends.push_back((position.offset, bytes));
        }
    }

    pub fn forget(&mut self, partition: FollowedPartition) {
        self.unflushed.remove(&partition);
    }

    /// Reads the progress of all tracked partitions. `progress` gets the leader epoch of the tracked position, and returns `None` if the
    /// partition no longer follows in that leadership term. Call this before every fetch, and after every flush.
    pub fn refresh(
        &mut self,
        now: Tick,
        mut progress: impl FnMut(FollowedPartition, LeaderEpoch) -> Option<FlushProgress>,
    ) -> Refreshed {
        let mut refreshed = Refreshed::default();
        self.unflushed.retain(|partition, entry| {
            let Some(log) = progress(*partition, entry.leader_epoch) else {
                refreshed.lost.push(*partition);
                return false;
            };
            entry.appends.retain(|(end, _)| *end > log.durable);
            if entry.durable.replace(log.durable) != Some(log.durable) {
                entry.since = now;
                refreshed.advanced.push((*partition, log.durable));
            }
            log.durable < log.log_end
        });
        refreshed
    }

    /// Whether all tracked records were durable at the last refresh.
    pub fn is_flushed(&self) -> bool {
        self.unflushed.is_empty()
    }

    /// When the next fetch may be sent, unless a flush completes earlier. `None` if the fetch must wait for a flush.
    pub fn fetch_due(&self) -> Option<Tick> {
        let Some(since) = self.unflushed.values().map(|entry| entry.since).min() else {
            return Some(Tick(0));
        };
        let appends = self.unflushed.values().flat_map(|entry| &entry.appends);
        match appends.map(|(_, bytes)| bytes).sum() {
            _ if !self.is_confirmed => None,
            0..MIN_UNFLUSHED_BYTES if self.flush_time < SLOW_FLUSH => {
                Some(since.plus_ms(MAX_FLUSH_WAIT_MS))
            }
            0..MAX_UNFLUSHED_BYTES => Some(Tick(0)),
            _ => None,
        }
    }

    /// The list to send with the next fetch, or `None` if that fetch is not due.
    pub fn for_fetch(&self, now: Tick) -> Option<Vec<DurableOffset>> {
        let listed = self.unflushed.iter();
        let listed =
            listed.map(|(partition, entry)| (*partition, entry.durable.unwrap_or(Offset::ZERO)));
        (self.fetch_due()? <= now).then(|| listed.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::{PartitionId, TopicId};

    const PARTITION: FollowedPartition = (TopicId::ZERO, PartitionId(0));

    fn append(pipeline: &mut FlushPipeline, end: i64, bytes: usize) {
        let position = Position {
            offset: Offset(end),
            log_start: Offset::ZERO,
            last_fetched_epoch: LeaderEpoch(1),
            leader_epoch: LeaderEpoch(1),
            alert: None,
        };
        pipeline.track(PARTITION, position, bytes);
    }

    /// Returns the offsets to report.
    fn refresh(pipeline: &mut FlushPipeline, durable: i64, log_end: i64) -> Vec<i64> {
        let refreshed = pipeline.refresh(Tick(100), |_, _| {
            Some(FlushProgress {
                durable: Offset(durable),
                log_end: Offset(log_end),
            })
        });
        refreshed
            .advanced
            .iter()
            .map(|(_, offset)| offset.0)
            .collect()
    }

    fn listed(pipeline: &FlushPipeline) -> Option<Vec<i64>> {
        let listed = pipeline.for_fetch(Tick(100))?;
        Some(listed.iter().map(|(_, offset)| offset.0).collect())
    }

    #[test]
    fn only_a_leader_that_confirmed_on_this_connection_is_sent_unflushed_positions() {
        let mut pipeline = FlushPipeline::default();
        append(&mut pipeline, 10, MIN_UNFLUSHED_BYTES);
        refresh(&mut pipeline, 4, 10);
        assert_eq!(listed(&pipeline), None);
        pipeline.on_response(true);
        assert_eq!(listed(&pipeline), Some(vec![4]));
        pipeline.on_disconnected();
        assert_eq!(listed(&pipeline), None);
        refresh(&mut pipeline, 10, 10);
        assert_eq!(listed(&pipeline), Some(vec![]));
    }

    #[test]
    fn a_small_append_waits_for_its_flush_unless_that_is_slow() {
        let mut pipeline = FlushPipeline::default();
        pipeline.on_response(true);
        append(&mut pipeline, 10, MIN_UNFLUSHED_BYTES - 1);
        refresh(&mut pipeline, 4, 10);
        assert_eq!(listed(&pipeline), None);
        let due = Tick(100).plus_ms(MAX_FLUSH_WAIT_MS);
        assert_eq!(pipeline.fetch_due(), Some(due));
        assert_eq!(pipeline.for_fetch(due), Some(vec![(PARTITION, Offset(4))]));
        pipeline.on_disconnected();
        assert_eq!(pipeline.for_fetch(due), None);
    }

    #[test]
    fn a_follower_with_a_slow_disk_fetches_while_it_flushes() {
        let mut pipeline = FlushPipeline::default();
        pipeline.set_flush_time(SLOW_FLUSH);
        append(&mut pipeline, 10, 1);
        refresh(&mut pipeline, 4, 10);
        assert_eq!(listed(&pipeline), None);
        pipeline.on_response(true);
        assert_eq!(listed(&pipeline), Some(vec![4]));
        append(&mut pipeline, 20, MAX_UNFLUSHED_BYTES);
        assert_eq!(listed(&pipeline), None);
    }

    #[test]
    fn each_flush_is_reported_once() {
        let mut pipeline = FlushPipeline::default();
        append(&mut pipeline, 10, 100);
        refresh(&mut pipeline, 0, 10);
        append(&mut pipeline, 20, 100);
        assert_eq!(refresh(&mut pipeline, 0, 20), [0_i64; 0]);
        assert_eq!(refresh(&mut pipeline, 10, 20), [10]);
        assert_eq!(refresh(&mut pipeline, 20, 20), [20]);
        assert_eq!(refresh(&mut pipeline, 20, 20), [0_i64; 0]);
    }

    #[test]
    fn fetching_pauses_at_the_limit_until_a_flush_or_a_truncation() {
        let mut pipeline = FlushPipeline::default();
        pipeline.on_response(true);
        append(&mut pipeline, 10, MAX_UNFLUSHED_BYTES / 2);
        append(&mut pipeline, 20, MAX_UNFLUSHED_BYTES / 2);
        refresh(&mut pipeline, 0, 20);
        assert_eq!(listed(&pipeline), None);
        refresh(&mut pipeline, 10, 20);
        assert_eq!(listed(&pipeline), Some(vec![10]));
        append(&mut pipeline, 30, MAX_UNFLUSHED_BYTES / 2);
        assert_eq!(listed(&pipeline), None);
        append(&mut pipeline, 20, 0);
        assert_eq!(listed(&pipeline), Some(vec![10]));
    }

    #[test]
    fn a_partition_whose_flush_failed_is_lost() {
        let mut pipeline = FlushPipeline::default();
        append(&mut pipeline, 10, 100);
        let refreshed = pipeline.refresh(Tick(100), |_, _| None);
        assert_eq!(refreshed.lost, [PARTITION]);
        assert!(refreshed.advanced.is_empty());
    }
}
