use std::io::IoSlice;
use std::time::Duration;

use super::super::journal_replay;
use super::*;
use crate::test_log::*;
use crate::{LogConfig, OpenLog, PartitionLog, open};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::fault::FaultStorage;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::read_exact_at;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicPartition};

fn dir() -> PathBuf {
    "/data".into()
}

fn prepared(storage: &Arc<dyn Storage>, capacity: u64) -> Journal {
    storage.create_dir_all(&dir()).unwrap();
    let journal = Journal::new(Arc::clone(storage), dir(), capacity);
    (0..2).for_each(|which| journal.preparation(which, true)().unwrap());
    journal
}

/// A log with one batch, whose directory entries are durable.
fn rooted(storage: &Arc<dyn Storage>, partition: i32) -> PartitionLog {
    let path = dir().join(format!("t-{partition}"));
    storage.create_dir_all(&path).unwrap();
    let opened = OpenLog {
        topic_partition: TopicPartition::new("t", partition),
        ..open_log(config(), true, 0)
    };
    let mut log = open(Arc::clone(storage), &path, opened, &|_| {}).unwrap();
    append(&mut log, &batch(1, 1, 10));
    flush(&mut log);
    log
}

/// Opens the log as after a crash, before the journal is replayed.
fn recovered(storage: &Arc<dyn Storage>, log: &PartitionLog) -> PartitionLog {
    let opened = OpenLog {
        topic_partition: log.topic_partition().clone(),
        ..open_log(config(), false, log.recovery_point().0)
    };
    open(Arc::clone(storage), log.directory(), opened, &|_| {}).unwrap()
}

fn journaled(journal: &Journal, logs: &mut [&mut PartitionLog]) {
    let parts: Vec<JournalPart> = logs
        .iter_mut()
        .filter_map(|log| log.begin_journal(u32::MAX).unwrap())
        .collect();
    journal.write(&parts.iter().collect::<Vec<_>>()).unwrap();
    for part in parts {
        for log in logs.iter_mut() {
            if log.topic_partition().partition == part.partition {
                log.finish_journal(part.up_to);
            }
        }
    }
}

#[test]
fn one_sync_makes_many_logs_safe() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let mut logs: Vec<PartitionLog> = (0..5).map(|n| rooted(&storage, n)).collect();
    let journal = prepared(&storage, 1 << 20);
    for round in 2..5 {
        for log in &mut logs {
            append(log, &batch(round, 2, 100));
        }
        journaled(&journal, &mut logs.iter_mut().collect::<Vec<_>>());
    }
    for log in &mut logs {
        assert_eq!(log.durable_offset(), Offset(7));
        assert_eq!(log.recovery_point(), Offset(1), "the files have no more");
        append(log, &batch(9, 1, 10));
    }
    let left: Arc<dyn Storage> = Arc::new(disk.after_crash(disk.steps(), CrashOutcome::Nothing));
    let contents = journal_replay::read(&*left, &dir()).unwrap();
    for log in &logs {
        let mut after = recovered(&left, log);
        assert_eq!(after.log_end_offset(), Offset(1));
        assert!(contents.replay(&mut after).unwrap() > 0);
        assert_eq!(after.log_end_offset(), Offset(7));
        assert_eq!(after.recovery_point(), Offset(7));
        let wanted: Vec<_> = all_batches(log, 0).into_iter().take(4).collect();
        assert_eq!(all_batches(&after, 0), wanted);
        assert_eq!(contents.replay(&mut after).unwrap(), 0, "it is there now");
    }
}

