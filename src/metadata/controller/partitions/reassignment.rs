//! Partition reassignments (KIP-455). During a reassignment, the replica list holds the target replicas followed by those being removed.
//! The reassignment completes when the target replicas no longer need the others. If the target changes, a replica that was being added
//! and is still in the target must still catch up. Error codes and messages follow Kafka's `ReplicationControlManager`.

use std::collections::BTreeSet;

use crate::brokers::capacity::{self, Limit};
use crate::command::{AlterReassignments, ApiError, Reassignment};
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use crate::partitions::partition_change::{Election, PartitionChange, Rules};
use crate::partitions::quorum::MIN_MEMBERS;
use crate::partitions::{check_manual_assignment, replay_on_scratch};
use crate::records::Record;
use crate::topics::topic_policy::Policy;
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;

/// Results are in the order of the command. Replication factors that violate the topic policy are rejected.
pub fn alter(
    image: &MetadataImage,
    command: &AlterReassignments,
    settings: &Settings,
    policy: &Policy,
) -> (Vec<Record>, Vec<Result<(), ApiError>>) {
    // A partition that is listed twice sees the result of its first entry.
    let mut image = image.clone();
    let mut records = Vec::new();
    let results = command.partitions.iter().map(|requested| {
        let mut new = Vec::from_iter(alter_one(&image, requested, command, settings, policy)?);
        if command.throttled != Some(true) && ends_growth(&image, requested) {
            new.push(crate::links::copies(&requested.topic, None));
        }
        replay_on_scratch(&mut image, &new);
        records.extend(new);
        Ok(())
    });
    let results = results.collect();
    (records, results)
}

/// Whether the reassignment removes replicas from a topic that would gain them again. A drain does not choose a replication factor.
fn ends_growth(image: &MetadataImage, requested: &Reassignment) -> bool {
    let state = image.partition(&requested.topic, requested.partition);
    let change = state.zip(requested.replicas.as_ref());
    let is_draining = |id: &&NodeId| image.broker(**id).is_some_and(|broker| broker.draining);
    image.links().wanted_replicas(&requested.topic).is_some()
        && change.is_some_and(|(state, target)| {
            let leaving = state.replicas.iter().filter(is_draining).count();
            target.len() + leaving < state.replication_factor()
        })
}

fn alter_one(
    image: &MetadataImage,
    requested: &Reassignment,
    command: &AlterReassignments,
    settings: &Settings,
    policy: &Policy,
) -> Result<Option<Record>, ApiError> {
    let (name, partition) = (&requested.topic, requested.partition);
    let unknown = |reason| ApiError::new(ErrorCode::UnknownTopicOrPartition, reason);
    let topic = image.topic(name);
    let topic = topic.ok_or_else(|| unknown(format!("Unable to find a topic named {name}.")))?;
    let state = topic.partition(partition);
    let state =
        state.ok_or_else(|| unknown(format!("Unable to find partition {name}:{partition}.")))?;
    let rules = Rules::of(image, settings, topic);
    let mut change = PartitionChange::new(state, rules).with_preferences(image);
    let mut is_unclean = false;
    match &requested.replicas {
        Some(replicas) => {
            let is_automatic = command.throttled == Some(true);
            let added = replicas.iter().filter(|id| !state.replicas.contains(id));
            let added: Vec<NodeId> = added.copied().collect();
            // A remaining replica on a cordoned or unregistered broker must not block the repair of another replica.
            let checked = if is_automatic && !added.is_empty() {
                &added
            } else {
                replicas
            };
            check_manual_assignment(image, checked, None)?;
            // The plan may be older than the objection.
            let mut suspects = added.iter().filter(|_| is_automatic);
            if let Some(cause) = suspects.find_map(|id| Some(image.objection(*id)?.cause(*id))) {
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, cause));
            }
            if !command.allow_replication_factor_change {
                check_factor(state, replicas.len())?;
            }
            policy.check_reassignment(name, state, replicas.len())?;
            // The planner decides which of its moves may use the reserve.
            let limit = if is_automatic {
                Limit::WithReserve
            } else {
                Limit::Capacity
            };
            capacity::check(image, name, 0, added.iter(), limit)?;
            change.election = Election::Online;
            change.throttled = is_automatic;
            begin(&mut change, replicas);
        }
        None if !state.is_reassigned() => return Err(ErrorCode::NoReassignmentInProgress.into()),
        None => {
            if is_needed_by_quorum_set(state) {
                let reason = format!(
                    "Unable to revert partition assignment for {name}:{partition} because with quorum.acks, a new replica may have the only copy of committed records. Retry when the partition has a leader and a second in-sync replica."
                );
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
            }
            if !rules.elr {
                // Disabling the feature leaves the stored ELR, but no election uses it.
                change.elr.clear();
            }
            is_unclean = revert(&mut change);
            if is_unclean && !rules.unclean {
                let reason = format!(
                    "Unable to revert partition assignment for {name}:{partition} because it would require an unclean leader election."
                );
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
            }
        }
    }
    let mut record = change.decide(topic.id, partition, &|node| image.may_lead(state, node));
    if is_unclean && let Some(record) = &mut record {
        record.recovering = Some(true);
    }
    Ok(record.map(Record::PartitionChange))
}

