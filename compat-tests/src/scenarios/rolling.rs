//! Rolling restarts, and rolling upgrades from an older release, under a producer's load.

use std::fs;
use std::path::PathBuf;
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
use super::replication::{create, create_with, partitions, wait_until_in_sync};
use crate::ensemble::{Cluster, Nodes as _};
use crate::{binary, spoken};

/// The binary of an older release.
pub(super) const OLDER: &str = "DOHLE_OLDER_BIN";

pub fn listed() -> Vec<Test> {
    let mut upgrade = Test::new("rolling::from_an_older_release", from_older).ours_only();
    let mut tiering =
        Test::new("rolling::tiered_storage_waits_for_the_last_node", tiering).ours_only();
    let mut transport = Test::new(
        "rolling::bucket_transport_waits_for_the_last_node",
        transport,
    )
    .ours_only();
    let mut tables = Test::new("rolling::tables_wait_for_the_last_node", tables).ours_only();
    if std::env::var_os(OLDER).is_none() {
        upgrade.forbidden = Some(format!("{OLDER}=path names the older binary"));
        tiering.forbidden.clone_from(&upgrade.forbidden);
        transport.forbidden.clone_from(&upgrade.forbidden);
        tables.forbidden.clone_from(&upgrade.forbidden);
    }
    let mut quorum = Test::new("rolling::quorum_acks_wait_for_the_last_node", quorum).ours_only();
    quorum.forbidden.clone_from(&upgrade.forbidden);
    let mut deletion = Test::new("rolling::rollback_erases_a_kept_topic", kept_topic).ours_only();
    deletion.forbidden.clone_from(&upgrade.forbidden);
    vec![
        Test::new("rolling::restart_of_every_node", restart).ours_only(),
        upgrade,
        tiering,
        transport,
        tables,
        quorum,
        deletion,
    ]
}

fn restart(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    cluster.wait_until_whole()?;
    create(&cluster.bootstrap(), TOPIC, PARTITIONS)?;
    let producer = load::producer(&cluster.bootstrap())?;
    under_load(&producer, || {
        in_turn(&cluster, || wait_until_in_sync(&cluster, TOPIC))
    })?;
    producer.context().check_all_read(&cluster.bootstrap())
}

/// Uses partitions with one replica throughout, because releases before replication support no others.
fn from_older(_shared: &str) -> Result<()> {
    let older = PathBuf::from(std::env::var_os(OLDER).context(OLDER)?);
    let cluster = Cluster::start_of(&older, 3, &[])?;
    cluster.wait_until_whole()?;
    create_with(&cluster.bootstrap(), TOPIC, PARTITIONS, 1)?;
    let producer = load::producer(&cluster.bootstrap())?;
    under_load(&producer, || {
        in_turn(&cluster, || cluster.wait_until_whole())
    })?;
    producer.context().check_all_read(&cluster.bootstrap())?;
    create(&cluster.bootstrap(), "replicated", PARTITIONS)?;
    let placed = partitions(&cluster.bootstrap(), "replicated")?;
    ensure!(placed.iter().all(|(_, isr)| *isr == 3), "{placed:?}");
    Ok(())
}

fn tiering(_shared: &str) -> Result<()> {
    waits_for_the_last_node("remote.storage.enable", "true", &[])
}

/// The transport uses the bucket of tiered storage.
fn transport(_shared: &str) -> Result<()> {
    const OPTION: &str = "replication.transport";
    waits_for_the_last_node(OPTION, "bucket", &[OPTION])
}

fn tables(_shared: &str) -> Result<()> {
    waits_for_the_last_node("iceberg.enable", "true", &[])
}

/// Even `false` is refused, because an older controller could no longer change the topic's configs.
fn quorum(_shared: &str) -> Result<()> {
    waits_for_the_last_node("quorum.acks", "false", &["quorum.acks"])
}

