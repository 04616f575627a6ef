//! Reports which replicas cannot leave a draining broker, and why.

use std::collections::BTreeSet;

use super::coordinators::without_spare;
use super::{Plan, Scope, plan, steps};
use crate::brokers::capacity::{Capacity, admin_only_brokers, is_admin_only};
use crate::command::{ApiError, MarkBrokers};
use crate::image::MetadataImage;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_base::units::counted;

/// The number of partitions that an error lists.
const MAX_LISTED: usize = 10;

/// Replicas of one broker that cannot move, in topic order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainBlockers {
    /// Every other broker already has a replica, or accepts no new ones.
    pub nowhere: Vec<(TopicId, PartitionId)>,
    /// The partition has no leader to copy from.
    pub leaderless: Vec<(TopicId, PartitionId)>,
}

pub fn staying(image: &MetadataImage, plan: &Plan, broker: NodeId) -> DrainBlockers {
    let mut staying = DrainBlockers::default();
    let stuck: BTreeSet<_> = plan.stuck.iter().copied().collect();
    let admin_only: BTreeSet<NodeId> = admin_only_brokers(image).map(|(id, _)| id).collect();
    for topic in image.topics() {
        for (partition, state) in topic.partitions() {
            if !state.replicas.contains(&broker) {
                continue;
            }
            if state.leader == NodeId::NONE || state.isr.iter().all(|id| admin_only.contains(id)) {
                staying.leaderless.push((topic.id, partition));
            } else if stuck.contains(&(broker, topic.id, partition)) {
                staying.nowhere.push((topic.id, partition));
            }
        }
    }
    staying
}

pub(super) fn admin_only_note(broker: NodeId) -> String {
    format!(
        "Broker {broker} serves only admin requests (memory.partitions.startup.bytes), so no partition can be copied from it. Delete topics, or restart it with more memory."
    )
}

/// Fails if a new drain of `broker` could not finish, so that no replica moves in vain.
pub fn check_new_drain(image: &MetadataImage, broker: NodeId) -> Result<(), ApiError> {
    let command = MarkBrokers {
        ids: vec![broker],
        draining: Some(true),
        unsettled: None,
    };
    let records = crate::brokers::mark(image, &command)?;
    if records.is_empty() {
        return Ok(());
    }
    let mut after = image.clone();
    crate::partitions::replay_on_scratch(&mut after, &records);
    check(&after, &command.ids)
}

