use super::*;
use crate::balance::coordinators::spare_copies;
use crate::command::{
    AlterConfigOp, AlterReassignments, ConfigEntry, CreatableTopic, Reassignment, ReplaceConfigs,
    ReplaceResourceConfigs,
};
use crate::image::delta::ConfigResource;
use crate::partitions::partition_change::Rules;
use crate::records::{BrokerChangeRecord, PartitionChangeRecord};
use crate::static_options::OwnOptions;
use crate::testing::{
    SETTINGS, cluster_of, commit, decided_with, fence, publish_options, registration, topic,
};
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::types::{NodeId, PartitionId};

const UNSET: Settings = Settings {
    default_replication_factor: None,
    is_min_insync_replicas_set: false,
    ..SETTINGS
};

fn submit(image: &mut MetadataImage, command: &Command) {
    let decision = decided_with(image, command, &UNSET);
    commit(image, &decision.records);
}

fn cluster(brokers: i32, topic: CreatableTopic) -> MetadataImage {
    let mut image = cluster_of(&Vec::from_iter((1..=brokers).map(|id| (id, None))));
    submit(&mut image, &Command::create_topics(vec![topic]));
    image
}

/// The replication factor and the effective minimum of the topic `t`.
fn replication(image: &MetadataImage) -> (usize, usize) {
    let topic = image.topic("t").unwrap();
    (
        topic.replication_factor(),
        Rules::of(image, &UNSET, topic).min_isr,
    )
}

/// Runs the controller's own commands, and lets new replicas catch up.
fn settle(image: &mut MetadataImage) {
    while let Some(command) = add_replicas(image, 5).or_else(|| FollowReplicas::due(image, &UNSET))
    {
        submit(image, &command);
        let topic = image.topic("t").unwrap();
        let moving = topic
            .partitions()
            .filter(|(_, state)| state.is_reassigned());
        let done = moving.map(|(index, state)| {
            assert_eq!(
                Rules::of(image, &UNSET, topic).min_isr,
                1,
                "growth must not stop producers"
            );
            let mut change = PartitionChangeRecord::new(topic.id, index);
            change.isr = Some(state.replicas.clone());
            change.adding_replicas = Some([].into());
            Record::PartitionChange(change)
        });
        let done = Vec::from_iter(done);
        commit(image, &done);
    }
}

fn join(image: &mut MetadataImage, id: i32) {
    submit(image, &Command::RegisterBroker(registration(id, None)));
    settle(image);
}

fn set_minimum(image: &mut MetadataImage, kind: ConfigResourceType, name: &str, op: AlterConfigOp) {
    submit(
        image,
        &Command::alter_configs(ConfigResource::new(kind, name), vec![op]),
    );
    settle(image);
}

fn reassign(image: &mut MetadataImage, replicas: Vec<NodeId>) {
    let partitions = vec![Reassignment {
        topic: "t".to_owned(),
        partition: PartitionId(0),
        replicas: Some(replicas),
    }];
    let command = AlterReassignments {
        partitions,
        allow_replication_factor_change: true,
        throttled: None,
    };
    submit(image, &Command::AlterReassignments(command));
    settle(image);
}

#[test]
fn new_topic_follows_the_number_of_brokers() {
    for (brokers, expected) in [(1, (1, 1)), (2, (2, 1)), (3, (3, 2)), (5, (3, 2))] {
        let image = cluster(brokers, topic("t", 2, -1));
        assert_eq!(replication(&image), expected, "{brokers} brokers");
        assert!(FollowReplicas::due(&image, &UNSET).is_none());
        assert_eq!(unreplicated(&image).count(), 0);
    }
}

#[test]
fn topic_that_is_created_during_an_outage_has_all_replicas() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    fence(&mut image, 2);
    fence(&mut image, 3);
    submit(&mut image, &Command::create_topics(vec![topic("t", 1, -1)]));
    assert_eq!(replication(&image), (3, 2));
}

#[test]
fn default_topic_gains_replicas_when_brokers_join() {
    let mut image = cluster(1, topic("t", 12, -1));
    for (id, expected) in [(2, (2, 1)), (3, (3, 2)), (4, (3, 2))] {
        join(&mut image, id);
        assert_eq!(replication(&image), expected);
    }
    assert_eq!(image.links().wanted_copies().count(), 0);
}

#[test]
fn chosen_replication_factor_remains_and_is_listed() {
    let mut image = cluster(1, topic("t", 1, 1));
    assert_eq!(unreplicated(&image).count(), 0, "no other broker exists");
    join(&mut image, 2);
    assert!(unreplicated(&image).eq(["t"]));

    let mut image = cluster(2, topic("t", 1, -1));
    reassign(&mut image, vec![NodeId(1)]);
    join(&mut image, 3);
    assert_eq!(replication(&image), (1, 1));
}

#[test]
fn two_replicas_tolerate_one_failure() {
    assert_eq!(replication(&cluster(3, topic("t", 1, 2))), (2, 1));
    let mut image = cluster(3, topic("t", 1, -1));
    reassign(&mut image, vec![NodeId(1), NodeId(2)]);
    assert_eq!(replication(&image), (2, 1));
}