fn check_factor(state: &PartitionState, requested: usize) -> Result<(), ApiError> {
    let staying = state.replicas.iter();
    let staying = staying.filter(|node| !state.removing_replicas().contains(node));
    let factor = staying.count();
    if factor == requested {
        return Ok(());
    }
    let reason = format!("The replication factor is changed from {factor} to {requested}");
    Err(ApiError::new(ErrorCode::InvalidReplicationFactor, reason))
}

fn begin(change: &mut PartitionChange<'_>, requested: &[NodeId]) {
    let current: BTreeSet<NodeId> = change.replicas.iter().copied().collect();
    let target: BTreeSet<NodeId> = requested.iter().copied().collect();
    let awaited = |node: &&NodeId| !current.contains(node) || change.adding.contains(node);
    change.adding = target.iter().filter(awaited).copied().collect();
    change.removing = current.difference(&target).copied().collect();
    change.replicas = requested.iter().chain(&change.removing).copied().collect();
}

/// Whether too few members would remain without the replicas that the reassignment is adding.
fn is_needed_by_quorum_set(state: &PartitionState) -> bool {
    state.quorum_set().is_some_and(|members| {
        let original = members
            .iter()
            .filter(|node| !state.adding_replicas().contains(node));
        original.count() < MIN_MEMBERS.min(members.len())
    })
}

/// Restores the original replicas. Returns true if none of them is known to have all records, in which case the first one is declared in sync.
fn revert(change: &mut PartitionChange<'_>) -> bool {
    let added = std::mem::take(&mut change.adding);
    change.removing.clear();
    change.throttled = false;
    change.replicas.retain(|node| !added.contains(node));
    change.isr.retain(|node| !added.contains(node));
    let is_eligible = |node: &NodeId| change.replicas.contains(node);
    let lossy =
        change.isr.is_empty() && !change.elr.iter().any(is_eligible) && change.members.is_none();
    if lossy {
        change.isr.extend(change.replicas.first());
    }
    lossy
}

/// Returns the final replicas and ISR if this ISR completes the running reassignment. If fewer replicas are added than removed, all remaining
/// replicas must be in sync, so that completion shrinks the ISR no more than necessary.
pub(crate) fn completed(
    replicas: &[NodeId],
    adding: &[NodeId],
    removing: &[NodeId],
    isr: &[NodeId],
) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
    if adding.is_empty() && removing.is_empty() {
        return None;
    }
    let stay = |list: &[NodeId]| -> Vec<NodeId> {
        let staying = list.iter().filter(|node| !removing.contains(node));
        staying.copied().collect()
    };
    let (replicas, isr) = (stay(replicas), stay(isr));
    let in_sync = |nodes: &[NodeId]| nodes.iter().all(|node| isr.contains(node));
    let done = !isr.is_empty()
        && !replicas.is_empty()
        && in_sync(adding)
        && (adding.len() >= removing.len() || in_sync(&replicas));
    done.then_some((replicas, isr))
}

#[cfg(test)]
mod tests;
