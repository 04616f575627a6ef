use std::io::IoSlice;
use std::sync::Arc;

use super::*;
use crate::LogConfig;
use crate::partition::partition_log::RECENT_BATCHES;
use crate::test_log::*;
use dohle_base::disk::crash::CrashStorage;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::{OpenMode, Storage, read_exact_at};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::{BatchBuilder, Batches};

/// A tail read needs no disk access other than for the records themselves.
#[test]
fn a_tail_read_needs_no_disk_access() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let mut log = log(&storage, config());
    for _ in 0..200 {
        append(&mut log, &batch(0, 2, 10));
    }
    for back in 1..=2 * RECENT_BATCHES as i64 {
        // Reads skip verification only for milliseconds after an append, and a busy machine can miss that window.
        let is_free = (0..20).any(|_| {
            append(&mut log, &batch(0, 2, 10));
            let (calls, end) = (disk.calls(), log.log_end_offset());
            for max in [1, 100, usize::MAX] {
                let found = log.read(Offset(end.0 - back), max, end, true).unwrap();
                assert!(found.is_some());
            }
            disk.calls() == calls
        });
        assert!(is_free, "{back} records before the end");
    }
    let calls = disk.calls();
    log.read(Offset(3), 1, Offset(400), true).unwrap();
    assert!(disk.calls() > calls);
}

#[test]
fn a_slice_has_the_start_of_the_next_slice() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let small = LogConfig {
        segment_bytes: 20_000,
        index_interval_bytes: 500,
        ..config()
    };
    let mut log = log(&storage, small);
    for n in 0..400 {
        append(&mut log, &batch(1000 + n, 1 + n as usize % 4, 60));
    }
    assert!(log.segment_count() > 2);
    let end = log.log_end_offset();
    // Byte limits that fall between batches, and into them, in old segments and at the tail.
    for max_bytes in [1, 300, 1_111, 5_000, 19_999, 1_000_000] {
        let mut at = Offset::ZERO;
        while at < end {
            let slice = log.read(at, max_bytes, end, true).unwrap().unwrap();
            let mut bytes = vec![0; slice.len as usize];
            read_exact_at(&*slice.file, &mut bytes, slice.position).unwrap();
            let whole: Vec<_> = Batches::new(&bytes)
                .map_while(Result::ok)
                .map(|(header, _)| header)
                .collect();
            let next = whole.last().unwrap().next_offset();
            assert!(
                slice.next_offset.is_none_or(|reported| reported == next),
                "{max_bytes} {at}"
            );
            // The next offset is known if the range is longer than one index interval.
            assert!(
                slice.next_offset.is_some() || max_bytes < 5_000,
                "{max_bytes} {at}"
            );
            at = next;
        }
        assert_eq!(at, end);
    }
}

/// The record size limit applies only to produced batches. Stored records can exceed it, if it was lowered later or the broker compressed a batch that arrived
/// uncompressed.
#[test]
fn records_beyond_the_limit_of_today_are_found_by_their_time() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = log(&storage, config());
    for at in 1..=2 {
        let mut large = BatchBuilder::new(Offset::ZERO, Compression::Lz4);
        large.append(TimestampMs(at), None, Some(&[b'v'; 1000]), &[]);
        append(&mut log, &large.build());
    }
    log.set_config(LogConfig {
        max_decompressed_bytes: 100,
        ..config()
    });
    let by_time = first_since(&mut log, 2);
    assert_eq!(by_time.unwrap().offset, Offset(1));
    let largest = log.search_latest().unwrap().unwrap().run().unwrap();
    assert_eq!(largest.unwrap().offset, Offset(1));
}

/// For any timestamps and any log start, a search starts at most two index entries before the record.
#[test]
fn a_search_by_time_does_not_go_through_the_segment() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let indexed = LogConfig {
        index_interval_bytes: 1000,
        ..config()
    };
    let mut log = log(&storage, indexed);
    // 3,000 batches with timestamp 7 (a backfill), a few newer ones, and many more with timestamp 7.
    for n in 0..6_000 {
        let at = if (3_000..3_010).contains(&n) { n } else { 7 };
        append(&mut log, &batch(at, 1, 100));
    }
    let check = |log: &mut PartitionLog, timestamp, expected| {
        let found = first_since(log, timestamp).map(|found| found.offset.0);
        assert_eq!(found, expected, "{timestamp}");
        let calls = disk.calls();
        first_since(log, timestamp);
        let calls = disk.calls() - calls;
        assert!(calls < 40, "{timestamp}: {calls} calls");
    };
    for active in [true, false] {
        if !active {
            log.roll().unwrap();
        }
        for (timestamp, expected) in [
            (0, Some(0)),
            (7, Some(0)),
            (8, Some(3_000)),
            (3_000, Some(3_000)),
            (3_009, Some(3_009)),
            (3_010, None),
        ] {
            check(&mut log, timestamp, expected);
        }
    }
    log.delete_records_before(Offset(2_900)).unwrap();
    check(&mut log, 0, Some(2_900));
    check(&mut log, 8, Some(3_000));
    log.delete_records_before(Offset(5_900)).unwrap();
    check(&mut log, 7, Some(5_900));
    assert_eq!(first_since(&mut log, 8), None);
}

#[test]
fn a_time_index_that_has_lost_its_end_hides_no_record() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let indexed = || LogConfig {
        index_interval_bytes: 500,
        ..config()
    };
    let mut log = log(&storage, indexed());
    for n in 0..50 {
        append(&mut log, &batch(1_000 + n, 1, 100));
    }
    flush(&mut log);
    log.close_clean().unwrap();
    let path = std::path::Path::new(DIR).join("00000000000000000000.timeindex");
    let times = storage.open(&path, OpenMode::Write).unwrap();
    let entries = times.len().unwrap() / 12;
    assert!(entries > 3);
    for left in [entries, entries - 1, 1, 0] {
        times.truncate(12 * left).unwrap();
        let mut log = crate::test_log::log(&storage, indexed());
        let found = first_since(&mut log, 1_049).map(|found| found.offset.0);
        assert_eq!(found, Some(49), "{left} of {entries} entries");
    }
    // The only remaining entry matches no record.
    times.truncate(12).unwrap();
    let untrue = [5_000_i64.to_be_bytes().as_slice(), &40_i32.to_be_bytes()].concat();
    times.write_at(&mut [IoSlice::new(&untrue)], 0).unwrap();
    let mut log = crate::test_log::log(&storage, indexed());
    let found = first_since(&mut log, 1_010).map(|found| found.offset.0);
    assert_eq!(found, Some(10));
}