#[test]
fn a_group_that_several_threads_have_copied_is_replayed() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut logs: Vec<PartitionLog> = (0..3).map(|n| rooted(&storage, n)).collect();
    let (journal, pool) = (prepared(&storage, 8 << 20), Pool::new("test"));
    // The steps of 13 bytes move the ends of the shares through the entries' headers.
    for (size, threads) in (2_600..6_900)
        .step_by(13)
        .zip([2, 5, 1, 3].into_iter().cycle())
    {
        for log in &mut logs {
            append(log, &batch(1, 1, size));
            append_buffered(log, &batch(1, 1, 50), LeaderEpoch(0));
        }
        let begin = |log: &mut PartitionLog| log.begin_journal(u32::MAX).unwrap().unwrap();
        let parts: Vec<_> = logs.iter_mut().map(begin).collect();
        journal
            .write_on(&parts.iter().collect::<Vec<_>>(), &pool, threads)
            .unwrap();
        for (log, part) in logs.iter_mut().zip(parts) {
            log.finish_journal(part.up_to);
        }
    }
    let contents = journal_replay::read(&*storage, &dir()).unwrap();
    for (partition, log) in (0..).zip(&logs) {
        let empty: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut after = rooted(&empty, partition);
        contents.replay(&mut after).unwrap();
        assert_eq!(all_batches(&after, 0), all_batches(log, 0));
    }
}

/// A new segment's directory entry can be durable while the tail of the previous segment is only in the journal. Kafka's cleaner leaves gaps that
/// look the same, but dohle's cleaner never leaves one above the recovery point.
#[test]
fn a_lost_end_is_not_taken_for_a_hole_of_compaction() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let journal = prepared(&storage, 1 << 20);
    let mut log = rooted(&storage, 0);
    let flushed_bytes = log.size_bytes();
    append(&mut log, &batch(2, 3, 100));
    journaled(&journal, &mut [&mut log]);
    assert_eq!(log.durable_offset(), Offset(4));
    log.roll().unwrap();
    append(&mut log, &batch(3, 1, 10));
    let first = log.directory().join("00000000000000000000.log");
    let first = storage.open(&first, OpenMode::Write).unwrap();
    first.truncate(flushed_bytes).unwrap();

    let mut compacted = config();
    compacted.cleanup_policy.compact = true;
    let reopened = |has_journal| {
        let opened = OpenLog {
            has_journal,
            ..open_log(compacted.clone(), false, 1)
        };
        open(Arc::clone(&storage), log.directory(), opened, &|_| {}).unwrap()
    };
    assert_eq!(reopened(false).log_end_offset(), Offset(5));
    let mut after = reopened(true);
    assert_eq!(after.log_end_offset(), Offset(1));
    let contents = journal_replay::read(&*storage, &dir()).unwrap();
    contents.replay(&mut after).unwrap();
    assert_eq!(after.log_end_offset(), Offset(4));
}

/// A follower or a copy of a compacted log reproduces its gaps.
#[test]
fn the_holes_of_a_leader_are_no_lost_ends() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = rooted(&storage, 0);
    let mut wanted = vec![0];
    for base in [100, 200, 1 << 40, (1 << 40) + 5] {
        let mut copied = batch(2, 1, 100);
        copied[..8].copy_from_slice(&i64::to_be_bytes(base));
        // Put each gap at a segment boundary.
        log.set_config(LogConfig {
            segment_bytes: 1,
            ..config()
        });
        log.append_as_follower(&copied, LeaderEpoch(0), TimestampMs(2))
            .unwrap();
        wanted.push(base);
    }
    let opened = open_log(config(), false, 0);
    let after = open(Arc::clone(&storage), log.directory(), opened, &|_| {}).unwrap();
    let found: Vec<i64> = all_batches(&after, 0).iter().map(|batch| batch.0).collect();
    assert_eq!(found, wanted);
}

#[test]
fn a_log_goes_by_its_own_files_first() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    storage.create_dir_all(Path::new(DIR)).unwrap();
    let mut log = log(&storage, config());
    append(&mut log, &batch(1, 1, 10));
    let part = log.begin_journal(u32::MAX).unwrap();
    assert!(part.is_none(), "its name may not survive");
    flush(&mut log);
    append(&mut log, &batch(2, 1, 10));
    assert!(
        log.begin_journal(10).unwrap().is_none(),
        "more than is asked for"
    );
    log.roll().unwrap();
    append(&mut log, &batch(3, 1, 10));
    assert!(
        log.begin_journal(u32::MAX).unwrap().is_none(),
        "the segment before is not synced"
    );
    flush(&mut log);
    append(&mut log, &batch(4, 1, 10));
    assert!(log.begin_journal(u32::MAX).unwrap().is_some());
}

