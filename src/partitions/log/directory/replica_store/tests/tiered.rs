//! The producer state of a tiered log across crashes, resets, truncations and moves.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{DIR, make, start, write_checkpoints};
use crate::test_log::{append, batch, config, flush, read_bytes};
use crate::test_txn::txn_batch;
use crate::{LogManager, PartitionLog, RecoveryProgress};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::storage::Storage;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

const PRODUCER: ProducerId = ProducerId(7);
const NOW: TimestampMs = TimestampMs(1000);

/// An empty tiered log in the first of `dirs`.
fn tiered(dirs: &[&str]) -> (CrashStorage, LogManager, PartitionLog) {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    for dir in dirs {
        storage.create_dir_all(Path::new(dir)).unwrap();
    }
    let logs = match dirs {
        [_] => start(&storage).0,
        _ => {
            let logs = LogManager::open(storage, dirs.iter().map(PathBuf::from).collect()).unwrap();
            logs.load(&|_| config(), 1, &RecoveryProgress::default())
                .unwrap();
            logs
        }
    };
    let mut log = make(&logs, 1);
    log.set_tiered(true);
    (disk, logs, log)
}

fn produce(log: &mut PartitionLog, sequence: i32) {
    let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None).producer(
        PRODUCER,
        ProducerEpoch(0),
        sequence,
    );
    builder.append(NOW, None, Some(b"v"), &[]);
    append(log, &builder.build());
}

fn fill(log: &mut PartitionLog, records: usize) {
    for _ in 0..records {
        append(log, &batch(NOW.0, 1, 10));
    }
}

/// Rolls the log, and deletes all closed segments.
fn release_all(log: &mut PartitionLog) {
    let end = log.log_end_offset();
    log.roll().unwrap();
    log.delete_records_before(end).unwrap();
    assert!(log.delete_segments(end, NOW, false).unwrap().is_some());
}

/// The offset of the last known batch of `PRODUCER`.
fn last_offset(log: &PartitionLog) -> Option<i64> {
    let entry = log.producers().entry(PRODUCER)?;
    entry.batches.back().map(|batch| batch.last_offset.0)
}

/// Simulates a crash at each step from `first` on. Calls `check` with the resulting log after one recovery, and again after a second.
fn after_each_crash(disk: &CrashStorage, first: usize, check: impl Fn(&PartitionLog, &str)) {
    for step in first..=disk.steps() {
        let seeded = (1..=4).map(|seed| CrashOutcome::Seed(seed * 7919 + step as u64));
        let fixed = [CrashOutcome::Nothing, CrashOutcome::Everything];
        for outcome in seeded.chain(fixed) {
            let left: Arc<dyn Storage> = Arc::new(disk.after_crash(step, outcome));
            for _ in 0..2 {
                let (_, found) = start(&left);
                check(&found[0].log, &format!("step {step}, {outcome:?}"));
            }
        }
    }
}

#[test]
fn a_log_start_among_journaled_records_preserves_producers_and_transactions() {
    let (disk, logs, mut log) = tiered(&[DIR]);
    produce(&mut log, 0);
    flush(&mut log);
    produce(&mut log, 1);
    fill(&mut log, 1);
    append(&mut log, &txn_batch(8, 0, NOW.0));
    let part = log.begin_journal(u32::MAX).unwrap().unwrap();
    logs.stores()[0].begin_journal(0).write(&[&part]).unwrap();
    log.finish_journal(part.up_to);
    let first = disk.steps();
    log.delete_records_before(Offset(3)).unwrap();
    write_checkpoints(&logs, &log);
    after_each_crash(&disk, first, |found, case| {
        assert_eq!(last_offset(found), Some(1), "{case}");
        assert_eq!(found.first_unstable_offset(), Some(Offset(3)), "{case}");
    });
}

#[test]
fn a_crash_during_a_release_never_skips_records_without_their_producers() {
    let (disk, logs, mut log) = tiered(&[DIR]);
    fill(&mut log, 1);
    flush(&mut log);
    produce(&mut log, 0);
    log.roll().unwrap();
    fill(&mut log, 2);
    let first = disk.steps();
    log.delete_records_before(Offset(3)).unwrap();
    write_checkpoints(&logs, &log);
    release_all(&mut log);
    write_checkpoints(&logs, &log);
    after_each_crash(&disk, first, |found, case| {
        let expected = (found.log_end_offset() > Offset(1)).then_some(1);
        assert_eq!(last_offset(found), expected, "{case}");
    });
}

