//! After a crash, appends to each log the batches that are in the journal but missing from the log.
//!
//! `LogManager` calls this for each recovered log before the log is used. Replay is idempotent. The journal is emptied after the logs have
//! flushed their own files.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::journal::{
    CRC_FROM, ENTRY_HEADER_BYTES, EntryKind, GROUP_HEADER_BYTES, LENGTH_FROM, MAGIC, path,
};
use crate::integrity::{ReplicaAnswer, ReplicaSource};
use crate::partition::append::AppendError;
use crate::partition::partition_log::PartitionLog;
use dohle_base::disk::log_dir_storage::is_unreadable;
use dohle_base::disk::storage::{File, OpenMode, Storage, read_exact_at};
use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId};
use dohle_protocol::record_batch::Batches;

/// The location of a log's batches in the journal.
#[derive(Debug, Clone)]
struct Journaled {
    file: Arc<dyn File>,
    position: u64,
    len: usize,
    from: Offset,
}

/// The entries of a directory's journal, per log and in order.
#[derive(Debug, Default)]
pub struct JournalContents {
    logs: HashMap<(TopicId, PartitionId), Vec<Journaled>>,
}

/// Iterates over the groups of a journal file.
struct Groups {
    file: Arc<dyn File>,
    len: u64,
    position: u64,
    /// The generation and number of the previous group.
    last: Option<(u64, u32)>,
}

struct Group {
    generation: u64,
    entries: u32,
    /// The position after the header.
    position: u64,
    bytes: Vec<u8>,
}

impl Groups {
    /// Returns false if the disk cannot read the bytes. The batches must then come from the logs' own files or from other replicas.
    fn read(&self, into: &mut [u8], position: u64) -> io::Result<bool> {
        match read_exact_at(&*self.file, into, position) {
            Err(error) if is_unreadable(&error) => Ok(false),
            read => read.map(|()| true),
        }
    }

