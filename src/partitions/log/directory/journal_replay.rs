//! After a crash, appends to each log the batches that are in the journal but missing from the log.
//!
//! `LogManager` calls this for each recovered log before the log is used. Replay is idempotent. The journal is emptied after the logs have
//! flushed their own files.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::checkpoint::CLEAN_SHUTDOWN;
use super::journal::{ENTRY_HEADER_BYTES, EntryKind, JournalKey, path};
use super::journal_groups::{Group, Groups, u32_at};
use super::journal_volume;
use crate::integrity::{ReplicaAnswer, ReplicaSource};
use crate::partition::append::AppendError;
use crate::partition::flush::FlushPoint;
use crate::partition::partition_log::{PartitionLog, ReadError};
use dohle_base::cold::ColdSort;
use dohle_base::disk::is_process_limit;
use dohle_base::disk::storage::{File, OpenMode, Storage, read_exact_at};
use dohle_base::types::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId};
use dohle_protocol::record_batch::{BatchHeader, Batches, HEADER_BYTES, verify_crc};

/// The location of a log's batches in the journal.
#[derive(Debug, Clone)]
struct Journaled {
    file: Arc<dyn File>,
    position: u64,
    len: usize,
    from: Offset,
}

impl Journaled {
    fn read(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len];
        read_exact_at(&*self.file, &mut bytes, self.position).map(|()| bytes)
    }

    fn headers(&self) -> io::Result<Vec<BatchHeader>> {
        let bytes = self.read()?;
        let batches = Batches::new(&bytes).map_while(Result::ok);
        Ok(batches.map(|(header, _)| header).collect())
    }
}

/// The entries of a directory's journal, per log and in order.
#[derive(Debug, Default)]
pub struct JournalContents {
    logs: HashMap<(TopicId, PartitionId), Vec<Journaled>>,
    /// Groups are missing, and may have voided some of these entries.
    pub(super) has_gaps: bool,
}

