//! Dedicated controllers, as in most production Kafka clusters: brokers never vote, and the ensemble leader has no client listener.

use std::os::unix::fs::symlink;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::kafka::responds;
use dohle_testkit::ports::free_port;
use dohle_testkit::{requests, wait};
use serde_json::json;

use super::Test;
use super::transactions::{Producer, read};
use crate::broker::Broker;
use crate::client::{CLIENTS, Client};
use crate::driver::Driver;
use crate::ensemble::{Cluster, Nodes as _};
use crate::{binary, tools};

const OPTIONS: [&str; 3] = [
    "transaction.state.log.num.partitions=1",
    "offsets.topic.num.partitions=1",
    "group.initial.rebalance.delay.ms=0",
];

pub fn listed() -> Vec<Test> {
    let name = "cluster::controllers_of_their_own_are_killed_one_after_the_other";
    let tests = [
        Test::new(name, killed_in_turn),
        Test::new("cluster::tools_ask_a_controller_at_its_port", at_its_port),
    ];
    let tests = tests.map(|test| test.needs(&["java", "javac", "mvn"]).ours_only());
    tests.into()
}

/// With two controllers and no broker, Kafka's tools and dohle's find the leader through either controller.
fn at_its_port(_shared: &str) -> Result<()> {
    let ports = [free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
    let voters = format!("ensemble.voters=1@{},2@{}", ports[0], ports[1]);
    let dir = tempfile::tempdir()?;
    let access = [
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
    ];
    let mut servers = Vec::new();
    for (id, port) in (1..).zip(&ports) {
        servers.push(Broker::spawned(&[
            &voters,
            &format!("node.id={id}"),
            &format!("listeners=CONTROLLER://{port}"),
            "controller.listener.names=CONTROLLER",
            "process.roles=controller",
            access[0],
            access[1],
        ])?);
    }
    // The cluster stores these options from the file of a broker, which then stops.
    let broker = Broker::start(&[&voters, "node.id=3", access[0], access[1]])?;
    wait::soon("both answer", || {
        Ok(ports.iter().all(|port| responds(port)))
    })?;
    let theirs = |tool, port: &str, args: &str| {
        let args = ["--bootstrap-controller", port]
            .into_iter()
            .chain(args.split(' '));
        tools::ok(tool, &args.collect::<Vec<_>>(), "")
    };
    let ours = |tool: &str, port: &str, args: &str| -> Result<String> {
        let link = dir.path().join(tool);
        if !link.exists() {
            symlink(binary::dohle()?, &link)?;
        }
        let mut command = Command::new(link);
        command.args(["--bootstrap-controller", port]);
        let out = command.args(args.split(' ')).output()?;
        let said = String::from_utf8([out.stdout, out.stderr].concat())?;
        ensure!(out.status.success(), "{tool} {args}: {said}");
        Ok(said)
    };
    for port in &ports {
        wait::eventually("the options apply", || {
            ours("kafka-metadata-quorum", port, "describe --status")
        })?;
    }
    drop(broker);
    for port in &ports {
        let told = [
            theirs(tools::METADATA_QUORUM, port, "describe --replication")?,
            ours("kafka-metadata-quorum", port, "describe --replication")?,
        ];
        for told in told {
            ensure!(
                told.contains("Leader") && told.contains("Follower"),
                "{told}"
            );
        }
    }
    let [one, other] = &ports;
    let args = ["list-endpoints", "--bootstrap-controller", one];
    let listed = tools::ok(tools::CLUSTER, &args, "")?;
    ensure!(listed.contains("controller"), "{listed}");
    let defaults = "--entity-type brokers --entity-default";
    let change = format!("{defaults} --alter --add-config log.cleaner.threads=2");
    theirs(tools::CONFIGS, one, &change)?;
    let shown = ours("kafka-configs", other, &format!("{defaults} --describe"))?;
    ensure!(shown.contains("log.cleaner.threads=2"), "{shown}");

    // One of the two is not the leader.
    for (node, port) in [(1, other), (2, one)] {
        let own = format!("--entity-type brokers --entity-name {node}");
        let change = format!("{own} --alter --add-config max.connections=50{node}");
        match node {
            1 => theirs(tools::CONFIGS, port, &change)?,
            _ => ours("kafka-configs", port, &change)?,
        };
        wait::soon("the node has its option", || {
            let shown = ours("kafka-configs", port, &format!("{own} --describe"))?;
            let option = format!("max.connections=50{node}");
            Ok(shown.contains(&option))
        })?;
    }
    let refused = ours("kafka-configs", one, "--entity-type topics --describe").err();
    ensure!(
        format!("{refused:?}").contains("use the address of a broker"),
        "{refused:?}"
    );
    ensure!(
        requests::topics(one, wait::SOON).is_err(),
        "Metadata is served"
    );
    ours(
        "kafka-acls",
        other,
        "--add --allow-principal User:admin --cluster",
    )?;
    wait::until("ACLs apply", wait::SOON, || {
        let refused = ours("kafka-metadata-quorum", one, "describe --status").err();
        Ok(refused.filter(|reason| reason.to_string().contains("uthoriz")))
    })
    .map(drop)
}

fn killed_in_turn(_shared: &str) -> Result<()> {
    let cluster = Cluster::start_apart(2, 3, &OPTIONS)?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    let started = ["java-4.4.0", "rdkafka"].map(|name| {
        let client = CLIENTS.iter().find(|client| client.name == name);
        let client: &Client = client.context("no such client")?;
        client.new_driver(&format!("{name}-apart"), &bootstrap)
    });
    let mut drivers = started.into_iter().collect::<Result<Vec<Driver>>>()?;
    for round in 0..3 {
        let leader = cluster.leader()?;
        ensure!(leader > 2, "node {leader} leads, and is a broker");
        for (number, driver) in drivers.iter_mut().enumerate() {
            use_everything(driver, &format!("apart-{round}-{number}"))?;
        }
        cluster.kill(leader)?;
        for (number, driver) in drivers.iter_mut().enumerate() {
            let topic = format!("one-less-{round}-{number}");
            use_everything(driver, &topic).with_context(|| cluster.state())?;
        }
        cluster.restart(leader)?;
        cluster.wait_until_whole()?;
    }
    Ok(())
}

/// Exercises the controller and both coordinators: creates a topic, commits a transaction and an offset, and reads the records back.
fn use_everything(driver: &mut Driver, topic: &str) -> Result<()> {
    driver.call("create_topic", json!({"topic": topic, "partitions": 1}))?;
    let mut producer = Producer {
        driver,
        name: "apart",
        id: topic.to_owned(),
    };
    producer.open()?;
    producer.begin()?;
    producer.send(topic, &["written"])?;
    producer.offset(topic, topic, 1)?;
    producer.end(true)?;
    driver.call("txn_close", json!({"producer": "apart"}))?;
    let found = read(driver, topic, true, 1)?;
    ensure!(found == ["written"], "{found:?}");
    Ok(())
}
