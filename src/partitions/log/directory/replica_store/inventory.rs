//! Lists the partition directories of a stopped broker without opening their logs, and turns a stray back into a log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::ReplicaStore;
use super::checkpoints::LoadedCheckpoints;
use super::folders::{Named, holds_only_a_log, named};
use crate::directory::checkpoint::{
    self, CLEAN_SHUTDOWN, LEADER_EPOCHS, PARTITION_METADATA, PartitionMetadata,
};
use crate::directory::journal_replay::{self, JournalContents};
use crate::integrity::manifest::Manifest;
use crate::integrity::manifest_file::{MANIFEST, NEXT_MANIFEST, read_manifest};
use crate::integrity::window::{CHUNK_BYTES, Window};
use crate::partition::log_config::LogConfig;
use dohle_base::disk::storage::{File, OpenMode, Storage, read_exact_at, write_atomically};
use dohle_base::types::{LeaderEpoch, Offset, TopicId, TopicPartition};
use dohle_protocol::record::Records;
use dohle_protocol::record_batch::{BatchHeader, Batches, HEADER_BYTES, ensure_crc};

const FIRST_SEGMENT: &str = "00000000000000000000.log";
/// `sample_keys` reads this much of a log, and decompresses this much of a batch.
const SAMPLE_BYTES: usize = 4 << 20;

/// The directory of a log or of a stray.
#[derive(Debug, Clone)]
pub struct LogFolder {
    pub path: PathBuf,
    pub name: TopicPartition,
    /// Zero if the directory does not record it.
    pub topic_id: TopicId,
    pub last_epoch: LeaderEpoch,
    pub bytes: u64,
    pub is_stray: bool,
    /// Whether the cleaner checkpoint lists the log. That checkpoint has no entries for strays.
    pub was_compacted: bool,
    /// If false, earlier records were deleted, or are only in the object store.
    pub starts_at_zero: bool,
    segments: Vec<PathBuf>,
    /// The base offset of the first segment, even if that segment is empty.
    pub first_offset: Offset,
    /// The log directory's journal, if it has unreplayed entries of this log.
    journal: Option<Arc<JournalContents>>,
}

pub(super) fn header_at(file: &dyn File, position: u64) -> Option<BatchHeader> {
    let mut bytes = [0; HEADER_BYTES];
    read_exact_at(file, &mut bytes, position).ok()?;
    BatchHeader::parse(&bytes).ok()
}

impl LogFolder {
    /// The last batch that starts before `end`. Reads the batch headers of one segment, and the log's journal entries.
    pub fn last_batch_before(
        &self,
        storage: &dyn Storage,
        end: Offset,
    ) -> io::Result<Option<BatchHeader>> {
        let stored = self.last_segment_batch_before(storage, end)?;
        let Some(journal) = &self.journal else {
            return Ok(stored);
        };
        let next = stored.map_or(self.first_offset, |header| header.next_offset());
        let journaled =
            journal.last_batch_between((self.topic_id, self.name.partition), next, end)?;
        // A damaged journal can have entries that predate a truncation.
        let epoch = stored.map(|header| header.leader_epoch);
        Ok(journaled
            .filter(|header| Some(header.leader_epoch) >= epoch)
            .or(stored))
    }

    fn last_segment_batch_before(
        &self,
        storage: &dyn Storage,
        end: Offset,
    ) -> io::Result<Option<BatchHeader>> {
        for segment in self.segments.iter().rev() {
            let file = storage.open(segment, OpenMode::Read)?;
            let (mut position, mut last) = (0, None);
            while let Some(header) =
                header_at(&*file, position).filter(|header| header.base_offset < end)
            {
                position += header.size_in_bytes().max(HEADER_BYTES) as u64;
                last = Some(header);
            }
            if last.is_some() {
                return Ok(last);
            }
        }
        Ok(None)
    }
}

impl ReplicaStore {
    /// Like `inventory`, but includes the records that a crash has left in the journal. The broker must be stopped.
    pub fn inventory_with_journal(&self) -> io::Result<Vec<LogFolder>> {
        let journal = Arc::new(journal_replay::read_unreplayed(
            &*self.storage,
            self.path(),
        )?);
        let mut folders = self.inventory()?;
        for folder in folders.iter_mut().filter(|folder| !folder.is_stray) {
            if let Some(epoch) = journal.last_epoch((folder.topic_id, folder.name.partition))? {
                folder.last_epoch = folder.last_epoch.max(epoch);
                folder.journal = Some(Arc::clone(&journal));
            }
        }
        Ok(folders)
    }

