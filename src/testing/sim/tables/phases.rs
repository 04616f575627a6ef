//! The phases of a run: random faults, a permanent failure, and recovery.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::mutation::Mutation;
use super::other_engine::FOREIGN;
use super::process::Process;
use super::scan::ScannedFile;
use super::topic::{Kind, Log};
use super::world::{
    BROKERS, DEAD_LETTERS, MAIN, MAX_DELAY_MS, Outage, START_MS, State, World, ensure,
};
use crate::chance::Chance;
use crate::runner::Check;
use dohle_iceberg_format::{PartitionTerm, Snapshot, TableMetadata, Transform};
use dohle_iceberg_logic::rows::{Mode, ValueFormat};
use dohle_iceberg_logic::{Identity, KeyScope, Settings};

const COMMIT_MS: i64 = 1000;
const CLEANUP_MS: i64 = 5000;
/// An unchanged table has one sweep in this many cleanup intervals.
const IDLE_SWEEP_INTERVALS: i64 = 25;
const MAX_PARTITIONS: usize = 3;
/// Limits a file to a few rows, and a job to 51 key changes.
pub(super) const TINY_PERMIT_BYTES: usize = 24 << 10;

fn partition_by(chance: &mut Chance) -> Option<Vec<PartitionTerm>> {
    let (column, transform) = match chance.below(5) {
        0 => return None,
        1 => return Some(Vec::new()),
        2 => ("extra", Transform::Bucket(2)),
        _ => ("region", Transform::Identity),
    };
    Some(vec![PartitionTerm {
        column: column.to_owned(),
        transform,
    }])
}

impl World {
    /// Odd seeds use upserts.
    pub(super) fn start(seed: u64, mutation: Mutation) -> Self {
        let mut chance = Chance::new(seed);
        let settings = Settings {
            topic: MAIN.to_owned(),
            identity: Identity {
                topic_id: "topic".to_owned(),
                owner: "cluster".to_owned(),
            },
            leaders: vec![Some(0), Some(1)],
            mode: (seed % 2 == 1).then_some(Mode::Upsert),
            key_scope: Some(KeyScope::Partition),
            value_format: ValueFormat::Schema,
            partition_by: partition_by(&mut chance),
            commit_interval_ms: COMMIT_MS,
            cleanup_interval_ms: CLEANUP_MS,
            target_file_bytes: chance.pick(&[12 << 10, 1 << 20]).unwrap(),
            snapshot_retention_ms: chance.pick(&[3000, 30_000]).unwrap(),
            max_snapshots: chance.between(1, 6) as usize,
            is_max_snapshots_set: true,
            max_metadata_bytes: None,
            is_max_metadata_bytes_set: false,
            max_compaction_lag_ms: seed.is_multiple_of(3).then_some(8000),
            allows_stale_rows: true,
            is_maintained: true,
            jobs_per_broker: 2,
            ancestors: Vec::new(),
        };
        let world = Self::new(chance, mutation, settings);
        if seed % 5 == 4 {
            world.state().permit_bytes = TINY_PERMIT_BYTES;
        }
        Process::start(&world);
        world
    }

    pub(super) fn inject_faults(&self, steps: u64) -> Check {
        self.state().fault_permille = 4 << self.below(4);
        let mut former = None;
        for _ in 0..steps {
            match self.below(100) {
                0..=1 => {
                    self.state().note("crash", ());
                    self.crash(Process::start(self));
                }
                choice @ 2..=4 => {
                    self.state().note("concurrent committer", ());
                    if choice == 4 {
                        self.state().settings.identity.owner.push_str("-copy");
                    }
                    former
                        .replace(Process::start(self))
                        .inspect(|task| self.crash(*task));
                }
                5..=9 => {
                    former.take().inspect(|task| self.crash(*task));
                }
                10..=19 => self.state().run_other_engine()?,
                _ => self.state().change_topic(),
            }
            self.run_for(self.below(700))?;
        }
        former.inspect(|task| self.crash(*task));
        self.state().heal();
        self.run_for(MAX_DELAY_MS)
    }

