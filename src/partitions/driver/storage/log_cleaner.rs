//! The log cleaner threads: log selection, backoff, throttling and reporting.
//!
//! One supervisor runs `log.cleaner.threads` workers, each with a share of the buffers. A partition's lock is held only to check whether it
//! needs compaction, to claim it, and to swap segments; never while copying. A log that cannot be compacted is marked, logged and counted,
//! and work continues on the others, as it does when a copy does not fit on the disk. Option changes apply from the next log, except for the throttle, which applies immediately.
//! `log::cleaner` implements the compaction itself.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Condvar, Mutex};

use crate::Replicas;
use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::partitions::retention::delete_old_segments_of;
use dohle_base::config::BrokerConfig;
use dohle_base::disk::background::{self, Work};
use dohle_base::disk::{Refused, is_disk_full, is_shortage};
use dohle_base::memory::Purpose;
use dohle_base::metrics::{Collect, Samples, table};
use dohle_base::types::{PartitionId, TimestampMs, TopicId};
use dohle_host::{monotonic_clock, wall_clock};
use dohle_log::cleaner::{
    CleanError, Cleanable, CleanedSegment, Cleaner, CleanerStats, CleaningHost, CleaningPlan,
    Throttle, filthiest,
};
use dohle_log::{CheckpointKind, LogTask, NeedsRecovery};
use dohle_partition_logic::compaction_backoff::{Postponed, Room};

/// 2 GiB, the most that one of Kafka's cleaner threads uses.
const MOST_DEDUPE_BYTES: u64 = i32::MAX as u64;

/// Caps a wait, so that its deadline cannot overflow. The worker then checks again.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Default)]
struct State {
    stopping: bool,
    /// Counts config changes, which wake waiting workers.
    changes: u64,
    running: HashSet<usize>,
    /// Workers whose thread could not be started. They are retried when the config changes.
    dead: HashSet<usize>,
}

/// A worker's most recent cleaning.
#[derive(Debug, Clone, Copy, Default)]
struct LastRun {
    stats: CleanerStats,
    elapsed: Duration,
    compaction_delay_ms: i64,
}

#[derive(Debug, Default)]
struct Totals {
    last_runs: BTreeMap<usize, LastRun>,
    dirtiest_ratio: f64,
    last_check: Option<Instant>,
    cleanings: u64,
    bytes_read: u64,
    bytes_written: u64,
}

/// The logs that had dirty segments at their last review, for the metric of the dirtiest log.
type DirtyRatios = BTreeMap<(TopicId, PartitionId), (Weak<Partition>, f64)>;

#[derive(Debug)]
pub struct LogCleaner {
    partitions: Arc<Partitions>,
    config: Arc<ArcSwap<BrokerConfig>>,
    state: Mutex<State>,
    wakeup: Condvar,
    throttle: Mutex<Throttle>,
    started: Instant,
    /// Held while a worker chooses a log.
    choosing: Mutex<DirtyRatios>,
    totals: Mutex<Totals>,
}

impl LogCleaner {
    pub fn new(partitions: Arc<Partitions>, config: Arc<ArcSwap<BrokerConfig>>) -> Self {
        Self {
            partitions,
            config,
            state: Mutex::default(),
            wakeup: Condvar::new(),
            throttle: Mutex::default(),
            started: Instant::now(),
            choosing: Mutex::default(),
            totals: Mutex::default(),
        }
    }

    /// Workers exit at their next buffer, and then `run` returns.
    pub fn stop(&self) {
        self.state.lock().stopping = true;
        self.wakeup.notify_all();
    }

    /// Called when this broker's config has changed.
    pub fn options_changed(&self) {
        let mut state = self.state.lock();
        state.changes += 1;
        state.dead.clear();
        self.wakeup.notify_all();
    }

    fn wanted_workers(&self) -> usize {
        let config = self.config.load();
        if !config.log_cleaner_enable {
            return 0;
        }
        usize::try_from(config.log_cleaner_threads).unwrap_or(0)
    }

