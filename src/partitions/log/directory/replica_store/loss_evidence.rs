//! The signs of lost records that startup finds in a log directory. `losses` keeps them across a restart.

use std::collections::HashSet;
use std::io;
use std::sync::atomic::Ordering;

use super::checkpoints::{CheckpointKind, LoadedCheckpoints, fingerprint};
use super::losses::Loss;
use super::{FoundLog, ReplicaStore};
use crate::directory::journal_replay::JournalContents;
use crate::partition::partition_log::PartitionLog;
use dohle_base::types::{Offset, TopicId, TopicPartition};

impl ReplicaStore {
    /// Must be called before the journal is emptied and the checkpoints are rewritten.
    pub(super) fn record_losses(
        &self,
        checkpoints: &LoadedCheckpoints,
        logs: &[FoundLog],
        journal: &JournalContents,
        clean: bool,
    ) -> io::Result<()> {
        self.record_journal_loss()?;
        let key = |found: &FoundLog| (found.log.topic_id(), found.log.topic_partition().partition);
        let current = || logs.iter().filter(|found| !found.is_future);
        let of_found = current().filter_map(|found| {
            Some((
                Some(key(found)),
                loss_of(found, checkpoints, journal, clean)?,
            ))
        });
        // A log with journal entries had a durable directory. It may also have been deleted or moved since.
        let mut missing: HashSet<_> = journal.keys().collect();
        current().for_each(|found| _ = missing.remove(&key(found)));
        for log in self.unopened_logs() {
            missing.remove(&(log.topic_id, log.name.partition));
        }
        let of_missing = missing.into_iter().map(|key| (Some(key), Loss::Possible));
        self.losses.record_at_startup(of_found.chain(of_missing))
    }

    /// Whether a log that is missing may have had records here without `vanished_of` knowing it.
    pub fn lacks_high_watermarks(&self) -> bool {
        self.lacks_high_watermarks.load(Ordering::Relaxed)
    }

    /// Creates the high watermark checkpoint if there is none, so that its absence means that it was deleted. Record the missing logs first.
    pub fn create_high_watermarks(&self) -> io::Result<()> {
        match self.lacks_high_watermarks.swap(false, Ordering::Relaxed) {
            true => self.checkpoint(CheckpointKind::HighWatermark, |_| {}),
            false => Ok(()),
        }
    }

    pub(super) fn note_vanished(&self, found: &LoadedCheckpoints, logs: &[FoundLog], clean: bool) {
        let is_readable = found.is_readable(CheckpointKind::HighWatermark);
        self.lacks_high_watermarks
            .store(!is_readable, Ordering::Relaxed);
        let unopened = self.unopened_logs();
        let existing: HashSet<_> = logs
            .iter()
            .map(|opened| opened.log.topic_partition())
            .chain(unopened.iter().map(|log| &log.name))
            .collect();
        let gone = found
            .committed()
            .filter(|(name, _)| !existing.contains(name));
        // Remember the missing logs. After a crash, keep only those with a topic fingerprint, because the name may belong to another topic by now.
        let gone = gone.map(|(name, at)| (name.clone(), (*at, found.fingerprint(&name.topic))));
        *self.vanished.lock() = gone
            .filter(|(_, (_, topic))| clean || topic.is_some())
            .collect();
    }

    /// The committed offset of a log that the previous process had in this directory, but that startup did not find.
    pub fn vanished(&self, name: &TopicPartition) -> Option<Offset> {
        self.vanished
            .lock()
            .get(name)
            .map(|(committed, _)| *committed)
    }

    /// Like `vanished`, but after any kind of shutdown. Ignores a missing log of another topic with the same name.
    pub fn vanished_of(&self, name: &TopicPartition, topic: TopicId) -> Option<Offset> {
        let (committed, known) = self.vanished.lock().get(name).copied()?;
        known
            .is_none_or(|known| known == fingerprint(topic))
            .then_some(committed)
    }
}

fn loss_of(
    found: &FoundLog,
    checkpoints: &LoadedCheckpoints,
    journal: &JournalContents,
    clean: bool,
) -> Option<Loss> {
    let log = &found.log;
    if found.is_short() {
        return Some(Loss::Certain(found.high_watermark));
    }
    // These signs can be harmless. A crash during a truncation leaves a gap before the journal's entries, and rebuilt epochs may lack a compacted one.
    // The manifest restores a damaged log only up to its last update, and a repair would hide that more is missing.
    let is_possible = journal.continues_after_gap(log)
        || found.lacks_committed_epoch(checkpoints)
        || !clean && ends_in_damage(log);
    is_possible.then_some(Loss::Possible)
}

fn ends_in_damage(log: &PartitionLog) -> bool {
    let mut ranges = log.damage().into_iter().flat_map(|segment| segment.ranges);
    ranges.any(|range| range.has_records() && range.end >= log.log_end_offset())
}
