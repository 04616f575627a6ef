use std::collections::BTreeSet;

use uuid::Uuid;

use super::hand_over::HandOver;
use super::reachability::{ProbeError, Prober, REPORT_AFTER_MS};
use super::retention::{RetentionOptions, may_replace};
use super::*;
use crate::balance::steps;
use crate::command::*;
use crate::testing::*;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::state_machine::Tick;
use dohle_base::types::PartitionId;

mod history;
mod stores;

type Options<'a> = &'a [(&'a str, &'a str)];

const KEEP: Options = &[("log.retention.ms", "-1")];

fn broker_at(id: i32, port: u16) -> RegisterBroker {
    let mut command = registration(id, None);
    command.endpoints[0].port = port;
    command
}

fn start_as(image: &mut MetadataImage, mut command: RegisterBroker, options: Options) {
    let mut config = BrokerConfig::default();
    for (name, value) in options {
        config.set_static(name, value, Origin::File).unwrap();
    }
    command.incarnation = Uuid::from_u128(5000 + u128::from(image.applied().0));
    let own = RetentionOptions::of(&config, command.incarnation);
    run(image, own.publish(image, command.id).unwrap());
    let reply = run(image, Command::RegisterBroker(command));
    assert_eq!(reply, Reply::RegisterBroker(Ok(())));
}

fn start(image: &mut MetadataImage, id: i32, options: Options) {
    start_as(image, broker_at(id, 9000 + id as u16), options);
}

/// Three brokers, and the partition t-0 on all of them, led by broker 1.
fn cluster(options: Options) -> MetadataImage {
    let mut image = cluster_of(&[]);
    (1..=3).for_each(|id| start(&mut image, id, options));
    partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    image
}

/// Lets the witnesses probe until they have reported the `unreachable` brokers.
fn probe(image: &mut MetadataImage, witnesses: &[i32], unreachable: &[i32]) {
    for witness in witnesses {
        let mut prober = Prober::new(NodeId(*witness));
        for now in [Tick(0), Tick(REPORT_AFTER_MS as u64)] {
            for probe in prober.due(image, &BTreeSet::new(), now) {
                let result = match unreachable.contains(&probe.broker.0) {
                    true => Err(ProbeError {
                        address: "nowhere:1".to_owned(),
                        message: "refused".to_owned(),
                    }),
                    false => Ok(()),
                };
                prober.on_result(probe, result, now);
            }
        }
        for command in prober.commands(image) {
            assert_eq!(run(image, command), Reply::Done(Ok(())));
        }
    }
}

fn label(image: &MetadataImage, id: i32) -> &'static str {
    image.objection(NodeId(id)).map_or("none", Objection::label)
}

fn state(image: &MetadataImage) -> &PartitionState {
    image.partition("t", PartitionId(0)).unwrap()
}

fn is_rebalance_due(image: &MetadataImage) -> bool {
    steps::task(image, &BTreeSet::new(), true).is_some()
}

fn reassign(image: &mut MetadataImage, to: &[i32], throttled: Option<bool>) -> bool {
    let command = AlterReassignments {
        partitions: vec![Reassignment {
            topic: "t".to_owned(),
            partition: PartitionId(0),
            replicas: Some(to.iter().copied().map(NodeId).collect()),
        }],
        allow_replication_factor_change: true,
        throttled,
    };
    run(image, Command::AlterReassignments(command)) == Reply::AlterReassignments(vec![Ok(())])
}

fn hand_over(image: &mut MetadataImage, id: i32) -> bool {
    let command = HandOver::due(image, NodeId(id), &SETTINGS, &|_, _| false);
    command.is_some_and(|command| run(image, command) == Reply::Done(Ok(())))
}

fn applied(image: &MetadataImage, id: i32) -> Vec<String> {
    let Some(Objection::Deletes(shortfalls)) = image.objection(NodeId(id)) else {
        return Vec::new();
    };
    let all = shortfalls.iter();
    all.map(|raised| format!("{}={}", raised.option, raised.applied))
        .collect()
}

