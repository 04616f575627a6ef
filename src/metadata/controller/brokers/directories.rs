//! Assignment of replicas to log directories (KIP-858). Error codes and messages follow Kafka's `ReplicationControlManager`.
//!
//! A partition that was deleted or moved off the broker is skipped, because the assignment was valid when the broker sent it. A replica
//! assigned to an offline directory loses leadership. A replica that was reported lost and is found again may lead again.

use crate::brokers::check_epoch;
use crate::command::{ApiError, AssignReplicasToDirs, DirectoryAssignment};
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::partitions::elections::{Event, on_partition};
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

fn change(
    image: &MetadataImage,
    broker: NodeId,
    assignment: &DirectoryAssignment,
    settings: &Settings,
) -> Option<Record> {
    let topic = image.topic_by_id(assignment.topic_id)?;
    let state = topic.partition(assignment.partition)?;
    let at = state.replicas.iter().position(|node| *node == broker)?;
    let mut directories = state.directories().to_vec();
    directories.resize(state.replicas.len(), DirectoryId::UNASSIGNED);
    let place = directories.get_mut(at)?;
    if *place == assignment.directory {
        return None;
    }
    *place = assignment.directory;
    let mut record = PartitionChangeRecord::new(topic.id, assignment.partition);
    record.directories = Some(directories);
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
