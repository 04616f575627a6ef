//! Group commit for partition logs: one thread per log directory, with one round of flushes in flight.
//!
//! Partitions with unflushed records queue here; records appended during a round join the next one. In each round, small writes from many partitions
//! go through the directory's journal and share one sync. Large writes, and logs that cannot use the journal, are flushed through their own files. A
//! failed sync is never retried: the affected partitions are notified and stop serving.
//!
//! When a journal file is full, a background thread flushes the logs that have batches in it, while the other journal file takes new writes. This
//! work is paced so that it does not delay more urgent I/O; see `journal_release`. The first flushes of many logs also run in the background; see
//! `first_flushes`.

mod first_flushes;
#[cfg(any(test, feature = "test-hooks"))]
pub mod manual;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use self::first_flushes::FirstFlushes;
use super::disk_status::DiskMonitor;
use super::journal_release::Settling;
use crate::partition::{FlushStep, Partition};
use dohle_base::disk::open_files::max_held_files;
use dohle_base::disk::storage::FileSystem;
use dohle_base::metrics::Metrics;
use dohle_base::parallel;
use dohle_log::{FlushWork, Journal, JournalError, JournalPart, Urgency};

/// A larger write is flushed in its own segment: writing it twice would cost more than the sync that the journal saves.
const JOURNAL_PART_BYTES: u32 = 64 << 10;
/// A log with this many bytes in the journal flushes its segment instead, at most one log per round. Otherwise all of its journaled data would be
/// written to the segment at once when the journal file is reused, and every producer would wait behind that write.
const WRITE_BACK_BYTES: u64 = 256 << 10;
/// Replaces `JOURNAL_PART_BYTES` in a round with only one partition. In such a round, the journal saves only an update of the file system's metadata.
const JOURNAL_LONE_PART_BYTES: u32 = 16 << 10;
/// A journal is created for a single active partition after this many small flushes.
const LONE_FLUSHES: u32 = 64;
/// How full the active journal file is when preparation of the other file starts, and when it becomes urgent.
const PREPARE_AT_PERCENT: u64 = 10;
const HURRY_AT_PERCENT: u64 = 50;
/// The size limit of a journal group, because the rest of the round waits for each group.
const JOURNAL_GROUP_BYTES: usize = 4 << 20;
/// The number of files that are synced concurrently.
const SYNC_THREADS: usize = 8;
/// With this many files or more, the whole file system is synced instead.
const MANY_FILES: usize = 32;
/// The minimum time between the starts of rounds with several partitions. Disks limit the syncs per second, often by stalling for the rest of a 100
/// ms period once that period's allowance is used up. A little batching is better than hitting that limit.
const GATHER: Duration = Duration::from_micros(500);

#[derive(Debug, Default)]
struct Queue {
    dirty: Vec<Arc<Partition>>,
    /// The `flush.ms` deadlines, each with a sequence number to break ties.
    due: BTreeMap<(Instant, u64), Weak<Partition>>,
    timers: u64,
    stopping: bool,
}

impl Queue {
    fn take_due(&mut self, now: Instant) {
        while let Some(first) = self.due.first_entry() {
            if first.key().0 > now {
                return;
            }
            self.dirty.extend(first.remove().upgrade());
        }
    }
}

/// The queue of one log directory.
#[derive(Debug, Default)]
pub struct Flusher {
    queue: Mutex<Queue>,
    filled: Condvar,
    journal: Option<Arc<Journal>>,
    monitor: DiskMonitor,
}

impl Flusher {
    /// Without a journal, every flush syncs the segment files.
    pub fn new(journal: Option<Arc<Journal>>) -> Self {
        Self {
            journal,
            ..Self::default()
        }
    }

    pub fn monitor(&self) -> &DiskMonitor {
        &self.monitor
    }

    pub(crate) fn enqueue(&self, partition: Arc<Partition>) {
        self.queue.lock().dirty.push(partition);
        self.filled.notify_one();
    }

    pub(crate) fn enqueue_at(&self, due: Instant, partition: &Arc<Partition>) {
        let mut queue = self.queue.lock();
        queue.timers += 1;
        let key = (due, queue.timers);
        queue.due.insert(key, Arc::downgrade(partition));
        drop(queue);
        self.filled.notify_one();
    }

