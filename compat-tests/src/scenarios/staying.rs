//! Regression tests for durability: acknowledged records are kept exactly once and remain readable. Each scenario reproduces a sequence
//! of events that broke this guarantee in an earlier version of dohle.

use std::fs::{self, File};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dohle_testkit::kafka::responds;
use dohle_testkit::{requests, wait};
use rustix::process::Signal;
use serde_json::json;

use super::replication::replicas_are_equal;
use super::{OnBroker, Test, only_when_long};
use crate::broker::Broker;
use crate::ensemble::{Cluster, Nodes as _};
use crate::spoken::{self, create, is_fine, read, settled, shown, values, write};

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 13] = [
        ("folders_of_others_stay", folders_of_others),
        ("a_topic_is_made_again_before_a_crash", topic_made_again),
        ("cut_records_do_not_return", cut_records),
        ("durable_acks_are_switched_on", durable_acks_switched_on),
        (
            "the_leaders_log_is_damaged_after_a_crash",
            damaged_after_crash,
        ),
        ("the_last_one_in_sync_has_lost_records", last_one_damaged),
        ("a_cluster_is_founded_again_under_its_id", founded_again),
        ("one_of_three_stays_away", one_stays_away),
        ("an_unclean_election_is_allowed", unclean_election),
        ("a_follower_takes_its_leave", follower_stops),
        ("a_follower_is_exchanged", follower_exchanged),
        ("a_coordinator_was_paused", paused_coordinator),
        ("the_session_timeout_is_lowered_one_by_one", timeout_lowered),
    ];
    let test = |(name, scenario)| Test::new(format!("staying::{name}"), scenario).ours_only();
    let mut tests: Vec<Test> = scenarios.into_iter().map(test).collect();
    let long: (&str, OnBroker) = ("an_abort_is_tried_again_soon", late_abort);
    tests.push(only_when_long(test(long)));
    tests
}

/// Disables automatic rebalancing and the fencing of slow brokers, so that only the scenario causes changes.
const CALM: [&str; 3] = [
    "auto.rebalance.enable=false",
    "auto.leader.rebalance.enable=false",
    "broker.session.timeout.ms=30000",
];

/// Starts brokers with a dedicated controller, so that any broker can be paused or killed without a controller election.
pub(super) fn brokers(count: u16, options: &[&str]) -> Result<Cluster> {
    let all: Vec<&str> = CALM.iter().chain(options).copied().collect();
    Cluster::start_apart(count, 1, &all)
}

fn set(address: &str, topic: &str, option: &str, value: &str) -> Result<()> {
    let error = requests::set_topic_config(address, topic, option, value, wait::SOON)?;
    ensure!(error == 0, "{option}: error {error}");
    Ok(())
}

fn folders_of_others(_shared: &str) -> Result<()> {
    let mut broker =
        Broker::start(&["log.segment.delete.delay.ms=100", "log.deletion.grace.ms=0"])?;
    broker.end(Signal::TERM)?;
    let names = ["postgres-16", "to-delete", "notes"];
    let files = names.map(|name| broker.data_dir().join(name).join("result.csv"));
    for (name, file) in names.iter().zip(&files) {
        fs::create_dir(broker.data_dir().join(name))?;
        fs::write(file, "precious")?;
    }
    broker.launch()?;
    // Deleting a topic removes dohle's own log, but none of the other files.
    create(&broker.address, "t", &[1], &[])?;
    write(&broker.address, "t", -1, &values("v", 1))?;
    spoken::delete(&broker.address, "t")?;
    wait::soon("the deleted log is gone", || {
        let mut left = fs::read_dir(broker.data_dir())?.flatten();
        let is_there = left.any(|one| one.file_name().to_string_lossy().starts_with("t-0"));
        Ok(!is_there)
    })?;
    for file in files {
        ensure!(file.exists(), "{} is gone", file.display());
    }
    Ok(())
}

