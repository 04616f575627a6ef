//! Small fixed examples, and random groups checked against the properties of every assignment.

use uuid::Uuid;

use super::*;

fn topic(name: char) -> TopicId {
    TopicId(Uuid::from_u128(name as u128))
}

/// `a0 a1 b0`
fn partitions(text: &str) -> TopicPartitions {
    let mut partitions = TopicPartitions::new();
    for word in text.split_whitespace() {
        let (name, number) = word.split_at(1);
        let topic = topic(name.chars().next().unwrap());
        let number = number.parse().unwrap();
        partitions.entry(topic).or_default().insert(number);
    }
    partitions
}

fn text(partitions: &TopicPartitions) -> String {
    let words = partitions.iter().flat_map(|(topic, partitions)| {
        let name = char::from(topic.0.as_u128() as u8);
        partitions
            .iter()
            .map(move |number| format!("{name}{number}"))
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Topics are written as `a6 b3`. A member is its id, its topics and its current partitions, separated by `/`.
fn group(topics: &str, members: &[&str]) -> GroupSpec {
    let partition_counts = topics.split_whitespace().map(|word| {
        let (name, count) = word.split_at(1);
        (topic(name.chars().next().unwrap()), count.parse().unwrap())
    });
    let members = members.iter().map(|member| {
        let parts: Vec<&str> = member.split('/').collect();
        MemberSpec {
            member_id: parts[0].into(),
            instance_id: parts[0].strip_prefix('s').map(Into::into),
            subscribed: Arc::new(parts[1].chars().map(topic).collect()),
            assigned: Arc::new(partitions(parts.get(2).unwrap_or(&""))),
        }
    });
    GroupSpec {
        members: members.collect(),
        partition_counts: partition_counts.collect(),
    }
}

#[test]
fn small_groups() {
    let table: &[(Assignor, &str, &[&str], &[&str])] = &[
        (Assignor::Uniform, "a6", &["m/a"], &["a0 a1 a2 a3 a4 a5"]),
        // A new member takes the surplus, and nothing else moves.
        (
            Assignor::Uniform,
            "a6",
            &["m/a/a0 a1 a2", "n/a/a3 a4 a5", "o/a"],
            &["a0 a1", "a3 a4", "a2 a5"],
        ),
        // The extra partition stays with its owner.
        (
            Assignor::Uniform,
            "a3",
            &["m/a/a0", "n/a/a1 a2"],
            &["a0", "a1 a2"],
        ),
        // Stored assignments of deleted topics and partitions are ignored, and no partition gets two owners.
        (
            Assignor::Uniform,
            "a2",
            &["m/a/a0 a7 b1", "n/a/a0"],
            &["a0", "a1"],
        ),
        (Assignor::Uniform, "", &["m/", "n/"], &["", ""]),
        (Assignor::Uniform, "a1", &["m/a", "n/a"], &["a0", ""]),
        // Only member m subscribes to topic b, so member n gets all of topic a.
        (
            Assignor::Uniform,
            "a2 b2",
            &["m/ab", "n/a"],
            &["b0 b1", "a0 a1"],
        ),
        (
            Assignor::Uniform,
            "a4 b1",
            &["m/ab/a0 a1 a2 a3", "n/b", "o/a"],
            &["a0 a1", "b0", "a2 a3"],
        ),
        (
            Assignor::Range,
            "a3 b3",
            &["m/ab", "n/ab"],
            &["a0 a1 b0 b1", "a2 b2"],
        ),
        // Static members come first, by their instance ids.
        (
            Assignor::Range,
            "a3",
            &["m/a", "s2/a", "s1/a"],
            &["a2", "a1", "a0"],
        ),
        (
            Assignor::Range,
            "a1 b4",
            &["m/ab", "n/b"],
            &["a0 b0 b1", "b2 b3"],
        ),
        (Assignor::Range, "a1", &["m/a", "n/a"], &["a0", ""]),
    ];
    for (assignor, topics, members, expected) in table {
        let assignment = assignor.assign(&group(topics, members));
        let assignment: Vec<String> = assignment.iter().map(text).collect();
        assert_eq!(&assignment, expected, "{assignor:?} {topics} {members:?}");
    }
}

/// As groups grow, shrink and change subscriptions, every partition is assigned exactly once, evenly, and with minimal movement.
#[test]
fn random_groups() {
    let mut seed = 7_u64;
    let mut random = |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % below
    };
    for round in 0..400 {
        let same = round % 2 == 0;
        let names = ['a', 'b', 'c', 'd'];
        let counts: BTreeMap<TopicId, i32> = names
            .iter()
            .map(|name| (topic(*name), random(9) as i32))
            .collect();
        let everything: BTreeSet<TopicId> = counts.keys().copied().collect();
        let mut spec = GroupSpec::default();
        for index in 0..=random(7) {
            let mut chosen = everything.clone();
            chosen.retain(|_| same || random(2) == 0);
            spec.members.push(MemberSpec {
                member_id: format!("m{index}").into(),
                instance_id: (random(3) == 0).then(|| format!("{}", 9 - index).into()),
                subscribed: Arc::new(chosen),
                assigned: Arc::default(),
            });
        }
        spec.partition_counts = counts;
        let subscribed: BTreeSet<TopicId> = spec
            .members
            .iter()
            .flat_map(|one| one.subscribed.iter().copied())
            .collect();
        spec.partition_counts
            .retain(|topic, _| subscribed.contains(topic));
        for assignor in Assignor::ALL {
            let first = assignor.assign(&spec);
            check(&spec, &first, assignor);
            let mut again = spec.clone();
            for (member, assigned) in again.members.iter_mut().zip(&first) {
                member.assigned = Arc::new(assigned.clone());
            }
            assert_eq!(
                assignor.assign(&again),
                first,
                "{assignor:?} moves for nothing"
            );
            // One member leaves. With identical subscriptions, the others keep their partitions.
            again.members.remove(0);
            let after = assignor.assign(&again);
            if same && assignor == Assignor::Uniform && everything == subscribed {
                for (before, after) in first[1..].iter().zip(&after) {
                    for (topic, partitions) in before {
                        assert!(partitions.is_subset(&after[topic]));
                    }
                }
            }
        }
    }
}

fn check(spec: &GroupSpec, assignment: &Assignment, assignor: Assignor) {
    let mut given: BTreeSet<(TopicId, i32)> = BTreeSet::new();
    for (member, assigned) in spec.members.iter().zip(assignment) {
        for (topic, partitions) in assigned {
            assert!(member.subscribed.contains(topic));
            for partition in partitions {
                assert!(given.insert((*topic, *partition)), "given twice");
            }
        }
    }
    let all: i32 = spec.partition_counts.values().sum();
    assert_eq!(given.len(), all as usize, "{assignor:?} left some out");
    if assignor == Assignor::Uniform && spec.is_homogeneous() {
        let sizes = assignment.iter().map(uniform::size);
        let (min, max) = (sizes.clone().min(), sizes.max());
        assert!(max.unwrap() - min.unwrap() <= 1);
    }
}

#[test]
fn every_name_that_the_options_take_is_an_assignors() {
    for name in dohle_base::config::group::CONSUMER_ASSIGNORS {
        assert!(Assignor::from_name(name).is_some(), "{name}");
    }
}
