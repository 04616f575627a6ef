//! Flushes a log: collects the files to sync under the log's lock, syncs them outside the lock, and then advances the durable offsets.
//!
//! A file flush syncs the segments themselves. A journal flush writes a second copy of the new batches to the log directory's `journal`,
//! which many partitions share.
//!
//! Invariants: everything below the recovery point is durable in the log's own files, including file names, leader epochs, the topic id and
//! the indexes of inactive segments (the active segment's indexes are rebuilt after a crash). Everything between the recovery point and the
//! durable offset is in the journal, without gaps.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::epoch_file::NewEpochs;
use super::partition_log::PartitionLog;
use crate::directory::checkpoint;
use crate::integrity::ManifestUpdate;
use dohle_base::disk::storage::{File, FileSystem, OpenMode, Storage};
use dohle_base::types::{Offset, PartitionId, TopicId};

/// From so many logs on, a start or a stop syncs the file system instead of their files, although it waits for what others have written then.
pub const MANY_LOGS: usize = 256;

/// At most, of logs that have their small files written: each keeps about four open until it is done.
pub fn flushed_together() -> usize {
    (dohle_base::disk::open_files::held_at_most() / 4).clamp(32, 1024)
}

/// The end of a log as a flush saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlushPoint {
    pub offset: Offset,
    /// The active segment, and the bytes in it.
    pub segment: Offset,
    pub position: u32,
}

/// What a flush of the files has to sync.
#[derive(Debug)]
pub struct FlushWork {
    storage: Arc<dyn Storage>,
    files: Vec<Arc<dyn File>>,
    /// Put in place when all files are synced.
    epochs: Option<NewEpochs>,
    dirs: Vec<PathBuf>,
    /// Written last: it lists only what is durable.
    manifest: Option<ManifestUpdate>,
    /// What is safe when it is done.
    pub up_to: FlushPoint,
}

impl FlushWork {
    /// Blocks on the disk.
    pub fn run(mut self) -> io::Result<()> {
        for file in &self.files {
            file.sync_data()?;
        }
        self.put_in_place()?;
        for dir in &self.dirs {
            self.storage.sync_dir(dir)?;
        }
        self.manifest.as_ref().map_or(Ok(()), ManifestUpdate::run)
    }

    /// All by their file system: files first, and then the names that take their place by it. After an error each can still be run by itself.
    pub fn run_together<'a>(
        works: impl Iterator<Item = &'a mut Self>,
        file_system: &dyn FileSystem,
    ) -> io::Result<()> {
        file_system.sync()?;
        // A rename that replaces a file may wait for the disk, which frees its blocks.
        const THREADS: usize = 8;
        let mut works: Vec<&mut Self> = works.collect();
        let renamed: Vec<&mut Self> = works
            .iter_mut()
            .map(|work| &mut **work)
            .filter(|work| work.epochs.is_some())
            .collect();
        let (has_new_names, failure) = (!renamed.is_empty(), parking_lot::Mutex::new(None));
        let note = |done: io::Result<()>| {
            if let Err(error) = done {
                *failure.lock() = Some(error);
            }
        };
        dohle_base::parallel::for_each(renamed, THREADS, |work| {
            note(work.put_in_place().map(drop))
        });
        failure.lock().take().map_or(Ok(()), Err)?;
        if has_new_names {
            file_system.sync()?;
        }
        let manifests = works.iter().filter_map(|work| work.manifest.as_ref());
        dohle_base::parallel::for_each(manifests.collect(), THREADS, |update| note(update.run()));
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// For who has synced the files in another way. Whether names have changed by it, which are to be synced, too.
    pub fn put_in_place(&mut self) -> io::Result<bool> {
        if let Some(epochs) = &self.epochs {
            epochs.put_in_place(&*self.storage)?;
        }
        Ok(self.epochs.take().is_some())
    }
}

/// Batches for the journal: a range of a segment file, whole batches.
#[derive(Debug)]
pub struct JournalPart {
    pub topic_id: TopicId,
    pub partition: PartitionId,
    /// Where the batches begin: everything before is safe already.
    pub from: Offset,
    pub file: Arc<dyn File>,
    pub position: u32,
    pub len: u32,
    /// What is safe when it is done.
    pub up_to: FlushPoint,
    outdated: Arc<AtomicBool>,
}

