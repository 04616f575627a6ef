//! Finds the replicas that have lost records while this node was down, and maintains the log directories' loss checkpoints.
//!
//! Startup records every loss before the broker registers, and before it recreates a missing log. An entry is removed once
//! `dohle_partition_logic::trust` no longer needs it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Partitions, Slot, TopicConfigs};
use crate::partition::Partition;
use dohle_base::types::{NodeId, Offset, TopicId, TopicPartition};
use dohle_controller::image::MetadataImage;
use dohle_controller::records::DirectoryId;
use dohle_log::{LogManager, Loss, OnlyReplica, OpenError, PartitionLog, ReplicaStore};
use dohle_partition_logic::trust::LogConfidence;

/// Records a loss for the directories that were restored from an old copy. Must be called before the logs are loaded, and before this process registers.
pub fn detect_old_copies(
    logs: &LogManager,
    image: &MetadataImage,
    me: NodeId,
) -> Result<(), OpenError> {
    let Some(last_run) = image.broker(me) else {
        return Ok(());
    };
    logs.detect_old_copies(last_run.epoch, |dir| {
        last_run.directories.contains(&DirectoryId(dir.0))
    })
}

/// Fails if an old copy of a log directory would stand in for a partition's only replica. Must be called before `detect_old_copies`.
pub fn refuse_old_only_replicas(
    logs: &LogManager,
    configs: &TopicConfigs<'_>,
    me: NodeId,
) -> Result<(), OpenError> {
    let Some(last_run) = configs.image.broker(me) else {
        return Ok(());
    };
    let local = Vec::from_iter(logs.dirs().iter().filter_map(|dir| dir.id()));
    let was_used = |id: &TopicId| last_run.directories.contains(&DirectoryId(id.0));
    logs.check_only_replicas_are_current(last_run.epoch, &|store, id| {
        let mut replicas = only_replicas(configs, me);
        if local.iter().any(was_used) {
            replicas.retain(|replica| was_used(&id) && replica.directory.is_none_or(|at| at == id));
        } else {
            // The disks were replaced, and are back. A partition that has not waited for them has continued on the other disks.
            replicas.retain(|replica| {
                let folder = store.dir().path().join(replica.name.to_string());
                !replica.directory.is_some_and(|at| local.contains(&at))
                    && logs.storage().exists(&folder)
            });
        }
        replicas
    })
}

/// The partitions that replication cannot restore, for `LogManager::load_requiring`.
pub fn only_replicas(configs: &TopicConfigs<'_>, me: NodeId) -> Vec<OnlyReplica> {
    let mut found = Vec::new();
    for topic in configs.image.topics() {
        for (index, state) in topic.partitions() {
            if state.replicas.len() == 1 && state.replicas.contains(&me) {
                let assigned = state.directory(me);
                found.push(OnlyReplica {
                    name: TopicPartition::new(Arc::clone(&topic.name), index.0),
                    topic_id: topic.id,
                    directory: (!assigned.is_reserved()).then_some(TopicId(assigned.0)),
                    has_durable_acks: configs.of(&topic.name).durable_acks && !state.volatile,
                });
            }
        }
    }
    found
}

impl Partitions {
    /// The loss that the log directories show for a replica. `log` is `None` if startup found none.
    pub(super) fn known_loss(
        &self,
        name: &TopicPartition,
        id: TopicId,
        log: Option<&PartitionLog>,
    ) -> Option<Loss> {
        let of_stores = self.logs.stores().iter().map(|store| {
            let is_here = log.is_none_or(|log| log.directory().starts_with(store.dir().path()));
            let of_directory = store.losses().get(None).filter(|_| is_here);
            // A log that has moved to another directory must still reach its old checkpoint.
            let vanished = store
                .vanished_of(name, id)
                .filter(|committed| log.is_none_or(|log| log.log_end_offset() < *committed));
            let recorded = store.losses().get(Some((id, name.partition)));
            recorded.max(of_directory).max(vanished.map(Loss::Certain))
        });
        of_stores.max().flatten()
    }

