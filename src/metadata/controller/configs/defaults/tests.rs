//! Tests that topic defaults survive the removal of configs, also in topics of earlier releases.

use super::*;
use crate::ConfigResource;
use crate::command::*;
use crate::configs::schema::OptionsTables;
use crate::configs::{alter_incrementally, replace};
use crate::links::{Link, LinkCommand, MirrorTopic};
use crate::records::ConfigRecord;
use crate::testing::{cluster_of, commit, make, registration, run, topic};
use dohle_base::internal_topics::{
    CONSUMER_OFFSETS, SCHEMAS, SHARE_GROUP_STATE, TRANSACTION_STATE,
};
use dohle_base::types::{LeaderEpoch, NodeId, PartitionId};

const RETENTION: &str = "retention.ms";

fn with_topic(name: &str) -> MetadataImage {
    let mut image = cluster_of(&[(1, None)]);
    make(&mut image, vec![topic(name, 1, 1)]);
    image
}

fn op(key: &str, value: Option<&str>) -> AlterConfigOp {
    AlterConfigOp {
        name: key.into(),
        op: value.map_or(OpType::Delete, |_| OpType::Set),
        value: value.map(Into::into),
    }
}

fn alter(image: &mut MetadataImage, name: &str, op: AlterConfigOp) {
    assert_eq!(try_alter(image, name, op), [Ok(())]);
}

fn try_alter(
    image: &mut MetadataImage,
    name: &str,
    op: AlterConfigOp,
) -> Vec<Result<(), ApiError>> {
    let (resource, ops) = (ConfigResource::new(Topic, name), vec![op]);
    let command = IncrementalAlterConfigs {
        resources: vec![AlterResourceConfigs { resource, ops }],
        validate_only: false,
    };
    let (records, results) = alter_incrementally(image, &command, &OptionsTables);
    commit(image, &records);
    results
}

fn remove_all(image: &mut MetadataImage, name: &str) {
    let (resource, configs) = (ConfigResource::new(Topic, name), Vec::new());
    let command = ReplaceConfigs {
        resources: vec![ReplaceResourceConfigs { resource, configs }],
        validate_only: false,
    };
    let (records, results) = replace(image, &command, &OptionsTables);
    assert_eq!(results, [Ok(())]);
    commit(image, &records);
}

fn alter_in_earlier_release(image: &mut MetadataImage, name: &str, key: &str, value: Option<&str>) {
    let record = ConfigRecord {
        resource_type: Topic,
        resource_name: name.to_owned(),
        key: key.into(),
        value: value.map(Into::into),
    };
    commit(image, &[Record::Config(record)]);
}

/// The effective value, and whether it is inherited.
fn value<'a>(image: &'a MetadataImage, name: &str, key: &str) -> Option<(&'a str, bool)> {
    let configs = image.configs(Topic, name);
    Some((
        configs.get(key)?.as_str(),
        TopicDefaults::of(image, name).is_inherited(key, configs),
    ))
}

#[test]
fn only_an_explicit_reset_discards_a_default() {
    let mut image = with_topic("t");
    alter(&mut image, "t", op(RETENTION, Some("-1")));
    let command = convert(&image, "t", &[RETENTION]).unwrap();
    run(&mut image, command);
    remove_all(&mut image, "t");
    for (op, expected) in [
        (op(RETENTION, None), Some(("-1", true))),
        (op(RETENTION, Some("-1")), Some(("-1", false))),
        (op(RETENTION, None), Some(("-1", true))),
        (op(RETENTION, Some("5")), Some(("5", false))),
        (discard(RETENTION), Some(("-1", true))),
        (op(RETENTION, Some("-1")), Some(("-1", false))),
        (discard(RETENTION), Some(("-1", true))),
        (discard(RETENTION), None),
    ] {
        alter(&mut image, "t", op);
        assert_eq!(value(&image, "t", RETENTION), expected);
    }
    let id = image.topic_id("t").unwrap();
    run(&mut image, Command::DeleteTopics(vec![id]));
    assert_eq!(stored(&image, id), None);
}

#[test]
fn a_mirror_topic_of_an_earlier_release_keeps_only_a_longer_retention() {
    for (retention, expected) in [("7776000000", Some(("7776000000", true))), ("5", None)] {
        let mut image = cluster_of(&[(1, None)]);
        let link = Link::new("old", "old:9092", ".*");
        let mirror = MirrorTopic {
            link: "old".into(),
            name: "t".into(),
            source_id: TopicId::ZERO,
            epochs: vec![LeaderEpoch(0)],
            configs: Vec::new(),
            replicas: 1,
        };
        for command in [LinkCommand::Create(link), LinkCommand::MirrorTopic(mirror)] {
            run(&mut image, Command::Link(command));
        }
        alter_in_earlier_release(&mut image, "t", RETENTION, Some(retention));
        assert_eq!(derived_records(&image).count(), 1);
        alter(&mut image, "t", op(RETENTION, Some("-1")));
        remove_all(&mut image, "t");
        assert_eq!(value(&image, "t", RETENTION), expected);
    }
}

