//! Starts log directories with the right journal and with wrong ones.

use std::fs;
use std::sync::Arc;

use super::*;
use crate::test_log::{append, append_buffered, batch, config};
use crate::{
    ACCEPT_LOSS, FoundLog, Journal, LogManager, MissingFile, PartitionLog, RecoveryProgress,
};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::fault::{EIO, EROFS, FaultStorage, Op};
use dohle_base::disk::linking::LinkingStorage;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::RealStorage;
use dohle_base::types::{LeaderEpoch, NodeId, TopicId, TopicPartition};

const JOURNAL_BYTES: u64 = 1 << 14;
/// The records that `with_snapshots` has acknowledged at the snapshots, and at its end.
const OLD_RECORDS: i64 = 4;
const RECORDS: i64 = 6;

type Started = Result<(LogManager, Vec<FoundLog>), OpenError>;

fn start(storage: Arc<dyn Storage>, dir: &Path, volume: &Path) -> Started {
    let logs = LogManager::open(storage, vec![dir.to_owned()])?;
    let logs = logs.with_journal_dir(volume.to_str().unwrap());
    let found = logs.load(&|_| config(), 1, &RecoveryProgress::default())?;
    Ok((logs, found))
}

fn start_in(home: &Path, dir: &str, volume: &str) -> Started {
    start(Arc::new(RealStorage), &home.join(dir), &home.join(volume))
}

fn start_on(disk: &Arc<dyn Storage>, volume: &str) -> Started {
    let storage = Arc::new(LinkingStorage(Arc::clone(disk)));
    start(storage, Path::new("/d"), Path::new(volume))
}

/// The log end offset, or the reason for a refusal.
fn outcome(started: &Started) -> Result<i64, JournalFault> {
    match started {
        Ok((_, found)) => Ok(found[0].log.log_end_offset().0),
        Err(error) => match MissingFile::of(error) {
            Some(MissingFile::Journal { fault, .. }) => Err(*fault),
            _ => panic!("{error}"),
        },
    }
}

/// Dropping it is a crash.
struct Running {
    logs: LogManager,
    log: PartitionLog,
    journal: Arc<Journal>,
}

impl Running {
    /// Has one record in a segment and one in the journal.
    fn new(started: Started) -> Self {
        let logs = started.unwrap().0;
        let (name, id) = (TopicPartition::new("t", 0), uuid::Uuid::from_u128(7));
        let log = logs.stores()[0].make(&name, TopicId(id), config()).unwrap();
        Self::with_log(logs, log)
    }

    fn with_log(logs: LogManager, mut log: PartitionLog) -> Self {
        append(&mut log, &batch(0, 1, 8));
        log.flush_now().unwrap();
        let journal = logs.stores()[0].begin_journal(JOURNAL_BYTES);
        (0..2).for_each(|index| journal.preparation(index, true)().unwrap());
        let mut running = Self { logs, log, journal };
        running.write();
        running
    }

    fn write(&mut self) {
        append_buffered(&mut self.log, &batch(0, 1, 8), LeaderEpoch(0));
        let part = self.log.begin_journal(u32::MAX).unwrap().unwrap();
        self.journal.write(&[&part]).unwrap();
        self.log.finish_journal(part.up_to);
        self.journal.marks_update()();
    }

    fn switch(&mut self) {
        self.log.flush_now().unwrap();
        self.journal.switch();
    }
}

fn copy(from: &Path, to: &Path) {
    if let Ok(target) = fs::read_link(from) {
        std::os::unix::fs::symlink(target, to).unwrap();
    } else if from.is_dir() {
        fs::create_dir(to).unwrap();
        for entry in fs::read_dir(from).unwrap().flatten() {
            copy(&entry.path(), &to.join(entry.file_name()));
        }
    } else {
        fs::copy(from, to).unwrap();
    }
}

/// Runs in `d` and `j`, and leaves snapshots of one instant in `d.old` and `j.old`.
fn with_snapshots(home: &Path, reuses_file: bool) -> Running {
    let mut running = Running::new(start_in(home, "d", "j"));
    (0..2).for_each(|_| running.write());
    copy(&home.join("d"), &home.join("d.old"));
    copy(&home.join("j"), &home.join("j.old"));
    for _ in 0..2 {
        if reuses_file {
            running.switch();
        }
        running.write();
    }
    running
}

/// The renames that set up a volume, and the directory in the option.
type Mount = (&'static [(&'static str, &'static str)], &'static str);

