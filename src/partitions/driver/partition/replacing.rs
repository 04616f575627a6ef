//! Replaces a damaged compacted log with a copy of an intact replica's. See `dohle_log::integrity::Replacement`.
//!
//! Runs on a repair thread. The replica serves its old log until the swap, and the copy has the same offsets, so neither its role nor its fetcher
//! is affected.

use std::sync::Arc;
use std::time::Duration;

use super::{Partition, State};
use dohle_base::disk::is_disk_full;
use dohle_base::shortfall::Shortfall;
use dohle_base::types::{NodeId, Offset};
use dohle_host::wall_clock;
use dohle_log::LogManager;
use dohle_log::integrity::{ReplaceError, Replacement, ReplicaSource};

const FLUSH_POLL: Duration = Duration::from_millis(1);
/// The most polls for the end of a flush, during which no acknowledgment is sent.
const MAX_FLUSH_POLLS: usize = 2_000;

impl State {
    /// A follower that is copying this leader's log would not notice the swap, and could mix the two logs. It does notice a new leader, so the swap
    /// waits for the handover if `source` can take over.
    fn check_followers(&self, source: NodeId) -> Result<(), ReplaceError> {
        let mut heirs = (self.role.followers().into_iter()).flat_map(|own| own.replicas.heirs());
        match self.assignment.is_under_replicated && heirs.any(|heir| heir == source) {
            true => Err(ReplaceError::InUse),
            false => Ok(()),
        }
    }
}

impl Partition {
    /// Tries the intact replicas in turn. Those that cannot supply their log count as lagging.
    pub(super) fn replace_log(
        self: &Arc<Self>,
        logs: &LogManager,
        source: &dyn ReplicaSource,
        shortfall: &mut Shortfall,
    ) -> Result<(), ReplaceError> {
        let mut failure = ReplaceError::Source;
        for replica in source.replicas() {
            if shortfall.intact.remove(&replica) {
                match self.replace_from(logs, source, replica) {
                    Err(ReplaceError::Source) => _ = shortfall.lagging.insert(replica),
                    // Another replica's log may be smaller.
                    Err(ReplaceError::Io(error)) if is_disk_full(&error) => failure = error.into(),
                    replaced => return replaced,
                }
            }
        }
        Err(failure)
    }

    fn replace_from(
        self: &Arc<Self>,
        logs: &LogManager,
        source: &dyn ReplicaSource,
        replica: NodeId,
    ) -> Result<(), ReplaceError> {
        // The source's cleaner removes a record because of a later, committed one. A copy that ends before that one would lack the key.
        let has_committed_records = || {
            let committed = source.high_watermark(replica, self.offsets().log_start);
            let has_all = committed.is_some_and(|end| end <= self.offsets().log_end);
            has_all.then_some(()).ok_or(ReplaceError::Source)
        };
        has_committed_records()?;
        let mut copy = {
            let mut state = self.state.lock();
            state.check_followers(replica)?;
            (state.usable().and(state.check_settled())).map_err(|_| ReplaceError::InUse)?;
            state.detached(|log| log.begin_replacement())?
        };
        let mut replace = || {
            // No tombstone expires while a replica is out of sync.
            let before = self.state.lock().assignment;
            let may_expire = || {
                let epoch = self.state.lock().assignment.partition_epoch;
                !before.is_under_replicated || epoch != before.partition_epoch
            };
            copy.fill((source, replica), &may_expire, wall_clock())?;
            has_committed_records()?;
            while !self.with_log(|log| copy.catch_up(log, wall_clock()))? {}
            copy.flush()?;
            self.rewriting_from(Offset::ZERO, || {
                self.swap_replacement(logs, replica, &mut copy)
            })
        };
        let replaced = replace();
        self.with_log(|log| log.end_repair());
        match &replaced {
            Ok(()) => {
                dohle_base::info!(partition = %self, source = replica.0, "replaced the damaged compacted log with another replica's");
            }
            Err(_) => copy.discard(),
        }
        replaced
    }

    /// Flushes are paused, because one that has begun on the old log must not end on the new one.
    fn swap_replacement(
        self: &Arc<Self>,
        logs: &LogManager,
        source: NodeId,
        copy: &mut Replacement,
    ) -> Result<(), ReplaceError> {
        let mut state = self.state.lock();
        state.check_followers(source)?;
        if state.flush.is_held() {
            return Err(ReplaceError::InUse);
        }
        state.flush.hold();
        for _ in 0..MAX_FLUSH_POLLS {
            if !state.log().is_flushing() {
                break;
            }
            drop(state);
            std::thread::sleep(FLUSH_POLL);
            state = self.state.lock();
        }
        let is_ready =
            state.usable().and(state.check_settled()).is_ok() && !state.log().is_flushing();
        let swapped = match is_ready {
            true => state.detached(|log| {
                logs.store_of(log.directory())?
                    .replace(log, copy, wall_clock())
            }),
            false => Err(ReplaceError::InUse),
        };
        // The sync stamp was in the old directory.
        state.copy_check.on_stamp_failed();
        state.flush.release();
        self.advance_high_watermark(&mut state);
        swapped
    }
}
