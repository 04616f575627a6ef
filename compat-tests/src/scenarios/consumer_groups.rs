//! Consumer groups keep reading while they change their protocol or their coordinator is killed.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::{requests, wait};
use serde_json::json;

use super::groups::{self, Group, fill};
use super::replication::{create, wait_until_in_sync};
use super::tools::NEEDS;
use super::tools_groups::rows;
use super::{Run, Test, of_client, only_when_long};
use crate::client::{CLIENTS, Feature, NODE_CONFLUENT};
use crate::ensemble::{Cluster, Nodes as _};
use crate::workers::{Protocol, Workers, feed};
use crate::{paths, tools};

const PARTITIONS: i32 = 6;

pub fn listed() -> Vec<Test> {
    let mut tests = vec![
        Test::new(
            "consumer_groups::the_protocol_changes_while_records_flow",
            protocol_changes,
        )
        .needs(NEEDS),
        Test::new(
            "consumer_groups::their_coordinators_are_killed",
            coordinators_killed,
        )
        .ours_only(),
    ];
    for test in [
        of_client(
            &NODE_CONFLUENT,
            "groups_three_members",
            groups::three_members,
        ),
        of_client(
            &NODE_CONFLUENT,
            "consumer_groups_three_members",
            groups::three_members_assigned,
        ),
    ] {
        tests.push(only_when_long(test));
    }
    for client in &CLIENTS {
        if client.has(Feature::ConsumerProtocol) && client.has(Feature::Transactions) {
            tests.push(of_client(
                client,
                "consumer_groups_in_transactions",
                in_transactions,
            ));
        }
    }
    tests
}

/// Offsets sent in a transaction are committed only if the transaction commits.
fn in_transactions(run: &mut Run<'_>) -> Result<()> {
    let topic = run.create_topic("group-in-transaction", 1)?;
    fill(run, &topic, 1, 0, 10)?;
    let mut group = Group::new(&topic);
    let member = group.open(run.driver, json!({"protocol": "consumer"}))?;
    group.poll_until(run.driver, "the records came", &|group| {
        group.has_reached(1, 9)
    })?;
    let id = paths::unique("id");
    let mut transact = |op: &str, mut arguments: serde_json::Value| {
        arguments["producer"] = json!("of-a-member");
        arguments["id"] = json!(id);
        run.driver.call(op, arguments)
    };
    transact("txn_open", json!({}))?;
    for (offset, commit) in [(4, true), (7, false)] {
        transact("txn_begin", json!({}))?;
        // Send a record, because a client may skip EndTxn for a transaction without records.
        let record = json!({"partition": 0, "key": null, "value": ""});
        transact("txn_send", json!({"topic": topic, "records": [record]}))?;
        let offsets = [(&topic, 0, offset)];
        let arguments = json!({"group": group.name, "member": member, "offsets": offsets});
        transact("txn_offsets", arguments)?;
        transact("txn_end", json!({"commit": commit}))?;
    }
    transact("txn_close", json!({}))?;
    let committed = group.committed(run.driver)?;
    ensure!(committed == [(0, 4)].into(), "committed: {committed:?}");
    group.close_all(run.driver)
}

/// Type and protocol of a group, as `kafka-groups` shows them.
fn shown(address: &str, group: &str) -> Result<(String, String)> {
    let args = ["--bootstrap-server", address, "--list"];
    let listed = tools::ok(tools::GROUPS, &args, "")?;
    let mut rows = rows(&listed, "GROUP").into_iter();
    let row = rows.find(|row| row.first().is_some_and(|name| name == group));
    match row.as_deref() {
        Some([_, kind, protocol, ..]) => Ok((kind.clone(), protocol.clone())),
        _ => anyhow::bail!("{group} is not listed: {listed}"),
    }
}