#[test]
fn internal_topics_keep_their_layout() {
    for internal in internal_topics::ALL {
        let (name, mut image) = (internal.name, with_topic(internal.name));
        for entry in
            crate::topics::creatable_internal(internal, &BrokerConfig::default(), 1).configs
        {
            alter_in_earlier_release(&mut image, name, &entry.name, entry.value.as_deref());
        }
        let before = image.configs(Topic, name).clone();
        remove_all(&mut image, name);
        assert_eq!(*image.configs(Topic, name), before, "{name}");
    }
}

#[test]
fn removing_configs_never_changes_the_owner_of_the_schemas() {
    let mut image = with_topic(SCHEMAS);
    for writable in ["true", "false", "true"] {
        alter(&mut image, SCHEMAS, op(WRITABLE, Some(writable)));
        remove_all(&mut image, SCHEMAS);
        assert_eq!(value(&image, SCHEMAS, WRITABLE), Some((writable, true)));
    }
    alter(&mut image, SCHEMAS, discard(WRITABLE));
    assert_eq!(value(&image, SCHEMAS, WRITABLE), None);
}

#[test]
fn an_offsets_topic_from_a_client_is_compacted() {
    let mut image = with_topic("__consumer.offsets");
    make(&mut image, vec![topic(CONSUMER_OFFSETS, 1, 1)]);
    alter(&mut image, CONSUMER_OFFSETS, discard(POLICY));
    assert_eq!(
        value(&image, CONSUMER_OFFSETS, POLICY),
        Some(("compact", true))
    );
    alter_in_earlier_release(&mut image, CONSUMER_OFFSETS, POLICY, None);
    run(&mut image, Command::RegisterBroker(registration(2, None)));
    assert_eq!(
        value(&image, CONSUMER_OFFSETS, POLICY),
        Some(("compact", true))
    );
}

fn creatable(name: &str, configs: &[(&str, &str)]) -> CreatableTopic {
    let entries = configs.iter().map(|&(name, value)| ConfigEntry {
        name: name.into(),
        value: Some(value.into()),
    });
    CreatableTopic {
        configs: entries.collect(),
        ..topic(name, 1, 1)
    }
}

#[test]
fn adopted_and_dead_letter_topics_of_an_earlier_release_keep_their_configs() {
    let never = i64::MAX.to_string();
    let cases: [&[(&str, &str)]; 3] = [
        &[
            (POLICY, "delete"),
            (RETENTION, "-1"),
            ("retention.bytes", "-1"),
        ],
        &[
            (POLICY, "compact"),
            ("retention.bytes", "-1"),
            ("max.compaction.lag.ms", &never),
        ],
        &[(IS_QUEUE, "true")],
    ];
    for configs in cases {
        let mut image = with_topic("earlier");
        make(
            &mut image,
            vec![topic("altered", 1, 1), creatable("created", configs)],
        );
        for name in ["earlier", "altered", "created"] {
            let mut election = crate::records::PartitionChangeRecord::new(
                image.topic_id(name).unwrap(),
                PartitionId(0),
            );
            election.begin_epoch(NodeId(1));
            let group = Record::config(Group, name, QUEUE_NAME, name);
            commit(&mut image, &[Record::PartitionChange(election), group]);
        }
        for &(key, value) in configs {
            alter_in_earlier_release(&mut image, "earlier", key, Some(value));
            alter(&mut image, "altered", op(key, Some(value)));
        }
        alter(&mut image, "earlier", op("segment.ms", Some("5000")));
        for (name, remaining) in [("earlier", configs.len()), ("altered", 0), ("created", 0)] {
            remove_all(&mut image, name);
            assert_eq!(
                image.configs(Topic, name).keys().count(),
                remaining,
                "{name} {configs:?}"
            );
        }
    }
}

#[test]
fn internal_topics_reject_new_configs_that_delete_their_state() {
    for (name, key, wrong) in [
        (CONSUMER_OFFSETS, POLICY, "delete"),
        (TRANSACTION_STATE, POLICY, "compact,delete"),
        (SHARE_GROUP_STATE, POLICY, "compact"),
        (SHARE_GROUP_STATE, RETENTION, "5000"),
        (SCHEMAS, POLICY, "delete"),
    ] {
        let mut image = cluster_of(&[(1, None)]);
        let owned = Vec::from_iter((name == SCHEMAS).then_some((WRITABLE, "true")));
        let topics = vec![creatable(name, &[&owned[..], &[(key, wrong)]].concat())];
        run(&mut image, Command::create_topics(topics));
        assert!(image.topic(name).is_none(), "{name}");
        make(&mut image, vec![creatable(name, &owned)]);
        assert!(
            try_alter(&mut image, name, op(key, Some(wrong)))[0].is_err(),
            "{name}"
        );
        alter_in_earlier_release(&mut image, name, key, Some(wrong));
        alter(&mut image, name, op(key, Some(wrong)));
    }
    let mut image = with_topic(SCHEMAS);
    alter(&mut image, SCHEMAS, op(POLICY, Some("delete")));
    assert!(try_alter(&mut image, SCHEMAS, op(WRITABLE, Some("true")))[0].is_err());
}