    /// Checks that failed rounds do not fill the store.
    pub(super) fn fail_permanently(&self, outage: Outage) -> Check {
        self.state().outage = outage;
        self.state().append(0, Kind::Value(1));
        let mut peaks = [0; 3];
        for peak in &mut peaks {
            for _ in 0..5 * CLEANUP_MS / COMMIT_MS {
                self.run_for(COMMIT_MS)?;
                *peak = self.state().orphans().len().max(*peak);
            }
        }
        let mut state = self.state();
        ensure!(
            state.report.failing_since_ms.is_some() && state.report.lag == 1,
            "the failure is not reported"
        );
        ensure!(
            peaks[2] <= peaks[1] + 6,
            "the garbage grows during {outage:?}: {peaks:?}"
        );
        state.outage = Outage::default();
        Ok(())
    }

    pub(super) fn settle(&self) -> Check {
        self.run_for(4 * CLEANUP_MS)?;
        self.state().check_complete()?;
        // The last late job can write its files just after a sweep, and the snapshot that ends their round must expire too.
        self.run_for(2 * IDLE_SWEEP_INTERVALS * CLEANUP_MS)?;
        self.state().check_maintained()?;
        let before = self.state().counts.clone();
        self.run_for(IDLE_SWEEP_INTERVALS * CLEANUP_MS)?;
        let state = self.state();
        let (intervals, tables) = (IDLE_SWEEP_INTERVALS as u64 + 1, state.tables.len() as u64);
        let avro_files = state
            .files
            .keys()
            .filter(|path| path.contains("/metadata/") && !path.ends_with(".json"));
        let limits = [
            ("commit request", 0),
            ("job", 0),
            ("load", intervals * tables),
            ("listing", 2 * tables),
            ("store request", avro_files.count() as u64),
            ("step", intervals * (1 + CLEANUP_MS / COMMIT_MS) as u64),
        ];
        for (name, limit) in limits {
            let count = state.counts[name] - before[name];
            ensure!(
                count <= limit,
                "the idle table is not quiet: {count} times {name}"
            );
        }
        Ok(())
    }
}

impl State {
    fn change_topic(&mut self) {
        let partition = self.chance.below(self.logs.len() as u64) as usize;
        let (log, chance) = (&mut self.logs[partition], &mut self.chance);
        let count = chance.between(1, 6);
        match chance.below(80) {
            0..=5 => {
                log.epoch += 1;
                self.settings.leaders[partition] = chance
                    .permille(850)
                    .then(|| chance.below(BROKERS as u64) as i32);
            }
            6..=8 => {
                log.truncate(chance.between(1, 8) as i64);
                self.produce(partition, 2 * (count - 1));
            }
            9..=11 => log.start = log.start.max(log.stable() - chance.below(3) as i64),
            12..=16 => {
                log.transaction = log.transaction.or(Some((log.end(), chance.permille(500))))
            }
            17..=28 => self.end_transaction(partition),
            29..=30 => self.settings.partition_by = partition_by(chance),
            31..=33 => {
                let error_ms = chance
                    .pick(&[-86_400_000, -7000, 0, 7000, 86_400_000])
                    .unwrap();
                self.clock_errors_ms[partition % BROKERS] = error_ms;
                self.note("clock jump", self.clock_errors_ms);
            }
            37 if self.tables.contains_key(MAIN) => self.repartition(),
            34 => self.produce(partition, 20 * count),
            35..=36 if self.settings.leaders.len() < MAX_PARTITIONS => {
                self.logs.push(Log::default());
                self.settings.leaders.push(Some(0));
            }
            _ => self.produce(partition, count),
        }
    }