    /// Returns `None` at the end of the file, or at an incomplete group.
    fn next(&mut self) -> io::Result<Option<Group>> {
        let mut header = [0; GROUP_HEADER_BYTES];
        if self.position + GROUP_HEADER_BYTES as u64 > self.len {
            return Ok(None);
        }
        if !self.read(&mut header, self.position)? {
            return Ok(None);
        }
        let fields = header.as_slice();
        let (magic, crc) = (u32_at(fields, 0), u32_at(fields, 4));
        let length = u64::from(u32_at(fields, CRC_FROM));
        let Some(rest) = length.checked_sub((GROUP_HEADER_BYTES - LENGTH_FROM) as u64) else {
            return Ok(None);
        };
        if magic != MAGIC || self.position + LENGTH_FROM as u64 + length > self.len {
            return Ok(None);
        }
        let generation = u64::from(u32_at(fields, 12)) << 32 | u64::from(u32_at(fields, 16));
        let number = u32_at(fields, 20);
        let follows = match self.last {
            None => number == 0,
            Some((last_generation, last)) => {
                generation == last_generation && number == last.wrapping_add(1)
            }
        };
        if !follows {
            return Ok(None);
        }
        let mut bytes = vec![0; usize::try_from(rest).unwrap_or(0)];
        let position = self.position + GROUP_HEADER_BYTES as u64;
        if !self.read(&mut bytes, position)? {
            return Ok(None);
        }
        let found = crc32c::crc32c(fields.get(CRC_FROM..).unwrap_or_default());
        if crc32c::crc32c_append(found, &bytes) != crc {
            return Ok(None);
        }
        self.position = position + rest;
        self.last = Some((generation, number));
        Ok(Some(Group {
            generation,
            entries: u32_at(fields, 24),
            position,
            bytes,
        }))
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes
        .get(at..at + 4)
        .and_then(|bytes| bytes.try_into().ok())
        .map_or(0, u32::from_be_bytes)
}

/// Reads the durable entries of a directory's journal. A missing journal is treated as empty.
pub fn read(storage: &dyn Storage, dir: &Path) -> io::Result<JournalContents> {
    let mut files = Vec::new();
    for index in 0..2 {
        match storage.open(&path(dir, index), OpenMode::Read) {
            Ok(file) => files.extend(read_file(file)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    // The older file first.
    files.sort_by_key(|(generation, _)| *generation);
    let mut contents = JournalContents::default();
    for (key, entry) in files.into_iter().flat_map(|(_, entries)| entries) {
        match entry {
            Some(entry) => contents.logs.entry(key).or_default().push(entry),
            None => {
                contents.logs.remove(&key);
            }
        }
    }
    Ok(contents)
}

/// `None` invalidates the log's earlier entries.
type Keyed = ((TopicId, PartitionId), Option<Journaled>);

fn read_file(file: Arc<dyn File>) -> io::Result<Option<(u64, Vec<Keyed>)>> {
    let mut groups = Groups {
        len: file.len()?,
        file: Arc::clone(&file),
        position: 0,
        last: None,
    };
    let mut entries = Vec::new();
    let mut generation = None;
    while let Some(group) = groups.next()? {
        generation = Some(group.generation);
        let mut at = 0;
        for _ in 0..group.entries {
            let Some((key, entry, end)) = parse_entry(&file, &group, at) else {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "cannot decode an intact group of journal entries: it was written by a different version of dohle",
                ));
            };
            entries.push((key, entry));
            at = end;
        }
    }
    Ok(generation.map(|generation| (generation, entries)))
}

fn parse_entry(
    file: &Arc<dyn File>,
    group: &Group,
    at: usize,
) -> Option<((TopicId, PartitionId), Option<Journaled>, usize)> {
    let header = group.bytes.get(at..at + ENTRY_HEADER_BYTES)?;
    let topic_id = TopicId(uuid::Uuid::from_slice(header.get(..16)?).ok()?);
    let partition = PartitionId(i32::from_be_bytes(header.get(16..20)?.try_into().ok()?));
    let kind = EntryKind::of(*header.get(20)?)?;
    let from = Offset(i64::from_be_bytes(header.get(21..29)?.try_into().ok()?));
    let len = u32_at(header, 29) as usize;
    let start = at + ENTRY_HEADER_BYTES;
    group.bytes.get(start..start + len)?;
    let entry = match kind {
        EntryKind::Void => None,
        EntryKind::Batches => Some(Journaled {
            file: Arc::clone(file),
            position: group.position + start as u64,
            len,
            from,
        }),
    };
    Some(((topic_id, partition), entry, start + len))
}

impl JournalContents {
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    /// Appends the batches that the log lacks, and flushes it. Returns the number of bytes appended.
    #[cfg(any(test, fuzzing, feature = "test-hooks"))]
    pub fn replay(&self, log: &mut PartitionLog) -> io::Result<u64> {
        let appended = self.append_to(log)?;
        if self.knows(log) {
            log.flush_now()?;
        }
        Ok(appended)
    }

    /// Whether the log has entries. If so, it must be flushed before the journal is emptied.
    pub fn knows(&self, log: &PartitionLog) -> bool {
        self.logs
            .contains_key(&(log.topic_id(), log.topic_partition().partition))
    }

    /// Like `replay`, but does not flush.
    pub(crate) fn append_to(&self, log: &mut PartitionLog) -> io::Result<u64> {
        let key = (log.topic_id(), log.topic_partition().partition);
        let Some(entries) = self.logs.get(&key) else {
            return Ok(0);
        };
        repair_from_journal(log, entries)?;
        let mut appended = 0;
        for entry in entries {
            if entry.from > log.log_end_offset() {
                dohle_base::error!(
                    partition = %log.topic_partition(),
                    log_end = %log.log_end_offset(),
                    expected_log_end = %entry.from,
                    "this replica has lost records that were already on disk, so its newest records cannot be recovered either; check the disk"
                );
                break;
            }
            let mut bytes = vec![0; entry.len];
            read_exact_at(&*entry.file, &mut bytes, entry.position)?;
            match append_missing(log, &bytes) {
                // A stale journal file. Its batches belong to a log that has since been truncated.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    dohle_base::warn!(partition = %log.topic_partition(), %error, "ignoring journal entries that do not match the log");
                    break;
                }
                bytes => appended += bytes?,
            }
        }
        if appended > 0 {
            dohle_base::info!(partition = %log.topic_partition(), bytes = appended, log_end = %log.log_end_offset(), "recovered the end of the log from the journal");
        }
        Ok(appended)
    }
}

/// Presents the journal's copy of one log's last batches to a repair, as if it were another replica.
struct JournalSource<'a>(&'a [Journaled]);

