//! Checks the health probes, commands, metrics and log messages of a three-node cluster as it loses one node and then its quorum.

use std::collections::BTreeMap;
use std::fs;
use std::mem::discriminant;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::Value;

use super::Test;
use super::explain::Asker;
use crate::broker::run_dohle;
use crate::ensemble::{Cluster, Nodes as _};

pub fn listed() -> Vec<Test> {
    vec![Test::new("cluster::who_is_on_call_hears_of_trouble", |_| trouble()).ours_only()]
}

fn log(cluster: &Cluster) -> Result<String> {
    let logs = (1..=3).map(|node| Ok(fs::read_to_string(cluster.node_dir(node).join("log"))?));
    logs.collect()
}

fn logs(cluster: &Cluster, text: &str) -> Result<()> {
    wait::soon(text, || Ok(log(cluster)?.contains(text)))
}

/// Waits until the metrics of one of `nodes` have a line that starts with `line`.
fn measures(cluster: &Cluster, nodes: &[u16], line: &str) -> Result<()> {
    wait::soon(line, || {
        let mut pages = nodes
            .iter()
            .filter_map(|node| cluster.http_get(*node, "/metrics").ok());
        Ok(pages.any(|page| page.lines().any(|found| found.starts_with(line))))
    })
}

/// Whether `dohle health` and `dohle status` succeed on the first node.
fn succeed(cluster: &Cluster) -> Result<[bool; 2]> {
    let http = format!("--set=http.listen={}", cluster.http(1));
    let run = |word: &str| run_dohle(&cluster.node_dir(1), &[word.to_owned(), http.clone()]);
    Ok([
        run("health")?.status.success(),
        run("status")?.status.success(),
    ])
}

fn trouble() -> Result<()> {
    let cluster = Cluster::start(3, &["log.format=json", "offsets.topic.num.partitions=3"])?;
    let asker = Asker {
        address: cluster.address(1),
    };
    asker.types("topics create safe --partitions 3 --replicas 3")?;
    asker.types("topics create alone --partitions 3 --replicas 1")?;
    asker.types("groups reset idle --topic alone --to start --yes")?;
    logs(&cluster, "topics created: alone")?;
    // The group's coordinator has one of the three partitions.
    for partition in 0..3 {
        asker.types(&format!("produce alone --partition {partition} v"))?;
    }
    for partition in 0..3 {
        let lag = format!(
            "dohle_group_lag{{group=\"idle\",topic=\"alone\",partition=\"{partition}\"}} 1"
        );
        measures(&cluster, &[1, 2, 3], &lag)?;
    }
    cluster.signal(1, Signal::HUP)?;
    logs(&cluster, "ignoring SIGHUP")?;

    cluster.kill(3)?;
    logs(&cluster, "broker 3 is down")?;
    logs(&cluster, "no leader for alone")?;
    // The metadata still lists the crashed broker.
    for words in ["groups list", "transactions list", "log dirs", "explain"] {
        asker.types(words)?;
    }
    for line in [
        "dohle_brokers{state=\"fenced\"} 1",
        "dohle_leaderless_partitions 1",
        "dohle_topic_under_replicated_partitions{topic=\"safe\"} 2",
    ] {
        measures(&cluster, &[1, 2], line)?;
    }
    ensure!(succeed(&cluster)? == [true; 2], "two servers are enough");

    cluster.kill(2)?;
    logs(&cluster, "this node has lost the quorum")?;
    measures(&cluster, &[1], "dohle_ready 0")?;
    ensure!(succeed(&cluster)? == [false; 2], "one server is not");
    let ready = cluster.http_get(1, "/health/ready");
    ensure!(ready.is_err_and(|head| head.to_string().contains(" 503 ")));
    cluster.http_get(1, "/health/reads")?;
    let describe = ["topics", "describe", "alone", "-b", &asker.address].map(str::to_owned);
    wait::soon("the missing end offset is explained", || {
        let errors = run_dohle(&cluster.node_dir(1), &describe)?.stderr;
        Ok(String::from_utf8(errors)?.contains("the end offset is unknown"))
    })?;

    cluster.tell(&["restart", "2", "3"])?;
    logs(&cluster, "this node has regained the quorum")?;
    measures(&cluster, &[1], "dohle_ready 1")?;
    is_json(&log(&cluster)?)
}

/// Checks that every complete line is JSON, and that each field always has the same type.
fn is_json(log: &str) -> Result<()> {
    let mut types = BTreeMap::new();
    for line in log
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'))
    {
        let event: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        for (name, value) in event["fields"].as_object().context("no fields")? {
            let kind = *types.entry(name.clone()).or_insert(discriminant(value));
            ensure!(kind == discriminant(value), "{name} has two types: {line}");
        }
    }
    Ok(())
}