    /// Covers only the records in segment files.
    pub fn inventory(&self) -> io::Result<Vec<LogFolder>> {
        let storage = &*self.storage;
        let checkpoints = self.read_checkpoints()?;
        let mut folders = Vec::new();
        for entry in storage
            .list(self.path())?
            .into_iter()
            .filter(|entry| entry.is_dir)
        {
            let (name, is_stray) = match named(&entry.name) {
                Named::Log(name) => (Some(name), false),
                Named::Stray => {
                    let log = entry.name.rsplit_once('.');
                    (
                        log.and_then(|(log, _)| checkpoint::parse_directory_name(log)),
                        true,
                    )
                }
                _ => (None, false),
            };
            let Some(name) = name else { continue };
            let path = self.path().join(&entry.name);
            let mut files = storage.list(&path)?;
            let manifest = read_manifest(storage, &path, false)?;
            let owner = match &manifest {
                Some(manifest) => Some(manifest.owner),
                None => checkpoint::read_intact_metadata(storage, &path)?,
            };
            if owner.is_none() && (files.is_empty() || !holds_only_a_log(&files)) {
                continue;
            }
            let owner = owner.unwrap_or_default();
            let starts_at_zero = files.iter().any(|file| file.name == FIRST_SEGMENT);
            let first_offset = files
                .iter()
                .find_map(|file| file.name.strip_suffix(".log")?.parse::<i64>().ok());
            files.retain(|file| file.name.ends_with(".log") && file.len > 0);
            let segments: Vec<PathBuf> = files.iter().map(|file| path.join(&file.name)).collect();
            let mut epochs = checkpoint::read_epochs(storage, &path.join(LEADER_EPOCHS))?;
            epochs.extend(manifest.into_iter().flat_map(|manifest| manifest.epochs));
            // A crash can leave both epoch lists incomplete. If they are empty, take the epoch from the newest segment.
            let newest = segments
                .last()
                .and_then(|path| storage.open(path, OpenMode::Read).ok());
            let newest = newest
                .filter(|_| epochs.is_empty())
                .and_then(|file| header_at(&*file, 0));
            let epochs = epochs.iter().map(|(epoch, _)| *epoch);
            let last_epoch = epochs.chain(newest.map(|header| header.leader_epoch)).max();
            folders.push(LogFolder {
                was_compacted: !is_stray
                    && checkpoints
                        .of(&name, owner.after_checkpoint)
                        .cleaned
                        .is_some(),
                topic_id: owner.topic_id,
                last_epoch: last_epoch.unwrap_or(LeaderEpoch::UNKNOWN),
                bytes: files.iter().map(|file| file.len).sum(),
                path,
                name,
                is_stray,
                starts_at_zero,
                segments,
                first_offset: Offset(first_offset.unwrap_or(0)),
                journal: None,
            });
        }
        Ok(folders)
    }

    /// Whether compaction has removed records. Reads the batch headers up to the first gap.
    pub fn has_offset_gaps(&self, folder: &LogFolder) -> io::Result<bool> {
        let mut next = None;
        for segment in &folder.segments {
            let file = self.storage.open(segment, OpenMode::Read)?;
            let mut position = 0;
            while let Some(header) = header_at(&*file, position) {
                let is_thinned = (1..=header.last_offset_delta).contains(&header.records_count);
                if is_thinned || next.is_some_and(|next| header.base_offset > next) {
                    return Ok(true);
                }
                next = Some(header.next_offset());
                position += header.size_in_bytes().max(HEADER_BYTES) as u64;
            }
            if position < file.len()? {
                // A gap after a damaged batch is no evidence of compaction.
                next = None;
            }
        }
        Ok(false)
    }

    /// Calls `visit` with the keys of the log's first records. Skips damaged batches and transaction markers.
    pub fn sample_keys(&self, folder: &LogFolder, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        let mut remaining = SAMPLE_BYTES;
        for segment in &folder.segments {
            let file = self.storage.open(segment, OpenMode::Read)?;
            let mut bytes = vec![0; file.len()?.min(remaining as u64) as usize];
            read_exact_at(&*file, &mut bytes, 0)?;
            remaining -= bytes.len();
            for (header, batch) in Batches::new(&bytes).map_while(Result::ok) {
                if !header.is_control()
                    && ensure_crc(batch).is_ok()
                    && let Ok(records) = Records::new(batch, SAMPLE_BYTES)
                {
                    let records = records.iter().map_while(Result::ok);
                    records.filter_map(|record| record.key).for_each(&mut visit);
                }
            }
        }
        Ok(())
    }

