//! A command that would hide records in the bucket names them first, and the records remain recoverable.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::json;

use super::copies::{
    copy_files, expect_failure, original_and_copy, unstarted, wait_until_read_only,
};
use super::fixture::{EARLIEST, EARLIEST_LOCAL, LATEST, Single, Topic, wait_for, with_options};
use crate::broker::Broker;
use crate::ensemble::{Cluster, Nodes as _};
use crate::object_stores::Store;
use crate::scenarios::metadata_recovery::{expect, run};
use crate::scenarios::restore::wait_for_backup;
use crate::spoken::{self, number};
use crate::wire::Outgoing;

fn expect_text(report: &str, texts: &[&str]) -> Result<()> {
    for text in texts {
        ensure!(report.contains(text), "expected {text:?} in {report}");
    }
    Ok(())
}

/// The value of `--cluster` in the command that `report` recommends.
fn recommended_cluster(report: &str) -> Result<&str> {
    let words = report.split([' ', '`']);
    let name = words.skip_while(|word| *word != "--cluster").nth(1);
    name.with_context(|| format!("no --cluster in {report}"))
}

/// A running node that `dohle restore` has created with `flags`, and the report.
fn restored(store: &Store, flags: &[&str]) -> Result<(Broker, String)> {
    let mut node = unstarted(store)?;
    let report = node.command(&[&["restore"], flags].concat())?;
    node.launch()?;
    Ok((node, report))
}

/// A stopped node with the records 0 to `end` and a current backup.
fn backed_up(store: &Store, end: i64) -> Result<(Broker, Topic)> {
    let mut node = unstarted(store)?;
    node.launch()?;
    let topic = Topic::create(&node.address, "t", &[1], &[])?;
    topic.write_and_offload(0..end)?;
    wait_for_backup(&node)?;
    node.end(Signal::TERM)?;
    Ok((node, topic))
}

/// The original has created a tiered and a compacted topic after the copy was made.
pub fn newer_topics() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, old) = original_and_copy(&store)?;
    original.launch()?;
    old.wait_for_offset(LATEST, 6)?;
    old.write_and_offload(6..10)?;
    let new = Topic::create(&original.address, "new", &[1], &[])?;
    new.write_and_offload(0..6)?;
    original.client_command(&[
        "topics",
        "create",
        "c",
        "--config",
        "cleanup.policy=compact",
    ])?;
    original.client_command(&["produce", "c", "--key", "k", "kept value"])?;
    wait_for_backup(&original)?;
    original.end(Signal::KILL)?;

    let report = copy.command(&["standalone", "--yes", "--take-over", "--force"])?;
    expect_text(
        &report,
        &["* topic new\n", "* topic c\n", "t-0: offsets 8 to 9\n"],
    )?;
    let saved = recommended_cluster(&report)?;
    copy.launch()?;
    let topic = old.via(copy.address.clone());
    topic.wait_for_offset(LATEST, 8)?;
    topic.write_at(8..14, &json!("now-60000"))?;
    topic.wait_for_offset(EARLIEST_LOCAL, 12)?;
    topic.wait_for_objects(&store, || Ok(6))?;
    wait_for_backup(&copy)?;

    let unused = unstarted(&store)?;
    expect_failure(&unused, &["restore", "--topic", "new"], saved)?;
    let take_over = ["restore", "--cluster", saved, "--take-over", "--force"];
    expect_failure(&unused, &take_over, "current owner")?;
    let (node, _) = restored(&store, &["--cluster", saved])?;
    for (topic, end) in [(new, 6), (old, 10)] {
        let topic = topic.via(node.address.clone());
        topic.wait_for_offset(LATEST, end)?;
        topic.read(0..end)?;
    }
    expect_text(&node.client_command(&["consume", "c"])?, &["kept value"])
}

pub fn without_backup() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, copy, _) = original_and_copy(&store)?;
    original.set("remote.log.backup.interval.ms=-1");
    original.launch()?;
    Topic::create(&original.address, "new", &[1], &[])?.write_and_offload(0..4)?;
    original.end(Signal::KILL)?;

    let mut report = String::new();
    wait_for("the original counts as stopped", false, || {
        let outcome = copy.command(&["standalone", "--yes", "--take-over"]);
        report = outcome.err().context("the takeover succeeded")?.to_string();
        Ok(report.contains("may still be running"))
    })?;
    expect_text(&report, &["* topic new,", "(in no backup)", "add --force"])?;
    copy.command(&["standalone", "--yes", "--take-over", "--force"])
        .map(drop)
}

