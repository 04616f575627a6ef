//! Lets readers wait for records that were acknowledged before their flush.
//!
//! With one in-sync replica, Kafka's high watermark includes every record that was acknowledged with `acks=1`. dohle's high watermark waits for the
//! flush, so a request that reports or uses the end offset waits for that flush too.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Partition, State};
use dohle_base::types::Offset;

/// After this long without a flush, readers stop waiting. A stalled disk must not delay the other partitions of every fetch.
const STALLED_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(super) struct UnflushedAcks {
    pub(super) end: Offset,
    /// The high watermark has had this value at least since `since`, although a flush was due.
    high_watermark: Offset,
    since: Instant,
}

impl State {
    /// Called after an append whose response does not wait for the commit.
    pub(super) fn on_early_ack(&mut self) {
        let (end, high_watermark) = (self.log.log_end_offset(), self.high_watermark);
        if high_watermark < end && self.commits_alone() {
            let earlier = self
                .waiters
                .unflushed_acks
                .filter(|acks| acks.high_watermark == high_watermark);
            let since = earlier.map_or_else(Instant::now, |acks| acks.since);
            self.waiters.unflushed_acks = Some(UnflushedAcks {
                end,
                high_watermark,
                since,
            });
        }
    }

    /// Whether the high watermark depends only on this node's disk.
    fn commits_alone(&self) -> bool {
        let replicated = self.role.followers();
        self.role.leads()
            && replicated.is_none_or(|leading| leading.replicas.isr().len() == 1)
            && !self.is_under_min_isr()
    }

    fn acks_beyond(&self, offset: Offset) -> Option<UnflushedAcks> {
        self.waiters
            .unflushed_acks
            .filter(|acks| acks.end > offset && self.commits_alone())
    }
}

impl Partition {
    /// Whether a reader that has seen this high watermark has missed acknowledged records.
    pub(crate) fn has_acks_beyond(&self, high_watermark: Offset) -> bool {
        self.state
            .lock_while_detached()
            .acks_beyond(high_watermark)
            .is_some()
    }

    /// How long acknowledged records have waited without any progress of the high watermark.
    pub(crate) fn flush_delay(&self) -> Duration {
        let state = self.state.lock_while_detached();
        state
            .waiters
            .unflushed_acks
            .filter(|acks| acks.high_watermark == state.high_watermark)
            .map_or(Duration::ZERO, |acks| acks.since.elapsed())
    }

    /// Returns a wait for the flush of the records that are acknowledged now, or `None` if they are readable. The wait returns false if the disk
    /// has stalled. It also ends with the leadership term.
    pub fn flush_of_acks(&self) -> Option<impl Future<Output = bool> + Send + use<>> {
        let mut state = self.state.lock_while_detached();
        let acks = state.acks_beyond(state.high_watermark)?;
        let since = match acks.high_watermark == state.high_watermark {
            true => acks.since,
            false => Instant::now(),
        };
        let high_watermark = state.high_watermark;
        state.waiters_mut().unflushed_acks = Some(UnflushedAcks {
            high_watermark,
            since,
            ..acks
        });
        let flushed = state.waiters_mut().insert(acks.end);
        Some(async move { timeout_at(since + STALLED_AFTER, flushed).await.is_ok() })
    }
}
