//! Repairs compacted logs from replicas whose cleaners are behind or ahead, and compares the keys with a model.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use dohle_base::types::{ProducerEpoch, ProducerId};
use dohle_protocol::record_batch::Records;

const DAY_MS: i64 = 86_400_000;

pub(super) type Table = BTreeMap<Vec<u8>, Vec<u8>>;

fn compacted() -> LogConfig {
    let mut config = LogConfig {
        segment_bytes: 1_500,
        ..small_segments()
    };
    config.cleanup_policy.compact = true;
    config
}

pub(super) fn reopened(storage: Arc<dyn Storage>) -> PartitionLog {
    open(
        storage,
        Path::new(DIR),
        open_log(compacted(), false, 0),
        &|_| {},
    )
    .unwrap()
}

/// Writes the same values, tombstones and transactions to both logs, and applies the committed ones to `table`.
fn write(logs: &mut [PartitionLog; 2], table: &mut Table, random: &mut StdRng) {
    let mut append = |batch: &[u8]| {
        for log in logs.iter_mut() {
            let origin = AppendOrigin::Coordinator;
            log.append_as_leader(batch, LeaderEpoch(0), origin, TimestampMs(1))
                .unwrap();
        }
    };
    for _ in 0..12 {
        let producer = random.random_range(5..9);
        let (is_transactional, commits) = (producer >= 7, random.random_bool(0.5));
        for _ in 0..random.random_range(1..4) {
            let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
            if is_transactional {
                batch = batch
                    .producer(ProducerId(producer), ProducerEpoch(0), 0)
                    .transactional(true);
            }
            for _ in 0..random.random_range(1..4) {
                let (key, value) = ([random.random_range(0..40)], random.random::<[u8; 4]>());
                let value = random.random_bool(0.6).then_some(&value[..]);
                batch.append(TimestampMs(1), Some(&key), value, &[]);
                if commits || !is_transactional {
                    apply(table, &key, value);
                }
            }
            append(&batch.build());
        }
        if is_transactional {
            append(&txn_marker(producer, commits, 1));
        }
    }
    for log in logs {
        log.roll().unwrap();
        flush(log);
        log.on_high_watermark_updated(log.log_end_offset());
    }
}

fn apply(table: &mut Table, key: &[u8], value: Option<&[u8]>) {
    match value {
        Some(value) => table.insert(key.to_vec(), value.to_vec()),
        None => table.remove(key),
    };
}

/// Compacts the log. Tombstones and markers that an earlier call has already seen are removed as expired.
pub(super) fn compact(log: &mut PartitionLog, day: i64) {
    let end = log.log_end_offset().0;
    let mut cleaner = Cleaner::new(1 << 16, 0.9, 4096);
    if let Some(result) = clean(log, &mut cleaner, end, day * 2 * DAY_MS) {
        result.unwrap();
    }
}

pub(super) fn table_of(log: &PartitionLog) -> Table {
    let mut table = Table::new();
    for batch in committed(log) {
        for record in Records::new(&batch, 1 << 20).unwrap().iter() {
            let record = record.unwrap();
            apply(&mut table, record.key.unwrap(), record.value);
        }
    }
    table
}

/// The last offset of each producer's last batch.
fn last_batches(log: &PartitionLog) -> Vec<Option<Offset>> {
    let entries = log.producers().entries().into_iter();
    entries
        .map(|(_, entry)| Some(entry.batches.back()?.last_offset))
        .collect()
}

/// Two replicas whose cleaners have run on different days, and the table that both hold.
fn replicas(random: &mut StdRng) -> ([PartitionLog; 2], Table) {
    let mut logs = [(); 2].map(|()| reopened(storage_with(&Files::new())));
    let (mut table, last_days) = (Table::new(), [(); 2].map(|()| random.random_range(0..7)));
    for day in 1..6 {
        write(&mut logs, &mut table, random);
        for (log, last_day) in logs.iter_mut().zip(last_days) {
            if day <= last_day {
                compact(log, day);
            }
        }
    }
    (logs, table)
}

