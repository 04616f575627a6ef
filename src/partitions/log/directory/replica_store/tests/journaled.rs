//! Recovery and offline commands, when a power failure has left records only in the journal.

use super::*;
use crate::test_txn::txn_batch;
use dohle_base::types::{AppendOrigin, LeaderEpoch};

/// Offset 0 is in the segment file. Offsets 1 to 3 are an open transaction of epoch 5, only in the journal. Offset 4 is lost.
fn after_power_failure(log_start: i64) -> Arc<dyn Storage> {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    storage.create_dir_all(Path::new(DIR)).unwrap();
    let (logs, _) = start(&storage);
    let mut log = make(&logs, 1);
    append_each(&mut log, 1);
    flush(&mut log);
    for sequence in 0..4 {
        let records = txn_batch(7, sequence, 1);
        log.append_as_leader(
            &records,
            LeaderEpoch(5),
            AppendOrigin::Client,
            TimestampMs(1),
        )
        .unwrap();
        if sequence < 3 {
            let part = log.begin_journal(u32::MAX).unwrap().unwrap();
            logs.stores()[0].begin_journal(0).write(&[&part]).unwrap();
            log.finish_journal(part.up_to);
        }
    }
    log.delete_records_before(Offset(log_start)).unwrap();
    write_checkpoints(&logs, &log);
    Arc::new(disk.after_crash(disk.steps(), CrashOutcome::Nothing))
}

#[test]
fn producers_survive_a_log_start_beyond_the_segment_file() {
    // In the last case, the lost record could have ended the transaction, so the producer state is discarded.
    for (log_start, log_end, transaction) in [
        (2, 4, Some(Offset(1))),
        (4, 4, Some(Offset(1))),
        (5, 5, None),
    ] {
        let storage = after_power_failure(log_start);
        for _ in 0..2 {
            let (_, found) = start(&storage);
            let log = &found[0].log;
            assert_eq!(log.log_start_offset(), Offset(log_start));
            assert_eq!(log.log_end_offset(), Offset(log_end));
            assert_eq!(log.producers().first_undecided_offset(), transaction);
        }
    }
}

#[test]
fn the_inventory_of_a_stopped_broker_includes_the_journal() {
    let storage = after_power_failure(0);
    let logs = LogManager::open(Arc::clone(&storage), vec![DIR.into()]).unwrap();
    let folder = logs.stores()[0].inventory_with_journal().unwrap().remove(0);
    assert_eq!(folder.last_epoch, LeaderEpoch(5));
    for (end, expected) in [(0, None), (1, Some(0)), (3, Some(2)), (9, Some(3))] {
        let last = folder.last_batch_before(&*storage, Offset(end)).unwrap();
        assert_eq!(last.map(|header| header.base_offset.0), expected);
    }
    drop(logs);
    assert!(crate::has_unreplayed_journal(&*storage, Path::new(DIR)));
    drop(start(&storage));
    assert!(!crate::has_unreplayed_journal(&*storage, Path::new(DIR)));
}

#[test]
fn adoption_under_a_new_id_keeps_the_records_in_the_journal() {
    let storage = after_power_failure(0);
    let logs = LogManager::open(Arc::clone(&storage), vec![DIR.into()]).unwrap();
    let folder = logs.stores()[0].inventory_with_journal().unwrap().remove(0);
    let (name, id) = (TopicPartition::new("u", 0), TopicId(Uuid::from_u128(2)));
    logs.stores()[0]
        .reinstate(&folder, &name, id, config())
        .unwrap();
    drop(logs);
    let (_, found) = start(&storage);
    assert_eq!(found[0].log.topic_id(), id);
    assert_eq!(all_batches(&found[0].log, 0).len(), 4);
}

#[test]
fn producers_survive_the_deletion_of_an_unflushed_segment() {
    let disk = CrashStorage::default();
    let storage: Arc<dyn Storage> = Arc::new(disk.clone());
    storage.create_dir_all(Path::new(DIR)).unwrap();
    let (logs, _) = start(&storage);
    let mut log = make(&logs, 1);
    append_each(&mut log, 1);
    flush(&mut log);
    append(&mut log, &txn_batch(7, 0, 1));
    log.delete_records_before(Offset(2)).unwrap();
    log.roll_if_all_deleted().unwrap();
    let mut deletion = log
        .begin_deletion(Offset(2), TimestampMs(1), false)
        .unwrap()
        .unwrap();
    deletion.sync().unwrap();
    while log.continue_deletion(&mut deletion).unwrap() {
        deletion.sync().unwrap();
    }
    storage.sync_dir(log.directory()).unwrap();
    let left: Arc<dyn Storage> = Arc::new(disk.after_crash(disk.steps(), CrashOutcome::Nothing));
    let (_, found) = start(&left);
    assert_eq!(
        found[0].log.producers().first_undecided_offset(),
        Some(Offset(1))
    );
}

fn start_with(storage: &Arc<dyn Storage>, dirs: [&str; 2]) -> (LogManager, Vec<FoundLog>) {
    let logs = LogManager::open(Arc::clone(storage), dirs.map(PathBuf::from).into()).unwrap();
    let found = logs
        .load(&|_| config(), 1, &RecoveryProgress::default())
        .unwrap();
    (logs, found)
}

#[test]
fn a_directory_that_was_moved_after_a_crash_gets_its_records_from_the_journal() {
    for dirs in [[DIR, "/other"], ["/other", DIR]] {
        let storage = after_power_failure(0);
        storage.create_dir_all(Path::new("/other")).unwrap();
        storage
            .rename(Path::new("/data/t-0"), Path::new("/other/t-0"))
            .unwrap();
        for _ in 0..2 {
            let (_, found) = start_with(&storage, dirs);
            assert_eq!(all_batches(&found[0].log, 0).len(), 4);
            assert_eq!(
                found[0].log.producers().first_undecided_offset(),
                Some(Offset(1))
            );
        }
    }
}

