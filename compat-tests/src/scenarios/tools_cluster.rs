//! Runs Kafka's tools on a three-node cluster: reassignments, leader elections, and reports of under-replicated partitions.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use serde_json::json;
use tempfile::NamedTempFile;

use super::Test;
use super::tools::{NEEDS, at, consume, produce};
use super::tools_configs::{feature_level, features};
use crate::ensemble::{Cluster, Nodes as _};
use crate::tools::{
    CLUSTER, CONFIGS, LEADER_ELECTION, REASSIGN_PARTITIONS, REPLICA_VERIFICATION, TOPICS, command,
    ok, run,
};

pub fn listed() -> Vec<Test> {
    vec![
        Test::new("kafka-tools::on_three_nodes", on_three_nodes)
            .needs(NEEDS)
            .ours_only(),
    ]
}

fn on_three_nodes(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &["auto.rebalance.enable=false"])?;
    cluster.wait_until_whole()?;
    let address = cluster.bootstrap();
    let shown = cluster.ensemble(1)?;
    let id = shown["cluster_id"].as_str().context("no cluster id")?;
    let cluster_tool = |what: &str| ok(CLUSTER, &[what, "--bootstrap-server", &address], "");
    let told = cluster_tool("cluster-id")?;
    ensure!(told.trim() == format!("Cluster ID: {id}"), "{told}");
    let told = cluster_tool("list-endpoints")?;
    ensure!(told.lines().count() == 4, "{told}");

    for (topic, assignment) in [("two", "1:2,2:3"), ("one", "2")] {
        let args = ["--create", "--topic", topic, "--replica-assignment"];
        ok(
            TOPICS,
            &at(&address, &[&args[..], &[assignment]].concat()),
            "",
        )?;
    }
    let lines: Vec<String> = (0..200).map(|n| format!("{n}:value {n}")).collect();
    produce(&address, "two", &lines.join("\n"))?;

    reassign(&address).context("kafka-reassign-partitions")?;
    elect(&address).context("kafka-leader-election")?;
    features(&address).context("kafka-features")?;
    for node in 1..=3 {
        wait::soon("every node has the feature's level", || {
            Ok(feature_level(&cluster.address(node))? == "1")
        })?;
    }
    configure(&address).context("kafka-configs")?;
    cluster.kill(2)?;
    without_node_2(&address)?;
    cluster.restart(2)?;
    cluster.wait_until_whole()?;
    wait::soon("nothing is short of replicas", || {
        let short = described(&address, &["--under-replicated-partitions"])?;
        Ok(short.trim().is_empty())
    })?;
    verify_replicas(&address).context("kafka-replica-verification")?;
    let read = ["--from-beginning", "--max-messages", "200"];
    let read = consume(&address, "two", &read)?;
    ensure!(read.len() == 200, "{} of 200 records are left", read.len());
    Ok(())
}

fn described(address: &str, what: &[&str]) -> Result<String> {
    ok(TOPICS, &at(address, &[&["--describe"], what].concat()), "")
}

fn in_file(value: &serde_json::Value) -> Result<(NamedTempFile, String)> {
    let mut file = NamedTempFile::new()?;
    file.write_all(value.to_string().as_bytes())?;
    let path = file.path().to_string_lossy().into_owned();
    Ok((file, path))
}

/// A plan for partitions of the topic `two`.
fn plan(replicas: &[(i32, [i32; 2])]) -> Result<(NamedTempFile, String)> {
    let partitions = replicas.iter().map(
        |(partition, replicas)| json!({"topic": "two", "partition": partition, "replicas": replicas}),
    );
    in_file(&json!({"version": 1, "partitions": partitions.collect::<Vec<_>>()}))
}

fn reassign(address: &str) -> Result<()> {
    let tool = |args: &[&str]| ok(REASSIGN_PARTITIONS, &at(address, args), "");
    let (_topics, path) = in_file(&json!({"version": 1, "topics": [{"topic": "two"}]}))?;
    let to_move = ["--topics-to-move-json-file", &path, "--broker-list", "1,3"];
    let told = tool(&[&["--generate"], &to_move[..]].concat())?;
    let proposed = told
        .split("Proposed partition reassignment configuration")
        .nth(1);
    let proposed: serde_json::Value = serde_json::from_str(proposed.context(told.clone())?.trim())?;
    let partitions = proposed["partitions"].as_array().context("no partitions")?;
    let on = |value: &serde_json::Value| {
        value["replicas"] == json!([1, 3]) || value["replicas"] == json!([3, 1])
    };
    ensure!(partitions.len() == 2 && partitions.iter().all(on), "{told}");

    let (_plan, path) = plan(&[(0, [3, 1]), (1, [1, 2])])?;
    let with = |how: &str| tool(&[how, "--reassignment-json-file", &path]);
    let told = with("--execute")?;
    ensure!(
        told.contains("Successfully started partition reassignments for two-0,two-1"),
        "{told}"
    );
    wait::soon("the partitions have moved", || {
        let told = with("--verify")?;
        let done = |partition: &str| {
            told.contains(&format!(
                "Reassignment of partition {partition} is completed."
            ))
        };
        Ok(done("two-0") && done("two-1"))
    })
}

