//! Fails each file call of the journal's and the store's operations in turn, and continues as the driver does: it retries while the directories are
//! online, and otherwise restarts.

use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::strategy::ValueTree;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::*;
use crate::Loss;
use crate::directory::replica_store::ReplicaStore;
use crate::integrity::{ReplicaAnswer, ReplicaSource};
use dohle_base::disk::fault::{EIO, ENOSPC, FailurePoint, FaultStorage, Op, failure_seeds};
use dohle_base::types::{NodeId, PartitionId, Zxid};

const LOST: Option<(TopicId, PartitionId)> = Some((TopicId(Uuid::from_u128(99)), PartitionId(0)));
const LOSS: Loss = Loss::Certain(Offset(7));

/// A disk with one failure point.
struct Disk {
    files: CrashStorage,
    faults: FaultStorage,
    point: Option<FailurePoint>,
}

impl Disk {
    fn new(files: CrashStorage, point: Option<FailurePoint>) -> Self {
        let faults = FaultStorage::new(Arc::new(files.clone()));
        // A directory sync waits for a descriptor, so the shortage must end meanwhile.
        let (healed, syncs) = (faults.clone(), AtomicUsize::new(0));
        faults.observe(Some(Arc::new(move |op, _| match op {
            Op::SyncDir if syncs.fetch_add(1, Ordering::Relaxed) >= 4 => healed.heal(),
            Op::SyncDir => {}
            _ => syncs.store(0, Ordering::Relaxed),
        })));
        Self {
            files,
            faults,
            point,
        }
    }

    fn storage(&self) -> Arc<dyn Storage> {
        Arc::new(self.faults.clone())
    }

    fn arm(&self) {
        self.point.inspect(|point| self.faults.fail_at(*point));
    }

    /// Ends the fault, and returns whether it was reached. Only a hardware error or a failed sync may take a directory offline.
    fn finish(&self, is_online: bool) -> bool {
        self.faults.heal();
        let failed = self.faults.take_failed();
        let errno = self.point.map(|point| point.errno);
        let may_fail = errno == Some(EIO)
            || errno == Some(ENOSPC) && failed.iter().any(|(op, _)| op.is_sync());
        assert!(is_online || may_fail, "{:?} {failed:?}", self.point);
        !failed.is_empty()
    }

    /// Returns `None` if a directory is offline.
    fn retry<T>(
        &self,
        logs: &LogManager,
        mut operation: impl FnMut() -> io::Result<T>,
    ) -> Option<T> {
        let first = operation();
        is_online(logs).then(|| {
            first.unwrap_or_else(|_| {
                self.faults.heal();
                operation().unwrap()
            })
        })
    }

    fn after_power_failure(&self, outcome: CrashOutcome) -> MemStorage {
        self.files.after_crash(self.files.steps(), outcome)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.faults.observe(None);
    }
}

fn is_online(logs: &LogManager) -> bool {
    logs.dirs().iter().all(|dir| dir.is_online())
}

fn empty_disk() -> CrashStorage {
    let empty = MemStorage::default();
    DIRS.iter()
        .for_each(|dir| empty.create_dir_all(Path::new(dir)).unwrap());
    copied(&empty)
}

/// Random actions, after which both logs have checkpoints, deleted records, and records that only the journal protects.
fn history(seed: u64) -> Vec<Action> {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let mut runner = TestRunner::new_with_rng(ProptestConfig::default(), rng);
    let random = vec(action(), 0..=(seed as usize - 1).min(24));
    let make = |name| Action::Make {
        name,
        is_back: false,
    };
    let mut actions = vec![make(0), make(1)];
    actions.extend(random.new_tree(&mut runner).unwrap().current());
    for name in 0..NAMES {
        let append = Action::Append {
            name,
            records: 2,
            bytes: 20,
        };
        let flush = |journal| Action::Flush { name, journal };
        actions.extend([
            make(name),
            append.clone(),
            flush(false),
            append.clone(),
            flush(true),
        ]);
        actions.extend((0..CheckpointKind::ALL.len()).map(Action::Checkpoint));
        actions.extend([Action::DeleteRecords { name, to: 1 }, append, flush(true)]);
    }
    actions
}

fn node_after(history: &[Action], disk: &Disk) -> Node {
    let mut node = Node::new(disk.storage());
    history.iter().for_each(|action| node.act(action));
    node
}

impl Node {
    fn dir_of(&self, name: usize) -> usize {
        self.model[name].as_ref().unwrap().dir
    }

    fn store_of(&self, name: usize) -> &ReplicaStore {
        &self.logs.stores()[self.dir_of(name)]
    }

