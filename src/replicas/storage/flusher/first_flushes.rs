//! Runs the first flushes of many logs in the background, outside the regular flush rounds.
//!
//! A log's first flush after startup or a segment roll writes and renames small files, which the journal cannot do. Thousands of these
//! flushes take seconds and must not delay other partitions. Invariant: the regular rounds skip a partition while it is queued here.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Flusher, Round, SYNC_THREADS, flush_files};
use crate::partition::Partition;
use dohle_base::disk::storage::FileSystem;
use dohle_base::metrics::Metrics;
use dohle_log::flushed_together;

#[derive(Debug, Default)]
pub(super) struct FirstFlushes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The partitions that are waiting or being flushed, identified by memory address. A thread is in `flush` while this set is not empty.
    here: HashSet<usize>,
    waiting: Vec<Arc<Partition>>,
    /// Partitions that were appended to meanwhile.
    again: Vec<Arc<Partition>>,
}

fn address(partition: &Arc<Partition>) -> usize {
    Arc::as_ptr(partition) as usize
}

impl FirstFlushes {
    /// Removes the partitions that need their first flush from a round, unless there are few. Returns true if the caller must start `flush`.
    pub(super) fn take_from(&self, dirty: &mut Vec<Arc<Partition>>) -> bool {
        let mut state = self.0.lock();
        let is_idle = state.here.is_empty();
        if is_idle && dirty.len() <= SYNC_THREADS {
            return false;
        }
        let State {
            here,
            waiting,
            again,
        } = &mut *state;
        again.extend(dirty.extract_if(.., |partition| here.contains(&address(partition))));
        let mut new: Vec<_> = dirty
            .extract_if(.., |partition| partition.needs_first_flush())
            .collect();
        if is_idle && new.len() <= SYNC_THREADS {
            dirty.append(&mut new);
            return false;
        }
        waiting.extend(
            new.into_iter()
                .filter(|partition| here.insert(address(partition))),
        );
        is_idle
    }

    /// Runs until no partition is waiting. Blocks on the disk.
    pub(super) fn flush(
        &self,
        of: &Flusher,
        file_system: Option<&dyn FileSystem>,
        metrics: &Metrics,
    ) {
        let mut state = self.0.lock();
        while !state.waiting.is_empty() {
            let count = state.waiting.len().min(flushed_together());
            let next: Vec<_> = state.waiting.drain(..count).collect();
            drop(state);
            flush_files(
                Round::begin(of, next.clone(), 0).files,
                file_system,
                metrics,
            );
            state = self.0.lock();
            let State { here, again, .. } = &mut *state;
            for partition in &next {
                here.remove(&address(partition));
            }
            let free = again.extract_if(.., |one| !here.contains(&address(one)));
            free.for_each(|partition| of.enqueue(partition));
        }
    }
}
