//! Compares random operations on a few replicas in two directories with a simple model, with and without a crash at any point.
//!
//! Names are reused by other topics and by returning replicas. After a restart, each replica must contain a prefix of what was appended since
//! it was last created or reset, including everything that was flushed and nothing that was truncated.

mod fail_every_call;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use uuid::Uuid;

use crate::directory::replica_store::{CheckpointDraft, CheckpointKind, CutLog, FoundLog};
use crate::test_log::{config, read_bytes};
use crate::{LogConfig, LogManager, OpenError, PartitionLog, RecoveryProgress};
use dohle_base::disk::crash::{CrashOutcome, CrashStorage};
use dohle_base::disk::linking::LinkingStorage;
use dohle_base::disk::memory::MemStorage;
use dohle_base::disk::storage::{OpenMode, Storage, read_exact_at};
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicId, TopicPartition};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::{BatchBuilder, Batches, verify_crc};

const DIRS: [&str; 2] = ["/a", "/b"];
const VOLUMES: [&str; 2] = ["/j", "/k"];
const NAMES: usize = 2;
/// Small, so that the journal switches files often.
const JOURNAL_BYTES: u64 = 3000;

#[derive(Debug, Clone)]
enum Action {
    /// Creates a replica of the name's current topic, or of a new topic.
    Make {
        name: usize,
        is_back: bool,
    },
    Append {
        name: usize,
        records: usize,
        bytes: usize,
    },
    Flush {
        name: usize,
        journal: bool,
    },
    DeleteRecords {
        name: usize,
        to: u16,
    },
    Clean {
        name: usize,
    },
    /// Truncates every log to a fraction of its length.
    Cut {
        to: u16,
    },
    BeginAnew {
        name: usize,
        at: u16,
    },
    Delete {
        name: usize,
    },
    Move {
        name: usize,
    },
    Checkpoint(usize),
    /// Updates all checkpoints with the offsets of one log.
    CheckpointChanges {
        name: usize,
    },
    /// The process exits, but the disks keep their contents.
    Restart {
        clean: bool,
    },
}

fn action() -> impl Strategy<Value = Action> {
    let name = 0..NAMES;
    prop_oneof![
        3 => (name.clone(), any::<bool>()).prop_map(|(name, is_back)| Action::Make { name, is_back }),
        8 => (name.clone(), 1usize..4, 0usize..300)
            .prop_map(|(name, records, bytes)| Action::Append { name, records, bytes }),
        6 => (name.clone(), prop::bool::weighted(0.7))
            .prop_map(|(name, journal)| Action::Flush { name, journal }),
        3 => (name.clone(), any::<u16>()).prop_map(|(name, to)| Action::DeleteRecords { name, to }),
        1 => name.clone().prop_map(|name| Action::Clean { name }),
        3 => any::<u16>().prop_map(|to| Action::Cut { to }),
        1 => (name.clone(), 0u16..40).prop_map(|(name, at)| Action::BeginAnew { name, at }),
        2 => name.clone().prop_map(|name| Action::Delete { name }),
        3 => name.clone().prop_map(|name| Action::CheckpointChanges { name }),
        1 => name.prop_map(|name| Action::Move { name }),
        3 => (0..CheckpointKind::ALL.len()).prop_map(Action::Checkpoint),
        2 => any::<bool>().prop_map(|clean| Action::Restart { clean }),
    ]
}

#[derive(Clone, PartialEq, Eq)]
struct Batch {
    base: i64,
    end: i64,
    /// The batch as sent, except for the first sixteen bytes, which the log assigns.
    bytes: Vec<u8>,
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}..{}", self.base, self.end)
    }
}

/// The expected state of a replica.
#[derive(Debug, Clone)]
struct Replica {
    id: TopicId,
    dir: usize,
    batches: Vec<Batch>,
    start: i64,
    end: i64,
    durable: i64,
    /// The partition directory is durable.
    is_rooted: bool,
    /// The high watermark as of this incarnation's last checkpoint, or later.
    high_watermark: i64,
    cleaned: i64,
}