    fn on_flushed(&mut self, name: usize) {
        let replica = self.model[name].as_mut().unwrap();
        (replica.durable, replica.high_watermark) = (replica.end, replica.end);
    }

    fn checkpoint_all(&self, disk: &Disk) -> Option<()> {
        for (dir, store) in self.logs.stores().iter().enumerate() {
            for kind in CheckpointKind::ALL {
                disk.retry(&self.logs, || {
                    store.checkpoint(kind, |draft| self.gather(dir, draft))
                })?;
            }
        }
        Some(())
    }

    fn assert_start_is_stored(&self, disk: &Disk, name: usize) {
        disk.faults.heal();
        let left: Arc<dyn Storage> = Arc::new(disk.after_power_failure(CrashOutcome::Nothing));
        let (replica, found) = (self.model[name].as_ref().unwrap(), start(&left).1);
        let found = found.iter().find(|found| is_replica(found, name, replica));
        assert_eq!(
            found.unwrap().log.log_start_offset().0,
            replica.start,
            "{:?}",
            disk.point
        );
    }
}

/// Calls `Disk::arm` before the calls that may fail. Returns `None` if a directory is offline.
type Operation = fn(&mut Node, &Disk) -> Option<()>;

/// The flusher does not repeat a group. It flushes the log's own files instead.
fn write_group(node: &mut Node, disk: &Disk) -> Option<()> {
    let journal = node.store_of(0).begin_journal(JOURNAL_BYTES);
    let log = node.replicas[0].as_mut().unwrap();
    match log.begin_journal(u32::MAX).unwrap() {
        Some(part) if journal.write(&[&part]).is_ok() => log.finish_journal(part.up_to),
        part => {
            part.inspect(|_| log.abandon_flush());
            disk.retry(&node.logs, || log.flush_now())?;
        }
    }
    node.on_flushed(0);
    Some(())
}

fn journal_write(node: &mut Node, disk: &Disk) -> Option<()> {
    node.append(0, 1, 100);
    disk.arm();
    write_group(node, disk)
}

fn journal_release_and_switch(node: &mut Node, disk: &Disk) -> Option<()> {
    disk.arm();
    // The second switch overwrites the first file.
    for _ in 0..2 {
        for log in node.replicas.iter_mut().flatten() {
            disk.retry(&node.logs, || {
                let Some(work) = log.begin_settling()? else {
                    return Ok(());
                };
                let up_to = work.up_to;
                work.run().inspect_err(|_| log.on_flush_failed())?;
                log.finish_flush(up_to);
                Ok(())
            })?;
        }
        let journal = node.store_of(0).begin_journal(JOURNAL_BYTES);
        journal.switch();
        disk.retry(&node.logs, || journal.write(&[]).map_err(io::Error::from))?;
    }
    Some(())
}

fn journal_preparation(node: &mut Node, disk: &Disk) -> Option<()> {
    let journal = node.store_of(0).begin_journal(JOURNAL_BYTES);
    let larger = journal.with_capacity(3 * JOURNAL_BYTES);
    disk.arm();
    disk.retry(&node.logs, || larger.preparation(0, true)())
}

fn settle(node: &mut Node, disk: &Disk, cut: Option<CutLog>) -> Option<()> {
    let log = node.replicas[0].as_ref().unwrap();
    let (start, end) = (log.log_start_offset().0, log.log_end_offset().0);
    let replica = node.model[0].as_mut().unwrap();
    replica
        .batches
        .retain(|batch| batch.end <= end && batch.end > start);
    (
        replica.start,
        replica.end,
        replica.durable,
        replica.high_watermark,
    ) = (start, end, end, end);
    replica.cleaned = replica.cleaned.min(end);
    node.epoch += 1;
    let (cut, gather) = (cut.unwrap(), |draft: &mut CheckpointDraft| {
        node.gather(node.dir_of(0), draft)
    });
    disk.arm();
    disk.retry(&node.logs, || {
        node.store_of(0).settle_cuts(&[&cut], &gather)
    })?;
    node.replicas[0].as_mut().unwrap().cut_settled();
    Some(())
}

fn truncation(node: &mut Node, disk: &Disk) -> Option<()> {
    let log = node.replicas[0].as_mut().unwrap();
    let cut = log.cut_to(log.log_end_offset().plus(-4)).unwrap();
    settle(node, disk, cut)
}

fn reset(node: &mut Node, disk: &Disk) -> Option<()> {
    let log = node.replicas[0].as_mut().unwrap();
    let cut = log.begin_anew_at(log.log_end_offset().plus(5));
    settle(node, disk, cut.unwrap())
}