fn topic_made_again(_shared: &str) -> Result<()> {
    let mut broker = Broker::start(&[])?;
    let at = broker.address.clone();
    create(&at, "t", &[1], &[])?;
    write(&at, "t", 1, &values("old", 50))?;
    wait::soon("all is committed", || Ok(spoken::end(&at, "t")? == 50))?;
    let topics = json!([{"name": "t", "partitions": [{"offset": 40}]}]);
    let request = json!({"topics": topics, "timeout_ms": 30_000});
    settled(&at, "DeleteRecords", 2, &request)?;
    // Every checkpoint now lists the old topic.
    broker.end(Signal::TERM)?;
    broker.launch()?;
    spoken::delete(&at, "t")?;
    create(&at, "t", &[1], &[])?;
    let written = values("new", 10);
    write(&at, "t", -1, &written)?;
    broker.end(Signal::KILL)?;
    broker.launch()?;
    let left = read(&at, "t")?;
    ensure!(left == written, "{left:?}");
    Ok(())
}

fn cut_records(_shared: &str) -> Result<()> {
    let cluster = brokers(2, &[])?;
    let (first, second) = (cluster.address(1), cluster.address(2));
    create(&first, "t", &[1, 2], &[])?;
    write(&first, "t", -1, &values("both", 20))?;
    // The paused follower gets at most the first of these records, through its pending fetch.
    cluster.signal(2, Signal::STOP)?;
    write(&first, "t", 1, &values("lost", 20))?;
    cluster.kill(1)?;
    cluster.signal(2, Signal::CONT)?;
    write(&second, "t", -1, &values("new", 10))?;
    cluster.restart(1)?;
    shown(&second, "t", |t| t.in_sync == 2)?;

    cluster.kill(1)?;
    write(&second, "t", -1, &values("more", 30))?;
    let by_second = read(&second, "t")?;
    ensure!(
        !by_second.contains(&"lost-19".to_owned()),
        "nothing was cut"
    );
    cluster.restart(1)?;
    shown(&second, "t", |t| t.in_sync == 2)?;
    cluster.kill(2)?;
    let by_first = read(&first, "t")?;
    ensure!(by_first == by_second, "{by_first:?}\n{by_second:?}");
    Ok(())
}

fn durable_acks_switched_on(_shared: &str) -> Result<()> {
    let cluster = brokers(3, &[])?;
    let (first, other) = (cluster.address(1), cluster.address(3));
    let options = [("min.insync.replicas", "2"), ("durable.acks", "false")];
    create(&first, "t", &[1, 2], &options)?;
    let written = values("v", 20);
    write(&first, "t", -1, &written)?;
    // Simulate a power failure, which loses all unflushed data.
    cluster.kill(2)?;
    File::create(cluster.data_dir(2).join("t-0/00000000000000000000.log"))?;
    shown(&other, "t", |t| t.in_sync == 1)?;
    set(&other, "t", "durable.acks", "true")?;
    cluster.kill(1)?;
    shown(&other, "t", |t| t.leader.is_none())?;
    cluster.restart(2)?;
    let led = shown(&cluster.address(2), "t", |_| true)?;
    ensure!(led.leader.is_none(), "who has lost its end leads");
    cluster.restart(1)?;
    shown(&other, "t", |t| t.leader == Some(1) && t.in_sync == 2)?;
    let left = read(&first, "t")?;
    ensure!(left == written, "{left:?}");
    Ok(())
}

/// A log is damaged after a crash that happened before any checkpoint covered its records.
fn damaged_after_crash(_shared: &str) -> Result<()> {
    let cluster = brokers(3, &["replica.high.watermark.checkpoint.interval.ms=600000"])?;
    let first = cluster.address(1);
    create(&first, "t", &[1, 2, 3], &[("min.insync.replicas", "2")])?;
    let written = values("v", 20);
    write(&first, "t", -1, &written)?;
    (1..=4).try_for_each(|node| cluster.signal(node, Signal::STOP))?;
    cluster.kill_all()?;
    fs::remove_dir_all(cluster.data_dir(1).join("t-0"))?;
    cluster.restart_all()?;
    all_have(&cluster, "t", &written)
}

