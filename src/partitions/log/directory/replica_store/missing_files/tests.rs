use std::io::IoSlice;
use std::sync::Arc;

use super::*;
use crate::directory::checkpoint::{RECOVERY_POINTS, read_offsets, write_offsets};
use crate::directory::journal_replay;
use crate::test_log::{append, append_buffered, batch, config, flush};
use crate::{CheckpointKind, FoundLog, PartitionLog, RecoveryProgress};
use dohle_base::disk::crash::{CrashStorage, DiskModel};
use dohle_base::disk::storage::{OpenMode, RealStorage, Storage, write_atomically};
use dohle_base::types::LeaderEpoch;

const DIR: &str = "/data";
const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(7));
/// The records that `crashed` has acknowledged.
const RECORDS: i64 = 7;

fn name() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn start_in(
    storage: Arc<dyn Storage>,
    dir: &Path,
) -> Result<(LogManager, Vec<FoundLog>), OpenError> {
    let logs = LogManager::open(storage, vec![dir.to_owned()])?;
    let only = || {
        vec![OnlyReplica {
            name: name(),
            topic_id: TOPIC,
            directory: None,
            has_durable_acks: true,
        }]
    };
    let found = logs.load_requiring(&only, &|_| config(), 1, &RecoveryProgress::default())?;
    Ok((logs, found))
}

fn start(disk: &CrashStorage) -> Result<(LogManager, Vec<FoundLog>), OpenError> {
    start_in(Arc::new(disk.clone()), DIR.as_ref())
}

fn flushed_log(logs: &LogManager) -> PartitionLog {
    let mut log = logs.stores()[0].make(&name(), TOPIC, config()).unwrap();
    append(&mut log, &batch(0, 1, 8));
    flush(&mut log);
    log
}

/// A disk whose journal has the only copy of records, and a copy of it from before the last three.
fn crashed() -> (CrashStorage, CrashStorage) {
    let disk = CrashStorage::new(DiskModel::Recorded);
    let (logs, _) = start(&disk).unwrap();
    let (mut log, journal) = (flushed_log(&logs), logs.stores()[0].begin_journal(1 << 14));
    journal.preparation(0, true)().unwrap();
    let copies = [0, 1].map(|_| {
        for _ in 0..3 {
            append_buffered(&mut log, &batch(0, 1, 8), LeaderEpoch(0));
            let part = log.begin_journal(u32::MAX).unwrap().unwrap();
            journal.write(&[&part]).unwrap();
            log.finish_journal(part.up_to);
        }
        journal.marks_update()();
        disk.after_process_crash()
    });
    let [earlier, disk] = copies;
    (disk, earlier)
}

fn first_file() -> PathBuf {
    journal::path(DIR.as_ref(), 0)
}

fn journal_of(disk: &CrashStorage) -> Vec<u8> {
    disk.files_in(DIR.as_ref()).remove(&first_file()).unwrap()
}

fn accept(disk: &CrashStorage) {
    write_atomically(disk, &Path::new(DIR).join(ACCEPT_LOSS), b"").unwrap();
}

fn end(disk: &CrashStorage) -> i64 {
    start(disk).unwrap().1[0].log.log_end_offset().0
}

#[test]
fn a_wrong_journal_stops_the_start_until_it_is_put_back() {
    let (original, earlier) = crashed();
    let right = journal_of(&original);
    for (wrong, expected) in [
        (None, JournalFault::Missing),
        (Some(Vec::new()), JournalFault::Truncated),
        (Some(right[..4096].to_vec()), JournalFault::Truncated),
        (Some(journal_of(&crashed().0)), JournalFault::Foreign),
        (Some(journal_of(&earlier)), JournalFault::Stale),
        (Some(vec![0; right.len()]), JournalFault::Stale),
    ] {
        let disk = original.fork();
        match wrong {
            Some(bytes) => write_atomically(&disk, &first_file(), &bytes).unwrap(),
            None => disk.remove_file(&first_file()).unwrap(),
        }
        let steps = disk.steps();
        let error = start(&disk).unwrap_err();
        assert!(
            matches!(MissingFile::of(&error), Some(MissingFile::Journal { fault, .. }) if *fault == expected),
            "{error}"
        );
        assert_eq!(disk.steps(), steps, "{expected:?} has changed the disk");
        write_atomically(&disk, &first_file(), &right).unwrap();
        assert_eq!(end(&disk), RECORDS);
    }
}