/// Opens the files that exist.
fn open_files(storage: &dyn Storage, dir: &Path) -> io::Result<Vec<(PathBuf, Groups)>> {
    let mut opened = Vec::new();
    for path in [path(dir, 0), path(dir, 1)] {
        match storage.open(&path, OpenMode::Read) {
            Ok(file) => opened.push((path, Groups::new(file)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(opened)
}

/// Reads the durable entries of a directory's journal. A missing file has none: `LogManager::check_files` decides whether it may be missing.
pub fn read(storage: &dyn Storage, dir: &Path) -> io::Result<JournalContents> {
    let mut opened = open_files(storage, dir)?;
    let others: Vec<_> = opened
        .iter()
        .rev()
        .map(|(_, groups)| groups.generation())
        .collect();
    let (mut files, mut contents) = (Vec::new(), JournalContents::default());
    for ((path, groups), other) in opened.iter_mut().zip(others) {
        other
            .into_iter()
            .for_each(|other| groups.expect_next_to(other));
        files.extend(read_file(groups)?);
        contents.has_gaps |= groups.skipped > 0;
        // The start of the older file may be the unfinished first write of its next use.
        if groups.skipped > 0 && (groups.has_start || groups.generation() >= other) {
            dohle_base::error!(file = %path.display(), writes = groups.skipped, "the journal is damaged; records that are missing from their segments will be fetched from other replicas. Check the disk");
        }
    }
    for (path, groups) in opened {
        if files.is_empty() && groups.has_later_groups()? {
            contents.has_gaps = true;
            dohle_base::error!(file = %path.display(), "the journal is damaged at its start and cannot be replayed; records that are missing from their segments will be fetched from other replicas. Check the disk");
        }
    }
    // The older file first.
    files.cold_sort_by_key(|(generation, _)| *generation);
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

/// The entries that the next start of a stopped broker will replay.
pub(crate) fn read_unreplayed(storage: &dyn Storage, dir: &Path) -> io::Result<JournalContents> {
    match storage.exists(&dir.join(CLEAN_SHUTDOWN)) {
        true => Ok(JournalContents::default()),
        false => read(storage, dir),
    }
}

/// Whether the journal of a stopped broker's log directory may have records that the segment files lack.
pub fn has_unreplayed_journal(storage: &dyn Storage, dir: &Path) -> bool {
    let is_dangling = |file: PathBuf| {
        !storage.exists(&file) && storage.read_link(&file).is_ok_and(|link| link.is_some())
    };
    let is_empty = |journal: JournalContents| journal.logs.is_empty() && !journal.has_gaps;
    !read_unreplayed(storage, dir).is_ok_and(is_empty)
        || !storage.exists(&dir.join(CLEAN_SHUTDOWN)) && is_dangling(path(dir, 0))
}

/// `None` invalidates the log's earlier entries.
type Keyed = ((TopicId, PartitionId), Option<Journaled>);

fn read_file(groups: &mut Groups) -> io::Result<Option<(u64, Vec<Keyed>)>> {
    let mut entries = Vec::new();
    let mut generation = None;
    while let Some(group) = groups.next()? {
        generation = Some(group.generation);
        let mut at = 0;
        for _ in 0..group.entries {
            let Some((key, entry, end)) = parse_entry(&groups.file, &group, at) else {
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

    /// Only those entries of a running log that the journal still needs, because they end above its recovery point. The others may be overwritten at any time.
    pub(crate) fn unreleased(mut self, log: &PartitionLog) -> Self {
        let key = (log.topic_id(), log.topic_partition().partition);
        self.logs.retain(|other, _| *other == key);
        if let Some(entries) = self.logs.get_mut(&key) {
            let first = entries
                .iter()
                .rposition(|entry| entry.from <= log.recovery_point());
            entries.drain(..first.unwrap_or(0));
        }
        self
    }

    /// Writes the batches that precede `end` to their positions in the segment. Only for a result of `unreleased`. Stops at a gap, because only the position of
    /// `end` is known.
    pub(crate) fn write_into(&self, segment: &dyn File, end: FlushPoint) -> io::Result<()> {
        let (mut next, mut position) = (end.offset, u64::from(end.position));
        for entry in self.logs.values().flat_map(|entries| entries.iter().rev()) {
            let bytes = entry.read()?;
            // Entries overlap if a flush was abandoned after its write. The journal may also have copied a damaged length.
            let batches = Batches::new(&bytes).map_while(Result::ok);
            let earlier = batches
                .take_while(|(header, batch)| header.next_offset() <= next && verify_crc(batch));
            let (len, reached) = earlier.fold((0, None), |(len, _), (header, batch)| {
                (len + batch.len(), Some(header.next_offset()))
            });
            if reached == Some(next)
                && let Some((start, bytes)) = position.checked_sub(len as u64).zip(bytes.get(..len))
            {
                segment.write_at(&mut [IoSlice::new(bytes)], start)?;
                (next, position) = (entry.from, start);
            }
        }
        Ok(())
    }

    /// Whether the log has entries. If so, it must be flushed before the journal is emptied.
    pub fn knows(&self, log: &PartitionLog) -> bool {
        self.contains((log.topic_id(), log.topic_partition().partition))
    }

    /// Whether the log ends before one of its entries begins, so that a replay cannot complete it.
    pub(crate) fn continues_after_gap(&self, log: &PartitionLog) -> bool {
        let entries = self
            .logs
            .get(&(log.topic_id(), log.topic_partition().partition));
        entries
            .into_iter()
            .flatten()
            .any(|entry| entry.from > log.log_end_offset())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = JournalKey> {
        self.logs.keys().copied()
    }

    pub(crate) fn contains(&self, key: JournalKey) -> bool {
        self.logs.contains_key(&key)
    }

    /// The batches of each of a log's entries, in order.
    pub(crate) fn entries_of(&self, key: JournalKey) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        self.logs
            .get(&key)
            .into_iter()
            .flatten()
            .map(Journaled::read)
    }

    /// The leader epoch of a log's newest batch in the journal.
    pub(crate) fn last_epoch(&self, key: JournalKey) -> io::Result<Option<LeaderEpoch>> {
        let Some(entry) = self.logs.get(&key).and_then(|entries| entries.last()) else {
            return Ok(None);
        };
        Ok(entry.headers()?.last().map(|header| header.leader_epoch))
    }

    /// The last batch that starts before `end`, among those that a replay would append to files that end at `next`.
    pub(crate) fn last_batch_between(
        &self,
        key: JournalKey,
        mut next: Offset,
        end: Offset,
    ) -> io::Result<Option<BatchHeader>> {
        let mut last = None;
        for entry in self.logs.get(&key).into_iter().flatten() {
            if entry.from > next || next >= end {
                break;
            }
            for header in entry.headers()? {
                if (next..end).contains(&header.base_offset) {
                    next = header.next_offset();
                    last = Some(header);
                }
            }
        }
        Ok(last)
    }

    /// Like `replay`, but does not flush.
    pub(crate) fn append_to(&self, log: &mut PartitionLog) -> io::Result<u64> {
        let key = (log.topic_id(), log.topic_partition().partition);
        let Some(entries) = self.logs.get(&key) else {
            return Ok(0);
        };
        if !self.has_gaps {
            restore_damaged_epochs(log, entries)?;
        }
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
            let bytes = entry.read()?;
            if self.has_gaps && !has_matching_epochs(log, &bytes) {
                dohle_base::warn!(partition = %log.topic_partition(), "ignoring journal entries that predate a truncation");
                break;
            }
            if has_other_history(log, &bytes)? {
                dohle_base::warn!(partition = %log.topic_partition(), "ignoring journal entries, because the log has other records at their offsets; it may be an old copy");
                break;
            }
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
        ReplicaAnswer::Records(bytes::Bytes::from(bytes).slice(skipped..))
    }

    fn is_journal(&self) -> bool {
        true
    }
}

/// Recovery learns the newest epochs from the batches, so it misses the start of one in a damaged range. No repair would then accept that batch.
fn restore_damaged_epochs(log: &mut PartitionLog, entries: &[Journaled]) -> io::Result<()> {
    let ranges = log.damage().into_iter().flat_map(|segment| segment.ranges);
    for range in ranges
        .filter(|range| range.first >= log.recovery_point())
        .collect::<Vec<_>>()
    {
        let first = entries.iter().rposition(|entry| entry.from <= range.first);
        let overlapping = entries.iter().skip(first.unwrap_or(0));
        for entry in overlapping.take_while(|entry| entry.from < range.end) {
            for header in entry.headers()? {
                let (epoch, start) = (header.leader_epoch, header.base_offset);
                log.epochs_dirty |= (range.first..range.end).contains(&start)
                    && log.epochs.insert_within(epoch, start, range.end);
            }
        }
    }
    Ok(())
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

/// Whether the batches agree with the log's leader epochs where they overlap it, and continue them otherwise.
fn has_matching_epochs(log: &PartitionLog, bytes: &[u8]) -> bool {
    Batches::new(bytes)
        .map_while(Result::ok)
        .all(
            |(header, _)| match header.base_offset < log.log_end_offset() {
                true => log
                    .epoch_of(header.base_offset)
                    .is_none_or(|epoch| epoch == header.leader_epoch),
                false => log.latest_epoch() <= Some(header.leader_epoch),
            },
        )
}

/// Whether the log has a batch of an earlier epoch in place of one of these. Continuing such a log would hide its divergence from the leader.
/// The epoch cache alone is no proof, because it may have been rebuilt from a compacted log.
fn has_other_history(log: &PartitionLog, bytes: &[u8]) -> io::Result<bool> {
    for (header, _) in Batches::new(bytes).map_while(Result::ok) {
        let is_earlier =
            |epoch: Option<LeaderEpoch>| epoch.is_some_and(|epoch| epoch < header.leader_epoch);
        if header.base_offset < log.log_end_offset() && is_earlier(log.epoch_of(header.base_offset))
        {
            match stored_epoch(log, header.base_offset) {
                Ok(epoch) if is_earlier(epoch) => return Ok(true),
                Err(error) if is_process_limit(&error) => return Err(error),
                // A damaged batch proves nothing, and a failed disk fails the next step.
                Ok(_) | Err(_) => {}
            }
        }
    }
    Ok(false)
}

/// The epoch in the header of the batch that contains `offset`.
fn stored_epoch(log: &PartitionLog, offset: Offset) -> io::Result<Option<LeaderEpoch>> {
    let slice = match log.read(offset, 0, log.log_end_offset(), true) {
        Ok(Some(slice)) => slice,
        Err(ReadError::Io(error)) => return Err(error),
        // The log has no batch at this offset.
        Ok(None) | Err(_) => return Ok(None),
    };
    let mut head = [0; HEADER_BYTES];
    read_exact_at(&*slice.file, &mut head, slice.position)?;
    let stored = BatchHeader::parse(&head)
        .ok()
        .filter(|stored| stored.base_offset <= offset);
    Ok(stored.map(|stored| stored.leader_epoch))
}

fn append_missing(log: &mut PartitionLog, bytes: &[u8]) -> io::Result<u64> {
    let invalid = |error| match error {
        AppendError::Disk(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    };
    let (start, now) = (log.log_start_offset(), crate::integrity::verify::now());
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
        log.append_as_follower(batch, LeaderEpoch(i32::MAX), now)
            .map_err(invalid)?;
        appended += batch.len() as u64;
    }
    log.delete_records_before(start)?;
    Ok(appended)
}

/// Empties a directory's journal. All its logs must have been flushed to their own files.
///
/// The older file is emptied first, because the newer one may void its entries. While the clean shutdown marker exists, neither is replayed.
/// A file in a journal folder is left unchanged, and only its link is replaced.
pub fn discard(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    let is_clean = storage.exists(&dir.join(CLEAN_SHUTDOWN));
    if is_clean {
        journal_volume::relink(storage, dir, None)?;
    }
    let mut files = open_files(storage, dir)?;
    if let [(_, first), (_, second)] = files.as_mut_slice()
        && !is_clean
    {
        let (of_first, of_second) = (first.generation(), second.generation());
        if replayed_generation(first, of_second)? > replayed_generation(second, of_first)? {
            files.reverse();
        }
    }
    for (path, _) in files {
        if journal_volume::unlink(storage, &path)? {
            continue;
        }
        // Compares nothing, but collects an earlier process's write error, which would fail this start.
        storage.redo_failed_writes(&path, u64::MAX)?;
        let file = storage.open(&path, OpenMode::Write)?;
        file.truncate(0)?;
        file.sync_data()?;
    }
    Ok(())
}

/// The generation that `read` finds in a file. The first header can differ, if it is damaged or belongs to an unfinished write.
fn replayed_generation(groups: &mut Groups, other: Option<u64>) -> io::Result<Option<u64>> {
    if let Some(other) = other {
        groups.expect_next_to(other);
    }
    Ok(groups.next()?.map(|group| group.generation))
}
