//! Persists offset checkpoints and log truncations in the log directories of a running node.
//!
//! Owned by `Partitions`. Called by the maintenance thread, the log cleaner, code that truncates logs, and shutdown. The files belong to
//! each directory's `ReplicaStore`.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::partition::Partition;
use crate::partitions::Partitions;
use dohle_base::parallel;
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};
use dohle_log::{CheckpointDraft, CheckpointKind, CutLog, LogTask, MANY_LOGS, ReplicaStore};
use dohle_partition_logic::fetcher::{FollowedPartition, Position};

/// The number of logs that are reset concurrently. Each waits for the disk several times.
const BEGINNING_THREADS: usize = 8;
/// The number of resume points that share a checkpoint. Each keeps up to four files open.
const RESUME_POINTS_AT_ONCE: usize = 16;

/// A log that must be discarded, and the leader's log start offset at which to restart it.
#[derive(Debug, Clone)]
pub struct Beginning {
    pub partition: Arc<Partition>,
    /// The epoch in which the leader reported this.
    pub leader_epoch: LeaderEpoch,
    pub offset: Offset,
}

fn gather_from(partitions: &[Arc<Partition>], store: &ReplicaStore, draft: &mut CheckpointDraft) {
    // Recovery rebuilds the other offsets of a failed log, but would serve its deleted records again.
    let includes_failed = draft.kind() == CheckpointKind::LogStartOffset;
    for partition in partitions {
        if Arc::ptr_eq(&partition.dir(), store.dir()) && (includes_failed || partition.is_online())
        {
            partition.add_to(draft);
        }
        let future = partition.future();
        if let Some(future) = future.filter(|to| Arc::ptr_eq(&to.place.dir, store.dir())) {
            future.with_log(|log| draft.add(log, log.log_start_offset()));
        }
    }
}

impl Partitions {
    /// Writes one kind of checkpoint in every online directory.
    pub fn checkpoint(&self, kind: CheckpointKind) {
        for store in self.logs().stores() {
            self.checkpoint_store(kind, store);
        }
        self.checkpoint_losses(kind);
    }

    /// A replica can recover from a loss without any change of the metadata.
    fn checkpoint_losses(&self, kind: CheckpointKind) {
        if kind == CheckpointKind::HighWatermark && self.started.load(Ordering::Acquire) {
            self.forget_settled_losses();
        }
    }

    /// Like `checkpoint`. On a node with many logs, visits and writes only those that have changed.
    pub fn checkpoint_changed(&self, kind: CheckpointKind) {
        let changed = self.take_uncheckpointed(kind);
        let logs: usize = self.logs().dirs().iter().map(|dir| dir.log_count()).sum();
        for store in self
            .logs()
            .stores()
            .iter()
            .filter(|store| store.dir().is_online())
        {
            // An error is reported if the whole checkpoint fails too.
            let is_updated = logs >= MANY_LOGS
                && store
                    .checkpoint_changes(kind, |draft| gather_from(&changed, store, draft))
                    .unwrap_or(false);
            if !is_updated {
                self.checkpoint_store(kind, store);
            } else if kind == CheckpointKind::LogStartOffset {
                // A log start offset cannot be rebuilt, so it needs a second copy that earlier releases read too.
                for partition in changed
                    .iter()
                    .filter(|partition| Arc::ptr_eq(&partition.dir(), store.dir()))
                {
                    if partition.with_log(|log| log.require_start_in_manifest()) {
                        partition.update_manifest();
                    }
                }
            }
        }
        if kind == CheckpointKind::HighWatermark {
            self.write_resume_points(&changed);
        }
        self.checkpoint_losses(kind);
    }

    /// Limits how much recovery reads from logs that have grown. Runs with the most frequent checkpoint.
    fn write_resume_points(&self, changed: &[Arc<Partition>]) {
        let mut due = changed
            .iter()
            .filter_map(|partition| Some((partition, partition.resume_point_update()?)))
            .peekable();
        while due.peek().is_some() {
            let (logs, updates): (Vec<_>, Vec<_>) =
                due.by_ref().take(RESUME_POINTS_AT_ONCE).unzip();
            parallel::for_each(logs, RESUME_POINTS_AT_ONCE, Partition::flush);
            self.checkpoint_changed(CheckpointKind::RecoveryPoint);
            parallel::for_each(updates, RESUME_POINTS_AT_ONCE, |update| {
                if let Err(error) = update.run() {
                    dohle_base::debug!(%error, "cannot write a resume point");
                }
            });
        }
    }