/// Checks the records once all three replicas are in sync and a node other than the first leads.
fn all_have(cluster: &Cluster, topic: &str, written: &[String]) -> Result<()> {
    let is_whole = |t: &spoken::Shown| t.in_sync == 3 && t.leader.is_some_and(|node| node != 1);
    let leader = shown(&cluster.address(2), topic, is_whole)?.leader;
    let left = read(&cluster.address(leader.unwrap_or_default()), topic)?;
    ensure!(left == written, "{topic}: {left:?}");
    wait::until("the replicas are equal", wait::SOON, || {
        Ok(replicas_are_equal(cluster, topic, 1).ok())
    })
}

/// The other replicas stopped first, so they can lead only through an unclean election.
fn last_one_damaged(_shared: &str) -> Result<()> {
    let cluster = brokers(3, &[])?;
    let first = cluster.address(1);
    let stop = |node: u16| -> Result<()> {
        let status = format!("/proc/{}/status", cluster.pid(node)?.as_raw_nonzero());
        cluster.signal(node, Signal::TERM)?;
        wait::soon("its last thread has ended", || {
            let is_over =
                |said: String| said.contains("State:\tZ") && said.contains("Threads:\t1\n");
            Ok(fs::read_to_string(&status).ok().is_none_or(is_over))
        })
    };
    let (topics, written) = (["cut", "removed"], values("v", 20));
    for topic in topics {
        create(&first, topic, &[1, 2, 3], &[("min.insync.replicas", "1")])?;
        write(&first, topic, -1, &written)?;
    }
    [3, 2, 1].into_iter().try_for_each(stop)?;
    File::create(cluster.data_dir(1).join("cut-0/00000000000000000000.log"))?;
    fs::remove_dir_all(cluster.data_dir(1).join("removed-0"))?;
    cluster.tell(&["restart", "1", "2", "3"])?;
    // The manifest identifies the missing batches, so a repair needs no election.
    shown(&first, "cut", |t| t.leader == Some(1) && t.in_sync == 3)?;
    wait::until("the replicas are equal", wait::SOON, || {
        Ok(replicas_are_equal(&cluster, "cut", 1).ok())
    })?;
    let left = read(&first, "cut")?;
    ensure!(left == written, "{left:?}");
    shown(&first, "removed", |t| t.leader.is_none())?;
    set(&first, "removed", "unclean.leader.election.enable", "true")?;
    all_have(&cluster, "removed", &written)
}

/// The controller restarts without its volume mounted, and so with an empty disk.
fn founded_again(_shared: &str) -> Result<()> {
    let cluster = brokers(1, &["cluster.id=MkU3OEVBNTcwNTJENDM2Qg"])?;
    let (at, written) = (cluster.address(1), values("v", 5));
    create(&at, "t", &[1], &[])?;
    write(&at, "t", -1, &written)?;
    cluster.kill_all()?;
    let (data, unmounted) = (cluster.data_dir(2), cluster.node_dir(2).join("unmounted"));
    fs::rename(&data, &unmounted)?;
    cluster.restart(2)?;
    super::founding::spawn(&cluster, 1)?;
    wait::soon("the broker is refused", || {
        ensure!(!responds(&at), "it has gone over to the new cluster");
        let said = fs::read_to_string(cluster.node_dir(1).join("log"))?;
        Ok(said.contains("with the same cluster.id"))
    })?;
    cluster.kill(2)?;
    fs::remove_dir_all(&data)?;
    fs::rename(&unmounted, &data)?;
    cluster.restart(2)?;
    shown(&at, "t", |t| t.leader == Some(1))?;
    let left = read(&at, "t")?;
    ensure!(left == written, "{left:?}");
    Ok(())
}

