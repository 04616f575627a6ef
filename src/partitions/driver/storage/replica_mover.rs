//! Moves logs between this broker's log directories, like Kafka's `ReplicaAlterLogDirsManager` and its threads.
//!
//! `num.replica.alter.log.dirs.threads` threads share one queue. Each takes the next partition, performs one step of its move, and requeues
//! it. Their combined rate is limited to `replica.alter.log.dirs.io.max.bytes.per.second`. A move that has caught up is reported to the
//! controller before the swap (KIP-858); from then on, the log is expected in the new directory.
//!
//! Invariant: a partition has at most one `Move`, even if its move is canceled and started again. A second thread could resume flushes during a swap.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::directory_assignments::NotAssigned;
use crate::partition::Partition;
use crate::partition::moving::{FutureLog, MoveError, Swap};
use crate::partitions::Partitions;
use dohle_base::disk::{Refused, is_disk_full, is_process_limit};
use dohle_base::memory::{Purpose, budget};
use dohle_base::types::TimestampMs;
use dohle_controller::command::DirectoryAssignment;
use dohle_controller::records::DirectoryId;
use dohle_log::integrity::DamagedRange;
use dohle_log::{CheckpointKind, NeedsRecovery};

const PIECE_BYTES: usize = 1 << 20;
/// The pause after a temporary error, such as a full disk or an unavailable controller.
const BACKOFF: Duration = Duration::from_secs(1);
/// The wait before retrying a swap while the log is in use. It is about the duration of a flush.
const IN_USE_WAIT: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Move {
    pub(super) partition: Arc<Partition>,
    due: Instant,
    /// The copy that the last step worked on.
    future: Weak<FutureLog>,
    /// The controller knows the directory of `future`.
    assigned: bool,
    /// The last step stopped at damage, and that has been logged.
    awaits_repair: bool,
}

impl Move {
    /// False if the move has been canceled or restarted since the last step began.
    fn is_current(&self) -> bool {
        let future = self.partition.future();
        future.is_some_and(|future| Arc::downgrade(&future).ptr_eq(&self.future))
    }
}

#[derive(Debug, Default)]
struct Queue {
    moves: VecDeque<Move>,
    /// The addresses of the partitions with a queued or running `Move`, and whether each was added again since its last step began.
    is_restarted: HashMap<usize, bool>,
    stopping: bool,
    /// When the throttle time for the bytes copied so far ends.
    paid: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct ReplicaMover {
    queue: Mutex<Queue>,
    changed: Condvar,
}

/// The parts of the node that a step needs.
pub struct MoveContext<'a> {
    pub partitions: &'a Partitions,
    pub now: TimestampMs,
    pub bytes_per_second: i64,
    pub assign: &'a dyn Fn(DirectoryAssignment) -> Result<(), NotAssigned>,
}

#[derive(Debug, PartialEq, Eq)]
enum StepOutcome {
    RetryAfter(Duration),
    Over,
}

/// Damage in the copy does not count, because nothing repairs it.
fn is_damage_in_source(error: &std::io::Error, partition: &Partition) -> bool {
    DamagedRange::of(error)
        .is_some_and(|range| partition.with_log(|log| range.file.starts_with(log.directory())))
}

impl ReplicaMover {
    pub fn add(&self, partition: Arc<Partition>) {
        let (mut queue, key) = (self.queue.lock(), Arc::as_ptr(&partition).addr());
        if queue.is_restarted.insert(key, true).is_some() {
            // The new move must not inherit the throttle delay of the canceled one.
            let is_same = |queued: &&mut Move| Arc::ptr_eq(&queued.partition, &partition);
            if let Some(queued) = queue.moves.iter_mut().find(is_same) {
                queued.due = Instant::now();
                self.changed.notify_one();
            }
            return;
        }
        queue.moves.push_back(Move {
            partition,
            future: Weak::new(),
            due: Instant::now(),
            assigned: false,
            awaits_repair: false,
        });
        self.changed.notify_one();
    }

    pub fn stop(&self) {
        self.queue.lock().stopping = true;
        self.changed.notify_all();
    }

