//! Closes, recovers and deletes a large number of logs on a disk that loses power.

use std::path::Path;

use super::*;
use dohle_base::config::{BrokerConfig, topic};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::storage::Storage;
use dohle_base::types::{AppendOrigin, NodeId, Offset, TimestampMs};
use dohle_controller::command::Command;
use dohle_controller::testing::{cluster_of, make, run, topic};
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_log::test_log::batch;
use dohle_log::{LogConfig, LogManager, RecoveryProgress};

const ME: NodeId = NodeId(1);
const NOW: TimestampMs = TimestampMs(1000);
const LOGS: i32 = MANY_LOGS as i32;
/// Closing the logs one by one takes four syncs per log.
const FEW_SYNCS: usize = MANY_LOGS / 4;

fn start(disk: impl Storage + 'static, image: &MetadataImage) -> Partitions {
    let logs = LogManager::open(Arc::new(disk), vec!["/data".into()]).unwrap();
    logs.claim(ME, Some(image.cluster_id())).unwrap();
    let config = BrokerConfig::default();
    let defaults = LogConfig::from(&topic::resolve(&config, &Default::default()));
    let found = logs.load(&|_| defaults.clone(), 1, &RecoveryProgress::default());
    let partitions = Partitions::new(ME, Arc::new(logs), found.unwrap(), 0);
    partitions.apply(image, &MetadataDelta::whole(image), &config, NOW);
    partitions
}

fn append_to_all(partitions: &Partitions) {
    for partition in partitions.all() {
        let appended = partition.append(&batch(1, 1, 10), AppendOrigin::Client, false, NOW);
        appended.unwrap();
    }
}

/// Each log has one unflushed record.
fn written() -> (CrashStorage, MetadataImage, Partitions) {
    let (disk, mut image) = (CrashStorage::default(), cluster_of(&[(1, None)]));
    make(&mut image, vec![topic("t", LOGS, 1)]);
    let partitions = start(disk.clone(), &image);
    append_to_all(&partitions);
    (disk, image, partitions)
}

fn ends(partitions: &Partitions) -> Vec<Offset> {
    let all = partitions.all();
    all.iter().map(|one| one.offsets().log_end).collect()
}

#[test]
fn many_flushed_logs_are_closed_with_a_few_syncs() {
    let (disk, image, partitions) = written();
    partitions.all().iter().for_each(Partition::flush);
    let before = disk.syncs();
    assert_eq!(partitions.close_all(), BTreeSet::new());
    assert!(disk.syncs() - before < FEW_SYNCS);
    let dir = &partitions.logs().dirs()[0];
    partitions.logs().mark_clean(dir, None).unwrap();
    let after = start(
        disk.after_crash(disk.steps(), CrashOutcome::Nothing),
        &image,
    );
    assert_eq!(ends(&after), [Offset(1); MANY_LOGS]);
    let is_recovered = |one: &Arc<Partition>| one.with_log(|log| log.lacks_snapshot());
    assert!(!after.all().iter().any(is_recovered));
}

#[test]
fn a_write_error_among_many_logs_prevents_a_clean_shutdown() {
    let (disk, _, partitions) = written();
    disk.fail_writeback("/data/t-7");
    // Another program's `syncfs` receives the error.
    disk.sync().unwrap_err();
    partitions.close_all();
    assert!(!partitions.logs().dirs()[0].is_online());
}

#[test]
fn many_logs_are_durable_after_their_recovery() {
    let (disk, image, killed) = written();
    drop(killed);
    disk.fail_writeback("/data/t-7");
    let _recovered = start(disk.clone(), &image);
    let after = start(
        disk.after_crash(disk.steps(), CrashOutcome::Nothing),
        &image,
    );
    assert_eq!(ends(&after), [Offset(1); MANY_LOGS]);
}

#[test]
fn a_large_topic_is_deleted_and_made_again_in_one_commit() {
    let (disk, before, partitions) = written();
    let mut image = before.clone();
    run(
        &mut image,
        Command::DeleteTopics(before.topic_id("t").into_iter().collect()),
    );
    make(&mut image, vec![topic("t", LOGS / 2, 1)]);
    let delta = MetadataDelta::between(&before, &image);
    partitions.apply(&image, &delta, &BrokerConfig::default(), NOW);
    append_to_all(&partitions);
    assert_eq!(ends(&partitions), [Offset(1); MANY_LOGS / 2]);
    assert_eq!(partitions.close_all(), BTreeSet::new());
    let folders = disk.list(Path::new("/data")).unwrap();
    let count = |end| {
        folders
            .iter()
            .filter(|folder| folder.name.ends_with(end))
            .count()
    };
    assert_eq!((count("-delete"), count("-stray")), (MANY_LOGS, 0));
}

#[test]
fn many_deleted_logs_are_renamed_beside_the_commit() {
    let (_disk, before, partitions) = written();
    let mut image = before.clone();
    run(
        &mut image,
        Command::DeleteTopics(before.topic_id("t").into_iter().collect()),
    );
    let counted = partitions.logs().dirs()[0].log_count();
    partitions.apply(
        &image,
        &MetadataDelta::between(&before, &image),
        &BrokerConfig::default(),
        NOW,
    );
    assert_eq!((counted, partitions.all().len()), (MANY_LOGS, 0));
    // The remaining logs are handled in the background.
    while partitions.logs().dirs()[0].log_count() > 0 {
        std::thread::yield_now();
    }
}

#[test]
fn neither_a_start_nor_a_stop_waits_for_many_deleted_logs_to_be_removed() {
    let (disk, before, partitions) = written();
    let mut image = before.clone();
    run(
        &mut image,
        Command::DeleteTopics(before.topic_id("t").into_iter().collect()),
    );
    partitions.apply(
        &image,
        &MetadataDelta::between(&before, &image),
        &BrokerConfig::default(),
        NOW,
    );
    partitions.rename_deleted();
    let left = || {
        let folders = disk.list(Path::new("/data")).unwrap();
        folders
            .iter()
            .filter(|folder| folder.name.ends_with("-delete"))
            .count()
    };
    partitions.logs().stores()[0].remove_pending_while(|_| true, || false);
    assert_eq!(left(), MANY_LOGS);
    drop(partitions);
    let started = start(disk.clone(), &image);
    assert!(left() > MANY_LOGS / 2);
    started.logs().remove_doomed(NOW);
    assert_eq!(left(), 0);
}
