//! Chooses the log directory when a partition's log is found, created or moved.
//!
//! An existing log is used where it is found. A new log is created in the directory that the metadata assigns or, without an assignment, in
//! the requested directory or the one with the fewest logs for its free space. If a crash during a move's swap leaves two logs, the one in the assigned
//! directory wins, because it was complete when it was renamed. An unfinished copy is never used as the log.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Partitions, Slot};
use crate::partition::Partition;
use crate::storage::log_dirs::Place;
use dohle_base::config::broker::{ALL_CORDONED, absolute};
use dohle_base::config::{BrokerConfig, RebalanceMode};
use dohle_base::disk::{LogDirOffline, is_path_error};
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, Offset, PartitionId, TimestampMs, TopicId, TopicPartition};
use dohle_controller::MetadataImage;
use dohle_controller::records::DirectoryId;
use dohle_controller::topic_image::{PartitionState, TopicImage};
use dohle_log::{FoundLog, LogConfig, PartitionLog, can_be_moved};

impl Partitions {
    /// Takes the partition's log that was found at startup, and sets aside other logs with the same name.
    pub(super) fn found_log(
        &self,
        name: &TopicPartition,
        id: TopicId,
        (image, state): (&MetadataImage, &PartitionState),
        now: TimestampMs,
    ) -> io::Result<Option<FoundLog>> {
        let found = self.found.lock().remove(name).unwrap_or_default();
        // Either the topic was deleted and recreated while this node was down, or an operator put a log here.
        let (mut found, stale): (Vec<FoundLog>, Vec<FoundLog>) = found
            .into_iter()
            .partition(|found| found.log.topic_id() == id);
        for stale in stale {
            let reason = "the current topic with this name has a different topic id";
            self.keep_or_set_aside(image, stale, reason, now);
        }
        let assigned = self.assigned_directory(state);
        let mut at = found.iter().position(|found| {
            let place = self.dirs.place_of(found.log.directory());
            assigned.is_some() && place.and_then(Place::id) == assigned
        });
        if at.is_none() {
            // Any log that was found may be the old copy of a move.
            self.logs.check_opened(name, id)?;
        }
        if found.len() < 2 {
            return Ok(found.pop());
        }
        let has_records = |found: &FoundLog| found.log.log_end_offset() > Offset::ZERO;
        if state.emptied().contains(&self.me)
            && !at.and_then(|at| found.get(at)).is_some_and(has_records)
        {
            // Prefer the log that has records. The empty log was created while the other log's disk was unavailable.
            at = found.iter().position(has_records).or(at);
        }
        let Some(at) = at else {
            let dirs: Vec<String> = found
                .iter()
                .map(|found| found.log.directory().display().to_string())
                .collect();
            return Err(io::Error::other(format!(
                "found several logs for the partition and cannot determine which is current: {}. Move all but one out of the log \
                 directories, then restart this broker",
                dirs.join(", ")
            )));
        };
        let right = found.swap_remove(at);
        for other in found {
            if other.log.log_end_offset() > right.log.log_end_offset() {
                self.set_aside(
                    other.log,
                    "this duplicate log is longer than the log in the assigned directory",
                    now,
                );
                continue;
            }
            dohle_base::warn!(dir = %other.log.directory().display(), "deleting the old copy of a replica that was moved to another log directory");
            self.delete_log(other.log, now);
        }
        Ok(Some(right))
    }

    /// Resumes a move that a previous process left unfinished.
    pub(super) fn continue_move(
        &self,
        name: &TopicPartition,
        partition: &Arc<Partition>,
        now: TimestampMs,
    ) {
        let Some(future) = self.futures.lock().remove(name) else {
            return;
        };
        let place = self.dirs.place_of(future.log.directory()).cloned();
        match place {
            Some(place)
                if future.log.topic_id() == partition.topic_id
                    && !Arc::ptr_eq(&place.dir, &partition.dir()) =>
            {
                partition.continue_or_restart_move(future.log, place);
                self.mover.add(Arc::clone(partition));
            }
            // The copy belongs to a log that still exists, so it can be deleted.
            _ if future.log.topic_id() == partition.topic_id => self.delete_log(future.log, now),
            _ => self.set_aside(
                future.log,
                "the current topic with this name has a different topic id",
                now,
            ),
        }
    }

    /// Refuses to create an empty log if only a partial copy exists, because the original must be elsewhere.
    fn refuse_if_partial_copy(
        &self,
        name: &TopicPartition,
        id: TopicId,
        place: &Place,
    ) -> io::Result<()> {
        let futures = self.futures.lock();
        let beside = futures.get(name).is_some_and(|future| {
            future.log.topic_id() == id && future.log.directory().starts_with(place.dir.path())
        });
        if beside {
            return Err(io::Error::other(
                "only an incomplete copy of the log remains from a replica move; the original log directory is offline or missing",
            ));
        }
        Ok(())
    }

