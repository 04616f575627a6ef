//! The partition's side of flushing: hands unflushed data to the flusher and applies the result.
//!
//! Owned by the partition. The log directory's flusher calls it without holding the partition's lock.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Partition, State};
use crate::storage::descriptor_budget::warn_if_limit;
use crate::storage::flusher::Flusher;
use dohle_base::disk::{is_disk_full, is_process_limit};
use dohle_base::error::ErrorCode;
use dohle_base::types::Offset;
use dohle_log::{CheckpointDraft, FlushPoint, FlushWork, JournalPart, PartitionLog};

/// The retry delay for a flush that could not start for lack of resources.
const FLUSH_RETRY: Duration = Duration::from_secs(1);

/// The interval and number of attempts when waiting for space in order to release a journal file.
const SETTLE_WAIT: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1000 });
const SETTLE_ATTEMPTS: usize = 10;

/// How this flush makes a partition durable.
#[derive(Debug)]
pub(crate) enum FlushStep {
    Journal(JournalPart),
    Files(FlushWork),
}

impl Partition {
    /// Collects the unflushed data for the flusher `by`, or returns `None` if there is nothing to do.
    ///
    /// The journal is used if the data is at most `journal_bytes` and `by` serves the log's directory. It may serve another directory if the log has moved
    /// while it was queued.
    pub(crate) fn begin_flush(
        self: &Arc<Self>,
        by: Option<&Flusher>,
        journal_bytes: u32,
    ) -> Option<FlushStep> {
        self.begin(|state| {
            if state.flushes_held {
                // The partition stays marked as queued. When the swap ends, it is queued with the flusher of whichever directory then holds the log.
                return Ok(None);
            }
            let same = by.is_some_and(|by| std::ptr::eq(by, &*state.place.flusher));
            let journal_bytes = if same { journal_bytes } else { 0 };
            state.queued_to_flush = false;
            state.flush_timer = false;
            let end = state.log.log_end_offset();
            state.flushed_bytes.begin(end, state.appended_bytes);
            if journal_bytes > 0
                && let Some(part) = state.log.begin_journal(journal_bytes)?
            {
                return Ok(Some(FlushStep::Journal(part)));
            }
            Ok(state.log.begin_flush()?.map(FlushStep::Files))
        })
    }

    /// Collects the data that is durable only in the journal. This must succeed, because the journal file is about to be reused. Waits a
    /// limited time for space.
    pub(crate) fn begin_settling(self: &Arc<Self>) -> Option<FlushWork> {
        for attempt in 1.. {
            let mut state = self.state.lock();
            if state.closed.is_some() || !state.place.dir.is_online() {
                return None;
            }
            match state.log.begin_settling() {
                Ok(work) => return work,
                Err(error)
                    if attempt < SETTLE_ATTEMPTS
                        && (is_disk_full(&error) || is_process_limit(&error)) =>
                {
                    drop(state);
                    dohle_host::clock::sleep(SETTLE_WAIT);
                }
                Err(error) => {
                    state.flush_failed(&error);
                    return None;
                }
            }
        }
        None
    }

    fn begin<T>(
        self: &Arc<Self>,
        gather: impl FnOnce(&mut State) -> io::Result<Option<T>>,
    ) -> Option<T> {
        let mut state = self.state.lock();
        if state.closed.is_some() || !state.place.dir.is_online() {
            return None;
        }
        match gather(&mut state) {
            Ok(gathered) => gathered,
            // No fsync has been attempted, so nothing is lost.
            Err(error) if is_disk_full(&error) || is_process_limit(&error) => {
                if !warn_if_limit(&error) {
                    state.place.flusher.monitor().on_no_space();
                    dohle_base::warn!(partition = %self, %error, "failed to start a flush; retrying");
                }
                if let Some(due) = Instant::now().checked_add(FLUSH_RETRY) {
                    state.queued_to_flush = true;
                    state.place.flusher.enqueue_at(due, self);
                }
                None
            }
            Err(error) => {
                state.flush_failed(&error);
                None
            }
        }
    }

    /// Called when a flush of the segment files has finished.
    pub(crate) fn finish_flush(self: &Arc<Self>, point: FlushPoint, result: io::Result<()>) {
        let mut state = self.state.lock();
        state.place.flusher.monitor().flushes.step();
        match result {
            Ok(()) => {
                state.log.finish_flush(point);
                self.advance_high_watermark(&mut state);
            }
            // After a failed fsync, the data may never reach the disk, even if a retry succeeds.
            Err(error) => state.flush_failed(&error),
        }
    }

    pub(crate) fn finish_journal(self: &Arc<Self>, point: FlushPoint) {
        let mut state = self.state.lock();
        state.log.finish_journal(point);
        self.advance_high_watermark(&mut state);
    }

    /// Called when the journal did not accept the data, and nothing else has changed.
    pub(crate) fn abandon_journal(&self) {
        self.state.lock().log.abandon_flush();
    }

    /// Adds the partition's entry to its directory's checkpoint.
    pub fn add_to(&self, draft: &mut CheckpointDraft) {
        let state = self.state.lock();
        draft.add(&state.log, state.high_watermark);
    }

    /// Whether the records below `end` need nothing more from this node, and wait only for other replicas.
    pub fn waits_for_replicas(&self, end: Offset) -> bool {
        let state = self.state.lock();
        let here = !state.config.durable_acks || state.log.durable_offset() >= end;
        here && state.high_watermark < end
    }

    /// Flushes the segment files synchronously, bypassing the journal.
    pub fn flush(self: &Arc<Self>) {
        if let Some(FlushStep::Files(work)) = self.begin_flush(None, 0) {
            let point = work.up_to;
            self.finish_flush(point, work.run());
        }
    }

    pub(crate) fn journaled_bytes(&self) -> u64 {
        self.state.lock().log.journaled_bytes()
    }

    pub(crate) fn needs_first_flush(&self) -> bool {
        self.state.lock().log.needs_first_flush()
    }

    pub(crate) fn begin_last_flush(self: &Arc<Self>) -> Option<FlushWork> {
        self.begin(|state| state.log.begin_last_flush())
    }

    /// Flushes everything, and records a clean shutdown in the directory.
    pub fn close_clean(self: &Arc<Self>) -> io::Result<()> {
        self.close_by(PartitionLog::close_clean)
    }

    pub(crate) fn close_by(
        self: &Arc<Self>,
        close: fn(&mut PartitionLog) -> io::Result<()>,
    ) -> io::Result<()> {
        self.flush();
        let future = {
            let mut state = self.state.lock();
            state.close(ErrorCode::NotLeaderOrFollower);
            close(&mut state.log)?;
            state.future.take()
        };
        future.map_or(Ok(()), |future| future.close_clean())
    }

    /// `flush.ms` counts from the first unflushed record.
    pub(super) fn start_flush_timer(self: &Arc<Self>, state: &mut State) {
        if state.flush_timer || state.queued_to_flush || state.config.flush_ms == i64::MAX {
            return;
        }
        let wait = Duration::from_millis(u64::try_from(state.config.flush_ms).unwrap_or(0));
        // A deadline that overflows never expires.
        if let Some(due) = Instant::now().checked_add(wait) {
            state.flush_timer = true;
            state.place.flusher.enqueue_at(due, self);
        }
    }
}
