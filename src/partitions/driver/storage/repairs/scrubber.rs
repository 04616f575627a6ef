//! Reads every segment and index in the background, so that damage in data that no client reads is found while intact copies still exist.
//!
//! `scrub_schedule` sets the pace. A pass visits the partitions in random order and starts each at a random segment, so that all data gets checked
//! even if the broker restarts often. Files are read without the partition's lock. Damage is reported to the partition, which starts the repair.

use std::io;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rand::seq::SliceRandom as _;

use super::scrub_schedule::{Limits, Schedule, Step};
use crate::Replicas;
use crate::partition::Partition;
use dohle_base::disk::background::{self, Work};
use dohle_base::types::Offset;
use dohle_host::{monotonic_clock, wall_clock};
use dohle_log::integrity::{DamagedRange, SegmentVerifier};

/// How soon a waiting scrubber notices changed options.
const CHECK_OPTIONS_EVERY_MS: u64 = 1000;
/// A segment that is replaced this many times while it is being scrubbed is left for the next pass.
const ATTEMPTS_PER_SEGMENT: usize = 3;
const INDEX_FILES: u64 = 2;
/// Many small files cost CPU time rather than bandwidth. Each counts once more against the rate per this many partitions, up to the maximum.
const PARTITIONS_PER_FILE_WEIGHT: u64 = 2000;
const MAX_FILE_WEIGHT: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct Scrubber {
    is_stopping: Mutex<bool>,
    stopped: Condvar,
    /// The bytes verified since the process started, including those of `dohle log verify`.
    pub bytes: AtomicU64,
    /// When the last background pass ended, in Unix milliseconds; 0 until one has.
    pub last_pass_ms: AtomicI64,
}

impl Scrubber {
    pub(super) fn stop(&self) {
        *self.is_stopping.lock() = true;
        self.stopped.notify_all();
    }

    /// Returns false if the broker is stopping.
    pub(super) fn sleep(&self, duration: Duration) -> bool {
        let mut is_stopping = self.is_stopping.lock();
        self.stopped
            .wait_while_for(&mut is_stopping, |is_stopping| !*is_stopping, duration);
        !*is_stopping
    }
}

/// Called after each step, with the damage that is known in the log at that point. Returns whether to continue.
pub(super) type OnStep<'a> = &'a mut dyn FnMut(Step, &[DamagedRange]) -> bool;

/// The scrub of one partition.
pub(super) struct PartitionScrub<'a> {
    pub scrubber: &'a Scrubber,
    pub partition: &'a Partition,
    pub on_step: OnStep<'a>,
    /// The number of findings at which the log was last seen without damage. It saves a walk through all segments after every step.
    pub intact_at: Option<u64>,
}

impl PartitionScrub<'_> {
    /// Verifies the segments from `first` on, then those before it. Returns false if `on_step` has ended the scrub.
    pub fn run(&mut self, first: Offset) -> io::Result<bool> {
        let end = self.partition.with_log(|log| log.log_end_offset());
        let mut failure = None;
        for offsets in [first..end, Offset::ZERO..first] {
            let (mut next, mut attempts) = (offsets.start, 0);
            while let Some(verifier) = self
                .verifier_from(next)
                .filter(|segment_verifier| segment_verifier.base_offset < offsets.end)
            {
                attempts += 1;
                match self.scrub_segment(&verifier) {
                    Ok(true) => {}
                    Ok(false) => return Ok(false),
                    Err(error)
                        if error.kind() == io::ErrorKind::Interrupted
                            && attempts < ATTEMPTS_PER_SEGMENT =>
                    {
                        continue;
                    }
                    Err(error) => failure = failure.or(Some(error)),
                }
                (next, attempts) = (verifier.base_offset.plus(1), 0);
            }
        }
        self.partition.update_manifest();
        if !self.report(Step { files: 1, bytes: 0 }) {
            return Ok(false);
        }
        failure.map_or(Ok(true), Err)
    }

    fn verifier_from(&self, offset: Offset) -> Option<SegmentVerifier> {
        self.partition
            .is_online()
            .then(|| self.partition.with_log(|log| log.verifier_from(offset)))?
    }

    fn scrub_segment(&mut self, verifier: &SegmentVerifier) -> io::Result<bool> {
        let (size, mut position, mut has_repeated) = (verifier.bytes(), 0, false);
        while u64::from(position) < size && self.partition.is_online() {
            let Some(next) = background::run_as(Work::Scrub, || verifier.scrub(position))? else {
                break;
            };
            let bytes = u64::from(next.saturating_sub(position));
            if !self.report(Step { files: 1, bytes }) {
                return Ok(false);
            }
            // Check the last block again if it has grown meanwhile, because damage found in a growing block is discarded. The block is sealed after
            // that, so the second check is final.
            match u64::from(next) >= size && verifier.bytes() > size && !has_repeated {
                true => has_repeated = true,
                false => position = next,
            }
        }
        verifier.verify_indexes()?;
        Ok(self.report(Step {
            files: INDEX_FILES,
            bytes: 0,
        }))
    }

    fn report(&mut self, step: Step) -> bool {
        self.scrubber.bytes.fetch_add(step.bytes, Ordering::Relaxed);
        let findings = Some(dohle_log::integrity::findings());
        if self.intact_at == findings {
            return (self.on_step)(step, &[]);
        }
        // Read the damage before starting the repair, which may finish almost immediately.
        let segments = self.partition.with_log(|log| log.damage());
        let damage: Vec<DamagedRange> = segments
            .into_iter()
            .flat_map(|segment| segment.ranges)
            .collect();
        self.intact_at = findings.filter(|_| damage.is_empty());
        if !damage.is_empty() {
            self.partition.collect_damage();
        }
        (self.on_step)(step, &damage)
    }
}

