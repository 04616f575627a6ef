//! Quorum acknowledgments, and followers that are cut off. No replica leaves the ISR by a timeout, so a write that waits for one fails its test.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::{requests, wait};
use rustix::process::Signal;
use serde_json::json;

use super::Test;
use super::rolling::with_older;
use super::staying::brokers;
use crate::broker::run_dohle;
use crate::ensemble::{Cluster, Nodes};
use crate::netns::{self, NetworkCluster};
use crate::spoken::{self, ask, create, read, settled, shown, values, write};
use crate::switch::Policy;

const OPTIONS: [&str; 5] = [
    "replica.lag.time.max.ms=600000",
    "min.insync.replicas=2",
    "offsets.topic.num.partitions=1",
    "replica.unreachable.timeout.ms=0",
    "log.quorum.acks=true",
];

pub fn listed() -> Vec<Test> {
    let test = |name: &str, run: fn() -> Result<()>| Test::new(name, move |_| run()).ours_only();
    vec![
        test(
            "quorum::a_paused_follower_delays_nothing_and_loses_nothing",
            paused_follower,
        ),
        test(
            "quorum::writes_wait_for_all_again_after_switching_off",
            switching_off,
        ),
        Test {
            forbidden: netns::forbidden(),
            ..test(
                "replication::a_follower_that_cannot_hear_its_leader_leaves_the_isr",
                cut_off_follower,
            )
        },
        with_older("rolling::rollback_with_quorum_acks", rollback),
    ]
}

fn wait_for_metric(cluster: &Cluster, node: u16, line: &str) -> Result<()> {
    wait::soon(line, || {
        let metrics = cluster.http_get(node, "/metrics")?;
        Ok(metrics.lines().any(|found| found == line))
    })
}

fn command(cluster: &Cluster, node: u16, line: &str) -> Result<String> {
    let line = format!("{line} --bootstrap-server {}", cluster.address(node));
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    Ok(String::from_utf8(
        run_dohle(&cluster.node_dir(node), &words)?.stdout,
    )?)
}

fn paused_follower() -> Result<()> {
    let cluster = brokers(3, &OPTIONS)?;
    spoken::coordinator(&cluster.address(1), 0, "g")?;
    let order = shown(&cluster.address(1), "__consumer_offsets", |t| {
        t.in_sync == 3
    })?
    .replicas;
    // The lagging replica is the preferred successor.
    let (first, lagging, third) = (order[0], order[1], order[2]);
    let (leader, written) = (cluster.address(first), values("v", 10));
    create(&leader, "t", &order, &[])?;
    wait_for_metric(&cluster, first, "dohle_quorum_partitions 2")?;
    shown(&cluster.address(lagging), "t", |_| true)?;
    let fetch = json!({"topics": [{"topic": "t", "partitions": [{"fetch_offset": 5, "partition_max_bytes": 1000}]}]});
    wait::soon("the follower refers to the leader", || {
        let response = ask(&cluster.address(lagging), "Fetch", 11, &fetch)?.to_string();
        Ok(response.contains("NOT_LEADER_OR_FOLLOWER"))
    })?;

    cluster.signal(lagging, Signal::STOP)?;
    write(&leader, "t", -1, &written)?;
    wait_for_metric(
        &cluster,
        first,
        &format!("dohle_replica_lag{{replica=\"{lagging}\"}} 10"),
    )?;
    (1..=7).try_for_each(|offset| spoken::commit(&leader, "g", "t", offset))?;
    ensure!(shown(&leader, "t", |_| true)?.in_sync == 3);
    wait::soon("explain names the lagging broker", || {
        let report = command(&cluster, first, "explain partition t")?;
        Ok(report.contains(&format!("on broker {lagging} lag by")))
    })?;

    cluster.kill(first)?;
    cluster.signal(lagging, Signal::CONT)?;
    let successor = cluster.address(third);
    ensure!(read(&successor, "t")? == written);
    let fetched = settled(
        &successor,
        "OffsetFetch",
        7,
        &spoken::offset_fetch("g", "t"),
    )?;
    ensure!(spoken::committed_in(&fetched) == 7, "{fetched}");
    write(&successor, "t", -1, &values("w", 1))
}

fn switching_off() -> Result<()> {
    let cluster = brokers(3, &OPTIONS[..4])?;
    let leader = cluster.address(1);
    let set = |option, value| requests::set_topic_option(&leader, "t", option, value, wait::SOON);
    create(&leader, "t", &[1, 2, 3], &[("quorum.acks", "true")])?;
    let refusal = set("durable.acks", "false")?.1.unwrap_or_default();
    ensure!(refusal.contains("quorum.acks"), "{refusal}");
    wait_for_metric(&cluster, 1, "dohle_quorum_partitions 1")?;
    write(&leader, "t", -1, &values("v", 3))?;
    ensure!(set("quorum.acks", "false")?.0 == 0);
    wait_for_metric(&cluster, 1, "dohle_quorum_partitions 0")?;
    cluster.signal(2, Signal::STOP)?;
    let mut request = spoken::produce("t", -1, &values("w", 1));
    request["timeout_ms"] = json!(300);
    let response = ask(&leader, "Produce", 9, &request)?;
    cluster.signal(2, Signal::CONT)?;
    ensure!(
        response.to_string().contains("REQUEST_TIMED_OUT"),
        "{response}"
    );
    Ok(())
}

fn cut_off_follower() -> Result<()> {
    let cluster = NetworkCluster::start(3, &OPTIONS[..2], 1)?;
    cluster.wait_until_whole()?;
    let controller = cluster.leader()?;
    let (first, second) = (controller % 3 + 1, (controller + 1) % 3 + 1);
    let (leader, switch) = (
        cluster.address(first),
        cluster.switch().context("no switch")?,
    );
    create(&leader, "t", &[first, second, controller], &[])?;
    write(&leader, "t", -1, &values("v", 1))?;
    switch.set(&[(first.into(), second.into(), Policy::CUT)]);
    write(&leader, "t", -1, &values("w", 1))?;
    shown(&leader, "t", |t| t.in_sync == 2)?;
    switch.heal();
    shown(&leader, "t", |t| t.in_sync == 3).map(drop)
}

fn rollback(older: &Path) -> Result<()> {
    let cluster = Cluster::upgraded(older, 3, &OPTIONS[..2])?;
    let (first, written) = (cluster.address(1), values("v", 10));
    create(&first, "t", &[1, 2, 3], &[("quorum.acks", "true")])?;
    wait_for_metric(&cluster, 1, "dohle_quorum_partitions 1")?;
    write(&first, "t", -1, &written)?;
    for node in 1..=3 {
        cluster.restart_with(older, node)?;
        cluster.wait_until_whole()?;
        shown(&cluster.address(node), "t", |t| t.in_sync == 3)?;
    }
    let leader = shown(&first, "t", |t| t.leader.is_some())?
        .leader
        .context("no leader")?;
    ensure!(read(&cluster.address(leader), "t")? == written);
    write(&cluster.address(leader), "t", -1, &values("w", 1))
}
