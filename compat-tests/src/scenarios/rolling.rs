//! Rolling restarts, and rolling upgrades from an older release, under a producer's load.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::process::{self, Process};
use dohle_testkit::{requests, wait};
use rdkafka::producer::{BaseProducer, Producer as _};
use rustix::process::Signal;

use super::Test;
use super::damage::stop;
use super::load::{self, Acknowledged, PARTITIONS, TOPIC};
use super::replication::{create, wait_until_in_sync};
use crate::ensemble::{Cluster, Nodes as _};
use crate::{binary, spoken};

/// The binary of an older release.
const OLDER: &str = "DOHLE_OLDER_BIN";

pub fn listed() -> Vec<Test> {
    let restart = |_: &str| restart(&Cluster::start(3, &[])?);
    vec![
        Test::new("rolling::restart_of_every_node", restart).ours_only(),
        with_older("rolling::from_an_older_release", from_older),
        with_older("rolling::crash_while_finishing", crash_while_finishing),
        with_older("rolling::rollback_keeps_a_deleted_topic", kept_topic),
    ]
}

/// A test that gets the older binary, and is ignored without one.
pub(super) fn with_older(name: &str, run: fn(&Path) -> Result<()>) -> Test {
    let older = std::env::var_os(OLDER).map(PathBuf::from);
    let reason = format!("{OLDER}=path names the older binary");
    Test {
        forbidden: older.is_none().then_some(reason),
        ..Test::new(name, move |_| run(older.as_deref().context(OLDER)?)).ours_only()
    }
}

fn restart(cluster: &Cluster) -> Result<()> {
    cluster.wait_until_whole()?;
    create(&cluster.bootstrap(), TOPIC, PARTITIONS)?;
    let producer = load::producer(&cluster.bootstrap())?;
    let current = binary::dohle()?;
    under_load(&producer, || in_turn(cluster, &current))?;
    producer.context().check_all_read(&cluster.bootstrap())
}

/// Upgrades, rolls back, upgrades again, finishes the upgrade and converts the log directories, all under one producer's load.
fn from_older(older: &Path) -> Result<()> {
    let (cluster, current) = (&Cluster::start_of(older, 3, &[])?, &binary::dohle()?);
    cluster.wait_until_whole()?;
    create(&cluster.bootstrap(), TOPIC, PARTITIONS)?;
    let producer = load::producer(&cluster.bootstrap())?;
    under_load(&producer, || {
        let mut restarts = in_turn(cluster, current)?;
        restarts.extend(in_turn(cluster, older)?);
        for node in 1..=3 {
            ensure!(finish(cluster).is_err(), "node {node} is not upgraded yet");
            restart_one(cluster, current, node)?;
        }
        ensure!(!is_converted(cluster, 1)?);
        finish(cluster)?;
        wait_until_in_sync(cluster, TOPIC)?;
        rejects(cluster, older, 2)?;
        restarts.extend(in_turn(cluster, current)?);
        Ok(restarts)
    })?;
    producer.context().check_all_read(&cluster.bootstrap())?;
    create(&cluster.bootstrap(), "new", PARTITIONS)?;
    wait_until_in_sync(cluster, "new")?;

    ensure!(is_converted(cluster, 1)?);
    rejects(cluster, older, 1)
}

/// Checks that the older release refuses to start on a node's files, and that the current one then starts.
fn rejects(cluster: &Cluster, older: &Path, node: u16) -> Result<()> {
    stop(cluster, node, Signal::TERM)?;
    let mut command = Command::new("timeout");
    command.arg("30").arg(older).arg("dohle.toml");
    let output = command.current_dir(cluster.node_dir(node)).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(error.contains("written by a newer"), "{error}");
    restart_one(cluster, &binary::dohle()?, node)
}

/// Kills all nodes while the upgrade is being finished, and again while they start and convert their directories.
fn crash_while_finishing(older: &Path) -> Result<()> {
    for delay_ms in [0, 40, 80, 160, 640] {
        let cluster = &Cluster::upgraded(older, 3, &[])?;
        create(&cluster.bootstrap(), TOPIC, PARTITIONS)?;
        let producer = load::producer(&cluster.bootstrap())?;
        under_load(&producer, || {
            std::thread::sleep(Duration::from_millis(300));
            let crashed = Instant::now();
            std::thread::scope(|scope| {
                // The command may fail, depending on the moment of the crash.
                scope.spawn(|| finish(cluster));
                std::thread::sleep(Duration::from_millis(delay_ms));
                cluster.kill_all()?;
                cluster.restart_all()
            })?;
            cluster.wait_until_whole()?;
            finish(cluster)?;
            cluster.kill_all()?;
            let mut starting = Vec::new();
            for dir in (1..=3).map(|node| cluster.node_dir(node)) {
                let mut command = Command::new(binary::dohle()?);
                command.current_dir(&dir).arg("dohle.toml");
                starting.push(Process::start(&mut command, &dir.join("start.log"))?);
            }
            std::thread::sleep(Duration::from_millis(200 + delay_ms));
            for mut node in starting {
                node.stop(Signal::KILL, wait::SOON)?;
            }
            cluster.restart_all()?;
            cluster.wait_until_whole()?;
            wait_until_in_sync(cluster, TOPIC)?;
            Ok(vec![crashed])
        })?;
        producer.context().check_all_read(&cluster.bootstrap())?;
        for node in 1..=3 {
            ensure!(is_converted(cluster, node)?, "node {node}");
        }
    }
    Ok(())
}

