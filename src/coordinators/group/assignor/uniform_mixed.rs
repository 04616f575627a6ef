//! The `uniform` assignor for differing subscriptions: as balanced as the subscriptions allow.
//!
//! Members keep their partitions, and each unassigned partition goes to the subscriber with the fewest. Partitions then move to members
//! that have at least two fewer, until no such move remains. Topics with few subscribers go first, because they are the most constrained.

use std::collections::{BTreeMap, BTreeSet};

use super::uniform::size;
use super::{Assignment, GroupSpec};
use dohle_base::cold::ColdSort;
use dohle_base::types::TopicId;

/// The members, ordered by partition count and then by id.
type Loads = BTreeSet<(usize, usize)>;

struct Balancer {
    assignment: Assignment,
    sizes: Vec<usize>,
    /// The subscribers of each topic, ordered by load.
    loads: BTreeMap<TopicId, Loads>,
    subscriptions: Vec<Vec<TopicId>>,
}

pub(super) fn assign(group: &GroupSpec) -> Assignment {
    let mut free: BTreeSet<(TopicId, i32)> = BTreeSet::new();
    for (topic, count) in &group.partition_counts {
        free.extend((0..*count).map(|partition| (*topic, partition)));
    }
    let mut assignment = Assignment::with_capacity(group.members.len());
    for member in &group.members {
        let mut kept = group.still_valid(member);
        kept.retain(|topic, partitions| {
            partitions.retain(|partition| free.remove(&(*topic, *partition)));
            !partitions.is_empty()
        });
        assignment.push(kept);
    }
    let mut balancer = Balancer::new(group, assignment);
    let subscribers = |topic: &TopicId| balancer.loads.get(topic).map_or(0, BTreeSet::len);
    let mut free: Vec<(usize, TopicId, i32)> = free
        .into_iter()
        .map(|(topic, partition)| (subscribers(&topic), topic, partition))
        .collect();
    free.cold_sort();
    for (_, topic, partition) in free {
        balancer.assign_partition(topic, partition);
    }
    while balancer.improve() {}
    balancer.assignment
}

impl Balancer {
    fn new(group: &GroupSpec, assignment: Assignment) -> Self {
        let sizes: Vec<usize> = assignment.iter().map(size).collect();
        let mut loads: BTreeMap<TopicId, Loads> = BTreeMap::new();
        for ((index, member), size) in group.members.iter().enumerate().zip(&sizes) {
            for topic in member.subscribed.iter() {
                loads.entry(*topic).or_default().insert((*size, index));
            }
        }
        let subscribed = group.members.iter().map(|member| &member.subscribed);
        Self {
            assignment,
            sizes,
            loads,
            subscriptions: subscribed
                .map(|topics| topics.iter().copied().collect())
                .collect(),
        }
    }

    fn resize(&mut self, member: usize, after: usize) {
        let Some(size) = self.sizes.get_mut(member) else {
            return;
        };
        let before = std::mem::replace(size, after);
        for topic in self.subscriptions.get(member).into_iter().flatten() {
            if let Some(loads) = self.loads.get_mut(topic) {
                loads.remove(&(before, member));
                loads.insert((after, member));
            }
        }
    }

    fn assign_partition(&mut self, topic: TopicId, partition: i32) {
        let lightest = self.loads.get(&topic).and_then(BTreeSet::first).copied();
        let Some((size, member)) = lightest else {
            return;
        };
        if let Some(assigned) = self.assignment.get_mut(member) {
            assigned.entry(topic).or_default().insert(partition);
        }
        self.resize(member, size + 1);
    }

    /// Each member in turn gives away its surplus. Returns whether anything moved. Every move reduces the imbalance, so repeating this terminates.
    fn improve(&mut self) -> bool {
        let mut moved = false;
        for member in 0..self.assignment.len() {
            while let Some((topic, partition)) = self.movable(member) {
                if let Some(assigned) = self.assignment.get_mut(member)
                    && let Some(partitions) = assigned.get_mut(&topic)
                {
                    partitions.remove(&partition);
                    if partitions.is_empty() {
                        assigned.remove(&topic);
                    }
                }
                let size = self.sizes.get(member).copied().unwrap_or(0);
                self.resize(member, size.saturating_sub(1));
                self.assign_partition(topic, partition);
                moved = true;
            }
        }
        moved
    }

    /// Finds a partition of the member that could move to a member with at least two fewer partitions.
    fn movable(&self, member: usize) -> Option<(TopicId, i32)> {
        let size = *self.sizes.get(member)?;
        self.assignment
            .get(member)?
            .iter()
            .find_map(|(topic, partitions)| {
                let (lightest, _) = self.loads.get(topic)?.first()?;
                (lightest + 2 <= size).then_some((*topic, *partitions.last()?))
            })
    }
}