/// The timestamp of the record at `offset`, which shows which cluster wrote the record.
fn timestamp_at(topic: &Topic, offset: i64) -> Result<serde_json::Value> {
    let mut found = json!(null);
    wait_for("the record is fetched", true, || {
        found = topic.fetch(offset)?["records"][0]["records"][0]["timestamp"].clone();
        Ok(!found.is_null())
    })?;
    Ok(found)
}

/// A copy with different records takes over the bucket, and uploads more records than the original has.
pub fn undone_takeover() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, first) = original_and_copy(&store)?;
    original.launch()?;
    first.wait_for_offset(LATEST, 6)?;
    first.write_at(6..12, &json!("now-60000"))?;
    let timestamp = timestamp_at(&first, 8)?;
    first.wait_for_offset(EARLIEST_LOCAL, 10)?;
    wait_for_backup(&original)?;
    original.end(Signal::TERM)?;

    copy.launch()?;
    wait_until_read_only(&copy)?;
    let second = first.via(copy.address.clone());
    second.wait_for_offset(LATEST, 6)?;
    second.write(6..8)?;
    let take_over = ["bucket", "take-over", "--force", "--yes"];
    let report = copy.command(&take_over)?;
    expect_text(
        &report,
        &["t-0: offsets 4 to 11, where this cluster has written"],
    )?;
    second.write_and_offload(8..16)?;
    let has_old_root = || {
        let keys = second.keys(&store)?;
        Ok(keys.iter().filter(|key| key.ends_with(".root")).count() > 1)
    };
    wait_for("the original's list is deleted", false, has_old_root)?;
    copy.end(Signal::TERM)?;

    let check = |topic: &Topic| {
        topic.wait_for_offset(LATEST, 12)?;
        topic.read(0..12)?;
        let found = timestamp_at(topic, 8)?;
        ensure!(found == timestamp, "offset 8 has the copy's record");
        Ok(())
    };
    let (node, _) = restored(&store, &["--cluster", recommended_cluster(&report)?])?;
    check(&first.via(node.address.clone()))?;
    original.launch()?;
    wait_until_read_only(&original)?;
    check(&first)?;
    expect_text(&original.command(&take_over)?, &["t-0: offsets 4 to 1"])?;
    first.write_and_offload(12..14)?;
    original.end(Signal::TERM)?;
    original.launch()?;
    first.wait_for_offset(LATEST, 14)?;
    first.read(0..14)?;
    ensure!(
        timestamp_at(&first, 8)? == timestamp,
        "offset 8 has changed"
    );
    Ok(())
}

/// The original has added a partition after the copy was made, and has written to it.
pub fn added_partition() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, copy, _) = original_and_copy(&store)?;
    original.launch()?;
    original.client_command(&["topics", "alter", "t", "--partitions", "2"])?;
    // Each record fills a segment.
    let value = "newer value ".repeat(80);
    for _ in 0..2 {
        original.client_command(&["produce", "t", "--partition", "1", &value])?;
    }
    let is_offloaded = || {
        let first = original.data_dir().join(format!("t-1/{:020}.log", 0));
        Ok(!first.exists())
    };
    wait_for("the first record is only in the bucket", true, is_offloaded)?;
    wait_for_backup(&original)?;
    original.end(Signal::TERM)?;

    let report = copy.command(&["standalone", "--yes", "--take-over", "--force"])?;
    expect_text(&report, &["t-1: offsets 0 to 1\n"])?;
    let (node, _) = restored(&store, &["--cluster", recommended_cluster(&report)?])?;
    let read = node.client_command(&["consume", "t", "--partition", "1"])?;
    expect_text(&read, &["newer value"])
}

/// The original has deleted the topic after the copy was made. The copy still has every record in its local log.
pub fn deleted_tier() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy) = (unstarted(&store)?, unstarted(&store)?);
    original.launch()?;
    let keep_local = [("local.retention.bytes", "-2")];
    let topic = Topic::create(&original.address, "t", &[1], &keep_local)?;
    topic.write(0..6)?;
    topic.wait_for_objects(&store, || Ok(2))?;
    original.end(Signal::TERM)?;
    copy_files(&original.data_dir(), &copy.data_dir())?;
    original.launch()?;
    original.client_command(&["topics", "delete", "t"])?;
    wait_for("the tier is deleted", true, || {
        Ok(topic.keys(&store)?.is_empty())
    })?;
    original.end(Signal::TERM)?;

    copy.command(&["standalone", "--yes", "--take-over", "--force"])?;
    copy.launch()?;
    let topic = topic.via(copy.address.clone());
    topic.wait_for_offset(LATEST, 6)?;
    topic.write(6..8)?;
    topic.wait_for_objects(&store, || Ok(3))?;
    topic.read(0..8)
}

