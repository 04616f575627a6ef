//! The requests and tasks that wait for a partition's progress. Owned by the partition and protected by its lock.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::{Notify, oneshot};

use super::CommitOutcome;
use super::unflushed_acks::UnflushedAcks;
use crate::fetch_waiter::FetchWaiter;
use crate::storage::write_window::WritePermit;
use dohle_base::error::ErrorCode;
use dohle_base::types::Offset;
use dohle_host::wakeups::{Wakeup, wake};

#[derive(Debug)]
pub(super) struct Waiters {
    /// Waiters for the high watermark or, on a follower, for the flush.
    commits: VecDeque<(Offset, oneshot::Sender<CommitOutcome>)>,
    /// Consumers' fetches.
    pub(super) readers: Vec<Arc<FetchWaiter>>,
    /// The last stable offset of which the readers were last notified.
    notified_last_stable: Offset,
    /// The records that readers must wait for.
    pub(super) unflushed_acks: Option<UnflushedAcks>,
    /// The fetcher that waits for the next flush of this follower.
    pub(super) flush_listener: Option<Arc<Notify>>,
    /// Each is released when the log is durable up to its offset.
    pub(super) write_permits: Vec<(Offset, WritePermit)>,
}

impl Waiters {
    pub(super) fn new(last_stable: Offset) -> Self {
        Self {
            commits: VecDeque::new(),
            readers: Vec::new(),
            notified_last_stable: last_stable,
            unflushed_acks: None,
            flush_listener: None,
            write_permits: Vec::new(),
        }
    }

    /// Adds a waiter after all others. Only a retry of an earlier batch has a lower `target` than they have, and it waits for them too.
    pub(super) fn wait_for(&mut self, target: Offset) -> oneshot::Receiver<CommitOutcome> {
        let (sender, receiver) = oneshot::channel();
        self.commits.push_back((target, sender));
        receiver
    }

    /// Adds a reader's waiter, which may precede others, and which may be abandoned.
    pub(super) fn insert(&mut self, target: Offset) -> oneshot::Receiver<CommitOutcome> {
        if self.commits.len() == self.commits.capacity() {
            self.commits.retain(|(_, waiter)| !waiter.is_closed());
        }
        let (sender, receiver) = oneshot::channel();
        let at = self.commits.partition_point(|(end, _)| *end <= target);
        self.commits.insert(at, (target, sender));
        receiver
    }

    /// Completes the waiters whose target offset is at most `reached`.
    pub(super) fn complete_commits(&mut self, reached: Offset) {
        while let Some((_, sender)) = self.commits.pop_front_if(|(target, _)| *target <= reached) {
            wake(Wakeup::Success(sender));
        }
    }

    /// Fails all waiters for a commit or a flush.
    pub(super) fn fail_commits(&mut self, code: ErrorCode) {
        for (_, sender) in self.commits.drain(..) {
            let _ = sender.send(Err(code));
        }
        self.notify_flush_listener();
    }

    pub(super) fn notify_flush_listener(&mut self) {
        if let Some(listener) = self.flush_listener.take() {
            wake(Wakeup::Notify(listener));
        }
    }

    /// Wakes `read_committed` readers if the last stable offset has moved.
    pub(super) fn notify_last_stable(&mut self, last_stable: Offset) {
        if std::mem::replace(&mut self.notified_last_stable, last_stable) != last_stable {
            for reader in &self.readers {
                reader.on_last_stable_advanced();
            }
        }
    }
}