type Model = [Option<Replica>; NAMES];

fn small() -> LogConfig {
    LogConfig {
        segment_bytes: 1500,
        index_interval_bytes: 300,
        ..config()
    }
}

fn name_of(name: usize) -> TopicPartition {
    TopicPartition::new("t", name as i32)
}

struct Node {
    storage: Arc<dyn Storage>,
    logs: LogManager,
    replicas: [Option<PartitionLog>; NAMES],
    model: Model,
    /// The latest topic id of each name.
    ids: [u128; NAMES],
    made: u128,
    sent: u64,
    epoch: i32,
}

thread_local! {
    /// Whether each start moves the journals: to the first of `VOLUMES`, to the second, and back.
    static MOVES_JOURNALS: Cell<bool> = const { Cell::new(false) };
}

fn open(storage: &Arc<dyn Storage>) -> Result<LogManager, OpenError> {
    let dirs = DIRS.map(PathBuf::from).into();
    if !MOVES_JOURNALS.get() {
        return LogManager::open(Arc::clone(storage), dirs);
    }
    let storage = Arc::new(LinkingStorage(Arc::clone(storage)));
    let link = Path::new("/a/durable-0.journal");
    let next = match storage.read_link(link).map_err(OpenError::at(link))? {
        None => VOLUMES[0],
        Some(file) if file.starts_with(VOLUMES[0]) => VOLUMES[1],
        Some(_) => "",
    };
    Ok(LogManager::open(storage, dirs)?.with_journal_dir(next))
}

fn start(storage: &Arc<dyn Storage>) -> (LogManager, Vec<FoundLog>) {
    let logs = open(storage).unwrap();
    let found = logs
        .load(&|_| small(), 1, &RecoveryProgress::default())
        .unwrap();
    for store in logs.stores() {
        let journal = store.begin_journal(JOURNAL_BYTES);
        (0..2).for_each(|which| journal.preparation(which, true)().unwrap());
    }
    (logs, found)
}

impl Node {
    fn new(storage: Arc<dyn Storage>) -> Self {
        let (logs, _) = start(&storage);
        Self {
            storage,
            logs,
            replicas: Default::default(),
            model: Default::default(),
            ids: [0; NAMES],
            made: 0,
            sent: 0,
            epoch: 0,
        }
    }

    fn act(&mut self, action: &Action) {
        match *action {
            Action::Make { name, is_back } => self.make(name, is_back),
            Action::Append {
                name,
                records,
                bytes,
            } => self.append(name, records, bytes),
            Action::Flush { name, journal } => self.flush(name, journal),
            Action::DeleteRecords { name, to } => {
                if let (Some(log), Some(replica)) =
                    (&mut self.replicas[name], &mut self.model[name])
                {
                    let to = replica.start + i64::from(to) % (replica.end - replica.start + 1);
                    log.delete_records_before(Offset(to)).unwrap();
                    replica.start = to;
                }
            }
            Action::Clean { name } => {
                if let (Some(log), Some(replica)) =
                    (&mut self.replicas[name], &mut self.model[name])
                {
                    log.set_cleaner_checkpoint(Some(Offset(replica.durable)));
                    replica.cleaned = replica.durable;
                }
            }
            Action::Cut { to } => self.cut(to),
            Action::BeginAnew { name, at } => self.begin_anew(name, i64::from(at)),
            Action::Delete { name } => {
                if let Some(mut log) = self.replicas[name].take() {
                    self.logs.delete(&mut log, TimestampMs(0)).unwrap();
                    self.model[name] = None;
                }
            }
            Action::Move { name } => self.move_away(name),
            Action::Checkpoint(kind) => {
                for dir in 0..DIRS.len() {
                    let gather = |draft: &mut CheckpointDraft| self.gather(dir, draft);
                    let store = &self.logs.stores()[dir];
                    store.checkpoint(CheckpointKind::ALL[kind], gather).unwrap();
                }
            }
            Action::CheckpointChanges { name } => self.checkpoint_changes(name),
            Action::Restart { clean } => self.restart(clean),
        }
    }

