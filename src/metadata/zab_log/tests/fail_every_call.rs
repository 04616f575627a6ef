//! Fails each file call of a follower in turn, from its startup on. The follower then restarts, with and without a power failure.

use super::crash::after_crash;
use super::history_crash::{Follower, Model, model_of, script, work};
use crate::extent::Extent;
use crate::inspection::inspect;
use crate::repair::{Source, repair};
use crate::*;
use dohle_base::disk::crash::{CrashOutcome, CrashStorage, DiskModel};
use dohle_base::disk::fault::{EIO, EMFILE, ENOSPC, FailurePoint, FaultStorage, Op, failure_seeds};
use dohle_zab::lost_proposals::{Cause, Position, SuspectedLoss};

const DIR: &str = "/zab";

/// Starts as a node does. Nothing here damages a file, so the inspection must find nothing.
fn start(disk: &FaultStorage) -> Result<(Follower, Option<SuspectedLoss>), ZabLogError> {
    let inspection = inspect(disk, Path::new(DIR))?;
    let quarantine = repair(disk, Path::new(DIR), &inspection, Source::Peers)?;
    assert_eq!(quarantine, None, "{:?}", inspection.findings);
    let mut opened = ZabLog::open(Arc::new(disk.clone()), Path::new(DIR), 5)?;
    let loss = opened.log.track_extent(&opened.recovered)?;
    opened.log.wait_out_shortages();
    let (log, model) = model_of(opened);
    let follower = Follower {
        log,
        allowed: vec![model.clone()],
        model,
        numbers: 0,
    };
    Ok((follower, loss))
}

fn faulty(disk: &CrashStorage) -> FaultStorage {
    FaultStorage::new(Arc::new(disk.clone()))
}

/// Returns the recovered follower, whose history must be one of `allowed`.
fn restart(disk: &CrashStorage, allowed: &[Model], point: FailurePoint) -> Follower {
    let (follower, loss) =
        start(&faulty(disk)).unwrap_or_else(|error| panic!("{point:?}: {error}"));
    assert!(
        allowed.contains(&follower.model),
        "{point:?}: {:?}",
        follower.model
    );
    assert_ne!(
        loss.map(|loss| loss.cause),
        Some(Cause::Damage),
        "{point:?}"
    );
    follower
}

fn check_restarts(disk: &CrashStorage, allowed: &[Model], point: FailurePoint) {
    let outcome = CrashOutcome::Seed(point.call as u64 * 7919 + 1);
    restart(&after_crash(disk, outcome, usize::MAX), allowed, point);

    // Whatever the next process recovers and acknowledges must survive a power failure.
    let mut follower = restart(disk, allowed, point);
    follower.epoch(true).unwrap();
    follower.append(1, true).unwrap();
    let after = after_crash(disk, CrashOutcome::Nothing, usize::MAX);
    restart(&after, &[follower.model], point);
}

/// Runs `life` from the state of `before` with every failure point, and returns their number.
fn fail_life(
    before: &CrashStorage,
    life: impl Fn(&mut Follower) -> Result<(), ZabLogError>,
) -> usize {
    let first = start(&faulty(&before.fork())).unwrap().0.model;
    FailurePoint::for_each(|point| {
        let disk = before.fork();
        let faults = faulty(&disk);
        faults.fail_at(point);
        let (allowed, ended) = match start(&faults) {
            Err(error) => (vec![first.clone()], Some(error)),
            Ok((mut follower, _)) => {
                assert_eq!(follower.model, first, "{point:?}");
                let ended = life(&mut follower).err();
                (follower.allowed, ended)
            }
        };
        let is_io_error = |error: &ZabLogError| matches!(error, ZabLogError::Io { .. });
        assert!(
            ended.as_ref().is_none_or(is_io_error),
            "{point:?}: {ended:?}"
        );

        check_restarts(&disk, &allowed, point);
        !faults.take_failed().is_empty()
    })
}