fn finish(cluster: &Cluster) -> Result<String> {
    let mut command = Command::new(binary::dohle()?);
    process::run(command.args(["upgrade", "finish", "--yes", "-b", &cluster.bootstrap()]))
}

/// Whether a node's log directory has the current storage format, and its first partition has no file with an old name.
fn is_converted(cluster: &Cluster, node: u16) -> Result<bool> {
    let dir = cluster.data_dir(node);
    let files = std::fs::read_dir(dir.join(format!("{TOPIC}-0")))?.flatten();
    let mut names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    let has_old_name = names.any(|name| name.ends_with(".tmp") && name.starts_with(['0', 's']));
    Ok(dir.join("dohle.format").exists() && !has_old_name)
}

/// The older release restores a topic that the current one has deleted, with its group offsets.
fn kept_topic(older: &Path) -> Result<()> {
    for signal in [Signal::TERM, Signal::KILL] {
        let options = ["offsets.topic.num.partitions=1", "log.deletion.grace.ms=1h"];
        let cluster = Cluster::upgraded(older, 1, &options)?;
        let (address, written) = (cluster.address(1), spoken::values("old", 3));
        spoken::create(&address, "orders", &[1], &[])?;
        spoken::write(&address, "orders", -1, &written)?;
        spoken::coordinator(&address, 0, "readers")?;
        spoken::commit(&address, "readers", "orders", 2)?;
        spoken::delete(&address, "orders")?;
        let restore = ["topics", "restore", "orders", "-b", &address];
        let mut preview = Command::new(binary::dohle()?);
        process::run(preview.args(restore).arg("--dry-run"))?;
        stop(&cluster, 1, signal)?;

        let mut node = start_older(&cluster, older)?;
        let topics = requests::topics(&address, wait::SOON)?;
        ensure!(topics.iter().all(|name| name != "orders"), "{topics:?}");
        // A node that has just started asks for a retry.
        wait::eventually("the older release restores the topic", || {
            process::run(Command::new(older).args(restore))
        })?;
        ensure!(spoken::read(&address, "orders")? == written);
        let request = spoken::offset_fetch("readers", "orders");
        let response = spoken::settled(&address, "OffsetFetch", 7, &request)?;
        ensure!(spoken::committed_in(&response) == 2, "{response}");
        node.stop(Signal::TERM, wait::SOON)?;
    }
    Ok(())
}

/// Starts the older release on the files of the stopped node 1.
pub(super) fn start_older(cluster: &Cluster, older: &Path) -> Result<Process> {
    let mut command = Command::new(older);
    command.current_dir(cluster.node_dir(1)).arg("dohle.toml");
    let node = Process::start(&mut command, &cluster.node_dir(1).join("older.log"))?;
    wait::until("the older release is ready", wait::SOON, || {
        Ok(cluster.http_get(1, "/health/ready").ok())
    })?;
    Ok(node)
}

/// Restarts each node after the previous one has recovered. Returns the time of each restart.
fn in_turn(cluster: &Cluster, program: &Path) -> Result<Vec<Instant>> {
    let mut restarted = Vec::new();
    std::thread::sleep(Duration::from_millis(500));
    for node in 1..=cluster.nodes {
        restarted.push(Instant::now());
        restart_one(cluster, program, node)?;
    }
    std::thread::sleep(Duration::from_millis(500));
    Ok(restarted)
}

fn restart_one(cluster: &Cluster, program: &Path, node: u16) -> Result<()> {
    cluster.restart_with(program, node)?;
    cluster.wait_until_whole()?;
    wait_until_in_sync(cluster, TOPIC)
}

pub(super) fn under_load(
    producer: &BaseProducer<Acknowledged>,
    disturb: impl FnOnce() -> Result<Vec<Instant>>,
) -> Result<()> {
    let stop = AtomicBool::new(false);
    let disturbed = std::thread::scope(|scope| {
        let sending = scope.spawn(|| load::send_until(producer, &stop));
        let disturbed = disturb();
        stop.store(true, Ordering::Relaxed);
        sending.join().expect("a producer's thread")?;
        disturbed
    })?;
    producer.context().say_gaps(&disturbed);
    Ok(())
}