/// Tiered storage was disabled for the topic when the copy was made, and the original has enabled it again.
pub fn reenabled_tier() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, copy) = (unstarted(&store)?, unstarted(&store)?);
    original.launch()?;
    let topic = Topic::create(&original.address, "t", &[1], &[])?;
    topic.write_and_offload(0..6)?;
    topic.set(&[
        ("remote.storage.enable", "false"),
        ("remote.log.delete.on.disable", "true"),
    ])?;
    wait_for("the tier is deleted", true, || {
        Ok(topic.keys(&store)?.is_empty())
    })?;
    original.end(Signal::TERM)?;
    copy_files(&original.data_dir(), &copy.data_dir())?;
    original.launch()?;
    topic.wait_for_offset(LATEST, 6)?;
    topic.set(&[("remote.storage.enable", "true")])?;
    topic.write_and_offload(6..12)?;
    wait_for_backup(&original)?;
    original.end(Signal::TERM)?;

    let mut report = String::new();
    wait_for("the original counts as stopped", false, || {
        let outcome = copy.command(&["standalone", "--yes", "--take-over"]);
        report = outcome.err().context("the takeover succeeded")?.to_string();
        Ok(report.contains("may still be running"))
    })?;
    expect_text(
        &report,
        &["The takeover deletes these segments", "add --force"],
    )
}

/// A copy with different records takes over the bucket but uploads no segment. The original then takes the bucket back.
pub fn saved_backup_without_a_tier() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy) = (unstarted(&store)?, unstarted(&store)?);
    original.launch()?;
    let first = Topic::create(&original.address, "t", &[1], &[])?;
    original.end(Signal::TERM)?;
    copy_files(&original.data_dir(), &copy.data_dir())?;
    original.launch()?;
    first.wait_for_offset(LATEST, 0)?;
    first.write_and_offload(0..6)?;
    wait_for_backup(&original)?;
    original.end(Signal::TERM)?;

    copy.launch()?;
    wait_until_read_only(&copy)?;
    first.via(copy.address.clone()).wait_for_offset(LATEST, 0)?;
    copy.client_command(&["produce", "t", "value of the copy"])?;
    let take_over = ["bucket", "take-over", "--force", "--yes"];
    copy.command(&take_over)?;
    wait_for_backup(&copy)?;
    copy.end(Signal::TERM)?;

    original.launch()?;
    wait_until_read_only(&original)?;
    let report = original.command(&take_over)?;
    let (node, _) = restored(&store, &["--cluster", recommended_cluster(&report)?])?;
    first.via(node.address.clone()).wait_for_offset(LATEST, 1)?;
    expect_text(
        &node.client_command(&["consume", "t"])?,
        &["value of the copy"],
    )
}

/// A restored cluster takes the tiers over and writes to them. The original then takes them back, and tiers other records at the same offsets.
pub fn superseded_backup() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, first) = backed_up(&store, 4)?;
    let directories = || -> Result<BTreeSet<String>> {
        let keys = store.objects()?.into_iter().map(|object| object.0);
        Ok(keys
            .filter_map(|key| Some(key.split_once("/backup/")?.0.rsplit('/').next()?.to_owned()))
            .collect())
    };
    let earlier = directories()?;
    let (mut successor, _) = restored(&store, &["--take-over", "--force"])?;
    let second = first.via(successor.address.clone());
    second.wait_for_offset(LATEST, 4)?;
    second.write_at(4..10, &json!("now-60000"))?;
    let timestamp = timestamp_at(&second, 6)?;
    second.wait_for_offset(EARLIEST_LOCAL, 8)?;
    wait_for_backup(&successor)?;
    successor.end(Signal::TERM)?;
    let name = directories()?.difference(&earlier).next().cloned();
    let cluster = format!("--cluster={}", name.context("the successor has no backup")?);

    original.launch()?;
    wait_until_read_only(&original)?;
    first.wait_for_offset(LATEST, 4)?;
    first.write(4..6)?;
    original.command(&["bucket", "take-over", "--force", "--yes"])?;
    first.write_and_offload(6..14)?;
    original.end(Signal::TERM)?;

    let (node, _) = restored(&store, &[&cluster])?;
    let topic = first.via(node.address.clone());
    topic.wait_for_offset(LATEST, 10)?;
    ensure!(
        timestamp_at(&topic, 6)? == timestamp,
        "offset 6 has the original's record"
    );
    Ok(())
}