    /// Applies the options that choose directories for new logs. Changes to `cordoned.log.dirs` are reported to the controller.
    pub fn cordon(&self, config: &BrokerConfig) {
        let weighs = config.auto_rebalance_mode == RebalanceMode::Load;
        self.load
            .weighs_directories
            .store(weighs, Ordering::Relaxed);
        let is_cordoned = |dir: &Path| {
            let mut cordoned = config.cordoned_log_dirs.iter();
            cordoned.any(|cordoned_dir| {
                cordoned_dir.as_os_str() == ALL_CORDONED || absolute(cordoned_dir) == dir
            })
        };
        let mut changed = false;
        for place in self.dirs.places() {
            let cordoned = is_cordoned(place.dir.path());
            changed |= place.dir.set_cordoned(cordoned) != cordoned;
        }
        if changed {
            self.assignments.set_cordoned(self.dirs.cordoned());
        }
    }

    /// AlterReplicaLogDirs for one partition.
    pub fn alter_log_dir(
        &self,
        name: &TopicPartition,
        to: &Path,
        now: TimestampMs,
    ) -> Result<(), ErrorCode> {
        self.move_log(name, to, now, false)
    }

    pub(super) fn move_log(
        &self,
        name: &TopicPartition,
        to: &Path,
        now: TimestampMs,
        is_automatic: bool,
    ) -> Result<(), ErrorCode> {
        if !can_be_moved(name) {
            return Err(ErrorCode::InvalidTopicException);
        }
        let places = self.dirs.places();
        let place = places.iter().find(|place| place.dir.path() == to);
        let place = place.ok_or(ErrorCode::LogDirNotFound)?;
        if !place.dir.is_online() {
            return Err(ErrorCode::KafkaStorageError);
        }
        if place.dir.is_cordoned() {
            return Err(ErrorCode::InvalidReplicaAssignment);
        }
        let partition = match self.by_name(&name.topic, name.partition) {
            Ok(partition) if partition.is_online() => partition,
            Ok(_) => return Err(ErrorCode::KafkaStorageError),
            Err(ErrorCode::KafkaStorageError) => return Err(ErrorCode::KafkaStorageError),
            Err(code) => {
                self.dirs.prefer(name, place);
                return Err(code);
            }
        };
        let _one_at_a_time = self.altering.lock();
        let load = &partition.load;
        let log_end = partition.with_log(|log| log.log_end_offset().0);
        load.throttled_below
            .store(if is_automatic { log_end } else { 0 }, Ordering::Relaxed);
        load.has_manual_directory
            .store(!is_automatic, Ordering::Relaxed);
        match partition.future_dir() {
            Some(dir) if Arc::ptr_eq(&dir, &place.dir) => return Ok(()),
            Some(_) => {
                self.delete_future(&partition, now);
                self.report_directory(&partition);
            }
            None => {}
        }
        if Arc::ptr_eq(&partition.dir(), &place.dir) {
            return Ok(());
        }
        if !self.dirs.all_online() {
            // A copy may exist in an offline directory.
            return Err(ErrorCode::KafkaStorageError);
        }
        partition
            .begin_move(&self.logs, place.clone())
            .map_err(|error| {
                dohle_base::error!(%partition, %error, "failed to create the destination log for a replica move");
                ErrorCode::KafkaStorageError
            })?;
        self.mover.add(partition);
        Ok(())
    }

    /// Cancels a move, and deletes the copy's files.
    pub(super) fn delete_future(&self, partition: &Arc<Partition>, now: TimestampMs) {
        let Some(future) = partition.cancel_move() else {
            return;
        };
        if future.place.dir.is_online()
            && let Err(error) = future.with_log(|log| self.logs.delete(log, now))
        {
            dohle_base::error!(%partition, %error, "failed to delete the destination log of a replica move");
        }
    }

    /// Reports the log's current directory, because the controller may have been told the destination of a canceled move.
    pub(crate) fn report_directory(&self, partition: &Partition) {
        let dir = partition.dir();
        // A replica that has failed on its own may have been reported as lost.
        if let Some(id) = dir
            .id()
            .filter(|_| partition.is_online() || !dir.is_online())
        {
            let id = DirectoryId(id.0);
            self.assignments
                .add(partition.topic_id, partition.index, id);
        }
    }

    /// A replica that has failed on its own is reported as lost, if another one can lead. Otherwise the controller must keep its location.
    pub(super) fn report_offline_leader(&self, partition: &Partition, state: &PartitionState) {
        if partition.dir().is_online() && state.isr.len() > 1 {
            self.assignments
                .add(partition.topic_id, partition.index, DirectoryId::LOST);
        } else {
            self.report_directory(partition);
        }
    }

