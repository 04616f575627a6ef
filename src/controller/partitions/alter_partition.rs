//! AlterPartition: a partition leader changes its ISR. Error codes and the order of checks follow Kafka's `ReplicationControlManager`.
//! A replica in an offline log directory is rejected like a replica on a fenced broker.

use std::collections::BTreeMap;

use crate::brokers::check_epoch;
use crate::brokers::disk_health;
use crate::command::{
    AlterPartition, AlteredPartition, ApiError, InSyncReplica, Lack, PartitionIsr,
};
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use crate::partitions::partition_change::{PartitionChange, Rules};
use crate::records::Record;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, TopicId};

type Results = Vec<Result<AlteredPartition, ApiError>>;

/// Results are in the order of the command.
pub fn alter(
    image: &MetadataImage,
    command: &AlterPartition,
    settings: &Settings,
) -> Result<(Vec<Record>, Results), ApiError> {
    check_epoch(image, command.broker, command.broker_epoch)?;
    let mut records = Vec::new();
    // If a partition is listed twice, the second entry is evaluated against the result of the first.
    let mut altered: BTreeMap<(TopicId, PartitionId), PartitionState> = BTreeMap::new();
    let results = command.partitions.iter().map(|requested| {
        let topic = image
            .topic_by_id(requested.topic_id)
            .ok_or(ErrorCode::UnknownTopicId)?;
        let key = (topic.id, requested.partition);
        let known = altered
            .get(&key)
            .or_else(|| topic.partition(requested.partition));
        let mut state = known.ok_or(ErrorCode::UnknownTopicOrPartition)?.clone();
        check(image, command.broker, &state, requested)?;
        let rules = Rules::of(image, settings, topic);
        let is_sidelined = |id| disk_health::is_sidelined(image, &state, id, rules.min_isr);
        if requested
            .new_isr
            .iter()
            .any(|replica| is_sidelined(replica.id))
        {
            return Err(ErrorCode::IneligibleReplica.into());
        }

        let mut change = PartitionChange::new(&state, rules).with_disk_health(image);
        let yields = requested.lacks.map(|_| command.broker);
        if yields.is_some() {
            change.isr.retain(|node| *node != command.broker);
            change.lossy = yields;
            change.emptied = yields.filter(|_| requested.lacks == Some(Lack::Certain));
        } else {
            change.isr = requested.new_isr.iter().map(|replica| replica.id).collect();
            change.recovering = requested.recovering;
            change.volatile &= requested.on_disk != Some(true);
        }
        let serves = |node| Some(node) != yields && image.may_lead(&state, node);
        if let Some(record) = change.decide(topic.id, requested.partition, &serves) {
            let has_heir = record.leader != Some(NodeId::NONE) && record.recovering != Some(true);
            if requested.lacks == Some(Lack::Suspected) && !has_heir {
                return Err(ErrorCode::EligibleLeadersNotAvailable.into());
            }
            let another_leads = record.leader.is_some_and(|leader| leader != command.broker);
            state.apply(&record);
            altered.insert(key, state.clone());
            records.push(Record::PartitionChange(record));
            if another_leads {
                // The leader resigned, or a reassignment replaced it. The change is applied anyway.
                return Err(ErrorCode::NewLeaderElected.into());
            }
        }
        Ok(AlteredPartition {
            leader: state.leader,
            leader_epoch: state.leader_epoch,
            isr: state.isr.to_vec(),
            partition_epoch: state.partition_epoch,
            recovering: state.recovering,
        })
    });
    let results = results.collect();
    Ok((records, results))
}

fn check(
    image: &MetadataImage,
    broker: NodeId,
    state: &PartitionState,
    requested: &PartitionIsr,
) -> Result<(), ErrorCode> {
    if requested.leader_epoch > state.leader_epoch
        || requested.partition_epoch > state.partition_epoch
    {
        // The leader has newer metadata than this controller.
        return Err(ErrorCode::NotController);
    }
    if requested.leader_epoch < state.leader_epoch {
        return Err(ErrorCode::FencedLeaderEpoch);
    }
    if broker != state.leader {
        return Err(ErrorCode::InvalidRequest);
    }
    if requested.partition_epoch < state.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    if requested.lacks.is_some() {
        return Ok(());
    }
    let isr = &requested.new_isr;
    let mut ids: Vec<NodeId> = isr.iter().map(|replica| replica.id).collect();
    ids.sort_unstable();
    let twice = ids.windows(2).any(|pair| pair.first() == pair.last());
    let is_valid = !twice
        && ids.iter().all(|id| state.replicas.contains(id))
        && ids.contains(&state.leader)
        // A recovering leader must be the only ISR member, and a leader cannot enter recovery on its own.
        && !(requested.recovering && (ids.len() > 1 || !state.recovering));
    if !is_valid {
        return Err(ErrorCode::InvalidRequest);
    }
    if !isr.iter().all(|replica| is_eligible(image, state, replica)) {
        return Err(ErrorCode::IneligibleReplica);
    }
    Ok(())
}

fn is_eligible(image: &MetadataImage, state: &PartitionState, replica: &InSyncReplica) -> bool {
    let registered = image.broker(replica.id).map(|broker| broker.epoch);
    let is_same = replica.epoch.is_none_or(|epoch| Some(epoch) == registered);
    is_same && image.may_lead(state, replica.id)
}

#[cfg(test)]
mod tests;
