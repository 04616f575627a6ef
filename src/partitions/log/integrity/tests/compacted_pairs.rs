//! Damages every pair of batches in two replicas of which only one has compacted its log. A repair may wait, but must not change what is committed.

use super::compaction::{Table, compact, reopened, table_of};
use super::*;
use dohle_base::types::{ProducerEpoch, ProducerId};

const PRODUCER: i64 = 7;

fn record(key: u8, value: Option<&[u8]>, sequence: Option<i32>) -> Vec<u8> {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    if let Some(sequence) = sequence {
        batch = batch
            .producer(ProducerId(PRODUCER), ProducerEpoch(0), sequence)
            .transactional(true);
    }
    batch.append(TimestampMs(1), Some(&[key]), value, &[]);
    batch.build()
}

fn write_segment(log: &mut PartitionLog, batches: &[Vec<u8>]) {
    for batch in batches {
        let origin = AppendOrigin::Coordinator;
        log.append_as_leader(batch, LeaderEpoch(0), origin, TimestampMs(1))
            .unwrap();
    }
    log.roll().unwrap();
    flush(log);
    log.on_high_watermark_updated(log.log_end_offset());
}

/// Two transactions of one producer, and a deleted key. Compaction removes the first transaction with its marker, and the tombstone.
fn history(commits: [bool; 2], is_compacted: bool) -> PartitionLog {
    let first_key = if commits[0] { 2 } else { 1 };
    let batches = [
        record(1, Some(b"kept"), None),
        record(first_key, Some(b"first"), Some(0)),
        record(3, Some(b"deleted"), None),
        record(4, Some(b"kept"), None),
        txn_marker(PRODUCER, commits[0], 1),
        record(5, Some(b"kept"), None),
        record(3, None, None),
        record(2, Some(b"kept"), None),
        record(6, Some(b"second"), Some(1)),
        txn_marker(PRODUCER, commits[1], 1),
        record(7, Some(b"kept"), None),
    ];
    closed_log(&[&batches], is_compacted)
}

fn closed_log(segments: &[&[Vec<u8>]], is_compacted: bool) -> PartitionLog {
    let mut log = reopened(storage_with(&Files::new()));
    for batches in segments {
        write_segment(&mut log, batches);
    }
    for day in 1..5 {
        write_segment(&mut log, &[record(10 + day, Some(&[0; 900]), None)]);
        if is_compacted {
            compact(&mut log, day.into());
        }
    }
    log.close_clean().unwrap();
    log
}

/// Copies of the log, each with another damaged batch in the first segment.
fn damaged_copies(log: &PartitionLog, keeps_index: bool) -> Vec<Files> {
    let mut files = files_of(&*log.storage);
    files.retain(|name, _| keeps_index || !name.ends_with(".txnindex"));
    let name = segments(&files)[0].clone();
    let mut bounds = batch_starts(&files[&name]);
    bounds.push(files[&name].len());
    let damage = |batch: &[usize]| {
        let mut files = files.clone();
        files.get_mut(&name).unwrap()[batch[0]..batch[1]].fill(0xa5);
        files
    };
    bounds.windows(2).map(damage).collect()
}

/// Opens a copy, and narrows its damage from a block to the batch.
fn scrubbed(files: &Files, original: &PartitionLog) -> PartitionLog {
    let mut log = reopened(storage_with(files));
    log.set_cleaner_checkpoint(original.cleaner_checkpoint());
    repair(&mut log, &Others(vec![]), None);
    log
}

/// Also checks that a new replica, which has no index to rely on, ends every transaction as the original did.
fn assert_same(log: &PartitionLog, table: &Table, case: &str) {
    let copy = copy_of(log);
    assert_eq!((&table_of(log), &table_of(&copy)), (table, table), "{case}");
    let aborted = copy.collect_aborted(Offset::ZERO, copy.log_end_offset());
    for txn in aborted.unwrap() {
        let own_marker = if txn.first_offset < Offset(4) { 4 } else { 9 };
        assert_eq!(txn.last_offset, Offset(own_marker), "{case}");
    }
    assert_eq!(copy.producers().first_undecided_offset(), None, "{case}");
}

/// Calls `check` with the replica that has not compacted, the one that has, and an intact third one.
fn for_each_pair(check: impl Fn([PartitionLog; 2], &PartitionLog, &str)) {
    for commits in [[false, false], [false, true], [true, false], [true, true]] {
        let [behind, ahead] = [false, true].map(|is_compacted| history(commits, is_compacted));
        assert!(!readable(&ahead).contains_key(&4));
        for keeps_index in [false, true] {
            let copies = [&behind, &ahead].map(|log| damaged_copies(log, keeps_index));
            for (first, behind_files) in copies[0].iter().enumerate() {
                for (second, ahead_files) in copies[1].iter().enumerate() {
                    let case = format!("{commits:?}, index {keeps_index}, {first} and {second}");
                    let logs = [
                        scrubbed(behind_files, &behind),
                        scrubbed(ahead_files, &ahead),
                    ];
                    check(logs, &behind, &case);
                }
            }
        }
    }
}

#[test]
fn a_damaged_source_that_is_ahead_changes_no_outcome() {
    let counts = std::cell::Cell::new((0, 0));
    for_each_pair(|[mut behind, ahead], intact, case| {
        let is_repaired = repair(&mut behind, &Others(vec![Some(&ahead)]), None).is_none();
        let (repaired, all) = counts.get();
        counts.set((repaired + usize::from(is_repaired), all + 1));
        let others = Others(vec![Some(&ahead), Some(intact)]);
        assert_eq!(repair(&mut behind, &others, None), None, "{case}");
        // The deleted key may return: see "Limits of repair" in the manual.
        let mut table = table_of(intact);
        table.extend(table_of(&behind).remove_entry(&vec![3]));
        assert_same(&behind, &table, case);
    });
    let (repaired, all) = counts.get();
    assert!(
        repaired > all * 3 / 4,
        "{repaired} of {all} needed no third replica"
    );
}

