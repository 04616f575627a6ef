mod journaled;
mod model;
mod tiered;

use std::io::IoSlice;

use uuid::Uuid;

use super::*;
use crate::test_log::{all_batches, append, batch, config, flush};
use crate::{LogManager, RecoveryProgress};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::{OpenMode, write_atomically};
use dohle_base::types::{AppendOrigin, LeaderEpoch, Offset, TopicId};

const DIR: &str = "/data";

fn start(storage: &Arc<dyn Storage>) -> (LogManager, Vec<FoundLog>) {
    let logs = LogManager::open(Arc::clone(storage), vec![DIR.into()]).unwrap();
    let found = logs
        .load(&|_| config(), 1, &RecoveryProgress::default())
        .unwrap();
    let journal = logs.stores()[0].begin_journal(1 << 16);
    (0..2).for_each(|which| journal.preparation(which, true)().unwrap());
    (logs, found)
}

fn make(logs: &LogManager, id: u128) -> PartitionLog {
    let name = TopicPartition::new("t", 0);
    let id = TopicId(Uuid::from_u128(id));
    logs.stores()[0].make(&name, id, config()).unwrap()
}

fn write_checkpoints(logs: &LogManager, log: &PartitionLog) {
    for kind in CheckpointKind::ALL {
        let gather = |draft: &mut CheckpointDraft| draft.add(log, log.log_end_offset());
        logs.stores()[0].checkpoint(kind, gather).unwrap();
    }
}

fn append_each(log: &mut PartitionLog, batches: i64) {
    for at in 0..batches {
        append(log, &batch(at, 1, 50));
    }
}

/// A log with ten records, of which eight are deleted and cleaned, with up-to-date checkpoints.
fn filled(logs: &LogManager) -> PartitionLog {
    let mut log = make(logs, 1);
    append_each(&mut log, 10);
    flush(&mut log);
    log.delete_records_before(Offset(8)).unwrap();
    log.set_cleaner_checkpoint(Some(Offset(8)));
    write_checkpoints(logs, &log);
    log
}

/// A way to reuse a log's name. Returns the new log and its start offset.
type Reuse = fn(&LogManager, PartitionLog) -> (PartitionLog, i64);

const REUSES: [(&str, Reuse); 5] = [
    ("another topic", |logs, mut log| {
        logs.delete(&mut log, TimestampMs(0)).unwrap();
        (make(logs, 2), 0)
    }),
    ("the same replica, back from elsewhere", |logs, mut log| {
        logs.delete(&mut log, TimestampMs(0)).unwrap();
        (make(logs, 1), 0)
    }),
    (
        "a third topic, as short-lived as the second",
        |logs, mut log| {
            logs.delete(&mut log, TimestampMs(0)).unwrap();
            let mut second = make(logs, 2);
            append_each(&mut second, 20);
            write_checkpoints(logs, &second);
            logs.delete(&mut second, TimestampMs(0)).unwrap();
            (make(logs, 3), 0)
        },
    ),
    (
        "a topic made again while this server was away",
        |logs, log| {
            logs.put_stray_aside(log, "its topic has another id", TimestampMs(0))
                .unwrap();
            (make(logs, 2), 0)
        },
    ),
    ("a log that begins again earlier", |_, mut log| {
        let _ = log.begin_anew_at(Offset(3)).unwrap();
        (log, 3)
    }),
];

#[test]
fn checkpoints_speak_of_the_log_that_had_the_name_then() {
    for (what, reuse) in REUSES {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let (logs, _) = start(&storage);
        let (mut log, begin) = reuse(&logs, filled(&logs));
        append_each(&mut log, 4);
        // Simulate a kill before the next checkpoint.
        let (logs, found) = start(&storage);
        let [found] = &found[..] else {
            panic!("{what}: {found:?}")
        };
        let offsets = (found.log.log_start_offset().0, found.log.log_end_offset().0);
        assert_eq!(offsets, (begin, begin + 4), "{what}");
        assert_eq!(all_batches(&found.log, begin).len(), 4, "{what}");
        assert_eq!(found.high_watermark, Offset::ZERO, "{what}");
        assert_eq!(found.log.cleaner_checkpoint(), None, "{what}");
        // Later checkpoints apply to the new log.
        write_checkpoints(&logs, &found.log);
        let (_, found) = start(&storage);
        assert_eq!(found[0].high_watermark, Offset(begin + 4), "{what}");
    }
}