/// The main loop of the scrubber thread.
pub(super) fn run(replicas: &Replicas) {
    let mut schedule = Schedule::new(monotonic_clock());
    while wait_until_due(replicas, &schedule) {
        schedule.on_pass_started(monotonic_clock());
        if !run_pass(replicas, &mut schedule) {
            return;
        }
        schedule.on_pass_ended();
        replicas
            .repairs
            .scrubber
            .last_pass_ms
            .store(wall_clock().0, Ordering::Relaxed);
    }
}

/// Returns false if the broker is stopping.
fn run_pass(replicas: &Replicas, schedule: &mut Schedule) -> bool {
    // Weak, because a pass may take days and deleted partitions must be freed.
    let mut partitions: Vec<_> = replicas
        .partitions
        .all()
        .iter()
        .map(std::sync::Arc::downgrade)
        .collect();
    partitions.shuffle(&mut rand::rng());
    let mut has_warned = false;
    let weight = (partitions.len() as u64 / PARTITIONS_PER_FILE_WEIGHT).clamp(1, MAX_FILE_WEIGHT);
    for partition in partitions
        .iter()
        .filter_map(std::sync::Weak::upgrade)
        .filter(|entry| entry.is_online())
    {
        let (start, end) = partition.with_log(|log| (log.log_start_offset(), log.log_end_offset()));
        if end == Offset::ZERO {
            continue;
        }
        let mut scrub = PartitionScrub {
            intact_at: None,
            scrubber: &replicas.repairs.scrubber,
            partition: &partition,
            on_step: &mut |step, _| {
                let files = step.files * weight;
                schedule.on_step(Step { files, ..step }, monotonic_clock());
                wait_until_due(replicas, schedule)
            },
        };
        match scrub.run(Offset(rand::random_range(start.0..=end.0.max(start.0)))) {
            Ok(true) => {}
            Ok(false) => return false,
            Err(error)
                if error.kind() == io::ErrorKind::Interrupted
                    || !partition.is_online()
                    || has_warned => {}
            Err(error) => {
                has_warned = true;
                dohle_base::warn!(%partition, %error, "cannot scrub a log; retrying in the next pass");
            }
        }
    }
    true
}

/// Returns false if the broker is stopping.
fn wait_until_due(replicas: &Replicas, schedule: &Schedule) -> bool {
    loop {
        let config = replicas.cluster.config();
        let due = schedule.due(Limits {
            bytes_per_second: u64::try_from(config.log_scrub_max_bytes_per_second).unwrap_or(0),
            interval_ms: u64::try_from(config.log_scrub_interval_ms).unwrap_or(u64::MAX),
        });
        let wait_ms = due.map_or(u64::MAX, |due| due.0.saturating_sub(monotonic_clock().0));
        let wait = Duration::from_millis(wait_ms.min(CHECK_OPTIONS_EVERY_MS));
        let is_running = replicas.repairs.scrubber.sleep(wait);
        if !is_running || wait_ms == 0 {
            return is_running;
        }
    }
}