#[test]
fn files_take_turns_and_the_older_is_read_first() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = rooted(&storage, 0);
    let journal = prepared(&storage, 2000);
    let mut switches = 0;
    for round in 0..20 {
        append(&mut log, &batch(round, 1, 300));
        let part = log.begin_journal(u32::MAX).unwrap().unwrap();
        if !journal.fits(1, part.bytes()) {
            // Flush the log, so that the next journal file can be overwritten.
            if switches > 0 {
                let work = log.begin_settling().unwrap();
                if let Some(work) = work {
                    let up_to = work.up_to;
                    work.run().unwrap();
                    log.finish_flush(up_to);
                }
            }
            journal.switch();
            switches += 1;
        }
        journal.write(&[&part]).unwrap();
        log.finish_journal(part.up_to);
    }
    assert!(switches >= 3);
    // As if nothing beyond the recovery point had reached the log's own file.
    let end = log.log_end_offset();
    let point = log.recovery_point();
    let mut cut = recovered(&storage, &log);
    cut.truncate_to(point).unwrap();
    let contents = journal_replay::read(&*storage, &dir()).unwrap();
    contents.replay(&mut cut).unwrap();
    assert_eq!(cut.log_end_offset(), end);
    assert_eq!(all_batches(&cut, 0), all_batches(&log, 0));
}

#[test]
fn what_was_cut_off_does_not_come_back() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = rooted(&storage, 0);
    let mut other = rooted(&storage, 1);
    let journal = prepared(&storage, 1 << 20);
    append(&mut log, &batch(2, 1, 10));
    append(&mut other, &batch(2, 1, 10));
    journaled(&journal, &mut [&mut log, &mut other]);
    flush(&mut log);
    let partition = log.topic_partition().partition;
    journal.void(&[(log.topic_id(), partition)]).unwrap();
    log.truncate_to(Offset(1)).unwrap();
    let contents = journal_replay::read(&*storage, &dir()).unwrap();
    assert_eq!(contents.replay(&mut log).unwrap(), 0);
    assert_eq!(log.log_end_offset(), Offset(1));
    let mut other = recovered(&storage, &other);
    other.truncate_to(Offset(1)).unwrap();
    assert!(contents.replay(&mut other).unwrap() > 0);
}

#[test]
fn a_group_counts_whole_and_in_its_place_only() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = rooted(&storage, 0);
    let journal = prepared(&storage, 1 << 20);
    let mut ends = vec![0];
    for round in 2..6 {
        append(&mut log, &batch(round, 1, 50));
        journaled(&journal, &mut [&mut log]);
        ends.push(journal.writing.lock().position());
    }
    let file = storage.open(&path(&dir(), 0), OpenMode::Write).unwrap();
    let mut whole = vec![0; usize::try_from(journal.writing.lock().position()).unwrap()];
    read_exact_at(&*file, &mut whole, 0).unwrap();
    // Corrupt each byte of the third group in turn. The first two groups remain valid.
    let third = usize::try_from(ends[2]).unwrap()..usize::try_from(ends[3]).unwrap();
    for at in third {
        let mut spoilt = whole.clone();
        spoilt[at] ^= 0x40;
        file.write_at(&mut [IoSlice::new(&spoilt)], 0).unwrap();
        let contents = journal_replay::read(&*storage, &dir()).unwrap();
        let mut cut = recovered(&storage, &log);
        cut.truncate_to(Offset(1)).unwrap();
        contents.replay(&mut cut).unwrap();
        assert_eq!(cut.log_end_offset(), Offset(3), "byte {at}");
        // If the segment has the damaged group's batch, the fourth group follows it.
        append(&mut cut, &batch(4, 1, 50));
        contents.replay(&mut cut).unwrap();
        assert_eq!(cut.log_end_offset(), Offset(5), "byte {at}");
        cut.truncate_to(Offset(3)).unwrap();
        // Restore the file for the next iteration.
        file.write_at(&mut [IoSlice::new(&whole)], 0).unwrap();
        let contents = journal_replay::read(&*storage, &dir()).unwrap();
        contents.replay(&mut cut).unwrap();
        assert_eq!(cut.log_end_offset(), Offset(5));
    }
    // Truncate the file at every length.
    for cut_at in 0..whole.len() {
        file.truncate(cut_at as u64).unwrap();
        journal_replay::read(&*storage, &dir()).unwrap();
    }
    journal_replay::discard(&*storage, &dir()).unwrap();
    assert!(journal_replay::read(&*storage, &dir()).unwrap().is_empty());
}

