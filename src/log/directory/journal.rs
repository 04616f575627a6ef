//! A journal shared by the logs of one directory, so that flushing all of them takes one write and one sync.
//!
//! Batches that were appended to their segments but not yet synced are also written here, in groups. A group is durable once it is synced.
//! Two files alternate: when one is full, the other is reused, after every log with batches in it has flushed its own files. The directory's
//! flusher writes the groups and switches files. Truncating a log voids its entries. Both happen under an internal lock that is held for
//! at most one group. `journal_replay` reads the files.
//!
//! A group consists of: magic, CRC32C of the rest, length of the rest, file generation, sequence number in the file, entry count, and the
//! entries. All numbers are big-endian. A file is read from the start while groups are intact and consecutive, so leftovers from an earlier
//! generation are ignored. Kafka ignores the files because they are not directories.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::journal_preparation::{Urgency, fill};
use crate::partition::flush::JournalPart;
use dohle_base::disk::block_writer::{BLOCK_BYTES, BlockWriter};
use dohle_base::disk::storage::{FileSystem, OpenMode, Storage, read_exact_at};
use dohle_base::types::{Offset, PartitionId, TopicId};

pub(crate) const MAGIC: u32 = 0x444a_4731;
/// Magic, CRC, length, generation, group, entries.
pub(crate) const GROUP_HEADER_BYTES: usize = 4 + 4 + 4 + 8 + 4 + 4;
/// Where the CRC's and the length's reach begins.
pub(crate) const CRC_FROM: usize = 8;
pub(crate) const LENGTH_FROM: usize = 12;
/// Topic id, partition, kind, offset, length.
pub(crate) const ENTRY_HEADER_BYTES: usize = 16 + 4 + 1 + 8 + 4;

/// What an entry says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// Batches from an offset on.
    Batches = 0,
    /// Earlier entries of this log no longer count: its own files have all that is left of it.
    Void = 1,
}

impl EntryKind {
    pub(crate) fn of(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(EntryKind::Batches),
            1 => Some(EntryKind::Void),
            _ => None,
        }
    }
}

pub(crate) fn path(dir: &Path, which: usize) -> PathBuf {
    dir.join(format!("durable-{which}.journal"))
}

/// Whether a directory has ever had one.
pub(crate) fn exists(storage: &dyn Storage, dir: &Path) -> bool {
    (0..2).any(|which| storage.exists(&path(dir, which)))
}

/// Why a group was not made safe.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// Nothing was promised and nothing is known to be lost: the logs' own files may still take it.
    #[error("cannot write the journal: {0}")]
    Write(io::Error),
    /// Nobody knows what the disk has: the directory cannot be trusted any more.
    #[error("cannot flush the journal: {0}")]
    Sync(io::Error),
}

/// Which log an entry is of.
pub type JournalKey = (TopicId, PartitionId);

/// The journal of one log directory.
#[derive(Debug)]
pub struct Journal {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    /// Of one file.
    capacity: u64,
    writing: Mutex<Writing>,
    /// Of the active file.
    generation: AtomicU64,
    /// Logs that are no longer in the directory and may have entries, with the generation in which they left. Never waits for
    /// the disk.
    left: Mutex<HashMap<JournalKey, u64>>,
    /// Held while logs that come back are voided: who is there again by then must not be.
    coming: Mutex<()>,
}

#[derive(Debug)]
struct Writing {
    active: usize,
    /// Of the active file; `None` until something is written to it.
    writer: Option<BlockWriter>,
    generation: u64,
    groups: u32,
    /// A sync failed: what comes behind that group might never be found.
    failed: bool,
}

impl Journal {
    /// The directory's journal files are empty or do not exist: see `journal_replay::discard`. Each must be prepared
    /// before it is written.
    pub fn new(storage: Arc<dyn Storage>, dir: PathBuf, capacity: u64) -> Self {
        Self {
            storage,
            dir,
            capacity,
            writing: Mutex::new(Writing {
                active: 0,
                writer: None,
                generation: 1,
                groups: 0,
                failed: false,
            }),
            generation: AtomicU64::new(1),
            left: Mutex::default(),
            coming: Mutex::default(),
        }
    }