/// The store's directory is missing, and then an empty mount point.
pub fn missing_store() -> Result<()> {
    let mut store = Store::folder()?;
    let (mut node, topic) = backed_up(&store, 4)?;
    let options = store.broker_options();
    let root = options
        .iter()
        .find_map(|(_, url)| url.strip_prefix("file://"));
    let root = PathBuf::from(root.context("the store is not a directory")?);
    let file = node.log().with_file_name("empty.toml");
    fs::write(&file, "")?;
    let check = ["check", file.to_str().context("the path is not UTF-8")?];
    node.command(&check)?;
    store.stop()?;

    let wait_for_finding = |node: &Broker, text: &str| {
        wait_for(text, true, || {
            let findings = node.client_command(&["explain"]);
            Ok(findings
                .unwrap_or_else(|error| error.to_string())
                .contains(text))
        })
    };
    expect_failure(&node, &check, "mount the directory")?;
    node.launch()?;
    wait_for_finding(&node, "mount the directory")?;
    ensure!(!root.exists(), "{} was created", root.display());
    node.end(Signal::TERM)?;

    fs::create_dir(&root)?;
    expect_failure(&node, &check, "is mounted")?;
    node.launch()?;
    wait_for_finding(&node, "is mounted")?;
    ensure!(store.objects()?.is_empty(), "{:?}", store.objects()?);
    fs::remove_dir(&root)?;
    store.start()?;
    topic.wait_for_offset(LATEST, 4)?;
    topic.write_and_offload(4..8)?;
    topic.read(0..8)
}

/// The first, a middle and the last tiered segment are gone.
pub fn missing_objects() -> Result<()> {
    let store = Store::folder()?;
    let (_, topic) = backed_up(&store, 12)?;
    for offset in [0, 4, 8] {
        store.delete(&topic.segment_key(&store, offset)?)?;
    }
    expect_failure(&unstarted(&store)?, &["restore"], "--skip-missing")?;
    let (node, report) = restored(&store, &["--skip-missing"])?;
    for lost in ["0 to 1", "4 to 5", "8 to 9"] {
        expect_text(&report, &[&format!("t-0: offsets {lost} are not restored")])?;
    }
    let topic = topic.via(node.address.clone());
    topic.wait_for_offset(LATEST, 12)?;
    topic.expect_offset(EARLIEST, 2)?;
    topic.write(12..16)?;
    topic.wait_for_offset(EARLIEST_LOCAL, 14)?;
    for (offset, next) in [(2, 2), (4, 6), (8, 10)] {
        wait_for("a fetch skips the gap", Some(next), || {
            let batch = topic.fetch(offset)?["records"][0].clone();
            Ok(batch.is_object().then(|| number(&batch["base_offset"])))
        })?;
    }
    topic.read(10..16)
}

pub fn lost_metadata() -> Result<()> {
    let store = Store::folder()?;
    let (mut node, topic) = backed_up(&store, 6)?;
    node.launch()?;
    wait_for("the local copies are deleted", 1, || {
        Ok(topic.local_segments(&node.data_dir())?.len())
    })?;
    node.end(Signal::TERM)?;
    fs::remove_dir_all(node.data_dir().join("zab"))?;
    let report = node.command(&["standalone", "--yes"])?;
    expect_text(
        &report,
        &["has a backup of this cluster", "t-0: offsets 0 to 3\n"],
    )?;
    let (node, _) = restored(&store, &["--cluster", recommended_cluster(&report)?])?;
    let topic = topic.via(node.address.clone());
    topic.wait_for_offset(LATEST, 6)?;
    topic.read(0..6)
}