#[test]
fn damage_between_intact_groups_or_in_the_list_does_not_stop_the_start() {
    for path in [first_file(), Path::new(DIR).join(REQUIRED_FILES)] {
        let (disk, _) = crashed();
        let file = disk.open(&path, OpenMode::Write).unwrap();
        file.write_at(&mut [IoSlice::new(&[0; 40])], 0).unwrap();
        start(&disk).unwrap();
    }
}

#[test]
fn a_power_failure_during_startup_forgets_no_loss_and_invents_none() {
    for is_lost in [false, true] {
        let (original, _) = crashed();
        if is_lost {
            original.remove_file(&first_file()).unwrap();
            accept(&original);
        }
        for (steps, survives) in (0..200).flat_map(|steps| [(steps, false), (steps, true)]) {
            let disk = original.fork();
            disk.fail_after(Some(steps));
            drop(start(&disk));
            let disk = disk.after_power_failure(&mut || survives);
            let (logs, found) = start(&disk).unwrap();
            let loss = logs.stores()[0].losses().get(None);
            assert_eq!(loss, is_lost.then_some(Loss::Possible), "{steps}");
            assert_eq!(found[0].log.log_end_offset().0 < RECORDS, is_lost);
            assert!(!disk.exists(&Path::new(DIR).join(ACCEPT_LOSS)));
        }
    }
}

#[test]
fn a_crash_of_the_previous_release_raises_no_alarm() {
    let (disk, _) = crashed();
    // That release's startup, as far as the list is concerned.
    let path = Path::new(DIR).join(RECOVERY_POINTS);
    let mut offsets = read_offsets(&disk, &path).unwrap();
    offsets.by_name.clear();
    write_offsets(&disk, &path, &offsets).unwrap();
    journal_replay::discard(&disk, DIR.as_ref()).unwrap();
    for steps in 0..100 {
        let disk = disk.fork();
        disk.fail_after(Some(steps));
        drop(start(&disk));
        start(&disk.after_power_failure(&mut || steps % 2 == 0)).unwrap();
    }
}

#[test]
fn a_missing_only_replica_stops_the_start() {
    let (disk, _) = crashed();
    let (folder, away) = (Path::new("/data/t-0"), Path::new("/data/t-0.away"));
    // First the journal has its records, and then only a checkpoint.
    for missing in [folder, &folder.join("00000000000000000000.log"), folder] {
        disk.rename(missing, away).unwrap();
        let error = start(&disk).unwrap_err();
        assert!(matches!(
            MissingFile::of(&error),
            Some(MissingFile::OnlyReplica { .. })
        ));
        let accepted = disk.fork();
        accept(&accepted);
        assert_eq!(
            start(&accepted).unwrap().0.stores()[0].accepted_loss(),
            Some(folder)
        );
        if missing == folder {
            start(&accepted.after_process_crash()).unwrap();
        }
        disk.rename(away, missing).unwrap();
        let (logs, found) = start(&disk).unwrap();
        let log = &found[0].log;
        assert_eq!(log.log_end_offset().0, RECORDS);
        logs.stores()[0]
            .checkpoint(CheckpointKind::HighWatermark, |draft| {
                draft.add(log, log.log_end_offset())
            })
            .unwrap();
    }
}

