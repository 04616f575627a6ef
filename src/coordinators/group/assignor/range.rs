//! The `range` assignor: each subscriber of a topic gets a contiguous range of its partitions, in member order.
//!
//! Static members come first, sorted by instance id, which survives a restart. The others follow by member id. If the partitions do not
//! divide evenly, the first members get one more.

use std::collections::BTreeMap;

use super::{Assignment, GroupSpec};
use crate::consumer::TopicPartitions;
use dohle_base::cold::ColdSort;
use dohle_base::types::TopicId;

/// Tracks how much of a topic has been assigned.
struct Ranges {
    partitions: i32,
    subscribers: i32,
    next: i32,
    given: i32,
}

impl Ranges {
    fn take(&mut self) -> std::ops::Range<i32> {
        let each = self.partitions / self.subscribers;
        let extra = i32::from(self.given < self.partitions % self.subscribers);
        let start = self.next;
        self.next = start + each + extra;
        self.given += 1;
        start..self.next
    }
}

pub(super) fn assign(group: &GroupSpec) -> Assignment {
    let mut order: Vec<usize> = (0..group.members.len()).collect();
    order.cold_sort_by_key(|index| {
        let member = group.members.get(*index);
        member.map(|member| {
            let instance_id = member.instance_id.as_ref();
            (instance_id.is_none(), instance_id, &member.member_id)
        })
    });
    let mut topics: BTreeMap<TopicId, Ranges> = BTreeMap::new();
    for topic in group
        .members
        .iter()
        .flat_map(|other_member| other_member.subscribed.iter())
    {
        let partitions = group.partition_counts.get(topic).copied().unwrap_or(0);
        let ranges = topics.entry(*topic).or_insert(Ranges {
            partitions,
            subscribers: 0,
            next: 0,
            given: 0,
        });
        ranges.subscribers += 1;
    }
    let mut assignment = vec![TopicPartitions::new(); group.members.len()];
    for index in order {
        let (Some(member), Some(assigned)) = (group.members.get(index), assignment.get_mut(index))
        else {
            continue;
        };
        for topic in member.subscribed.iter() {
            let range = topics.get_mut(topic).map_or(0..0, Ranges::take);
            if !range.is_empty() {
                assigned.insert(*topic, range.collect());
            }
        }
    }
    assignment
}