fn checkpoints(node: &mut Node, disk: &Disk) -> Option<()> {
    disk.arm();
    node.checkpoint_all(disk)?;
    node.assert_start_is_stored(disk, 1);
    Some(())
}

/// The driver does not offer the same changes twice, even after an error.
fn loss_and_checkpoint_changes(node: &mut Node, disk: &Disk) -> Option<()> {
    let (store, log) = (node.store_of(1), node.replicas[1].as_ref().unwrap());
    let kind = CheckpointKind::LogStartOffset;
    disk.arm();
    let _retried_by_the_next_checkpoint = store.losses().record([(LOST, LOSS)]);
    let _not_offered_again = store.checkpoint_changes(kind, |draft| draft.add(log, Offset::ZERO));
    disk.retry(&node.logs, || {
        match store.checkpoint_changes(kind, |_| {})? {
            true => Ok(()),
            false => store.checkpoint(kind, |draft| node.gather(node.dir_of(1), draft)),
        }
    })?;
    node.assert_start_is_stored(disk, 1);
    let left: Arc<dyn Storage> = Arc::new(disk.after_power_failure(CrashOutcome::Nothing));
    assert_eq!(
        start(&left).0.stores()[node.dir_of(1)].losses().get(LOST),
        Some(LOSS)
    );
    Some(())
}

fn deletion_and_return(node: &mut Node, disk: &Disk) -> Option<()> {
    let (mut log, old) = (
        node.replicas[0].take().unwrap(),
        node.model[0].take().unwrap(),
    );
    let (logs, store) = (&node.logs, &node.logs.stores()[old.dir]);
    disk.arm();
    let _only_logged = logs.delete(&mut log, TimestampMs(0));
    store.remove_pending_while(|_| true, || true);
    let mut new = disk.retry(logs, || {
        logs.create(&name_of(0), old.id, small(), store.dir())
    })?;
    disk.retry(logs, || new.ensure_made())?;
    disk.faults.heal();
    store.remove_pending_while(|_| true, || true);
    let names = disk.files.list(store.dir().path()).unwrap();
    let is_retired = |name: &str| name.starts_with("t-0.") && !name.ends_with("-future");
    assert!(
        !names.iter().any(|entry| is_retired(&entry.name)),
        "{:?} {names:?}",
        disk.point
    );
    node.replicas[0] = Some(new);
    node.model[0] = Some(Replica {
        batches: Vec::new(),
        start: 0,
        end: 0,
        durable: 0,
        high_watermark: 0,
        cleaned: 0,
        ..old
    });
    // Until its first flush, a crash may restore the deleted log.
    node.append(0, 1, 10);
    node.flush(0, false);
    Some(())
}

struct NoOtherReplica;

impl ReplicaSource for NoOtherReplica {
    fn replicas(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn read(&self, _: NodeId, _: Offset) -> ReplicaAnswer {
        ReplicaAnswer::Unreachable
    }
}

/// A file that fails its verification with `EIO` counts as damaged. The driver then repairs the log, and a move waits for that.
fn repair(log: &mut PartitionLog) -> io::Result<()> {
    for segment in log.damage() {
        log.prepare_repair(segment.base_offset)?;
        log.flush_now()?;
        let plan = log.begin_repair(segment.base_offset, log.log_end_offset(), None)?;
        let repaired = (plan.unwrap()).run(&NoOtherReplica, &mut |new| log.swap_now(new));
        log.end_repair();
        repaired?;
        log.restore_producers(false)?;
    }
    Ok(())
}

fn move_between_directories(node: &mut Node, disk: &Disk) -> Option<()> {
    let dir = node.dir_of(0);
    let (logs, log) = (&node.logs, node.replicas[0].as_mut().unwrap());
    let [from, to] = [dir, 1 - dir].map(|dir| &logs.stores()[dir]);
    disk.arm();
    let mut copy = disk.retry(logs, || {
        repair(log)?;
        let mut copy = to.create_future(log)?;
        let end = log.log_end_offset();
        while let Some(slice) = log
            .read(copy.log_end_offset(), 1 << 20, end, true)
            .map_err(io::Error::other)?
        {
            let mut bytes = vec![0; slice.len as usize];
            read_exact_at(&*slice.file, &mut bytes, slice.position)?;
            copy.append_copied(&bytes, TimestampMs(1))
                .map_err(io::Error::other)?;
        }
        copy.take_state_of(log)?;
        copy.flush_now()?;
        Ok(copy)
    })?;
    disk.retry(logs, || to.promote(&mut copy))?;
    let mut old = std::mem::replace(log, copy);
    let _only_logged = to.finish_promotion((&mut old, from), TimestampMs(1));
    node.model[0].as_mut().unwrap().dir = 1 - dir;
    is_online(logs).then_some(())
}

fn clean_shutdown(node: &mut Node, disk: &Disk) -> Option<()> {
    for log in node.replicas.iter_mut().flatten() {
        log.flush_now().unwrap();
        log.close_for_summary().unwrap();
    }
    node.checkpoint_all(disk)?;
    disk.files
        .file_system(Path::new(DIRS[0]))
        .unwrap()
        .sync()
        .unwrap();
    disk.arm();
    for store in node.logs.stores() {
        let _only_logged = node.logs.mark_clean(store.dir(), None).and_then(|()| {
            let mut summary = store.begin_summary()?;
            let mut logs = node.replicas.iter().flatten();
            let is_here = |log: &&PartitionLog| log.parent_directory() == store.dir().path();
            logs.by_ref()
                .filter(is_here)
                .try_for_each(|log| summary.add(log))?;
            summary.finish()
        });
    }
    None
}

fn check_power_failures(disk: &Disk, models: [&Model; 2]) {
    let call = disk.point.map_or(0, |point| point.call as u64);
    for outcome in [
        CrashOutcome::Everything,
        CrashOutcome::Seed(call * 7919 + 1),
    ] {
        check_crash(
            disk.after_power_failure(outcome),
            &Action::Checkpoint(0),
            models,
        );
    }
}

/// Names the failure point after a panic.
struct Context(u64, FailurePoint);

impl Drop for Context {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("seed {}, {:?}", self.0, self.1);
        }
    }
}