    /// Makes the log start offsets of these followers durable, so that they can report them. Returns false on failure. Blocks on the disk.
    pub(crate) fn store_log_starts(&self, followers: &[Arc<Partition>]) -> bool {
        let (kind, mut is_complete) = (CheckpointKind::LogStartOffset, true);
        for store in self.logs().stores() {
            let is_here = |log: &&Arc<Partition>| Arc::ptr_eq(&log.dir(), store.dir());
            let starts: Vec<_> = followers
                .iter()
                .filter(is_here)
                .map(|log| (log, log.begin_storing_start()))
                .collect();
            if starts.is_empty() || !store.dir().is_online() {
                continue;
            }
            let is_updated = store.dir().log_count() >= MANY_LOGS
                && store
                    .checkpoint_changes(kind, |draft| gather_from(followers, store, draft))
                    .unwrap_or(false);
            if is_updated || self.checkpoint_store(kind, store) {
                for (log, start) in starts.into_iter().filter(|(log, _)| is_here(log)) {
                    log.on_start_stored(start);
                }
            } else {
                is_complete = false;
            }
        }
        is_complete
    }

    fn take_uncheckpointed(&self, kind: CheckpointKind) -> Vec<Arc<Partition>> {
        let changed = self
            .due(LogTask::Checkpoint, TimestampMs(0))
            .map(|partition| {
                partition.with_log(|log| log.reschedule(LogTask::Checkpoint));
                (partition.topic_id, partition.index)
            });
        let changed: Vec<_> = changed.collect();
        let mut uncheckpointed = self.upkeep.uncheckpointed.lock();
        for kind in CheckpointKind::ALL {
            uncheckpointed.entry(kind).or_default().extend(&changed);
        }
        let taken = uncheckpointed.remove(&kind).into_iter().flatten();
        taken
            .filter_map(|(topic, index)| self.by_id(topic, index).ok())
            .collect()
    }

    /// Writes a checkpoint in one directory. Returns false on failure.
    pub fn checkpoint_dir(&self, kind: CheckpointKind, dir: &Path) -> bool {
        let store = self.logs().store_of(dir);
        store.is_ok_and(|store| self.checkpoint_store(kind, store))
    }

    fn checkpoint_store(&self, kind: CheckpointKind, store: &ReplicaStore) -> bool {
        if !store.dir().is_online() {
            return false;
        }
        let written = store.checkpoint(kind, |draft| self.gather(store, draft));
        if let Err(error) = &written {
            let dir = store.dir().path().display();
            dohle_base::error!(%dir, ?kind, %error, "failed to write checkpoint file");
        }
        written.is_ok()
    }

    /// Adds every log in a directory, and every copy that is moving there.
    fn gather(&self, store: &ReplicaStore, draft: &mut CheckpointDraft) {
        gather_from(&self.all(), store, draft);
    }

    /// Restarts logs at their leaders' log start offsets. Returns each new position, or `None` on failure. After a long downtime there may be
    /// thousands, and the node's other partitions wait meanwhile. Blocks on the disk.
    ///
    /// `producers` has the leaders' producer state for tiered partitions, whose earlier records still exist.
    pub fn restart_logs(
        &self,
        logs: Vec<Beginning>,
        producers: &HashMap<FollowedPartition, Bytes>,
    ) -> Vec<(FollowedPartition, Option<Position>)> {
        let begun = Mutex::new(Vec::new());
        let all: Vec<Arc<Partition>> = logs.iter().map(|log| Arc::clone(&log.partition)).collect();
        parallel::for_each(logs, BEGINNING_THREADS, |log| {
            let (partition, offset) = (log.partition, log.offset);
            let had_records = partition.with_log(|log| log.size_bytes() > 0);
            let producers = producers.get(&partition.tier_key());
            let position = match producers {
                Some(producers) => {
                    partition.start_with_producers(log.leader_epoch, offset, producers)
                }
                None => partition.start_again_at(log.leader_epoch, offset),
            };
            match &position {
                Ok(_) if producers.is_some() => {
                    dohle_base::info!(%partition, offset = offset.0, "earlier records are in the remote tier; replicating only the local log");
                }
                Ok(_) if !had_records => {}
                Ok(_) => {
                    dohle_base::warn!(%partition, offset = offset.0, "replica is entirely outside the leader's offset range; discarding it \
                     and replicating from the leader");
                }
                Err(error) => {
                    dohle_base::warn!(%partition, %error, "failed to reset replica to the leader's log start offset");
                }
            }
            let key = (partition.topic_id, partition.index);
            begun.lock().push((key, position.ok()));
        });
        self.settle_cuts(&all);
        begun.into_inner()
    }

