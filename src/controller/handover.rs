//! Which running leaders a planned command would replace. They are drained before the command is submitted (`runtime/replicas/handover.rs`).
//!
//! The command is decided against the submitter's image, and the records are discarded. Failovers are not planned: nothing waits for them.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::command::Command;
use crate::decide::Settings;
use crate::image::MetadataImage;
use crate::records::Record;
use crate::{alter_partition, brokers, disk_health, elect_leaders, reassignment};
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId};

/// One leader's reign over one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Reign {
    #[n(0)]
    pub topic: TopicId,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub since: LeaderEpoch,
}

impl Reign {
    pub fn continues_in(&self, image: &MetadataImage) -> bool {
        let topic = image.topic_by_id(self.topic);
        let state = topic.and_then(|topic| topic.partition(self.partition));
        state.is_some_and(|state| state.reign() == self.since)
    }
}

/// Whether the command is of a kind that can replace a running leader. Cheap.
pub fn may_replace_leaders(image: &MetadataImage, command: &Command) -> bool {
    match command {
        Command::ElectLeaders(_)
        | Command::AlterReassignments(_)
        | Command::UnregisterBroker(_) => true,
        Command::RebalanceLeaders(most) => *most > 0,
        Command::ChangeBroker(change) => change.in_controlled_shutdown == Some(true),
        // The last replica that joins the ISR completes a reassignment.
        Command::AlterPartition(alter) => alter.partitions.iter().any(|wanted| {
            let topic = image.topic_by_id(wanted.topic_id);
            let state = topic.and_then(|topic| topic.partition(wanted.partition));
            let is_removed = state.is_some_and(|it| it.removing_replicas().contains(&alter.broker));
            is_removed && wanted.lacks.is_none()
        }),
        _ => false,
    }
}

/// By current leader. Leaves out leaders that cannot finish their waiting produces.
pub fn ending_reigns(
    image: &MetadataImage,
    command: &Command,
    settings: &Settings,
) -> BTreeMap<NodeId, Vec<Reign>> {
    let mut ending: BTreeMap<NodeId, Vec<Reign>> = BTreeMap::new();
    for record in records(image, command, settings) {
        let Record::PartitionChange(change) = record else {
            continue;
        };
        let topic = image.topic_by_id(change.topic_id);
        let Some(state) = topic.and_then(|topic| topic.partition(change.partition)) else {
            continue;
        };
        let is_replaced = change.leader.is_some_and(|next| next != state.leader);
        if is_replaced
            && image.may_lead(state, state.leader)
            && !disk_health::is_stalled(image, state, state.leader)
        {
            ending.entry(state.leader).or_default().push(Reign {
                topic: change.topic_id,
                partition: change.partition,
                since: state.reign(),
            });
        }
    }
    ending
}

fn records(image: &MetadataImage, command: &Command, settings: &Settings) -> Vec<Record> {
    match command {
        Command::ElectLeaders(elect) => elect_leaders::elect(image, elect, settings).0,
        Command::RebalanceLeaders(most) => {
            let most = usize::try_from(*most).unwrap_or(usize::MAX);
            elect_leaders::rebalance(image, settings, most)
        }
        Command::AlterReassignments(alter) => reassignment::alter(image, alter, settings).0,
        Command::ChangeBroker(change) => {
            brokers::change(image, change, settings).unwrap_or_default()
        }
        Command::UnregisterBroker(id) => {
            brokers::unregister(image, *id, settings).unwrap_or_default()
        }
        Command::AlterPartition(alter) => alter_partition::alter(image, alter, settings)
            .map(|(records, _)| records)
            .unwrap_or_default(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{AlterReassignments, Reassignment};
    use crate::testing::{SETTINGS, cluster_of, partition_of};

    #[test]
    fn only_a_leader_that_is_replaced_is_drained() {
        let reassign = |replicas: &[i32]| {
            Command::AlterReassignments(AlterReassignments {
                partitions: vec![Reassignment {
                    topic: "t".to_owned(),
                    partition: PartitionId(0),
                    replicas: Some(replicas.iter().copied().map(NodeId).collect()),
                }],
                allow_replication_factor_change: true,
                throttled: None,
            })
        };
        let table: [(Command, &[i32]); 6] = [
            (Command::RebalanceLeaders(1), &[2]),
            (Command::UnregisterBroker(NodeId(2)), &[2]),
            (Command::UnregisterBroker(NodeId(1)), &[]),
            (reassign(&[1]), &[2]),
            // A new epoch of the same reign.
            (reassign(&[2]), &[]),
            // Broker 3 has to catch up first.
            (reassign(&[1, 3]), &[]),
        ];
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        partition_of(&mut image, &[1, 2], &[1, 2], 2);
        for (command, expected) in table {
            assert!(may_replace_leaders(&image, &command));
            let ending = ending_reigns(&image, &command, &SETTINGS);
            let leaders: Vec<i32> = ending.keys().map(|id| id.0).collect();
            assert_eq!(leaders, expected, "{command:?}");
        }
    }
}
