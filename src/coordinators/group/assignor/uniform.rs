//! The `uniform` assignor for identical subscriptions: partition counts differ by at most one, with minimal movement.
//!
//! If the partitions do not divide evenly, the extra ones stay with members that already have more than the others. A member gives up only the
//! partitions above its quota.

use std::collections::BTreeSet;

use super::{Assignment, GroupSpec};
use crate::consumer::TopicPartitions;
use dohle_base::types::TopicId;

pub(super) fn assign(group: &GroupSpec) -> Assignment {
    let members = group.members.len();
    let Some(first) = group.members.first() else {
        return Assignment::new();
    };
    let mut free: BTreeSet<(TopicId, i32)> = BTreeSet::new();
    for topic in first.subscribed.iter() {
        let count = group.partition_counts.get(topic).copied().unwrap_or(0);
        free.extend((0..count).map(|partition| (*topic, partition)));
    }
    let (share, odd) = (free.len() / members, free.len() % members);
    let mut assignment: Assignment = Vec::with_capacity(members);
    for member in &group.members {
        let mut kept = group.still_valid(member);
        kept.retain(|topic, partitions| {
            // Give each partition only one owner, even if the stored assignment has two.
            partitions.retain(|partition| free.remove(&(*topic, *partition)));
            !partitions.is_empty()
        });
        assignment.push(kept);
    }
    let quotas = quotas(&assignment, share, odd);
    for (assigned, quota) in assignment.iter_mut().zip(&quotas) {
        release_excess(assigned, *quota, &mut free);
    }
    let mut free = free.into_iter();
    for (assigned, quota) in assignment.iter_mut().zip(&quotas) {
        let missing = quota.saturating_sub(size(assigned));
        for (topic, partition) in free.by_ref().take(missing) {
            assigned.entry(topic).or_default().insert(partition);
        }
    }
    assignment
}

/// The number of partitions for each member. The remainder goes first to members that already have more than `share` partitions.
fn quotas(assignment: &Assignment, share: usize, odd: usize) -> Vec<usize> {
    let mut quotas = vec![share; assignment.len()];
    let has_more = |assigned: &TopicPartitions| size(assigned) > share;
    let mut left = odd;
    for wanted in [true, false] {
        for (quota, assigned) in quotas.iter_mut().zip(assignment) {
            if left > 0 && has_more(assigned) == wanted {
                *quota += 1;
                left -= 1;
            }
        }
    }
    quotas
}

fn release_excess(
    assigned: &mut TopicPartitions,
    quota: usize,
    free: &mut BTreeSet<(TopicId, i32)>,
) {
    let mut surplus = size(assigned).saturating_sub(quota);
    while surplus > 0 {
        let Some(mut topic) = assigned.last_entry() else {
            return;
        };
        if let Some(partition) = topic.get_mut().pop_last() {
            free.insert((*topic.key(), partition));
            surplus -= 1;
        }
        if topic.get().is_empty() {
            topic.remove();
        }
    }
}

pub(super) fn size(assigned: &TopicPartitions) -> usize {
    assigned.values().map(BTreeSet::len).sum()
}
