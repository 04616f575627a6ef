//! Partition directories that the broker may not change, for example because they are immutable or a mount point. Each costs only its own replica.
//!
//! A log that startup cannot recover stays closed and keeps its checkpoint entries. A deleted log that cannot be renamed is renamed later. Until then,
//! no new log takes either name, and the log directory is not marked as clean.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::ReplicaStore;
use super::checkpoints::{CheckpointDraft, CheckpointedOffsets};
use super::folders::{DELETE_SUFFIX, retired_name};
use super::inventory::header_at;
use crate::directory::journal_replay::JournalContents;
use crate::directory::log_manager::{LogManager, OpenError};
use dohle_base::disk::is_path_error;
use dohle_base::disk::storage::{OpenMode, read_exact_at};
use dohle_base::types::{TimestampMs, TopicId, TopicPartition};
use dohle_protocol::record_batch::{Batches, HEADER_BYTES};

/// A log that startup has found.
#[derive(Debug, Clone)]
pub(super) struct StoredLog {
    pub name: TopicPartition,
    pub topic_id: TopicId,
    pub path: PathBuf,
    pub offsets: CheckpointedOffsets,
}

impl StoredLog {
    fn is_future(&self) -> bool {
        !self.path.ends_with(self.name.to_string())
    }
}

#[derive(Debug, Default)]
pub(super) struct BlockedLogs {
    unopened: Vec<StoredLog>,
    /// The directories of deleted logs, each with the time at which its files may be removed.
    unrenamed: BTreeMap<PathBuf, (TopicPartition, TimestampMs)>,
}

impl BlockedLogs {
    pub fn has_due_renames(&self, now: TimestampMs) -> bool {
        self.unrenamed.values().any(|(_, due)| *due <= now)
    }
}

fn not_recovered(log: &StoredLog) -> io::Error {
    let message = format!(
        "{} could not be opened at startup. Make the directory writable and its files available, and restart the broker",
        log.path.display()
    );
    io::Error::new(io::ErrorKind::ResourceBusy, message)
}

impl ReplicaStore {
    /// Continues the startup without a log, if the error concerns only its directory. Startup empties the journal, so the log's own files must
    /// have all of its entries.
    pub(super) fn skip_log(
        &self,
        log: StoredLog,
        journal: &JournalContents,
        error: io::Error,
    ) -> Result<(), OpenError> {
        // The first error is the one to report.
        if !is_path_error(&error) || !self.sync_journaled(&log, journal).unwrap_or(false) {
            return Err(OpenError::at(&log.path)(error));
        }
        dohle_base::error!(dir = %log.path.display(), %error, "cannot open a log; its replica is offline. Make the directory writable and its files available, and restart the broker");
        self.blocked.lock().unopened.push(log);
        Ok(())
    }

    /// Returns whether a log's segments have all of its journaled batches, and makes those durable. Changes no file.
    fn sync_journaled(&self, log: &StoredLog, journal: &JournalContents) -> io::Result<bool> {
        let mut missing = BTreeMap::new();
        for entry in journal.entries_of((log.topic_id, log.name.partition)) {
            for (header, batch) in Batches::new(&entry?).map_while(Result::ok) {
                if header.next_offset() > log.offsets.recovery_point.max(log.offsets.log_start) {
                    missing.insert(header.base_offset, (batch.len(), crc32c::crc32c(batch)));
                }
            }
        }
        if missing.is_empty() {
            return Ok(self.dir.is_online());
        }
        let files = self.storage.list(&log.path)?;
        for segment in files
            .iter()
            .rev()
            .filter(|file| file.name.ends_with(".log"))
        {
            let path = log.path.join(&segment.name);
            self.storage.redo_failed_writes(&path, 0)?;
            let (file, mut position) = (self.storage.open(&path, OpenMode::Read)?, 0);
            while let Some(header) = header_at(&*file, position) {
                if let Some((len, crc)) = missing.get(&header.base_offset).copied() {
                    let mut batch = vec![0; len];
                    read_exact_at(&*file, &mut batch, position)?;
                    if crc32c::crc32c(&batch) == crc {
                        missing.remove(&header.base_offset);
                    }
                }
                position += header.size_in_bytes().max(HEADER_BYTES) as u64;
            }
            file.sync_data()?;
            if missing.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn unopened_logs(&self) -> Vec<StoredLog> {
        self.blocked.lock().unopened.clone()
    }

    /// A future replica has no entries of its own.
    pub(super) fn add_unopened(&self, draft: &mut CheckpointDraft) {
        for log in self.unopened_logs() {
            if !log.is_future() {
                draft.add_stored(&log.name, log.topic_id, log.offsets);
            }
        }
    }

    pub(super) fn rename_later(&self, path: &Path, name: &TopicPartition, remove_at: TimestampMs) {
        let unrenamed = &mut self.blocked.lock().unrenamed;
        unrenamed.insert(path.to_owned(), (name.clone(), remove_at));
    }

    /// Fails while a blocked log has this path.
    pub(super) fn release_path(&self, path: &Path) -> io::Result<()> {
        // Held during the rename, so that a second caller cannot rename the log that the first one creates.
        let _renaming = self.renaming.lock();
        let blocked = self.blocked.lock();
        if let Some(log) = blocked.unopened.iter().find(|log| log.path == path) {
            return Err(not_recovered(log));
        }
        let Some((name, remove_at)) = blocked.unrenamed.get(path).cloned() else {
            return Ok(());
        };
        drop(blocked);
        let to = self.path().join(retired_name(&name, DELETE_SUFFIX));
        match self.storage.rename(path, &to) {
            Ok(()) => self.doomed.lock().folders.push((to, remove_at)),
            // The operator has removed the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.blocked.lock().unrenamed.remove(path);
        Ok(())
    }

    /// Returns the first error, after trying every directory.
    pub(super) fn retry_renames(&self) -> io::Result<()> {
        let paths: Vec<PathBuf> = self.blocked.lock().unrenamed.keys().cloned().collect();
        let renamed: Vec<_> = paths.iter().map(|path| self.release_path(path)).collect();
        renamed.into_iter().collect()
    }

    /// Fails if the directory has a log that was not closed, which the next startup must recover.
    pub(crate) fn check_all_closed(&self) -> io::Result<()> {
        self.retry_renames()?;
        let blocked = self.blocked.lock();
        blocked
            .unopened
            .first()
            .map(not_recovered)
            .map_or(Ok(()), Err)
    }
}

impl LogManager {
    /// Fails if startup has found this replica's log, but could not open it. An empty log must not replace it.
    pub fn check_opened(&self, name: &TopicPartition, topic_id: TopicId) -> io::Result<()> {
        let mut unopened = self.stores().iter().flat_map(ReplicaStore::unopened_logs);
        let own =
            unopened.find(|log| log.name == *name && log.topic_id == topic_id && !log.is_future());
        own.map_or(Ok(()), |log| Err(not_recovered(&log)))
    }
}