    /// Flushes what is queued, then lets `run` return.
    pub fn stop(&self) {
        self.queue.lock().stopping = true;
        self.filled.notify_one();
    }

    /// The main loop of the flusher thread.
    pub fn run(&self, metrics: &Arc<Metrics>) {
        let journal = self.journal.clone();
        let mut journaling = journal.map(|journal| Journaling::new(journal, metrics));
        let file_system = journaling.as_ref().and_then(|j| j.file_system.clone());
        let newcomers = FirstFlushes::default();
        let flush_newcomers = || newcomers.flush(self, file_system.as_deref(), metrics);
        std::thread::scope(|scope| {
            let mut gathered = Instant::now();
            while let Some(mut dirty) = self.next_round(gathered) {
                if dirty.len() > 1 {
                    gathered = Instant::now() + GATHER;
                }
                if newcomers.take_from(&mut dirty) {
                    let thread = std::thread::Builder::new().name("log-flusher-new".into());
                    if thread.spawn_scoped(scope, flush_newcomers).is_err() {
                        flush_newcomers();
                    }
                }
                let round = || self.round(dirty, &mut journaling, metrics);
                self.monitor.flushes.during(round);
            }
        });
        // Flush the partitions that the first-flush thread has requeued meanwhile.
        while let Some(dirty) = self.next_round(Instant::now()) {
            self.round(dirty, &mut journaling, metrics);
        }
        if let Some(journaling) = journaling {
            journaling.end();
        }
    }

    fn round(
        &self,
        dirty: Vec<Arc<Partition>>,
        journaling: &mut Option<Journaling>,
        metrics: &Metrics,
    ) {
        let journal_bytes = match journaling {
            Some(_) if dirty.len() > 1 => JOURNAL_PART_BYTES,
            Some(_) => JOURNAL_LONE_PART_BYTES,
            None => 0,
        };
        let mut round = Round::begin(self, dirty, journal_bytes);
        if let Some(journaling) = journaling {
            round.files.extend(journaling.flush(round.parts));
        }
        let file_system = journaling.as_ref().and_then(|j| j.file_system.as_deref());
        // Do not sync the whole file system on shutdown, because other processes' writes could delay it.
        let file_system = file_system.filter(|_| !self.queue.lock().stopping);
        flush_files(round.files, file_system, metrics);
    }

    /// Takes the queued partitions, but not before `gathered`.
    fn next_round(&self, gathered: Instant) -> Option<Vec<Arc<Partition>>> {
        let mut queue = self.queue.lock();
        loop {
            let now = Instant::now();
            if !queue.due.is_empty() {
                queue.take_due(now);
            }
            if !queue.dirty.is_empty() {
                if now >= gathered || queue.stopping {
                    // Each partition keeps a file open until its round ends.
                    let count = queue.dirty.len().min(max_held_files());
                    let later = queue.dirty.split_off(count);
                    return Some(std::mem::replace(&mut queue.dirty, later));
                }
                drop(queue);
                std::thread::sleep(gathered - now);
                queue = self.queue.lock();
                continue;
            }
            if queue.stopping {
                return None;
            }
            match queue.due.first_key_value().map(|((due, _), _)| *due) {
                Some(due) => {
                    self.filled.wait_until(&mut queue, due);
                }
                None => self.filled.wait(&mut queue),
            }
        }
    }
}

pub(crate) type Files = Vec<(Arc<Partition>, FlushWork)>;
type Parts = Vec<(Arc<Partition>, JournalPart)>;

/// The work of one flush round.
#[derive(Debug, Default)]
struct Round {
    parts: Parts,
    files: Files,
}

impl Round {
    /// At most `journal_bytes` per partition go to the journal.
    fn begin(by: &Flusher, dirty: Vec<Arc<Partition>>, journal_bytes: u32) -> Self {
        let mut round = Self::default();
        let mut may_write_back = journal_bytes > 0;
        for partition in dirty {
            let writes_back = may_write_back && partition.journaled_bytes() >= WRITE_BACK_BYTES;
            may_write_back &= !writes_back;
            let journal_bytes = if writes_back { 0 } else { journal_bytes };
            match partition.begin_flush(Some(by), journal_bytes) {
                Some(FlushStep::Journal(part)) => round.parts.push((partition, part)),
                Some(FlushStep::Files(work)) => round.files.push((partition, work)),
                None => {}
            }
        }
        round
    }
}

