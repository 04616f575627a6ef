//! The batch headers that compaction must keep, because a replay builds the producer state from them.

use super::*;
use crate::test_log::{all_batches, log};
use dohle_base::types::{ProducerEpoch, ProducerId};

fn compacted() -> LogConfig {
    let mut config = config();
    config.cleanup_policy.compact = true;
    config
}

fn new_log() -> PartitionLog {
    log(&storage_with(&Files::new()), compacted())
}

/// All batches have the same key. Those with a sequence number belong to producer 9.
fn put_key(log: &mut PartitionLog, sequence: Option<i32>) {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    if let Some(sequence) = sequence {
        batch = batch.producer(ProducerId(9), ProducerEpoch(0), sequence);
    }
    batch.append(TimestampMs(1), Some(b"key"), Some(&[0; 50]), &[]);
    append(log, &batch.build());
}

fn commit_segment(log: &mut PartitionLog) {
    log.roll().unwrap();
    flush(log);
    log.on_high_watermark_updated(log.log_end_offset());
}

fn compact(log: &mut PartitionLog, high_watermark: i64) {
    let mut cleaner = Cleaner::new(1 << 16, 0.9, 4096);
    clean(log, &mut cleaner, high_watermark, 1000)
        .unwrap()
        .unwrap();
}

fn with_first_batch_damaged(log: &mut PartitionLog) -> Files {
    log.close_clean().unwrap();
    let files = files_of(&*log.storage);
    Harm::Flip(65, 0).apply(&files, &segments(&files)[0])
}

fn reopened(files: &Files, is_clean: bool) -> PartitionLog {
    let found = open_log(compacted(), is_clean, 0);
    open(storage_with(files), Path::new(DIR), found, &|_| {}).unwrap()
}

#[test]
fn compaction_keeps_a_committed_batch_that_uncommitted_ones_have_displaced() {
    let mut log = new_log();
    put_key(&mut log, Some(0));
    put_key(&mut log, None);
    commit_segment(&mut log);
    (1..=5).for_each(|sequence| put_key(&mut log, Some(sequence)));
    compact(&mut log, 2);
    log.truncate_to(Offset(2)).unwrap();
    assert!(copy_of(&log).producers().remembers(ProducerId(9)));
}

#[test]
fn compaction_waits_until_damage_below_the_log_start_is_deleted() {
    let mut old = new_log();
    for _segment in 0..2 {
        (0..2).for_each(|_| put_key(&mut old, None));
        commit_segment(&mut old);
    }
    let (mut log, now) = (
        reopened(&with_first_batch_damaged(&mut old), true),
        TimestampMs(1000),
    );
    log.scrub_now().unwrap();
    log.on_high_watermark_updated(Offset(4));
    log.delete_records_before(Offset(2)).unwrap();
    assert!(log.begin_cleaning(Offset(4), now).unwrap().is_none());
    drop(log.delete_segments(Offset(4), now, false).unwrap());
    compact(&mut log, 4);
    assert_eq!(all_batches(&log, 2).len(), 1);
}
