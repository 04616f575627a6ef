//! Creates partitions for a new topic or an existing one (CreatePartitions), with automatic or manual replica assignment.
//! Error codes and messages follow Kafka's `ReplicationControlManager`.

pub mod alter_partition;
pub mod balance;
pub(crate) mod durability;
pub mod elect_leaders;
pub(crate) mod elections;
pub mod handover;
pub(crate) mod partition_change;
pub mod proxies;
pub mod quorum;
pub mod reassignment;

use std::collections::BTreeSet;

use crate::brokers::capacity::{self, Limit};
use crate::command::{ApiError, CreatePartitions, CreatePartitionsTopic};
use crate::decide::Environment;
use crate::image::MetadataImage;
use crate::image::delta::MetadataDelta;
use crate::image::node_list::NodeList;
use crate::records::{PartitionRecord, Record};
use crate::topics::is_internal;
use crate::topics::placement::{PlacementError, Placer};
use crate::topics::topic_policy::Policy;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, TopicId};

/// The maximum number of partitions that one request may create, as in Kafka.
pub const MAX_PARTITIONS_PER_REQUEST: i64 = 10_000;

/// Results are in the order of the command.
pub fn create(
    image: &MetadataImage,
    command: &CreatePartitions,
    env: &mut Environment<'_>,
) -> (Vec<Record>, Vec<Result<(), ApiError>>) {
    if additional_partitions(image, command) > MAX_PARTITIONS_PER_REQUEST {
        let refused = ApiError::new(
            ErrorCode::PolicyViolation,
            "Excessively large number of additional partitions per request.",
        );
        return (Vec::new(), vec![Err(refused); command.topics.len()]);
    }
    let policy = Policy::of(env.schema);
    // The placement of each topic takes the earlier topics into account.
    let mut image = image.clone();
    let mut records = Vec::new();
    let results = command
        .topics
        .iter()
        .map(|topic| {
            if image.topic(&topic.name).is_some_and(|t| t.is_mirrored()) {
                return Err(ApiError::new(
                    ErrorCode::InvalidPartitions,
                    format!(
                        "Topic {} is a mirror topic: its partition count follows the source cluster.",
                        topic.name
                    ),
                ));
            }
            policy.check_new_partitions(&image, &topic.name, topic.count)?;
            let new = add_to_topic(&image, topic, env)?;
            replay_on_scratch(&mut image, &new);
            records.extend(new);
            Ok(())
        })
        .collect();
    if command.validate_only {
        records.clear();
    }
    (records, results)
}

/// Applies records to a scratch image, so that decisions within one command build on each other.
pub(crate) fn replay_on_scratch(image: &mut MetadataImage, records: &[Record]) {
    let mut delta = MetadataDelta::default();
    for record in records {
        let replayed = image.replay(image.applied(), record, &mut delta);
        debug_assert_eq!(
            replayed,
            Ok(()),
            "a decision's records do not apply to the image it was based on"
        );
    }
}

fn additional_partitions(image: &MetadataImage, command: &CreatePartitions) -> i64 {
    let additional = command.topics.iter().filter_map(|topic| {
        let existing = image.topic(&topic.name)?.partition_count() as i64;
        Some((i64::from(topic.count) - existing).max(0))
    });
    additional.sum()
}

pub(crate) fn add_to_topic(
    image: &MetadataImage,
    request: &CreatePartitionsTopic,
    env: &mut Environment<'_>,
) -> Result<Vec<Record>, ApiError> {
    let topic = image
        .topic(&request.name)
        .ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if is_internal(&request.name) {
        // A key's coordinator is its hash modulo the partition count. Adding partitions would move keys to coordinators that lack their state.
        return Err(ApiError::new(
            ErrorCode::InvalidPartitions,
            format!(
                "The partition count of {} cannot be changed: groups and transactions would lose their state. \
                 The count is set by a broker option before the topic is created.",
                request.name
            ),
        ));
    }
    let existing = topic.partition_count();
    let Some(additional) = usize::try_from(request.count)
        .ok()
        .and_then(|count| count.checked_sub(existing))
    else {
        return Err(ApiError::new(
            ErrorCode::InvalidPartitions,
            format!(
                "The topic {} currently has {existing} partition(s); {} would not be an increase.",
                request.name, request.count
            ),
        ));
    };
    if additional == 0 {
        return Err(ApiError::new(
            ErrorCode::InvalidPartitions,
            format!("Topic already has {existing} partition(s)."),
        ));
    }
    let replication_factor = topic.replication_factor();
    if request
        .assignments
        .as_ref()
        .is_none_or(|given| given.len() == additional)
    {
        env.mutations.charge(image, additional)?;
    }
    let placed = match &request.assignments {
        Some(assignments) if assignments.len() != additional => {
            return Err(ApiError::new(
                ErrorCode::InvalidReplicaAssignment,
                format!(
                    "Attempted to add {additional} additional partition(s), but only {} assignment(s) were specified.",
                    assignments.len()
                ),
            ));
        }
        Some(assignments) => {
            let mut placed = Vec::with_capacity(additional);
            for (replicas, partition) in assignments.iter().zip(existing..) {
                check_manual_assignment(image, replicas, Some(replication_factor))?;
                let replicas = NodeList::from(replicas.as_slice());
                placed.push(with_isr(image, replicas, || {
                    no_active_replica(partition as i32)
                })?);
            }
            placed
        }
        None => place_evenly(
            Placer::new(image, env.schema.broker_weights()),
            Some(topic),
            additional,
            replication_factor as i16,
            topic.id,
        )
        .map_err(|error| match error {
            // Kafka returns only the placement error's message here.
            EvenlyError::Placement(error) => {
                ApiError::new(ErrorCode::InvalidReplicationFactor, error.to_string())
            }
            EvenlyError::NoActiveBroker(error) => error,
        })?,
    };
    let replicas = placed.iter().flat_map(|(replicas, _)| replicas.iter());
    capacity::check(image, &topic.name, additional, replicas, Limit::Capacity)?;
    Ok(records(topic.id, existing, placed))
}