#[test]
fn a_start_has_all_records_or_fails_and_never_spoils_the_right_volumes() {
    use JournalFault::{Missing, Newer, Stale};
    // Current, old, and copied to another path.
    let data: [Mount; 3] = [
        (&[], "d"),
        (&[("d", "d.right"), ("d.old", "d")], "d"),
        (&[], "d.old"),
    ];
    // The same, then moved and absent.
    let journals: [Mount; 5] = [
        (&[], "j"),
        (&[("j", "j.right"), ("j.old", "j")], "j"),
        (&[], "j.old"),
        (&[("j", "k")], "k"),
        (&[("j", "j.right")], "j"),
    ];
    for reuses_file in [false, true] {
        let (all, old) = (Ok(RECORDS), Ok(OLD_RECORDS));
        let (later, own) = match reuses_file {
            true => (Err(Newer), old),
            false => (all, all),
        };
        let table = [
            [all, Err(Stale), all, all, Err(Missing)],
            [later, old, own, later, Err(Missing)],
            [later, old, old, later, Err(Missing)],
        ];
        for (row, column) in (0..3).flat_map(|row| (0..5).map(move |column| (row, column))) {
            let (data, journal) = (data[row], journals[column]);
            let case = format!("{data:?} {journal:?} {reuses_file}");
            let home = tempfile::tempdir().unwrap();
            let home = home.path();
            let rename = |from: &str, to: &str| fs::rename(home.join(from), home.join(to)).unwrap();
            drop(with_snapshots(home, reuses_file));
            let renames = [data.0, journal.0].concat();
            renames.iter().for_each(|&(from, to)| rename(from, to));
            let started = start_in(home, data.1, journal.1);
            assert_eq!(outcome(&started), table[row][column], "{case}");
            if let Some((logs, _)) = started.ok().filter(|_| row > 0) {
                logs.mark_clean(&logs.dirs()[0], None).unwrap();
            }
            renames
                .iter()
                .rev()
                .for_each(|&(to, from)| rename(from, to));
            assert_eq!(outcome(&start_in(home, "d", "j")), all, "{case}");
        }
    }
}

#[test]
fn a_copy_does_not_read_the_journal_of_a_running_broker() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let running = with_snapshots(home, false);
    copy(&home.join("d.old"), &home.join("d.copy"));
    assert_eq!(outcome(&start_in(home, "d.old", "j.old")), Ok(OLD_RECORDS));
    let start = || outcome(&start_in(home, "d.copy", "j"));
    assert_eq!(start(), Err(JournalFault::InUse));
    fs::write(home.join("d.copy").join(ACCEPT_LOSS), "").unwrap();
    // The second start deletes older folders.
    assert!(start().is_ok());
    drop(running);
    assert!(start().is_ok());
    assert_eq!(outcome(&start_in(home, "d", "j")), Ok(RECORDS));
}

/// Starts like a single node, whose directory gets an id.
fn start_node(storage: Arc<dyn Storage>, dir: &Path, volume: &Path) -> Started {
    let logs = LogManager::open(storage, vec![dir.to_owned()])?;
    let logs = logs.with_journal_dir(volume.to_str().unwrap());
    logs.check_files()?;
    logs.check_first_run()?;
    logs.claim(NodeId(1), Some("c"))?;
    let found = logs.load(&|_| config(), 1, &RecoveryProgress::default())?;
    Ok((logs, found))
}

fn is_old_snapshot(started: Started) -> bool {
    started
        .is_err_and(|error| matches!(MissingFile::of(&error), Some(MissingFile::LaterRun { .. })))
}

#[test]
fn an_old_snapshot_starts_only_with_consent_and_leaves_the_current_journal_alone() {
    for moment in ["stopped", "earlier process", "same process"] {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let start = |dir| start_node(Arc::new(RealStorage), &at(dir), &at("j"));
        let mut running = Running::new(start("d"));
        if moment == "stopped" {
            running.log.flush_now().unwrap();
            running.log.close_clean().unwrap();
            let logs = &running.logs;
            logs.mark_clean(&logs.dirs()[0], None).unwrap();
        }
        copy(&at("d"), &at("d.old"));
        if moment == "same process" {
            append(&mut running.log, &batch(0, 1, 8));
            running.log.flush_now().unwrap();
            running.journal.on_bypassed();
        } else {
            drop(running);
            let (logs, mut found) = start("d").unwrap();
            running = Running::with_log(logs, found.remove(0).log);
        }
        running.write();
        let end = running.log.log_end_offset().0;
        drop(running);

        assert!(is_old_snapshot(start("d.old")), "{moment}");
        let swap = |from: &str, to: &str| {
            fs::rename(at("d"), at(to)).unwrap();
            fs::rename(at(from), at("d")).unwrap();
        };
        swap("d.old", "d.right");
        for _ in 0..2 {
            assert!(is_old_snapshot(start("d")), "{moment}");
        }
        swap("d.right", "d.old");
        assert_eq!(outcome(&start("d")), Ok(end), "{moment}");

        swap("d.old", "d.right");
        fs::write(at("d").join(ACCEPT_LOSS), "").unwrap();
        assert!(start("d").unwrap().0.stores()[0].accepted_loss().is_some());
        assert!(start("d").unwrap().0.stores()[0].accepted_loss().is_none());
    }
}