    /// Keeps the configured number of workers running.
    pub fn run(self: &Arc<Self>) {
        let mut threads: Vec<JoinHandle<()>> = Vec::new();
        loop {
            let missing: Vec<usize> = {
                let mut state = self.state.lock();
                loop {
                    if state.stopping {
                        break;
                    }
                    let known = |id: &usize| state.running.contains(id) || state.dead.contains(id);
                    if (0..self.wanted_workers()).any(|id| !known(&id)) {
                        break;
                    }
                    self.wakeup.wait(&mut state);
                }
                if state.stopping {
                    break;
                }
                let wanted = 0..self.wanted_workers();
                let missing: Vec<usize> = wanted
                    .filter(|id| !state.running.contains(id) && !state.dead.contains(id))
                    .collect();
                state.running.extend(&missing);
                missing
            };
            threads.retain(|thread| !thread.is_finished());
            threads.extend(missing.into_iter().filter_map(|id| self.start_worker(id)));
        }
        for thread in threads {
            // A worker catches its panics.
            let _ = thread.join();
        }
    }

    fn start_worker(self: &Arc<Self>, id: usize) -> Option<JoinHandle<()>> {
        let this = Arc::clone(self);
        let thread = std::thread::Builder::new().name(format!("log-cleaner-{id}"));
        let spawned = thread.spawn(move || {
            // A worker has no state of its own, and `Unfinished` excludes the log that caused the panic.
            let wait = |delay| {
                let changes = this.state.lock().changes;
                this.wait(delay, changes);
            };
            this.partitions
                .supervisor()
                .run_restarting("log-cleaner", &|| this.work(id), &wait);
            this.on_worker_exit(id);
        });
        spawned
            .inspect_err(|error| {
                dohle_base::error!(%error, "failed to start a log cleaner thread");
                let mut state = self.state.lock();
                state.running.remove(&id);
                state.dead.insert(id);
            })
            .ok()
    }

    fn on_worker_exit(&self, id: usize) {
        let mut state = self.state.lock();
        // After a failure, a replacement would only panic again.
        state.stopping |= self.partitions.supervisor().failure().is_some();
        state.running.remove(&id);
        self.wakeup.notify_all();
    }

    fn work(&self, id: usize) {
        loop {
            let changes = {
                let state = self.state.lock();
                if state.stopping || id >= self.wanted_workers() {
                    return;
                }
                state.changes
            };
            let cleaned = self.clean_filthiest(id);
            self.delete_old_segments();
            if !cleaned {
                let backoff = u64::try_from(self.config.load().log_cleaner_backoff_ms);
                self.wait(Duration::from_millis(backoff.unwrap_or(0)), changes);
            }
        }
    }

    /// Waits until the time has passed, the config changes or the broker stops.
    fn wait(&self, time: Duration, changes: u64) {
        let deadline = Instant::now() + time.min(LONGEST_WAIT);
        let mut state = self.state.lock();
        while !state.stopping && state.changes == changes {
            if self.wakeup.wait_until(&mut state, deadline).timed_out() {
                return;
            }
        }
    }

    /// Returns whether there was a log to clean. Tests call this without a worker thread.
    pub(crate) fn clean_filthiest(&self, id: usize) -> bool {
        let now = self.partitions.deletion_clock().now();
        let Some((partition, mut plan, delay_ms)) = self.take_filthiest(now.deletion) else {
            return false;
        };
        plan.keep_tombstones_longer(now.deadline_margin_ms());
        if !now.allows_deadlines() {
            plan.suspend_expiry();
        }
        let run = Run {
            cleaner: self,
            partition: &partition,
            plan: &plan,
            now: now.deletion,
        };
        let room = self.room(&partition);
        let result = self.complete(&run, id, delay_ms);
        let is_full = matches!(&result, Err(CleanError::Disk(error)) if is_disk_full(error));
        self.set_postponed(&partition, is_full.then_some(room));
        result.is_ok() || is_full
    }

    fn set_postponed(&self, partition: &Partition, room: Option<Room>) {
        let key = (partition.topic_id, partition.index);
        let mut all = self.partitions.upkeep.postponed.lock();
        let previous = all.remove(&key);
        all.retain(|(topic, index), _| self.partitions.by_id(*topic, *index).is_ok());
        if let Some(room) = room {
            all.insert(key, Postponed::after(previous, monotonic_clock(), room));
        }
    }

    fn is_postponed(&self, partition: &Partition) -> bool {
        let key = (partition.topic_id, partition.index);
        let last = self.partitions.upkeep.postponed.lock().get(&key).copied();
        last.is_some_and(|last| !last.may_retry(monotonic_clock(), self.room(partition)))
    }

    fn room(&self, partition: &Partition) -> Room {
        let dir = partition.dir();
        // The directory reports an error itself.
        let space = self.partitions.logs().space(dir.path());
        Room {
            free_bytes: space.map_or(0, |space| space.usable),
            is_below_minimum: dir.space().refused() > Refused::Nobody,
        }
    }

