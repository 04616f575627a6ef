//! Group commit for partition logs: one thread per log directory, with one round of flushes in flight.
//!
//! Partitions with unflushed records queue here; records appended during a round join the next one. In each round, small writes from many
//! partitions go through the directory's journal and share one sync. Large writes, and logs that cannot use the journal, are flushed
//! through their own files. A failed sync is never retried: the affected partitions are notified and stop serving.
//!
//! When a journal file is full, a background thread flushes the logs that have batches in it, while the other journal file takes new
//! writes. This work is paced so that it does not delay more urgent I/O; see `settling`. The first flushes of many logs also run in the
//! background; see `newcomers`.

mod first_flushes;
#[cfg(any(test, feature = "test-hooks"))]
pub mod manual;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use self::first_flushes::FirstFlushes;
use super::disk_monitor::DiskMonitor;
use super::journal_release::Settling;
use crate::replicas::partition::{FlushStep, Partition};
use dohle_base::disk::open_files::held_at_most;
use dohle_base::disk::storage::FileSystem;
use dohle_base::metrics::Metrics;
use dohle_base::parallel;
use dohle_log::{FlushWork, Journal, JournalError, JournalPart, Urgency};

/// A larger write is flushed in its own segment: writing it twice would cost more than the sync that the journal saves.
const JOURNAL_PART_BYTES: u32 = 64 << 10;
/// A log with this many bytes in the journal flushes its segment instead, one log per round. Otherwise its whole share of the journal
/// would be written at once when the journal file is reused, and every producer would wait behind that write.
const WRITE_BACK_BYTES: u64 = 256 << 10;
/// Replaces `JOURNAL_PART_BYTES` in a round with one partition, where the journal saves only a metadata update.
const JOURNAL_LONE_PART_BYTES: u32 = 16 << 10;
/// One partition alone has had so many small flushes when a journal is made for it.
const LONE_FLUSHES: u32 = 64;
/// The other file is made when the first is this full, and in a hurry when it is that full.
const PREPARE_AT_PERCENT: u64 = 10;
const HURRY_AT_PERCENT: u64 = 50;
/// A group of the journal: what comes later in the round waits for it.
const JOURNAL_GROUP_BYTES: usize = 4 << 20;
/// Files synced at the same time.
const SYNC_THREADS: usize = 8;
/// From so many on the whole file system is.
const MANY_FILES: usize = 32;
/// From the beginning of a round of several partitions to the next. Disks bound the syncs of a second, many of them by
/// standing still once a tenth of a second has had its share: it is better to gather a little than to run into that.
const GATHER: Duration = Duration::from_micros(500);

#[derive(Debug, Default)]
struct Queue {
    dirty: Vec<Arc<Partition>>,
    /// For `flush.ms`: by when, and a number that keeps equal times apart.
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
    /// Without a journal every flush is one of the files.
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

    /// The thread's life.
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
        // What the newcomers have handed back since.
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
        // What others have written to the disk is not to hold up a stop.
        let file_system = file_system.filter(|_| !self.queue.lock().stopping);
        flush_files(round.files, file_system, metrics);
    }

    /// What is queued, not before `gathered`.
    fn next_round(&self, gathered: Instant) -> Option<Vec<Arc<Partition>>> {
        let mut queue = self.queue.lock();
        loop {
            let now = Instant::now();
            if !queue.due.is_empty() {
                queue.take_due(now);
            }
            if !queue.dirty.is_empty() {
                if now >= gathered || queue.stopping {
                    // Each keeps a file open until its round is over.
                    let count = queue.dirty.len().min(held_at_most());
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

/// What one round has to do.
#[derive(Debug, Default)]
struct Round {
    parts: Parts,
    files: Files,
}

impl Round {
    /// `journal_bytes` of a partition at most go to the journal.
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

/// Each by its own files, several at a time, or all by the whole file system where they are many: the syncs of one file
/// each wait for commits of the file system that could be one.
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
            // Not of these files, perhaps: each knows of its own.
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

/// How far one of the two files of a journal is.
#[derive(Debug)]
enum JournalFile {
    Missing,
    Preparing(JoinHandle<std::io::Result<()>>, Arc<Urgency>),
    Ready,
    /// It cannot be made: the disk is full, perhaps. The journal is not used any more.
    Failed,
}

/// A journal in use.
struct Journaling {
    journal: Arc<Journal>,
    files: [JournalFile; 2],
    /// Of one partition alone, since the start.
    lone_flushes: u32,
    /// Who has batches in the file that is written.
    members: HashMap<usize, Weak<Partition>>,
    /// Those of the other file are being flushed by their own files.
    settling: Option<Settling>,
    /// Known since before anything was written, so that it knows of every error since.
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

    /// Begins to make a file that is missing, on a thread beside; in a hurry where somebody would use it now.
    fn prepare(&mut self, which: usize, hurry: bool) {
        let Some(file) = self.files.get_mut(which) else {
            return;
        };
        if let JournalFile::Missing = file {
            let urgency = Arc::new(Urgency::default());
            let preparation = self.journal.preparation_with(which, Arc::clone(&urgency));
            let thread = std::thread::Builder::new().name("journal-prepare".into());
            // Without a thread it is tried again.
            if let Ok(handle) = thread.spawn(preparation) {
                *file = JournalFile::Preparing(handle, urgency);
            }
        }
        if hurry && let JournalFile::Preparing(_, urgency) = file {
            urgency.hurry();
        }
    }

    /// Whether the file can be written; `wait` waits for one that is being made.
    fn is_ready(&mut self, which: usize, wait: bool) -> bool {
        let Some(file) = self.files.get_mut(which) else {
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

    /// What the journal could not take comes back, to be flushed by its own files.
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
        if !self.make_room(group.len(), bytes) {
            return files_instead(group);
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
                files_instead(group)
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

    /// Goes on to the other file where this one is full.
    fn make_room(&mut self, parts: usize, bytes: usize) -> bool {
        if !self.journal.can_hold(parts, bytes) {
            return false;
        }
        let active = self.journal.active();
        if parts > 1 {
            // Until it is there they are flushed file by file.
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

    /// Whoever stops the node flushes every log by its own files.
    fn end(mut self) {
        if let Some(settling) = self.settling.take() {
            settling.give_up();
        }
        for file in self.files {
            if let JournalFile::Preparing(handle, urgency) = file {
                urgency.give_up();
                // Whatever became of it, nothing was written there.
                let _ = handle.join();
            }
        }
    }
}

/// The journal did not take them.
fn files_instead(group: Parts) -> Files {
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