fn fail_operation(name: &str, operation: Operation, min_points: usize) {
    fail_with_seeds(name, operation, failure_seeds(1), min_points);
}

fn fail_with_seeds(
    name: &str,
    operation: Operation,
    seeds: RangeInclusive<u64>,
    min_points: usize,
) {
    let mut points = 0;
    for seed in seeds {
        let (history, disk) = (history(seed), Disk::new(empty_disk(), None));
        let mut twin = node_after(&history, &disk);
        let before = twin.model.clone();
        operation(&mut twin, &disk);
        points += FailurePoint::for_each(|point| {
            let (_context, disk) = (Context(seed, point), Disk::new(empty_disk(), Some(point)));
            let mut node = node_after(&history, &disk);
            let continues = operation(&mut node, &disk).is_some();
            let is_reached = disk.finish(is_online(&node.logs));
            if !continues {
                // A deleted replica may be in any state.
                let after =
                    [0, 1].map(|name| node.model[name].as_ref().and(twin.model[name].clone()));
                check_power_failures(&disk, [&before, &after]);
                return is_reached;
            }
            check_power_failures(&disk, [&node.model; 2]);
            for name in [0, 1, 0] {
                node.append(name, 1, 30);
                node.flush(name, true);
            }
            let left = disk.after_power_failure(CrashOutcome::Nothing);
            check_crash(left, &Action::Checkpoint(0), [&node.model; 2]);
            is_reached
        });
    }
    println!("{name}: {points} failure points");
    assert!(points >= min_points, "only {points}");
}

#[test]
fn journal() {
    fail_operation("journal, write", journal_write, 6);
    fail_operation(
        "journal, release and switch",
        journal_release_and_switch,
        50,
    );
    fail_operation("journal, preparation", journal_preparation, 20);
}

#[test]
fn journal_on_its_own_volume() {
    MOVES_JOURNALS.set(true);
    journal();
}

#[test]
fn settling_a_truncation_or_a_reset() {
    fail_operation("store, truncation", truncation, 30);
    fail_operation("store, reset", reset, 30);
}

#[test]
fn checkpoints_and_losses() {
    fail_operation("store, checkpoints", checkpoints, 60);
    fail_operation(
        "store, loss and checkpoint changes",
        loss_and_checkpoint_changes,
        40,
    );
}

#[test]
fn deleting_and_creating_a_replica() {
    fail_operation("store, deletion and creation", deletion_and_return, 30);
}

#[test]
fn moving_a_replica() {
    fail_operation("store, move", move_between_directories, 200);
}

/// This seed's history leaves the source's indexes unverified.
#[test]
fn moving_a_replica_with_unverified_indexes() {
    fail_with_seeds("store, move", move_between_directories, 20..=20, 200);
}

#[test]
fn marker_and_summary() {
    fail_operation("store, clean shutdown", clean_shutdown, 60);
}