#[test]
fn a_release_during_a_repair_preserves_the_producers() {
    let (disk, _logs, mut log) = tiered(&[DIR]);
    produce(&mut log, 0);
    log.roll().unwrap();
    fill(&mut log, 2);
    flush(&mut log);
    log.forget_producers(Offset(0), Offset(0)).unwrap();
    let first = disk.steps();
    release_all(&mut log);
    after_each_crash(&disk, first, |found, case| {
        assert_eq!(last_offset(found), Some(0), "{case}");
    });
}

#[test]
fn an_export_restores_a_displaced_producer_without_reading_a_large_segment() {
    let (disk, _logs, mut log) = tiered(&[DIR]);
    produce(&mut log, 0);
    (0..900).for_each(|_| _ = append(&mut log, &batch(NOW.0, 1, 10_000)));
    log.roll().unwrap();
    (1..=5).for_each(|sequence| produce(&mut log, sequence));
    for (high_watermark, expected) in [(900, 0), (901, 1)] {
        log.on_high_watermark_updated(Offset(high_watermark));
        let calls = disk.calls();
        assert_eq!(
            log.inherited_producers(Offset(800)).unwrap().len(),
            expected
        );
        assert!(disk.calls() - calls < 20);
    }
}

#[test]
fn a_restart_and_its_producers_become_durable_together() {
    let (_, _leader_logs, mut leader) = tiered(&[DIR]);
    fill(&mut leader, 5);
    produce(&mut leader, 0);
    // The replica's producer state must not include this batch, which it may never receive.
    produce(&mut leader, 1);
    let (disk, logs, mut log) = tiered(&[DIR]);
    fill(&mut log, 2);
    flush(&mut log);
    write_checkpoints(&logs, &log);
    let first = disk.steps();
    let producers = leader.export_producers(Offset(6)).unwrap();
    log.restart_with_producers(Offset(6), &producers).unwrap();
    write_checkpoints(&logs, &log);
    after_each_crash(&disk, first, |found, case| {
        let expected = (found.log_end_offset() == Offset(6)).then_some(5);
        assert_eq!(last_offset(found), expected, "{case}");
    });
    after_each_crash(&disk, disk.steps(), |found, case| {
        assert_eq!(found.log_end_offset(), Offset(6), "{case}");
    });
}

#[test]
fn a_truncation_preserves_the_producers_below_the_log_start() {
    // The log starts at offset 3: in its only segment, or at a segment boundary.
    for (is_released, end) in [(false, 4), (false, 2), (true, 4), (true, 3), (true, 2)] {
        let (disk, _logs, mut log) = tiered(&[DIR]);
        produce(&mut log, 0);
        fill(&mut log, 2);
        match is_released {
            true => release_all(&mut log),
            false => log.delete_records_before(Offset(3)).unwrap(),
        }
        fill(&mut log, 1);
        (1..=5).for_each(|sequence| produce(&mut log, sequence));
        flush(&mut log);
        log.truncate_to(Offset(end)).unwrap();
        assert_eq!(last_offset(&log), Some(0), "{is_released}, {end}");
        after_each_crash(&disk, disk.steps(), |found, case| {
            assert_eq!(last_offset(found), Some(0), "{is_released}, {end}, {case}");
        });
    }
}

#[test]
fn a_moved_log_preserves_the_producers_below_its_start() {
    for is_released_during_move in [false, true] {
        let (disk, logs, mut log) = tiered(&["/old", DIR]);
        let (from, to) = (&logs.stores()[0], &logs.stores()[1]);
        produce(&mut log, 0);
        fill(&mut log, 2);
        if !is_released_during_move {
            release_all(&mut log);
        }
        let mut copy = to.create_future(&mut log).unwrap();
        if is_released_during_move {
            release_all(&mut log);
        }
        fill(&mut log, 2);
        let bounds = log.bounds_for(&copy);
        let producers = log.producers_for_copy(bounds).unwrap();
        copy.align_copy(bounds, producers.as_deref()).unwrap();
        copy.append_copied(&read_bytes(&log, 3, usize::MAX, 5, true), NOW)
            .unwrap();
        flush(&mut copy);
        copy.take_state_of(&log).unwrap();
        to.promote(&mut copy).unwrap();
        to.finish_promotion((&mut log, from), NOW).unwrap();
        after_each_crash(&disk, disk.steps(), |found, case| {
            assert_eq!(last_offset(found), Some(0), "{case}");
        });
        copy.truncate_to(Offset(4)).unwrap();
        assert_eq!(last_offset(&copy), Some(0));
    }
}