/// Syncs each partition's files, several at a time. If there are many, syncs the whole file system instead, because separate fsyncs would each
/// wait for their own file system commit.
pub(crate) fn flush_files(
    mut files: Files,
    file_system: Option<&dyn FileSystem>,
    metrics: &Metrics,
) {
    if files.len() >= MANY_FILES
        && let Some(file_system) = file_system
    {
        let started = Instant::now();
        match FlushWork::run_together(files.iter_mut().map(|(_, work)| work), file_system) {
            Ok(()) => {
                for (partition, work) in files {
                    partition.finish_flush(work.up_to, Ok(()));
                }
                metrics.log_flushed(started.elapsed());
                return;
            }
            // The error may concern other files, so sync these individually to find out.
            Err(error) => dohle_base::debug!(%error, "failed to sync the file system"),
        }
    }
    parallel::for_each(files, SYNC_THREADS, |(partition, work)| {
        run_flush(&partition, work, metrics);
    });
}

pub(crate) fn run_flush(partition: &Arc<Partition>, work: FlushWork, metrics: &Metrics) {
    let started = Instant::now();
    let point = work.up_to;
    partition.finish_flush(point, work.run());
    metrics.log_flushed(started.elapsed());
}

/// The state of one of a journal's two files.
#[derive(Debug)]
enum JournalFile {
    Missing,
    Preparing(JoinHandle<std::io::Result<()>>, Arc<Urgency>),
    Ready,
    /// The file cannot be created, possibly because the disk is full. The journal is no longer used.
    Failed,
}

/// A journal in use.
struct Journaling {
    journal: Arc<Journal>,
    files: [JournalFile; 2],
    /// The flushes of a single partition since startup.
    lone_flushes: u32,
    /// The partitions with batches in the active file.
    members: HashMap<usize, Weak<Partition>>,
    /// The running flush of the segment files whose batches are in the other journal file.
    settling: Option<Settling>,
    /// The handle for syncing the whole file system. It is opened before anything is written, so that a sync reports every later write error.
    file_system: Option<Arc<dyn FileSystem>>,
    metrics: Arc<Metrics>,
}

impl Journaling {
    fn new(journal: Arc<Journal>, metrics: &Arc<Metrics>) -> Self {
        Self {
            file_system: journal.file_system(),
            journal,
            files: [JournalFile::Missing, JournalFile::Missing],
            lone_flushes: 0,
            members: HashMap::new(),
            settling: None,
            metrics: Arc::clone(metrics),
        }
    }

    /// Starts creating a missing file on a background thread. `hurry` means that the file is needed now.
    fn prepare(&mut self, index: usize, hurry: bool) {
        let Some(file) = self.files.get_mut(index) else {
            return;
        };
        if let JournalFile::Missing = file {
            let urgency = Arc::new(Urgency::default());
            let preparation = self.journal.preparation_with(index, Arc::clone(&urgency));
            let thread = std::thread::Builder::new().name("journal-prepare".into());
            // If the thread cannot be spawned, the next call retries.
            if let Ok(handle) = thread.spawn(preparation) {
                *file = JournalFile::Preparing(handle, urgency);
            }
        }
        if hurry && let JournalFile::Preparing(_, urgency) = file {
            urgency.hurry();
        }
    }

    /// Whether the file is ready for writes. With `wait`, blocks until a preparation in progress ends.
    fn is_ready(&mut self, index: usize, wait: bool) -> bool {
        let Some(file) = self.files.get_mut(index) else {
            return false;
        };
        if let JournalFile::Preparing(handle, _) = file
            && (wait || handle.is_finished())
            && let JournalFile::Preparing(handle, _) = std::mem::replace(file, JournalFile::Failed)
        {
            match handle.join() {
                Ok(Ok(())) => *file = JournalFile::Ready,
                Ok(Err(error)) => {
                    dohle_base::warn!(%error, "failed to create the journal; flushing each log separately");
                }
                Err(_) => dohle_base::error!("journal creation panicked"),
            }
        }
        matches!(file, JournalFile::Ready)
    }

