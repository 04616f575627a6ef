//! A partition's part in finding and repairing damage in its log. `dohle_partition_logic::repair` decides, and `storage::repairs` drives it.
//!
//! Owned by the partition, under its lock. The log stays in use while a segment is rewritten.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::{FlushGuard, Partition, State};
use crate::storage::descriptor_budget::warn_if_limit;
use crate::storage::repair_signals::{RepairSignals, SUSPECTED_GAP};
use dohle_base::error::ErrorCode;
use dohle_base::shortfall::Shortfall;
use dohle_base::types::{LeaderEpoch, NodeId, Offset};
use dohle_controller::PartitionState;
use dohle_explain::damage::OBJECT_STORE;
use dohle_host::{monotonic_clock, wall_clock};
use dohle_log::cleaner::CleanError;
use dohle_log::integrity::{DamagedRange, ReplaceError, ReplicaSource, Rewritten, Skip, Skipped};
use dohle_log::{LogManager, PartitionLog, ReadError};
use dohle_partition_logic::repair::{FollowerAlert, Repair, RepairActions, RepairStatus};
use dohle_partition_logic::stray_check::is_continued;

/// The most ranges that are logged when damage is found.
const LOGGED_RANGES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Health {
    /// `None` while no damage is known.
    damage: Option<Box<KnownDamage>>,
    repairs: Option<Arc<RepairSignals>>,
    refuses_truncation: bool,
}

#[derive(Debug)]
struct KnownDamage {
    ranges: Vec<DamagedRange>,
    repair: Repair,
    /// See `RepairSignals::damage_token`.
    _token: Option<Arc<()>>,
}

impl Health {
    /// Records that this follower refuses to truncate committed records. Returns whether this is the first refusal.
    pub(super) fn refuse_truncation(&mut self) -> bool {
        !std::mem::replace(&mut self.refuses_truncation, true)
    }

    /// Call this when the log matches the leader's, and in a new leader epoch.
    pub(super) fn forget_refusal(&mut self) {
        self.refuses_truncation = false;
    }

    pub(super) fn alert(&self) -> Option<FollowerAlert> {
        match &self.damage {
            _ if self.refuses_truncation => Some(FollowerAlert::RefusesTruncation),
            Some(damage) if damage.repair.must_stay_out_of_isr() => Some(FollowerAlert::Damaged),
            _ => None,
        }
    }
}

/// The damage of one replica, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamageReport {
    pub ranges: Vec<DamagedRange>,
    pub status: RepairStatus,
    /// See `Repair::alternatives`.
    pub alternatives: Vec<i32>,
    /// See `Shortfall::held`.
    pub held: Vec<i64>,
}

/// What one repair attempt has achieved.
#[derive(Debug, Default)]
struct Attempt {
    shortfall: Option<Shortfall>,
    /// A segment was not ready, or has changed meanwhile.
    is_incomplete: bool,
    skipped: Skipped,
}

impl FlushGuard<'_> {
    pub(super) fn first_damaged_records(&self) -> Option<DamagedRange> {
        let mut ranges = self
            .log()
            .damage()
            .into_iter()
            .flat_map(|segment| segment.ranges);
        ranges.find(DamagedRange::has_records)
    }
}

impl Partition {
    /// Must be called before the partition is shared.
    pub(crate) fn report_damage_to(&self, repairs: &Arc<RepairSignals>) {
        let mut state = self.state.lock();
        state.health.repairs = Some(Arc::clone(repairs));
        self.note_damage(&mut state);
    }

    /// Collects the findings of verifications. Returns whether the log needs repair.
    pub fn collect_damage(&self) -> bool {
        let mut state = self.state.lock();
        self.note_damage(&mut state);
        state.health.damage.is_some()
    }