    /// Runs one step of the next move, even if it is not due yet.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn step_next(&self, context: &MoveContext<'_>) {
        let next = self.queue.lock().moves.pop_front();
        if let Some(next) = next {
            self.step(next, context);
        }
    }

    pub(super) fn take_next(&self) -> Option<Move> {
        let mut queue = self.queue.lock();
        loop {
            if queue.stopping {
                return None;
            }
            let now = Instant::now();
            if let Some(at) = queue.moves.iter().position(|next| next.due <= now) {
                return queue.moves.remove(at);
            }
            match queue.moves.iter().map(|next| next.due).min() {
                Some(due) => {
                    self.changed.wait_until(&mut queue, due);
                }
                None => self.changed.wait(&mut queue),
            }
        }
    }

    pub(super) fn step(&self, mut next: Move, context: &MoveContext<'_>) {
        let key = Arc::as_ptr(&next.partition).addr();
        self.queue.lock().is_restarted.insert(key, false);
        let awaited_repair = std::mem::take(&mut next.awaits_repair);
        let wait = match self.try_step(&mut next, context) {
            Ok(StepOutcome::Over) => return self.finish(next.partition),
            Err(MoveError::Over) => {
                context.partitions.report_directory(&next.partition);
                return self.finish(next.partition);
            }
            Ok(StepOutcome::RetryAfter(wait)) => wait,
            Err(MoveError::Io(error)) if is_disk_full(&error) || is_process_limit(&error) => {
                BACKOFF
            }
            Err(MoveError::Io(error)) if NeedsRecovery::is_cause_of(&error) => BACKOFF,
            Err(MoveError::Io(error)) if is_damage_in_source(&error, &next.partition) => {
                next.partition.collect_damage();
                next.awaits_repair = true;
                if !awaited_repair {
                    dohle_base::warn!(partition = %next.partition, %error, "replica move is waiting for a log repair");
                }
                BACKOFF
            }
            Err(MoveError::Io(error)) => {
                // A cancellation deletes the copy, which can fail a step in progress.
                if next.is_current() {
                    // A directory failure is reported separately, by the directory.
                    dohle_base::error!(partition = %next.partition, %error, "failed to move replica to another log directory");
                    next.partition.cancel_move();
                }
                context.partitions.report_directory(&next.partition);
                return self.finish(next.partition);
            }
        };
        if wait > IN_USE_WAIT {
            next.partition.resume_flushes();
        }
        let is_swap_pending = next.partition.is_swap_pending();
        let mut queue = self.queue.lock();
        let is_restarted = queue.is_restarted.get(&key) == Some(&true);
        next.due = Instant::now() + if is_restarted { Duration::ZERO } else { wait };
        match is_swap_pending {
            // The swap blocks acknowledgments, so it must not wait for the steps of all other moves.
            true => queue.moves.push_front(next),
            false => queue.moves.push_back(next),
        }
        self.changed.notify_one();
    }

    /// Removes the partition, unless another move began during its last step.
    fn finish(&self, partition: Arc<Partition>) {
        let key = Arc::as_ptr(&partition).addr();
        let is_restarted = self.queue.lock().is_restarted.remove(&key);
        if is_restarted == Some(true) {
            self.add(partition);
        }
    }

    fn try_step(
        &self,
        next: &mut Move,
        context: &MoveContext<'_>,
    ) -> Result<StepOutcome, MoveError> {
        let partition = &next.partition;
        let future = partition.future().ok_or(MoveError::Over)?;
        let previous = std::mem::replace(&mut next.future, Arc::downgrade(&future));
        next.assigned &= previous.ptr_eq(&next.future);
        let dir = &future.place.dir;
        // A pending swap blocks acknowledgments, and has little left to copy.
        if !partition.is_swap_pending() && !dir.space().claim_for_copy(PIECE_BYTES as u64)
            || dir.space().refused() > Refused::Nobody
        {
            dir.space().on_copy_paused();
            return Ok(StepOutcome::RetryAfter(BACKOFF));
        }
        let _buffer = budget().charge(Purpose::Storage, PIECE_BYTES);
        let copied = partition.copy_to_future(PIECE_BYTES, context.now)?;
        if copied > 0 {
            let delay = self.throttle_delay(copied, context.bytes_per_second);
            // A pending swap blocks acknowledgments, so it must not wait for a pause in the appends.
            if !partition.is_swap_pending() {
                return Ok(StepOutcome::RetryAfter(delay));
            }
        }
        partition.flush_future()?;
        if !next.assigned {
            let Some(directory) = dir.id() else {
                return Err(MoveError::Over);
            };
            let assignment = DirectoryAssignment {
                topic_id: partition.topic_id,
                partition: partition.index,
                directory: DirectoryId(directory.0),
            };
            if let Err(error) = (context.assign)(assignment) {
                dohle_base::warn!(%partition, %error, "failed to report a replica's new log directory to the controller");
                return Ok(StepOutcome::RetryAfter(BACKOFF));
            }
            next.assigned = true;
        }
        if !next.is_current() {
            return Err(MoveError::Over);
        }
        match partition.swap_with_future(context.partitions.logs(), context.now)? {
            Swap::Done => {
                // Write the checkpoints now. After a crash, a copy is recovered in full, but the current log should be recovered only from its
                // recovery point.
                for kind in CheckpointKind::ALL {
                    context.partitions.checkpoint_dir(kind, dir.path());
                }
                dohle_base::info!(%partition, dir = %dir.path().display(), "moved replica to another log directory");
                Ok(StepOutcome::Over)
            }
            Swap::InUse => Ok(StepOutcome::RetryAfter(IN_USE_WAIT)),
            Swap::Behind => Ok(StepOutcome::RetryAfter(Duration::ZERO)),
        }
    }

    /// Returns the delay that keeps the copying within `bytes_per_second`.
    fn throttle_delay(&self, bytes: u64, bytes_per_second: i64) -> Duration {
        let Some(rate) = u64::try_from(bytes_per_second)
            .ok()
            .filter(|rate| *rate > 0)
        else {
            return Duration::ZERO;
        };
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let now = Instant::now();
        let mut queue = self.queue.lock();
        let from = queue.paid.map_or(now, |paid| paid.max(now));
        let paid = from.checked_add(cost).unwrap_or(from);
        queue.paid = Some(paid);
        paid - now
    }
}

#[cfg(test)]
mod tests;
