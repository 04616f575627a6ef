//! The snapshot at the start of a compacted segment can list an open transaction whose marker the cleaner has removed.

use std::path::Path;
use std::sync::Arc;

use crate::cleaner::clean::tests::cleaner;
use crate::integrity::manifest_file::MANIFEST;
use crate::integrity::verify::now;
use crate::test_log::{DIR, all_batches, append, clean, config, flush, log, open_log};
use crate::test_txn::{txn_batch, txn_marker};
use crate::{OpenLog, PartitionLog, open};
use dohle_base::disk::fault::{FaultStorage, Op};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::Storage;
use dohle_base::types::{
    AppendOrigin, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs,
};
use dohle_protocol::compression::Compression;
use dohle_protocol::end_txn_marker::EndTxnMarker;
use dohle_protocol::record_batch::BatchBuilder;

fn put(log: &mut PartitionLog, key: &[u8], value_bytes: usize) {
    let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None);
    builder.append(TimestampMs(1), Some(key), Some(&vec![0; value_bytes]), &[]);
    append(log, &builder.build());
}

fn mark(log: &mut PartitionLog, producer: i64, committed: bool) {
    let (marker, now) = (txn_marker(producer, committed, 1), TimestampMs(1));
    log.append_as_leader(&marker, LeaderEpoch(0), AppendOrigin::Coordinator, now)
        .unwrap();
    log.on_high_watermark_updated(log.log_end_offset());
}

#[test]
fn a_replay_does_not_reopen_a_transaction_whose_marker_was_removed() {
    // An expired producer loses its marker. A marker that bumps the epoch stays as an empty batch.
    remove_marker_and_replay(ProducerEpoch(0), true);
    remove_marker_and_replay(ProducerEpoch(1), false);
}

fn remove_marker_and_replay(marker_epoch: ProducerEpoch, expires: bool) {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut config = config();
    (config.cleanup_policy.compact, config.segment_bytes) = (true, 2000);
    let mut log = log(&storage, config.clone());
    // The large records keep the cleaner from merging the first two segments.
    put(&mut log, b"first", 1200);
    append(&mut log, &txn_batch(7, 0, 1));
    log.roll().unwrap();
    let marker = EndTxnMarker {
        committed: false,
        coordinator_epoch: 0,
    };
    let marker = marker.to_batch(ProducerId(7), marker_epoch, TimestampMs(1));
    log.append_as_leader(
        &marker,
        LeaderEpoch(0),
        AppendOrigin::Coordinator,
        TimestampMs(1),
    )
    .unwrap();
    put(&mut log, b"second", 1200);
    if expires {
        log.expire_producers(now());
    }
    for day in 0..4 {
        put(&mut log, b"other", 1);
        log.roll().unwrap();
        flush(&mut log);
        let end = log.log_end_offset();
        log.on_high_watermark_updated(end);
        let cleaned = clean(&mut log, &mut cleaner(), end.0, day * 100_000_000);
        cleaned.unwrap().unwrap();
    }
    assert!(!all_batches(&log, 0).contains(&(2, 0, 1)));

    let end = log.log_end_offset();
    let state = OpenLog {
        cleaned_below: end,
        ..open_log(config, false, end.0)
    };
    let mut log = open(storage, Path::new(DIR), state, &|_| {}).unwrap();
    let check = |log: &mut PartitionLog| {
        assert_eq!(log.first_unstable_offset(), None);
        put(log, b"other", 1);
        log.truncate_to(end).unwrap();
        assert_eq!(log.first_unstable_offset(), None);
    };
    // The snapshot at the active segment is right without the cleaner checkpoint.
    check(&mut log);
    // A full cleaning sets the checkpoint back.
    log.set_cleaner_checkpoint(Some(end));
    log.set_cleaner_checkpoint(None);
    log.require_recovery();
    log.recover_copy().unwrap();
    check(&mut log);
    log.forget_producers(Offset(2), Offset(2)).unwrap();
    log.restore_producers(false).unwrap();
    check(&mut log);
}

#[test]
fn a_truncation_reopens_a_transaction_that_the_cleaner_has_passed() {
    // The marker is at offset 3.
    for (checkpoint, end) in [(4, 3), (4, 1), (1, 2)] {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = log(&storage, config());
        append(&mut log, &txn_batch(7, 0, 1));
        put(&mut log, b"first", 1);
        put(&mut log, b"second", 1);
        mark(&mut log, 7, true);
        log.set_cleaner_checkpoint(Some(Offset(checkpoint)));
        log.truncate_to(Offset(end)).unwrap();
        assert_eq!(log.first_unstable_offset(), Some(Offset::ZERO));
        mark(&mut log, 7, false);
        let aborted = log.collect_aborted(Offset::ZERO, log.log_end_offset());
        assert_eq!(aborted.unwrap().len(), 1);
    }
}