/// Starts as a node does, whose last run had the broker epoch 2.
fn start_node(storage: &Arc<dyn Storage>) -> Result<(LogManager, Vec<FoundLog>), OpenError> {
    let logs = open(storage)?;
    let restored = logs.restore_identities(&**storage, NodeId(1))?;
    assert_eq!(restored, [] as [PathBuf; 0]);
    logs.claim(NodeId(1), Some("cluster"))?;
    logs.copy_identities(&**storage);
    logs.detect_old_copies(Zxid(2), |_| true)?;
    let found = logs.load(&|_| small(), 1, &RecoveryProgress::default())?;
    Ok((logs, found))
}

/// Everything that a startup tells the driver.
fn outcome((logs, found): &(LogManager, Vec<FoundLog>)) -> Vec<String> {
    let of_logs = found.iter().map(
        |FoundLog {
             log,
             high_watermark,
             ..
         }| {
            let key = Some((log.topic_id(), log.topic_partition().partition));
            let losses: Vec<_> = logs
                .stores()
                .iter()
                .map(|store| store.losses().get(key))
                .collect();
            let offsets = (log.log_start_offset(), high_watermark, log.log_end_offset());
            format!(
                "{:?} {offsets:?} {:?} {losses:?} {}",
                log.directory(),
                batches_in(log),
                log.damage().len()
            )
        },
    );
    let of_stores = logs.stores().iter().map(|store| {
        let (dir, losses) = (store.dir(), [LOST, None].map(|key| store.losses().get(key)));
        format!(
            "{:?} {:?} {losses:?} {}",
            dir.path(),
            dir.id(),
            dir.stray_count()
        )
    });
    let mut lines: Vec<String> = of_logs.chain(of_stores).collect();
    lines.sort();
    lines
}

fn fail_startup(name: &str, stop: fn(&mut Node, &Disk) -> MemStorage, min_points: usize) {
    let mut points = 0;
    for seed in failure_seeds(1) {
        let disk = Disk::new(empty_disk(), None);
        start_node(&disk.storage()).unwrap();
        let mut node = node_after(&history(seed), &disk);
        node.store_of(0).losses().record([(LOST, LOSS)]).unwrap();
        let before = copied(&stop(&mut node, &disk));
        let outcome_of = |storage: Arc<dyn Storage>| outcome(&start_node(&storage).unwrap());
        let expected = outcome_of(Arc::new(before.fork()));
        points += FailurePoint::for_each(|point| {
            let (_context, disk) = (Context(seed, point), Disk::new(before.fork(), Some(point)));
            disk.arm();
            let started = start_node(&disk.storage()).ok();
            // Another directory than the first goes offline if it is too full to start.
            let is_complete = started.as_ref().is_some_and(|(logs, _)| is_online(logs));
            let is_reached = disk.finish(started.is_none() || is_complete || point.errno == ENOSPC);
            if let Some(started) = started.filter(|_| is_complete) {
                assert_eq!(outcome(&started), expected);
                for store in started.0.stores() {
                    store.losses().record([]).unwrap();
                }
            }
            let next: Arc<dyn Storage> = match point.is_persistent {
                true => {
                    Arc::new(disk.after_power_failure(CrashOutcome::Seed(point.call as u64 + 1)))
                }
                false => Arc::new(disk.files.clone()),
            };
            assert_eq!(outcome_of(next), expected);
            is_reached
        });
    }
    println!("{name}: {points} failure points");
    assert!(points >= min_points, "only {points}");
}

#[test]
fn startup_with_a_journal_replay() {
    let stop = |_: &mut Node, disk: &Disk| disk.after_power_failure(CrashOutcome::Nothing);
    fail_startup("startup, journal replay", stop, 700);
}

#[test]
fn startup_that_replays_and_moves_the_journal() {
    MOVES_JOURNALS.set(true);
    startup_with_a_journal_replay();
}

#[test]
fn startup_with_a_relocated_log() {
    let stop = |node: &mut Node, disk: &Disk| {
        let left = disk.after_power_failure(CrashOutcome::Nothing);
        let [from, to] =
            [node.dir_of(0), 1 - node.dir_of(0)].map(|dir| Path::new(DIRS[dir]).join("t-0"));
        // A deleted log may have reappeared there.
        if !left.exists(&to) {
            left.rename(&from, &to).unwrap();
        }
        left
    };
    fail_startup("startup, relocated log", stop, 900);
}

#[test]
fn startup_from_an_old_copy_of_a_clean_shutdown() {
    let stop = |node: &mut Node, disk: &Disk| {
        clean_shutdown(node, disk);
        node.logs
            .mark_clean(&node.logs.dirs()[0], Some(Zxid(1)))
            .unwrap();
        disk.after_power_failure(CrashOutcome::Everything)
    };
    fail_startup("startup, clean", stop, 300);
}