#[test]
fn an_intact_replica_is_preferred_to_a_damaged_one_that_is_ahead() {
    for_each_pair(|[mut behind, ahead], intact, case| {
        let others = Others(vec![Some(&ahead), Some(intact)]);
        assert_eq!(repair(&mut behind, &others, None), None, "{case}");
        assert_same(&behind, &table_of(intact), case);
    });
}

#[test]
fn an_intact_replica_is_preferred_to_a_damaged_one_that_is_behind() {
    for_each_pair(|[behind, mut ahead], intact, case| {
        let others = Others(vec![Some(&behind), Some(intact)]);
        assert_eq!(repair(&mut ahead, &others, None), None, "{case}");
        assert_same(&ahead, &table_of(intact), case);
    });
}

/// A committed transaction at offset 2. Compaction leaves a gap directly before its marker, which is at offset 5.
fn with_gap_before_marker(is_compacted: bool) -> PartitionLog {
    let batches = [
        record(1, Some(b"kept"), None),
        record(2, Some(b"old"), None),
        record(3, Some(b"committed"), Some(0)),
        record(4, Some(b"kept"), None),
        record(5, Some(b"old"), None),
        txn_marker(PRODUCER, true, 1),
        record(2, Some(b"new"), None),
        record(5, Some(b"new"), None),
    ];
    closed_log(&[&batches], is_compacted)
}

fn damaged_at(log: &PartitionLog, offsets: &[i64]) -> PartitionLog {
    let mut files = files_of(&*log.storage);
    for name in segments(&files) {
        let bytes = files.get_mut(&name).unwrap();
        for start in batch_starts(bytes) {
            let header = BatchHeader::parse(&bytes[start..]).unwrap();
            if offsets.contains(&header.base_offset.0) {
                bytes[start..start + header.size_in_bytes()].fill(0xa5);
            }
        }
    }
    scrubbed(&files, log)
}

#[test]
fn two_damaged_replicas_repair_each_other_while_the_third_is_down() {
    let [behind, ahead] = [false, true].map(with_gap_before_marker);
    for (first, second) in [
        (damaged_at(&ahead, &[2]), damaged_at(&behind, &[4, 5])),
        (damaged_at(&ahead, &[0]), damaged_at(&ahead, &[5])),
    ] {
        let mut logs = vec![first, second];
        for _attempt in 0..4 {
            let mut log = logs.remove(0);
            repair(&mut log, &Others(vec![Some(&logs[0]), None]), None);
            logs.push(log);
        }
        for log in &logs {
            assert_eq!((log.damage(), table_of(log)), (vec![], table_of(&behind)));
        }
    }
}

#[test]
fn damage_that_all_replicas_share_does_not_delay_a_later_repair() {
    let original = with_gap_before_marker(true);
    let (mut log, source) = (damaged_at(&original, &[0, 5]), damaged_at(&original, &[0]));
    let shortfall = repair(&mut log, &Others(vec![Some(&source)]), None).unwrap();
    assert!(shortfall.unreachable.is_empty());
    assert!(readable(&log).contains_key(&5));
}

#[test]
fn a_source_with_a_higher_log_start_supplies_the_marker_of_an_earlier_transaction() {
    for is_compacted in [false, true] {
        let mut log = damaged_at(&with_gap_before_marker(is_compacted), &[4, 5]);
        let mut source = damaged_at(&with_gap_before_marker(true), &[]);
        let table = table_of(&source);
        source.on_high_watermark_updated(source.log_end_offset());
        source.delete_records_before(Offset(3)).unwrap();
        assert_eq!(repair(&mut log, &Others(vec![Some(&source)]), None), None);
        assert_eq!(table_of(&log), table);
    }
}

#[test]
fn a_key_stays_deleted_if_its_record_and_its_tombstone_are_damaged_in_different_segments() {
    let large = |key| record(key, Some(&[1; 900]), None);
    let first = [large(1), record(3, Some(b"deleted"), None)];
    let second = [
        large(4),
        record(3, None, None),
        record(5, Some(b"kept"), None),
    ];
    let [behind, ahead] =
        [false, true].map(|is_compacted| closed_log(&[&first, &second], is_compacted));
    let (mut log, source) = (damaged_at(&behind, &[0, 1, 3]), damaged_at(&ahead, &[0]));
    repair(&mut log, &Others(vec![Some(&source), None]), None);
    let others = Others(vec![Some(&source), Some(&behind)]);
    assert_eq!(repair(&mut log, &others, None), None);
    assert_eq!(table_of(&log), table_of(&behind));
}

#[test]
fn a_batch_whose_marker_was_removed_does_not_return_if_the_source_lacks_its_tombstone() {
    let batches = [
        record(1, Some(b"kept"), None),
        record(2, Some(b"deleted"), Some(0)),
        record(3, Some(b"kept"), None),
        txn_marker(PRODUCER, true, 1),
        record(4, Some(b"kept"), None),
        record(2, None, None),
        record(5, Some(b"kept"), Some(1)),
        txn_marker(PRODUCER, true, 1),
    ];
    let [behind, ahead] = [false, true].map(|is_compacted| closed_log(&[&batches], is_compacted));
    assert!(!readable(&ahead).contains_key(&3));
    let (mut log, source) = (damaged_at(&ahead, &[0]), damaged_at(&behind, &[5]));
    assert_eq!(repair(&mut log, &Others(vec![Some(&source)]), None), None);
    assert_eq!(table_of(&log), table_of(&ahead));
}
