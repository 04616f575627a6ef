//! Whether a restarted broker is trusted to have all committed records, depending on its earlier `durable.acks` setting.

use uuid::Uuid;

use super::*;
use crate::command::{
    AlterConfigOp, AlterPartition, ChangeBroker, Command, InSyncReplica, PartitionIsr, Reply,
};
use crate::image::delta::ConfigResource;
use crate::testing::{cluster_of, commit, fence, partition_of, registration, run};
use dohle_base::types::{PartitionId, Zxid};

const TOPIC: ConfigResourceType = ConfigResourceType::Topic;
const BROKER: ConfigResourceType = ConfigResourceType::Broker;

fn set(image: &mut MetadataImage, of: (ConfigResourceType, &str), key: &str, on: bool) {
    set_to(image, of, key, &on.to_string());
}

fn set_to(
    image: &mut MetadataImage,
    (kind, name): (ConfigResourceType, &str),
    key: &str,
    value: &str,
) {
    let op = AlterConfigOp::set(key, value);
    let command = Command::alter_configs(ConfigResource::new(kind, name), vec![op]);
    let reply = run(image, command);
    assert_eq!(reply, Reply::AlterConfigs(vec![Ok(())]));
}

/// Sets the option as if it had always had this value.
fn always(
    image: &mut MetadataImage,
    (kind, name): (ConfigResourceType, &str),
    key: &str,
    on: bool,
) {
    let record = Record::config(kind, name, key, on.to_string());
    commit(image, &[record]);
}

/// Restarts a broker with the given `log.durable.acks` in its config file.
fn starts(image: &mut MetadataImage, id: i32, durable: Option<bool>, ended: Option<Zxid>) {
    let command = RegisterBroker {
        incarnation: Uuid::from_u128(1000 * (1 + u128::from(image.applied().0))),
        durable_acks: durable,
        ended_cleanly: ended,
        ..registration(id, None)
    };
    let reply = run(image, Command::RegisterBroker(command));
    assert_eq!(reply, Reply::RegisterBroker(Ok(())));
}

fn state(image: &MetadataImage) -> &PartitionState {
    image.partition("t", PartitionId(0)).unwrap()
}

fn epoch(image: &MetadataImage, id: i32) -> Option<Zxid> {
    image.broker(NodeId(id)).map(|broker| broker.epoch)
}

#[test]
fn a_durable_replica_leads_and_others_wait_for_a_complete_replica() {
    // Columns: the value in broker 2's config file before and after the restart, the topic override, the cluster-wide override, whether the
    // broker stopped cleanly, and whether it may lead.
    type Row = (Option<bool>, bool, Option<bool>, Option<bool>, bool, bool);
    let table: [Row; 10] = [
        (None, true, None, None, false, true),
        (None, false, None, None, false, false),
        (Some(true), false, None, None, false, true),
        (Some(false), true, None, None, false, false),
        (Some(false), true, None, None, true, true),
        (Some(true), true, Some(false), None, false, false),
        (Some(true), true, Some(false), None, true, true),
        (Some(false), false, Some(true), None, false, true),
        (Some(true), true, None, Some(false), false, false),
        (Some(false), false, Some(true), Some(false), false, true),
    ];
    for (row, (before, after, of_topic, of_all, is_clean, leads)) in table.into_iter().enumerate() {
        let mut image = cluster_of(&[(1, None), (3, None)]);
        starts(&mut image, 2, before, None);
        for (of, key, on) in [
            ((TOPIC, "t"), OF_TOPIC, of_topic),
            ((BROKER, ""), OF_BROKER, of_all),
        ] {
            if let Some(on) = on {
                always(&mut image, of, key, on);
            }
        }
        partition_of(&mut image, &[1, 2], &[1, 2], 1);
        // Both brokers fail at the same time.
        for id in [1, 2] {
            let change = ChangeBroker {
                gone_with: Some(vec![NodeId(1), NodeId(2)]),
                ..ChangeBroker::set_fenced(NodeId(id), epoch(&image, id).unwrap(), true)
            };
            run(&mut image, Command::ChangeBroker(change));
        }
        assert_eq!(state(&image).leader, NodeId::NONE, "row {row}");
        let ended = epoch(&image, 2).filter(|_| is_clean);
        starts(&mut image, 2, Some(after), ended);
        let leader = if leads { 2 } else { -1 };
        assert_eq!(state(&image).leader, NodeId(leader), "row {row}");
    }
}

