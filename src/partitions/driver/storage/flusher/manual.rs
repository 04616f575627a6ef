//! A flusher without threads, for simulations: the caller takes the steps of each thread.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, LazyLock};

use super::file_flushes::{Disk, FileFlushes};
use super::rounds::Rounds;
use super::{Flusher, Queue};
use crate::partition::Partition;
use dohle_base::metrics::Metrics;
use dohle_base::state_machine::Tick;
use dohle_host::monotonic_clock;

/// Never read.
static METRICS: LazyLock<Arc<Metrics>> = LazyLock::new(|| Arc::new(Metrics::new([]).unwrap()));

pub struct ManualFlusher {
    pub(super) flusher: Arc<Flusher>,
    pub(super) rounds: Rounds,
    pub(super) disk: Arc<Disk>,
}

impl ManualFlusher {
    /// The journal files are created immediately.
    pub fn new(flusher: Arc<Flusher>) -> io::Result<Self> {
        // Metric samples accumulate until the upkeep. It visits every histogram, so only every 256th start runs it.
        static STARTS: AtomicU8 = AtomicU8::new(0);
        if STARTS.fetch_add(1, Ordering::Relaxed) == u8::MAX {
            METRICS.run_upkeep();
        }
        let mut rounds = Rounds::default();
        if let Some(journal) = &flusher.journal {
            rounds.files.prepare_now(journal)?;
        }
        Ok(Self {
            disk: Disk::new(&METRICS, 1),
            flusher,
            rounds,
        })
    }

    /// Makes the queued partitions durable. The segment writer takes one step first, so new tails stay in memory.
    pub fn round(&mut self) {
        self.step_segment_writer(monotonic_clock());
        self.journal_round();
        while self.step_file_flushes() {}
    }

    pub(super) fn journal_round(&mut self) {
        let dirty = std::mem::take(&mut self.flusher.queue.lock().dirty);
        self.rounds.run(&self.flusher, dirty, &self.disk);
    }

    pub(super) fn step_file_flushes(&self) -> bool {
        FileFlushes::step(
            &mut self.flusher.files.queue.lock(),
            &self.disk,
            &self.flusher.monitor.flushes,
        )
    }

    pub(super) fn step_segment_writer(&self, now: Tick) -> bool {
        let writer = &self.flusher.segments;
        writer
            .step(&mut writer.state.lock(), &self.disk, now)
            .is_ok()
    }
}

/// Pretends that a truncation was persisted.
pub fn mark_truncation_persisted(partition: &Partition) {
    if partition.take_truncation().is_some() {
        partition.cut_settled();
    }
}

impl Drop for ManualFlusher {
    /// Breaks the reference cycle between queued partitions and their flusher.
    fn drop(&mut self) {
        *self.flusher.queue.lock() = Queue::default();
        *self.flusher.files.queue.lock() = Default::default();
    }
}