fn one_stays_away(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &["auto.rebalance.enable=false"])?;
    let topics = [("a", [1, 2, 3]), ("b", [2, 3, 1]), ("c", [3, 1, 2])];
    let led = |topic: &str, away: Option<u16>| -> Result<String> {
        let is_led = |t: &spoken::Shown| t.leader.is_some() && t.leader != away;
        let leader = shown(&cluster.address(1), topic, is_led)?.leader;
        Ok(cluster.address(leader.unwrap_or_default()))
    };
    let written = values("v", 3);
    for (topic, on) in topics {
        let options = [("min.insync.replicas", "1")];
        create(&cluster.address(1), topic, &on, &options)?;
        write(&led(topic, None)?, topic, -1, &written)?;
    }
    for (topic, _) in topics {
        shown(&cluster.address(1), topic, |t| t.in_sync == 3)?;
    }
    // Pause all nodes first, so that none outlives the others long enough to continue alone.
    (1..=3).try_for_each(|node| cluster.signal(node, Signal::STOP))?;
    cluster.kill_all()?;
    cluster.tell(&["restart", "1", "2"])?;
    for (topic, _) in topics {
        let left = read(&led(topic, Some(3))?, topic)?;
        ensure!(left == written, "{topic}: {left:?}");
    }
    Ok(())
}

fn unclean_election(_shared: &str) -> Result<()> {
    let cluster = brokers(2, &["unclean.leader.election.interval.ms=500"])?;
    let (first, second) = (cluster.address(1), cluster.address(2));
    create(&first, "t", &[1, 2], &[("min.insync.replicas", "1")])?;
    cluster.kill(2)?;
    shown(&first, "t", |t| t.in_sync == 1)?;
    write(&first, "t", -1, &values("v", 3))?;
    cluster.kill(1)?;
    cluster.restart(2)?;
    shown(&second, "t", |t| t.leader.is_none())?;
    set(&second, "t", "unclean.leader.election.enable", "true")?;
    shown(&second, "t", |t| t.leader == Some(2)).map(drop)
}

/// A stopping follower leaves the ISR before it closes its logs, which can be slow.
fn follower_stops(_shared: &str) -> Result<()> {
    let cluster = brokers(2, &[])?;
    let first = cluster.address(1);
    create(&first, "t", &[1, 2], &[("min.insync.replicas", "1")])?;
    write(&first, "t", -1, &values("v", 1))?;
    cluster.signal(2, Signal::TERM)?;
    write(&first, "t", -1, &values("v", 20))?;
    wait::soon("it has asked the controller", || {
        let said = fs::read_to_string(cluster.node_dir(2).join("log"))?;
        Ok(said.contains("leadership handover is complete"))
    })?;
    shown(&first, "t", |t| t.in_sync == 1).map(drop)
}

/// Replacing a follower must not fail pending produce requests, because the producer's retry would duplicate their records.
fn follower_exchanged(_shared: &str) -> Result<()> {
    let cluster = brokers(3, &[])?;
    let at = cluster.address(1);
    create(&at, "t", &[1, 2], &[])?;
    spoken::end(&at, "t")?;
    let is_done = AtomicBool::new(false);
    let exchange = || -> Result<()> {
        for replicas in [[1, 3], [1, 2]].repeat(3) {
            let topics = json!([{"name": "t", "partitions": [{"replicas": replicas}]}]);
            let request = json!({"topics": topics});
            settled(&at, "AlterPartitionReassignments", 0, &request)?;
            shown(&at, "t", |t| t.replicas == replicas)?;
        }
        Ok(())
    };
    let produce = || -> Result<i64> {
        let mut line = spoken::line(&at)?;
        let request = spoken::produce("t", -1, &values("v", 1));
        // Keep one request waiting for the replicas at all times.
        line.send("Produce", 9, &request)?;
        let mut sent = 1;
        while !is_done.load(Ordering::Relaxed) {
            let response = line.ask("Produce", 9, &request)?;
            ensure!(is_fine(&response), "after {sent}: {response}");
            sent += 1;
        }
        ensure!(is_fine(&line.receive()?), "the last one");
        Ok(sent)
    };
    let sent = thread::scope(|scope| {
        let producer = scope.spawn(produce);
        let exchanged = exchange();
        is_done.store(true, Ordering::Relaxed);
        exchanged.and(producer.join().map_err(|_| anyhow!("a panic"))?)
    })?;
    let end = spoken::end(&at, "t")?;
    ensure!(end == sent, "{end} records of {sent}");
    Ok(())
}