fn protocol_changes(address: &str) -> Result<()> {
    const RECORDS: usize = 100_000;
    const RATE: usize = 12_500;
    let topic = paths::unique("changing");
    let args = ["--bootstrap-server", address, "--create", "--topic", &topic];
    let args = [&args[..], &["--partitions", "6"]].concat();
    tools::ok(tools::TOPICS, &args, "")?;
    let mut group = Workers::new(address, &topic, paths::unique("changing"));
    let outcome = std::thread::scope(|scope| {
        let feeding = scope.spawn(|| feed(address, &topic, PARTITIONS, RECORDS, RATE));
        let changed = change(&mut group, address, RECORDS);
        let fed = feeding.join().expect("the producer's thread");
        changed.and(fed)
    });
    outcome?;
    group.wait_for(RECORDS, wait::SOON)?;
    group.close()?;
    group.check(RECORDS)?;
    let repeated = group.history().repeated();
    ensure!(repeated == 0, "{repeated} records came twice");
    Ok(())
}

/// Migrates the group to the consumer protocol and back, one member at a time.
fn change(group: &mut Workers, address: &str, records: usize) -> Result<()> {
    for _ in 0..3 {
        group.open(Protocol::Classic)?;
    }
    group.wait_for(records / 20, wait::SOON)?;
    for (protocol, kind) in [
        (Protocol::Consumer, "Consumer"),
        (Protocol::Classic, "Classic"),
    ] {
        for _ in 0..3 {
            group.close_first()?;
            group.open(protocol)?;
            // Every member must receive some of the following records.
            let so_far = group.history().delivered();
            group.wait_for((so_far + records / 20).min(records), wait::SOON)?;
        }
        let seen = shown(address, &group.group)?;
        ensure!(
            seen == (kind.to_owned(), "consumer".to_owned()),
            "it is shown as {seen:?}"
        );
    }
    Ok(())
}

fn coordinators_killed(_shared: &str) -> Result<()> {
    const RECORDS: usize = 40_000;
    const RATE: usize = 4_000;
    let cluster = Cluster::start(3, &["group.initial.rebalance.delay.ms=200"])?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    create(&bootstrap, "read", PARTITIONS)?;
    let mut classic = Workers::new(&bootstrap, "read", "classic".to_owned());
    let mut assigned = Workers::new(&bootstrap, "read", "assigned".to_owned());
    for _ in 0..2 {
        classic.open(Protocol::Classic)?;
        assigned.open(Protocol::Consumer)?;
    }
    let outcome = std::thread::scope(|scope| {
        let feeding = scope.spawn(|| feed(&bootstrap, "read", PARTITIONS, RECORDS, RATE));
        let killed = kill_coordinators(&cluster, &[&classic, &assigned], RECORDS);
        let fed = feeding.join().expect("the producer's thread");
        killed.and(fed)
    });
    outcome.with_context(|| cluster.state())?;
    for group in [&mut classic, &mut assigned] {
        let name = group.group.clone();
        group.wait_for(RECORDS, wait::SOON).context(name.clone())?;
        group.close()?;
        group.check(RECORDS).context(name)?;
    }
    Ok(())
}

/// Kills each group's coordinator in turn.
fn kill_coordinators(cluster: &Cluster, groups: &[&Workers], records: usize) -> Result<()> {
    for group in groups {
        group.wait_for(records / 10, wait::SOON)?;
    }
    wait_until_in_sync(cluster, "__consumer_offsets")?;
    for group in groups {
        let coordinator = || {
            let mut nodes = (1..=cluster.nodes()).map(|node| cluster.address(node));
            let ask = |address: String| {
                requests::group_coordinator(&address, &group.group, Duration::from_secs(2))
            };
            Ok(nodes.find_map(|address| ask(address).ok().flatten()))
        };
        let node = wait::until("the group has a coordinator", wait::SOON, coordinator)?;
        for group in groups {
            group.longest_gap();
        }
        cluster.kill(node)?;
        for group in groups {
            let so_far = group.history().delivered();
            group.wait_for((so_far + records / 10).min(records), wait::SOON)?;
            println!(
                "{}: the coordinator {node} was killed, at most {:?} between two commits",
                group.group,
                group.longest_gap()
            );
        }
        cluster.restart(node)?;
        wait_until_in_sync(cluster, "__consumer_offsets")?;
        wait_until_in_sync(cluster, "read")?;
    }
    Ok(())
}