    /// Runs a cleaning that has begun, records it as that of worker `id`, and releases the log.
    fn complete(&self, run: &Run<'_>, id: usize, delay_ms: i64) -> Result<(), CleanError> {
        let (partition, started) = (run.partition, Instant::now());
        let result = run.clean();
        let elapsed = started.elapsed();
        match &result {
            Ok(stats) => {
                log_cleaning(partition, run.plan, stats, elapsed);
                if stats.oversized_batches > 0 {
                    partition.with_log(|log| log.on_batches_skipped());
                }
                let mut totals = self.totals.lock();
                totals.cleanings += 1;
                totals.bytes_read += stats.bytes_read + stats.map_bytes_read;
                totals.bytes_written += stats.bytes_written;
                let last = LastRun {
                    stats: *stats,
                    elapsed,
                    compaction_delay_ms: delay_ms,
                };
                totals.last_runs.insert(id, last);
            }
            Err(error) => run.failed(error),
        }
        let cleaned_to = result.as_ref().ok().map(|stats| stats.cleaned_to);
        partition.with_log(|log| log.end_cleaning(cleaned_to));
        partition.update_manifest();
        if result.is_ok() {
            self.partitions.checkpoint_changed(CheckpointKind::Cleaner);
        }
        result.map(drop)
    }

    /// Claims the dirtiest log that is due. Also returns how far its compaction is overdue, in milliseconds.
    fn take_filthiest(&self, now: TimestampMs) -> Option<(Arc<Partition>, CleaningPlan, i64)> {
        let mut ratios = self.choosing.lock();
        let mut candidates: Vec<(Arc<Partition>, Cleanable)> = Vec::new();
        for partition in self.partitions.due(LogTask::Compaction, now) {
            let key = (partition.topic_id, partition.index);
            ratios.remove(&key);
            // A log is not compacted while it moves between directories.
            if partition.future().is_some() || !partition.may_compact() {
                partition.with_log(|log| log.reschedule(LogTask::Compaction));
                continue;
            }
            match partition.review_compaction(now) {
                Ok(Some(found)) => {
                    ratios.insert(key, (Arc::downgrade(&partition), found.ratio()));
                    match self.is_postponed(&partition) {
                        true => partition.with_log(|log| log.reschedule(LogTask::Compaction)),
                        false => candidates.push((partition, found)),
                    }
                }
                Ok(None) => {}
                Err(error) => set_aside(&partition, &error.into()),
            }
        }
        ratios.retain(|_, (partition, ratio)| *ratio > 0.0 && partition.strong_count() > 0);
        {
            let mut totals = self.totals.lock();
            totals.dirtiest_ratio = ratios.values().map(|(_, ratio)| *ratio).fold(0.0, f64::max);
            totals.last_check = Some(Instant::now());
        }
        let delays = candidates.iter().map(|(_, found)| found.delay_ms);
        let delay_ms = delays.max().unwrap_or(0);
        let at = filthiest(candidates.iter().map(|(_, found)| found))?;
        let (partition, _) = candidates.swap_remove(at);
        match partition.begin_cleaning(now) {
            Ok(plan) => plan.map(|plan| (partition, plan, delay_ms)),
            Err(error) => {
                set_aside(&partition, &error.into());
                None
            }
        }
    }

    /// The compacted logs for which a task is due. An uncleanable log is always due for compaction.
    fn compacted(&self, task: LogTask) -> impl Iterator<Item = Arc<Partition>> {
        self.partitions
            .due(task, wall_clock())
            .filter(|partition| partition.config().cleanup_policy.compact)
    }

    /// Applies retention and DeleteRecords to compacted logs.
    fn delete_old_segments(&self) {
        for partition in self.compacted(LogTask::Retention) {
            let now = self.partitions.deletion_clock().now();
            delete_old_segments_of(&self.partitions, &partition, now.deletion);
        }
    }

    /// Creates a cleaner with one worker's share of the buffers.
    fn new_cleaner(&self) -> Cleaner {
        let config = self.config.load();
        let workers = u64::try_from(config.log_cleaner_threads)
            .unwrap_or(1)
            .max(1);
        let dedupe = u64::try_from(config.log_cleaner_dedupe_buffer_size).unwrap_or(0) / workers;
        let io = u64::try_from(config.log_cleaner_io_buffer_size).unwrap_or(0) / workers / 2;
        let memory = self
            .partitions
            .upkeep
            .schedule
            .budget()
            .usage(Purpose::Cleaner);
        Cleaner::within(
            memory.share_bytes,
            workers as usize,
            dedupe.min(MOST_DEDUPE_BYTES),
            config.log_cleaner_io_buffer_load_factor,
            usize::try_from(io).unwrap_or(0),
        )
    }
}