#[test]
fn a_new_broker_gets_its_share_once_a_witness_has_connected() {
    let mut image = cluster(KEEP);
    start(&mut image, 4, KEEP);
    assert_eq!(label(&image, 4), "unproved");
    assert!(!is_rebalance_due(&image) && image.lasting_objections().next().is_none());
    probe(&mut image, &[4], &[]);
    assert_eq!(label(&image, 4), "unproved", "it cannot prove itself");
    probe(&mut image, &[2], &[]);
    assert!(is_rebalance_due(&image) && image.is_witness(NodeId(4)));
}

#[test]
fn brokers_of_an_earlier_release_need_and_give_no_proof() {
    let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
    partition_of(&mut image, &[1, 2, 3], &[1, 2, 3], 1);
    start(&mut image, 4, &[]);
    assert_eq!(label(&image, 4), "none");
    probe(&mut image, &[4], &[]);
    assert!(image.is_witness(NodeId(4)));
    run(&mut image, Command::RegisterBroker(broker_at(5, 9005)));
    assert_eq!(label(&image, 5), "unproved");
    probe(&mut image, &[4], &[]);
    assert_eq!(label(&image, 5), "none");
}

#[test]
fn only_an_operator_moves_a_replica_to_an_unreachable_broker() {
    let mut image = cluster(&[]);
    start(&mut image, 4, &[]);
    probe(&mut image, &[1, 2, 3], &[4]);
    assert_eq!(label(&image, 4), "unreachable");
    assert!(!is_rebalance_due(&image));
    make(&mut image, vec![topic("new", 12, 3)]);
    assert_eq!(image.load(NodeId(4)).replicas, 0);
    make(&mut image, vec![topic("wide", 4, 4)]);
    assert_eq!(image.load(NodeId(4)).preferred_leaders, 0);
    assert!(!reassign(&mut image, &[1, 2, 4], Some(true)));
    assert!(reassign(&mut image, &[1, 2, 4], None));

    start(&mut image, 4, &[]);
    assert_eq!(
        label(&image, 4),
        "unproved",
        "the reports were about another process"
    );
}

#[test]
fn a_leader_hands_over_when_none_of_its_followers_can_connect() {
    let mut image = cluster(&[]);
    start(&mut image, 4, &[]);
    probe(&mut image, &[1], &[]);
    probe(&mut image, &[2], &[1]);
    assert!(!hand_over(&mut image, 1));
    probe(&mut image, &[3], &[1]);
    assert_eq!(label(&image, 1), "none", "broker 4 can connect");
    assert!(hand_over(&mut image, 1));
    assert_eq!((state(&image).leader.0, state(&image).isr.len()), (2, 3));
    run(&mut image, Command::RebalanceLeaders(10));
    assert_eq!(state(&image).leader.0, 2);
    probe(&mut image, &[3], &[]);
    run(&mut image, Command::RebalanceLeaders(10));
    assert_eq!(state(&image).leader.0, 1);
}

#[test]
fn a_hand_over_is_never_unclean() {
    let mut image = cluster_of(&[]);
    (1..=3).for_each(|id| start(&mut image, id, &[]));
    partition_of(&mut image, &[1, 2, 3], &[1], 1);
    let unclean = Record::topic_config("t", "unclean.leader.election.enable", "true");
    commit(&mut image, &[unclean]);
    probe(&mut image, &[2, 3], &[1]);
    assert!(!hand_over(&mut image, 1));

    let mut change =
        crate::records::PartitionChangeRecord::new(image.topic_id("t").unwrap(), PartitionId(0));
    change.elr = Some([NodeId(3)].into_iter().collect());
    let min_isr = Record::topic_config("t", "min.insync.replicas", "2");
    commit(&mut image, &[min_isr, Record::PartitionChange(change)]);
    let with_uncommitted = HandOver::due(&image, NodeId(1), &SETTINGS, &|_, _| true);
    assert!(with_uncommitted.is_none(), "acks=1 records would be lost");
    assert!(hand_over(&mut image, 1));
    assert_eq!(
        (state(&image).leader.0, state(&image).recovering),
        (3, false)
    );
}