    fn checkpoint_changes(&self, name: usize) {
        let (Some(log), Some(replica)) = (&self.replicas[name], &self.model[name]) else {
            return;
        };
        let (store, high_watermark) = (
            &self.logs.stores()[replica.dir],
            Offset(replica.high_watermark),
        );
        for kind in CheckpointKind::ALL {
            if !store
                .checkpoint_changes(kind, |draft| draft.add(log, high_watermark))
                .unwrap()
            {
                store
                    .checkpoint(kind, |draft| self.gather(replica.dir, draft))
                    .unwrap();
            }
        }
        let stored = store
            .read_checkpoints()
            .unwrap()
            .of(&name_of(name), log.metadata().after_checkpoint);
        assert_eq!(
            (stored.high_watermark, stored.log_start.0),
            (high_watermark, replica.start)
        );
    }

    fn gather(&self, dir: usize, draft: &mut CheckpointDraft) {
        for (log, replica) in self.replicas.iter().zip(&self.model) {
            if let (Some(log), Some(replica)) = (log, replica)
                && replica.dir == dir
            {
                draft.add(log, Offset(replica.high_watermark));
            }
        }
    }

    fn make(&mut self, name: usize, is_back: bool) {
        if self.replicas[name].is_some() {
            return;
        }
        if !is_back || self.ids[name] == 0 {
            self.made += 1;
            self.ids[name] = self.made;
        }
        let id = TopicId(Uuid::from_u128(self.ids[name]));
        let dir = (self.made % 2) as usize;
        let log = self
            .logs
            .create(&name_of(name), id, small(), &self.logs.dirs()[dir]);
        self.replicas[name] = Some(log.unwrap());
        self.model[name] = Some(Replica {
            id,
            dir,
            batches: Vec::new(),
            start: 0,
            end: 0,
            durable: 0,
            is_rooted: false,
            high_watermark: 0,
            cleaned: 0,
        });
    }