/// The recovery point of a previous incarnation must not apply to the new log, or damage below it would go unnoticed.
#[test]
fn what_a_torn_write_has_damaged_comes_from_the_journal() {
    type Renewal = fn(&LogManager, PartitionLog) -> PartitionLog;
    let renewals: [(&str, Renewal); 2] = [
        ("another topic", |logs, mut log| {
            logs.delete(&mut log, TimestampMs(0)).unwrap();
            make(logs, 2)
        }),
        ("cut", |logs, mut log| {
            let cut = log.cut_to(Offset(0)).unwrap().unwrap();
            let gather = |draft: &mut CheckpointDraft| draft.add(&log, log.log_end_offset());
            logs.stores()[0].settle_cuts(&[&cut], &gather).unwrap();
            log.cut_settled();
            log
        }),
    ];
    for (what, renew) in renewals {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let (logs, _) = start(&storage);
        let mut log = renew(&logs, filled(&logs));
        append_each(&mut log, 1);
        flush(&mut log);
        let whole = log.size_bytes();
        append_each(&mut log, 3);
        let part = log.begin_journal(u32::MAX).unwrap().unwrap();
        logs.stores()[0].begin_journal(0).write(&[&part]).unwrap();
        let segment = Path::new(DIR).join("t-0/00000000000000000000.log");
        let segment = storage.open(&segment, OpenMode::Write).unwrap();
        segment
            .write_at(&mut [IoSlice::new(&[0; 8])], whole + 100)
            .unwrap();
        let (_, found) = start(&storage);
        assert_eq!(all_batches(&found[0].log, 0).len(), 4, "{what}");
    }
}

#[test]
fn a_log_that_starts_within_a_batch_of_the_journal_is_whole_after_a_crash() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    storage.create_dir_all(Path::new(DIR)).unwrap();
    let (logs, _) = start(&storage);
    let mut log = make(&logs, 1);
    append(&mut log, &batch(0, 4, 50));
    flush(&mut log);
    append(&mut log, &batch(1, 4, 50));
    let part = log.begin_journal(u32::MAX).unwrap().unwrap();
    logs.stores()[0].begin_journal(0).write(&[&part]).unwrap();
    log.finish_journal(part.up_to);
    log.delete_records_before(Offset(6)).unwrap();
    write_checkpoints(&logs, &log);
    for luck in [CrashOutcome::Nothing, CrashOutcome::Everything] {
        let left: Arc<dyn Storage> = Arc::new(disk.after_crash(disk.steps(), luck));
        for _ in 0..2 {
            let (_, found) = start(&left);
            let found = &found[0].log;
            let ends = (found.log_start_offset(), found.log_end_offset());
            assert_eq!(ends, (Offset(6), Offset(8)), "{luck:?}");
            assert_eq!(all_batches(found, 6), all_batches(&log, 6), "{luck:?}");
        }
    }
}