#[test]
fn a_failover_uses_a_suspect_broker_as_the_last_choice() {
    let mut image = cluster(KEEP);
    start(&mut image, 2, &[]);
    assert_eq!(applied(&image, 2), ["log.retention.ms=-1"]);
    fence(&mut image, 1);
    assert_eq!(state(&image).leader.0, 3);
    fence(&mut image, 3);
    assert_eq!(state(&image).leader.0, 2);
    assert_eq!(
        label(&image, 2),
        "retention",
        "stopped brokers keep their say"
    );
}

#[test]
fn only_an_operators_preferred_election_chooses_a_suspect_broker() {
    let mut image = cluster(KEEP);
    assert!(reassign(&mut image, &[2, 1, 3], None));
    start(&mut image, 2, &[]);
    run(&mut image, Command::RebalanceLeaders(10));
    assert_eq!(state(&image).leader.0, 1);
    let election = ElectLeaders {
        kind: ElectionType::Preferred,
        partitions: None,
    };
    run(&mut image, Command::ElectLeaders(election));
    assert_eq!(state(&image).leader.0, 2);
}

#[test]
fn a_broker_applies_the_retention_of_most_others() {
    const APPEND_TIME: Options = &[("log.message.timestamp.type", "LogAppendTime")];
    let table: [(Options, Options, &[&str]); 11] = [
        (
            APPEND_TIME,
            &[],
            &["log.message.timestamp.type=LogAppendTime"],
        ),
        (&[], APPEND_TIME, &["log.message.timestamp.type=CreateTime"]),
        (
            &[(options::AUDIT_RETENTION, "-1")],
            &[],
            &["audit.log.topic.retention.ms=-1"],
        ),
        (
            &[("log.retention.hours", "1")],
            &[("log.retention.ms", "3600000")],
            &[],
        ),
        (&[], KEEP, &[]),
        (
            &[],
            &[("log.retention.minutes", "5")],
            &["log.retention.ms=604800000"],
        ),
        (
            &[],
            &[("log.retention.bytes", "1000")],
            &["log.retention.bytes=-1"],
        ),
        (
            &[("log.cleanup.policy", "compact")],
            &[],
            &["log.cleanup.policy="],
        ),
        (
            &[],
            &[("log.cleanup.policy", "delete,compact")],
            &["log.cleanup.policy=delete"],
        ),
        (&[("log.cleanup.policy", "compact,delete")], &[], &[]),
        (
            &[("offsets.retention.minutes", "50000")],
            &[],
            &["offsets.retention.minutes=50000"],
        ),
    ];
    for (usual, own, expected) in table {
        let mut image = cluster(usual);
        start(&mut image, 3, own);
        assert_eq!(applied(&image, 3), expected, "{own:?}");
        assert_eq!([1, 2].map(|id| label(&image, id)), ["none"; 2], "{own:?}");
    }
}

#[test]
fn a_rolling_change_of_the_retention_takes_effect_with_half_of_the_others() {
    let mut image = cluster(KEEP);
    start(&mut image, 1, &[]);
    assert_eq!(label(&image, 1), "retention");
    start(&mut image, 2, &[]);
    assert!(image.lasting_objections().next().is_none());
}

#[test]
fn new_brokers_cannot_outvote_the_old_ones() {
    let mut image = cluster(KEEP);
    (4..=9).for_each(|id| start(&mut image, id, &[]));
    probe(&mut image, &[1, 2, 3, 4, 5], &[]);
    assert!((4..=9).all(|id| label(&image, id) == "retention"));
}