fn damaged_files(log: &mut PartitionLog, random: &mut StdRng) -> Files {
    log.close_clean().unwrap();
    let files = files_of(&*log.storage);
    let mut names = segments(&files);
    names.retain(|name| !files[name].is_empty());
    let name = &names[random.random_range(0..names.len())];
    let at = random.random_range(0..files[name].len());
    let harm = [Harm::Flip(at, 3), Harm::Zero(at), Harm::Remove][random.random_range(0..3)];
    harm.apply(&files, name)
}

#[test]
fn a_repair_changes_no_key_whichever_cleaner_is_ahead() {
    let seeds = std::env::var("DOHLE_SIM_SEEDS").map_or(60, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let random = &mut StdRng::seed_from_u64(seed);
        let ([mut old, source], mut table) = replicas(random);
        let mut files = damaged_files(&mut old, random);
        files.retain(|name, _| seed % 2 == 0 || !name.contains(".snapshot"));
        let mut log = reopened(storage_with(&files));
        // An interrupted pass leaves no checkpoint.
        log.set_cleaner_checkpoint(old.cleaner_checkpoint().filter(|_| seed % 3 > 0));
        let shortfall = repair(&mut log, &Others(vec![Some(&source)]), None);
        assert_eq!(shortfall, None, "seed {seed}");
        assert_eq!(table_of(&log), table, "seed {seed}");
        let copy = copy_of(&log);
        assert_eq!(copy.producers().first_undecided_offset(), None, "{seed}");
        assert_eq!(table_of(&copy), table, "seed {seed}, on a new replica");
        for repaired in [&log, &copy] {
            assert_eq!(last_batches(repaired), last_batches(&old), "seed {seed}");
        }
        let mut logs = [log, source];
        for day in 7..9 {
            write(&mut logs, &mut table, random);
            compact(&mut logs[0], day);
        }
        assert_eq!(table_of(&logs[0]), table, "seed {seed}, after compaction");
    }
}