    /// Whether a group with such parts fits behind what is there. When it does not, the logs with batches in the
    /// *other* file must be settled, and then `switch` called.
    pub fn fits(&self, parts: usize, bytes: usize) -> bool {
        self.writing.lock().position() + group_bytes(parts, bytes) <= self.capacity
    }

    /// Whether it would fit into an empty file.
    pub fn can_hold(&self, parts: usize, bytes: usize) -> bool {
        group_bytes(parts, bytes) <= self.capacity
    }

    /// Goes on at the start of the other file; what is in it is not needed any more. Only for a group that is written there
    /// then: a file whose turn is passed over keeps its old entries, and the other one loses what says that they are void.
    pub fn switch(&self) {
        let mut writing = self.writing.lock();
        writing.active = 1 - writing.active;
        writing.writer = None;
        writing.groups = 0;
        writing.generation += 1;
        let generation = writing.generation;
        self.generation.store(generation, Ordering::SeqCst);
        drop(writing);
        // What this file had goes only with the first group that is written to it.
        self.left.lock().retain(|_, left| *left + 2 >= generation);
    }

    /// Makes the parts safe, all or none. Parts of logs that were cut since are passed over. Blocks on the disk.
    pub fn write(&self, parts: &[&JournalPart]) -> Result<(), JournalError> {
        let mut writing = self.writing.lock();
        let group = self.begin_group(&mut writing)?;
        let mut entries = 0;
        for part in parts.iter().filter(|part| !part.is_outdated()) {
            let id = (part.topic_id, part.partition);
            put_entry(group, id, EntryKind::Batches, part.from, part.len);
            let room = group.push_zeroes(part.bytes());
            read_exact_at(&*part.file, room, u64::from(part.position))
                .map_err(JournalError::Write)?;
            entries += 1;
        }
        writing.finish_group(entries)
    }

    /// From here on no earlier entry of these logs counts: their own files have all that is left of them. One sync for
    /// all; none where nothing was ever written. Goes beyond the file's length where it has to.
    pub fn void(&self, logs: &[JournalKey]) -> Result<(), JournalError> {
        let mut writing = self.writing.lock();
        let is_empty = writing.generation == 1 && writing.groups == 0;
        if logs.is_empty() || is_empty && !writing.failed {
            return Ok(());
        }
        let group = self.begin_group(&mut writing)?;
        for id in logs {
            put_entry(group, *id, EntryKind::Void, Offset::ZERO, 0);
        }
        writing.finish_group(logs.len())
    }

    /// A log that may have entries is no longer in the directory, and what of it was on its way here is outdated.
    pub fn log_left(&self, id: JournalKey) {
        let generation = self.generation.load(Ordering::SeqCst);
        self.left.lock().insert(id, generation);
    }

    /// Before a log comes, empty or as a copy, that may have been here before: what the journal has of it is of another
    /// life. All who have left are voided together, so that many who come back wait for one sync.
    pub fn log_comes(&self, id: JournalKey) -> Result<(), JournalError> {
        let _coming = self.coming.lock();
        let all = self.left.lock().clone();
        if all.contains_key(&id) {
            let ids: Vec<JournalKey> = all.keys().copied().collect();
            self.void(&ids)?;
            self.left.lock().retain(|id, _| !all.contains_key(id));
        }
        Ok(())
    }

