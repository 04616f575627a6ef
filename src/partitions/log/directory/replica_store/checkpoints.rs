//! The four offset checkpoints of a log directory, and how each entry is matched to the right log.
//!
//! Kafka's checkpoints identify partitions by name, but a name can be reused by another topic or by a replica that left and came back. So all
//! checkpoints in a directory are numbered from one counter. When a log is created or reset, it stores the counter's value in `partition.metadata`.
//! Entries in earlier checkpoints do not apply to that log, so deleting a log needs no checkpoint write. A checkpoint takes its number before the
//! offsets are collected, so a log created during collection does not inherit its predecessor's entry.
//!
//! A checkpoint without a number, such as Kafka's, was kept accurate by its writer. It is trusted, and numbered at startup.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::ReplicaStore;
use super::checkpoint_changes::{Changes, apply_changes};
use crate::directory::checkpoint::{self, Offsets};
use crate::partition::partition_log::PartitionLog;
use dohle_base::disk::log_dir_storage::is_disk_full;
use dohle_base::types::{LeaderEpoch, Offset, TopicId, TopicPartition};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CheckpointKind {
    RecoveryPoint,
    HighWatermark,
    LogStartOffset,
    /// The offsets up to which logs have been compacted.
    Cleaner,
}

impl CheckpointKind {
    pub const ALL: [CheckpointKind; 4] = [
        CheckpointKind::RecoveryPoint,
        CheckpointKind::HighWatermark,
        CheckpointKind::LogStartOffset,
        CheckpointKind::Cleaner,
    ];

    pub(super) fn file_name(self) -> &'static str {
        match self {
            CheckpointKind::RecoveryPoint => checkpoint::RECOVERY_POINTS,
            CheckpointKind::HighWatermark => checkpoint::HIGH_WATERMARKS,
            CheckpointKind::LogStartOffset => checkpoint::LOG_START_OFFSETS,
            CheckpointKind::Cleaner => checkpoint::CLEANER_OFFSETS,
        }
    }
}

/// The prefix of the topic name in the high watermark checkpoint lines that hold a topic's `fingerprint`.
const TOPIC_ID: &str = "#id:";
/// The prefix of the lines that hold the leader epoch of a log's last committed record, unless it is 0.
const COMMITTED_EPOCH: &str = "#id:epoch:";

/// A line of the recovery point checkpoint that validates `required.files`. See `missing_files`.
const LISTS_JOURNAL: &str = "#id:required:files";

fn lists_journal_key() -> TopicPartition {
    TopicPartition::new(LISTS_JOURNAL, 0)
}

/// The part of a topic id that fits in an offset field.
pub(super) fn fingerprint(topic: TopicId) -> Offset {
    let (high, low) = topic.0.as_u64_pair();
    Offset(((high ^ low) >> 1).cast_signed())
}

/// The committed offset of a missing log, and its topic's fingerprint if the checkpoint has one.
pub(super) type Vanished = (Offset, Option<Offset>);

fn fingerprint_key(topic: &str) -> TopicPartition {
    TopicPartition::new(format!("{TOPIC_ID}{topic}"), 0)
}

fn epoch_key(name: &TopicPartition) -> TopicPartition {
    TopicPartition::new(format!("{COMMITTED_EPOCH}{}", name.topic), name.partition.0)
}

/// The epoch of the log's last record below `end`.
fn last_epoch_below(log: &PartitionLog, end: Offset) -> Option<LeaderEpoch> {
    log.epoch_of(end.min(log.log_end_offset()).plus(-1))
}

/// The number of a directory's last checkpoint.
#[derive(Debug, Default)]
pub(crate) struct CheckpointCount(AtomicU64);

impl CheckpointCount {
    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn now(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub(super) fn resume_from(&self, number: u64) {
        self.0.fetch_max(number, Ordering::SeqCst);
    }
}

/// Identifies one incarnation of a log, by the checkpoint after which it was created or reset.
#[derive(Debug, Default, Clone)]
pub struct LogIncarnation {
    /// Checkpoints up to this number do not apply to the log.
    pub(crate) after_checkpoint: u64,
    /// `None` for a log that no log directory manages.
    count: Option<Arc<CheckpointCount>>,
}

impl LogIncarnation {
    pub(super) fn new(count: &Arc<CheckpointCount>) -> Self {
        Self::since(count.now(), count)
    }

    pub(super) fn since(after_checkpoint: u64, count: &Arc<CheckpointCount>) -> Self {
        Self {
            after_checkpoint,
            count: Some(Arc::clone(count)),
        }
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.count.is_some()
    }

