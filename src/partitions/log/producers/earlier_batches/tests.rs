//! Retries a producer's last five batches after each way of rebuilding the producer state.

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::producers::producer_snapshot;
use crate::startup::log_summary::get_owner;
use crate::test_log::{DIR, append, config, flush, log, open_log};
use crate::{PartitionLog, open};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::storage::Storage;
use dohle_base::types::ProducerEpoch;
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;

fn batch(sequence: i32) -> Vec<u8> {
    let builder = BatchBuilder::new(Offset::ZERO, Compression::None);
    let mut builder = builder.producer(ProducerId(7), ProducerEpoch(0), sequence);
    builder.append(TimestampMs(1), None, Some(b"v"), &[]);
    builder.build()
}

/// One batch per segment, so that recovery depends on the snapshots.
fn written(batches: i32) -> (CrashStorage, PartitionLog) {
    let disk = CrashStorage::default();
    let mut log = log(&(Arc::new(disk.clone()) as Arc<dyn Storage>), config());
    for sequence in 0..batches {
        log.roll().unwrap();
        append(&mut log, &batch(sequence));
    }
    flush(&mut log);
    (disk, log)
}

#[track_caller]
fn assert_retries_are_recognized(log: &mut PartitionLog) {
    for sequence in 1..6 {
        let info = append(log, &batch(sequence));
        assert!(info.duplicate);
        assert_eq!(info.first_offset.0, i64::from(sequence));
    }
}

#[test]
fn retries_are_recognized_after_a_restart() {
    for (is_clean, has_expired) in [(false, false), (false, true), (true, false), (true, true)] {
        let (disk, mut log) = written(6);
        if has_expired {
            log.roll().unwrap();
            log.delete_records_before(Offset(6)).unwrap();
            let files = log.delete_segments(Offset(6), TimestampMs(1), false);
            files.unwrap().unwrap().remove(&disk).unwrap();
            let mut files = disk.list(Path::new(DIR)).unwrap();
            files.retain(|file| file.name.ends_with(EARLIER_BATCHES));
            assert_eq!(files.len(), 1);
        }
        if is_clean {
            log.close_clean().unwrap();
        }
        for seed in 0..8 {
            let crashed = Arc::new(disk.after_crash(disk.steps(), CrashOutcome::Seed(seed)));
            for is_clean in [is_clean, false] {
                let options = open_log(config(), is_clean, 6);
                let log = open(crashed.clone(), Path::new(DIR), options, &|_| {});
                assert_retries_are_recognized(&mut log.unwrap());
            }
        }
    }
}

#[test]
fn retries_are_recognized_after_a_start_from_the_summary() {
    let ((disk, mut log), mut entry) = (written(6), Vec::new());
    log.close_for_summary().unwrap();
    log.summarize(&mut entry);
    let (input, options) = (&mut &entry[..], open_log(config(), true, 6));
    get_owner(input).unwrap();
    let log = PartitionLog::from_summary(Arc::new(disk), log.dir.clone(), options, input);
    assert_retries_are_recognized(&mut log.unwrap());
}

#[test]
fn retries_are_recognized_after_a_truncation() {
    let (_, mut log) = written(12);
    log.truncate_to(Offset(6)).unwrap();
    assert_retries_are_recognized(&mut log);
}

#[test]
fn a_replica_that_starts_after_the_tier_recognizes_retries() {
    let ((_, leader), (disk, mut replica)) = (written(6), written(0));
    let producers = leader.export_producers(Offset(6)).unwrap();
    for _ in 0..2 {
        replica.reset_with_snapshot(Offset(6), &producers).unwrap();
    }
    assert_retries_are_recognized(&mut replica);
    let options = open_log(config(), false, 6);
    let replica = open(Arc::new(disk), Path::new(DIR), options, &|_| {});
    assert_retries_are_recognized(&mut replica.unwrap());
}

#[test]
fn stale_or_damaged_entries_are_ignored() {
    let [snapshot, earlier] = producer_snapshot::encode_parts(written(6).1.producers());
    let [_, stale] = producer_snapshot::encode_parts(written(4).1.producers());
    let damaged = (0..earlier.len()).flat_map(|at| {
        let mut flipped = earlier.clone();
        flipped[at] ^= 1;
        [flipped, earlier[..at].to_vec()]
    });
    for bytes in damaged.chain([stale]) {
        let state = producer_snapshot::decode_complete(&[&snapshot[..], &bytes].concat());
        assert_eq!(state, Some(producer_snapshot::decode(&snapshot).unwrap()));
    }
}