impl Replicas {
    /// Runs one cleaning on the calling thread, even if none is due, for a test cluster. Does nothing if the log cannot be cleaned now, so the
    /// caller must check the cleaner checkpoint.
    pub fn force_cleaning(&self, partition: &Arc<Partition>) -> Result<(), CleanError> {
        if partition.future().is_some() || !partition.may_compact() {
            return Ok(());
        }
        // Only flushed segments are cleaned.
        partition.flush();
        let now = wall_clock();
        let Some(plan) = partition.begin_forced_cleaning(now)? else {
            return Ok(());
        };
        let config = Arc::new(ArcSwap::new(self.cluster.config()));
        let cleaner = LogCleaner::new(Arc::clone(&self.partitions), config);
        let run = Run {
            cleaner: &cleaner,
            partition,
            plan: &plan,
            now,
        };
        cleaner.complete(&run, 0, 0)
    }
}

/// A guard that marks the log as uncleanable if its cleaning panics before it finishes.
struct Unfinished<'a>(&'a Partition);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.with_log(|log| {
                log.mark_uncleanable();
                log.end_cleaning(None);
            });
        }
    }
}

/// One cleaning of one partition.
struct Run<'a> {
    cleaner: &'a LogCleaner,
    partition: &'a Partition,
    plan: &'a CleaningPlan,
    now: TimestampMs,
}

impl Run<'_> {
    fn clean(&self) -> Result<CleanerStats, CleanError> {
        let _unfinished = Unfinished(self.partition);
        let dir = self.partition.dir();
        // Checkpoint the recovery point first. Cleaning leaves offset gaps between segments, and crash recovery would mistake such a gap above the recovery
        // point for lost data.
        let partitions = &self.cleaner.partitions;
        if !partitions.checkpoint_dir(CheckpointKind::RecoveryPoint, dir.path()) {
            return Err(CleanError::Aborted);
        }
        let mut cleaner = self.cleaner.new_cleaner();
        let result = background::run_as(Work::Compaction, || {
            cleaner.clean(self.plan, self.now, self)
        });
        // Disk errors are expected if the log was deleted or moved meanwhile.
        match result {
            Err(CleanError::Disk(_)) if !self.may_continue() => Err(CleanError::Aborted),
            result => result,
        }
    }

    fn may_continue(&self) -> bool {
        self.partition.with_log(|log| log.may_continue_cleaning()) && self.partition.is_online()
    }

    fn failed(&self, error: &CleanError) {
        let partition = self.partition;
        match error {
            CleanError::Aborted => {
                dohle_base::debug!(%partition, "compaction aborted");
            }
            CleanError::Broken(error) => {
                dohle_base::warn!(%partition, %error, "cannot swap in compacted segments; recovering the log from its files");
            }
            error => set_aside(partition, error),
        }
    }
}

/// Excludes the log from compaction, unless the error is temporary.
fn set_aside(partition: &Partition, error: &CleanError) {
    if !partition.is_online() {
        return;
    }
    if let CleanError::Disk(error) = error
        && (is_shortage(error) || NeedsRecovery::is_cause_of(error))
    {
        partition.with_log(|log| log.reschedule(LogTask::Compaction));
        dohle_base::warn!(%partition, %error, "log compaction failed; retrying");
        return;
    }
    partition.with_log(|log| log.mark_uncleanable());
    // Compaction resumes when the damage is repaired.
    if partition.collect_damage() {
        return;
    }
    dohle_base::error!(
        %partition,
        %error,
        "log compaction failed; the partition will grow uncompacted until this broker restarts"
    );
}

fn log_cleaning(
    partition: &Partition,
    plan: &CleaningPlan,
    stats: &CleanerStats,
    elapsed: Duration,
) {
    dohle_base::info!(
        %partition,
        from = %plan.first_dirty(),
        to = %stats.cleaned_to,
        bytes_before = stats.bytes_read,
        bytes_after = stats.bytes_written,
        records_before = stats.records_read,
        records_after = stats.records_written,
        segments_before = stats.segments_before,
        segments_after = stats.segments_after,
        elapsed_ms = elapsed.as_millis() as u64,
        "compacted log"
    );
    if stats.oversized_batches > 0 {
        dohle_base::warn!(
            %partition,
            batches = stats.oversized_batches,
            "compaction skipped batches that are too large to decompress; later tombstones are retained as well"
        );
    }
}

