//! Recovers a log that an error has closed in the middle of an operation. The replica keeps its role meanwhile, but serves no requests.
//!
//! The maintenance thread retries every second. The recovery ends like a truncation, so appends wait for `Partitions::settle_cuts`.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use super::{Partition, WriteGuard};
use dohle_base::disk::is_shortage;
use dohle_base::error::ErrorCode;
use dohle_base::types::Offset;
use dohle_host::log_limit::LogLimit;
use dohle_log::{LogManager, Loss};

impl Partition {
    /// Blocks on the disk.
    pub(crate) fn recover_log(self: &Arc<Self>, logs: &LogManager) {
        let mut state = self.state.lock();
        if state.role.closed().is_some() || !state.log.needs_recovery() {
            return;
        }
        if !state.log().is_ready_for_recovery() {
            return;
        }
        let (end, intact_below) = (state.log.log_end_offset(), state.log().intact_below());
        let acknowledged = intact_below.min(state.log.durable_offset().max(state.high_watermark));
        let (dir, may_refetch) = (Arc::clone(&state.place.dir), state.role.follows());
        let recovered = state.detached(|log| {
            if may_refetch {
                log.recreate_lost_directory()?;
            }
            logs.store_of(dir.path())?.recover(log)
        });
        // Also after an error, because the log may have been replaced before a later step failed.
        self.compare_recovered(&mut state, acknowledged, end);
        match recovered {
            Ok(cut) => {
                dohle_base::info!(partition = %self, log_end = %state.log.log_end_offset(), "recovered the log from its files");
                self.on_truncated(&mut state, cut);
                state.wake_readers();
                self.advance_high_watermark(&mut state);
            }
            Err(error) => self.on_failed_recovery(&mut state, &error),
        }
    }

    /// A replica that has come back with fewer records must not keep the trust that it had.
    fn compare_recovered(
        self: &Arc<Self>,
        state: &mut WriteGuard<'_>,
        acknowledged: Offset,
        end: Offset,
    ) {
        let remaining = state.log.log_end_offset();
        if remaining < end {
            state.fail_waiters(ErrorCode::KafkaStorageError);
        }
        if remaining < acknowledged {
            self.on_records_lost(state, acknowledged);
        }
        if let Some(epoch) = state.own_epoch().filter(|_| remaining < end) {
            if !state.assignment.is_mirrored && !state.assignment.is_unconfirmed() {
                state.restart_term_at(epoch, remaining);
            }
            self.offer_leadership(state);
        }
    }

    /// Reports that this replica's log now ends below `acknowledged`, although no leader has asked for that.
    pub(super) fn on_records_lost(
        self: &Arc<Self>,
        state: &mut WriteGuard<'_>,
        acknowledged: Offset,
    ) {
        let (first, last) = (state.log.log_end_offset().0, acknowledged.0 - 1);
        dohle_base::error!(partition = %self, first, last, "replica has lost acknowledged records after a disk error; other replicas may still have them");
        if state.role.leads() && state.role.followers().is_none() {
            return;
        }
        state.trust.on_discarded(acknowledged);
        if state.role.leads() {
            state.trust.on_better_replica();
        }
        self.schedule_report(state);
        // The loss stays pending, and is stored before the next checkpoint.
        if let Err(error) = state.record_loss(Loss::Certain(acknowledged)) {
            dohle_base::warn!(partition = %self, %error, "cannot store the loss checkpoint; retrying");
        }
    }

    fn on_failed_recovery(self: &Arc<Self>, state: &mut WriteGuard<'_>, error: &io::Error) {
        static LINES: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);
        if !is_shortage(error) {
            dohle_base::error!(partition = %self, %error, "cannot recover the log; taking the partition offline");
            return state.close(ErrorCode::KafkaStorageError);
        }
        if let Some(unlogged) = LINES.admit(Instant::now()) {
            dohle_base::warn!(partition = %self, %error, unlogged, "cannot recover the log; retrying");
        }
        self.offer_leadership(state);
    }

    /// Asks the controller to elect another replica, if this one leads and has an eligible successor.
    fn offer_leadership(self: &Arc<Self>, state: &mut WriteGuard<'_>) {
        let leading = state.role.followers();
        if leading.is_some_and(|leading| leading.replicas.heirs().next().is_some()) {
            state.trust.on_better_replica();
            self.schedule_report(state);
        }
    }
}

#[cfg(test)]
mod tests;
