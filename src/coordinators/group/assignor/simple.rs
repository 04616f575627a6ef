//! The assignor for share groups, in which several members may share a partition.
//!
//! Each partition gets enough members that every member has a partition, and members get about the same number of partitions. Within those
//! limits, members keep their current partitions. If subscriptions differ, each topic is assigned separately.

use std::collections::BTreeSet;

use super::{Assignment, MemberSpec};
use crate::consumer::TopicPartitions;
use dohle_base::types::TopicId;

type TopicIdPartition = (TopicId, i32);

/// Distributes the assignable partitions among the members.
pub fn assign(members: &[MemberSpec], partitions: &TopicPartitions) -> Assignment {
    let mut assignment = vec![TopicPartitions::new(); members.len()];
    let first = members.first();
    let is_homogeneous = members
        .iter()
        .all(|member| first.is_some_and(|first| first.subscribed == member.subscribed));
    let places = |topic: &TopicId| {
        let of_topic = partitions.get(topic).into_iter().flatten();
        let topic = *topic;
        of_topic.map(move |partition| (topic, *partition))
    };
    let portions: Vec<Vec<TopicIdPartition>> = match first {
        Some(first) if is_homogeneous => vec![first.subscribed.iter().flat_map(places).collect()],
        _ => partitions
            .keys()
            .map(|topic| places(topic).collect())
            .collect(),
    };
    for portion in portions {
        let Some((topic, _)) = portion.first() else {
            continue;
        };
        let wanting = members.iter().enumerate();
        let wanting = wanting.filter(|(_, member)| member.subscribed.contains(topic));
        for (member, places) in distribute(&portion, &wanting.collect::<Vec<_>>()) {
            if let Some(assigned) = assignment.get_mut(member) {
                for (topic, partition) in places {
                    assigned.entry(topic).or_default().insert(partition);
                }
            }
        }
    }
    assignment
}

/// A member and its target number of partitions.
struct Share {
    member: usize,
    count: usize,
    has: BTreeSet<TopicIdPartition>,
}

/// `places` must be sorted.
fn distribute(
    places: &[TopicIdPartition],
    members: &[(usize, &MemberSpec)],
) -> Vec<(usize, BTreeSet<TopicIdPartition>)> {
    if members.is_empty() {
        return Vec::new();
    }
    let sharing = members.len().div_ceil(places.len());
    let total = sharing * places.len();
    let up_to = |member: usize| (total * member).div_ceil(members.len());
    let mut holders = vec![0_usize; places.len()];
    let mut shares: Vec<Share> = Vec::with_capacity(members.len());
    for (at, (member, spec)) in members.iter().enumerate() {
        let count = up_to(at + 1) - up_to(at);
        let mut has = BTreeSet::new();
        let before = spec.assigned.iter();
        let before =
            before.flat_map(|(topic, all)| all.iter().map(|partition| (*topic, *partition)));
        for place in before {
            if let Ok(index) = places.binary_search(&place)
                && let Some(held) = holders.get_mut(index)
                && *held < sharing
                && has.len() < count
            {
                *held += 1;
                has.insert(place);
            }
        }
        shares.push(Share {
            member: *member,
            count,
            has,
        });
    }
    for (place, held) in places.iter().copied().zip(holders) {
        for _ in held..sharing {
            let lacks = |share: &&mut Share| !share.has.contains(&place);
            let free = |share: &Share| (share.has.len() >= share.count, share.has.len());
            // A member at its quota takes another partition only if that partition would otherwise be unassigned.
            let next = shares
                .iter_mut()
                .filter(lacks)
                .min_by_key(|share| free(share));
            let is_alone = |share: &&mut Share| share.has.len() < share.count || held == 0;
            if let Some(share) = next.filter(is_alone) {
                share.has.insert(place);
            }
        }
    }
    shares
        .into_iter()
        .map(|share| (share.member, share.has))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use uuid::Uuid;

    use super::*;

    fn topic(number: u128) -> TopicId {
        TopicId(Uuid::from_u128(number))
    }

    fn member(topics: &[u128], assigned: TopicPartitions) -> MemberSpec {
        MemberSpec {
            member_id: "m".into(),
            instance_id: None,
            subscribed: Arc::new(topics.iter().map(|index| topic(*index)).collect()),
            assigned: Arc::new(assigned),
        }
    }

    fn sizes(assignment: &Assignment) -> Vec<usize> {
        let sizes = assignment.iter();
        sizes
            .map(|of| of.values().map(BTreeSet::len).sum())
            .collect()
    }

    #[test]
    fn every_member_and_every_partition_is_assigned() {
        for members in 1..9 {
            for count in 1..9 {
                let partitions = TopicPartitions::from([(topic(1), (0..count).collect())]);
                let new = |_| member(&[1], TopicPartitions::new());
                let mut specs: Vec<MemberSpec> = (0..members).map(new).collect();
                let assignment = assign(&specs, &partitions);
                let sizes = sizes(&assignment);
                let least = *sizes.iter().min().unwrap();
                assert!(least >= 1, "{members} for {count}: {sizes:?}");
                assert!(sizes.iter().all(|size| size - least <= 1), "{sizes:?}");
                let given: BTreeSet<i32> = assignment
                    .iter()
                    .flat_map(|of| of[&topic(1)].clone())
                    .collect();
                assert_eq!(given.len(), count as usize);
                // A second run leaves the assignment unchanged.
                for (spec, assigned) in specs.iter_mut().zip(&assignment) {
                    spec.assigned = Arc::new(assigned.clone());
                }
                assert_eq!(assign(&specs, &partitions), assignment);
            }
        }
    }

    #[test]
    fn a_topic_is_assigned_only_to_its_subscribers() {
        let partitions = TopicPartitions::from([
            (topic(1), BTreeSet::from([0, 1])),
            (topic(2), BTreeSet::from([0])),
        ]);
        let none = TopicPartitions::new;
        let specs = [
            member(&[1], none()),
            member(&[1, 2], none()),
            member(&[3], none()),
        ];
        let assignment = assign(&specs, &partitions);
        assert_eq!(sizes(&assignment), [1, 2, 0]);
        assert!(!assignment[0].contains_key(&topic(2)));
        assert!(assign(&[], &partitions).is_empty());
    }
}