    /// A new incarnation that starts now, or `None` if no checkpoint can refer to the current one.
    pub fn next(&self) -> Option<Self> {
        let count = self.count.as_ref()?;
        (count.now() > self.after_checkpoint).then(|| Self::new(count))
    }
}

/// The checkpointed offsets of one log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct CheckpointedOffsets {
    pub(super) recovery_point: Offset,
    pub(super) high_watermark: Offset,
    pub(super) log_start: Offset,
    pub(super) cleaned: Option<Offset>,
}

/// The checkpoints that startup found in a directory.
#[derive(Debug)]
pub(super) struct LoadedCheckpoints(BTreeMap<CheckpointKind, Offsets>);

impl LoadedCheckpoints {
    pub(super) fn last_number(&self) -> u64 {
        let numbers = self.0.values().filter_map(|offsets| offsets.number);
        numbers.max().unwrap_or(0)
    }

    /// The offsets of the log that has had this name since checkpoint `after_checkpoint`.
    pub(super) fn of(&self, name: &TopicPartition, after_checkpoint: u64) -> CheckpointedOffsets {
        let report = |kind| {
            let offsets = self.0.get(&kind)?;
            let is_of_it = offsets.number.is_none_or(|at| at > after_checkpoint);
            offsets.by_name.get(name).copied().filter(|_| is_of_it)
        };
        let cleaned = report(CheckpointKind::Cleaner);
        CheckpointedOffsets {
            // The recovery point is at least the cleaner's checkpoint, because only flushed data is ever cleaned.
            recovery_point: report(CheckpointKind::RecoveryPoint)
                .max(cleaned)
                .unwrap_or_default(),
            high_watermark: report(CheckpointKind::HighWatermark).unwrap_or_default(),
            log_start: report(CheckpointKind::LogStartOffset).unwrap_or_default(),
            cleaned,
        }
    }

    /// The logs that had committed records, by name. Without a high watermark checkpoint, all flushed records may have been committed.
    pub(super) fn committed(&self) -> impl Iterator<Item = (&TopicPartition, &Offset)> {
        let kind = match self.is_readable(CheckpointKind::HighWatermark) {
            true => CheckpointKind::HighWatermark,
            false => CheckpointKind::RecoveryPoint,
        };
        let all = self
            .0
            .get(&kind)
            .into_iter()
            .flat_map(|offsets| &offsets.by_name);
        all.filter(|(name, offset)| offset.0 > 0 && !name.topic.starts_with(TOPIC_ID))
    }

    /// Whether `high_watermark` was checkpointed for a later leader epoch than the log has at that offset. The log is then an old copy, or has lost
    /// that epoch, and its last records may have been replaced since.
    pub(super) fn is_of_later_epoch(&self, log: &PartitionLog, high_watermark: Offset) -> bool {
        let found = last_epoch_below(log, high_watermark);
        let checkpointed = || {
            let offsets = self.0.get(&CheckpointKind::HighWatermark)?;
            offsets.by_name.get(&epoch_key(log.topic_partition()))
        };
        high_watermark > log.log_start_offset()
            && found.is_some_and(|found| checkpointed().is_some_and(|at| at.0 > found.0.into()))
    }

    /// Whether any log with this name has an entry.
    pub(super) fn has_high_watermark(&self, name: &TopicPartition) -> bool {
        let offsets = self.0.get(&CheckpointKind::HighWatermark);
        offsets.is_some_and(|offsets| offsets.by_name.contains_key(name))
    }

    pub(super) fn fingerprint(&self, topic: &str) -> Option<Offset> {
        let offsets = self.0.get(&CheckpointKind::HighWatermark)?;
        offsets.by_name.get(&fingerprint_key(topic)).copied()
    }

    /// Whether this checkpoint could be read: it has a number or, since Kafka writes none, at least one entry.
    pub(super) fn is_readable(&self, kind: CheckpointKind) -> bool {
        let offsets = self.0.get(&kind);
        offsets.is_some_and(|offsets| offsets.number.is_some() || !offsets.by_name.is_empty())
    }

    /// Whether the last recovery point checkpoint was written by a release that does not maintain `required.files`.
    pub(super) fn is_of_earlier_release(&self) -> bool {
        let kind = CheckpointKind::RecoveryPoint;
        let has_line = |offsets: &Offsets| offsets.by_name.contains_key(&lists_journal_key());
        self.is_readable(kind) && !self.0.get(&kind).is_some_and(has_line)
    }