impl JournalPart {
    pub fn bytes(&self) -> usize {
        self.len as usize
    }

    /// The log was cut or deleted since: what is at this place of its file may be something else.
    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.load(Ordering::Acquire)
    }
}

/// Flushes that have begun and not finished, and how far the log was cut meanwhile.
#[derive(Debug, Default)]
pub struct FlushesInFlight {
    count: usize,
    cut_to: Option<Offset>,
    /// Shared by the parts for the journal that were gathered since the log was last cut; `None` where there are none.
    outdated: Option<Arc<AtomicBool>>,
    /// The small files that they sync, and whether they sync names. A later flush may end first, so it does the same.
    small_files: Vec<Arc<dyn File>>,
    syncs_names: bool,
    /// Bytes given to the journal since the last flush of the files began.
    journaled_bytes: u64,
}

impl FlushesInFlight {
    fn begin(&mut self) {
        self.count += 1;
    }

    /// What lies beyond is not what a flush under way has seen there.
    pub(crate) fn log_was_cut(&mut self, end: Offset) {
        if self.count > 0 {
            self.cut_to = Some(self.cut_to.map_or(end, |earlier| earlier.min(end)));
        }
        if let Some(outdated) = self.outdated.take() {
            outdated.store(true, Ordering::Release);
        }
    }

    /// How far a flush counts that finishes now.
    fn finish(&mut self, up_to: Offset) -> Offset {
        let up_to = self.cut_to.map_or(up_to, |cut| cut.min(up_to));
        self.count = self.count.saturating_sub(1);
        if self.count == 0 {
            self.cut_to = None;
            self.small_files = Vec::new();
            self.syncs_names = false;
        }
        up_to
    }
}

impl PartitionLog {
    /// Gathers a flush of the files. `None` when they have everything.
    pub fn begin_flush(&mut self) -> io::Result<Option<FlushWork>> {
        if self.flushed >= self.log_end {
            return Ok(None);
        }
        let up_to = self.end_point()?;
        self.gather(up_to).map(Some)
    }

    /// Gathers a flush of the files, whatever they have: of a log that may be empty and still has to be found.
    pub fn begin_flush_of_all(&mut self) -> io::Result<FlushWork> {
        let up_to = self.end_point()?;
        self.gather(up_to)
    }

    /// The same before a clean close, which then has no epochs to sync.
    pub fn begin_last_flush(&mut self) -> io::Result<Option<FlushWork>> {
        match self.is_made() && self.has_news_of_epochs() {
            true => self.begin_flush_of_all().map(Some),
            false => self.begin_flush(),
        }
    }

    /// Whether the active segment has had no flush since it was begun or opened.
    pub fn needs_first_flush(&self) -> bool {
        let active = self.segments.last().map(|active| active.base_offset());
        self.durable_mark.map(|mark| mark.segment) != active
    }

    /// How many bytes are durable only in the journal, and must still be written to the segment.
    #[doc(hidden)]
    pub fn journaled_bytes(&self) -> u64 {
        self.flushes.journaled_bytes
    }

    /// Whether a flush has begun and not ended.
    pub fn is_flushing(&self) -> bool {
        self.flushes.count > 0
    }

    /// A whole flush of the files, while nobody else uses the log. Blocks on the disk.
    pub(crate) fn flush_now(&mut self) -> io::Result<()> {
        if let Some(work) = self.begin_flush()? {
            let up_to = work.up_to;
            work.run()?;
            self.finish_flush(up_to);
        }
        Ok(())
    }

    /// Gathers a flush of the files that moves the recovery point to the durable offset, and
    /// that offset nowhere: the journal's part in this log is over then.
    pub fn begin_settling(&mut self) -> io::Result<Option<FlushWork>> {
        if self.flushed >= self.durable {
            return Ok(None);
        }
        let mut up_to = self.end_point()?;
        up_to.offset = self.durable;
        self.gather(up_to).map(Some)
    }

    fn end_point(&self) -> io::Result<FlushPoint> {
        let active = self.active()?;
        Ok(FlushPoint {
            offset: self.log_end,
            segment: active.base_offset(),
            position: active.size(),
        })
    }