#[test]
fn a_copy_that_runs_at_another_path_does_not_stop_the_original() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let start = |dir| start_node(Arc::new(RealStorage), &at(dir), &at("j"));
    drop(Running::new(start("d")));
    copy(&at("d"), &at("d.copy"));
    for dir in ["d.copy", "d.copy", "d"] {
        assert_eq!(outcome(&start(dir)), Ok(2), "{dir}");
    }
}

#[test]
fn a_single_node_does_not_bootstrap_beside_a_used_journal_volume() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let start = |dir| start_node(Arc::new(RealStorage), &at(dir), &at("j"));
    drop(Running::new(start("d")));
    fs::rename(at("d"), at("unmounted")).unwrap();
    let error = start("d").unwrap_err();
    let is_refused = matches!(MissingFile::of(&error), Some(MissingFile::Volume { .. }));
    assert!(is_refused, "{error}");
    start("another").unwrap();
    fs::write(at("d").join(ACCEPT_LOSS), "").unwrap();
    (0..2).for_each(|_| drop(start("d").unwrap()));
}

#[test]
fn a_power_failure_never_leaves_the_volume_with_a_later_run_number() {
    let files = CrashStorage::default();
    let start = |disk: Arc<dyn Storage>| {
        let storage = Arc::new(LinkingStorage(disk));
        start_node(storage, Path::new("/d"), Path::new("/j"))
    };
    let running = Running::new(start(Arc::new(files.clone())));
    let first = files.steps();
    running.journal.on_bypassed();
    drop(running);
    start(Arc::new(files.clone())).unwrap();
    for steps in first..=files.steps() {
        let seeded = (0..8).map(|seed| CrashOutcome::Seed(seed * 7919));
        for survives in seeded.chain([CrashOutcome::Nothing, CrashOutcome::Everything]) {
            let started = start(Arc::new(files.after_crash(steps, survives)));
            assert_eq!(outcome(&started), Ok(2), "{steps}");
        }
    }
}

#[test]
fn a_power_failure_never_makes_the_log_directory_older_than_its_journal() {
    let files = CrashStorage::default();
    let disk: Arc<dyn Storage> = Arc::new(files.clone());
    let mut running = Running::new(start_on(&disk, "/j"));
    for (round, records) in (0..4).zip(2..) {
        let first = files.steps();
        // Otherwise, the write records the release.
        if round % 2 == 0 {
            running.log.flush_now().unwrap();
            running.journal.on_released();
            running.journal.marks_update()();
            assert!(running.journal.is_release_recorded());
        }
        running.switch();
        running.write();
        for steps in first..=files.steps() {
            let seeded = CrashOutcome::Seed(steps as u64 * 7919);
            for survives in [CrashOutcome::Nothing, CrashOutcome::Everything, seeded] {
                let left: Arc<dyn Storage> = Arc::new(files.after_crash(steps, survives));
                let end = outcome(&start_on(&left, "/j"));
                assert!(end.is_ok_and(|end| end >= records), "{steps}: {end:?}");
            }
        }
    }
}

fn crashed() -> (FaultStorage, Arc<dyn Storage>) {
    let faults = FaultStorage::new(Arc::new(MemStorage::default()));
    let disk: Arc<dyn Storage> = Arc::new(faults.clone());
    drop(Running::new(start_on(&disk, "/j")));
    (faults, disk)
}

#[test]
fn a_read_only_volume_is_replayed_and_a_failed_one_can_be_abandoned() {
    for volume in ["", "/k"] {
        let (faults, disk) = crashed();
        for op in Op::ALL {
            if !matches!(op, Op::Open | Op::List | Op::Len | Op::Read) {
                faults.fail("/j", op, EROFS);
            }
        }
        assert_eq!(outcome(&start_on(&disk, volume)), Ok(2));

        let (faults, disk) = crashed();
        for op in Op::ALL {
            faults.fail("/j", op, EIO);
        }
        let refused = outcome(&start_on(&disk, volume));
        assert_eq!(refused, Err(JournalFault::Unreadable));
        write_atomically(&*disk, &Path::new("/d").join(ACCEPT_LOSS), b"").unwrap();
        let (logs, _) = start_on(&disk, volume).unwrap();
        assert!(logs.stores()[0].accepted_loss().is_some());
    }
}

#[test]
fn one_replayed_folder_is_kept_until_its_space_is_needed() {
    let (faults, disk) = crashed();
    let folders = || disk.list(Path::new("/j")).unwrap().len();
    for _ in 0..3 {
        drop(start_on(&disk, "/j").unwrap());
        assert_eq!(folders(), 2);
    }
    let (logs, _) = start_on(&disk, "/j").unwrap();
    faults.set_space(1 << 20, JOURNAL_BYTES);
    let journal = logs.stores()[0].begin_journal(JOURNAL_BYTES);
    // The test disk reports the same free space afterward.
    journal.preparation(0, true)().unwrap_err();
    assert_eq!(folders(), 1);
}
