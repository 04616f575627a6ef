//! Repairs compacted logs from replicas whose cleaners are behind or ahead, and compares the keys with a model.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::integrity::has_all_batches;
use dohle_base::types::{ProducerEpoch, ProducerId};
use dohle_protocol::record_batch::Records;

const DAY_MS: i64 = 86_400_000;

type Table = BTreeMap<Vec<u8>, Vec<u8>>;

fn compacted() -> LogConfig {
    let mut config = LogConfig {
        segment_bytes: 1_500,
        ..small_segments()
    };
    config.cleanup_policy.compact = true;
    config
}

fn reopened(storage: Arc<dyn Storage>) -> PartitionLog {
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
fn compact(log: &mut PartitionLog, day: i64) {
    let end = log.log_end_offset().0;
    let mut cleaner = Cleaner::new(1 << 16, 0.9, 4096);
    if let Some(result) = clean(log, &mut cleaner, end, day * 2 * DAY_MS) {
        result.unwrap();
    }
}

fn table_of(log: &PartitionLog) -> Table {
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

/// Like a follower, copies the whole log if no repair in place is possible.
fn repaired_or_replaced(mut log: PartitionLog, source: &PartitionLog) -> PartitionLog {
    let others = Others(vec![Some(source)]);
    let Some(shortfall) = repair(&mut log, &others, None) else {
        return log;
    };
    assert_eq!(shortfall.intact, [NodeId(0)].into());
    let offsets = Offset::ZERO..log.log_end_offset();
    assert!(has_all_batches(&others, NodeId(0), offsets));
    let mut copy = copy_of(source);
    copy.on_high_watermark_updated(copy.log_end_offset());
    copy
}

#[test]
fn a_repair_changes_no_key_whichever_cleaner_is_ahead() {
    let seeds = std::env::var("DOHLE_SIM_SEEDS").map_or(60, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let random = &mut StdRng::seed_from_u64(seed);
        let ([mut old, source], mut table) = replicas(random);
        let mut files = damaged_files(&mut old, random);
        files.retain(|name, _| seed % 2 == 0 || !name.contains(".snapshot"));
        let log = reopened(storage_with(&files));
        let log = repaired_or_replaced(log, &source);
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

/// Two replicas with damage in different batches of one block. With `is_in_header`, the damage also hides the other batches of that block.
fn damaged_pair(is_in_header: bool) -> ([PartitionLog; 2], Table) {
    let mut logs = [(); 2].map(|()| reopened(storage_with(&Files::new())));
    let mut table = Table::new();
    write(&mut logs, &mut table, &mut StdRng::seed_from_u64(1));
    let mut batches = [1, 4].into_iter();
    let logs = logs.map(|mut old| {
        compact(&mut old, 1);
        old.close_clean().unwrap();
        let mut files = files_of(&*old.storage);
        let bytes = files.get_mut(&segments(&files)[0]).unwrap();
        let (starts, at) = (batch_starts(bytes), batches.next().unwrap());
        let start = starts[at] + if is_in_header { 0 } else { 61 };
        bytes[start..starts[at + 1]].fill(0xa5);
        let log = reopened(storage_with(&files));
        log.scrub_now().unwrap();
        log
    });
    (logs, table)
}

#[test]
fn damaged_replicas_repair_each_other_if_checksums_prove_the_copies() {
    let ([mut first, mut second], table) = damaged_pair(false);
    let others = Others(vec![Some(&second), None]);
    assert_eq!(repair(&mut first, &others, None), None);
    assert_eq!(repair(&mut second, &Others(vec![Some(&first)]), None), None);
    assert_eq!(
        [table_of(&first), table_of(&second)],
        [table.clone(), table]
    );
}

#[test]
fn without_checksums_damaged_replicas_wait_until_a_skip_chooses_one() {
    let ([mut first, mut second], _) = damaged_pair(true);
    repair(&mut first, &Others(vec![Some(&second)]), None);
    repair(&mut second, &Others(vec![Some(&first)]), None);
    let others = Others(vec![Some(&second)]);
    let shortfall = repair(&mut first, &others, None).unwrap();
    assert_eq!(shortfall.damaged_elsewhere, [NodeId(0)].into());
    assert!(shortfall.intact.is_empty() && shortfall.unreachable.is_empty());
    let offsets = Offset::ZERO..first.log_end_offset();
    assert!(!has_all_batches(&others, NodeId(0), offsets.clone()));
    let undecided = Some(dohle_explain::damage::Outcome::Abort);
    let skip = Skip { offsets, undecided };
    assert_eq!(repair_or_skip(&mut first, &others, Some(&skip)), None);
    let second = repaired_or_replaced(second, &first);
    assert_eq!(readable(&second), readable(&first));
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
        let log = repaired_or_replaced(log, &source);
        assert_eq!(table_of(&log), table, "seed {seed}");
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