fn elect(address: &str) -> Result<()> {
    let how = ["--election-type", "preferred"];
    let which = ["--topic", "two", "--partition", "0"];
    let half = [&how[..], &which[..2]].concat();
    let told = run(LEADER_ELECTION, &at(address, &half), "")?;
    ensure!(told.exit != 0, "a topic without a partition was taken");
    let told = ok(
        LEADER_ELECTION,
        &at(address, &[&how[..], &which[..]].concat()),
        "",
    )?;
    let is_elected = told.contains("Successfully completed leader election (PREFERRED)")
        || told.contains("Valid replica already elected");
    ensure!(is_elected && told.contains("two-0"), "{told}");
    let all = [&how[..], &["--all-topic-partitions"]].concat();
    ok(LEADER_ELECTION, &at(address, &all), "")?;
    let told = described(address, &["--topic", "two"])?;
    let leads = |partition: i32, leader: i32| {
        let row = format!("Partition: {partition}\tLeader: {leader}\t");
        told.contains(&row)
    };
    ensure!(leads(0, 3) && leads(1, 1), "{told}");
    Ok(())
}

/// Sets a per-broker config and a cluster-wide default.
fn configure(address: &str) -> Result<()> {
    let tool = |args: &[&str]| {
        let entity = ["--entity-type", "brokers"];
        ok(CONFIGS, &at(address, &[&entity[..], args].concat()), "")
    };
    tool(&[
        "--entity-default",
        "--alter",
        "--add-config",
        "message.max.bytes=2000000",
    ])?;
    tool(&[
        "--entity-name",
        "3",
        "--alter",
        "--add-config",
        "message.max.bytes=3000000",
    ])?;
    for (node, value) in [("1", "2000000"), ("3", "3000000")] {
        wait::soon("every node has its value", || {
            let told = tool(&["--entity-name", node, "--describe", "--all"])?;
            let is_set = told.contains(&format!("message.max.bytes={value} "));
            Ok(is_set)
        })?;
    }
    tool(&[
        "--entity-name",
        "3",
        "--alter",
        "--delete-config",
        "message.max.bytes",
    ])?;
    tool(&[
        "--entity-default",
        "--alter",
        "--delete-config",
        "message.max.bytes",
    ])?;
    Ok(())
}

fn without_node_2(address: &str) -> Result<()> {
    // Partition 1 of `two` is on nodes 1 and 2. The only partition of `one` is on node 2.
    let entity = ["--entity-type", "topics", "--entity-name", "two"];
    let min_isr = |value: &str| {
        let config = format!("min.insync.replicas={value}");
        let args = [&entity[..], &["--alter", "--add-config", &config]].concat();
        ok(CONFIGS, &at(address, &args), "")
    };
    let shows = |what: &str, topic: &str, partition: i32| {
        wait::soon(what, || {
            let told = described(address, &[what])?;
            let row = format!("Topic: {topic}\tPartition: {partition}\t");
            let other = format!("Topic: two\tPartition: {}\t", 1 - partition);
            let is_right = told.contains(&row) && (topic != "two" || !told.contains(&other));
            Ok(is_right)
        })
    };
    shows("--under-replicated-partitions", "two", 1)?;
    shows("--at-min-isr-partitions", "two", 1)?;
    shows("--unavailable-partitions", "one", 0)?;
    min_isr("2")?;
    shows("--under-min-isr-partitions", "two", 1)?;
    min_isr("1")?;
    Ok(())
}

/// The tool never exits, so stop it after its second report.
fn verify_replicas(address: &str) -> Result<()> {
    let args = ["--broker-list", address, "--topics-include", "two"];
    let args = [&args[..], &["--report-interval-ms", "500"]].concat();
    let mut child = command(REPLICA_VERIFICATION, &args, "128m")?
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let mut told = Vec::new();
    for line in lines {
        told.push(line?);
        if told
            .iter()
            .filter(|line| line.contains("max lag is"))
            .count()
            == 2
            || told.len() == 20
        {
            break;
        }
    }
    child.kill()?;
    child.wait()?;
    let all = told.join("\n");
    let last = told.last().context("it said nothing")?;
    ensure!(last.contains("max lag is 0 for partition"), "{all}");
    ensure!(!all.contains("doesn't match"), "{all}");
    Ok(())
}