    /// Calls `visit` with the key and value of each record, including those in the journal. Skips damaged batches and transaction markers.
    pub fn visit_records(
        &self,
        folder: &LogFolder,
        mut visit: impl FnMut(Option<&[u8]>, Option<&[u8]>),
    ) -> io::Result<()> {
        let mut next = Offset::ZERO;
        let mut visit_batches = |bytes: &[u8]| {
            for (header, batch) in Batches::new(bytes).map_while(Result::ok) {
                if header.base_offset >= next
                    && !header.is_control()
                    && ensure_crc(batch).is_ok()
                    && let Ok(records) = Records::new(batch, SAMPLE_BYTES)
                {
                    next = header.next_offset();
                    records
                        .iter()
                        .map_while(Result::ok)
                        .for_each(|record| visit(record.key, record.value));
                }
            }
        };
        for segment in &folder.segments {
            let file = self.storage.open(segment, OpenMode::Read)?;
            let (mut window, mut position) = (Window::new(Some(&*file), u32::MAX, CHUNK_BYTES)?, 0);
            while let Some(header) = window.header(position)? {
                let len = header.size_in_bytes().max(HEADER_BYTES) as u32;
                visit_batches(window.bytes(position, len)?.unwrap_or_default());
                position = position.saturating_add(len);
            }
        }
        let key = (folder.topic_id, folder.name.partition);
        for bytes in folder
            .journal
            .iter()
            .flat_map(|journal| journal.entries_of(key))
        {
            visit_batches(&bytes?);
        }
        Ok(())
    }

    /// Makes the next start recover all logs, as after a crash.
    pub(super) fn remove_clean_marker(&self) -> io::Result<()> {
        let (storage, dir) = (&*self.storage, self.path());
        let marker = dir.join(CLEAN_SHUTDOWN);
        if storage.exists(&marker) {
            journal_replay::discard(storage, dir)?;
            storage.remove_file(&marker)?;
            storage.sync_dir(dir)?;
        }
        Ok(())
    }

    pub(super) fn replace_manifest(&self, path: &Path, manifest: &Manifest) -> io::Result<()> {
        // `read_manifest` prefers this file, so it is replaced first.
        let next = path.join(NEXT_MANIFEST);
        write_atomically(&*self.storage, &next, &manifest.encode())?;
        self.storage.rename(&next, &path.join(MANIFEST))
    }

    /// Copies the log start offset of a closed log from the checkpoint to its manifest, before the checkpoint stops applying to it.
    pub(super) fn keep_log_start(
        &self,
        path: &Path,
        name: &TopicPartition,
        checkpoints: &LoadedCheckpoints,
    ) -> io::Result<()> {
        let manifest = match read_manifest(&*self.storage, path, false)? {
            Some(manifest) => manifest,
            None => {
                // A log gets its manifest no later than at its first roll. An empty one would mark closed segments as not durable.
                let files = self.storage.list(path)?;
                let segments = files.iter().filter(|file| file.name.ends_with(".log"));
                let owner = checkpoint::read_intact_metadata(&*self.storage, path)?;
                let Some(owner) = owner.filter(|_| segments.count() == 1) else {
                    return Ok(());
                };
                Manifest {
                    owner,
                    log_start: Offset::ZERO,
                    epochs: Vec::new(),
                    segments: Vec::new(),
                    replacement: None,
                }
            }
        };
        let log_start = checkpoints
            .of(name, manifest.owner.after_checkpoint)
            .log_start;
        match log_start > manifest.log_start {
            true => self.replace_manifest(
                path,
                &Manifest {
                    log_start,
                    ..manifest
                },
            ),
            false => Ok(()),
        }
    }

    /// Makes the directory the log of `name`, in the topic `topic_id`. The next start recovers it, as after a crash.
    pub fn reinstate(
        &self,
        folder: &LogFolder,
        name: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
    ) -> io::Result<()> {
        // Journal entries are keyed by topic id, so the next start would not find them under a new id.
        if let Some(journal) = &folder.journal {
            self.replay_into(&folder.path, &folder.name, journal, config)?;
        }
        let (storage, dir) = (&*self.storage, self.path());
        self.remove_clean_marker()?;
        let checkpoints = self.read_checkpoints()?;
        if !folder.is_stray {
            self.keep_log_start(&folder.path, &folder.name, &checkpoints)?;
        }
        // The checkpoints may have entries of another log with this name.
        let after_checkpoint = checkpoints.last_number();
        let owner = PartitionMetadata {
            topic_id,
            after_checkpoint,
        };
        if let Some(mut manifest) = read_manifest(storage, &folder.path, false)? {
            manifest.owner = owner;
            self.replace_manifest(&folder.path, &manifest)?;
        }
        write_atomically(
            storage,
            &folder.path.join(PARTITION_METADATA),
            owner.to_string().as_bytes(),
        )?;
        storage.rename(
            &folder.path,
            &dir.join(format!("{}-{}", name.topic, name.partition)),
        )?;
        storage.sync_dir(dir)
    }
}
