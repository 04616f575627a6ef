//! Assignment of replicas to log directories (KIP-858). Error codes and messages follow Kafka's `ReplicationControlManager`.
//!
//! A partition that was deleted or moved off the broker is skipped, because the assignment was valid when the broker sent it. A replica
//! assigned to an offline directory loses leadership. A replica that was reported lost and is found again may lead again.
//!
//! A broker with one directory reports no assignments. If it restarts without that directory, the controller assigns the replicas that partitions
//! depend on, so that they are offline instead of empty.

use crate::brokers::check_epoch;
use crate::command::{ApiError, AssignReplicasToDirs, DirectoryAssignment};
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use crate::partitions::elections::{Event, is_last_copy, on_partition};
use crate::records::{DirectoryId, PartitionChangeRecord, Record};
use dohle_base::types::NodeId;

pub fn assign(
    image: &MetadataImage,
    command: &AssignReplicasToDirs,
    settings: &Settings,
) -> Result<Vec<Record>, ApiError> {
    check_epoch(image, command.broker, command.broker_epoch)?;
    let changes = command.assignments.iter();
    Ok(changes
        .filter_map(|assignment| change(image, command.broker, assignment, settings))
        .collect())
}

/// Assigns the last copies whose location is unknown to a directory that their broker no longer has. The broker corrects the assignment if it finds
/// the log in another directory.
pub(crate) fn assign_last_copies(
    image: &MetadataImage,
    broker: NodeId,
    missing: DirectoryId,
) -> Vec<Record> {
    let mut records = Vec::new();
    for topic in image.topics() {
        for (index, state) in topic.partitions() {
            if is_last_copy(state, broker) && state.directory(broker).is_reserved() {
                let mut record = PartitionChangeRecord::new(topic.id, index);
                record.directories = Some(with_directory(state, broker, missing));
                records.push(Record::PartitionChange(record));
            }
        }
    }
    records
}

/// The directories of all replicas, after one has changed.
fn with_directory(state: &PartitionState, broker: NodeId, new: DirectoryId) -> Vec<DirectoryId> {
    let directory_of = |node: &NodeId| match *node == broker {
        true => new,
        false => state.directory(*node),
    };
    state.replicas.iter().map(directory_of).collect()
}

fn change(
    image: &MetadataImage,
    broker: NodeId,
    assignment: &DirectoryAssignment,
    settings: &Settings,
) -> Option<Record> {
    let topic = image.topic_by_id(assignment.topic_id)?;
    let state = topic.partition(assignment.partition)?;
    if !state.replicas.contains(&broker) || state.directory(broker) == assignment.directory {
        return None;
    }
    let mut record = PartitionChangeRecord::new(topic.id, assignment.partition);
    record.directories = Some(with_directory(state, broker, assignment.directory));
    let mut moved = state.clone();
    moved.apply(&record);
    let event = if image.is_in_online_dir(&moved, broker) {
        Event::Returned(broker)
    } else {
        Event::DirectoriesFailed(broker, std::slice::from_ref(&assignment.directory))
    };
    // A fenced broker may report its replicas' directories, but does not become their leader.
    let counts = image.is_active(broker) || !matches!(event, Event::Returned(_));
    let index = assignment.partition;
    let changed = counts.then(|| on_partition(image, topic, index, &moved, event, settings));
    if let Some(changed) = changed.flatten() {
        let directories = record.directories;
        record = changed;
        record.directories = directories;
    }
    Some(Record::PartitionChange(record))
}

#[cfg(test)]
mod tests;
