//! Group commit for the logs of one directory.
//!
//! Partitions with unflushed records queue here, and records that are appended during a round join the next one. A round copies the new batches from memory
//! into one journal write, and syncs once. Other threads do all work on segments: `segment_writer` for journaled records, and `file_flushes` for logs that skip
//! the journal. A failed sync is never retried: the directory goes offline.

mod file_flushes;
mod journal_files;
mod journal_size;
#[cfg(any(test, feature = "test-hooks"))]
pub mod manual;
mod priority;
mod segment_writer;
mod utilization;
mod write_back;
mod write_once;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::task::Wake;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use self::file_flushes::{Disk, FileFlushes};
use self::journal_files::JournalFiles;
use self::journal_size::JournalSize;
use self::segment_writer::SegmentWriter;
use super::disk_status::DiskMonitor;
use super::write_window::WriteWindow;
use crate::partition::{FlushStep, Partition};
use dohle_base::disk::open_files::max_held_files;
use dohle_base::metrics::Metrics;
use dohle_host::monotonic_clock;
use dohle_host::wakeups::{self, Wakeup};
use dohle_log::{Journal, JournalError, JournalPart};

/// A larger write is always flushed in its own segment. `write_once` lowers the limit on a busy disk.
pub(crate) const JOURNAL_PART_BYTES: u32 = 128 << 10;
/// The size limit of a journal group, which leaves room for the headers in a buffer of 4 MiB.
const JOURNAL_GROUP_BYTES: usize = 3840 << 10;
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
    files: FileFlushes,
    segments: SegmentWriter,
    monitor: DiskMonitor,
    pub(crate) write_window: Arc<WriteWindow>,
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

    pub(crate) fn enqueue(self: &Arc<Self>, partition: Arc<Partition>) {
        self.queue.lock().dirty.push(partition);
        // Not only for the first partition: the request that has queued it may delay its wake-up for a long time.
        wakeups::wake(Wakeup::Waker(Arc::clone(self).into()));
    }

    pub(crate) fn enqueue_at(&self, due: Instant, partition: &Arc<Partition>) {
        let mut queue = self.queue.lock();
        queue.timers += 1;
        let key = (due, queue.timers);
        queue.due.insert(key, Arc::downgrade(partition));
        drop(queue);
        self.filled.notify_one();
    }

    pub(crate) fn forget_dropped(&self) {
        let exists = |partition: &Weak<Partition>| partition.strong_count() > 0;
        self.queue
            .lock()
            .due
            .retain(|_, partition| exists(partition));
        self.segments.state.lock().machine.retain(exists);
    }

    /// Flushes what is queued, then lets `run` return.
    pub fn stop(&self) {
        self.queue.lock().stopping = true;
        self.filled.notify_one();
    }

    /// The main loop of the flusher thread.
    pub fn run(&self, metrics: &Arc<Metrics>) {
        let (disk, progress) = (&Disk::new(metrics), &self.monitor.flushes);
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        let mut rounds = Rounds::default();
        thread::scope(|scope| {
            let _stops = StopThreads(self);
            self.segments.set_has_thread(self.journal.is_some());
            if named("segment-writer")
                .spawn_scoped(scope, || self.segments.run(disk))
                .is_err()
            {
                self.segments.set_has_thread(false);
            }
            let spawn = || {
                named("segment-flusher")
                    .spawn_scoped(scope, || self.files.run(disk, progress))
                    .is_ok()
            };
            let mut gathered = Instant::now();
            while let Some(dirty) = self.next_round(gathered) {
                if dirty.len() > 1 {
                    gathered = Instant::now() + GATHER;
                }
                progress.during(|| rounds.run(self, dirty, disk));
                self.files.start_threads(spawn, disk, progress);
                gathered = gathered.max(Instant::now() + self.segments.throttle());
            }
        });
        // Flush the partitions that the other threads have queued again.
        while let Some(dirty) = self.next_round(Instant::now()) {
            rounds.run(self, dirty, disk);
            self.files.start_threads(|| false, disk, progress);
        }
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
                    return Some(queue.dirty.drain(..count).collect());
                }
                drop(queue);
                thread::sleep(gathered - now);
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

impl Wake for Flusher {
    fn wake(self: Arc<Self>) {
        self.filled.notify_one();
    }
}

/// Stops the flusher's other threads on drop. A panic of the flusher would otherwise wait for them forever.
struct StopThreads<'a>(&'a Flusher);

impl Drop for StopThreads<'_> {
    fn drop(&mut self) {
        self.0.segments.set_has_thread(false);
        self.0.files.stop();
    }
}