/// Like `cluster`, but the brokers have published their ceilings.
fn settled(count: i32, options: Options) -> MetadataImage {
    let mut image = cluster_of(&[]);
    (1..=count).for_each(|id| start(&mut image, id, options));
    partition_of(&mut image, &[1], &[1], 1);
    (1..=count).for_each(|id| start(&mut image, id, options));
    image
}

/// Like `settled`, but every broker has a replica, and so is not on probation.
fn restarted_cluster() -> MetadataImage {
    let mut image = cluster(&[]);
    (1..=3).for_each(|id| start(&mut image, id, &[]));
    image
}

#[test]
fn a_new_broker_must_set_the_options_that_most_others_have_changed() {
    const AUTH: &str = "listener.name.plaintext.ssl.client.auth";
    let (rack, timeout) = (("broker.rack", "a"), "transaction.max.timeout.ms");
    let table: [(Options, Options, &str); 8] = [
        (&[rack], &[], "broker.rack"),
        (&[rack], &[("broker.rack", "b")], ""),
        (&[(timeout, "3600000"), rack], &[rack], timeout),
        (&[(timeout, "3600000")], &[(timeout, "900000")], ""),
        (&[(timeout, "900000")], &[], ""),
        (&[(AUTH, "required")], &[], "ssl.client.auth"),
        (
            &[(AUTH, "required")],
            &[("ssl.client.auth", "required")],
            "",
        ),
        (&[("num.io.threads", "1")], &[], ""),
    ];
    for (usual, own, expected) in table {
        let mut image = cluster(usual);
        start(&mut image, 3, own);
        start(&mut image, 4, own);
        probe(&mut image, &[1], &[]);
        let expected =
            (!expected.is_empty()).then(|| Objection::LacksOptions(vec![expected.to_owned()]));
        assert_eq!(
            image.objection(NodeId(4)),
            expected.as_ref(),
            "{usual:?} {own:?}"
        );
        assert_eq!(
            label(&image, 3),
            "none",
            "an established broker is not judged"
        );
        let cancel = MarkBrokers {
            ids: vec![NodeId(4)],
            draining: Some(false),
            unsettled: None,
        };
        run(&mut image, Command::MarkBrokers(cancel));
        assert_eq!(label(&image, 4), "none");
    }
}

#[test]
fn a_broker_compacts_nothing_while_most_others_have_no_cleaner() {
    for id in [3, 4] {
        let mut image = settled(3, &[("log.cleaner.enable", "false")]);
        start(&mut image, id, &[]);
        assert_eq!(applied(&image, id), ["log.cleaner.enable=false"]);
    }
}

#[test]
fn other_brokers_never_make_an_unchanged_broker_suspect() {
    for line in [
        ("log.retention.hours", "1"),
        ("log.cleanup.policy", "compact"),
        ("message.max.bytes", "5"),
    ] {
        for count in 1..=3 {
            let mut image = settled(count, &[line]);
            (4..=9).for_each(|id| start(&mut image, id, &[]));
            probe(&mut image, &[1], &[]);
            start(&mut image, 2, &[]);
            assert_eq!(label(&image, 1), "none", "{line:?} on {count}");
            start(&mut image, 1, &[line]);
            assert_eq!(label(&image, 1), "none", "{line:?} on {count}");
        }
    }
}

#[test]
fn a_restart_does_not_end_a_shortfall() {
    let mut image = settled(2, KEEP);
    for id in [2, 2, 3, 3] {
        start(&mut image, id, &[]);
        assert_eq!(label(&image, id), "retention");
        start(&mut image, 1, KEEP);
        assert_eq!(applied(&image, id), ["log.retention.ms=-1"]);
        start(&mut image, 2, KEEP);
    }
}

