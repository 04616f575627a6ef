//! Server-side partition assignors: pure functions from members, subscriptions and the current assignment to a new assignment.
//!
//! `uniform` gives every member the same number of partitions across all topics and moves as few as possible. `range` gives each member a
//! range of each topic, so that topics with equal partition counts are co-partitioned. `simple` is for share groups. As in Kafka 4.4.0,
//! the assignors ignore racks: a rack change only triggers a new assignment.

mod range;
pub mod simple;
mod uniform;
mod uniform_mixed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::consumer::TopicPartitions;
use dohle_base::types::TopicId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assignor {
    Uniform,
    Range,
}

/// One member as an assignor sees it.
#[derive(Debug, Clone)]
pub struct MemberSpec {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    /// The subscribed topics that exist. Members with the same subscription share one set.
    pub subscribed: Arc<BTreeSet<TopicId>>,
    /// The member's previous target assignment.
    pub assigned: Arc<TopicPartitions>,
}

#[derive(Debug, Clone, Default)]
pub struct GroupSpec {
    /// Sorted by member id.
    pub members: Vec<MemberSpec>,
    /// The partition count of every subscribed topic.
    pub partition_counts: BTreeMap<TopicId, i32>,
}

/// The target assignment of each member, in the order of the spec's members.
pub type Assignment = Vec<TopicPartitions>;

impl Assignor {
    /// In order of preference, for groups that choose no assignor.
    pub const ALL: [Assignor; 2] = [Assignor::Uniform, Assignor::Range];

    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// Accepts the assignor's name, or Kafka's class name as used in older config files.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = match name.strip_prefix("org.apache.kafka.coordinator.group.assignor.") {
            Some("UniformAssignor") => "uniform",
            Some("RangeAssignor") => "range",
            _ => name,
        };
        Self::ALL.into_iter().find(|variant| variant.name() == name)
    }

    pub fn assign(self, group: &GroupSpec) -> Assignment {
        match self {
            Assignor::Range => range::assign(group),
            Assignor::Uniform if group.is_homogeneous() => uniform::assign(group),
            Assignor::Uniform => uniform_mixed::assign(group),
        }
    }
}

impl GroupSpec {
    /// Whether all members subscribe to the same topics.
    fn is_homogeneous(&self) -> bool {
        let mut members = self.members.iter();
        let Some(first) = members.next() else {
            return true;
        };
        members.all(|member| {
            Arc::ptr_eq(&member.subscribed, &first.subscribed)
                || member.subscribed == first.subscribed
        })
    }

    /// The partitions that a member may keep: those that exist and belong to topics to which it still subscribes.
    fn still_valid(&self, member: &MemberSpec) -> TopicPartitions {
        let topics = member.assigned.iter().filter_map(|(topic, partitions)| {
            let count = *self.partition_counts.get(topic)?;
            let known = partitions.range(0..count).copied();
            let known: BTreeSet<i32> = known.collect();
            (member.subscribed.contains(topic) && !known.is_empty()).then_some((*topic, known))
        });
        topics.collect()
    }
}

#[cfg(test)]
mod tests;