#[test]
fn replicas_with_different_damaged_batches_repair_each_other() {
    let seeds = std::env::var("DOHLE_SIM_SEEDS").map_or(60, |seeds| seeds.parse().unwrap());
    // In run 117, a source lacks a commit marker, and the producer's next transaction is aborted.
    let fails = |seed: &u64| std::panic::catch_unwind(|| repair_each_other(*seed)).is_err();
    let failed: Vec<_> = (0..seeds).chain([117]).filter(fails).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

fn repair_each_other(seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    let ([mut old, _], table) = replicas(random);
    old.close_clean().unwrap();
    let files = files_of(&*old.storage);
    let mut names = segments(&files);
    names.retain(|name| batch_starts(&files[name]).len() > 5);
    let name = &names[random.random_range(0..names.len())];
    let mut bounds = batch_starts(&files[name]);
    bounds.push(files[name].len());
    let first = random.random_range(0..bounds.len() - 5);
    let batches = rand::seq::index::sample(random, 5, 3).into_iter();
    let damaged = |at: usize| {
        let mut files = files.clone();
        files.get_mut(name).unwrap()[bounds[first + at]..bounds[first + at + 1]].fill(0xa5);
        files.retain(|name, _| seed.is_multiple_of(2) || !name.ends_with(".txnindex"));
        let mut log = reopened(storage_with(&files));
        log.set_cleaner_checkpoint(old.cleaner_checkpoint());
        log.scrub_now().unwrap();
        log
    };
    let mut logs: Vec<_> = batches.map(damaged).collect();
    for _attempt in 0..12 {
        let mut log = logs.remove(0);
        repair(&mut log, &Others(logs.iter().map(Some).collect()), None);
        logs.push(log);
    }
    for log in &logs {
        assert_eq!(log.damage(), [], "seed {seed}");
        assert_eq!(table_of(log), table, "seed {seed}");
        assert_eq!(last_batches(log), last_batches(&old), "seed {seed}");
    }
}

/// A deleted key may return, and a repair may wait for the source's cleaner: see "Limits of repair" in the manual.
#[test]
fn damaged_replicas_whose_cleaners_differ_lose_no_key() {
    let seeds = std::env::var("DOHLE_SIM_SEEDS").map_or(40, |seeds| seeds.parse().unwrap());
    let repairs = |seed: u64| {
        let random = &mut StdRng::seed_from_u64(seed);
        let (logs, table) = replicas(random);
        let near = random.random_range(0..logs[0].log_end_offset().0 - 40);
        let mut logs = Vec::from(logs.map(|mut old| {
            old.close_clean().unwrap();
            let mut files = files_of(&*old.storage);
            let offset = Offset(near + random.random_range(0..15));
            let batch = old.read(offset, 0, old.log_end_offset(), true);
            let batch = batch.unwrap().unwrap();
            let name = format!("{:020}.log", batch.first_offset.0);
            let name = segments(&files).into_iter().rfind(|other| *other <= name);
            let bytes = &mut files.get_mut(&name.unwrap()).unwrap()[batch.position as usize..];
            bytes[..batch.len as usize].fill(0xa5);
            files.retain(|name, _| seed.is_multiple_of(2) || !name.ends_with(".txnindex"));
            let mut log = reopened(storage_with(&files));
            log.set_cleaner_checkpoint(old.cleaner_checkpoint());
            log.scrub_now().unwrap();
            log
        }));
        for _attempt in 0..6 {
            let mut log = logs.remove(0);
            repair(&mut log, &Others(logs.iter().map(Some).collect()), None);
            logs.push(log);
        }
        logs.retain(|log| log.damage().is_empty());
        for log in &logs {
            let mut found = table_of(log);
            found.retain(|key, _| table.contains_key(key));
            assert_eq!(found, table, "seed {seed}");
        }
        logs.len()
    };
    let repaired: usize = (0..seeds).map(repairs).sum();
    assert!(
        repaired as u64 > seeds / 2,
        "only {repaired} logs were repaired"
    );
}

#[test]
fn a_crash_while_earlier_segments_are_pruned_changes_no_key() {
    let random = &mut StdRng::seed_from_u64(1);
    let mut logs = [(); 2].map(|()| reopened(storage_with(&Files::new())));
    let mut table = Table::new();
    for day in 1..4 {
        write(&mut logs, &mut table, random);
        compact(&mut logs[1], day);
    }
    let [mut behind, source] = logs;
    behind.close_clean().unwrap();
    let (files, disk) = (files_of(&*behind.storage), CrashStorage::default());
    let names = segments(&files);
    put(&disk, &Harm::Remove.apply(&files, &names[2]));
    let (from, others) = (disk.steps(), Others(vec![Some(&source)]));
    repair(&mut reopened(Arc::new(disk.clone())), &others, None);
    assert!(files_of(&disk)[&names[0]].len() < files[&names[0]].len());
    for step in (from..=disk.steps()).step_by(3) {
        let crashed = disk.after_crash(step, CrashOutcome::Seed(step as u64));
        let mut log = reopened(Arc::new(crashed));
        assert_eq!(repair(&mut log, &others, None), None, "step {step}");
        assert_eq!(table_of(&log), table, "step {step}");
    }
}

#[test]
fn a_repair_changes_no_key_after_compaction_was_turned_off() {
    for seed in 0..30 {
        let random = &mut StdRng::seed_from_u64(seed);
        let ([mut old, source], table) = replicas(random);
        if old.cleaner_checkpoint().is_none() {
            continue;
        }
        let mut log = reopened(storage_with(&damaged_files(&mut old, random)));
        log.set_config(small_segments());
        // A replica that has only copied the compacted batches remembers that too.
        let origin = if seed % 2 == 0 { &old } else { &copy_of(&old) };
        log.set_cleaner_checkpoint(origin.storable_cleaner_checkpoint());
        let shortfall = repair(&mut log, &Others(vec![Some(&source)]), None);
        assert_eq!((shortfall, table_of(&log)), (None, table), "seed {seed}");
    }
}

/// Counts the fetches.
struct Counted<'a>(Others<'a>, std::cell::Cell<usize>);

impl ReplicaSource for Counted<'_> {
    fn replicas(&self) -> Vec<NodeId> {
        self.0.replicas()
    }

    fn read(&self, replica: NodeId, offset: Offset) -> ReplicaAnswer {
        self.1.set(self.1.get() + 1);
        self.0.read(replica, offset)
    }
}