/// Without a recovery point, all gaps of a compacted log lie above it. They must not be mistaken for lost data.
#[test]
fn a_compacted_log_is_whole_without_a_recovery_point() {
    for (compact, is_there) in [(true, false), (true, true), (false, false), (false, true)] {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let (logs, _) = start(&storage);
        let mut log = make(&logs, 1);
        for at in 0..4 {
            append(&mut log, &batch(at, 2, 50));
            log.roll().unwrap();
        }
        flush(&mut log);
        log.set_cleaner_checkpoint(Some(Offset(8)));
        write_checkpoints(&logs, &log);
        let cleaned = Path::new(DIR).join("t-0/00000000000000000002.log");
        storage.remove_file(&cleaned).unwrap();
        // Earlier releases write no manifest.
        log.remove_manifest().unwrap();
        if !is_there {
            let path = Path::new(DIR).join("recovery-point-offset-checkpoint");
            storage.remove_file(&path).unwrap();
        }
        let config_of = |_: &str| {
            let mut config = config();
            config.cleanup_policy.compact = compact;
            config
        };
        let logs = LogManager::open(Arc::clone(&storage), vec![DIR.into()]).unwrap();
        let found = logs.load(&config_of, 1, &RecoveryProgress::default());
        let found = &found.unwrap()[0].log;
        assert_eq!(found.log_end_offset(), Offset(8), "{compact} {is_there}");
        assert_eq!(all_batches(found, 0).len(), 3, "{compact} {is_there}");
    }
}

/// A power failure can lose the partition's metadata file, even after a clean shutdown.
#[test]
fn an_empty_unflushed_log_does_not_block_directory_startup() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let (logs, _) = start(&storage);
    make(&logs, 1).ensure_made().unwrap();
    logs.mark_clean(&logs.dirs()[0], None).unwrap();
    let metadata = Path::new(DIR).join("t-0/partition.metadata");
    let metadata = storage.open(&metadata, OpenMode::Write).unwrap();
    metadata.truncate(0).unwrap();
    assert!(start(&storage).1.is_empty());
}

#[test]
fn a_high_watermark_of_a_later_epoch_commits_no_record() {
    // The first record of epoch 7 in the log that was checkpointed, the length of the log that is found, and the resulting high watermark.
    for (replaced_from, length, expected) in [(10, 10, 10), (10, 4, 10), (3, 10, 0), (3, 4, 0)] {
        let [checkpointed, restored] = [(replaced_from, 10), (10, length)].map(|(from, length)| {
            let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
            let (logs, _) = start(&storage);
            let mut log = make(&logs, 1);
            for at in 0..length {
                let epoch = LeaderEpoch(if at < from { 2 } else { 7 });
                log.append_as_leader(
                    &batch(at, 1, 50),
                    epoch,
                    AppendOrigin::Client,
                    TimestampMs(at),
                )
                .unwrap();
            }
            flush(&mut log);
            (storage, logs, log)
        });
        let gather = |draft: &mut CheckpointDraft| draft.add(&checkpointed.2, Offset(10));
        restored.1.stores()[0]
            .checkpoint(CheckpointKind::HighWatermark, gather)
            .unwrap();
        let (logs, found) = start(&restored.0);
        assert_eq!(found[0].high_watermark, Offset(expected));
        let key = (
            found[0].log.topic_id(),
            found[0].log.topic_partition().partition,
        );
        let has_loss = logs.stores()[0].losses().get(Some(key)).is_some();
        assert_eq!(has_loss, replaced_from < 10 || length < 10);
        assert_eq!(
            start(&restored.0).1[0].high_watermark,
            Offset(expected.min(length))
        );
    }
}

/// Earlier releases and Kafka write checkpoints without a number.
#[test]
fn checkpoints_without_a_number_are_believed_and_get_one() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let (logs, _) = start(&storage);
    drop(filled(&logs));
    let write = |name: &str, offset: i64| {
        let text = format!("0\n2\ngone 0 7\nt 0 {offset}\n");
        write_atomically(&*storage, &Path::new(DIR).join(name), text.as_bytes()).unwrap();
    };
    for (name, offset) in [
        ("recovery-point-offset-checkpoint", 10),
        ("replication-offset-checkpoint", 9),
        ("log-start-offset-checkpoint", 8),
        ("cleaner-offset-checkpoint", 8),
    ] {
        write(name, offset);
    }
    let (logs, mut found) = start(&storage);
    let mut found = found.remove(0);
    assert_eq!(found.log.log_start_offset(), Offset(8));
    assert_eq!(found.high_watermark, Offset(9));
    assert_eq!(found.log.cleaner_checkpoint(), Some(Offset(8)));
    logs.delete(&mut found.log, TimestampMs(0)).unwrap();
    append_each(&mut make(&logs, 2), 4);
    let (_, found) = start(&storage);
    assert_eq!(all_batches(&found[0].log, 0).len(), 4);
    assert_eq!(found[0].high_watermark, Offset::ZERO);
}