    /// Records the losses of the replicas that the previous process had. `image` must precede this process's registration.
    pub(super) fn record_startup_losses(&self, image: &MetadataImage, has_new_disks: bool) {
        let (found, mut losses) = (self.found.lock(), Vec::new());
        // Directories are created in the background, so a missing one is suspicious only if no checkpoint shows that it had no records.
        let stores = || {
            self.logs
                .stores()
                .iter()
                .filter(|store| store.dir().is_online())
        };
        let lacks_checkpoint = stores().any(ReplicaStore::lacks_high_watermarks);
        let had_replicas = image.broker(self.me).is_some();
        for topic in image.topics().filter(|_| had_replicas) {
            for (index, state) in topic.partitions() {
                if !state.replicas.contains(&self.me) || state.replicas.len() < 2 {
                    continue;
                }
                let name = TopicPartition::new(Arc::clone(&topic.name), index.0);
                let mut logs = found
                    .get(&name)
                    .into_iter()
                    .flatten()
                    .map(|found| &found.log);
                let log = logs.find(|log| log.topic_id() == topic.id);
                let assigned = state.directory(self.me);
                if has_new_disks && !self.is_local_directory(assigned) {
                    // The registration tells the controller that the replica is missing. A log on a reinstalled disk must not replace it.
                    let is_old = log.is_some() && state.is_electable(self.me);
                    let loss = (Some((topic.id, index)), Loss::Certain(Offset::ZERO));
                    losses.extend(is_old.then_some(loss));
                    continue;
                }
                // The controller knows of a missing disk, and the log on it may be intact.
                if log.is_none() && !assigned.is_reserved() && !self.is_local_directory(assigned) {
                    continue;
                }
                // A replica that was reported as lost has no known location, so its checkpoint may have vanished with its log.
                let is_unexplained = lacks_checkpoint || assigned == DirectoryId::LOST;
                let loss = self
                    .known_loss(&name, topic.id, log)
                    .or((log.is_none() && is_unexplained).then_some(Loss::Possible));
                losses.extend(loss.map(|loss| (Some((topic.id, index)), loss)));
            }
        }
        let recorded = stores()
            .next()
            .map_or(Ok(()), |store| store.losses().record(losses));
        if let Err(error) =
            recorded.and_then(|()| stores().try_for_each(ReplicaStore::create_high_watermarks))
        {
            dohle_base::warn!(%error, "cannot write the list of replicas that have lost records yet; continuing startup");
        }
    }

    /// How far a replica's log can be trusted. `log` is `None` if it is about to be created.
    pub(super) fn confidence_in(
        &self,
        name: &TopicPartition,
        id: TopicId,
        log: Option<&PartitionLog>,
    ) -> LogConfidence {
        if self.started.load(Ordering::Acquire) {
            return LogConfidence::Trusted;
        }
        match self.known_loss(name, id, log) {
            None => LogConfidence::Unproven,
            Some(Loss::Possible) => LogConfidence::MaybeShort,
            Some(Loss::Certain(committed)) => {
                let end = log.map_or(0, |log| log.log_end_offset().0);
                if end < committed.0 {
                    dohle_base::warn!(partition = %name, end, committed = committed.0, "log is missing committed records");
                }
                LogConfidence::Short(committed)
            }
        }
    }

    /// Removes the entries that are no longer needed. Must not be called before the partitions have seen the metadata. Blocks on the disk.
    pub(crate) fn forget_settled_losses(&self) {
        for store in self
            .logs
            .stores()
            .iter()
            .filter(|store| store.dir().is_online())
        {
            // The entry for a whole directory has been replaced by entries for its replicas.
            let retained = store.losses().retain(|key| {
                key.is_some_and(|(topic, index)| match self.slot(topic, index) {
                    Slot::Held(partition) => partition.has_loss(),
                    Slot::Offline => true,
                    Slot::None => false,
                })
            });
            if let Err(error) = retained {
                dohle_base::warn!(dir = %store.dir().path().display(), %error, "cannot update the list of replicas that have lost records; retrying with the next checkpoint");
            }
        }
    }

    /// The number of replicas that the metadata may show as in sync, although they have lost records.
    pub fn unsettled_losses(&self) -> usize {
        let has_loss = |partition: &&Arc<Partition>| partition.has_loss();
        self.all().iter().filter(has_loss).count()
    }
}