    /// One that was begun before and not finished is forgotten.
    fn begin_group<'a>(
        &self,
        writing: &'a mut Writing,
    ) -> Result<&'a mut BlockWriter, JournalError> {
        if writing.failed {
            let before = io::Error::other("an earlier flush failed");
            return Err(JournalError::Sync(before));
        }
        let writer = match writing.writer.take() {
            Some(writer) => writer,
            None => {
                let path = path(&self.dir, writing.active);
                let file = self.storage.open(&path, OpenMode::Unbuffered);
                BlockWriter::behind(file.map_err(JournalError::Write)?, &[])
            }
        };
        let writer = writing.writer.insert(writer);
        writer.discard();
        writer.push_zeroes(GROUP_HEADER_BYTES);
        Ok(writer)
    }

    /// Which of the two files is written now.
    pub fn active(&self) -> usize {
        self.writing.lock().active
    }

    /// How full the active file is.
    pub fn filled_percent(&self) -> u64 {
        self.writing.lock().position() * 100 / self.capacity.max(1)
    }

    /// The disk that the journal and its logs are on; `None` where it cannot be synced as a whole.
    pub fn file_system(&self) -> Option<Arc<dyn FileSystem>> {
        self.storage.file_system(&self.dir).ok()
    }

    /// What makes a file ready to be written: its name and its whole length are brought to disk, as a sync is
    /// cheap only where it changes no more than what is in a file. To be done once, away from what is in a hurry.
    pub fn preparation(
        &self,
        which: usize,
        hurry: bool,
    ) -> impl FnOnce() -> io::Result<()> + Send + Sync + use<> {
        let urgency = Urgency::default();
        if hurry {
            urgency.hurry();
        }
        self.preparation_with(which, Arc::new(urgency))
    }

    /// The same for who may need the file sooner than it thinks now, or not at all.
    pub fn preparation_with(
        &self,
        which: usize,
        urgency: Arc<Urgency>,
    ) -> impl FnOnce() -> io::Result<()> + Send + Sync + use<> {
        let (storage, dir) = (Arc::clone(&self.storage), self.dir.clone());
        let capacity = self.capacity.next_multiple_of(BLOCK_BYTES as u64);
        move || {
            let file = storage.open(&path(&dir, which), OpenMode::Create)?;
            fill(&*file, capacity, &urgency)?;
            storage.sync_dir(&dir)
        }
    }
}

impl Writing {
    fn finish_group(&mut self, entries: usize) -> Result<(), JournalError> {
        let too_long = || {
            JournalError::Write(io::Error::other(
                "the group of journal entries is too large",
            ))
        };
        let begun = self.writer.as_mut();
        let writer = begun.ok_or_else(|| JournalError::Write(io::ErrorKind::NotFound.into()))?;
        let group = writer.pushed();
        let length = u32::try_from(group.len() - LENGTH_FROM).map_err(|_| too_long())?;
        let entries = u32::try_from(entries).map_err(|_| too_long())?;
        let mut header = Vec::with_capacity(GROUP_HEADER_BYTES);
        header.extend_from_slice(&MAGIC.to_be_bytes());
        header.extend_from_slice(&[0; 4]);
        header.extend_from_slice(&length.to_be_bytes());
        header.extend_from_slice(&self.generation.to_be_bytes());
        header.extend_from_slice(&self.groups.to_be_bytes());
        header.extend_from_slice(&entries.to_be_bytes());
        if let Some(place) = group.get_mut(..GROUP_HEADER_BYTES) {
            place.copy_from_slice(&header);
        }
        let crc = crc32c::crc32c(group.get(CRC_FROM..).unwrap_or_default());
        if let Some(place) = group.get_mut(4..CRC_FROM) {
            place.copy_from_slice(&crc.to_be_bytes());
        }
        writer.write(0).map_err(JournalError::Write)?;
        if let Err(error) = writer.file().sync_data() {
            self.failed = true;
            return Err(JournalError::Sync(error));
        }
        self.groups += 1;
        Ok(())
    }

    /// Behind the last group of the active file.
    fn position(&self) -> u64 {
        self.writer.as_ref().map_or(0, BlockWriter::position)
    }
}

fn group_bytes(parts: usize, bytes: usize) -> u64 {
    (GROUP_HEADER_BYTES + parts * ENTRY_HEADER_BYTES + bytes) as u64
}

fn put_entry(
    group: &mut BlockWriter,
    (topic_id, partition): JournalKey,
    kind: EntryKind,
    from: Offset,
    len: u32,
) {
    group.push(topic_id.0.as_bytes());
    group.push(&partition.0.to_be_bytes());
    group.push(&[kind as u8]);
    group.push(&from.0.to_be_bytes());
    group.push(&len.to_be_bytes());
}

#[cfg(test)]
mod tests;