const IMPATIENT: [&str; 2] = [
    "broker.session.timeout.ms=2000",
    "offsets.topic.num.partitions=1",
];

fn paused_coordinator(_shared: &str) -> Result<()> {
    pause_the_coordinator(&brokers(3, &IMPATIENT)?)
}

/// The controller uses the new timeout while the brokers' leases still use the old one.
fn timeout_lowered(_shared: &str) -> Result<()> {
    let cluster = brokers(3, &IMPATIENT)?;
    let path = cluster.node_dir(4).join("dohle.toml");
    let before = fs::read_to_string(&path)?;
    let kept = before
        .lines()
        .filter(|line| !line.contains("broker.session"));
    let lowered = [
        "\"broker.session.timeout.ms\" = 300",
        "\"ensemble.ping.interval.ms\" = 50",
    ];
    fs::write(&path, kept.chain(lowered).collect::<Vec<_>>().join("\n"))?;
    cluster.restart(4)?;
    cluster.wait_until_whole()?;
    pause_the_coordinator(&cluster)
}

fn pause_the_coordinator(cluster: &Cluster) -> Result<()> {
    create(&cluster.address(1), "t", &[1, 2, 3], &[])?;
    let paused = spoken::coordinator(&cluster.address(1), 0, "g")?;
    spoken::commit(&cluster.address(paused), "g", "t", 10)?;
    let fetch = spoken::offset_fetch("g", "t");
    let mut waits = spoken::line(&cluster.address(paused))?;
    waits.ask("OffsetFetch", 7, &fetch)?;
    cluster.signal(paused, Signal::STOP)?;
    let other = cluster.address(1 + paused % 3);
    let next = wait::until("another one coordinates", wait::SOON, || {
        Ok(Some(spoken::coordinator(&other, 0, "g")?).filter(|next| *next != paused))
    })?;
    spoken::commit(&cluster.address(next), "g", "t", 20)?;
    waits.send("OffsetFetch", 7, &fetch)?;
    cluster.signal(paused, Signal::CONT)?;
    let response = waits.receive()?;
    let is_right = !is_fine(&response) || spoken::committed_in(&response) == 20;
    ensure!(is_right, "{response}");
    Ok(())
}

/// A transaction times out while its coordinator cannot write.
fn late_abort(_shared: &str) -> Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(25);
    let options = [
        "transaction.state.log.num.partitions=1",
        "transaction.state.log.min.isr=3",
    ];
    let cluster = brokers(3, &options)?;
    let coordinator = spoken::coordinator(&cluster.address(1), 1, "x")?;
    let at = cluster.address(coordinator);
    create(&at, "t", &[coordinator], &[])?;
    let request =
        json!({"transactional_id": "x", "transaction_timeout_ms": TIMEOUT.as_secs() * 1000});
    let producer = settled(&at, "InitProducerId", 4, &request)?;
    let (id, epoch) = (
        &producer["producer_id"],
        spoken::number(&producer["producer_epoch"]),
    );
    let batch = json!({"records": ["v"], "producer_id": id, "producer_epoch": epoch, "transactional": true});
    let data = json!([{"name": "t", "partition_data": [{"records": batch}]}]);
    let request =
        json!({"transactional_id": "x", "acks": -1, "timeout_ms": 30_000, "topic_data": data});
    settled(&at, "Produce", 12, &request)?;
    let started = Instant::now();
    let away = 1 + coordinator % 3;
    cluster.kill(away)?;
    thread::sleep((TIMEOUT + Duration::from_secs(1)).saturating_sub(started.elapsed()));
    ensure!(
        spoken::stable(&at, "t")? == 0,
        "it was aborted all the same"
    );
    cluster.restart(away)?;
    let within = (2 * TIMEOUT - Duration::from_secs(2)).saturating_sub(started.elapsed());
    wait::until("it is aborted", within, || {
        Ok((spoken::stable(&at, "t")? > 0).then_some(()))
    })
}