#[test]
fn a_broker_that_would_reject_what_the_others_serve_is_suspect() {
    const TIERED: (&str, &str) = ("remote.log.storage.system.enable", "true");
    const URL: &str = "remote.log.storage.url";
    let (large, store) = (("message.max.bytes", "5000000"), (URL, "s3://a"));
    let table: [(Options, Options, &str); 7] = [
        (&[large], &[], "options"),
        (&[], &[large], "none"),
        (&[TIERED, store], &[], "options"),
        (&[TIERED, store], &[store], "options"),
        (&[TIERED, store], &[TIERED, (URL, "s3://b")], "options"),
        (&[TIERED, store], &[TIERED, (URL, "s3://a/")], "none"),
        (&[], &[TIERED, store], "none"),
    ];
    for (usual, own, expected) in table {
        let mut image = settled(3, usual);
        start(&mut image, 4, own);
        if let Some(command) = store::report(&image, NodeId(4), store::StoreCheck::Passed) {
            run(&mut image, command);
        }
        probe(&mut image, &[1], &[]);
        assert_eq!(label(&image, 4), expected, "{own:?}");
        // A rolling restart with the new options ends without an objection.
        (1..=3).for_each(|id| start(&mut image, id, own));
        assert!(image.lasting_objections().next().is_none(), "{own:?}");
    }
}

#[test]
fn a_broker_that_a_rolling_restart_omits_keeps_what_the_others_keep() {
    let table: [(Options, &[&str]); 4] = [
        (
            &[("log.cleanup.policy", "compact")],
            &["log.cleanup.policy="],
        ),
        (KEEP, &["log.retention.ms=-1"]),
        (&[("log.retention.hours", "1")], &[]),
        (&[("message.max.bytes", "5000000")], &[]),
    ];
    for (changed, expected) in table {
        let mut image = restarted_cluster();
        start(&mut image, 1, changed);
        assert_eq!(label(&image, 3), "none", "{changed:?}");
        for id in [2, 1] {
            start(&mut image, id, changed);
            assert_eq!(applied(&image, 3), expected, "{changed:?}");
            assert_eq!(image.is_suspect(NodeId(3)), !expected.is_empty());
        }
        start(&mut image, 3, changed);
        assert!(image.lasting_objections().next().is_none(), "{changed:?}");
    }
}

#[test]
fn the_retention_outlasts_the_last_old_broker_until_it_is_confirmed() {
    let mut image = cluster(KEEP);
    (4..=5).for_each(|id| start(&mut image, id, &[]));
    for id in 1..=3 {
        run(&mut image, Command::UnregisterBroker(NodeId(id)));
    }
    // Neither a restart nor another new broker is a confirmation.
    for id in [4, 6] {
        start(&mut image, id, &[]);
        probe(&mut image, &[4, 5, id], &[]);
        assert_eq!(applied(&image, id), ["log.retention.ms=-1"]);
    }
    let remedy = image.objection(NodeId(5)).unwrap().remedy(NodeId(5));
    assert!(remedy.contains("dohle configs set broker log.retention.ms=604800000"));
    let kind = ConfigResourceType::Broker;
    commit(
        &mut image,
        &[Record::config(kind, "", "log.retention.ms", "604800000")],
    );
    assert!(image.lasting_objections().next().is_none());
}

#[test]
fn only_most_brokers_shorten_a_shared_retention() {
    const OPTION: &str = options::AUDIT_RETENTION;
    let may_shorten = |image: &MetadataImage, id| may_replace(image, NodeId(id), OPTION, "-1", "5");
    let mut image = cluster(&[(OPTION, "-1")]);
    for (id, expected) in [(4, false), (1, false), (2, true)] {
        start(&mut image, id, &[(OPTION, "5")]);
        assert_eq!(may_shorten(&image, id), expected, "{id}");
    }
    let earlier = cluster_of(&[(1, None), (2, None)]);
    assert!(!may_shorten(&earlier, 1) && may_replace(&earlier, NodeId(1), OPTION, "5", "-1"));
    assert!(may_shorten(&cluster_of(&[(1, None)]), 1));
}