    fn gather(&mut self, up_to: FlushPoint) -> io::Result<FlushWork> {
        let mut rest = Vec::new();
        let epochs = self.prepare_epochs()?.map(|(file, epochs)| {
            rest.push(file);
            epochs
        });
        if self.metadata_dirty {
            let path = self.dir.join(checkpoint::PARTITION_METADATA);
            match self.storage.open(&path, OpenMode::Read) {
                Ok(file) => rest.push(file),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let segments = self.unflushed_segments()?;
        // Nothing can fail from here on. Indexes and snapshots go first: their segment is not read again
        // once the recovery point has passed it.
        let small_files = &mut self.flushes.small_files;
        small_files.extend(std::mem::take(&mut self.unsynced).into_iter().chain(rest));
        let files = small_files.iter().cloned().chain(segments).collect();
        self.metadata_dirty = false;
        let mut dirs = Vec::new();
        if std::mem::take(&mut self.names_dirty) || self.flushes.syncs_names {
            dirs.push(self.dir.to_path_buf());
            dirs.push(self.parent_directory().to_owned());
        } else if epochs.is_some() {
            dirs.push(self.dir.to_path_buf());
        }
        self.flushes.syncs_names = !dirs.is_empty();
        self.flushes.journaled_bytes = 0;
        self.flushes.begin();
        Ok(FlushWork {
            storage: Arc::clone(&self.storage),
            files,
            epochs,
            dirs,
            manifest: self.manifest_for_flush(up_to.offset),
            up_to,
        })
    }

    /// Segments with something at or above the recovery point.
    pub(crate) fn unflushed_segments(&self) -> io::Result<Vec<Arc<dyn File>>> {
        let after = self.segments.iter().skip(1).map(Some).chain([None]);
        let with_next = self.segments.iter().zip(after);
        let unflushed = with_next.filter(|(_, next)| {
            let next = next.map(|next| next.base_offset());
            next.is_none_or(|next| next > self.flushed)
        });
        unflushed
            .map(|(segment, _)| segment.file(&*self.storage))
            .collect()
    }

    /// The work of `begin_flush` or `begin_settling` is on disk.
    pub fn finish_flush(&mut self, point: FlushPoint) {
        let reached = self.flushes.finish(point.offset).min(self.log_end);
        self.flushed = self.flushed.max(reached);
        self.durable_up_to(reached, point);
    }

    /// The batches that are not safe yet, for the journal; `None` when this log must be flushed by its files: that was
    /// never done (its own name may not be on disk), a segment was rolled since, or there are more than `max_bytes`.
    pub fn begin_journal(&mut self, max_bytes: u32) -> io::Result<Option<JournalPart>> {
        let up_to = self.end_point()?;
        let Some(mark) = self.durable_mark.filter(|mark| {
            mark.offset == self.durable
                && mark.segment == up_to.segment
                && mark.position < up_to.position
                && up_to.position - mark.position <= max_bytes
        }) else {
            return Ok(None);
        };
        let file = self.active()?.file(&*self.storage)?;
        self.flushes.begin();
        self.flushes.journaled_bytes += u64::from(up_to.position - mark.position);
        self.is_journaled = true;
        Ok(Some(JournalPart {
            topic_id: self.topic_id(),
            partition: self.topic_partition.partition,
            from: self.durable,
            file,
            position: mark.position,
            len: up_to.position - mark.position,
            up_to,
            outdated: Arc::clone(self.flushes.outdated.get_or_insert_default()),
        }))
    }

    /// The part of `begin_journal` is on disk, in the journal. Nothing has come of it where the log was cut meanwhile.
    pub fn finish_journal(&mut self, point: FlushPoint) {
        if self.flushes.cut_to.is_some() {
            return self.abandon_flush();
        }
        let reached = self.flushes.finish(point.offset).min(self.log_end);
        self.durable_up_to(reached, point);
    }

    /// A flush that began will not finish, and nothing has come of it.
    pub fn abandon_flush(&mut self) {
        self.flushes.finish(Offset::ZERO);
    }

    fn durable_up_to(&mut self, reached: Offset, point: FlushPoint) {
        if reached > self.durable {
            self.durable = reached;
            // A flush that a truncation overtook saw the log end somewhere else.
            self.durable_mark = Some(point).filter(|point| point.offset == reached);
        }
    }

    /// Whether `flush.messages` asks for a flush now, or a rolled segment waits to leave the recovery's
    /// way.
    pub fn flush_is_due(&self) -> bool {
        self.log_end.0 - self.durable.0 >= self.config.flush_messages || !self.unsynced.is_empty()
    }
}