type Part = (Arc<Partition>, JournalPart);

/// The state that the flusher thread keeps between rounds.
#[derive(Debug, Default)]
struct Rounds {
    files: JournalFiles,
    /// `None` until the first group.
    size: Option<JournalSize>,
}

impl Rounds {
    fn run(&mut self, flusher: &Flusher, dirty: Vec<Arc<Partition>>, disk: &Disk) {
        let max_bytes = match flusher.journal {
            Some(_) => disk.write_once.lock().journal_bytes(monotonic_clock()),
            None => 0,
        };
        let (mut parts, mut by_file) = (Vec::with_capacity(dirty.len()), Vec::new());
        for partition in dirty {
            match partition.begin_round(flusher, max_bytes) {
                Some(FlushStep::Journal(part)) => parts.push((partition, part)),
                Some(FlushStep::Files) => by_file.push(partition),
                None => {}
            }
        }
        flusher.files.add(by_file);
        while let Some(journal) = &flusher.journal
            && !parts.is_empty()
        {
            let (mut count, mut bytes) = (0, 0);
            while let Some((_, part)) = parts.get(count)
                && bytes + part.bytes() <= JOURNAL_GROUP_BYTES
            {
                (count, bytes) = (count + 1, bytes + part.bytes());
            }
            let group: Vec<Part> = parts.drain(..count).collect();
            let level = self.make_room(flusher, count, bytes, disk);
            let is_written =
                level.is_some_and(|level| write_group(flusher, journal, &group, level, disk));
            let lacks_space = |(log, _): &Part| log.dir().space().is_near_floor();
            if let Some(size) = &mut self.size
                && (!is_written || group.first().is_some_and(lacks_space))
            {
                size.stop_growing();
            }
            if !is_written {
                let mut refused: Vec<_> =
                    group.into_iter().map(|(partition, _)| partition).collect();
                refused.retain(|partition| partition.abandon_journal());
                flusher.files.add(refused);
            }
        }
    }

    /// Switches files if that is due. Returns how full the active file will be with the group, or `None` if the journal cannot take it.
    fn make_room(
        &mut self,
        flusher: &Flusher,
        parts: usize,
        bytes: usize,
        disk: &Disk,
    ) -> Option<u64> {
        let journal = flusher.journal.as_deref()?;
        if !journal.can_hold(parts, bytes) || !self.files.has_active(journal, parts) {
            return None;
        }
        let size = self.size.get_or_insert_with(|| {
            JournalSize::new(
                journal.capacity(),
                journal.max_file_bytes(),
                monotonic_clock(),
            )
        });
        let end = journal.position_after(parts, bytes);
        let must_switch = size.exceeds_limit(end);
        if size.exceeds_target(end)
            && self.files.has_other(journal, must_switch)
            && (must_switch || flusher.segments.is_released())
        {
            let logs = flusher.segments.release(disk)?;
            journal.switch();
            size.on_switched(logs, journal.max_file_bytes(), monotonic_clock());
        } else if must_switch {
            return None;
        }
        Some(size.on_group(parts, journal.position_after(parts, bytes)))
    }
}

/// Returns false if the logs must flush their own files instead.
fn write_group(
    flusher: &Flusher,
    journal: &Journal,
    group: &[Part],
    level: u64,
    disk: &Disk,
) -> bool {
    let started = Instant::now();
    let parts: Vec<&JournalPart> = group.iter().map(|(_, part)| part).collect();
    match priority::foreground(group.first().map(|(log, _)| log), || journal.write(&parts)) {
        Ok(()) => {
            let bytes: usize = parts.iter().map(|part| part.bytes()).sum();
            let elapsed = started.elapsed();
            flusher.monitor.on_flush(elapsed);
            let wakeups = wakeups::delay();
            let finish = |(partition, part): &Part| partition.finish_journal(part.up_to);
            let tails: Vec<_> = group.iter().map(|part| (part, finish(part))).collect();
            drop(wakeups);
            flusher.segments.on_journaled(&tails, level);
            disk.write_once
                .lock()
                .on_group(bytes as u64, elapsed, monotonic_clock());
            disk.metrics.journal_flushed(started.elapsed(), bytes);
        }
        Err(JournalError::Write(error)) => {
            dohle_base::warn!(%error, "failed to write the journal; flushing each log separately");
            return false;
        }
        Err(JournalError::Sync(error)) => {
            let error = Arc::new(error);
            for (partition, part) in group {
                let error = std::io::Error::new(error.kind(), Arc::clone(&error));
                partition.finish_flush(part.up_to, Err(error));
            }
        }
    }
    true
}

#[cfg(test)]
mod tests;