/// A topic option is refused until all nodes are upgraded. The error names the last old node, and contains `words`.
fn waits_for_the_last_node(option: &str, value: &str, words: &[&str]) -> Result<()> {
    let older = PathBuf::from(std::env::var_os(OLDER).context(OLDER)?);
    let cluster = Cluster::start_of(&older, 3, &[])?;
    cluster.wait_until_whole()?;
    create_with(&cluster.bootstrap(), TOPIC, 1, 1)?;
    let bucket = tempfile::tempdir()?;
    let upgrade = |node: u16| -> Result<()> {
        let file = cluster.node_dir(node).join("dohle.toml");
        let options = format!(
            "\"broker.rack\" = \"zone-{node}\"\n\"remote.log.storage.system.enable\" = true\n\"remote.log.storage.url\" = \"file://{}\"\n{}",
            bucket.path().display(),
            fs::read_to_string(&file)?
        );
        fs::write(&file, options)?;
        cluster.restart(node)?;
        cluster.wait_until_whole()
    };
    let enable =
        || requests::set_topic_option(&cluster.address(1), TOPIC, option, value, wait::SOON);
    upgrade(1)?;
    upgrade(2)?;
    wait::soon("the error names the last old node", || {
        let (code, message) = enable()?;
        ensure!(code != 0, "{option} was accepted beside an old node");
        let message = message.unwrap_or_default().to_lowercase();
        let has_words = words.iter().all(|word| message.contains(word));
        // If the old node is the active controller, it rejects an option that it does not know.
        let has_cause = message.contains("node 3 ") || message.contains("unknown topic config");
        Ok(has_words && has_cause)
    })?;
    upgrade(3)?;
    wait::soon("the option is accepted", || Ok(enable()?.0 == 0))
}

/// An older release has no grace period on disk, so it must neither serve a topic that was deleted within one, nor leave its files.
fn kept_topic(_shared: &str) -> Result<()> {
    let older = std::env::var_os(OLDER).context(OLDER)?;
    for signal in [Signal::TERM, Signal::KILL] {
        let cluster = Cluster::start(1, &["offsets.topic.num.partitions=1"])?;
        let address = cluster.address(1);
        let run = |line: &str| {
            let mut command = Command::new(binary::dohle()?);
            process::run(
                command
                    .args(line.split(' '))
                    .args(["--bootstrap-server", &address]),
            )
        };
        // The older release would reject the option in its file.
        run("configs set broker log.deletion.grace.ms=1h")?;
        spoken::create(&address, "orders", &[1], &[])?;
        spoken::write(&address, "orders", -1, &spoken::values("old", 3))?;
        spoken::coordinator(&address, 0, "readers")?;
        spoken::commit(&address, "readers", "orders", 2)?;
        spoken::delete(&address, "orders")?;
        run("topics restore orders --dry-run")?;
        stop(&cluster, 1, signal)?;

        let mut command = Command::new(&older);
        command.current_dir(cluster.node_dir(1)).arg("dohle.toml");
        let mut node = Process::start(&mut command, &cluster.node_dir(1).join("older.log"))?;
        wait::until("the older release is ready", wait::SOON, || {
            Ok(cluster.http_get(1, "/health/ready").ok())
        })?;
        wait::soon("the kept files are deleted", || {
            let mut entries = fs::read_dir(cluster.data_dir(1))?.flatten();
            Ok(!entries.any(|entry| entry.file_name().to_string_lossy().starts_with("orders-")))
        })?;
        let topics = requests::topics(&address, wait::SOON)?;
        ensure!(topics.iter().all(|name| name != "orders"), "{topics:?}");
        spoken::create(&address, "orders", &[1], &[])?;
        ensure!(
            spoken::end(&address, "orders")? == 0,
            "the records are back"
        );
        let request = spoken::offset_fetch("readers", "orders");
        let response = spoken::settled(&address, "OffsetFetch", 7, &request)?;
        ensure!(spoken::committed_in(&response) == -1, "{response}");
        node.stop(Signal::TERM, wait::SOON)?;
    }
    Ok(())
}

/// Restarts each node after the previous one has recovered. Returns the time of each restart.
fn in_turn(cluster: &Cluster, whole: impl Fn() -> Result<()>) -> Result<Vec<Instant>> {
    let mut restarted = Vec::new();
    std::thread::sleep(Duration::from_millis(500));
    for node in 1..=cluster.nodes {
        restarted.push(Instant::now());
        cluster.restart(node)?;
        whole()?;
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
