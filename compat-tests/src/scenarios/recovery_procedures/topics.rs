//! The procedures that recover one topic, or some of its records, while the cluster keeps its metadata.

use std::collections::BTreeSet;
use std::{fs, slice};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait::{self, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::fixture::{
    COMMITTED, ORDERS, READERS, at_leader, attempt, bucket, check, check_filled, check_group,
    confirm, coordinator, create, create_tiered, end_retention_hold, expect_refusal, expect_text,
    fill, new_directory, node, run, start, voters, wait_for_backup, wait_for_replicas, write,
};
use super::page::Section;
use super::temporary_node::{create_link, promote};
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::scenarios::damage::{files, flip_text};
use crate::scenarios::metadata_damage::copy;
use crate::spoken;

pub const GRACE_PERIOD: &str = "remote.log.backup.grace.ms=3600000";
const ONE_OFFSETS_PARTITION: &str = "offsets.topic.num.partitions=1";
/// The segment with offset 3.
const DAMAGED_SEGMENT: &str = "00000000000000000002.log";

/// Three running nodes with the data of `fill`, and a grace period.
pub fn filled_cluster(store: &Store) -> Result<[Broker; 3]> {
    let mut nodes = voters(store)?;
    for node in &mut nodes {
        node.set(GRACE_PERIOD);
    }
    start(&mut nodes)?;
    fill(&nodes)?;
    Ok(nodes)
}

pub fn topic_id(node: &Broker, topic: &str) -> Result<Value> {
    Ok(spoken::shown(&node.address, topic, |_| true)?.topic_id)
}

/// Deletes `ORDERS`, and waits until no node has it.
pub fn delete(nodes: &[Broker], command: &str) -> Result<()> {
    run(&nodes[0], command)?;
    for node in nodes {
        wait::soon("the topic is deleted", || {
            let listed = run(node, "dohle topics list")?;
            Ok(listed.split_whitespace().all(|word| word != ORDERS))
        })?;
    }
    Ok(())
}

/// Adds a member to the group, and returns its LeaveGroup request. Its session outlasts the test.
pub fn join(nodes: &[Broker], group: &str) -> Result<Value> {
    let request = json!({
        "group_id": group, "session_timeout_ms": 600_000, "rebalance_timeout_ms": 600_000,
        "protocol_type": "consumer", "protocols": [{"name": "range"}],
    });
    let joined = spoken::settled(coordinator(nodes, group)?, "JoinGroup", 3, &request)?;
    Ok(json!({"group_id": group, "member_id": joined["member_id"]}))
}

pub fn leave(nodes: &[Broker], group: &str, request: &Value) -> Result<()> {
    spoken::settled(coordinator(nodes, group)?, "LeaveGroup", 2, request).map(drop)
}

/// The code block of "A topic", and the rows in which the topic is deleted.
pub fn deleted_topic() -> Result<()> {
    let (section, store) = (Section::named("Restore a topic")?, Store::folder()?);
    let nodes = filled_cluster(&store)?;
    let (first, commands) = (&nodes[0], section.commands());
    let [list, preview, restore] = commands.first_chunk().context("no code block")?;
    expect_text(&run(first, list)?, ORDERS)?;
    run(first, preview)?;
    let listed = run(first, "dohle topics list")?;
    ensure!(!listed.contains("orders-restored"), "{listed}");
    run(first, restore)?;
    check(first, "orders-restored", 0..6)?;
    wait_for_replicas(first, "orders-restored", 3)?;
    check_group(&nodes, "orders-restored", -1)?;

    let original = topic_id(first, ORDERS)?;
    delete(&nodes, "dohle topics delete orders")?;
    let restore = section.row("the topic was deleted")?.find("dohle")?;
    run(first, &restore)?;
    check_filled(&nodes)?;
    ensure!(topic_id(first, ORDERS)? != original, "the id is reused");

    let row = Section::named("Keep the records of a recreated topic")?;
    let described = run(first, "dohle topics describe orders")?;
    let id = described.split_whitespace().nth(2).context("no id")?;
    let restore = format!("{restore} {}={id}", row.find("--id")?);
    delete(&nodes, "dohle topics delete orders")?;
    create_tiered(&nodes, ORDERS, 2)?;
    run(first, &format!("{restore} --as beside"))?;
    check(first, "beside", 0..8)?;
    let replace = format!("{restore} --replace --yes");
    expect_refusal(first, &replace, "--discard-records")?;
    check(first, ORDERS, 0..2)?;
    confirm(first, &format!("{restore} {}", row.find("--replace")?))?;
    check(first, ORDERS, 0..8)?;
    check_group(&nodes, ORDERS, COMMITTED)
}

/// The row of "A topic" in which the topic is emptied, and a group that has members.
pub fn deleted_records() -> Result<()> {
    let (section, store) = (Section::named("Restore a topic")?, Store::folder()?);
    let nodes = filled_cluster(&store)?;
    let first = &nodes[0];
    run(first, "dohle topics truncate orders --yes")?;
    write(&nodes, ORDERS, 6..8)?;
    check(first, ORDERS, 6..8)?;
    let restore = section.row("it was emptied")?.find("dohle")?;
    let member = join(&nodes, READERS)?;
    let reason = "stop the consumers of group readers";
    expect_refusal(first, &format!("{restore} --yes"), reason)?;
    leave(&nodes, READERS, &member)?;
    wait_for_backup(&nodes)?;
    expect_text(&confirm(first, &restore)?, READERS)?;
    check(first, ORDERS, 0..8)?;
    check_group(&nodes, ORDERS, COMMITTED)?;
    wait_for_replicas(first, ORDERS, 3)
}

/// The row of "A topic" in which retention deletes the records.
pub fn short_retention() -> Result<()> {
    let (section, store) = (Section::named("Restore a topic")?, Store::folder()?);
    let mut nodes = [node(&store)?];
    nodes[0].set(GRACE_PERIOD);
    start(&mut nodes)?;
    fill(&nodes)?;
    let only = &nodes[0];
    run(
        only,
        "dohle topics alter orders -c retention.ms=60000 --yes",
    )?;
    check(only, ORDERS, [])?;
    wait_for_backup(&nodes)?;
    let unchanged = section.row("it was emptied")?.find("dohle")?;
    expect_refusal(only, &format!("{unchanged} --yes"), "would delete")?;
    confirm(only, &section.row("its retention")?.find("dohle")?)?;
    check_filled(&nodes)
}

/// The last row of "A topic".
pub fn other_cluster() -> Result<()> {
    let (section, store) = (Section::named("Restore a topic")?, Store::folder()?);
    let (mut other, mut own) = ([node(&store)?], [node(&store)?]);
    start(&mut other)?;
    fill(&other)?;
    let directory = new_directory(&store, &BTreeSet::new())?;
    let row = section.row("it is in another cluster")?;
    let (option, flag) = (row.find("remote.log")?, row.find("--")?);
    own[0].set(&format!("{option}={directory}"));
    start(&mut own)?;
    let restore = section.row("the topic was deleted")?.find("dohle")?;
    run(&own[0], &format!("{restore} {flag} {directory}"))?;
    check(&other[0], ORDERS, 0..6)?;
    delete(&other, "dohle topics delete orders")?;
    write(&own, ORDERS, 6..8)?;
    check(&own[0], ORDERS, 0..8)
}

/// Adopts the strays of a stopped node.
fn adopt(node: &mut Broker) -> Result<()> {
    let section = Section::named("A topic's metadata")?;
    confirm(node, &section.find("dohle log adopt")?)?;
    node.launch()?;
    end_retention_hold(node)
}

/// The only voter starts with metadata from before the topic's creation.
pub fn strays_of_one_node() -> Result<()> {
    let mut node = Broker::start(&[ONE_OFFSETS_PARTITION])?;
    node.end(Signal::TERM)?;
    let metadata = node.data_dir().join("zab");
    let older = node.data_dir().with_extension("zab");
    copy(&metadata, &older)?;
    node.launch()?;
    create(slice::from_ref(&node), ORDERS, 6, "-c retention.ms=-1")?;
    node.end(Signal::TERM)?;
    copy(&older, &metadata)?;
    node.launch()?;
    wait::soon("the directory is a stray", || {
        Ok(!files(&node.data_dir(), "-stray").is_empty())
    })?;
    node.end(Signal::TERM)?;

    adopt(&mut node)?;
    write(slice::from_ref(&node), ORDERS, 6..8)?;
    check(&node, ORDERS, 0..8)?;
    let alter = Section::named("A topic's metadata")?.find("--partitions")?;
    run(&node, &format!("{alter} 2 orders"))?;
    run(&node, "dohle produce orders --partition 1 added").map(drop)
}

/// A broker of three finds the directory of a topic that its cluster does not know.
pub fn strays_of_a_cluster() -> Result<()> {
    let store = Store::folder()?;
    let mut nodes = voters(&store)?;
    for node in &mut nodes {
        node.set("default.replication.factor=3");
    }
    start(&mut nodes)?;
    let mut earlier = [Broker::start(&[ONE_OFFSETS_PARTITION])?];
    create(&earlier, ORDERS, 6, "-c retention.ms=-1")?;
    earlier[0].end(Signal::TERM)?;
    nodes[2].end(Signal::TERM)?;
    let (dir, partition) = (nodes[2].data_dir(), "orders-0");
    copy(&earlier[0].data_dir().join(partition), &dir.join(partition))?;
    nodes[2].launch()?;
    let stray = wait::until("the directory is a stray", wait::SOON, || {
        Ok(files(&dir, "-stray").pop())
    })?;

    let mut separate = Broker::start(&[ONE_OFFSETS_PARTITION])?;
    separate.end(Signal::TERM)?;
    let name = stray.file_name().context("no name")?;
    copy(&stray, &separate.data_dir().join(name))?;
    adopt(&mut separate)?;
    create_link(&nodes[0], &separate)?;
    promote(&nodes[0])?;
    separate.end(Signal::TERM)?;
    wait_for_replicas(&nodes[0], ORDERS, 3)?;
    write(&nodes, ORDERS, 6..8)?;
    check(&nodes[0], ORDERS, 0..8)
}

/// A missing object is restored from a copy. A damaged one has no copy.
pub fn objects() -> Result<()> {
    let section = Section::named("An object in the bucket")?;
    let store = Store::folder()?;
    let mut nodes = [node(&store)?];
    start(&mut nodes)?;
    create_tiered(&nodes, ORDERS, 10)?;
    let (topic, explain) = (at_leader(&nodes, ORDERS)?, section.find("explain")?);
    let wait_for_report = |offset, error, key: &str| {
        topic.wait_for_fetch_error(offset, error)?;
        eventually("the object is named", || {
            expect_text(&attempt(&nodes[0], &explain)?.text, key)
        })
    };
    let key = |offset| eventually("the key is listed", || topic.segment_key(&store, offset));
    let (damaged, missing) = (key(2)?, key(6)?);
    let path = bucket(&store)?.join(&missing);
    let saved = nodes[0].data_dir().with_extension("object");
    fs::copy(&path, &saved)?;
    fs::remove_file(&path)?;
    wait_for_report(6, "KAFKA_STORAGE_ERROR", &missing)?;
    fs::copy(&saved, &path)?;
    wait::soon("the object is served again", || {
        Ok(topic.fetch(6)?["records"].is_array())
    })?;

    store.flip_bit(&damaged)?;
    wait_for_report(2, "CORRUPT_MESSAGE", &damaged)?;
    let trim = section.find("trim")?.replace("TOPIC", ORDERS);
    let trim = trim.replace("PARTITION", "0").replace("OFFSET", "4");
    confirm(&nodes[0], &trim)?;
    check(&nodes[0], ORDERS, 4..10)
}

/// Returns a running node whose only copy of offset 3 is damaged, and the intact file's bytes.
fn damaged_node() -> Result<(Broker, Vec<u8>)> {
    let mut node = Broker::start(&["log.scrub.max.bytes.per.second=0"])?;
    create(slice::from_ref(&node), ORDERS, 6, "-c retention.ms=-1")?;
    node.end(Signal::TERM)?;
    let folder = node.data_dir().join("orders-0");
    let intact = fs::read(folder.join(DAMAGED_SEGMENT))?;
    flip_text(&folder, "record-003")?;
    node.launch()?;
    let topic = at_leader(slice::from_ref(&node), ORDERS)?;
    // The error is retriable until the broker has looked for a good copy.
    wait::soon("the damage is permanent", || {
        Ok(topic.fetch(3)?["error_code"] == "CORRUPT_MESSAGE")
    })?;
    Ok((node, intact))
}

/// The first remedy of "Records that are damaged on every replica". The record is not tiered yet, and the partition has lost its manifest, without
/// which the broker cannot verify a repair from the backup.
pub fn restored_records() -> Result<()> {
    let store = Store::folder()?;
    let mut nodes = [node(&store)?];
    nodes[0].set("log.scrub.max.bytes.per.second=0");
    start(&mut nodes)?;
    let creation = format!("dohle topics create {ORDERS} -p 1 -c remote.storage.enable=true");
    eventually("the topic is created", || run(&nodes[0], &creation))?;
    write(&nodes, ORDERS, 0..6)?;
    wait_for_backup(&nodes)?;
    nodes[0].end(Signal::TERM)?;
    let folder = nodes[0].data_dir().join("orders-0");
    flip_text(&folder, "record-004")?;
    files(&folder, "manifest")
        .iter()
        .try_for_each(fs::remove_file)?;
    nodes[0].launch()?;
    let topic = at_leader(&nodes, ORDERS)?;
    let is_corrupt = || Ok(topic.fetch(4)?["error_code"] == "CORRUPT_MESSAGE");
    wait::soon("the damage is permanent", is_corrupt)?;
    let section = Section::named("Restore a topic")?;
    let restore = section
        .commands()
        .get(2)
        .copied()
        .context("no code block")?;
    eventually("the topic is restored", || run(&nodes[0], restore))?;
    check(&nodes[0], "orders-restored", 0..6)?;
    wait::soon("the original is still damaged", is_corrupt)
}

/// The second remedy.
pub fn replaced_file() -> Result<()> {
    let (node, intact) = damaged_node()?;
    let path = node.data_dir().join("orders-0").join(DAMAGED_SEGMENT);
    fs::write(path, intact)?;
    let topic = at_leader(slice::from_ref(&node), ORDERS)?;
    wait::soon("the record is served again", || {
        Ok(topic.fetch(3)?["records"].is_array())
    })?;
    check(&node, ORDERS, 0..6)
}

/// The third remedy.
pub fn skipped_records() -> Result<()> {
    let (node, _) = damaged_node()?;
    let section = Section::named("Records that are damaged on every replica")?;
    let skip = section.step(3)?.find("dohle")?;
    let report = eventually("the damage is skipped", || confirm(&node, &skip))?;
    expect_text(&report, "skipped offsets 3-3")?;
    check(&node, ORDERS, [0, 1, 2, 4, 5])
}