fn after_script() -> (CrashStorage, Model) {
    let disk = CrashStorage::new(DiskModel::TornRenames);
    let mut follower = start(&faulty(&disk)).unwrap().0;
    script(&mut follower).unwrap();
    (disk, follower.model)
}

#[test]
fn every_kind_of_write() {
    let points = fail_life(&CrashStorage::new(DiskModel::TornRenames), script);
    println!("metadata log, every kind of write: {points} failure points");
    assert!(points > 800, "only {points}");
}

#[test]
fn recovery_and_random_writes() {
    let mut points = 0;
    for seed in failure_seeds(1) {
        let life = |seed: u64| {
            move |follower: &mut Follower| {
                let mut random = CrashOutcome::Seed(seed * 7919);
                let mut upto = |limit: usize| {
                    let bits =
                        (0..16).fold(0, |bits, _| bits << 1 | usize::from(random.survives()));
                    bits % limit.max(1)
                };
                (0..12).try_for_each(|_| work(follower, &mut upto))
            }
        };
        let (disk, _) = after_script();
        life(seed)(&mut start(&faulty(&disk)).unwrap().0).unwrap();
        let disk = after_crash(&disk, CrashOutcome::Seed(seed), usize::MAX);
        points += fail_life(&disk, life(seed + 1_000_000));
    }
    println!("metadata log, recovery and random writes: {points} failure points");
    assert!(points > 150, "only {points}");
}

#[test]
fn passing_shortage_does_not_stop_the_node() {
    let expected = after_script().1;
    let points = FailurePoint::for_each(|point| {
        if point.errno == EIO || point.is_persistent {
            return false;
        }
        let disk = CrashStorage::new(DiskModel::TornRenames);
        let faults = faulty(&disk);
        let mut follower = start(&faults).unwrap().0;
        faults.fail_at(point);
        let ended = script(&mut follower);
        let Some((op, path)) = faults.take_failed().pop() else {
            return false;
        };
        match ended {
            Ok(()) => assert_eq!(follower.model, expected),
            Err(_) if op.is_sync() && point.errno == ENOSPC => {}
            // The driver takes the snapshot again later.
            Err(ZabLogError::Io { path, .. }) if path == Path::new("snapshot") => {
                let files = disk.files_in(Path::new(DIR));
                let is_temporary = |path: &PathBuf| path.extension() == Some("tmp".as_ref());
                assert!(!files.keys().any(is_temporary), "{point:?}");
                follower.append(1, false).unwrap();
                return true;
            }
            Err(error) => panic!("{point:?}, {op:?} {path:?}: {error}"),
        }
        true
    });
    println!("metadata log, passing shortages: {points} failure points");
    assert!(points > 200, "only {points}");
}

#[test]
fn failed_read_does_not_erase_a_suspected_loss() {
    let (before, model) = after_script();
    let loss = Some(SuspectedLoss {
        cause: Cause::Damage,
        limit: Position {
            epoch: 9,
            last: Zxid::new(9, 9),
        },
    });
    let extent = Extent {
        accepted_epoch: model.accepted,
        suspected_loss: loss,
        ..Extent::default()
    };
    extent.store(&before, Path::new(DIR)).unwrap();
    let expected = start(&faulty(&before.fork())).unwrap().1;
    assert!(expected.is_some());
    let points = FailurePoint::for_each(|point| {
        let disk = before.fork();
        let faults = faulty(&disk);
        faults.fail_at(point);
        let started = start(&faults).or_else(|_| start(&faulty(&disk)));
        assert_eq!(started.unwrap().1, expected, "{point:?}");
        !faults.take_failed().is_empty()
    });
    println!("metadata log, startup with a suspected loss: {points} failure points");
    assert!(points > 100, "only {points}");
}

#[test]
fn rescued_metadata_is_not_overlooked_without_descriptors() {
    let disk = faulty(&CrashStorage::default());
    disk.fail("/", Op::Open, EMFILE);
    assert!(rescue::newest(&disk, [Path::new("/a")].into_iter()).is_err());
}