#[test]
fn the_mark_of_another_life_proves_nothing() {
    let mut image = cluster_of(&[(1, None), (2, None)]);
    always(&mut image, (TOPIC, "t"), OF_TOPIC, false);
    partition_of(&mut image, &[1, 2], &[1, 2], 1);
    let before = epoch(&image, 2);
    starts(&mut image, 2, None, before);
    assert_eq!(state(&image).isr.len(), 2);
    // The broker has run and crashed since that clean shutdown.
    starts(&mut image, 2, None, before);
    assert_eq!(*state(&image).isr, [NodeId(1)]);
}

/// The leader reports the ISR, and whether its members acknowledge only flushed records.
fn report_isr(image: &mut MetadataImage, on_disk: Option<bool>) {
    let state = state(image).clone();
    let replica = |id: &NodeId| InSyncReplica {
        id: *id,
        epoch: None,
    };
    let command = Command::AlterPartition(AlterPartition {
        broker: state.leader,
        broker_epoch: epoch(image, state.leader.0).unwrap(),
        partitions: vec![PartitionIsr {
            lacks: None,
            topic_id: image.topic_id("t").unwrap(),
            partition: PartitionId(0),
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            new_isr: state.isr.iter().map(replica).collect(),
            recovering: false,
            on_disk,
        }],
    });
    assert!(matches!(run(image, command), Reply::AlterPartition(Ok(_))));
}

#[test]
fn earlier_records_count_as_durable_once_the_leader_confirms_them() {
    for (of, key) in [((TOPIC, "t"), OF_TOPIC), ((BROKER, ""), OF_BROKER)] {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        always(&mut image, of, key, false);
        partition_of(&mut image, &[1, 2], &[1, 2], 1);
        assert!(!state(&image).volatile);
        set(&mut image, of, key, true);
        let switched = state(&image).clone();
        assert!(switched.volatile);
        // A follower that fetches in the new epoch knows of the change. The leadership term continues.
        assert_eq!((switched.leader_epoch.0, switched.reign().0), (1, 0));
        let mut early = image.clone();
        starts(&mut early, 2, None, None);
        assert_eq!(*state(&early).isr, [NodeId(1)]);
        report_isr(&mut image, None);
        assert!(state(&image).volatile);
        report_isr(&mut image, Some(true));
        assert!(!state(&image).volatile);
        starts(&mut image, 2, None, None);
        assert_eq!(state(&image).isr.len(), 2);
        // Repeating the change has no effect.
        let before = state(&image).partition_epoch;
        set(&mut image, of, key, true);
        assert_eq!(state(&image).partition_epoch, before);
    }
}

#[test]
fn a_broker_that_was_offline_when_the_option_was_enabled_follows_the_old_rule() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    always(&mut image, (TOPIC, "t"), OF_TOPIC, false);
    partition_of(&mut image, &[1, 2], &[1, 2], 1);
    set_to(&mut image, (TOPIC, "t"), "min.insync.replicas", "2");
    fence(&mut image, 2);
    assert_eq!(**state(&image).elr(), [NodeId(2)]);
    set(&mut image, (TOPIC, "t"), OF_TOPIC, true);
    // The leader's report covers only the ISR. Broker 2 is in the ELR, so the partition stays volatile.
    report_isr(&mut image, Some(true));
    assert!(state(&image).volatile);
    fence(&mut image, 1);
    starts(&mut image, 2, None, None);
    assert_eq!(state(&image).leader, NodeId::NONE);
}