/// The replicas and the initial ISR.
pub(crate) type ReplicasAndIsr = (NodeList, NodeList);

pub(crate) enum EvenlyError {
    Placement(PlacementError),
    NoActiveBroker(ApiError),
}

pub(crate) fn place_evenly(
    placer: Placer<'_>,
    existing: Option<&crate::image::topic_image::TopicImage>,
    count: usize,
    replication_factor: i16,
    seed: TopicId,
) -> Result<Vec<ReplicasAndIsr>, EvenlyError> {
    let factor = i32::from(replication_factor);
    let placed = placer
        .place(existing, count, factor, seed.0.as_u128())
        .map_err(EvenlyError::Placement)?;
    let no_active_broker = || {
        ApiError::new(
            ErrorCode::InvalidReplicationFactor,
            format!(
                "Unable to replicate the partition {replication_factor} time(s): All brokers are currently fenced or in controlled shutdown."
            ),
        )
    };
    let placed = placed
        .into_iter()
        .map(|replicas| with_isr(placer.image, replicas, no_active_broker));
    placed
        .collect::<Result<_, _>>()
        .map_err(EvenlyError::NoActiveBroker)
}

/// The in-sync replicas of a new partition: those whose broker is active.
pub(crate) fn with_isr(
    image: &MetadataImage,
    replicas: NodeList,
    none_active: impl FnOnce() -> ApiError,
) -> Result<ReplicasAndIsr, ApiError> {
    let active = replicas.iter().filter(|node| image.is_active(**node));
    let isr: NodeList = active.copied().collect();
    if isr.is_empty() {
        return Err(none_active());
    }
    Ok((replicas, isr))
}

pub(crate) fn no_active_replica(partition: i32) -> ApiError {
    ApiError::new(
        ErrorCode::InvalidReplicaAssignment,
        format!(
            "All brokers specified in the manual partition assignment for partition {partition} are fenced or in controlled shutdown."
        ),
    )
}

pub(crate) fn check_manual_assignment(
    image: &MetadataImage,
    replicas: &[NodeId],
    replication_factor: Option<usize>,
) -> Result<(), ApiError> {
    let refuse = |reason: String| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
    if replicas.is_empty() {
        return refuse("The manual partition assignment includes an empty replica list.".into());
    }
    // Sorted, so that the same error is reported as in Kafka when there are several.
    let mut sorted = replicas.to_vec();
    sorted.sort_unstable();
    let mut seen = BTreeSet::new();
    for node in sorted {
        let Some(broker) = image.broker(node) else {
            return refuse(format!(
                "The manual partition assignment includes broker {node}, but no such broker is registered."
            ));
        };
        if !broker.has_uncordoned_dirs() {
            return refuse(format!(
                "The manual partition assignment includes broker {node}, but all its log directories are cordoned."
            ));
        }
        if broker.observes {
            return refuse(format!(
                "The manual partition assignment includes broker {node}, but that broker only hosts observer replicas (observer.topics)."
            ));
        }
        if !seen.insert(node) {
            return refuse(format!(
                "The manual partition assignment includes the broker {node} more than once."
            ));
        }
    }
    match replication_factor {
        Some(factor) if factor != replicas.len() => refuse(format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is not consistent with previous partitions, which have {factor} replica(s).",
            replicas.len()
        )),
        _ => Ok(()),
    }
}

/// The records of new partitions, numbered from `first`.
pub fn records(
    topic_id: TopicId,
    first: usize,
    placed: impl IntoIterator<Item = ReplicasAndIsr>,
) -> Vec<Record> {
    let numbers = (first as i32..).map(PartitionId);
    let partitions = placed.into_iter().zip(numbers);
    partitions
        .map(|((replicas, isr), partition)| {
            Record::Partition(PartitionRecord::new(topic_id, partition, replicas, isr))
        })
        .collect()
}

#[cfg(test)]
mod tests;
