//! Durability of mirror topics: mirrored records are kept, and a topic is never confused with a recreated topic of the same name. The
//! source cluster is another dohle.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use dohle_testkit::wait;
use rustix::process::Signal;

use super::staying::brokers;
use super::{OnBroker, Test};
use crate::broker::{Broker, run_dohle};
use crate::ensemble::{Cluster, Nodes as _};
use crate::spoken::{self, commit, create, read, settled, shown, values, write};

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 4] = [
        ("a_mirror_is_led_by_who_has_copied_less", led_from_behind),
        ("a_topic_is_copied_anew_while_a_node_is_away", copied_anew),
        ("groups_do_not_follow_a_topic_that_is_made_again", groups),
        ("a_topic_that_is_made_again_is_not_promoted", promotion),
    ];
    let test = |(name, scenario)| Test::new(format!("staying::{name}"), scenario).ours_only();
    scenarios.into_iter().map(test).collect()
}

const FIRST_SEGMENT: &str = "t-0/00000000000000000000.log";

/// Starts a source cluster whose topic `t` has ten records.
fn source() -> Result<Broker> {
    let source = Broker::start(&["offsets.topic.num.partitions=1"])?;
    create(&source.address, "t", &[1], &[])?;
    write(&source.address, "t", -1, &values("first", 10))?;
    Ok(source)
}

/// Runs `dohle link` against the first node.
fn link(cluster: &Cluster, words: &[&str]) -> Result<()> {
    link_at(cluster, 1, words).map(drop)
}