#[test]
fn a_log_that_the_broker_placed_elsewhere_ignores_its_previous_journal() {
    for is_recreated in [false, true] {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let (logs, _) = start_with(&storage, [DIR, "/other"]);
        let (from, to) = (&logs.stores()[0], &logs.stores()[1]);
        let journal = from.begin_journal(1 << 16);
        journal.preparation(0, true)().unwrap();
        let mut old = make(&logs, 1);
        append_each(&mut old, 1);
        flush(&mut old);
        append_each(&mut old, 1);
        let part = old.begin_journal(u32::MAX).unwrap().unwrap();
        journal.write(&[&part]).unwrap();
        old.finish_journal(part.up_to);
        if is_recreated {
            logs.delete(&mut old, TimestampMs(0)).unwrap();
            let mut new = logs
                .create(old.topic_partition(), old.topic_id(), config(), to.dir())
                .unwrap();
            append_each(&mut new, 1);
        } else {
            let mut new = to.create_future(&mut old).unwrap();
            append_each(&mut new, 2);
            to.promote(&mut new).unwrap();
            // Like an earlier release, leave the old log's entries in the journal.
            from.delete(&mut old, TimestampMs(0)).unwrap();
            let cut = new.cut_to(Offset(1)).unwrap().unwrap();
            to.settle_cuts(&[&cut], &|draft| draft.add(&new, Offset::ZERO))
                .unwrap();
        }
        drop(logs);
        let (_, found) = start_with(&storage, [DIR, "/other"]);
        assert_eq!(found[0].log.log_end_offset(), Offset(1));
    }
}

#[test]
fn deleted_records_stay_deleted_after_a_crash_and_an_adoption() {
    for stage in ["unopened", "opened", "stray", "unopened stray"] {
        let storage = after_power_failure(2);
        if stage != "unopened" {
            let (logs, mut found) = start(&storage);
            if stage == "stray" {
                logs.put_stray_aside(found.remove(0).log, "test", TimestampMs(1))
                    .unwrap();
            }
        }
        let logs = LogManager::open(Arc::clone(&storage), vec![DIR.into()]).unwrap();
        if stage == "unopened stray" {
            logs.remove_unassigned(&|_| false, &|_| false).unwrap();
        }
        let folder = logs.stores()[0].inventory_with_journal().unwrap().remove(0);
        let (name, id) = (TopicPartition::new("u", 0), TopicId(Uuid::from_u128(2)));
        logs.stores()[0]
            .reinstate(&folder, &name, id, config())
            .unwrap();
        drop(logs);
        let log = &start(&storage).1[0].log;
        assert_eq!(
            (log.log_start_offset(), log.log_end_offset()),
            (Offset(2), Offset(4)),
            "{stage}"
        );
    }
}

#[test]
fn protected_log_is_skipped_only_if_its_segments_have_the_journaled_records() {
    use dohle_base::disk::fault::{EPERM, FaultStorage, Op};
    for (outcome, starts) in [
        (CrashOutcome::Everything, true),
        (CrashOutcome::Nothing, false),
    ] {
        let disk = CrashStorage::default();
        let (logs, _) = start(&(Arc::new(disk.clone()) as Arc<dyn Storage>));
        let mut log = make(&logs, 1);
        append_each(&mut log, 1);
        flush(&mut log);
        append_each(&mut log, 1);
        let part = log.begin_journal(u32::MAX).unwrap().unwrap();
        logs.stores()[0].begin_journal(0).write(&[&part]).unwrap();

        let left = FaultStorage::new(Arc::new(disk.after_crash(disk.steps(), outcome)));
        for op in [Op::Write, Op::Truncate, Op::Rename, Op::Remove, Op::SyncDir] {
            left.fail("/data/t-0", op, EPERM);
        }
        let storage: Arc<dyn Storage> = Arc::new(left.clone());
        let logs = LogManager::open(Arc::clone(&storage), vec![DIR.into()]).unwrap();
        let found = logs.load(&|_| config(), 1, &RecoveryProgress::default());
        assert_eq!(found.ok().map(|found| found.len()), starts.then_some(0));
        assert_eq!(
            logs.check_opened(log.topic_partition(), log.topic_id())
                .is_err(),
            starts
        );

        left.heal();
        let (logs, found) = start(&storage);
        assert_eq!(found[0].log.log_end_offset(), Offset(2));
        assert_eq!(
            logs.stores()[0]
                .losses()
                .get(Some((log.topic_id(), log.topic_partition().partition))),
            None
        );
    }
}

#[test]
fn deleted_directory_is_not_mistaken_for_a_lost_write() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    let (logs, _) = start(&storage);
    let mut log = make(&logs, 1);
    append_each(&mut log, 1);
    flush(&mut log);
    append_each(&mut log, 1);
    let part = log.begin_journal(u32::MAX).unwrap().unwrap();
    log.finish_journal(part.up_to);
    (0..2).for_each(|_| logs.close_idle_files());
    storage.remove_dir_all(log.directory()).unwrap();
    storage
        .open(Path::new("/data/meta.properties"), OpenMode::Create)
        .unwrap();
    assert!(log.restore_folder().unwrap());
    append_each(&mut log, 1);
    (0..2).for_each(|_| logs.close_idle_files());
    log.flush_now().unwrap();
}