#[test]
fn an_older_generation_behind_the_end_is_not_read() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = rooted(&storage, 0);
    let journal = prepared(&storage, 1 << 20);
    for round in 2..6 {
        append(&mut log, &batch(round, 1, 50));
        journaled(&journal, &mut [&mut log]);
    }
    flush(&mut log);
    // After two switches, the first file is reused and holds one group, of the same length as each earlier one.
    journal.switch();
    journal.switch();
    append(&mut log, &batch(7, 1, 50));
    journaled(&journal, &mut [&mut log]);
    let contents = journal_replay::read(&*storage, &dir()).unwrap();
    let mut cut = recovered(&storage, &log);
    cut.truncate_to(Offset(1)).unwrap();
    contents.replay(&mut cut).unwrap();
    assert_eq!(
        cut.log_end_offset(),
        Offset(1),
        "its one group is of offset 5 and follows nothing"
    );
}

#[test]
fn behind_a_group_whose_sync_failed_nothing_is_written() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let mut log = rooted(&storage, 0);
    let journal = prepared(&storage, 1 << 20);
    append(&mut log, &batch(2, 1, 100));
    let part = log.begin_journal(u32::MAX).unwrap().unwrap();
    // The write succeeds, but its sync fails.
    disk.fail_after(Some(1));
    assert!(matches!(
        journal.write(&[&part]),
        Err(JournalError::Sync(_))
    ));
    disk.fail_after(None);
    let steps = disk.steps();
    for _ in 0..2 {
        assert!(matches!(
            journal.write(&[&part]),
            Err(JournalError::Sync(_))
        ));
        journal.switch();
    }
    assert_eq!(disk.steps(), steps);
}

/// The entries of a returning log must be invalidated even after a switch, because the active file keeps its old entries until it is written.
#[test]
fn entries_of_a_returning_log_are_voided_while_any_file_has_them() {
    for switches in 0..3 {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let mut log = rooted(&storage, 0);
        let mut other = rooted(&storage, 1);
        let journal = prepared(&storage, 1 << 20);
        append(&mut log, &batch(2, 1, 10));
        journaled(&journal, &mut [&mut log]);
        let id = (log.topic_id(), log.topic_partition().partition);
        journal.log_left(id);
        for switch in 0..switches {
            if switch > 0 {
                append(&mut other, &batch(2, 1, 10));
                journaled(&journal, &mut [&mut other]);
            }
            journal.switch();
        }
        journal.log_comes(id).unwrap();
        log.truncate_to(Offset(1)).unwrap();
        let contents = journal_replay::read(&*storage, &dir()).unwrap();
        assert_eq!(contents.replay(&mut log).unwrap(), 0, "{switches}");
    }
}

/// `log_left` must not block, because its caller is the task that applies metadata.
#[test]
fn removing_a_log_does_not_wait_for_the_disk() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let journal = prepared(&storage, 1 << 20);
    let id = |partition| (TopicId::ZERO, PartitionId(partition));
    journal.log_left(id(0));
    std::thread::scope(|threads| {
        let disk = journal.writing.lock();
        threads.spawn(|| journal.log_comes(id(0)).unwrap());
        while journal.coming.try_lock().is_some() {
            std::thread::yield_now();
        }
        let (left, receiver) = std::sync::mpsc::channel();
        let journal = &journal;
        threads.spawn(move || {
            journal.log_left(id(1));
            left.send(()).unwrap();
        });
        let in_time = receiver.recv_timeout(Duration::from_secs(10));
        drop(disk);
        in_time.unwrap();
    });
    let left: Vec<JournalKey> = journal.left.lock().keys().copied().collect();
    assert_eq!(left, [id(1)]);
}

