//! The queue of changes to log directories that the controller does not know yet. `directory_reports` sends them.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::Notify;

use dohle_base::types::{NodeId, PartitionId, TopicId, Zxid};
use dohle_controller::command::{ChangeBroker, DirectoryAssignment};
use dohle_controller::records::DirectoryId;

/// The maximum number of partitions per command, as in Kafka.
const BATCH: usize = 2250;

/// Changes to report to the controller. The latest assignment of a partition wins.
#[derive(Debug, Default)]
pub struct DirectoryAssignments {
    waiting: Mutex<BTreeMap<(TopicId, PartitionId), DirectoryId>>,
    failed: Mutex<BTreeSet<DirectoryId>>,
    /// The complete set of cordoned directories.
    cordoned: Mutex<Option<Vec<DirectoryId>>>,
    pub(super) added: Notify,
}

impl DirectoryAssignments {
    pub fn add(&self, topic: TopicId, partition: PartitionId, directory: DirectoryId) {
        self.waiting.lock().insert((topic, partition), directory);
        self.added.notify_one();
    }

    pub(crate) fn add_failed(&self, directory: DirectoryId) {
        self.failed.lock().insert(directory);
        self.added.notify_one();
    }

    fn take_failed(&self) -> Vec<DirectoryId> {
        std::mem::take(&mut *self.failed.lock())
            .into_iter()
            .collect()
    }

    /// Replaces the set of directories that get no new logs.
    pub(crate) fn set_cordoned(&self, directories: Vec<DirectoryId>) {
        *self.cordoned.lock() = Some(directories);
        self.added.notify_one();
    }

    /// Takes the unreported changes to failed and cordoned directories, if any.
    pub(crate) fn take_dir_changes(&self, id: NodeId, epoch: Zxid) -> Option<ChangeBroker> {
        let (failed, cordoned) = (self.take_failed(), self.cordoned.lock().take());
        (!failed.is_empty() || cordoned.is_some()).then_some(ChangeBroker {
            offline_directories: Some(failed),
            cordoned_directories: cordoned,
            ..ChangeBroker::new(id, epoch)
        })
    }

    /// Like `requeue`, for the result of `take_dir_changes`.
    pub(super) fn requeue_dir_changes(&self, change: ChangeBroker) {
        let failed = change.offline_directories.into_iter().flatten();
        failed.for_each(|dir| self.add_failed(dir));
        let mut cordoned = self.cordoned.lock();
        if cordoned.is_none() {
            *cordoned = change.cordoned_directories;
        }
    }

    pub fn take_batch(&self) -> Vec<DirectoryAssignment> {
        let mut waiting = self.waiting.lock();
        let mut batch = Vec::new();
        while batch.len() < BATCH
            && let Some(((topic_id, partition), directory)) = waiting.pop_first()
        {
            batch.push(DirectoryAssignment {
                topic_id,
                partition,
                directory,
            });
        }
        batch
    }

    /// Requeues assignments that could not be reported, unless newer ones exist.
    pub fn requeue(&self, batch: Vec<DirectoryAssignment>) {
        let mut waiting = self.waiting.lock();
        for assignment in batch {
            waiting
                .entry((assignment.topic_id, assignment.partition))
                .or_insert(assignment.directory);
        }
    }
}

/// Why a report did not reach the controller.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotAssigned(pub String);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreported_directory_assignments_are_kept() {
        let assignments = DirectoryAssignments::default();
        let dir = |n| DirectoryId(uuid::Uuid::from_u128(n));
        assert!(assignments.take_dir_changes(NodeId(1), Zxid(2)).is_none());
        assignments.add_failed(dir(1000));
        assignments.set_cordoned(vec![dir(1001)]);
        let change = assignments.take_dir_changes(NodeId(1), Zxid(2)).unwrap();
        assert!(assignments.take_dir_changes(NodeId(1), Zxid(2)).is_none());
        assignments.add_failed(dir(1002));
        assignments.requeue_dir_changes(change.clone());
        let again = assignments.take_dir_changes(NodeId(1), Zxid(3)).unwrap();
        assert_eq!(again.offline_directories, Some(vec![dir(1000), dir(1002)]));
        assert_eq!(again.cordoned_directories, Some(vec![dir(1001)]));
        // The newer change wins.
        assignments.set_cordoned(Vec::new());
        assignments.requeue_dir_changes(change);
        let again = assignments.take_dir_changes(NodeId(1), Zxid(3)).unwrap();
        assert_eq!(again.cordoned_directories, Some(Vec::new()));
    }

    #[test]
    fn the_last_word_counts_and_what_failed_does_not_overwrite_it() {
        let assignments = DirectoryAssignments::default();
        let dir = |n| DirectoryId(uuid::Uuid::from_u128(n));
        let at = |n| (TopicId::ZERO, PartitionId(n));
        assignments.add(at(0).0, at(0).1, dir(1000));
        assignments.add(at(1).0, at(1).1, dir(1000));
        assignments.add(at(0).0, at(0).1, dir(1001));
        let batch = assignments.take_batch();
        let reported: Vec<_> = batch
            .iter()
            .map(|assignment| (assignment.partition.0, assignment.directory))
            .collect();
        assert_eq!(reported, [(0, dir(1001)), (1, dir(1000))]);
        assignments.add(at(1).0, at(1).1, dir(1002));
        assignments.requeue(batch);
        let batch = assignments.take_batch();
        let reported: Vec<_> = batch
            .iter()
            .map(|assignment| (assignment.partition.0, assignment.directory))
            .collect();
        assert_eq!(reported, [(0, dir(1001)), (1, dir(1002))]);
        assert!(assignments.take_batch().is_empty());
    }
}