/// A new cluster adopts a tiered log with an open transaction.
pub fn adopted_strays() -> Result<()> {
    let mut single = Single::on_folder()?;
    let (topic, mut driver) = (single.topic("t", &[])?, single.driver("rdkafka")?);
    topic.write_and_offload(0..6)?;
    single.topic("remote", &[])?.write_and_offload(0..6)?;
    wait_for("the local copies are deleted", 1, || {
        Ok(topic.local_segments(&single.broker.data_dir())?.len())
    })?;
    let record = Outgoing::without_key(0, None);
    driver.call("txn_open", json!({"producer": "p", "id": "p"}))?;
    driver.call("txn_begin", json!({"producer": "p"}))?;
    driver.call(
        "txn_send",
        json!({"producer": "p", "topic": "t", "records": [record]}),
    )?;
    single.broker.end(Signal::TERM)?;

    let mut node = unstarted(&single.store)?;
    node.launch()?;
    node.end(Signal::TERM)?;
    copy_files(&single.broker.data_dir().join("t-0"), &node.data_dir())?;
    let report = node
        .prepared_command(&["log", "adopt", "--yes"])?
        .output()?;
    ensure!(report.status.success(), "{report:?}");
    expect_text(
        &String::from_utf8_lossy(&report.stderr),
        &[
            "t-0: the tiered records at offsets 0 to 3 ",
            "remote-0: the tiered records at offsets 0 to 3 ",
            "t-0: aborted the open transaction at offset 6",
        ],
    )?;
    node.launch()?;
    wait_for("the last stable offset", 8, || {
        spoken::stable(&node.address, "t")
    })
}

/// A cluster without tiered topics loses its store for a while, and then the only replica of a partition.
pub fn lost_log() -> Result<()> {
    let mut store = Store::folder()?;
    let mut node = unstarted(&store)?;
    let finding = |node: &Broker, text: &str| {
        wait::until(text, wait::SOON, || {
            let findings = run(node, "explain").unwrap_or_else(|error| error.to_string());
            Ok(findings.contains(text).then_some(findings))
        })
    };
    node.launch()?;
    run(
        &node,
        "topics create t --partitions 1 --config cleanup.policy=compact",
    )?;
    wait_for_backup(&node)?;
    store.stop()?;
    run(&node, "produce t --key a earlier")?;
    finding(&node, "t-0 is failing")?;
    store.start()?;
    wait_for_backup(&node)?;
    node.end(Signal::TERM)?;

    fs::remove_dir_all(node.data_dir().join("t-0"))?;
    fs::write(node.data_dir().join("accept-lost-records"), "")?;
    node.launch()?;
    run(&node, "produce t --key b later")?;
    let report = finding(&node, "--before-truncation")?;
    let words = report.split([' ', '`']);
    let flags: Vec<&str> = words
        .skip_while(|word| *word != "--topic")
        .take(4)
        .collect();
    expect(&restored(&store, &flags)?.0, "consume t --raw", "earlier")
}

/// The cluster has no tiered topic, and either broker may get the first request.
pub fn broker_without_a_store() -> Result<()> {
    let store = Store::folder()?;
    let cluster = with_options(&store, |options| Cluster::start(1, options))?;
    let node = cluster.join(2, free_port()?, &[])?;
    spoken::create(
        &cluster.address(1),
        "t",
        &[2],
        &[("cleanup.policy", "compact")],
    )?;
    wait_for("explain reports the broker", true, || {
        let findings = run(&node, "explain").unwrap_or_else(|error| error.to_string());
        Ok(findings.contains("broker 2 writes no backup") && findings.contains("t-0"))
    })
}

/// Repairs and recovery learn from the cleaner checkpoint that the log of a tiered topic has gaps.
pub fn once_compacted() -> Result<()> {
    let store = Store::folder()?;
    let mut node = unstarted(&store)?;
    node.set("log.cleaner.backoff.ms=100");
    node.launch()?;
    run(
        &node,
        "topics create t -p 1 -c cleanup.policy=compact -c segment.ms=1",
    )?;
    run(&node, "produce t --key a first")?;
    wait_for("the log is compacted", false, || {
        run(&node, "produce t --key a later")?;
        Ok(run(&node, "consume t --raw")?.contains("first"))
    })?;
    run(
        &node,
        "topics alter t --config cleanup.policy=delete --config remote.storage.enable=true --yes",
    )?;
    wait_for_backup(&node)?;
    node.end(Signal::TERM)?;
    let new = unstarted(&store)?;
    new.command(&["restore"])?;
    expect_text(
        &fs::read_to_string(new.data_dir().join("cleaner-offset-checkpoint"))?,
        &["\nt 0 "],
    )
}
