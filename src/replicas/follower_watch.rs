//! Watches the partitions of a follower's fetch session across fetches, so that a fetch reads only those that have changed.
//!
//! The follower's connection owns the watch. `replication::active_partitions` decides what to read. Invariant: every partition of the session is
//! either active (the next fetch reads it), or has a registered waiter that makes it active when it changes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::fetch::{FetchResult, FetchTarget, found_bytes, must_not_wait};
use super::fetch_waiter::{ChangedPartitions, FetchWaiter};
use super::partition::Isolation;
use dohle_host::monotonic_clock;
use dohle_protocol::durable_offsets::DurableOffsets;
use dohle_replication::active_partitions::ActivePartitions;
use dohle_replication::fetch_session::{
    FetchKey, FetchPartition, FetchSession, FetchTopic, SessionRequest,
};

#[derive(Debug, Default)]
pub struct FollowerWatch {
    /// The session id and epoch of the last fetch.
    last_fetch: (i32, i32),
    active: ActivePartitions,
    changed: Arc<ChangedPartitions>,
    waiters: HashMap<FetchKey, Arc<FetchWaiter>>,
    /// The partitions that the last fetch listed as unflushed.
    unflushed: Vec<FetchKey>,
}

impl FollowerWatch {
    /// Starts a fetch. Unless it directly follows the previous one in the same session, it reads all partitions.
    pub fn begin(&mut self, request: &SessionRequest, unflushed: Option<&DurableOffsets>) {
        if self.last_fetch != (request.session_id, request.epoch.wrapping_sub(1)) {
            *self = Self::default();
        }
        self.last_fetch = (request.session_id, request.epoch);
        for key in &request.forgotten {
            self.waiters.remove(key);
        }
        let listed = unflushed.iter().flat_map(|listed| &listed.offsets);
        let listed = listed.map(|((topic, index), _)| (FetchTopic::Id(*topic), index.0));
        // A partition that is no longer listed has been flushed, so it has changed too.
        let previous = std::mem::replace(&mut self.unflushed, listed.collect());
        let named = request.partitions.iter().map(|(key, _)| key);
        let changed = named.chain(&self.unflushed).cloned().chain(previous);
        self.active.activate(changed);
    }

    pub fn to_read(
        &mut self,
        session: &FetchSession,
        max_wait: Duration,
    ) -> Vec<(FetchKey, FetchPartition)> {
        self.active.activate(self.changed.take());
        let max_wait_ms = i64::try_from(max_wait.as_millis()).unwrap_or(i64::MAX);
        self.active.to_read(session, monotonic_clock(), max_wait_ms)
    }

    /// Whether these results must be sent without waiting.
    pub fn is_ready(
        session: &FetchSession,
        targets: &[FetchTarget],
        results: &[FetchResult],
    ) -> bool {
        let left_out = targets.iter().filter(|target| target.is_left_out());
        let has_news = |(target, result): (&FetchTarget, &FetchResult)| {
            let (Ok(partition), Ok(outcome)) = (&target.partition, result) else {
                return false;
            };
            session.sent_high_watermark(&target.key) != Some(outcome.high_watermark)
                && partition.has_reading_followers()
        };
        found_bytes(results) > 0
            || targets.iter().zip(results).any(has_news)
            || must_not_wait(targets, results, Isolation::LogEnd)
            || left_out.count() == session.partition_count()
    }

    /// Registers waiters with the partitions that were read. A change between the read and the registration is not missed.
    pub fn watch(&mut self, targets: &[FetchTarget], results: &[FetchResult]) {
        for (target, result) in targets.iter().zip(results) {
            let (Ok(partition), Ok(outcome)) = (&target.partition, result) else {
                continue;
            };
            let waiter = self.waiters.entry(target.key.clone()).or_insert_with(|| {
                Arc::new(FetchWaiter::for_session(&self.changed, target.key.clone()))
            });
            match outcome.held_back {
                true => partition.unwatch(waiter),
                false => partition.watch(waiter, outcome),
            }
        }
    }

    /// Waits until a watched partition has changed, or all partitions must be read again.
    pub async fn wait(&self, max_wait: Duration) {
        let max_wait_ms = u64::try_from(max_wait.as_millis()).unwrap_or(u64::MAX);
        let wait = Duration::from_millis(self.active.wait_ms(monotonic_clock(), max_wait_ms));
        let _ = tokio::time::timeout(wait, self.changed.wait()).await;
    }

    /// Ends a fetch with the results that are sent to the follower.
    pub fn finish(&mut self, targets: &[FetchTarget], results: &[FetchResult]) {
        for (target, result) in targets.iter().zip(results) {
            if let Ok(outcome) = result
                && outcome.diverging.is_none()
                && !outcome.held_back
                && target.request.fetch_offset == outcome.log_end_offset
                && outcome.high_watermark == outcome.log_end_offset
            {
                self.watch(std::slice::from_ref(target), std::slice::from_ref(result));
                self.active.settle(&target.key);
            }
        }
    }
}
