//! Cluster bootstrap: nodes that start in any order, with original or empty disks, never form a second cluster.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::kafka::responds;
use dohle_testkit::ports::free_port;
use dohle_testkit::process::log_to;
use dohle_testkit::{requests, wait};
use rustix::process::Signal;
use serde_json::Value;

use super::{OnBroker, Test};
use crate::binary;
use crate::broker::Broker;
use crate::ensemble::{Cluster, Nodes as _};

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 4] = [
        ("a_replaced_disk_gets_its_vote_back", replaced),
        ("two_emptied_disks_wait_for_the_third", two_emptied),
        ("one_server_becomes_three", grown),
        (
            "brokers_do_not_follow_their_emptied_controller",
            only_controller_emptied,
        ),
    ];
    let test = |(name, scenario)| Test::new(format!("founding::{name}"), scenario).ours_only();
    scenarios.into_iter().map(test).collect()
}

fn create(address: &str, name: &str) -> Result<()> {
    let error = requests::create_topic(address, name, wait::SOON)?;
    ensure!(error == 0, "{name}: error {error}");
    Ok(())
}

/// Deletes the data of a stopped node.
fn empty(cluster: &Cluster, node: u16) -> Result<()> {
    Ok(fs::remove_dir_all(cluster.data_dir(node))?)
}

/// The only controller bootstraps a new cluster on an empty disk, while the old cluster's brokers try to connect.
fn only_controller_emptied(_shared: &str) -> Result<()> {
    let cluster = Cluster::start_apart(2, 1, &["cluster.id=MkU3OEVBNTcwNTJENDM2Qk"])?;
    create(&cluster.address(1), "kept")?;
    let (disk, shelf) = (cluster.data_dir(3), cluster.node_dir(3).join("shelf"));
    cluster.kill(3)?;
    fs::rename(&disk, &shelf)?;
    cluster.restart(3)?;
    for node in [1, 2] {
        let refused = wait::soon("it says why it stays away", || {
            let log = cluster.log_tail(node);
            ensure!(!log.contains("violated the ensemble protocol"), "{log}");
            Ok(log.contains("bootstrapped on empty disks"))
        });
        refused.with_context(|| cluster.state())?;
    }
    cluster.kill(3)?;
    empty(&cluster, 3)?;
    fs::rename(&shelf, &disk)?;
    cluster.restart(3)?;
    cluster.wait_until_whole()?;
    let topics = requests::topics(&cluster.address(2), wait::SOON)?;
    ensure!(format!("{topics:?}").contains("kept"), "{topics:?}");
    Ok(())
}

/// Starts a node without waiting, because it may never become ready.
pub(super) fn spawn(cluster: &Cluster, node: u16) -> Result<()> {
    let dir = cluster.node_dir(node);
    let mut command = Command::new(binary::dohle()?);
    command.arg("--config").arg(dir.join("dohle.toml"));
    log_to(&mut command, &dir.join("log"))?;
    let child = command.spawn()?;
    fs::write(dir.join("pid"), format!("{}\n", child.id()))?;
    // The cluster later kills the process by its pid.
    std::thread::spawn(move || child.wait_with_output());
    Ok(())
}

/// The ids of the voters in a node's status.
fn voters(shown: &Value) -> BTreeSet<i64> {
    let members = shown["quorum"]["members"].as_array();
    let voters = members.into_iter().flatten().filter(|m| m["voter"] == true);
    voters.filter_map(|member| member["id"].as_i64()).collect()
}

fn all_vote(shown: impl Fn() -> Result<Value>) -> Result<()> {
    wait::soon("all three vote", || {
        let voting = shown().map(|shown| voters(&shown)).unwrap_or_default();
        Ok(voting == BTreeSet::from([1, 2, 3]))
    })
}