#[test]
fn chosen_minimum_wins() {
    let set = |value: &str| AlterConfigOp::set(MIN_INSYNC_REPLICAS, value);
    for (value, expected) in [("1", 1), ("3", 3)] {
        for (kind, name) in [
            (ConfigResourceType::Broker, ""),
            (ConfigResourceType::Topic, "t"),
        ] {
            let mut image = cluster(3, topic("t", 1, -1));
            set_minimum(&mut image, kind, name, set(value));
            assert_eq!(replication(&image), (3, expected), "{kind:?}");
        }
    }
    let mut image = cluster(3, topic("t", 1, -1));
    set_minimum(&mut image, ConfigResourceType::Topic, "t", set("1"));
    set_minimum(
        &mut image,
        ConfigResourceType::Topic,
        "t",
        crate::configs::defaults::discard(MIN_INSYNC_REPLICAS),
    );
    assert_eq!(replication(&image), (3, 2), "a reset restores the default");
}

#[test]
fn existing_topic_gets_the_minimum_once_two_replicas_are_in_sync() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    crate::testing::partition_of(&mut image, &[1, 2, 3], &[1], 1);
    settle(&mut image);
    assert_eq!(replication(&image), (3, 1));
    let mut change = PartitionChangeRecord::new(image.topic_id("t").unwrap(), PartitionId(0));
    change.isr = Some([NodeId(1), NodeId(2)].into_iter().collect());
    commit(&mut image, &[Record::PartitionChange(change)]);
    settle(&mut image);
    assert_eq!(replication(&image), (3, 2));
}

/// Three brokers with the stored minimum of a cluster that was created without the option.
fn cluster_that_stores_one() -> MetadataImage {
    let mut image = cluster(3, topic("t", 1, -1));
    let stored = Record::Config(ConfigRecord {
        resource_type: ConfigResourceType::Broker,
        resource_name: String::new(),
        key: MIN_INSYNC_REPLICAS.into(),
        value: Some("1".into()),
    });
    commit(&mut image, &[stored]);
    image
}

fn name_in_files(image: &mut MetadataImage, brokers: &[i32], option: &str, value: &str) {
    for id in brokers {
        let mut config = BrokerConfig::default();
        config
            .set_static("node.id", &id.to_string(), Origin::File)
            .unwrap();
        config.set_static(option, value, Origin::File).unwrap();
        let incarnation = image.broker(NodeId(*id)).unwrap().incarnation;
        publish_options(image, &OwnOptions::new(&config, incarnation));
    }
    settle(image);
}

#[test]
fn only_a_line_with_one_in_all_files_lowers_the_minimum() {
    for (brokers, value, expected) in [
        (&[1, 2, 3][..], "2", 2),
        (&[1, 2, 3], "3", 2),
        (&[1, 2], "1", 2),
        (&[1, 2, 3], "1", 1),
    ] {
        let mut image = cluster_that_stores_one();
        name_in_files(&mut image, brokers, MIN_INSYNC_REPLICAS, value);
        assert_eq!(replication(&image), (3, expected), "{brokers:?} {value}");
    }
    let controller = Settings {
        min_insync_replicas: 2,
        is_min_insync_replicas_set: true,
        ..UNSET
    };
    assert!(FollowReplicas::due(&cluster_that_stores_one(), &controller).is_none());
}

#[test]
fn factor_in_the_files_of_all_brokers_applies() {
    let mut image = cluster(3, topic("t", 1, -1));
    for (brokers, expected) in [(&[1, 2][..], 3), (&[3], 1)] {
        name_in_files(&mut image, brokers, "default.replication.factor", "1");
        assert_eq!(default_factor(&image, None), expected);
    }
    assert!(mark_as_growing(&image, "u", 1, &UNSET).is_none());
}

#[test]
fn repeating_the_stored_minimum_is_no_choice() {
    let mut image = cluster_that_stores_one();
    let resources = vec![ReplaceResourceConfigs {
        resource: ConfigResource::new(ConfigResourceType::Broker, ""),
        configs: vec![ConfigEntry {
            name: MIN_INSYNC_REPLICAS.into(),
            value: Some("1".into()),
        }],
    }];
    let command = ReplaceConfigs {
        resources,
        validate_only: false,
    };
    submit(&mut image, &Command::ReplaceConfigs(command));
    settle(&mut image);
    assert_eq!(replication(&image), (3, 2));
    let one = AlterConfigOp::set(MIN_INSYNC_REPLICAS, "1");
    set_minimum(&mut image, ConfigResourceType::Broker, "", one);
    assert_eq!(replication(&image), (3, 1));
}

#[test]
fn replica_that_a_topic_has_gained_does_not_block_a_drain() {
    let mut image = cluster(1, topic("t", 1, -1));
    join(&mut image, 2);
    let draining = BrokerChangeRecord {
        id: NodeId(1),
        epoch: image.broker(NodeId(1)).unwrap().epoch,
        fenced: None,
        in_controlled_shutdown: None,
        directories: None,
        cordoned_directories: None,
        draining: Some(true),
        unsettled: None,
        disk_health: None,
    };
    commit(&mut image, &[Record::BrokerChange(draining)]);
    let stuck = [(NodeId(1), image.topic_id("t").unwrap(), PartitionId(0))];
    let command = spare_copies(&image, &stuck).unwrap();
    submit(&mut image, &command);
    assert_eq!(replication(&image), (1, 1));
    join(&mut image, 3);
    assert_eq!(replication(&image), (2, 1), "the topic still grows");
}