#[test]
fn a_truncation_reopens_no_other_transaction() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut config = config();
    (config.cleanup_policy.compact, config.segment_bytes) = (true, 2000);
    let mut log = log(&storage, config);
    put(&mut log, b"first", 1200);
    append(&mut log, &txn_batch(8, 0, 1));
    append(&mut log, &txn_batch(7, 0, 1));
    log.roll().unwrap();
    mark(&mut log, 7, false);
    put(&mut log, b"second", 1200);
    mark(&mut log, 8, true);
    log.expire_producers(now());
    for day in 0..4 {
        put(&mut log, b"other", 1);
        log.roll().unwrap();
        flush(&mut log);
        let end = log.log_end_offset().0;
        clean(&mut log, &mut cleaner(), end, day * 100_000_000)
            .unwrap()
            .unwrap();
    }
    log.truncate_to(Offset(5)).unwrap();
    assert_eq!(
        log.producers().open_transactions(),
        [(Offset(1), ProducerId(8))]
    );
}

#[test]
fn a_truncation_keeps_the_snapshot_at_the_log_start() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = log(&storage, config());
    append(&mut log, &txn_batch(8, 0, 1));
    mark(&mut log, 8, true);
    append(&mut log, &txn_batch(7, 0, 1));
    log.roll().unwrap();
    flush(&mut log);
    put(&mut log, b"first", 1);
    put(&mut log, b"second", 1);
    mark(&mut log, 7, true);
    flush(&mut log);
    log.delete_records_before(Offset(3)).unwrap();
    drop(log.delete_old_segments(Offset(6), TimestampMs(1)).unwrap());
    flush(&mut log);
    log.set_cleaner_checkpoint(Some(Offset(6)));
    log.truncate_to(Offset(5)).unwrap();
    assert_eq!(log.producers().len(), 2);
    // No batch of the reopened transaction remains.
    assert_eq!(log.first_unstable_offset(), None);
}

/// The stored cleaner checkpoint is corrected only after the truncation, so a crash can leave any earlier value.
#[test]
fn a_reopened_transaction_stays_open_whatever_the_cleaner_checkpoint_says() {
    // The transaction's records are at offset 0, and its marker is at offset 3.
    for (checkpoint, end, rolls) in (0..5).flat_map(|checkpoint| {
        (1..4).flat_map(move |end| [false, true].map(|rolls| (checkpoint, end, rolls)))
    }) {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = log(&storage, config());
        append(&mut log, &txn_batch(7, 0, 1));
        for key in [b"a", b"b"] {
            if rolls {
                log.roll().unwrap();
            }
            put(&mut log, key, 1);
        }
        mark(&mut log, 7, true);
        flush(&mut log);
        log.set_cleaner_checkpoint(Some(Offset(checkpoint)));
        log.truncate_to(Offset(end)).unwrap();
        for is_clean in [false, false, true] {
            if is_clean {
                flush(&mut log);
                log.close_clean().unwrap();
            }
            let state = OpenLog {
                cleaned_below: Offset(checkpoint),
                ..open_log(config(), is_clean, 0)
            };
            log = open(Arc::clone(&storage), Path::new(DIR), state, &|_| {}).unwrap();
            log.set_cleaner_checkpoint(Some(Offset(checkpoint)));
            let case = format!("checkpoint {checkpoint}, end {end}, rolls {rolls}");
            assert_eq!(log.first_unstable_offset(), Some(Offset::ZERO), "{case}");
        }
        mark(&mut log, 7, false);
        let aborted = log.collect_aborted(Offset::ZERO, log.log_end_offset());
        assert_eq!(aborted.unwrap().len(), 1);
    }
}

#[test]
fn a_recovery_below_the_cleaner_checkpoint_indexes_an_abort_in_the_next_segment() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = log(&storage, config());
    append(&mut log, &txn_batch(7, 0, 1));
    log.roll().unwrap();
    mark(&mut log, 7, false);
    flush(&mut log);
    let (end, before) = (Offset(2), log.collect_aborted(Offset::ZERO, Offset(2)));
    storage.remove_file(&Path::new(DIR).join(MANIFEST)).unwrap();
    let state = OpenLog {
        cleaned_below: end,
        ..open_log(config(), false, 0)
    };
    let log = open(storage, Path::new(DIR), state, &|_| {}).unwrap();
    let after = log.collect_aborted(Offset::ZERO, end).unwrap();
    assert_eq!((after.len(), after), (1, before.unwrap()));
}

#[test]
fn open_transactions_in_the_active_segment_add_no_reads_to_a_start() {
    let segment_reads = |compact: bool| {
        let disk = Arc::new(FaultStorage::new(Arc::new(MemStorage::default())));
        let storage: Arc<dyn Storage> = Arc::<FaultStorage>::clone(&disk);
        let mut config = config();
        config.cleanup_policy.compact = compact;
        let mut log = log(&storage, config.clone());
        for producer in 0..3 {
            append(&mut log, &txn_batch(producer, 0, 1));
        }
        flush(&mut log);
        drop((log, disk.take_calls()));
        let log = open(storage, Path::new(DIR), open_log(config, false, 0), &|_| {}).unwrap();
        assert_eq!(log.producers().open_transactions().len(), 3);
        let calls = disk.take_calls().into_iter();
        calls
            .filter(|(op, path)| *op == Op::Read && path.extension() == Some("log".as_ref()))
            .count()
    };
    assert_ne!(segment_reads(false), 0);
    assert_eq!(segment_reads(true), segment_reads(false));
}
