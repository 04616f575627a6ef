//! Keeps a planned command from replacing a running leader that has not been drained (`partitions/driver/handover.rs` drains it).
//!
//! The controller checks the records that it is about to propose. The submitter cannot predict them, because its image is older. Failovers are not
//! planned: nothing waits for them.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use crate::brokers::disk_health;
use crate::command::Command;
use crate::image::MetadataImage;
use crate::records::Record;
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId, TopicId};

pub type TermsByLeader = BTreeMap<NodeId, BTreeSet<LeadershipTerm>>;

/// One broker's uninterrupted leadership of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LeadershipTerm {
    #[n(0)]
    pub topic: TopicId,
    #[n(1)]
    pub partition: PartitionId,
    #[n(2)]
    pub since: LeaderEpoch,
}

impl LeadershipTerm {
    pub fn continues_in(&self, image: &MetadataImage) -> bool {
        let topic = image.topic_by_id(self.topic);
        let state = topic.and_then(|topic| topic.partition(self.partition));
        state.is_some_and(|state| state.reign() == self.since)
    }
}

/// Whether the command is of a kind that can replace a running leader.
pub fn is_planned(command: &Command) -> bool {
    match command {
        Command::ElectLeaders(_)
        | Command::AlterReassignments(_)
        | Command::UnregisterBroker(_)
        // AlterPartition can replace the leader, because the last replica to join the ISR completes a reassignment.
        | Command::AlterPartition(_)
        | Command::AlterQuorum(_) => true,
        Command::RebalanceLeaders(most) => *most > 0,
        Command::ChangeBroker(change) => change.in_controlled_shutdown == Some(true),
        _ => false,
    }
}

/// Checks the records that were decided for a command. An error lists the leadership terms that must be drained first, and nothing may then be
/// proposed.
///
/// The balancer's elections are an exception, because they are independent of each other and are retried. Those with a drained leader proceed, and
/// the others are removed from `records`.
pub fn check_drained(
    image: &MetadataImage,
    command: &Command,
    records: &mut Vec<Record>,
    drained: &BTreeSet<LeadershipTerm>,
) -> Result<(), TermsByLeader> {
    let unwrapped = match command {
        Command::AlterQuorum(command) => Some(Command::AlterPartition(command.alter.clone())),
        _ => None,
    };
    let command = unwrapped.as_ref().unwrap_or(command);
    let ending = |record: &Record| ending_term(image, command, record);
    let (mut undrained, mut ends_drained) = (TermsByLeader::new(), false);
    for (leader, term) in records.iter().filter_map(ending) {
        if drained.contains(&term) {
            ends_drained = true;
        } else {
            undrained.entry(leader).or_default().insert(term);
        }
    }
    if undrained.is_empty() {
        Ok(())
    } else if ends_drained && matches!(command, Command::RebalanceLeaders(_)) {
        records.retain(|record| ending(record).is_none_or(|(_, term)| drained.contains(&term)));
        Ok(())
    } else {
        Err(undrained)
    }
}

/// The leadership term that a record ends. Returns `None` if the leader cannot be drained, because it cannot complete its pending produce requests.
fn ending_term(
    image: &MetadataImage,
    command: &Command,
    record: &Record,
) -> Option<(NodeId, LeadershipTerm)> {
    let Record::PartitionChange(change) = record else {
        return None;
    };
    let next = change.leader?;
    let (topic, partition) = (change.topic_id, change.partition);
    let state = image.topic_by_id(topic)?.partition(partition)?;
    let yields = || match command {
        Command::AlterPartition(alter) => alter.partitions.iter().any(|wanted| {
            wanted.lacks.is_some() && (wanted.topic_id, wanted.partition) == (topic, partition)
        }),
        _ => false,
    };
    let can_drain = next != state.leader
        && !state.is_unconfirmed()
        && image.may_lead(state, state.leader)
        && !disk_health::is_stalled(image, state, state.leader)
        && !yields();
    let term = LeadershipTerm {
        topic,
        partition,
        since: state.reign(),
    };
    can_drain.then_some((state.leader, term))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, decided, partition_of};

    fn reassign(replicas: &[i32]) -> Command {
        Command::reassign(
            "t",
            PartitionId(0),
            Some(replicas.iter().copied().map(NodeId).collect()),
        )
    }

    #[test]
    fn a_leader_is_replaced_only_after_its_current_reign_is_drained() {
        let table: [(Command, &[i32]); 6] = [
            (Command::RebalanceLeaders(1), &[2]),
            (Command::UnregisterBroker(NodeId(2)), &[2]),
            (Command::UnregisterBroker(NodeId(1)), &[]),
            (reassign(&[1]), &[2]),
            // Only the leader epoch changes, within the same leadership term.
            (reassign(&[2]), &[]),
            // Broker 3 has to catch up first.
            (reassign(&[1, 3]), &[]),
        ];
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        partition_of(&mut image, &[1, 2], &[1, 2], 2);
        for (command, expected) in table {
            assert!(is_planned(&command));
            let check = |drained: &BTreeSet<LeadershipTerm>| {
                let mut records = decided(&image, &command).records;
                let checked = check_drained(&image, &command, &mut records, drained);
                checked.err().unwrap_or_default()
            };
            let undrained = check(&BTreeSet::new());
            let leaders: Vec<i32> = undrained.keys().map(|id| id.0).collect();
            assert_eq!(leaders, expected, "{command:?}");

            let terms = || undrained.values().flatten().copied();
            assert!(check(&terms().collect()).is_empty(), "{command:?}");
            let earlier = terms().map(|term| LeadershipTerm {
                since: LeaderEpoch(term.since.0 - 1),
                ..term
            });
            assert_eq!(check(&earlier.collect()), undrained, "{command:?}");
        }
    }
}