impl ReplicaSource for JournalSource<'_> {
    /// Adds a second replica that is always unreachable. The repair then abandons no offsets, which a real replica may still have.
    fn replicas(&self) -> Vec<NodeId> {
        vec![NodeId(0), NodeId::NONE]
    }

    fn read(&self, replica: NodeId, offset: Offset) -> ReplicaAnswer {
        if replica == NodeId::NONE {
            return ReplicaAnswer::Unreachable;
        }
        let Some(entry) = self.0.iter().rfind(|entry| entry.from <= offset) else {
            return ReplicaAnswer::Absent;
        };
        let mut bytes = vec![0; entry.len];
        if read_exact_at(&*entry.file, &mut bytes, entry.position).is_err() {
            return ReplicaAnswer::Absent;
        }
        let earlier = Batches::new(&bytes)
            .map_while(Result::ok)
            .take_while(|(header, _)| header.next_offset() <= offset);
        let skipped: usize = earlier.map(|(_, batch)| batch.len()).sum();
        ReplicaAnswer::Records {
            records: bytes::Bytes::from(bytes).slice(skipped..),
            aborted: Vec::new(),
        }
    }
}

/// Repairs the damaged ranges whose batches are in the journal, before the journal is emptied.
fn repair_from_journal(log: &mut PartitionLog, entries: &[Journaled]) -> io::Result<()> {
    let first = entries.first().map_or(Offset(i64::MAX), |entry| entry.from);
    let damaged = log.damage().into_iter();
    for segment in damaged.filter(|segment| {
        segment
            .ranges
            .iter()
            .any(|range| range.has_records() && range.first >= first)
    }) {
        log.prepare_repair(segment.base_offset)?;
        log.flush_now()?;
        let Some(plan) = log.begin_repair(segment.base_offset, Offset::ZERO, None)? else {
            continue;
        };
        let repaired = plan.run(&JournalSource(entries), &mut |new| log.swap_now(new));
        log.end_repair();
        if repaired?.is_rewritten {
            dohle_base::warn!(partition = %log.topic_partition(), segment = segment.base_offset.0, "repaired damaged segment from the journal");
        }
    }
    log.restore_producers(false)
}

fn append_missing(log: &mut PartitionLog, bytes: &[u8]) -> io::Result<u64> {
    let invalid = |error| match error {
        AppendError::Disk(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    };
    let start = log.log_start_offset();
    let mut appended = 0;
    for batch in Batches::new(bytes) {
        let (header, batch) = batch.map_err(|error| invalid(error.into()))?;
        if header.last_offset() < log.log_end_offset() {
            continue;
        }
        if header.base_offset < log.log_end_offset() && log.size_bytes() == 0 {
            // The log start is inside this batch, which is missing from the log's file.
            log.begin_with(header.base_offset)?;
        }
        log.append_as_follower(batch, LeaderEpoch(i32::MAX), header.max_timestamp)
            .map_err(invalid)?;
        appended += batch.len() as u64;
    }
    log.delete_records_before(start)?;
    Ok(appended)
}

/// Empties a directory's journal. All its logs must have been flushed to their own files.
pub fn discard(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    for index in 0..2 {
        let path = path(dir, index);
        if !storage.exists(&path) {
            continue;
        }
        let file = storage.open(&path, OpenMode::Write)?;
        file.truncate(0)?;
        file.sync_data()?;
    }
    Ok(())
}