    /// Whether this checkpoint exists but has no number.
    pub(super) fn is_unnumbered(&self, kind: CheckpointKind) -> bool {
        let offsets = self.0.get(&kind);
        offsets.is_some_and(|offsets| offsets.number.is_none() && !offsets.by_name.is_empty())
    }
}

/// A checkpoint that is being built.
#[derive(Debug)]
pub struct CheckpointDraft {
    kind: CheckpointKind,
    number: u64,
    offsets: Vec<(TopicPartition, Offset)>,
    /// For a high watermark checkpoint, the topics that have committed records.
    topics: HashMap<TopicId, Arc<str>>,
    epochs: Vec<(TopicPartition, LeaderEpoch)>,
    /// A hash of the logs and offsets that does not depend on their order.
    digest: u64,
    /// The checkpoint's number is high enough to apply to every log in it.
    pub(super) is_trusted: bool,
}

impl CheckpointDraft {
    pub(super) fn new(kind: CheckpointKind, number: u64) -> Self {
        Self {
            kind,
            number,
            offsets: Vec::new(),
            topics: HashMap::new(),
            epochs: Vec::new(),
            digest: 0,
            is_trusted: true,
        }
    }

    pub fn kind(&self) -> CheckpointKind {
        self.kind
    }

    pub(super) fn logs(&self) -> usize {
        self.offsets.len()
    }

    pub(super) fn into_entries(mut self) -> Vec<(TopicPartition, Offset)> {
        let topics = self
            .topics
            .into_iter()
            .map(|(id, name)| (fingerprint_key(&name), fingerprint(id)));
        self.offsets.extend(topics);
        let epochs = self.epochs.iter();
        self.offsets
            .extend(epochs.map(|(name, epoch)| (epoch_key(name), Offset(epoch.0.into()))));
        self.offsets
    }

    /// Keeps the high watermark of a missing log, and its topic's fingerprint.
    pub(super) fn add_missing(&mut self, name: &TopicPartition, (committed, topic): Vanished) {
        if self.kind == CheckpointKind::HighWatermark {
            self.offsets.push((name.clone(), committed));
            self.offsets
                .extend(topic.map(|topic| (fingerprint_key(&name.topic), topic)));
        }
    }

    /// Keeps the entry of a log that is not open.
    pub(super) fn add_stored(
        &mut self,
        name: &TopicPartition,
        topic_id: TopicId,
        stored: CheckpointedOffsets,
    ) {
        let CheckpointedOffsets {
            recovery_point,
            high_watermark,
            log_start,
            cleaned,
        } = stored;
        let offset = match self.kind {
            CheckpointKind::RecoveryPoint => Some(recovery_point),
            CheckpointKind::HighWatermark => {
                self.topics.insert(topic_id, Arc::clone(&name.topic));
                Some(high_watermark)
            }
            CheckpointKind::LogStartOffset => Some(log_start),
            CheckpointKind::Cleaner => cleaned,
        };
        self.offsets
            .extend(offset.map(|offset| (name.clone(), offset)));
    }

    /// Adds a log's offset. For a future replica, only the log start is stored, because it is fully recovered after a crash.
    pub fn add(&mut self, log: &PartitionLog, high_watermark: Offset) {
        let offset = match self.kind {
            // A log start of 0 is the default, and is omitted.
            CheckpointKind::LogStartOffset => {
                Some(log.log_start_for_checkpoint()).filter(|start| start.0 > 0)
            }
            _ if log.is_future() => None,
            CheckpointKind::RecoveryPoint => Some(log.recovery_point()),
            CheckpointKind::HighWatermark => Some(high_watermark),
            CheckpointKind::Cleaner => log.storable_cleaner_checkpoint(),
        };
        let Some(offset) = offset else {
            return;
        };
        let name = log.topic_partition();
        let mut hasher = DefaultHasher::new();
        let life = log.incarnation.after_checkpoint;
        (log.topic_id(), name.partition, life, offset).hash(&mut hasher);
        self.digest = self.digest.wrapping_add(hasher.finish());
        // A log that was created while the draft was being built ignores this checkpoint, and needs another one.
        self.is_trusted &= life < self.number;
        self.offsets.push((name.clone(), offset));
        if self.kind == CheckpointKind::HighWatermark && offset.0 > 0 {
            self.topics
                .entry(log.topic_id())
                .or_insert_with(|| Arc::clone(&name.topic));
            let epoch = last_epoch_below(log, offset).filter(|epoch| epoch.0 > 0);
            self.epochs.extend(epoch.map(|epoch| (name.clone(), epoch)));
        }
    }
}

