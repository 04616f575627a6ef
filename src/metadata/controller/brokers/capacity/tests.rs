//! Every command that places replicas respects the capacities.

use super::*;
use crate::balance::coordinators::missing_copies;
use crate::balance::drain_blockers::check_new_drain;
use crate::command::*;
use crate::links::{LinkCommand, MirrorTopic};
use crate::testing::{cluster_of, decided, make, run, topic};
use dohle_base::types::{LeaderEpoch, PartitionId, TopicId};

fn create(topics: Vec<CreatableTopic>) -> Command {
    Command::create_topics(topics)
}

fn reassign(replicas: &[i32]) -> Command {
    Command::reassign(
        "a",
        PartitionId(0),
        Some(replicas.iter().copied().map(NodeId).collect()),
    )
}

fn is_refused(image: &MetadataImage, command: &Command) -> bool {
    format!("{:?}", decided(image, command).reply).contains("memory.partitions.bytes")
}

fn full_cluster() -> MetadataImage {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    make(&mut image, vec![topic("a", 60, 1)]);
    for node in [1, 2] {
        limit_replicas(&mut image, node, 30);
    }
    image
}

#[test]
fn a_full_cluster_accepts_only_internal_topics() {
    let image = full_cluster();
    let mut manual = topic("b", -1, -1);
    manual.assignments.push(ReplicaAssignment {
        partition: 0,
        brokers: vec![NodeId(1)],
    });
    let grow = |assignments| {
        Command::CreatePartitions(CreatePartitions {
            topics: vec![CreatePartitionsTopic {
                name: "a".into(),
                count: 61,
                assignments,
            }],
            validate_only: true,
        })
    };
    let import = LinkCommand::ImportTopic(MirrorTopic {
        link: String::new(),
        name: "b".into(),
        source_id: TopicId::ZERO,
        epochs: vec![LeaderEpoch(0)],
        configs: Vec::new(),
        replicas: 1,
    });
    let holder = image.partition("a", PartitionId(0)).unwrap().leader.0;
    for command in [
        create(vec![topic("b", 1, 1)]),
        create(vec![manual]),
        create(vec![topic(internal_topics::SCHEMAS, 1_001, 1)]),
        grow(None),
        grow(Some(vec![vec![NodeId(2)]])),
        reassign(&[3 - holder]),
        reassign(&[1, 2]),
        Command::Link(import),
    ] {
        assert!(is_refused(&image, &command), "{command:?}");
        assert_eq!(decided(&image, &command).records, []);
    }
    assert!(!is_refused(&image, &reassign(&[holder])));
    make(
        &mut image.clone(),
        vec![topic(internal_topics::CONSUMER_OFFSETS, 50, 2)],
    );
}

#[test]
fn repairs_stop_at_the_reserve() {
    let mut image = full_cluster();
    let error = check_new_drain(&image, NodeId(1)).unwrap_err();
    assert!(
        error.to_string().contains("memory.partitions.bytes"),
        "{error}"
    );
    let command = missing_copies(&image, &[("a", 2)], 60).unwrap();
    assert!(!is_refused(&image, &command));
    run(&mut image, command);
    assert!((40..45).contains(&image.load(NodeId(1)).replicas));
    assert_eq!(missing_copies(&image, &[("a", 2)], 60), None);
}

#[test]
fn placement_avoids_a_full_broker_but_keeps_the_spread_across_racks() {
    let mut image = cluster_of(&[(1, Some("x")), (2, Some("x")), (3, Some("y"))]);
    limit_replicas(&mut image, 1, 30);
    make(&mut image, vec![topic("a", 90, 2), topic("b", 9, 1)]);
    assert!((15..30).contains(&image.load(NodeId(1)).replicas));
    limit_replicas(&mut image, 1, 500);
    limit_replicas(&mut image, 3, 110);
    assert!(!is_refused(&image, &create(vec![topic("c", 10, 2)])));
    assert!(is_refused(
        &image,
        &create(vec![topic("c", 10, 2), topic("d", 10, 2)])
    ));
}

#[test]
fn metadata_and_observed_topics_count_until_their_node_leaves() {
    let mut image = cluster_of(&[(1, None)]);
    let capacity = Capacity {
        bytes: 100_000,
        observed_topics: Some("copied".into()),
        admin_only_epoch: None,
        state: None,
    };
    let report = capacity.report(&image, NodeId(9)).unwrap();
    run(&mut image, report);
    assert_eq!(capacity.report(&image, NodeId(9)), None);
    assert!(!is_refused(&image, &create(vec![topic("a", 50, 1)])));
    assert!(is_refused(&image, &create(vec![topic("copied", 50, 1)])));
    let large = create(vec![topic("a", 500, 1)]);
    assert!(is_refused(&image, &large));
    assert_eq!(remove_stale(&image, |_| true), None);
    let removal = remove_stale(&image, |_| false).unwrap();
    run(&mut image, removal);
    assert!(!is_refused(&image, &large));
}

#[test]
fn config_values_count_until_their_topic_is_deleted() {
    let mut image = cluster_of(&[(1, None)]);
    let (before, mut large) = (metadata_bytes(&image, 0), topic("a", 1, 1));
    large.configs.push(ConfigEntry {
        name: "cleanup.policy".into(),
        value: Some("x".repeat(30_000).into()),
    });
    let id = make(&mut image, vec![large])[0].id;
    assert!(metadata_bytes(&image, 0) > before + 30_000);
    run(&mut image, Command::DeleteTopics(vec![id]));
    assert_eq!(metadata_bytes(&image, 0), before);
}

#[test]
fn admin_only_brokers_are_hidden_until_they_register_again() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    let nodes = [1, 2, 3].map(NodeId);
    for (node, is_outdated) in nodes.into_iter().zip([false, false, true]) {
        let epoch = image.broker(node).unwrap().epoch;
        let capacity = Capacity {
            bytes: 1,
            observed_topics: None,
            state: None,
            admin_only_epoch: Some(if is_outdated {
                Zxid(epoch.0 + 1)
            } else {
                epoch
            }),
        };
        crate::testing::commit(&mut image, &[Capacity::to_record(&node, Some(&capacity))]);
    }
    let view = admin_only_view(&image, NodeId(1), &[]);
    assert_eq!(nodes.map(|node| view.is_active(node)), [true, false, true]);
    assert!(view.broker(NodeId(1)).unwrap().endpoints.is_empty());
}

#[test]
fn an_admin_only_broker_is_drained_only_if_others_have_copies() {
    for replicas in [1, 2] {
        let (mut image, node) = (cluster_of(&[(1, None), (2, None), (3, None)]), NodeId(1));
        make(&mut image, vec![topic("a", 6, replicas)]);
        let capacity = Capacity {
            admin_only_epoch: Some(image.broker(node).unwrap().epoch),
            ..Capacity::configured(&BrokerConfig::default(), 1_000)
        };
        crate::testing::commit(&mut image, &[Capacity::to_record(&node, Some(&capacity))]);
        let error = check_new_drain(&image, node).err();
        assert_eq!(
            error.map(|error| error.to_string().contains("only admin requests")),
            (replicas == 1).then_some(true)
        );
    }
}
