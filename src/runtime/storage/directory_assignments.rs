//! Reports to the controller which log directory holds each replica, and which directories have failed or are cordoned
//! (AssignReplicasToDirs and the heartbeat's `OfflineLogDirs` from KIP-858, and KIP-1066).
//!
//! One task sends the updates in batches: after a log is created, and before a moved log is swapped in. Failures are reported first. A node
//! with a single log directory has nothing to report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::node::Node;
use dohle_base::types::{NodeId, PartitionId, TopicId, Zxid};
use dohle_controller::command::{
    AssignReplicasToDirs, ChangeBroker, Command, DirectoryAssignment, Reply,
};
use dohle_controller::records::DirectoryId;

/// The most partitions per command, as in Kafka.
const BATCH: usize = 2250;
/// The pause after the controller has rejected a report.
const BACKOFF: Duration = Duration::from_millis(500);

/// Changes to report to the controller. The latest assignment of a partition wins.
#[derive(Debug, Default)]
pub struct DirectoryAssignments {
    waiting: Mutex<BTreeMap<(TopicId, PartitionId), DirectoryId>>,
    failed: Mutex<BTreeSet<DirectoryId>>,
    /// The complete set of cordoned directories.
    cordoned: Mutex<Option<Vec<DirectoryId>>>,
    added: Notify,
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
            id,
            epoch,
            fenced: None,
            in_controlled_shutdown: None,
            offline_directories: Some(failed),
            cordoned_directories: cordoned,
            gone_with: None,
        })
    }

    /// Like `put_back`, for the result of `take_dir_changes`.
    fn put_dir_changes_back(&self, change: ChangeBroker) {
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
    pub fn put_back(&self, batch: Vec<DirectoryAssignment>) {
        let mut waiting = self.waiting.lock();
        for one in batch {
            waiting
                .entry((one.topic_id, one.partition))
                .or_insert(one.directory);
        }
    }
}

/// Why a report did not reach the controller.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotAssigned(pub String);

/// Resolves once the controller has recorded the assignments.
pub async fn assign(node: &Node, assignments: Vec<DirectoryAssignment>) -> Result<(), NotAssigned> {
    submit(node, |broker, broker_epoch| {
        Command::AssignReplicasToDirs(AssignReplicasToDirs {
            broker,
            broker_epoch,
            assignments,
        })
    })
    .await
}

/// Reports failed and cordoned directories. On failure, the changes are requeued.
async fn report_dir_changes(node: &Node) -> Result<(), NotAssigned> {
    let assignments = node.partitions.assignments();
    let Some(mut change) = assignments.take_dir_changes(node.id, Zxid::ZERO) else {
        return Ok(());
    };
    let result = submit(node, |_, epoch| {
        change.epoch = epoch;
        let mut change = change.clone();
        // The same list carries the health of the directories.
        if let Some(cordoned) = &mut change.cordoned_directories {
            cordoned.extend(super::disk_monitor::reports(node));
        }
        Command::ChangeBroker(change)
    });
    let result = result.await;
    if result.is_err() {
        assignments.put_dir_changes_back(change);
    }
    result
}

async fn submit(
    node: &Node,
    command: impl FnOnce(NodeId, Zxid) -> Command,
) -> Result<(), NotAssigned> {
    let Some(epoch) = node.metadata().broker(node.id).map(|broker| broker.epoch) else {
        return Err(NotAssigned("this broker is not registered".into()));
    };
    match node.submit(command(node.id, epoch)).await {
        Ok(Reply::AssignReplicasToDirs(Ok(())) | Reply::ChangeBroker(Ok(()))) => Ok(()),
        Ok(Reply::AssignReplicasToDirs(Err(error)) | Reply::ChangeBroker(Err(error))) => {
            Err(NotAssigned(error.to_string()))
        }
        Ok(_) => Err(NotAssigned("unexpected response type".into())),
        Err(error) => Err(NotAssigned(error.to_string())),
    }
}

pub async fn run(node: std::sync::Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let tell = async {
        let assignments = node.partitions.assignments();
        loop {
            if let Err(error) = report_dir_changes(&node).await {
                dohle_base::warn!(%error, "cannot report failed log directories to the controller; retrying");
                tokio::time::sleep(BACKOFF).await;
                continue;
            }
            let batch = assignments.take_batch();
            if batch.is_empty() {
                assignments.added.notified().await;
            } else if let Err(error) = assign(&node, batch.clone()).await {
                dohle_base::warn!(%error, "cannot report the log directories of replicas to the controller; retrying");
                assignments.put_back(batch);
                tokio::time::sleep(BACKOFF).await;
            }
        }
    };
    tokio::select! {
        () = tell => {}
        // A dropped sender also means shutdown.
        _ = shutdown.wait_for(|stopping| *stopping) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_of_directories_that_were_not_told_are_kept() {
        let assignments = DirectoryAssignments::default();
        let dir = |n| DirectoryId(uuid::Uuid::from_u128(n));
        assert!(assignments.take_dir_changes(NodeId(1), Zxid(2)).is_none());
        assignments.add_failed(dir(1000));
        assignments.set_cordoned(vec![dir(1001)]);
        let change = assignments.take_dir_changes(NodeId(1), Zxid(2)).unwrap();
        assert!(assignments.take_dir_changes(NodeId(1), Zxid(2)).is_none());
        assignments.add_failed(dir(1002));
        assignments.put_dir_changes_back(change.clone());
        let again = assignments.take_dir_changes(NodeId(1), Zxid(3)).unwrap();
        assert_eq!(again.offline_directories, Some(vec![dir(1000), dir(1002)]));
        assert_eq!(again.cordoned_directories, Some(vec![dir(1001)]));
        // The newer change wins.
        assignments.set_cordoned(Vec::new());
        assignments.put_dir_changes_back(change);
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
        let told: Vec<_> = batch
            .iter()
            .map(|one| (one.partition.0, one.directory))
            .collect();
        assert_eq!(told, [(0, dir(1001)), (1, dir(1000))]);
        assignments.add(at(1).0, at(1).1, dir(1002));
        assignments.put_back(batch);
        let batch = assignments.take_batch();
        let told: Vec<_> = batch
            .iter()
            .map(|one| (one.partition.0, one.directory))
            .collect();
        assert_eq!(told, [(0, dir(1001)), (1, dir(1002))]);
        assert!(assignments.take_batch().is_empty());
    }
}
