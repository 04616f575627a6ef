//! A flusher without threads, for simulations: the caller runs each round, and background work runs synchronously.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test code"
)]

use std::io;
use std::sync::{Arc, LazyLock};

use super::{Flusher, JournalFile, Journaling, Queue};
use crate::partition::Partition;
use dohle_base::metrics::Metrics;

/// Never read.
static METRICS: LazyLock<Arc<Metrics>> = LazyLock::new(|| Arc::new(Metrics::new([]).unwrap()));

pub struct ManualFlusher {
    flusher: Arc<Flusher>,
    journaling: Option<Journaling>,
}

impl ManualFlusher {
    /// The journal files are created immediately.
    pub fn new(flusher: Arc<Flusher>) -> io::Result<Self> {
        // Process the recorded metric samples, which would otherwise accumulate forever.
        METRICS.run_upkeep();
        let journal = flusher.journal.clone();
        let mut journaling = journal.map(|journal| Journaling::new(journal, &METRICS));
        if let Some(journaling) = &mut journaling {
            for (index, file) in journaling.files.iter_mut().enumerate() {
                journaling.journal.preparation(index, true)()?;
                *file = JournalFile::Ready;
            }
        }
        Ok(Self {
            flusher,
            journaling,
        })
    }

    /// Flushes what is queued.
    pub fn round(&mut self) {
        let dirty = std::mem::take(&mut self.flusher.queue.lock().dirty);
        if !dirty.is_empty() {
            self.flusher.round(dirty, &mut self.journaling, &METRICS);
        }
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
        if let Some(settling) = self
            .journaling
            .as_mut()
            .and_then(|journaling| journaling.settling.take())
        {
            settling.give_up();
        }
    }
}