    fn append(&mut self, name: usize, records: usize, bytes: usize) {
        let (Some(log), Some(replica)) = (&mut self.replicas[name], &mut self.model[name]) else {
            return;
        };
        self.sent += 1;
        let mut value = self.sent.to_be_bytes().to_vec();
        value.resize(8 + bytes, self.sent as u8);
        let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None);
        for _ in 0..records {
            builder.append(TimestampMs(1), None, Some(&value), &[]);
        }
        let batch = builder.build();
        crate::test_log::append_buffered(log, &batch, LeaderEpoch(self.epoch));
        let end = replica.end + records as i64;
        replica.batches.push(Batch {
            base: replica.end,
            end,
            bytes: batch[16..].to_vec(),
        });
        replica.end = end;
    }

    fn flush(&mut self, name: usize, journal: bool) {
        let (Some(log), Some(replica)) = (&mut self.replicas[name], &mut self.model[name]) else {
            return;
        };
        let dir = replica.dir;
        (replica.durable, replica.high_watermark) = (replica.end, replica.end);
        let part = if journal {
            log.begin_journal(u32::MAX).unwrap()
        } else {
            None
        };
        let Some(part) = part else {
            if replica.end > log.recovery_point().0 {
                replica.is_rooted = true;
            }
            log.flush_now().unwrap();
            return;
        };
        let journal = self.logs.stores()[dir].begin_journal(JOURNAL_BYTES);
        if !journal.fits(1, part.bytes()) {
            for (log, replica) in self.replicas.iter_mut().zip(&self.model) {
                if let (Some(log), Some(replica)) = (log, replica)
                    && replica.dir == dir
                    && let Some(work) = log.begin_settling().unwrap()
                {
                    let up_to = work.up_to;
                    work.run().unwrap();
                    log.finish_flush(up_to);
                }
            }
            journal.switch();
        }
        journal.write(&[&part]).unwrap();
        if let Some(log) = &mut self.replicas[name] {
            log.finish_journal(part.up_to);
        }
    }

    fn settle(&mut self, cuts: Vec<(usize, CutLog)>) {
        for dir in 0..DIRS.len() {
            let of_dir = |(name, _): &(usize, CutLog)| {
                self.model[*name]
                    .as_ref()
                    .is_some_and(|replica| replica.dir == dir)
            };
            let (names, of_dir): (Vec<usize>, Vec<&CutLog>) = cuts
                .iter()
                .filter(|cut| of_dir(cut))
                .map(|(name, cut)| (*name, cut))
                .unzip();
            if names.is_empty() {
                continue;
            }
            let gather = |draft: &mut CheckpointDraft| self.gather(dir, draft);
            self.logs.stores()[dir]
                .settle_cuts(&of_dir, &gather)
                .unwrap();
            for name in names {
                self.replicas[name].as_mut().unwrap().cut_settled();
            }
        }
    }

    fn cut(&mut self, to: u16) {
        self.epoch += 1;
        let mut cuts = Vec::new();
        for name in 0..NAMES {
            let (Some(log), Some(replica)) = (&mut self.replicas[name], &mut self.model[name])
            else {
                continue;
            };
            let first = replica
                .batches
                .first()
                .map_or(replica.end, |batch| batch.base);
            let to = first + i64::from(to) % (replica.end - first + 1);
            cuts.extend(log.cut_to(Offset(to)).unwrap().map(|cut| (name, cut)));
            let end = replica.batches.iter().find(|batch| batch.end > to);
            let end = end.map_or(to, |batch| batch.base);
            replica.batches.retain(|batch| batch.end <= end);
            replica.end = end;
            for mark in [
                &mut replica.start,
                &mut replica.durable,
                &mut replica.high_watermark,
                &mut replica.cleaned,
            ] {
                *mark = end.min(*mark);
            }
        }
        self.settle(cuts);
    }

    fn begin_anew(&mut self, name: usize, at: i64) {
        self.epoch += 1;
        let (Some(log), Some(replica)) = (&mut self.replicas[name], &mut self.model[name]) else {
            return;
        };
        let cut = log.begin_anew_at(Offset(at)).unwrap();
        replica.batches.clear();
        (replica.start, replica.end, replica.durable) = (at, at, at);
        replica.high_watermark = at;
        replica.cleaned = replica.cleaned.min(at);
        self.settle(cut.into_iter().map(|cut| (name, cut)).collect());
    }

    fn move_away(&mut self, name: usize) {
        let (Some(log), Some(replica)) = (&mut self.replicas[name], &mut self.model[name]) else {
            return;
        };
        let (from, to) = (replica.dir, 1 - replica.dir);
        let [from, to] = [from, to].map(|dir| &self.logs.stores()[dir]);
        let mut copy = to.create_future(log).unwrap();
        let now = TimestampMs(1);
        loop {
            let bounds = log.bounds_for(&copy);
            copy.keep_to(bounds).unwrap();
            let end = log.log_end_offset();
            let slice = log.read(copy.log_end_offset(), 500, end, true).unwrap();
            let Some(slice) = slice else { break };
            let mut bytes = vec![0; slice.len as usize];
            read_exact_at(&*slice.file, &mut bytes, slice.position).unwrap();
            copy.append_copied(&bytes, now).unwrap();
        }
        copy.take_state_of(log).unwrap();
        let work = copy.begin_flush_of_all().unwrap();
        let up_to = work.up_to;
        work.run().unwrap();
        copy.finish_flush(up_to);
        to.promote(&mut copy).unwrap();
        let mut old = std::mem::replace(log, copy);
        to.finish_promotion((&mut old, from), now).unwrap();
        replica.dir = 1 - replica.dir;
        (replica.durable, replica.is_rooted) = (replica.end, true);
    }

    fn restart(&mut self, clean: bool) {
        // A restart keeps every record of the model. Only a tail that is durable in the journal may be dropped.
        for log in self.replicas.iter().flatten() {
            if log.durable_offset() < log.log_end_offset() {
                log.write_tail().unwrap();
            }
        }
        if clean {
            for name in 0..NAMES {
                self.flush(name, false);
                if let Some(log) = &mut self.replicas[name] {
                    match name {
                        0 => log.close_clean().unwrap(),
                        _ => log.close_for_summary().unwrap(),
                    }
                }
            }
            (0..CheckpointKind::ALL.len()).for_each(|kind| self.act(&Action::Checkpoint(kind)));
            for store in self.logs.stores() {
                store.file_system().unwrap().sync().unwrap();
                let mut summary = store.begin_summary().unwrap();
                for log in self
                    .replicas
                    .iter()
                    .flatten()
                    .filter(|log| log.parent_directory() == store.dir().path())
                {
                    summary.add(log).unwrap();
                }
                summary.finish().unwrap();
                self.logs.mark_clean(store.dir(), None).unwrap();
            }
        }
        let (logs, found) = start(&self.storage);
        self.logs = logs;
        let mut found: Vec<FoundLog> = found;
        for name in 0..NAMES {
            let Some(replica) = &mut self.model[name] else {
                continue;
            };
            let is_it = |found: &FoundLog| is_replica(found, name, replica);
            let Some(at) = found.iter().position(is_it) else {
                assert!(
                    replica.end == 0 && !replica.is_rooted,
                    "it is gone: {replica:?}"
                );
                (self.replicas[name], self.model[name]) = (None, None);
                continue;
            };
            let found = found.swap_remove(at);
            check(&found, replica, replica.end);
            if clean {
                assert_eq!(found.log.log_start_offset().0, replica.start);
                assert_eq!(found.high_watermark.0, replica.high_watermark);
            }
            replica.start = found.log.log_start_offset().0;
            replica.durable = replica.end;
            replica.cleaned = found.log.cleaner_checkpoint().map_or(0, |at| at.0);
            replica.is_rooted = true;
            self.replicas[name] = Some(found.log);
        }
    }
}