/// The checkpoints that this process has written. Locked while a checkpoint is built and written, so that an older one never overwrites a newer one.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) files: HashMap<CheckpointKind, WrittenFile>,
    pub(super) last_number: u64,
}

#[derive(Debug)]
pub(super) struct WrittenFile {
    pub(super) number: u64,
    /// The digest and the entry count.
    digest: (u64, usize),
    /// `ReplicaStore::removals` before the logs were gathered.
    pub(super) removals: u64,
    pub(super) changes: Changes,
}

impl ReplicaStore {
    pub(super) fn read_checkpoints(&self) -> io::Result<LoadedCheckpoints> {
        let mut found = LoadedCheckpoints(BTreeMap::new());
        for kind in CheckpointKind::ALL {
            let path = self.path().join(kind.file_name());
            let offsets = checkpoint::read_offsets(&*self.storage, &path)?;
            found.0.insert(kind, offsets);
        }
        let copy = checkpoint::read_offsets(
            &*self.storage,
            &self.path().join(checkpoint::LOG_START_OFFSETS_COPY),
        )?;
        let starts = found.0.entry(CheckpointKind::LogStartOffset).or_default();
        // A checkpoint without a number was written by Kafka, which does not maintain the second copy.
        let is_kafkas = starts.number.is_none() && !starts.by_name.is_empty();
        if copy.number > starts.number && !is_kafkas {
            *starts = copy;
        }
        for (kind, offsets) in &mut found.0 {
            let number =
                apply_changes(&*self.storage, &self.path().join(kind.file_name()), offsets)?;
            // The number must not be reused, even if its checkpoint is lost.
            self.count.resume_from(number);
        }
        Ok(found)
    }

    /// Writes a checkpoint unless it is unchanged. With many idle partitions, rewriting unchanged checkpoints would be most of a node's work.
    /// `gather` adds every log of the directory.
    pub fn checkpoint(
        &self,
        kind: CheckpointKind,
        gather: impl FnOnce(&mut CheckpointDraft),
    ) -> io::Result<()> {
        self.losses.flush()?;
        let mut written = self.written.lock();
        let removals = self.removals.load(Ordering::SeqCst);
        let mut draft = CheckpointDraft::new(kind, self.count.next());
        self.add_unopened(&mut draft);
        gather(&mut draft);
        let digest = (draft.digest, draft.offsets.len());
        if let Some(file) = written.files.get_mut(&kind)
            && file.digest == digest
            && file.changes.is_empty()
        {
            file.removals = removals;
            return Ok(());
        }
        let (number, is_trusted) = (draft.number, draft.is_trusted);
        let mut offsets = Offsets {
            number: Some(number),
            by_name: BTreeMap::from_iter(draft.into_entries()),
        };
        if kind == CheckpointKind::RecoveryPoint {
            offsets.by_name.insert(lists_journal_key(), Offset::ZERO);
        }
        let path = self.path().join(kind.file_name());
        written.files.remove(&kind);
        checkpoint::write_offsets(&*self.storage, &path, &offsets)?;
        if kind == CheckpointKind::LogStartOffset {
            let copy = self.path().join(checkpoint::LOG_START_OFFSETS_COPY);
            checkpoint::write_offsets(&*self.storage, &copy, &offsets)?;
        }
        written.last_number = number;
        self.remove_changes(kind)?;
        if is_trusted {
            written.files.insert(
                kind,
                WrittenFile {
                    number,
                    digest,
                    removals,
                    changes: Changes::default(),
                },
            );
        }
        Ok(())
    }

    /// Like `checkpoint`, for a file whose current contents must not survive. On a full disk, the file is deleted instead, provided that
    /// startup can reconstruct its contents.
    pub(super) fn correct_checkpoint(
        &self,
        kind: CheckpointKind,
        gather: impl FnOnce(&mut CheckpointDraft),
    ) -> io::Result<()> {
        // The old file may be the only evidence of a loss that is not stored yet.
        self.losses.flush()?;
        match self.checkpoint(kind, gather) {
            Err(error) if is_disk_full(&error) && kind != CheckpointKind::LogStartOffset => {
                let mut written = self.written.lock();
                written.files.remove(&kind);
                let path = self.path().join(kind.file_name());
                if self.storage.exists(&path) {
                    self.storage.remove_file(&path)?;
                }
                self.storage.sync_dir(self.path())
            }
            done => done,
        }
    }
}
