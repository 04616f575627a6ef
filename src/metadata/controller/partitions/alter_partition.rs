//! AlterPartition: a partition leader changes its ISR. Error codes and the order of checks follow Kafka's `ReplicationControlManager`.
//! A replica in an offline log directory is rejected like a replica on a fenced broker.
//!
//! Unlike in Kafka, any replica may report that it has lost records. It then leaves the ISR, the ELR and the quorum set.

use std::collections::BTreeMap;

use crate::brokers::check_epoch;
use crate::brokers::disk_health;
use crate::command::{
    AlterPartition, AlteredPartition, ApiError, InSyncReplica, Lack, PartitionIsr,
};
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::image::topic_image::PartitionState;
use crate::partitions::partition_change::{Election, PartitionChange, Rules};
use crate::partitions::quorum::{MIN_MEMBERS, QuorumChange, QuorumSet};
use crate::records::{PartitionChangeRecord, Record};
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, TopicId};

type Results = Vec<Result<AlteredPartition, ApiError>>;

/// Results are in the order of the command. `changes` is empty, or as in `AlterQuorum`.
pub fn alter(
    image: &MetadataImage,
    command: &AlterPartition,
    changes: &[Option<QuorumChange>],
    settings: &Settings,
) -> Result<(Vec<Record>, Results), ApiError> {
    check_epoch(image, command.broker, command.broker_epoch)?;
    let mut records = Vec::new();
    // If a partition is listed twice, the second entry is evaluated against the result of the first.
    let mut altered: BTreeMap<(TopicId, PartitionId), PartitionState> = BTreeMap::new();
    let mut changes = changes.iter().copied();
    let results = command.partitions.iter().map(|requested| {
        let quorum = changes.next().flatten();
        let topic = image
            .topic_by_id(requested.topic_id)
            .ok_or(ErrorCode::UnknownTopicId)?;
        let key = (topic.id, requested.partition);
        let known = altered
            .get(&key)
            .or_else(|| topic.partition(requested.partition));
        let mut state = known.ok_or(ErrorCode::UnknownTopicOrPartition)?.clone();
        check(image, command.broker, &state, requested, quorum)?;
        let rules = Rules::of(image, settings, topic);
        if let Some(record) = decide(image, &state, rules, (command.broker, requested), quorum)? {
            let another_leads = record.leader.is_some_and(|leader| leader != command.broker);
            let term = state.reign();
            state.apply(&record);
            records.push(Record::PartitionChange(record));
            if let Some(QuorumChange::Replace | QuorumChange::Clear) = quorum {
                let members = state.isr.clone();
                let set =
                    (quorum == Some(QuorumChange::Replace)).then_some(QuorumSet { members, term });
                records.push(Record::QuorumSet(key, set.clone()));
                state.set_quorum(set);
            }
            altered.insert(key, state.clone());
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

fn decide(
    image: &MetadataImage,
    state: &PartitionState,
    rules: Rules,
    (broker, requested): (NodeId, &PartitionIsr),
    quorum: Option<QuorumChange>,
) -> Result<Option<PartitionChangeRecord>, ErrorCode> {
    let isr: Vec<NodeId> = requested.new_isr.iter().map(|replica| replica.id).collect();
    let is_sidelined = |id: &NodeId| disk_health::is_sidelined(image, state, *id, rules.min_isr);
    if requested.lacks.is_none() && isr.iter().any(is_sidelined) {
        return Err(ErrorCode::IneligibleReplica);
    }
    let mut change = PartitionChange::new(state, rules).with_preferences(image);
    let yields = requested.lacks.map(|_| broker);
    // The election was already unclean, so it is repeated without this replica. The request may name the successor.
    let declines =
        state.recovering && broker == state.leader && requested.lacks == Some(Lack::Certain);
    if declines {
        change.election = Election::Unclean;
    }
    if yields.is_some() {
        change.isr.retain(|node| *node != broker);
        change.lossy = yields;
        change.emptied = yields.filter(|_| requested.lacks == Some(Lack::Certain));
    } else if let Some(QuorumChange::HandOver(successor)) = quorum {
        change.successor = Some(successor);
    } else {
        change.isr = isr;
        change.recovering = requested.recovering;
        change.volatile &= requested.on_disk != Some(true);
        if quorum.is_some() {
            change.confirm(quorum == Some(QuorumChange::Replace));
        }
    }
    let (topic, index) = (requested.topic_id, requested.partition);
    let successor = requested.new_isr.first().filter(|_| declines);
    let is_wanted =
        |node| Some(node) != yields && successor.is_none_or(|successor| successor.id == node);
    let serves = |node| is_wanted(node) && image.may_lead(state, node);
    let record = change.decide(topic, index, &serves);
    let (leader, is_unclean) = record.as_ref().map_or((None, false), |record| {
        (record.leader, record.recovering == Some(true))
    });
    let lacks_successor = match quorum {
        Some(QuorumChange::HandOver(successor)) => leader != Some(successor) || is_unclean,
        _ if declines => leader == Some(NodeId::NONE),
        _ => {
            requested.lacks == Some(Lack::Suspected) && (leader == Some(NodeId::NONE) || is_unclean)
        }
    };
    if lacks_successor {
        return Err(ErrorCode::EligibleLeadersNotAvailable);
    }
    // A change of the set needs a new partition epoch, even if the ISR stays the same.
    Ok(record.or_else(|| quorum.map(|_| PartitionChangeRecord::new(topic, index))))
}

fn fits_quorum_set(
    state: &PartitionState,
    requested: &PartitionIsr,
    quorum: Option<QuorumChange>,
) -> bool {
    let isr = &requested.new_isr;
    match quorum {
        None => {
            state.quorum_set().is_none()
                || isr.iter().all(|replica| state.isr.contains(&replica.id))
        }
        Some(_) if requested.lacks.is_some() || requested.recovering => false,
        Some(QuorumChange::Replace) => {
            isr.len() >= MIN_MEMBERS && !state.volatile && !state.is_mirrored()
        }
        Some(QuorumChange::Clear) => state.quorum_set().is_some(),
        Some(QuorumChange::HandOver(successor)) => state.is_quorum_member(successor),
    }
}

fn check(
    image: &MetadataImage,
    broker: NodeId,
    state: &PartitionState,
    requested: &PartitionIsr,
    quorum: Option<QuorumChange>,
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
    let reports_loss = requested.lacks == Some(Lack::Certain) && state.replicas.contains(&broker);
    if broker != state.leader && !reports_loss {
        return Err(ErrorCode::InvalidRequest);
    }
    if requested.partition_epoch < state.partition_epoch {
        return Err(ErrorCode::InvalidUpdateVersion);
    }
    if !fits_quorum_set(state, requested, quorum) {
        return Err(ErrorCode::InvalidRequest);
    }
    if requested.lacks.is_some() || matches!(quorum, Some(QuorumChange::HandOver(_))) {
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
