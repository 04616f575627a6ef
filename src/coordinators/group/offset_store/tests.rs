//! Compares the store with a plain map, and limits its memory per offset.

use std::collections::BTreeMap;

use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::GroupCoordinatorState;
use crate::heap_size::ARC_HEADER_BYTES;
use crate::records::{Decoded, Record};
use dohle_base::types::ProducerId;

fn value(metadata: &str, topic_id: u128) -> OffsetCommitValue {
    OffsetCommitValue {
        offset: Offset(7),
        leader_epoch: LeaderEpoch(3),
        metadata: metadata.into(),
        commit_timestamp: TimestampMs(1_000),
        expire_timestamp: None,
        topic_id: TopicId(Uuid::from_u128(topic_id)),
    }
}

/// All heap memory of the store, with the header and rounding of glibc's allocator.
fn heap_bytes(store: &OffsetStore) -> usize {
    let details = store
        .entries
        .iter()
        .filter_map(|entry| entry.details.as_ref());
    let distinct: BTreeMap<_, _> = details
        .map(|detail| (Arc::as_ptr(detail), detail))
        .collect();
    let details = distinct
        .values()
        .flat_map(|one| [size_of::<Details>(), one.metadata.len()]);
    details
        .map(|bytes| ARC_HEADER_BYTES + bytes)
        .chain(store.entries.allocations())
        .chain(store.groups_by_topic.allocations())
        .chain(store.groups.allocations())
        .chain(store.topics.allocations())
        .filter(|bytes| *bytes > 0)
        .map(|bytes| (bytes + 8).next_multiple_of(16).max(32))
        .sum()
}

/// Replays decoded records, as after a restart, so that no two records share a string.
fn load(shape: (u32, u32, i32), metadata: &str, producer: ProducerId) -> GroupCoordinatorState {
    let (groups, topics, partitions) = shape;
    let mut hard = GroupCoordinatorState::default();
    for group in 0..groups {
        for (topic, partition) in (0..topics).flat_map(|t| (0..partitions).map(move |p| (t, p))) {
            let record = Record::OffsetCommit {
                group: format!("application-{group}").into(),
                topic: format!("orders-{topic}").into(),
                partition,
                value: Some(value(metadata, u128::from(topic) + 1)),
            };
            let (key, value) = record.encode();
            let Ok(Decoded::Record(record)) = Record::decode(Some(&key), value.as_deref()) else {
                panic!("cannot decode {record:?}");
            };
            hard.replay(&record, Offset(0), producer);
        }
        hard.replay_transaction_end(producer, true);
    }
    hard
}

#[test]
fn an_offset_takes_at_most_150_bytes() {
    // The columns: (groups, topics per group, partitions per topic), and the maximum bytes per offset.
    for (shape, limit) in [
        ((2, 1, 2_000), 60),
        ((4, 100, 10), 65),
        ((40, 100, 1), 70),
        ((2, 2_000, 1), 115),
        ((1, 2_000, 1), 150),
        ((400, 1, 10), 70),
        ((2_000, 1, 1), 145),
    ] {
        for (metadata, producer) in [
            ("", ProducerId::NONE),
            ("", ProducerId(5)),
            ("the ID of the member that committed", ProducerId::NONE),
        ] {
            let hard = load(shape, metadata, producer);
            let count = hard.offset_store().iter().count();
            assert_eq!(count, (shape.0 * shape.1) as usize * shape.2 as usize);
            let bytes = heap_bytes(hard.offset_store()) / count;
            println!("{shape:?} {metadata:?} {producer:?}: {bytes} bytes");
            assert!(bytes <= limit, "{shape:?}: {bytes} bytes per offset");
            let estimate = hard.size_bytes() / count;
            assert!(
                estimate * 10 >= bytes * 9 && estimate * 2 < bytes * 3,
                "{shape:?}: estimated {estimate} bytes"
            );
            assert_eq!(hard.open_transactions().groups().count(), 0);
        }
    }
}

#[test]
fn deleting_offsets_releases_their_memory() {
    let mut store = load((2, 2, 1_000), "", ProducerId::NONE)
        .offset_store()
        .clone();
    let keys = store.iter().map(|(g, t, p, _)| (g.clone(), t.clone(), p));
    let (kept, deleted): (Vec<_>, Vec<_>) = keys.partition(|key| key.2 % 10 == 0);
    for (group, topic, partition) in &deleted {
        store.remove(group, topic, *partition);
    }
    assert!(heap_bytes(&store) / kept.len() <= 80);
    for (group, topic, partition) in &kept {
        store.remove(group, topic, *partition);
    }
    assert!(heap_bytes(&store) <= 64);
    assert_eq!(store.size_bytes(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn the_store_behaves_like_a_map(
        steps in prop::collection::vec((0..5, 0..5, 0..3, 1..150, 0..12u8), 1..120),
    ) {
        let mut store = OffsetStore::default();
        let mut model = BTreeMap::new();
        for (step, (group, topic, first, count, kind)) in steps.into_iter().enumerate() {
            let group: Arc<str> = format!("g{group}").into();
            let topic: Arc<str> = format!("t{topic}").into();
            let mut value = value(["", "m"][usize::from(kind % 2)], u128::from(kind % 3));
            value.expire_timestamp = (kind == 4).then_some(TimestampMs(9));
            let offset = OffsetAndMetadata { value, record_offset: Offset(step as i64) };
            for partition in first..if kind < 6 { first + count } else { 152 } {
                let key = (group.clone(), topic.clone(), partition);
                if kind < 6 {
                    store.put(&group, &topic, partition, &offset);
                    model.insert(key.clone(), offset.clone());
                } else {
                    store.remove(&group, &topic, partition);
                    model.remove(&key);
                }
                prop_assert_eq!(store.get(&group, &topic, partition), model.get(&key).cloned());
            }
            let in_topic = store.in_topics(&BTreeSet::from([topic.clone()]));
            let expected = model.keys().filter(|key| key.1 == topic).map(|key| &key.0);
            let expected: BTreeSet<_> = expected.collect();
            prop_assert!(in_topic.iter().map(|offsets| offsets.group).eq(expected));
            prop_assert_eq!(store.has_group(&group), model.keys().any(|key| key.0 == group));
        }
        let stored = store.iter().map(|(g, t, p, offset)| ((g.clone(), t.clone(), p), offset));
        prop_assert!(stored.eq(model));
    }
}