#[test]
fn unexpected_gaps_cost_no_fetches() {
    const BATCHES: usize = 48;
    let with_gaps = |missing: usize| {
        let mut log = crate::test_log::log(&storage_with(&Files::new()), config());
        for at in (0..BATCHES).filter(|at| *at != missing) {
            let mut batch = BatchBuilder::new(Offset(2 * at as i64), Compression::None);
            batch.append(TimestampMs(1), None, None, &[]);
            let mut batch = batch.build();
            batch[12..16].fill(0);
            log.append_as_follower(&batch, LeaderEpoch(0), TimestampMs(1))
                .unwrap();
        }
        log.roll().unwrap();
        flush(&mut log);
        log.close_clean().unwrap();
        log
    };
    let files = files_of(&*with_gaps(BATCHES).storage);
    // Only the first source has an exact copy.
    for source in [with_gaps(BATCHES), with_gaps(3)] {
        let mut log = reopened(storage_with(
            &Harm::Remove.apply(&files, &segments(&files)[0]),
        ));
        log.set_config(config());
        let others = Counted(Others(vec![Some(&source)]), 0.into());
        assert_eq!(repair_or_skip(&mut log, &others, None), None);
        assert_eq!(log.size_bytes(), source.size_bytes());
        assert!(others.1.get() < BATCHES / 2, "{:?} fetches", others.1);
    }
}

/// The source's copy of an abort marker is damaged, and the local cleaner has removed that marker.
fn repair_with_hidden_abort_marker(is_salvaged: bool) {
    let put = |key: u8, value: &[u8], producer: Option<i64>| {
        let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
        if let Some(id) = producer {
            batch = batch
                .producer(ProducerId(id), ProducerEpoch(0), 0)
                .transactional(true);
        }
        batch.append(TimestampMs(1), Some(&[key]), Some(value), &[]);
        batch.build()
    };
    let write = |log: &mut PartitionLog, batches: &[Vec<u8>]| {
        for batch in batches {
            log.append_as_leader(
                batch,
                LeaderEpoch(0),
                AppendOrigin::Coordinator,
                TimestampMs(1),
            )
            .unwrap();
        }
        log.roll().unwrap();
        flush(log);
        log.on_high_watermark_updated(log.log_end_offset());
    };
    let mut logs = [(); 2].map(|()| reopened(storage_with(&Files::new())));
    for (at, log) in logs.iter_mut().enumerate() {
        write(
            log,
            &[
                put(1, b"committed", None),
                put(1, b"aborted", Some(7)),
                put(2, b"x", None),
                put(3, b"x", None),
                txn_marker(7, false, 1),
                put(4, b"x", None),
                put(5, b"x", Some(7)),
                txn_marker(7, true, 1),
                put(6, b"x", None),
            ],
        );
        for day in 1..5 {
            write(log, &[put(10 + day as u8, &[0; 900], None)]);
            if at == 0 {
                compact(log, day);
            }
        }
    }
    let table = table_of(&logs[0]);
    assert_eq!(table[&vec![1]], b"committed");
    assert!(!readable(&logs[0]).contains_key(&4));
    let mut damage = [0, 4].into_iter();
    let [mut log, mut source] = logs.map(|mut old| {
        old.close_clean().unwrap();
        let (mut files, at) = (files_of(&*old.storage), damage.next().unwrap());
        let name = segments(&files)[0].clone();
        let starts = batch_starts(&files[&name]);
        files.get_mut(&name).unwrap()[starts[at]..starts[at + 1]].fill(0xa5);
        let mut log = reopened(storage_with(&files));
        log.set_cleaner_checkpoint(old.cleaner_checkpoint());
        log.scrub_now().unwrap();
        log
    });
    if is_salvaged {
        repair(&mut source, &Others(vec![]), None);
        repair(&mut log, &Others(vec![]), None);
    }
    for _ in 0..2 {
        repair(&mut log, &Others(vec![Some(&source)]), None);
        repair(&mut source, &Others(vec![Some(&log)]), None);
    }
    for log in [&log, &source] {
        assert_eq!(log.damage(), []);
        assert_eq!(table_of(log), table);
    }
}

#[test]
fn a_transaction_stays_aborted_if_one_replica_has_removed_its_marker_and_the_other_has_lost_it() {
    repair_with_hidden_abort_marker(false);
    repair_with_hidden_abort_marker(true);
}
