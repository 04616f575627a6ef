//! Histories with gaps.

use super::*;
use crate::testing::cluster_of;
use crate::tiers::TierHead;
use dohle_base::types::Offset;

fn id(number: u128) -> TopicId {
    TopicId(Uuid::from_u128(number))
}

fn created(name: &str, number: u128) -> [Record; 2] {
    let topic = TopicRecord {
        name: name.to_owned(),
        id: id(number),
    };
    [
        Record::Topic(topic),
        sole_replica(id(number), PartitionId(0), NodeId(1), LeaderEpoch(0)),
    ]
}

fn on_disk(name: &str, number: u128) -> TopicOnDisk {
    let configs = ["retention.ms", "retention.bytes"].map(|name| ConfigEntry {
        name: name.into(),
        value: Some("-1".into()),
    });
    TopicOnDisk {
        name: name.to_owned(),
        id: id(number),
        epochs: [
            (PartitionId(0), LeaderEpoch(9)),
            (PartitionId(2), LeaderEpoch(4)),
        ]
        .into(),
        partitions: 3,
        configs: configs.into(),
    }
}

fn draft(history: &[Record]) -> Draft {
    let mut draft = Draft::new(cluster_of(&[(1, None)]));
    draft.replay(Zxid::new(9, 1), history);
    draft
}

#[test]
fn a_reused_name_proves_a_lost_deletion() {
    let draft = draft(&[created("t", 1), created("t", 2)].concat());
    assert_eq!(draft.image.topic_id("t"), Some(id(2)));
    assert!(draft.was_deleted(id(1)));
    assert!(
        draft.obstacle(&on_disk("t", 3)).is_some() && draft.obstacle(&on_disk("u", 2)).is_some()
    );
}

#[test]
fn adoption_adds_partitions_and_raises_epochs() {
    let mut draft = draft(&created("known", 1));
    for topic in [on_disk("known", 1), on_disk("unknown", 2)] {
        draft.adopt(NodeId(1), &topic);
        let partitions = draft.image.topic(&topic.name).unwrap().partitions();
        let epochs: Vec<i32> = partitions.map(|(_, state)| state.leader_epoch.0).collect();
        assert_eq!(epochs, [10, 0, 5]);
    }
    assert!(
        draft
            .image
            .configs(ConfigResourceType::Topic, "known")
            .is_empty()
    );
}

#[test]
fn no_tier_is_deleted_because_records_are_missing() {
    let head = TierHead::new("d/".to_owned(), 1, Offset(0));
    let mut draft = draft(&[
        tiers::record((id(1), PartitionId(0)), Some(&head)),
        tiers::record((id(2), PartitionId(0)), Some(&head)),
        topic_option("adopted", "retention.ms", Some("5")),
        topic_option("gone", "retention.ms", Some("5")),
    ]);
    draft.adopt(NodeId(1), &on_disk("adopted", 1));
    draft.resolve_dangling_references();
    let configs = |name| draft.image.configs(ConfigResourceType::Topic, name);
    assert!(tiered_topic::is_enabled(configs("adopted")) && configs("gone").is_empty());
    assert_eq!(
        configs("adopted").get("retention.ms").unwrap().as_str(),
        "5"
    );
    assert!(draft.has_tier(id(1)) && !draft.has_tier(id(2)));
}