    /// Persists the truncation of these logs, which accept no appends until then. One fsync covers many logs. Blocks on the disk.
    pub fn settle_cuts(&self, cut: &[Arc<Partition>]) {
        let mut by_dir: BTreeMap<PathBuf, (Vec<CutLog>, Vec<&Arc<Partition>>)> = BTreeMap::new();
        for partition in cut {
            if let Some((dir, cut)) = partition.take_truncation() {
                let (cuts, partitions) = by_dir.entry(dir.path().to_owned()).or_default();
                cuts.push(cut);
                partitions.push(partition);
            }
        }
        for (dir, (cuts, partitions)) in by_dir {
            let Ok(store) = self.logs().store_of(&dir) else {
                continue;
            };
            let cuts: Vec<&CutLog> = cuts.iter().collect();
            match store.settle_cuts(&cuts, &|draft| self.gather(store, draft)) {
                Ok(()) => partitions
                    .iter()
                    .for_each(|partition| partition.cut_settled()),
                // Truncated records could otherwise reappear after later appends.
                Err(error) => store.dir().fail("cannot persist a log truncation", &error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use dohle_base::config::BrokerConfig;
    use dohle_base::disk::crash::CrashStorage;
    use dohle_base::disk::memory::MemStorage;
    use dohle_base::disk::storage::{OpenMode, Storage};
    use dohle_base::types::AppendOrigin;
    use dohle_base::types::{NodeId, TimestampMs};
    use dohle_controller::MetadataDelta;
    use dohle_controller::testing::{cluster_of, make, topic};
    use dohle_log::{LogManager, test_log};

    /// A directory's checkpoints are written once for all logs, rather than once per log.
    #[test]
    fn many_logs_begin_again_together() {
        let disk = CrashStorage::default();
        let logs = LogManager::open(Arc::new(disk.clone()), vec!["/data".into()]).unwrap();
        let partitions = Partitions::new(NodeId(1), Arc::new(logs), Vec::new(), 0);
        let mut image = cluster_of(&[(1, None), (2, None)]);
        make(&mut image, vec![topic("t", 40, 2)]);
        let delta = MetadataDelta::whole(&image);
        partitions.apply(&image, &delta, &BrokerConfig::default(), TimestampMs(0));
        let following = partitions.all().into_iter().filter_map(|partition| {
            Some(Beginning {
                leader_epoch: partition.position()?.leader_epoch,
                partition,
                offset: Offset(5),
            })
        });
        let mut following: Vec<Beginning> = following.collect();
        let mut begin = |many: usize| {
            let before = disk.syncs();
            let begun = partitions
                .restart_logs(following.split_off(following.len() - many), &HashMap::new());
            assert_eq!(begun.len(), many);
            for (_, position) in begun {
                assert_eq!(position.unwrap().offset, Offset(5));
            }
            disk.syncs() - before
        };
        begin(1);
        let (alone, together) = (begin(1), begin(10));
        assert!(together <= 10 * (alone - 2), "{together} {alone}");
    }

    #[test]
    fn a_checkpoint_is_written_when_something_has_moved() {
        let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
        let logs = LogManager::open(Arc::clone(&storage), vec!["/data".into()]).unwrap();
        let me = NodeId(1);
        let partitions = Partitions::new(me, Arc::new(logs), Vec::new(), 0);
        let mut image = cluster_of(&[(1, None)]);
        make(&mut image, vec![topic("t", 2, 1)]);
        let delta = MetadataDelta::whole(&image);
        partitions.apply(&image, &delta, &BrokerConfig::default(), TimestampMs(0));
        let path = Path::new("/data/recovery-point-offset-checkpoint");
        let written = || {
            partitions.checkpoint(CheckpointKind::RecoveryPoint);
            let text = storage.open(path, OpenMode::Read).ok().map(|file| {
                let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
                file.read_at(&mut bytes, 0).unwrap();
                String::from_utf8(bytes).unwrap()
            });
            let _ = storage.remove_file(path);
            text
        };
        let lines = |text: Option<String>| -> Vec<String> {
            text.unwrap().lines().skip(4).map(str::to_owned).collect()
        };
        assert_eq!(lines(written()), ["t 0 0", "t 1 0"]);
        assert_eq!(written(), None);
        let partition = partitions
            .by_name("t", dohle_base::types::PartitionId(1))
            .unwrap();
        let batch = test_log::batch(1, 3, 10);
        let append = || partition.append(&batch, AppendOrigin::Client, false, TimestampMs(1));
        append().unwrap();
        assert_eq!(written(), None, "it is not on disk yet");
        partition.flush();
        assert_eq!(lines(written()), ["t 0 0", "t 1 3"]);
        assert_eq!(written(), None);
    }
}