/// Each case removes journaled records from a log, and returns the new log end.
#[test]
fn what_was_cut_does_not_come_back_from_the_journal() {
    type Cut = fn(&LogManager, PartitionLog) -> (PartitionLog, i64);
    let cuts: [(&str, Cut); 3] = [
        ("cut", |_, mut log| {
            let _ = log.cut_to(Offset(4)).unwrap();
            (log, 4)
        }),
        ("begun again", |_, mut log| {
            let _ = log.begin_anew_at(Offset(2)).unwrap();
            (log, 2)
        }),
        ("back from elsewhere", |logs, mut log| {
            logs.delete(&mut log, TimestampMs(0)).unwrap();
            (make(logs, 1), 0)
        }),
    ];
    for (what, cut) in cuts {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let (logs, _) = start(&storage);
        let mut log = make(&logs, 1);
        append_each(&mut log, 3);
        flush(&mut log);
        append_each(&mut log, 7);
        let store = &logs.stores()[0];
        let part = log.begin_journal(u32::MAX).unwrap().unwrap();
        store.begin_journal(0).write(&[&part]).unwrap();
        log.finish_journal(part.up_to);
        let (mut log, end) = cut(&logs, log);
        if log.is_made()
            && let Some(cut) = log.after_truncation().unwrap()
        {
            let gather = |draft: &mut CheckpointDraft| draft.add(&log, log.log_end_offset());
            store.settle_cuts(&[&cut], &gather).unwrap();
        }
        // The log now ends within the range of the journal's entries.
        append_each(&mut log, 4);
        let (_, found) = start(&storage);
        assert_eq!(found[0].log.log_end_offset(), Offset(end + 4), "{what}");
    }
}

/// The flusher collects the data, but writes it to the journal only after another log has taken the name.
#[test]
fn what_was_on_its_way_to_the_journal_is_not_written_of_a_log_that_is_gone() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let (logs, _) = start(&storage);
    let mut log = make(&logs, 1);
    append_each(&mut log, 1);
    flush(&mut log);
    append_each(&mut log, 5);
    let part = log.begin_journal(u32::MAX).unwrap().unwrap();
    logs.delete(&mut log, TimestampMs(0)).unwrap();
    let mut log = make(&logs, 1);
    let journal = logs.stores()[0].begin_journal(0);
    journal.write(&[&part]).unwrap();
    append_each(&mut log, 3);
    let (_, found) = start(&storage);
    assert_eq!(found[0].log.log_end_offset(), Offset(3));
}

/// The remaining records may be only in the journal. They must be durable elsewhere before their entries are invalidated.
#[test]
fn a_cut_loses_nothing_that_it_leaves() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let (logs, _) = start(&storage);
    let mut log = make(&logs, 1);
    append_each(&mut log, 3);
    flush(&mut log);
    append_each(&mut log, 7);
    let store = &logs.stores()[0];
    let part = log.begin_journal(u32::MAX).unwrap().unwrap();
    store.begin_journal(0).write(&[&part]).unwrap();
    log.finish_journal(part.up_to);
    let before = disk.steps();
    let cut = log.cut_to(Offset(6)).unwrap().unwrap();
    let gather = |draft: &mut CheckpointDraft| draft.add(&log, log.log_end_offset());
    store.settle_cuts(&[&cut], &gather).unwrap();
    let ends = (before..=disk.steps()).map(|steps| {
        let left: Arc<dyn Storage> = Arc::new(disk.after_crash(steps, CrashOutcome::Nothing));
        start(&left).1[0].log.log_end_offset().0
    });
    let ends: Vec<i64> = ends.collect();
    assert!(ends.iter().all(|end| [10, 6].contains(end)), "{ends:?}");
    assert!(
        ends.is_sorted_by(|a, b| a >= b) && ends.ends_with(&[6]),
        "{ends:?}"
    );
}