#[test]
fn a_new_broker_must_admit_the_same_clients() {
    const ACLS: (&str, &str) = (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    );
    const OPEN: (&str, &str) = ("allow.everyone.if.no.acl.found", "true");
    const SASL: (&str, &str) = ("listeners", "SASL_PLAINTEXT://:9092");
    let mechanisms = |list| ("sasl.enabled.mechanisms", list);
    let (plain, scram) = (mechanisms("PLAIN"), mechanisms("SCRAM-SHA-256"));
    let both = mechanisms("SCRAM-SHA-256,PLAIN");
    let table: [(Options, Options, &str); 9] = [
        (&[ACLS], &[], "options"),
        (&[], &[ACLS], "none"),
        (&[ACLS, OPEN], &[ACLS], "options"),
        (&[ACLS], &[ACLS, OPEN], "options"),
        (&[OPEN], &[], "none"),
        (&[ACLS, ("super.users", "User:a")], &[ACLS], "options"),
        (&[SASL, scram], &[SASL, plain], "options"),
        (&[SASL, scram], &[SASL, both], "none"),
        (&[scram], &[plain], "none"),
    ];
    for (usual, own, expected) in table {
        let mut image = cluster(usual);
        start(&mut image, 4, own);
        probe(&mut image, &[1], &[]);
        assert_eq!(label(&image, 4), expected, "{usual:?} and {own:?}");
        for id in 1..=3 {
            start(&mut image, id, own);
            assert!((1..=3).all(|id| label(&image, id) == "none"), "{own:?}");
        }
        probe(&mut image, &[1], &[]);
        assert_eq!(label(&image, 4), "none", "{own:?}");
    }
}

#[test]
fn a_new_broker_needs_the_listeners_that_all_others_have_at_their_own_addresses() {
    // The port of each established broker's second listener, or 0.
    let table: [(&[u16], &str); 4] = [
        (&[1, 2, 3], "options"),
        (&[1, 2, 0], "unproved"),
        (&[1, 1, 1], "unproved"),
        (&[1], "unproved"),
    ];
    for (ports, expected) in table {
        let mut image = cluster_of(&[]);
        for (id, port) in (1..).zip(ports) {
            let mut command = broker_at(id, 9000 + id as u16);
            let second = BrokerEndpoint {
                name: "CLIENT".to_owned(),
                port: *port,
                ..command.endpoints[0].clone()
            };
            command.endpoints.extend((*port != 0).then_some(second));
            start_as(&mut image, command, &[]);
        }
        partition_of(&mut image, &[1], &[1], 1);
        start(&mut image, 4, &[]);
        assert_eq!(label(&image, 4), expected, "{ports:?}");
        start(&mut image, 1, &[]);
        assert!(image.lasting_objections().next().is_none(), "{ports:?}");
    }
}

#[test]
fn a_dynamic_config_is_the_operators_choice() {
    let mut image = restarted_cluster();
    let set = |image: &mut MetadataImage, broker: &str, value: &str| {
        let kind = ConfigResourceType::Broker;
        commit(
            image,
            &[Record::config(kind, broker, "log.retention.ms", value)],
        );
    };
    set(&mut image, "1", "5");
    assert_eq!(label(&image, 1), "none");
    set(&mut image, "1", "-1");
    assert_eq!(label(&image, 3), "none");
    set(&mut image, "2", "-1");
    assert_eq!(applied(&image, 3), ["log.retention.ms=-1"]);
    set(&mut image, "", "5");
    assert_eq!(label(&image, 3), "none");
}