    /// Returns the partitions that the journal could not accept, whose segment files must be flushed instead.
    fn flush(&mut self, parts: Parts) -> Files {
        let mut refused = Files::new();
        let mut waiting = parts.into_iter().peekable();
        while waiting.peek().is_some() {
            let mut group = Parts::new();
            let mut bytes = 0;
            while let Some((_, part)) = waiting.peek() {
                if !group.is_empty() && bytes + part.bytes() > JOURNAL_GROUP_BYTES {
                    break;
                }
                bytes += part.bytes();
                group.extend(waiting.next());
            }
            refused.extend(self.flush_group(group, bytes));
        }
        refused
    }

    fn flush_group(&mut self, group: Parts, bytes: usize) -> Files {
        if !self.switch_if_full(group.len(), bytes) {
            return fall_back_to_files(group);
        }
        let started = Instant::now();
        let parts: Vec<&JournalPart> = group.iter().map(|(_, part)| part).collect();
        let written = self.journal.write(&parts);
        match written {
            Ok(()) => {
                for (partition, part) in group {
                    partition.finish_journal(part.up_to);
                    let key = Arc::as_ptr(&partition) as usize;
                    self.members
                        .entry(key)
                        .or_insert_with(|| Arc::downgrade(&partition));
                }
                self.metrics.journal_flushed(started.elapsed(), bytes);
                if let Some(settling) = &self.settling {
                    settling.keep_up_with(self.journal.filled_percent());
                }
                Files::new()
            }
            Err(JournalError::Write(error)) => {
                dohle_base::warn!(%error, "failed to write the journal; flushing each log separately");
                fall_back_to_files(group)
            }
            Err(JournalError::Sync(error)) => {
                let error = Arc::new(error);
                for (partition, part) in group {
                    let error = std::io::Error::new(error.kind(), Arc::clone(&error));
                    partition.finish_flush(part.up_to, Err(error));
                }
                Files::new()
            }
        }
    }

    /// Switches to the other file if the active one is full.
    fn switch_if_full(&mut self, parts: usize, bytes: usize) -> bool {
        if !self.journal.can_hold(parts, bytes) {
            return false;
        }
        let active = self.journal.active();
        if parts > 1 {
            // Until the file exists, partitions are flushed individually.
            self.prepare(active, true);
        } else if self.lone_flushes < LONE_FLUSHES {
            self.lone_flushes += 1;
        } else {
            self.prepare(active, false);
        }
        if !self.is_ready(active, false) {
            return false;
        }
        if self.journal.fits(parts, bytes) {
            let filled = self.journal.filled_percent();
            if filled >= PREPARE_AT_PERCENT {
                self.prepare(1 - active, filled >= HURRY_AT_PERCENT);
            }
            return true;
        }
        self.prepare(1 - active, true);
        self.settling = None;
        if !self.is_ready(1 - active, true) {
            return false;
        }
        self.journal.switch();
        let members = std::mem::take(&mut self.members);
        self.settling = Some(Settling::begin(
            members.into_values(),
            self.file_system.clone(),
            &self.metrics,
        ));
        self.journal.fits(parts, bytes)
    }

    /// On shutdown, the caller flushes every log's segment files.
    fn end(mut self) {
        if let Some(settling) = self.settling.take() {
            settling.give_up();
        }
        for file in self.files {
            if let JournalFile::Preparing(handle, urgency) = file {
                urgency.give_up();
                // The result is irrelevant, because nothing was written to that file.
                let _ = handle.join();
            }
        }
    }
}

/// Falls back to the segment files for a group that the journal did not accept.
fn fall_back_to_files(group: Parts) -> Files {
    group
        .into_iter()
        .filter_map(|(partition, _)| {
            partition.abandon_journal();
            match partition.begin_flush(None, 0) {
                Some(FlushStep::Files(work)) => Some((partition, work)),
                _ => None,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests;