#[test]
fn a_link_is_followed_and_a_dangling_one_is_not_replaced() {
    for linked in ["t-0", "t-0/00000000000000000000.log"] {
        let home = tempfile::tempdir().unwrap();
        let [dir, volume, away] = ["data", "volume", "away"].map(|name| home.path().join(name));
        let start = || start_in(Arc::new(RealStorage), &dir);
        let (logs, _) = start().unwrap();
        let log = flushed_log(&logs);
        logs.stores()[0]
            .checkpoint(CheckpointKind::HighWatermark, |draft| {
                draft.add(&log, log.log_end_offset())
            })
            .unwrap();
        drop((log, logs));
        std::fs::rename(dir.join(linked), &away).unwrap();
        std::os::unix::fs::symlink(&volume, dir.join(linked)).unwrap();
        match start() {
            Err(error) => assert!(matches!(
                MissingFile::of(&error),
                Some(MissingFile::LinkTarget)
            )),
            Ok((logs, _)) => assert!(logs.check_opened(&name(), TOPIC).is_err()),
        }
        std::fs::rename(&away, &volume).unwrap();
        assert_eq!(start().unwrap().1[0].log.log_end_offset().0, 1, "{linked}");
    }
}

#[test]
fn two_partitions_with_one_directory_stop_the_start() {
    for is_moved in [false, true] {
        let home = tempfile::tempdir().unwrap();
        let [dir, volume] = ["data", "volume"].map(|name| home.path().join(name));
        let start = || start_in(Arc::new(RealStorage), &dir);
        drop(flushed_log(&start().unwrap().0));
        if is_moved {
            std::fs::rename(dir.join("t-0"), &volume).unwrap();
            std::os::unix::fs::symlink(&volume, dir.join("t-0")).unwrap();
        }
        std::os::unix::fs::symlink(dir.join("t-0"), dir.join("t-1")).unwrap();
        let error = start().unwrap_err();
        assert!(
            matches!(MissingFile::of(&error), Some(MissingFile::SharedTarget { other }) if other.ends_with("t-0")),
            "{error}"
        );
        std::fs::remove_file(dir.join("t-1")).unwrap();
        assert_eq!(start().unwrap().1[0].log.log_end_offset().0, 1);
    }
}

#[test]
fn a_link_stops_the_start_only_if_it_could_lose_records() {
    // Each link is followed by its target. The checkpoint of `a` lists t-0 and t-1, and `a` has t-0.
    let table: [(&[(&str, &str)], bool); 8] = [
        (&[("a/latest-0", "a/t-0")], true),
        (&[("b/t-0", "a/t-0")], true),
        (&[("b/t-0", "missing")], true),
        (&[("a/notes-1", "other"), ("a/notes-2", "other")], true),
        (&[("a/t-1", "a/t-0")], false),
        (&[("b/t-1", "missing")], false),
        (&[("a/t-1", "log"), ("a/latest-0", "log")], false),
        (&[("a/u-0", "log"), ("b/u-0", "log")], false),
    ];
    for (links, starts) in table {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let (logs, _) = start_in(Arc::new(RealStorage), &at("a")).unwrap();
        let first = flushed_log(&logs);
        let second = logs.stores()[0].make(&TopicPartition::new("t", 1), TOPIC, config());
        let mut second = second.unwrap();
        append(&mut second, &batch(0, 1, 8));
        flush(&mut second);
        logs.stores()[0]
            .checkpoint(CheckpointKind::HighWatermark, |draft| {
                draft.add(&first, first.log_end_offset());
                draft.add(&second, second.log_end_offset())
            })
            .unwrap();
        drop((first, second, logs));
        std::fs::rename(at("a/t-1"), at("log")).unwrap();
        std::fs::create_dir(at("other")).unwrap();
        std::fs::write(at("other/notes.txt"), "").unwrap();
        let logs = LogManager::open(Arc::new(RealStorage), vec![at("a"), at("b")]).unwrap();
        std::fs::write(at("a").join(META_PROPERTIES), "").unwrap();
        for (link, target) in links {
            std::os::unix::fs::symlink(at(target), at(link)).unwrap();
        }
        assert_eq!(logs.check_files().is_ok(), starts, "{links:?}");
    }
}
