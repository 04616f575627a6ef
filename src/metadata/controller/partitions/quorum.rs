//! A partition's quorum set in the metadata, and the command with which its leader changes the set. `partitions/logic/README.md` has the rules.
//!
//! Invariants: at most one member lacks a committed record, the ISR is part of the set, and the ELR is empty. Only the leader's request writes a
//! record of the set. All other changes follow from the partition's own records (`PartitionState::apply`).

pub mod mutation;

use minicbor::{Decode, Encode};

use crate::command::{AlterPartition, Command};
use crate::image::MetadataImage;
use crate::image::node_list::NodeList;
use crate::partitions::reassignment;
use crate::records::{PartitionChangeRecord, Record};
use dohle_base::types::{LeaderEpoch, NodeId};

/// Any two members together have every committed record.
pub const MEMBERS_TO_CONFIRM: usize = 2;
/// The smallest set that has two copies of every committed record.
pub const MIN_MEMBERS: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct QuorumSet {
    #[n(0)]
    pub members: NodeList,
    /// The leadership term whose leader requested the set. The leader of any later term is unconfirmed.
    #[n(1)]
    pub term: LeaderEpoch,
}

/// Extends one entry of AlterPartition. An entry without it keeps the set, and may only shrink the ISR of a partition that has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum QuorumChange {
    /// The requested ISR becomes the set. Confirms the leader.
    #[n(0)]
    Replace,
    /// Every replica in the requested ISR has all committed records. Confirms the leader.
    #[n(1)]
    Clear,
    /// Elects this member. The requested ISR is ignored.
    #[n(2)]
    HandOver(#[n(0)] NodeId),
}

/// AlterPartition with changes of quorum sets.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AlterQuorum {
    #[n(0)]
    pub alter: AlterPartition,
    /// One for each of the partitions in `alter`.
    #[n(1)]
    pub changes: Vec<Option<QuorumChange>>,
}

impl AlterQuorum {
    /// The controller replies with `Reply::AlterPartition`.
    pub fn into_command(self) -> Command {
        match self.changes.iter().any(Option::is_some) {
            true => Command::AlterQuorum(self),
            false => Command::AlterPartition(self.alter),
        }
    }
}

/// Whether `isr` may be a quorum set during a reassignment. Neither canceling nor completing it may leave a committed record with one copy.
pub fn survives_reassignment(
    replicas: &[NodeId],
    adding: &[NodeId],
    removing: &[NodeId],
    isr: &[NodeId],
) -> bool {
    let completed = reassignment::completed(replicas, adding, removing, isr);
    isr.iter().filter(|node| !adding.contains(node)).count() >= MIN_MEMBERS
        && completed.is_none_or(|(_, isr)| isr.len() >= MIN_MEMBERS)
}

/// Clears the sets that contain `survivor`, so that it can lead without a second member. Records that only the other members have are lost.
pub fn clear_for_standalone(image: &MetadataImage, survivor: NodeId) -> Vec<Record> {
    let mut records = Vec::new();
    for topic in image.topics() {
        for (index, state) in topic.partitions() {
            let Some(members) = state.quorum_set().filter(|set| set.contains(&survivor)) else {
                continue;
            };
            let stays = |node: &NodeId| *node == survivor || state.isr.contains(node);
            let mut change = PartitionChangeRecord::new(topic.id, index);
            change.isr = Some(members.iter().copied().filter(stays).collect());
            records.push(Record::PartitionChange(change));
            records.push(Record::QuorumSet((topic.id, index), None));
        }
    }
    records
}

#[cfg(test)]
mod tests;