fn dir_of(found: &FoundLog) -> usize {
    let path = found.log.directory();
    DIRS.iter().position(|dir| path.starts_with(dir)).unwrap()
}

fn is_replica(found: &FoundLog, name: usize, replica: &Replica) -> bool {
    !found.is_future
        && *found.log.topic_partition() == name_of(name)
        && found.log.topic_id() == replica.id
        && dir_of(found) == replica.dir
}

/// The batches of a log, from the log start on.
fn batches_in(log: &PartitionLog) -> Vec<Batch> {
    let (mut at, end) = (log.log_start_offset().0, log.log_end_offset().0);
    let mut found = Vec::new();
    while at < end {
        let bytes = read_bytes(log, at, usize::MAX, end, true);
        for batch in Batches::new(&bytes) {
            let (header, batch) = batch.unwrap();
            assert!(
                verify_crc(batch),
                "a damaged batch at {}",
                header.base_offset
            );
            at = header.next_offset().0;
            found.push(Batch {
                base: header.base_offset.0,
                end: at,
                bytes: batch[16..].to_vec(),
            });
        }
    }
    found
}

fn is_beginning(found: &FoundLog, of: &Replica) -> bool {
    let (start, end) = (found.log.log_start_offset().0, found.log.log_end_offset().0);
    let batches = batches_in(&found.log);
    let wanted = of
        .batches
        .iter()
        .filter(|batch| batch.end > start && batch.end <= end);
    start <= of.start && end <= of.end && batches.iter().eq(wanted)
}

/// Checks that the log matches the replica at least up to `at_least`.
fn check(found: &FoundLog, replica: &Replica, at_least: i64) {
    let log = &found.log;
    let context = format!(
        "{}..{}, {replica:?}",
        log.log_start_offset(),
        log.log_end_offset()
    );
    assert!(is_beginning(found, replica), "{context}");
    assert!(log.log_end_offset().0 >= at_least, "{context}");
    check_marks(found, [replica; 2]);
}

fn check_marks(found: &FoundLog, replicas: [&Replica; 2]) {
    let most = |mark: fn(&Replica) -> i64| replicas.map(mark).into_iter().max().unwrap();
    assert!(found.high_watermark.0 <= most(|replica| replica.high_watermark));
    let cleaned = found.log.cleaner_checkpoint().map_or(0, |at| at.0);
    assert!(cleaned <= most(|replica| replica.cleaned));
}