#[test]
fn a_copied_address_is_blamed_on_the_new_broker() {
    let mut image = cluster(&[]);
    start_as(&mut image, broker_at(4, 9001), &[]);
    probe(&mut image, &[1, 2, 3], &[]);
    assert_eq!(
        [1, 4].map(|id| label(&image, id)),
        ["none", "shared address"]
    );
    fence(&mut image, 1);
    assert_eq!(label(&image, 4), "unproved", "it may be the successor");

    let mut image = cluster(&[]);
    start_as(&mut image, broker_at(3, 9001), &[]);
    assert_eq!([1, 3].map(|id| label(&image, id)), ["shared address"; 2]);
    probe(&mut image, &[1, 2], &[3]);
    assert_eq!([1, 3].map(|id| label(&image, id)), ["none", "unreachable"]);
}

#[test]
fn an_address_that_all_brokers_share_is_no_mistake() {
    let mut image = cluster_of(&[]);
    for id in 1..=4 {
        start_as(&mut image, broker_at(id, 9092), &[]);
        assert!(image.lasting_objections().next().is_none());
    }
}

#[test]
fn a_removed_broker_returns_only_by_command_or_with_a_new_disk() {
    let mut removed = cluster(&[]);
    start(&mut removed, 4, &[]);
    run(&mut removed, Command::UnregisterBroker(NodeId(4)));

    let mut image = removed.clone();
    for _ in 0..2 {
        start(&mut image, 4, &[]);
        probe(&mut image, &[1, 4], &[]);
        assert_eq!(label(&image, 4), "removed");
    }
    let cancel = MarkBrokers {
        ids: vec![NodeId(4)],
        draining: Some(false),
        unsettled: None,
    };
    run(&mut image, Command::MarkBrokers(cancel));
    probe(&mut image, &[1], &[]);
    assert!(is_rebalance_due(&image));

    let mut command = broker_at(4, 9004);
    command.directories[0].0 = Uuid::from_u128(4444);
    start_as(&mut removed, command, &[]);
    assert_eq!(label(&removed, 4), "unproved");
    run(&mut removed, Command::UnregisterBroker(NodeId(3)));
    start(&mut removed, 3, &[]);
    assert_eq!(label(&removed, 3), "none", "it still has replicas");
}

#[test]
fn a_snapshot_has_the_same_verdicts() {
    let mut image = cluster(KEEP);
    start(&mut image, 4, &[]);
    start(&mut image, 5, KEEP);
    probe(&mut image, &[1, 2, 3], &[5]);
    let loaded = MetadataImage::from_snapshot(&image.to_snapshot(), image.applied()).unwrap();
    assert_eq!(image.lasting_objections().count(), 2);
    assert!(loaded.lasting_objections().eq(image.lasting_objections()));
}

#[test]
fn a_healthy_cluster_sends_no_probes_and_one_failure_is_not_reported() {
    let image = cluster(&[]);
    let (mut prober, none) = (Prober::new(NodeId(1)), BTreeSet::new());
    let probes = prober.due(&image, &none, Tick(0));
    assert_eq!(probes.len(), 2);
    assert_eq!(prober.due(&image, &none, Tick(1)), []);
    for probe in probes {
        prober.on_result(probe, Ok(()), Tick(2));
    }
    assert_eq!(prober.due(&image, &none, Tick(100_000)), []);
    let probes = prober.due(&image, &BTreeSet::from([NodeId(2)]), Tick(100_000));
    let error = ProbeError {
        address: String::new(),
        message: String::new(),
    };
    prober.on_result(probes[0], Err(error), Tick(200_000));
    assert_eq!(prober.commands(&image), []);
}

#[test]
fn the_remedy_suggests_a_dynamic_config_only_if_the_option_can_be_one() {
    for (option, is_dynamic) in [
        ("log.retention.ms", true),
        ("offsets.retention.minutes", false),
    ] {
        let mut image = cluster(&[]);
        start(&mut image, 3, &[(option, "1")]);
        let remedy = image.objection(NodeId(3)).unwrap().remedy(NodeId(3));
        assert_eq!(remedy.contains("dynamic config"), is_dynamic, "{remedy}");
    }
}