fn replaced(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    cluster.wait_until_whole()?;
    let leader = cluster.leader()?;
    create(&cluster.address(leader), "before")?;
    let replaced = 1 + leader % 3;
    cluster.kill(replaced)?;
    empty(&cluster, replaced)?;
    cluster.restart(replaced)?;
    all_vote(|| cluster.ensemble(cluster.leader()?))?;
    // The quorum now depends on the replaced node's vote.
    cluster.kill(1 + replaced % 3)?;
    wait::soon("the other two agree", || {
        let error = requests::create_topic(&cluster.address(replaced), "after", wait::SOON)?;
        Ok(error == 0)
    })?;
    let topics = requests::topics(&cluster.address(replaced), wait::SOON)?;
    ensure!(topics.contains("before"), "{topics:?}");
    Ok(())
}

fn two_emptied(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    cluster.wait_until_whole()?;
    create(&cluster.address(1), "before")?;
    let id = cluster.ensemble(1)?["cluster_id"].clone();
    for node in [2, 3] {
        cluster.kill(node)?;
        empty(&cluster, node)?;
    }
    for node in [2, 3] {
        spawn(&cluster, node)?;
    }
    for node in [2, 3] {
        wait::soon("it knows the cluster", || {
            let shown = cluster.ensemble(node).unwrap_or_default();
            Ok(shown["cluster_id"] == id && shown["waiting"].is_object())
        })?;
    }
    // Longer than an election takes.
    std::thread::sleep(Duration::from_secs(1));
    for node in [2, 3] {
        ensure!(
            !responds(&cluster.address(node)),
            "node {node} serves clients"
        );
    }

    cluster.kill(1)?;
    let config = cluster.node_dir(1).join("dohle.toml");
    let stand_alone = |more: &[&str]| {
        let mut command = Command::new(binary::dohle()?);
        command
            .args(["standalone", "--config"])
            .arg(&config)
            .args(more);
        command.output().context("dohle standalone")
    };
    let told = stand_alone(&[])?;
    ensure!(
        !told.status.success() && String::from_utf8_lossy(&told.stdout).contains("You may lose"),
        "{told:?}"
    );
    let done = stand_alone(&["--yes"])?;
    ensure!(done.status.success(), "{done:?}");
    cluster.restart(1)?;
    cluster.wait_until_whole()?;
    all_vote(|| cluster.ensemble(1))?;
    for node in 1..=3 {
        ensure!(cluster.ensemble(node)?["cluster_id"] == id, "node {node}");
        let topics = requests::topics(&cluster.address(node), wait::SOON)?;
        ensure!(topics.contains("before"), "node {node}: {topics:?}");
    }
    Ok(())
}

/// Follows the README: start the new nodes first, then the original single node.
fn grown(_shared: &str) -> Result<()> {
    let mut first = Broker::start(&[])?;
    create(&first.address, "before")?;
    first.end(Signal::TERM)?;
    let ports = [free_port()?, free_port()?, free_port()?];
    let voters = (1..)
        .zip(ports)
        .map(|(id, port)| format!("{id}@localhost:{port}"));
    let voters = format!("ensemble.voters={}", voters.collect::<Vec<_>>().join(","));
    let others = [2, 3].map(|id| Broker::spawned(&[&format!("node.id={id}"), &voters]));
    let [second, third] = others;
    let (mut second, mut third) = (second?, third?);
    std::thread::sleep(Duration::from_secs(1));
    ensure!(
        !second.is_up()? && !third.is_up()?,
        "two new ones serve without the first"
    );
    first.set(&voters);
    first.launch()?;
    all_vote(|| Ok(serde_json::from_str(&first.http_get("/ensemble")?)?))?;
    first.end(Signal::KILL)?;
    wait::soon("the new ones go on", || {
        let error = requests::create_topic(&second.address, "after", wait::SOON)?;
        Ok(error == 0)
    })?;
    let topics = requests::topics(&third.address, wait::SOON)?;
    ensure!(topics.contains("before"), "{topics:?}");
    Ok(())
}