/// Checks what startup finds after a crash between two states.
fn check_crash(left: MemStorage, action: &Action, [before, after]: [&Model; 2]) {
    let left: Arc<dyn Storage> = Arc::new(left);
    let (_, found) = start(&left);
    for name in 0..NAMES {
        let (Some(before), Some(after)) = (&before[name], &after[name]) else {
            continue;
        };
        if before.id != after.id {
            continue;
        }
        let find = |replica| found.iter().find(|found| is_replica(found, name, replica));
        // If a move left two logs, the new one is the assigned one.
        let Some(log) = find(after).or_else(|| find(before)) else {
            assert!(!before.is_rooted, "{action:?}: it is gone: {before:?}");
            continue;
        };
        let end = log.log.log_end_offset();
        let durable = before.durable.min(after.durable);
        if let Action::BeginAnew { name: begun, .. } = action
            && *begun == name
            && end.0 < durable
        {
            // The log was being emptied.
            assert!(is_beginning(log, before) || log.log.size_bytes() == 0);
            continue;
        }
        let is_whole = [before, after]
            .into_iter()
            .any(|replica| is_beginning(log, replica));
        assert!(
            is_whole,
            "{action:?}: {:?}, {before:?}, {after:?}",
            batches_in(&log.log)
        );
        assert!(end.0 >= durable, "{action:?}: {end} of {durable}");
        check_marks(log, [before, after]);
    }
}

/// Copies the files to a disk that records all further operations.
fn copied(from: &MemStorage) -> CrashStorage {
    fn copy(from: &MemStorage, to: &CrashStorage, dir: &Path) {
        to.create_dir_all(dir).unwrap();
        for entry in from.list(dir).unwrap() {
            let path = dir.join(&entry.name);
            if entry.is_dir {
                copy(from, to, &path);
                continue;
            }
            let mut bytes = vec![0; entry.len as usize];
            let file = from.open(&path, OpenMode::Read).unwrap();
            read_exact_at(&*file, &mut bytes, 0).unwrap();
            let file = to.open(&path, OpenMode::Create).unwrap();
            file.write_at(&mut [std::io::IoSlice::new(&bytes)], 0)
                .unwrap();
        }
    }
    let to = CrashStorage::default();
    DIRS.iter().for_each(|dir| copy(from, &to, Path::new(dir)));
    for volume in VOLUMES.map(Path::new) {
        if from.exists(volume) {
            copy(from, &to, volume);
        }
    }
    to.file_system(Path::new(DIRS[0])).unwrap().sync().unwrap();
    to
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn a_directory_remembers_of_a_replica_what_is_of_this_replica(
        actions in vec(action(), 1..40),
        moves_journals in any::<bool>(),
    ) {
        MOVES_JOURNALS.set(moves_journals);
        let mut node = Node::new(Arc::new(MemStorage::default()));
        for action in &actions {
            node.act(action);
        }
        node.act(&Action::Restart { clean: false });
    }

    #[test]
    fn a_crash_at_any_step_leaves_every_replica_as_before_or_as_after(
        actions in vec(action(), 1..24),
        seed in 1u64..u64::MAX,
        moves_journals in any::<bool>(),
    ) {
        MOVES_JOURNALS.set(moves_journals);
        let disk = copied(&{
            let empty = MemStorage::default();
            DIRS.iter().for_each(|dir| empty.create_dir_all(Path::new(dir)).unwrap());
            empty
        });
        let mut node = Node::new(Arc::new(disk.clone()));
        for action in &actions {
            let (steps, before) = (disk.steps(), node.model.clone());
            node.act(action);
            for at in steps..=disk.steps() {
                let luck = match at % 3 {
                    0 => CrashOutcome::Nothing,
                    1 => CrashOutcome::Everything,
                    _ => CrashOutcome::Seed(seed ^ at as u64 | 1),
                };
                check_crash(disk.after_crash(at, luck), action, [&before, &node.model]);
            }
        }
    }
}
