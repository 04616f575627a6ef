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
use crate::replicas::partition::Partition;
use dohle_base::metrics::Metrics;

/// Nobody looks at them.
static METRICS: LazyLock<Arc<Metrics>> = LazyLock::new(|| Arc::new(Metrics::new([]).unwrap()));

pub struct FlusherByHand {
    flusher: Arc<Flusher>,
    journaling: Option<Journaling>,
}

impl FlusherByHand {
    /// Its journal is there from the start.
    pub fn new(flusher: Arc<Flusher>) -> io::Result<Self> {
        // They would be kept for ever.
        METRICS.run_upkeep();
        let journal = flusher.journal.clone();
        let mut journaling = journal.map(|journal| Journaling::new(journal, &METRICS));
        if let Some(journaling) = &mut journaling {
            for (which, file) in journaling.files.iter_mut().enumerate() {
                journaling.journal.preparation(which, true)()?;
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

/// As if it were written down that a log was cut.
pub fn forget_cut(partition: &Partition) {
    if partition.take_cut().is_some() {
        partition.cut_settled();
    }
}

impl Drop for FlusherByHand {
    /// What is queued keeps its partition, and that its flusher.
    fn drop(&mut self) {
        *self.flusher.queue.lock() = Queue::default();
        if let Some(settling) = self.journaling.as_mut().and_then(|one| one.settling.take()) {
            settling.give_up();
        }
    }
}