    pub(super) fn note_damage(&self, state: &mut FlushGuard<'_>) {
        // The known damage stays until the recovery shows what remains.
        if state.log.needs_recovery() && state.role.closed().is_none() {
            return;
        }
        let damage = state.usable().map_or(Vec::new(), |()| state.log().damage());
        let ranges: Vec<DamagedRange> = damage
            .into_iter()
            .flat_map(|segment| segment.ranges)
            .collect();
        if ranges.is_empty()
            && (!state.log.are_producers_unknown() || state.role.closed().is_some())
        {
            if state.health.damage.take().is_some() {
                state.resume_cleaning();
            }
            return;
        }
        let health = &mut state.health;
        let (now, is_first) = (monotonic_clock(), health.damage.is_none());
        let known = health.damage.get_or_insert_with(|| {
            Box::new(KnownDamage {
                ranges: Vec::new(),
                repair: Repair::new(now),
                _token: health
                    .repairs
                    .as_ref()
                    .map(|repairs| Arc::clone(&repairs.damage_token)),
            })
        });
        // A repair may have narrowed a range, or moved it within its file.
        let is_known = |range: &DamagedRange| {
            let covers = |old: &DamagedRange| {
                old.file == range.file
                    && old.is_suspected == range.is_suspected
                    && old.first <= range.first
                    && range.end <= old.end
            };
            known.ranges.iter().any(covers)
        };
        let new: Vec<&DamagedRange> = ranges.iter().filter(|range| !is_known(range)).collect();
        for range in new.iter().take(LOGGED_RANGES) {
            let offsets = range
                .has_records()
                .then(|| format!("{}-{}", range.first, range.end.plus(-1)));
            if range.is_suspected {
                dohle_base::warn!(partition = %self, file = %range.file.display(), offsets, "gap in a log that has no checksums yet; asking the other replicas");
            } else {
                dohle_base::error!(partition = %self, file = %range.file.display(), position = range.position, offsets, "damaged log file detected; starting repair");
            }
        }
        let found = new.iter().filter(|range| !range.is_suspected).count();
        if !new.is_empty() || is_first {
            known.repair.on_more_damage(now);
            health
                .repairs
                .iter()
                .for_each(|repairs| repairs.on_damage_found(found));
        }
        known.ranges = ranges;
    }

    /// Makes this follower forget that it is in the ISR or ELR, so that it truncates whatever its leader requests.
    #[cfg(any(test, feature = "test-hooks"))]
    pub fn forget_eligibility(&self) {
        self.state.lock().assignment.membership =
            dohle_partition_logic::assignment::Membership::OutOfSync;
    }

    /// Whether this leader's log makes a stray redundant. `None` while the log is damaged or uncertain, or has another leader epoch.
    pub fn continues_stray(
        &self,
        leader_epoch: LeaderEpoch,
        stray: (LeaderEpoch, Offset),
    ) -> Option<bool> {
        let mut state = self.state.lock();
        self.note_damage(&mut state);
        let is_certain = state.leading_epoch() == Ok(leader_epoch)
            && state.usable().and(state.check_settled()).is_ok()
            && !state.is_log_end_unconfirmed()
            && state.health.damage.is_none();
        let committed = state.log.log_start_offset()..state.high_watermark;
        let is_decided = state.log.log_end_offset() < stray.1 || committed.end >= stray.1;
        (is_certain && is_decided)
            .then(|| is_continued(stray, state.log().leader_epochs().entries(), committed))
    }

    pub fn damage_report(&self) -> Option<DamageReport> {
        let state = self.state.lock_while_detached();
        let damage = state
            .health
            .damage
            .as_ref()
            .filter(|_| state.usable().is_ok())?;
        Some(DamageReport {
            ranges: damage.ranges.clone(),
            status: damage.repair.reported_status(),
            alternatives: damage.repair.alternatives(),
            held: damage.repair.held(),
        })
    }

