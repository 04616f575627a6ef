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
    under_load(&producer, || in_turn(cluster))?;
    producer.context().check_all_read(&cluster.bootstrap())
}

fn from_older(older: &Path) -> Result<()> {
    let cluster = Cluster::start_of(older, 3, &[])?;
    restart(&cluster)?;
    create(&cluster.bootstrap(), "new", PARTITIONS)?;
    wait_until_in_sync(&cluster, "new")
}

/// The older release restores a topic that the current one has deleted, with its group offsets.
fn kept_topic(older: &Path) -> Result<()> {
    for signal in [Signal::TERM, Signal::KILL] {
        let options = ["offsets.topic.num.partitions=1", "log.deletion.grace.ms=1h"];
        let cluster = Cluster::start(1, &options)?;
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
        process::run(Command::new(older).args(restore))?;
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
fn in_turn(cluster: &Cluster) -> Result<Vec<Instant>> {
    let mut restarted = Vec::new();
    std::thread::sleep(Duration::from_millis(500));
    for node in 1..=cluster.nodes {
        restarted.push(Instant::now());
        cluster.restart(node)?;
        cluster.wait_until_whole()?;
        wait_until_in_sync(cluster, TOPIC)?;
    }
    std::thread::sleep(Duration::from_millis(500));
    Ok(restarted)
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
