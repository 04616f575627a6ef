//! Changes the files of a stopped directory on a real file system, and checks that startup does not trust the summary.

use std::fs;
use std::path::Path;

use super::*;
use crate::test_log::*;
use crate::{CheckpointKind, LogManager, RecoveryProgress};
use dohle_base::disk::storage::{RealStorage, Storage};
use dohle_base::types::{Offset, TopicId, TopicPartition};

fn manager(dir: &Path) -> LogManager {
    LogManager::open(Arc::new(RealStorage), vec![dir.into()]).unwrap()
}

fn start(dir: &Path) -> (LogManager, PartitionLog) {
    let logs = manager(dir);
    let mut found = logs
        .load(&|_| config(), 1, &RecoveryProgress::default())
        .unwrap();
    let log = found.pop().map_or_else(
        || {
            logs.stores()[0]
                .make(&TopicPartition::new("t", 0), TopicId::ZERO, config())
                .unwrap()
        },
        |found| found.log,
    );
    (logs, log)
}

fn summarize(store: &ReplicaStore, log: &PartitionLog) {
    // A file that has changed in the summary's own clock tick is not trusted.
    let changed = RealStorage
        .list_with_change_time(log.directory())
        .unwrap()
        .1;
    let mut summary = std::iter::repeat_with(|| store.begin_summary().unwrap())
        .find(|summary| summary.file.modified().unwrap() > changed)
        .unwrap();
    summary.add(log).unwrap();
    summary.finish().unwrap();
}

fn stop(logs: &LogManager, log: &mut PartitionLog) {
    let store = &logs.stores()[0];
    flush(log);
    log.close_clean().unwrap();
    for kind in CheckpointKind::ALL {
        store
            .checkpoint(kind, |draft| draft.add(log, log.log_end_offset()))
            .unwrap();
    }
    summarize(store, log);
    logs.mark_clean(store.dir(), None).unwrap();
}

fn stopped(dir: &Path) -> (LogManager, PartitionLog) {
    let (logs, mut log) = start(dir);
    for _ in 0..2 {
        log.roll().unwrap();
        append(&mut log, &batch(5, 2, 5000));
        append(&mut log, &batch(6, 2, 5000));
    }
    stop(&logs, &mut log);
    assert!(is_trusted(&logs));
    (logs, log)
}

fn is_trusted(logs: &LogManager) -> bool {
    let store = &logs.stores()[0];
    let opening = Opening {
        only_replicas: &Vec::new,
        stores: &[],
        config_of: &|_| config(),
        threads: 1,
        progress: &RecoveryProgress::default(),
    };
    !store
        .summarized_logs(&store.read_checkpoints().unwrap(), &opening)
        .is_empty()
}

#[test]
fn a_change_to_any_file_invalidates_the_entry() {
    let dir = tempfile::tempdir().unwrap();
    let (logs, log) = stopped(dir.path());
    for file in RealStorage.list(log.directory()).unwrap() {
        let path = log.directory().join(&file.name);
        let (bytes, modified) = (
            fs::read(&path).unwrap(),
            path.metadata().unwrap().modified().unwrap(),
        );
        fs::write(&path, &bytes).unwrap();
        fs::File::open(&path)
            .unwrap()
            .set_modified(modified)
            .unwrap();
        assert!(!is_trusted(&logs), "{file:?}");
        // A loss before the shutdown is noticed too, unless a newer file supersedes the lost one.
        fs::remove_file(&path).unwrap();
        summarize(&logs.stores()[0], &log);
        assert_eq!(
            is_trusted(&logs),
            file.name.ends_with("4.snapshot") || file.name == "segments.manifest",
            "{file:?}"
        );
        fs::write(&path, &bytes).unwrap();
        summarize(&logs.stores()[0], &log);
        assert!(is_trusted(&logs));
    }
}

#[test]
fn a_damaged_summary_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let ((logs, _), path) = (stopped(dir.path()), dir.path().join(SUMMARY));
    let (file, mut end) = (RealStorage.open(&path, OpenMode::Write).unwrap(), 0);
    read_frame(&*file, &mut end).unwrap();
    for (at, byte) in (0..end).zip(fs::read(&path).unwrap()) {
        for changed in [byte ^ 1, byte] {
            file.write_at(&mut [IoSlice::new(&[changed])], at).unwrap();
            assert_eq!(is_trusted(&logs), changed == byte);
        }
    }
}

#[test]
fn the_summary_of_an_earlier_shutdown_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    drop(stopped(dir.path()));
    let path = dir.path().join(SUMMARY);
    let earlier = fs::read(&path).unwrap();
    let (logs, mut log) = start(dir.path());
    assert!(!path.exists());
    stop(&logs, &mut log);
    fs::write(&path, earlier).unwrap();
    assert!(!is_trusted(&logs));
}

#[test]
fn silent_damage_in_a_restored_log_is_not_served() {
    let dir = tempfile::tempdir().unwrap();
    let (logs, log) = stopped(dir.path());
    // The CRC of a batch does not cover its leader epoch.
    log.active()
        .unwrap()
        .file(&RealStorage)
        .unwrap()
        .write_at(&mut [IoSlice::new(&[9])], 15)
        .unwrap();
    summarize(&logs.stores()[0], &log);
    assert!(is_trusted(&logs));
    drop(logs);
    let (_logs, log) = start(dir.path());
    log.read(Offset(4), 100, Offset(8), true).unwrap_err();
    assert_eq!((log.damage().len(), log.log_end_offset()), (1, Offset(8)));
}