    /// Creates an empty log in the directory that the metadata assigns, or else in any eligible one. Fails if a log with records may exist but
    /// be unreachable.
    pub(super) fn create_log(
        &self,
        name: &TopicPartition,
        id: TopicId,
        config: LogConfig,
        state: &PartitionState,
    ) -> io::Result<PartitionLog> {
        let assigned = self.assigned_directory(state);
        let is_assigned = |place: &&Place| {
            assigned.is_some() && place.dir.id().map(|id| DirectoryId(id.0)) == assigned
        };
        if let Some(place) = self.dirs.places().iter().find(is_assigned) {
            self.refuse_if_partial_copy(name, id, place)?;
            return self.logs.create(name, id, config, &place.dir);
        }
        let preferred = self.dirs.take_preferred(name);
        if let Some(dir) = preferred.filter(|_| assigned.is_none()) {
            return self.logs.create(name, id, config, &dir);
        }
        if let Some(assigned) = assigned.filter(|_| !self.can_be_replicated_again(name, state)) {
            let id = TopicId(assigned.0);
            let me = self.me;
            return Err(io::Error::other(format!(
                "the log is in the directory with id {id}, which is offline, not mounted or not listed in log.dirs. Restore the directory, and \
                 restart the broker. If it is permanently lost and the partition has no leader, run `dohle brokers replace {me} --with {me} \
                 --accept-data-loss`"
            )));
        }
        if state.directory(self.me) == DirectoryId::LOST
            && state.leader == NodeId::NONE
            && state.replicas.len() > 1
            && state.is_electable(self.me)
            && !state.emptied().contains(&self.me)
        {
            return Err(io::Error::other(
                "the replica was offline, and its log is in no listed directory. Start another replica, or restore the directory. If the log is \
                 permanently lost, run an unclean election for this partition",
            ));
        }
        // No directory is assigned: the replica is new, or this node exited before it could report the directory.
        let is_new = self.started.load(Ordering::Acquire)
            && !matches!(self.slot(id, name.partition), Slot::Offline);
        if !is_new && !self.dirs.all_online() {
            return Err(io::Error::other(
                "the log may be in an offline log directory",
            ));
        }
        let mut last = io::Error::other(LogDirOffline);
        let mut dirs = self.dirs_for_new_log();
        // While replicas wait for a missing directory, an empty one may be its mount point. Mounting the volume would hide an only replica.
        if is_new
            && assigned.is_none()
            && state.replicas.len() == 1
            && dirs.iter().any(|dir| dir.log_count() == 0)
            && self.dirs.all_online()
            && self.offline_count() > 0
        {
            dirs.sort_by_key(|dir| dir.log_count() == 0);
        }
        for dir in dirs {
            match self.logs.create(name, id, config.clone(), &dir) {
                Ok(log) => return Ok(log),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Whether an empty log may be created and filled by replication.
    ///
    /// Other replicas must have had all of this replica's records, and no offline directory may still hold its log. If the other replicas later become unable
    /// to lead, an unclean election may choose this one as a last resort.
    fn can_be_replicated_again(&self, name: &TopicPartition, state: &PartitionState) -> bool {
        (state.leader != NodeId::NONE || state.emptied().contains(&self.me))
            && !state.is_electable(self.me)
            && self.dirs.all_online()
            && !self.futures.lock().contains_key(name)
    }

    fn assigned_directory(&self, state: &PartitionState) -> Option<DirectoryId> {
        let assigned = state.directory(self.me);
        (!assigned.is_reserved()).then_some(assigned)
    }

    /// Reports the log's directory to the controller. With several directories, the controller must know the log's location, so that a restart does
    /// not create an empty log elsewhere. With one directory, the location is reported only if the controller has recorded a different one.
    pub(super) fn note_directory(
        &self,
        topic: TopicId,
        index: PartitionId,
        state: &PartitionState,
        partition: &Partition,
    ) {
        let id = partition.dir().id().map(|id| DirectoryId(id.0));
        let assigned_dir = state.directory(self.me);
        let is_unassigned =
            self.assigned_directory(state).is_none() && assigned_dir != DirectoryId::LOST;
        if let Some(id) = id
            && assigned_dir != id
            && (self.dirs.places().len() > 1 || !is_unassigned)
        {
            self.assignments.add(topic, index, id);
        }
    }

    /// Reports a replica as lost if its log may be in any offline directory, or if its own directory is blocked. The controller would otherwise
    /// not know, and leave clients waiting for this node.
    pub(super) fn note_lost(
        &self,
        topic: &TopicImage,
        index: PartitionId,
        state: &PartitionState,
        error: &io::Error,
    ) {
        let name = TopicPartition::new(Arc::clone(&topic.name), index.0);
        // A lost replica is recreated in any directory. That is safe for a new one, and `create_log` guards one that has other replicas.
        let is_new = self.started.load(Ordering::Acquire)
            && matches!(self.slot(topic.id, index), Slot::None);
        let is_blocked = is_new && is_path_error(error)
            || state.replicas.len() > 1 && self.logs.check_opened(&name, topic.id).is_err();
        if is_blocked || self.assigned_directory(state).is_none() && !self.dirs.all_online() {
            self.assignments.add(topic.id, index, DirectoryId::LOST);
        }
    }
}