    /// The error code for a read that has failed.
    pub(super) fn read_failed(&self, state: &mut FlushGuard<'_>, error: &io::Error) -> ErrorCode {
        if DamagedRange::of(error).is_some() {
            self.note_damage(state);
            // Return CORRUPT_MESSAGE only if the damage cannot be repaired. Clients report that error, whereas they silently retry
            // KAFKA_STORAGE_ERROR.
            return match &state.health.damage {
                Some(damage) if damage.repair.is_unrecoverable() => ErrorCode::CorruptMessage,
                _ => ErrorCode::KafkaStorageError,
            };
        }
        if !warn_if_limit(error) {
            dohle_base::error!(partition = %self, dir = %state.log().directory().display(), %error, "the log cannot be read");
        }
        match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => ErrorCode::CorruptMessage,
            _ => ErrorCode::KafkaStorageError,
        }
    }

    /// If a read has failed on damaged records, returns the kind of damage as an epoch, and the offset at which the damage ends.
    pub(super) fn end_of_damage(
        &self,
        state: &mut FlushGuard<'_>,
        error: &ReadError,
    ) -> Option<(LeaderEpoch, Offset)> {
        let ReadError::Io(error) = error else {
            return None;
        };
        let range = DamagedRange::of(error).filter(|range| range.has_records())?;
        let mut known = state
            .log()
            .damage()
            .into_iter()
            .flat_map(|segment| segment.ranges);
        let is_suspected = known
            .any(|known| known.is_suspected && (known.first..known.end).contains(&range.first));
        let kind = if is_suspected {
            SUSPECTED_GAP
        } else {
            LeaderEpoch::UNKNOWN
        };
        self.note_damage(state);
        Some((kind, range.end))
    }

    /// Handles the damage as far as possible without I/O. If the result is a repair attempt, the caller must run it. Returns `None` if there is no
    /// damage.
    pub fn review_damage(
        self: &Arc<Self>,
        committed: &PartitionState,
        may_attempt: bool,
    ) -> Option<RepairActions> {
        let mut state = self.state.lock();
        self.note_damage(&mut state);
        let (me, leads) = (state.assignment.me, state.replicating_epoch().is_ok());
        let repair = &mut state.health.damage.as_mut()?.repair;
        let mut actions = repair.review(me, committed, monotonic_clock());
        actions.attempt &= may_attempt;
        if actions.attempt {
            repair.on_attempt_started();
        }
        if actions.yield_leadership && leads {
            dohle_base::warn!(partition = %self, "log is still damaged; giving up leadership");
            state.trust.on_better_replica();
            self.schedule_report(&state);
        }
        Some(actions)
    }

    /// Truncates a leader's log at its first damaged range, if the records from there on were never committed. Followers could not fetch past the
    /// damage otherwise. Returns whether the log was truncated. Appends are then refused until `Partitions::settle_cuts`.
    pub fn discard_uncommitted_damage(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        let (Ok(epoch), Some(range)) = (state.leading_epoch(), state.first_damaged_records())
        else {
            return false;
        };
        // Another member may have the records, and its log would no longer be a prefix of this one.
        if state.may_have_quorum_set() {
            return false;
        }
        // With `min.insync.replicas=1`, records above the checkpointed high watermark may have been committed on this replica alone.
        let needs_two_copies = state.config.min_insync_replicas > 1 && state.config.durable_acks;
        let is_inherited = state.log.log_end_offset() == state.role.inherited_end()
            && !state.assignment.is_mirrored;
        if range.first < state.high_watermark || !needs_two_copies || !is_inherited {
            return false;
        }
        dohle_base::warn!(partition = %self, file = %range.file.display(), offset = range.first.0, "damaged records were never replicated or committed; truncating the log");
        // The high watermark may come from a stale checkpoint, so save the intact records after the damage in a stray directory.
        let intact = range.end..state.role.inherited_end();
        if let Ok(Some(_)) = state.detached(|log| log.copy_to_stray(intact)) {
            state.place.dir.strays_added(1);
        }
        let truncated = self.truncate_locked(&mut state, |state| {
            Ok(state.detached(|log| log.cut_to(range.first))?)
        });
        let end = state.log.log_end_offset();
        state.restart_term_at(epoch, end);
        truncated.is_ok()
    }

    /// Repairs every damaged segment as far as `source` allows. Offsets in `skip` that no replica has are abandoned, and returned to the caller.
    /// Blocks on the disk and on the other replicas.
    pub fn repair(
        self: &Arc<Self>,
        logs: &LogManager,
        source: &dyn ReplicaSource,
        skip: Option<&Skip>,
    ) -> io::Result<Skipped> {
        // Record the damage in the manifest. Otherwise it would have to be found again after a restart.
        self.update_manifest();
        let mut attempt = Attempt::default();
        let damaged = self.with_log(|log| log.damage());
        let result = damaged.iter().try_for_each(|segment| {
            self.repair_segment(logs, source, segment.base_offset, skip, &mut attempt)
        });
        let result = result.and_then(|()| self.replace_if_needed(logs, source, &mut attempt));
        let result = result.and_then(|()| self.end_attempt(&attempt));
        self.update_manifest();
        let mut state = self.state.lock();
        self.note_damage(&mut state);
        state.wake_readers();
        if let Some(KnownDamage { ranges, repair, .. }) = state.health.damage.as_deref_mut() {
            let before = (repair.status(), repair.alternatives());
            let shortfall = attempt.shortfall.filter(|_| !attempt.is_incomplete);
            repair.on_attempt_ended(
                result
                    .as_ref()
                    .map(|()| shortfall)
                    .map_err(ToString::to_string),
                monotonic_clock(),
            );
            if (repair.status(), repair.alternatives()) != before {
                self.log_status(repair, ranges);
            }
        }
        result.map(|()| attempt.skipped)
    }

    fn replace_if_needed(
        self: &Arc<Self>,
        logs: &LogManager,
        source: &dyn ReplicaSource,
        attempt: &mut Attempt,
    ) -> io::Result<()> {
        let Some(shortfall) = &mut attempt.shortfall else {
            return Ok(());
        };
        match self.replace_log(logs, source, shortfall) {
            Ok(()) => {
                attempt.shortfall = None;
                let state = self.state.lock();
                (state.health.repairs.iter()).for_each(|repairs| repairs.on_segment_repaired());
            }
            Err(ReplaceError::Source) => {}
            Err(ReplaceError::InUse) => attempt.is_incomplete = true,
            Err(ReplaceError::Io(error)) => return Err(error),
        }
        Ok(())
    }

    fn repair_segment(
        self: &Arc<Self>,
        logs: &LogManager,
        source: &dyn ReplicaSource,
        base_offset: Offset,
        skip: Option<&Skip>,
        attempt: &mut Attempt,
    ) -> io::Result<()> {
        let is_usable = |state: &State| state.usable().is_ok() && state.check_settled().is_ok();
        let prepared = {
            let mut state = self.state.lock();
            is_usable(&state)
                .then(|| state.detached(|log| log.prepare_repair(base_offset)))
                .transpose()?
        };
        let is_damaged = |log: &mut PartitionLog| {
            (log.damage().iter()).any(|segment| segment.base_offset == base_offset)
        };
        let was_damaged = prepared.is_some() && self.with_log(is_damaged);
        self.flush();
        if was_damaged && !self.with_log(is_damaged) {
            // The flush has restored the records from the journal.
            self.on_repaired(base_offset, &[], true);
            return Ok(());
        }
        let plan = {
            let mut state = self.state.lock();
            let high_watermark = state.high_watermark;
            prepared
                .filter(|()| is_usable(&state))
                .map_or(Ok(None), |()| {
                    state.detached(|log| log.begin_repair(base_offset, high_watermark, skip))
                })?
        };
        let Some(plan) = plan else {
            attempt.is_incomplete = true;
            return Ok(());
        };
        let repaired = plan.run(source, &mut |new| {
            let base_offset = new.base_offset();
            let swapped = self.rewriting_from(base_offset, || self.swap_repaired(logs, new));
            swapped.map_err(|error| {
                if !matches!(error, CleanError::Broken(_)) {
                    self.with_log(|log| log.discard_rewritten(base_offset));
                }
                match error {
                    CleanError::Disk(error) | CleanError::Broken(error) => error,
                    _ => io::ErrorKind::Interrupted.into(),
                }
            })
        });
        let was_cancelled = self.with_log(|log| {
            let was_cancelled = !log.may_continue_cleaning();
            log.end_repair();
            was_cancelled
        });
        match repaired {
            Ok(repaired) => {
                if repaired.is_rewritten {
                    let is_complete = repaired.shortfall.is_none() && !repaired.has_accepted_gap;
                    self.on_repaired(base_offset, &repaired.skipped.offsets, is_complete);
                }
                attempt.skipped.offsets.extend(repaired.skipped.offsets);
                attempt.skipped.undecided.extend(repaired.skipped.undecided);
                if let Some(shortfall) = repaired.shortfall {
                    attempt.shortfall.get_or_insert_default().add(shortfall);
                }
            }
            Err(error)
                if error.kind() == io::ErrorKind::Interrupted
                    || was_cancelled
                    || source.is_cancelled() =>
            {
                attempt.is_incomplete = true;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn swap_repaired(&self, logs: &LogManager, new: Rewritten) -> Result<(), CleanError> {
        let (segment, update) = self.with_log(|log| {
            let segment = log.prepare_swap(new)?;
            log.announce_swap(&segment).map(|update| (segment, update))
        })?;
        update.run()?;
        let (pending_deletions, dir) = self.with_log(|log| {
            (
                log.swap_cleaned(segment, wall_clock()),
                log.directory().to_owned(),
            )
        });
        let pending_deletions = pending_deletions?;
        // The new names must be durable before the old files are deleted.
        logs.storage().sync_dir(&dir)?;
        logs.doom(pending_deletions);
        Ok(())
    }

    fn on_repaired(&self, base_offset: Offset, skipped: &[Range<Offset>], is_complete: bool) {
        for offsets in skipped {
            dohle_base::warn!(partition = %self, first = offsets.start.0, last = offsets.end.0 - 1, "skipped damaged records at an operator's request");
        }
        if is_complete {
            if skipped.is_empty() {
                dohle_base::info!(partition = %self, segment = base_offset.0, "damaged segment repaired");
            }
            self.state
                .lock()
                .health
                .repairs
                .iter()
                .for_each(|repairs| repairs.on_segment_repaired());
        }
    }

    /// Rebuilds the producer state if it lacks batches that were unreadable because of the damage.
    fn end_attempt(self: &Arc<Self>, attempt: &Attempt) -> io::Result<()> {
        let mut state = self.state.lock();
        if !state.log.are_producers_unknown() || state.usable().is_err() {
            return Ok(());
        }
        let is_forced = !attempt.skipped.offsets.is_empty();
        // Only a leader declares damage unrepairable. A follower can wait, because its log may still be truncated or fetched again.
        let is_final =
            |shortfall: &Shortfall| shortfall.awaited().is_empty() && !attempt.is_incomplete;
        let is_hopeless = state.role.leads() && attempt.shortfall.as_ref().is_some_and(is_final);
        let has_other_leader = state.role.followers().is_some_and(|leading| {
            let no_better = |node: &NodeId| {
                attempt
                    .shortfall
                    .as_ref()
                    .is_some_and(|entry| entry.is_no_better(*node))
            };
            leading.replicas.heirs().any(|node| !no_better(&node))
        });
        let despite_damage = is_forced || is_hopeless && !has_other_leader;
        state.detached(|log| log.restore_producers(despite_damage))?;
        self.advance_high_watermark(&mut state);
        Ok(())
    }

    fn log_status(&self, repair: &Repair, ranges: &[DamagedRange]) {
        let ranges: Vec<String> = ranges
            .iter()
            .take(LOGGED_RANGES)
            .map(ToString::to_string)
            .collect();
        let (damage, alternatives) = (ranges.join("; "), repair.alternatives());
        match repair.status() {
            RepairStatus::Repairing => {}
            RepairStatus::NoCopy if repair.has_mismatch() => {
                dohle_base::warn!(partition = %self, damage, "the batches of another replica do not fit into the damaged range");
            }
            RepairStatus::NoCopy if !alternatives.is_empty() => {
                dohle_base::error!(partition = %self, damage, ?alternatives, "no replica of this compacted log is intact; run `dohle log skip --offsets` on the broker whose log to keep, which discards that log's damaged records; `dohle explain` lists them");
            }
            RepairStatus::Waiting(replicas) => {
                let (store, replicas): (Vec<i32>, Vec<i32>) = replicas
                    .iter()
                    .map(|node| node.0)
                    .partition(|id| *id == OBJECT_STORE);
                if !replicas.is_empty() {
                    dohle_base::warn!(partition = %self, damage, ?replicas, "log repair is waiting for unreachable or out-of-sync replicas");
                }
                if !store.is_empty() {
                    dohle_base::warn!(partition = %self, damage, "log repair is waiting for the object store");
                }
            }
            RepairStatus::NoCopy => {
                dohle_base::error!(partition = %self, damage, "no replica has a good copy of the damaged records; restore the file from a backup, or, if no backup has the records, discard them with `dohle log skip`");
            }
            RepairStatus::Failing(error) => {
                dohle_base::error!(partition = %self, damage, %error, "log repair failed; retrying")
            }
        }
    }

    /// Writes the manifest if it is stale. Blocks on the disk.
    pub fn update_manifest(&self) {
        let update = {
            let mut state = self.state.lock();
            state
                .usable()
                .ok()
                .and_then(|()| state.log_mut().manifest_update())
        };
        if let Some(Err(error)) = update.map(|update| update.run()) {
            dohle_base::warn!(partition = %self, %error, "cannot write the segment manifest");
        }
    }
}
