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
    /// Topics that exist; shared among members that are subscribed to the same.
    pub subscribed: Arc<BTreeSet<TopicId>>,
    /// What it was to have until now.
    pub assigned: Arc<TopicPartitions>,
}

#[derive(Debug, Clone, Default)]
pub struct GroupSpec {
    /// By member id.
    pub members: Vec<MemberSpec>,
    /// Of every topic that anybody is subscribed to.
    pub partition_counts: BTreeMap<TopicId, i32>,
}

/// What each member is to have, in the order of the spec's members.
pub type Assignment = Vec<TopicPartitions>;

impl Assignor {
    /// In the order of preference of a group that has none.
    pub const ALL: [Assignor; 2] = [Assignor::Uniform, Assignor::Range];

    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// By its name, or by that of Kafka's class as older files have it.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = match name.strip_prefix("org.apache.kafka.coordinator.group.assignor.") {
            Some("UniformAssignor") => "uniform",
            Some("RangeAssignor") => "range",
            _ => name,
        };
        Self::ALL.into_iter().find(|one| one.name() == name)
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
    /// Whether everybody is subscribed to the same topics.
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

    /// What of a member's partitions it may keep: those of topics that it is still subscribed to, as far as they exist.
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
