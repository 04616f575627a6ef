//! Write errors that pass, on a disk that reports each of them once and keeps the failed pages readable.

use super::*;

impl World {
    fn journal_and_write_tails(&mut self) {
        self.append_to_all(1000);
        self.manual.round();
        for partition in &self.partitions {
            let _ = partition.write_tail();
        }
    }

    /// Continues until both journal files have been reused, or the directory has failed.
    fn fill_journal(&mut self) {
        for _ in 0..8 {
            for at in 0..self.partitions.len() {
                self.try_append(at, 1000, true);
            }
            self.manual.journal_round();
            while self.manual.step_file_flushes() {}
        }
    }

    fn assert_nothing_is_lost(&self) {
        let disk = self
            .disk
            .after_crash(self.disk.steps(), CrashOutcome::Nothing);
        let (_, logs) = start(Arc::new(disk));
        assert_eq!(logs.len(), self.partitions.len());
        for (log, acknowledged) in logs.iter().zip(self.high_watermarks()) {
            assert!(log.damage().is_empty());
            assert!(test_log::all_batches(log, 0).len() as i64 >= acknowledged);
        }
    }
}

#[test]
fn a_write_error_that_syncfs_has_reported_still_fails_the_release() {
    let mut world = World::new(MANY_FILES, 80_000, &[]);
    world.journal_and_write_tails();
    world.disk.fail_writeback("/data/t-7");
    dohle_base::disk::storage::FileSystem::sync(&world.disk).unwrap_err();
    world.fill_journal();
    assert!(!world.partitions[0].dir().is_online());
    world.assert_nothing_is_lost();
}

#[test]
fn a_write_that_is_lost_with_a_closed_file_is_restored_from_the_journal() {
    for fails in [false, true] {
        let mut world = World::new(2, 5000, &[]);
        world.journal_and_write_tails();
        let storage = world.partitions[0].with_log(|log| Arc::clone(log.storage()));
        (0..2).for_each(|_| storage.open_files().unwrap().close_idle());
        if fails {
            world.disk.fail_writeback("/data/t-1");
            world.disk.evict_failed_files();
        }
        world.fill_journal();
        assert!(world.partitions[1].is_online());
        assert!(
            world.recovery_points()[1] > 2,
            "the journal was not released"
        );
        world.assert_nothing_is_lost();
    }
}

#[test]
fn a_restart_after_any_failed_sync_loses_nothing() {
    for (syncs, is_evicted) in (0..25).flat_map(|syncs| [(syncs, false), (syncs, true)]) {
        let mut world = World::new(2, 5000, &[]);
        world.journal_and_write_tails();
        world.partitions[0].with_log(|log| log.roll()).unwrap();
        world.disk.fail_sync_after(Some(syncs));
        world.fill_journal();
        world.disk.fail_sync_after(None);
        if is_evicted {
            world.disk.evict_failed_files();
        }
        start(Arc::new(world.disk.clone()));
        world.assert_nothing_is_lost();
    }
}

#[test]
fn one_restart_handles_all_write_errors_that_a_killed_process_never_saw() {
    let mut world = World::new(3, 1 << 16, &[]);
    world.journal_and_write_tails();
    world.partitions[0].with_log(|log| log.roll()).unwrap();
    world.disk.fail_writeback("/data");
    // A later write has stored this file's pages, so only its error remains.
    let file = world.partitions[1].with_log(|log| log.active().unwrap().file(&world.disk).unwrap());
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    file.write_at(&mut [std::io::IoSlice::new(&bytes)], 0)
        .unwrap();
    assert_eq!(start(Arc::new(world.disk.clone())).1.len(), 3);
    world.assert_nothing_is_lost();
}

#[test]
fn a_failed_sync_during_recovery_loses_nothing() {
    for syncs in 0..12 {
        let mut world = World::new(2, 1 << 16, &[]);
        world.journal_and_write_tails();
        world.disk.fail_writeback("/data/t-0");
        world.disk.fail_sync_after(Some(syncs));
        let logs = LogManager::open(Arc::new(world.disk.clone()), vec!["/data".into()]).unwrap();
        let config = LogConfig::from(&*config(&[]));
        let _ = logs.load(&|_| config.clone(), 1, &RecoveryProgress::default());
        world.disk.fail_sync_after(None);
        start(Arc::new(world.disk.clone()));
        world.assert_nothing_is_lost();
    }
}