#[test]
fn producers_survive_a_process_crash_after_records_in_the_tail_were_deleted() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let mut log = rooted(&storage, 0);
    append_buffered(
        &mut log,
        &crate::test_txn::txn_batch(7, 0, 1),
        LeaderEpoch(0),
    );
    log.delete_records_before(Offset(1)).unwrap();
    assert!(log.tail_bytes() > 0);
    log.delete_records_before(Offset(2)).unwrap();
    let opened = OpenLog {
        log_start: Offset(2),
        ..open_log(config(), false, 1)
    };
    let after = open(storage, log.directory(), opened, &|_| {}).unwrap();
    assert_eq!(after.producers().entries().len(), 1);
}

#[test]
fn a_lost_first_header_is_damage_if_later_groups_exist() {
    for groups in [1, 2] {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let (mut log, journal) = (rooted(&storage, 0), prepared(&storage, 1 << 14));
        for _ in 0..groups {
            append(&mut log, &batch(2, 1, 50));
            journaled(&journal, &mut [&mut log]);
        }
        let file = storage.open(&path(&dir(), 0), OpenMode::Write).unwrap();
        file.write_at(&mut [IoSlice::new(&[0; GROUP_HEADER_BYTES])], 0)
            .unwrap();
        let contents = journal_replay::read(&*storage, &dir()).unwrap();
        assert_eq!((contents.is_empty(), contents.has_gaps), (true, groups > 1));
    }
}

#[test]
fn a_journal_that_does_not_fit_leaves_the_space_free() {
    for is_predictable in [true, false] {
        let disk = FaultStorage::new(Arc::new(MemStorage::default()));
        disk.create_dir_all(&dir()).unwrap();
        match is_predictable {
            true => disk.set_space(1 << 30, 1 << 20),
            false => disk.room(600_000),
        }
        let journal = Journal::new(Arc::new(disk.clone()), dir(), 1 << 20);
        journal.preparation(0, true)().unwrap_err();
        let file = disk.open(&path(&dir(), 0), OpenMode::Read).unwrap();
        assert_eq!(file.len().unwrap(), 0);
    }
}

#[test]
fn a_crash_while_the_journal_is_emptied_revives_no_voided_entries() {
    for switches in 0..2 {
        let disk = CrashStorage::default();
        let storage: Arc<dyn Storage> = Arc::new(disk.clone());
        let (mut log, journal) = (rooted(&storage, 0), prepared(&storage, 1 << 13));
        (0..switches).for_each(|_| journal.switch());
        append(&mut log, &batch(2, 1, 50));
        journaled(&journal, &mut [&mut log]);
        journal.switch();
        journal.void(&[(log.topic_id(), PartitionId(0))]).unwrap();
        let before = disk.steps();
        journal_replay::discard(&disk, &dir()).unwrap();
        for steps in before..=disk.steps() {
            for outcome in [CrashOutcome::Nothing, CrashOutcome::Everything] {
                let left = disk.after_crash(steps, outcome);
                assert!(journal_replay::read(&left, &dir()).unwrap().is_empty());
            }
        }
    }
}

#[test]
fn a_group_that_reached_the_disk_despite_an_error_is_voided() {
    let disk = FaultStorage::new(Arc::new(MemStorage::default()));
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    let (mut log, journal) = (rooted(&storage, 0), prepared(&storage, 1 << 13));
    append(&mut log, &batch(2, 1, 50));
    let part = log.begin_journal(u32::MAX).unwrap().unwrap();
    disk.room(1024);
    journal.write(&[&part]).unwrap_err();
    disk.heal();
    journal.void(&[(log.topic_id(), PartitionId(0))]).unwrap();
    assert!(journal_replay::read(&disk, &dir()).unwrap().is_empty());
}

#[test]
fn an_earlier_write_error_does_not_keep_the_journal_from_being_emptied() {
    let disk = CrashStorage::default();
    disk.create_dir_all(&dir()).unwrap();
    let file = disk.open(&path(&dir(), 0), OpenMode::Create).unwrap();
    file.write_at(&mut [IoSlice::new(&[0; 4096])], 0).unwrap();
    disk.fail_writeback(dir());
    journal_replay::discard(&disk, &dir()).unwrap();
}