/// Runs `dohle link` against `node` and returns the output.
pub(super) fn link_at(cluster: &Cluster, node: u16, words: &[&str]) -> Result<String> {
    let words = ["link"]
        .iter()
        .chain(words)
        .chain(&["--config", "dohle.toml"]);
    let words: Vec<String> = words.map(|word| (*word).to_owned()).collect();
    let ended = run_dohle(&cluster.node_dir(node), &words)?;
    ensure!(ended.status.success(), "{ended:?}");
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

/// Three brokers that all have a replica of `t`.
fn linked_cluster(source: &Broker) -> Result<Cluster> {
    let cluster = brokers(3, &["default.replication.factor=3"])?;
    link(&cluster, &["create", "old", "--from", &source.address])?;
    all_have(&cluster, &[1, 2, 3], source)?;
    Ok(cluster)
}

fn linked_broker(source: &Broker) -> Result<Broker> {
    let ours = Broker::start(&["offsets.topic.num.partitions=1"])?;
    ours.command(&["link", "create", "old", "--from", &source.address])?;
    wait::soon("everything has come", || {
        Ok(spoken::end(&ours.address, "t")? == 10)
    })?;
    Ok(ours)
}

/// Waits until the logs on `nodes` are identical to the source's.
fn all_have(cluster: &Cluster, nodes: &[u16], source: &Broker) -> Result<()> {
    source.wait_for_segment_files()?;
    let wanted = fs::read(source.data_dir().join(FIRST_SEGMENT))?;
    nodes.iter().try_for_each(|node| {
        let file = cluster.data_dir(*node).join(FIRST_SEGMENT);
        wait::soon(&format!("node {node} has a copy"), || {
            Ok(fs::read(&file).is_ok_and(|has| has == wanted))
        })
    })
}

/// Restarts the source, which starts a new leader epoch.
fn restart(source: &mut Broker) -> Result<()> {
    let before = shown(&source.address, "t", |_| true)?.epoch;
    source.end(Signal::TERM)?;
    source.launch()?;
    shown(&source.address, "t", |t| t.epoch > before).map(drop)
}

/// An in-sync follower has records from a leader epoch in which the next leader has no records. That follower may later become the leader itself.
fn led_from_behind(_shared: &str) -> Result<()> {
    let mut source = source()?;
    let cluster = linked_cluster(&source)?;
    let replicas = shown(&cluster.address(1), "t", |t| t.in_sync == 3)?.replicas;
    let [leader, behind, ahead] = replicas[..] else {
        return Err(anyhow!("{replicas:?}"));
    };
    cluster.signal(behind, Signal::STOP)?;
    // Wait for the response to the follower's pending fetch.
    thread::sleep(Duration::from_secs(1));
    restart(&mut source)?;
    let committed = fs::read(source.data_dir().join(FIRST_SEGMENT))?;
    write(&source.address, "t", -1, &values("second", 5))?;
    all_have(&cluster, &[leader, ahead], &source)?;
    let path = cluster.data_dir(ahead).join(FIRST_SEGMENT);
    let held = File::open(&path)?;

    source.end(Signal::KILL)?;
    cluster.kill(leader)?;
    cluster.signal(behind, Signal::CONT)?;
    shown(&cluster.address(ahead), "t", |t| t.leader == Some(behind))?;
    wait::soon("it has what its leader has", || {
        let has = fs::read(&path).unwrap_or_default();
        Ok(has == committed)
    })?;
    let is_kept = fs::metadata(&path)?.ino() == held.metadata()?.ino();
    ensure!(is_kept, "a replica in sync has given up its whole log");
    Ok(())
}

/// The node has locally written records, at offsets and in an epoch for which the source has different records.
fn copied_anew(_shared: &str) -> Result<()> {
    let mut source = source()?;
    let cluster = linked_cluster(&source)?;
    link(&cluster, &["promote", "old", "--as-it-is"])?;
    let before = shown(&cluster.address(1), "t", |t| t.in_sync == 3)?;
    let [leader, _, away] = before.replicas[..] else {
        return Err(anyhow!("{before:?}"));
    };
    let at = cluster.address(leader);
    shown(&at, "t", |t| t.epoch == before.epoch)?;
    write(&at, "t", -1, &values("here!", 5))?;
    cluster.kill(away)?;

    while shown(&source.address, "t", |_| true)?.epoch < before.epoch {
        restart(&mut source)?;
    }
    write(&source.address, "t", -1, &values("there", 8))?;
    spoken::delete(&at, "t")?;
    let again = ["create", "again", "--from", &source.address];
    link_at(&cluster, leader, &again)?;
    shown(&at, "t", |t| t.leader.is_some())?;
    cluster.restart(away)?;
    let after = shown(&at, "t", |t| t.in_sync == 3)?;
    all_have(&cluster, &[1, 2, 3], &source)?;
    ensure!(after.topic_id != before.topic_id, "it has the same id");
    Ok(())
}

fn groups(_shared: &str) -> Result<()> {
    let source = source()?;
    let there = &source.address;
    create(there, "other", &[1], &[])?;
    write(there, "other", -1, &values("v", 3))?;
    spoken::coordinator(there, 0, "g")?;
    commit(there, "g", "t", 2)?;
    let ours = linked_broker(&source)?;
    let here = |topic: &str| -> Result<i64> {
        let fetch = spoken::offset_fetch("g", topic);
        let response = settled(&ours.address, "OffsetFetch", 7, &fetch)?;
        Ok(spoken::committed_in(&response))
    };
    let comes = |topic: &str, offset: i64| {
        wait::soon("an offset is taken over", || Ok(here(topic)? == offset))
    };
    comes("t", 2)?;

    spoken::delete(there, "t")?;
    create(there, "t", &[1], &[])?;
    write(there, "t", -1, &values("second", 8))?;
    commit(there, "g", "t", 8)?;
    commit(there, "g", "other", 3)?;
    comes("other", 3)?;
    let offset = here("t")?;
    ensure!(offset == 2, "the group skips to {offset}");
    Ok(())
}

fn promotion(_shared: &str) -> Result<()> {
    let source = source()?;
    let ours = linked_broker(&source)?;
    spoken::delete(&source.address, "t")?;
    let is_refused = || -> Result<()> {
        let promoted = ours.command(&["link", "promote", "old"]);
        let refused = promoted.err().context("it is promoted")?.to_string();
        ensure!(
            refused.contains("t was deleted on the source cluster"),
            "{refused}"
        );
        Ok(())
    };
    is_refused()?;
    create(&source.address, "t", &[1], &[])?;
    write(&source.address, "t", -1, &values("second", 3))?;
    is_refused()?;
    ours.command(&["link", "promote", "old", "--as-it-is"])?;
    let left = read(&ours.address, "t")?;
    ensure!(left == values("first", 10), "{left:?}");
    Ok(())
}