    pub(super) fn heal(&mut self) {
        self.note("end of faults", ());
        (self.fault_permille, self.clock_errors_ms) = (0, [0; BROKERS]);
        for partition in 0..self.logs.len() {
            self.settings.leaders[partition].get_or_insert(0);
            self.end_transaction(partition);
        }
    }

    pub(super) fn orphans(&self) -> Vec<&String> {
        self.files
            .keys()
            .filter(|path| !path.contains(FOREIGN) && !self.is_referenced(path))
            .collect()
    }

    fn check_complete(&self) -> Check {
        let (progress, report) = (self.progress(MAIN), &self.report);
        let offsets = progress.positions.values().map(|position| position.offset);
        ensure!(
            offsets.eq(self.logs.iter().map(Log::end)),
            "the table has not caught up: {report:?}"
        );
        ensure!(
            self.model.delivered == self.model.bad_records.len(),
            "{DEAD_LETTERS} lacks a row"
        );
        ensure!(
            report.error.is_none()
                && report.lag == 0
                && report.rows == self.model.rows.len() as u64,
            "the report is wrong: {report:?}"
        );
        Ok(())
    }

    /// A snapshot that has lost its tag expires only by age, and a wrong clock may have dated it in the future.
    fn limited_snapshots(&self, table: &TableMetadata) -> usize {
        let tagged = &self.model.tagged;
        let is_exempt = |snapshot: &Snapshot| {
            tagged.last() == Some(&snapshot.snapshot_id)
                || tagged.contains(&snapshot.snapshot_id)
                    && snapshot.timestamp_ms > START_MS + self.now_ms
        };
        table
            .snapshots
            .iter()
            .filter(|snapshot| !is_exempt(snapshot))
            .count()
    }

    fn check_maintained(&mut self) -> Check {
        let orphans = self.orphans();
        ensure!(orphans.is_empty(), "orphaned files remain: {orphans:?}");
        let foreign = self
            .files
            .keys()
            .filter(|path| path.contains(FOREIGN))
            .count() as u64;
        ensure!(
            foreign == *self.counts.get("foreign file").unwrap_or(&0),
            "a file of another engine was deleted"
        );
        // A partition column is missing until a record has it.
        for warning in &self.report.warnings {
            ensure!(
                warning.contains("extra") || warning.contains("changed the table's partitioning"),
                "a warning remains: {warning}"
            );
        }
        let small_bytes = self.settings.target_file_bytes.min(self.permit_bytes / 3) as i64 / 4;
        for table in Vec::from_iter(
            self.tables
                .values()
                .map(|table| Arc::clone(&table.metadata)),
        ) {
            let name = &table.location;
            ensure!(
                self.limited_snapshots(&table) <= self.settings.max_snapshots,
                "{name} has too many snapshots"
            );
            let mut small_files = BTreeMap::<_, usize>::new();
            for ScannedFile { spec_id, entry, .. } in self.scan(&table)? {
                let file = &entry.file;
                let target = self.cache.deletes[&file.path]
                    .first()
                    .map(|row| row.0.clone());
                ensure!(
                    target.is_none() || self.settings.max_compaction_lag_ms.is_none(),
                    "deleted rows remain in {target:?}"
                );
                *small_files
                    .entry((spec_id, target, file.partition.clone()))
                    .or_default() += usize::from(file.size_bytes < small_bytes);
            }
            // With a tiny permit, even a full file can be small.
            ensure!(
                self.permit_bytes <= TINY_PERMIT_BYTES
                    || small_files.values().all(|count| *count <= 1),
                "{name} has too many small files: {small_files:?}"
            );
            let mut manifests = BTreeMap::<_, usize>::new();
            for manifest in &*self.manifests(table.current_snapshot().unwrap())? {
                *manifests
                    .entry((manifest.spec_id, manifest.has_deletes))
                    .or_default() += 1;
            }
            ensure!(
                manifests.values().all(|count| *count <= 18),
                "{name} has too many manifests: {manifests:?}"
            );
        }
        Ok(())
    }
}
