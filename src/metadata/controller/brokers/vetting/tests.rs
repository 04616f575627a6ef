use std::collections::BTreeSet;

use uuid::Uuid;

use super::hand_over::HandOver;
use super::reachability::{ProbeError, Prober, REPORT_AFTER_MS};
use super::*;
use crate::balance::steps;
use crate::command::*;
use crate::static_options::OwnOptions;
use crate::testing::*;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::state_machine::Tick;
use dohle_base::types::PartitionId;

mod stores;

type Options<'a> = &'a [(&'a str, &'a str)];

const KEEP: Options = &[("log.retention.ms", "-1")];
const TIERED: Options = &[
    ("remote.log.storage.system.enable", "true"),
    ("remote.log.storage.url", "s3://a"),
];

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
    command.rack.clone_from(&config.broker_rack);
    let id = command.id.to_string();
    config.set_static("node.id", &id, Origin::File).unwrap();
    publish_options(image, &OwnOptions::new(&config, command.incarnation));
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
fn brokers_without_published_options_need_and_give_no_proof() {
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
    let mut image = cluster(TIERED);
    start(&mut image, 2, &[]);
    fence(&mut image, 1);
    assert_eq!(state(&image).leader.0, 3);
    fence(&mut image, 3);
    assert_eq!(state(&image).leader.0, 2);
    assert_eq!(
        label(&image, 2),
        "options",
        "stopped brokers keep their say"
    );
}

#[test]
fn only_an_operators_preferred_election_chooses_a_suspect_broker() {
    let mut image = cluster(TIERED);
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
fn new_brokers_cannot_outvote_the_old_ones() {
    let mut image = cluster(TIERED);
    (4..=9).for_each(|id| start(&mut image, id, &[]));
    probe(&mut image, &[1, 2, 3, 4, 5], &[]);
    assert!((4..=9).all(|id| label(&image, id) == "options"));
}

/// Like `cluster`, but only broker 1 has a replica, and all have restarted since.
fn settled(count: i32, options: Options) -> MetadataImage {
    let mut image = cluster_of(&[]);
    (1..=count).for_each(|id| start(&mut image, id, options));
    partition_of(&mut image, &[1], &[1], 1);
    (1..=count).for_each(|id| start(&mut image, id, options));
    image
}

#[test]
fn a_new_broker_must_set_the_options_that_most_others_have_changed() {
    const RULES: &str = "listener.name.plaintext.ssl.principal.mapping.rules";
    let (rack, timeout) = (("broker.rack", "a"), "transaction.max.timeout.ms");
    let table: [(Options, Options, &str); 8] = [
        (&[rack], &[], "broker.rack"),
        (&[rack], &[("broker.rack", "b")], ""),
        (&[(timeout, "3600000"), rack], &[rack], timeout),
        (&[(timeout, "3600000")], &[(timeout, "900000")], ""),
        (&[(timeout, "900000")], &[], ""),
        (
            &[(RULES, "RULE:^(.*)$/$1/")],
            &[],
            "ssl.principal.mapping.rules",
        ),
        (
            &[(RULES, "RULE:^(.*)$/$1/")],
            &[("ssl.principal.mapping.rules", "DEFAULT")],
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
fn a_broker_that_would_reject_what_the_others_serve_is_suspect() {
    const ON: (&str, &str) = ("remote.log.storage.system.enable", "true");
    const URL: &str = "remote.log.storage.url";
    let (large, store) = (("message.max.bytes", "5000000"), (URL, "s3://a"));
    let table: [(Options, Options, &str); 7] = [
        (&[large], &[], "options"),
        (&[], &[large], "none"),
        (&[ON, store], &[], "options"),
        (&[ON, store], &[store], "options"),
        (&[ON, store], &[ON, (URL, "s3://b")], "options"),
        (&[ON, store], &[ON, (URL, "s3://a/")], "none"),
        (&[], &[ON, store], "none"),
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
fn a_new_broker_must_admit_the_same_clients() {
    const ACLS: (&str, &str) = (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    );
    const SASL: (&str, &str) = ("listeners", "SASL_PLAINTEXT://:9092");
    let mechanisms = |list| ("sasl.enabled.mechanisms", list);
    let scram = mechanisms("SCRAM-SHA-256");
    let both = mechanisms("SCRAM-SHA-256,PLAIN");
    let table: [(Options, Options, &str); 4] = [
        (&[ACLS], &[], "none"),
        (&[ACLS, ("super.users", "User:a")], &[ACLS], "options"),
        (&[SASL, scram], &[SASL], "options"),
        (&[SASL, scram], &[SASL, both], "none"),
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
    let mut image = cluster(TIERED);
    start(&mut image, 4, &[]);
    start(&mut image, 5, TIERED);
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
fn a_broker_that_a_change_of_the_store_omits_is_suspect() {
    let mut image = cluster(&[]);
    for (id, expected) in [(1, "none"), (2, "options"), (3, "none")] {
        start(&mut image, id, TIERED);
        assert_eq!(label(&image, 3), expected, "{id}");
    }
}

/// Stores a node's `node.options`.
fn publish_role(image: &mut MetadataImage, id: i32, is_broker: bool) {
    let value = match is_broker {
        true => "iQH19PSg9GChcGxvZy5yZXRlbnRpb24ubXNiLTGA",
        false => "iQH09PSg9GChcGxvZy5yZXRlbnRpb24ubXNiLTGA",
    };
    let (kind, name) = (
        ConfigResourceType::Broker,
        format!("service/node.options/{id}"),
    );
    let stored = Record::config(kind, &name, "node.options", value);
    commit(image, &[crate::migrate::records::record(stored)]);
}

#[test]
fn a_dedicated_controller_gets_replicas_only_with_an_explicit_broker_role() {
    let mut image = cluster(&[]);
    publish_role(&mut image, 4, false);
    for _ in 0..2 {
        start(&mut image, 4, &[]);
        probe(&mut image, &[1], &[]);
        let objection = image.objection(NodeId(4));
        assert_eq!(objection, Some(&Objection::FormerController));
        assert!(!is_rebalance_due(&image));
        publish_role(&mut image, 4, true);
    }
    start(&mut image, 4, &[("process.roles", "broker,controller")]);
    probe(&mut image, &[1], &[]);
    assert!(is_rebalance_due(&image));
}