impl CleaningHost for Run<'_> {
    fn pace(&self, bytes: usize) -> Result<(), CleanError> {
        let cleaner = self.cleaner;
        let changes = {
            let state = cleaner.state.lock();
            if state.stopping {
                return Err(CleanError::Aborted);
            }
            state.changes
        };
        if !self.may_continue() {
            return Err(CleanError::Aborted);
        }
        let rate = cleaner.config.load().log_cleaner_io_max_bytes_per_second;
        let now = cleaner.started.elapsed();
        let pause = cleaner.throttle.lock().observe(now, bytes, rate);
        if !pause.is_zero() {
            cleaner.wait(pause, changes);
        }
        Ok(())
    }

    fn swap(&self, cleaned: CleanedSegment) -> Result<(), CleanError> {
        let now = self.now;
        // Appends wait for the swap, so it must not yield.
        background::run_as(None, || {
            self.partition
                .with_log(|log| log.announce_swap(&cleaned))?
                .run()?;
            let pending_deletions = self
                .partition
                .with_log(|log| log.swap_cleaned(cleaned, now))?;
            // The new names must be durable before the old files are deleted.
            self.plan.storage().sync_dir(self.plan.directory())?;
            self.cleaner.partitions.logs().doom(pending_deletions);
            Ok(())
        })
    }

    fn free_space(&self) {
        let logs = self.cleaner.partitions.logs();
        logs.remove_doomed_in(&self.partition.dir());
    }
}

impl Collect for LogCleaner {
    fn collect(&self, samples: &mut Samples) {
        let dead = self.state.lock().dead.len();
        samples.push(table::CLEANER_DEAD_THREADS, &[], dead as f64);
        {
            let totals = self.totals.lock();
            let runs = || totals.last_runs.values();
            let metric = |field: fn(&LastRun) -> f64| runs().map(field).fold(0.0, f64::max);
            let sum = |field: fn(&LastRun) -> u64| runs().map(field).sum::<u64>() as f64;
            let read = sum(|run| run.stats.bytes_read).max(1.0);
            let written = sum(|run| run.stats.bytes_written);
            let last_look = totals.last_check.unwrap_or(self.started);
            for (spec, value) in [
                (
                    table::CLEANER_MAX_BUFFER_UTILIZATION,
                    100.0 * metric(|run| run.stats.buffer_utilization),
                ),
                (table::CLEANER_RECOPY, 100.0 * written / read),
                (
                    table::CLEANER_MAX_CLEAN_TIME,
                    metric(|run| run.elapsed.as_secs_f64()),
                ),
                (
                    table::CLEANER_MAX_COMPACTION_DELAY,
                    metric(|run| run.compaction_delay_ms as f64 / 1000.0),
                ),
                (table::CLEANER_MAX_DIRTY, 100.0 * totals.dirtiest_ratio),
                (
                    table::CLEANER_TIME_SINCE_LAST_RUN,
                    last_look.elapsed().as_secs_f64(),
                ),
                (table::CLEANER_CLEANINGS, totals.cleanings as f64),
                (table::CLEANER_BYTES_READ, totals.bytes_read as f64),
                (table::CLEANER_BYTES_WRITTEN, totals.bytes_written as f64),
            ] {
                samples.push(spec, &[], value);
            }
        }
        self.collect_uncleanable(samples);
    }
}

impl LogCleaner {
    fn collect_uncleanable(&self, samples: &mut Samples) {
        let mut by_dir: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for dir in self.partitions.logs().dirs() {
            by_dir.insert(dir.path().display().to_string(), (0, 0));
        }
        let now = wall_clock();
        let compacted = self.compacted(LogTask::Compaction);
        for partition in compacted.filter(|partition| partition.is_uncleanable()) {
            let high_watermark = partition.offsets().high_watermark;
            let left = partition.with_log(|log| log.would_clean(high_watermark, now));
            let dir = partition.dir().path().display().to_string();
            if let Some((count, bytes)) = by_dir.get_mut(&dir) {
                *count += 1;
                *bytes += left.map_or(0, |left| left.cleanable_bytes);
            }
        }
        for (dir, (count, bytes)) in by_dir {
            samples.push(table::CLEANER_UNCLEANABLE_PARTITIONS, &[&dir], count as f64);
            samples.push(table::CLEANER_UNCLEANABLE_BYTES, &[&dir], bytes as f64);
        }
    }
}

#[cfg(test)]
mod tests;