/// Fails if one of `brokers`, which are draining in `image`, has a replica that no other broker can take.
fn check(image: &MetadataImage, brokers: &[NodeId]) -> Result<(), ApiError> {
    let Some(task) = steps::task(image, &BTreeSet::new(), false) else {
        return Ok(());
    };
    let mut plan = plan(image, &task.leaving, Scope::Leaving, &|_, _| 0);
    plan.stuck = without_spare(image, plan.stuck);
    for broker in brokers {
        let DrainBlockers {
            nowhere: stuck,
            leaderless,
        } = staying(image, &plan, *broker);
        // Moving only some replicas is useful, because the remaining ones may then fit.
        if is_admin_only(image, *broker)
            && leaderless.len() >= image.load(*broker).replicas.max(1) as usize
        {
            let message = format!("The drain was not started. {}", admin_only_note(*broker));
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
        }
        if stuck.is_empty() {
            continue;
        }
        let names = stuck.iter().take(MAX_LISTED).filter_map(|(id, partition)| {
            Some(format!("{}-{partition}", image.topic_by_id(*id)?.name))
        });
        let names = names.collect::<Vec<_>>().join(", ");
        let more = if stuck.len() > MAX_LISTED {
            ", …"
        } else {
            ""
        };
        let replicas = counted(stuck.len(), "replica");
        let message = format!(
            "{replicas} of node {broker} cannot be moved, because every other node already has a replica or accepts no new ones: {names}{more}. The drain was not started. {}",
            next_step(image, &stuck)
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }
    Ok(())
}

/// Names a fenced broker only if it could take one of the `stuck` replicas.
fn next_step(image: &MetadataImage, stuck: &[(TopicId, PartitionId)]) -> String {
    const NO_CAPACITY: &str = "The other brokers lack partition capacity (memory.partitions.bytes): add another node first, or delete topics";
    const ADD_NODE: &str = "another node first, or reduce the replication factor of these topics";
    let mut useful: BTreeSet<NodeId> = BTreeSet::new();
    let mut needs_new_node = false;
    for (topic, partition) in stuck {
        let topic = image.topic_by_id(*topic);
        let Some(state) = topic.and_then(|topic| topic.partition(*partition)) else {
            continue;
        };
        let mut others = image
            .brokers()
            .filter(|broker| !state.replicas.contains(&broker.id));
        let mut suspects = image.lasting_objections();
        if let Some((id, objection)) = suspects.find(|(id, _)| !state.replicas.contains(id)) {
            return format!(
                "No replica moves to a suspect broker: {}. To resolve this, {}",
                objection.cause(id),
                objection.remedy(id)
            );
        }
        // Only partition capacity keeps the plan from using such a broker.
        if others.any(|broker| {
            image.is_proved(broker.id)
                && broker.takes_replicas()
                && Capacity::of(image, broker.id).is_some()
        }) {
            return NO_CAPACITY.to_owned();
        }
        let fenced = image.brokers().filter(|broker| {
            broker.fenced && broker.takes_replicas() && !state.replicas.contains(&broker.id)
        });
        let fenced: Vec<NodeId> = fenced.map(|broker| broker.id).collect();
        needs_new_node |= fenced.is_empty();
        useful.extend(fenced);
    }
    let ids: Vec<String> = useful.iter().map(ToString::to_string).collect();
    let start = match ids.as_slice() {
        [] => return format!("Add {ADD_NODE}"),
        [id] => format!("Broker {id} is fenced: start it first"),
        ids => format!("Brokers {} are fenced: start them first", ids.join(", ")),
    };
    match needs_new_node {
        true => format!("{start}. Some partitions need more brokers than that: add {ADD_NODE}"),
        false => start,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{PartitionChangeRecord, Record};
    use crate::testing::{cluster_of, commit, fence, make, topic};

    #[test]
    fn a_drain_that_cannot_finish_is_rejected() {
        let drain = |image: &MetadataImage, id| {
            let command = MarkBrokers {
                ids: vec![NodeId(id)],
                draining: Some(true),
                unsettled: None,
            };
            check_new_drain(image, NodeId(id))?;
            crate::brokers::mark(image, &command)
        };
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("pairs", 3, 2)]);
        let mut full = image.clone();
        make(&mut full, vec![topic("all", 1, 3)]);
        let error = drain(&full, 3).unwrap_err().to_string();
        assert!(error.contains("no new ones: all-0. The drain"), "{error}");
        assert!(error.contains(": 1 replica of node 3 "), "{error}");

        let records = drain(&image, 3).unwrap();
        commit(&mut image, &records);
        assert_eq!(drain(&image, 3), Ok(Vec::new()), "repeating is allowed");
        assert!(drain(&image, 2).is_err(), "one broker would remain");
    }

    #[test]
    fn a_fenced_broker_is_named_only_if_starting_it_helps() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("all", 1, 3), topic("single", 3, 1)]);
        let all = (image.topic("all").unwrap().id, PartitionId(0));
        let single = image.topic("single").unwrap();
        let (partition, _) = single
            .partitions()
            .find(|(_, state)| !state.replicas.contains(&NodeId(2)))
            .unwrap();
        let single = (single.id, partition);
        assert!(next_step(&image, &[single]).starts_with("Add another node"));

        fence(&mut image, 2);
        let start = "Broker 2 is fenced: start it first";
        assert_eq!(next_step(&image, &[single]), start);
        assert!(next_step(&image, &[all]).starts_with("Add another node"));
        let both = next_step(&image, &[all, single]);
        assert!(both.starts_with(start) && both.contains("add another node"));
    }

    #[test]
    fn a_replica_stays_for_want_of_a_place_or_of_a_leader() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        make(&mut image, vec![topic("all", 2, 3), topic("some", 3, 2)]);
        let id = |name: &str| image.topic(name).unwrap().id;
        let (all, some) = (id("all"), id("some"));
        let mut lost = PartitionChangeRecord::new(all, PartitionId(1));
        lost.leader = Some(NodeId::NONE);
        commit(&mut image, &[Record::PartitionChange(lost)]);
        let plan = plan(&image, &[NodeId(2)].into(), Scope::Leaving, &|_, _| 0);
        let found = staying(&image, &plan, NodeId(2));
        assert_eq!(found.nowhere, [(all, PartitionId(0))]);
        assert_eq!(found.leaderless, [(all, PartitionId(1))]);
        assert!(
            plan.moves
                .iter()
                .all(|planned_move| planned_move.topic_id == some)
        );
        assert_eq!(staying(&image, &plan, NodeId(1)).nowhere, []);
    }
}