/// A leader change can require thousands of logs to be truncated.
#[test]
fn truncated_logs_share_the_syncs_of_the_journal_and_the_checkpoints() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let (logs, _) = start(&storage);
    let store = &logs.stores()[0];
    let id = TopicId(Uuid::from_u128(1));
    let of_many = |at| {
        let mut log = store.make(&TopicPartition::new("t", at), id, config());
        let log = log.as_mut().unwrap();
        append_each(log, 1);
        flush(log);
        append_each(log, 3);
        let part = log.begin_journal(u32::MAX).unwrap().unwrap();
        store.begin_journal(0).write(&[&part]).unwrap();
        log.finish_journal(part.up_to);
        let before = disk.syncs();
        let cut = log.cut_to(Offset(2)).unwrap().unwrap();
        assert_eq!(disk.syncs(), before, "alone it waits for none");
        cut
    };
    let cuts: Vec<CutLog> = (0..100).map(of_many).collect();
    let before = disk.syncs();
    let cuts: Vec<&CutLog> = cuts.iter().collect();
    store.settle_cuts(&cuts, &|_| ()).unwrap();
    let shared = disk.syncs() - before - cuts.len();
    assert!(shared <= 10, "{shared}");
    let left: Arc<dyn Storage> = Arc::new(disk.after_crash(disk.steps(), CrashOutcome::Nothing));
    let found = start(&left).1;
    assert_eq!(found.len(), 100);
    assert!(
        found
            .iter()
            .all(|found| found.log.log_end_offset() == Offset(2))
    );
}

#[test]
fn what_is_no_log_is_left_alone() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let uuid = Uuid::from_u128(7).simple();
    let log = "00000000000000000000.log";
    let put = |folder: &str, file: &str| {
        let folder = Path::new(DIR).join(folder);
        storage.create_dir_all(&folder).unwrap();
        write_atomically(&*storage, &folder.join(file), b"precious").unwrap();
    };
    let with_notes = format!("u-0.{uuid}-delete");
    for theirs in [
        "run-1",
        "to-delete",
        "notes",
        "photos-2024",
        "x.future",
        "old-stray",
        &with_notes,
    ] {
        put(theirs, "result.csv");
    }
    put(&with_notes, log);
    let deleted = format!("t-0.{uuid}-delete");
    put(&deleted, log);
    let (logs, found) = start(&storage);
    assert!(found.is_empty(), "{found:?}");
    logs.remove_doomed(TimestampMs(i64::MAX));
    let is_there = |name: &str| storage.exists(&Path::new(DIR).join(name));
    assert!(!is_there(&deleted));
    for theirs in [
        "run-1",
        "to-delete",
        "notes",
        "photos-2024",
        "x.future",
        "old-stray",
        &with_notes,
    ] {
        assert!(is_there(&format!("{theirs}/result.csv")), "{theirs}");
    }
    // A topic with this name cannot create that partition.
    let id = TopicId(Uuid::from_u128(1));
    let refused = logs.stores()[0].make(&TopicPartition::new("run", 1), id, config());
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("/data/run-1 already exists and is not a partition directory of this broker")
    );
    assert!(is_there("run-1/result.csv"));
    // Unrelated files in a partition directory survive the log's deletion.
    let mut log = make(&logs, 1);
    append_each(&mut log, 1);
    put("t-0", "notes.txt");
    logs.delete(&mut log, TimestampMs(0)).unwrap();
    let kept = log.directory().join("notes.txt");
    logs.remove_doomed(TimestampMs(i64::MAX));
    assert!(storage.exists(&kept));
}
