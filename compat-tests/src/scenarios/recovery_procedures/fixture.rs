//! Nodes with a bucket, a way to run the page's commands on them, and records whose content follows from their offset.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::wait::{self, eventually};
use rustix::process::Signal;
use serde_json::json;

use super::page::Section;
use crate::broker::{Broker, run_dohle};
use crate::object_stores::Store;
use crate::scenarios::damage::{Outcome, outcome};
use crate::scenarios::tiered::copies;
use crate::scenarios::tiered::fixture::{EARLIEST_LOCAL, Topic, is_stored_at, wait_for};
use crate::spoken;

/// The topic in the page's examples.
pub const ORDERS: &str = "orders";
/// A group that has committed `COMMITTED` in `ORDERS`.
pub const READERS: &str = "readers";
pub const COMMITTED: i64 = 3;

/// The commands that select their node with a configuration file. All others take `--bootstrap-server`.
const NODE_COMMANDS: [&str; 8] = [
    "dohle bucket ",
    "dohle link ",
    "dohle log adopt",
    "dohle log skip",
    "dohle restore",
    "dohle standalone",
    "dohle status ",
    "dohle tables ",
];

/// The timestamp of offset 0. It is an hour old, so that a short retention deletes the records at once.
static FIRST_TIMESTAMP: LazyLock<i64> = LazyLock::new(|| {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    now.as_millis() as i64 - 3_600_000
});

/// An unstarted single node.
pub fn node(store: &Store) -> Result<Broker> {
    let mut node = copies::unstarted(store)?;
    node.set("auto.create.topics.enable=false");
    Ok(node)
}

/// Three unstarted voters.
pub fn voters(store: &Store) -> Result<[Broker; 3]> {
    let voters = (1..=3).map(|id| Ok(format!("{id}@127.0.0.1:{}", free_port()?)));
    let voters = voters.collect::<Result<Vec<_>>>()?.join(",");
    let mut nodes = [node(store)?, node(store)?, node(store)?];
    for (id, node) in (1..).zip(&mut nodes) {
        node.set(&format!("node.id={id}"));
        node.set(&format!("ensemble.voters={voters}"));
    }
    Ok(nodes)
}

/// Starts the nodes together, because they may need each other to become ready.
pub fn start(nodes: &mut [Broker]) -> Result<()> {
    nodes.iter_mut().try_for_each(Broker::spawn)?;
    for node in nodes {
        wait::soon("the node responds", || node.is_up())?;
    }
    Ok(())
}

/// Kills the nodes, and deletes their data.
pub fn lose(nodes: &mut [Broker]) -> Result<()> {
    for node in nodes {
        node.end_anyhow(Signal::KILL)?;
        fs::remove_dir_all(node.data_dir())?;
    }
    Ok(())
}

/// Runs a command of the page in the node's directory. Every `.toml` file that the command names, and `FILE`, gets the node's options.
/// The page relies on the default addresses, so a command without a file also gets the node's address.
pub fn attempt(node: &Broker, command: &str) -> Result<Outcome> {
    let mut command = command.replace("FILE", "dohle.toml");
    if !NODE_COMMANDS.iter().any(|start| command.starts_with(start)) {
        command += &format!(" --bootstrap-server {}", node.address);
    } else if !command.contains(".toml") {
        command += " --config dohle.toml";
    }
    let words = command.strip_prefix("dohle ").context("not dohle")?;
    let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
    let dir = node.log().with_file_name("");
    for file in words.iter().filter(|word| word.ends_with(".toml")) {
        fs::write(dir.join(file), configuration(node)?)?;
    }
    Ok(outcome(&run_dohle(&dir, &words)?))
}

fn configuration(node: &Broker) -> Result<String> {
    let command = node.prepared_command(&[])?;
    let arguments = command.get_args();
    // A later value replaces an earlier one.
    let options: BTreeMap<&str, &str> = arguments
        .filter_map(|argument| argument.to_str()?.split_once('='))
        .collect();
    let line = |(name, value)| format!("{name:?} = {value:?}\n");
    Ok(options.into_iter().map(line).collect())
}

/// Like `attempt`, for a command that must succeed.
pub fn run(node: &Broker, command: &str) -> Result<String> {
    let Outcome { is_success, text } = attempt(node, command)?;
    ensure!(is_success, "{command}: {text}");
    Ok(text)
}

/// Runs a command that asks for confirmation on a terminal.
pub fn confirm(node: &Broker, command: &str) -> Result<String> {
    run(node, &format!("{command} --yes"))
}

pub fn expect_refusal(node: &Broker, command: &str, reason: &str) -> Result<()> {
    let Outcome { is_success, text } = attempt(node, command)?;
    ensure!(!is_success, "{command} succeeded: {text}");
    expect_text(&text, reason)
}

pub fn expect_text(output: &str, text: &str) -> Result<()> {
    ensure!(output.contains(text), "expected {text:?} in:\n{output}");
    Ok(())
}

/// The folder that serves as the bucket.
pub fn bucket(store: &Store) -> Result<PathBuf> {
    let mut options = store.broker_options().into_iter();
    let folder = options.find_map(|(_, value)| value.strip_prefix("file://").map(PathBuf::from));
    folder.context("the store is not a folder")
}

/// The clusters' directories in the bucket.
pub fn directories(store: &Store) -> Result<BTreeSet<String>> {
    let entries = fs::read_dir(bucket(store)?)?.flatten();
    let names = entries.filter(|entry| entry.path().is_dir());
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names.collect())
}

/// The only directory that is not among `known`.
pub fn new_directory(store: &Store, known: &BTreeSet<String>) -> Result<String> {
    let mut new = &directories(store)? - known;
    ensure!(new.len() == 1, "expected one new directory: {new:?}");
    new.pop_first().context("no directory")
}

fn value(offset: i64) -> String {
    format!("record-{offset:03}{}", ".".repeat(590))
}

/// Creates a topic with a replica on every node, and writes the offsets below `end`. Two records fill a segment.
pub fn create(nodes: &[Broker], topic: &str, end: i64, options: &str) -> Result<()> {
    let replicas = nodes.len();
    let command = format!(
        "dohle topics create {topic} -p 1 -r {replicas} -c internal.segment.bytes=1500 {options}"
    );
    eventually("the topic is created", || run(&nodes[0], &command))?;
    write(nodes, topic, 0..end)
}

/// Like `create`. Only the last two records stay local.
pub fn create_tiered(nodes: &[Broker], topic: &str, end: i64) -> Result<()> {
    let options = "-c remote.storage.enable=true -c local.retention.bytes=1";
    create(nodes, topic, end, options)?;
    wait_until_tiered(nodes, topic, end - 2)
}

fn leader(nodes: &[Broker], topic: &str) -> Result<String> {
    let shown = spoken::shown(&nodes[0].address, topic, |shown| shown.leader.is_some())?;
    let index = usize::from(shown.leader.context("no leader")?) - 1;
    Ok(nodes.get(index).context("unknown leader")?.address.clone())
}

/// The topic at its current leader.
pub fn at_leader(nodes: &[Broker], topic: &str) -> Result<Topic> {
    Ok(Topic {
        at: leader(nodes, topic)?,
        name: topic.to_owned(),
        value_bytes: 0,
    })
}

/// Waits until the offsets below `end` are only in the bucket.
pub fn wait_until_tiered(nodes: &[Broker], topic: &str, end: i64) -> Result<()> {
    wait_for("the first local offset", Some(end), || {
        let result = at_leader(nodes, topic)?.list_offset(EARLIEST_LOCAL, 30_000)?;
        Ok(result["offset"].as_i64())
    })
}

/// Fails unless all in-sync replicas acknowledge each record at its offset.
pub fn write(nodes: &[Broker], topic: &str, offsets: Range<i64>) -> Result<()> {
    for offset in offsets {
        let record = json!({"value": value(offset), "timestamp": *FIRST_TIMESTAMP + offset});
        let data = json!([{"name": topic, "partition_data": [{"records": {"records": [record]}}]}]);
        let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": data});
        let result = eventually("the record is acknowledged", || {
            let mut response = spoken::ask(&leader(nodes, topic)?, "Produce", 9, &request)?;
            ensure!(spoken::is_fine(&response), "{response}");
            Ok(response["responses"][0]["partition_responses"][0].take())
        })?;
        ensure!(is_stored_at(&result, offset), "offset {offset}: {result}");
    }
    Ok(())
}

/// A consumer must get exactly these records of `write`, with their offsets and timestamps.
pub fn check(node: &Broker, topic: &str, offsets: impl IntoIterator<Item = i64>) -> Result<()> {
    let line = |offset| format!("{offset} {} {}\n", *FIRST_TIMESTAMP + offset, value(offset));
    let expected: String = offsets.into_iter().map(line).collect();
    eventually(&format!("{topic} has the acknowledged records"), || {
        let read = node.client_command(&["consume", topic, "--format", "%o %T %s\\n"])?;
        let [short, wanted] = [&read, &expected].map(|text| text.replace('.', ""));
        ensure!(read == expected, "expected:\n{wanted}got:\n{short}");
        Ok(())
    })
}

pub fn wait_for_replicas(node: &Broker, topic: &str, count: usize) -> Result<()> {
    let is_complete =
        |shown: &spoken::Shown| (shown.replicas.len(), shown.in_sync) == (count, count);
    spoken::shown(&node.address, topic, is_complete).map(drop)
}

pub fn coordinator<'a>(nodes: &'a [Broker], group: &str) -> Result<&'a str> {
    let id = spoken::coordinator(&nodes[0].address, 0, group)?;
    let node = nodes.get(usize::from(id) - 1);
    Ok(&node.context("unknown coordinator")?.address)
}

pub fn commit(nodes: &[Broker], group: &str) -> Result<()> {
    let command = format!("dohle groups reset {group} --topic {ORDERS} --to {COMMITTED}");
    eventually("the offset is committed", || confirm(&nodes[0], &command)).map(drop)
}

/// Waits until `READERS` is at `expected`, which is -1 for no offset.
pub fn check_group(nodes: &[Broker], topic: &str, expected: i64) -> Result<()> {
    let request = spoken::offset_fetch(READERS, topic);
    wait_for("the group's offset", Some(expected), || {
        let response = spoken::ask(coordinator(nodes, READERS)?, "OffsetFetch", 7, &request)?;
        Ok(spoken::is_fine(&response).then(|| spoken::committed_in(&response)))
    })
}

/// Creates `ORDERS` as a tiered topic with the offsets below 6, and `READERS`, and waits for their backup.
pub fn fill(nodes: &[Broker]) -> Result<()> {
    create_tiered(nodes, ORDERS, 6)?;
    commit(nodes, READERS)?;
    wait_for_backup(nodes)
}

/// Checks the records and the group of `fill`, and that the topic has its replicas and accepts writes.
pub fn check_filled(nodes: &[Broker]) -> Result<()> {
    check(&nodes[0], ORDERS, 0..6)?;
    check_group(nodes, ORDERS, COMMITTED)?;
    wait_for_replicas(&nodes[0], ORDERS, nodes.len())?;
    write(nodes, ORDERS, 6..8)?;
    check(&nodes[0], ORDERS, 0..8)
}

/// Waits until the backup has everything that was written before the call.
pub fn wait_for_backup(nodes: &[Broker]) -> Result<()> {
    // Wait twice, because a partition that the backup has only just discovered appears to be up to date.
    for _ in 0..2 {
        let since = Instant::now();
        wait::soon("the backup is current", || {
            let elapsed = since.elapsed().as_secs_f64();
            let metrics = nodes.iter().map(|node| node.http_get("/metrics"));
            let metrics = metrics.collect::<Result<String>>()?;
            let lines = metrics.lines();
            let ages: Vec<f64> = lines
                .filter(|line| line.starts_with("dohle_remote_backup_age_seconds"))
                .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
                .collect();
            // The controller reports the metadata, and each leader reports its partitions.
            Ok(ages.len() >= 2 && ages.iter().all(|age| *age < elapsed))
        })?;
    }
    Ok(())
}

/// Follows "The retention hold".
pub fn end_retention_hold(node: &Broker) -> Result<()> {
    let section = Section::named("The retention hold")?;
    let status = section.step(1)?.find("dohle")?;
    let report = eventually("the node reports the hold", || run(node, &status))?;
    expect_text(&report, "retention is on hold")?;
    let resume = section.step(3)?.find("dohle")?;
    eventually("retention resumes", || run(node, &resume))?;
    eventually("the hold ends", || {
        expect_text(&run(node, &status)?, "retention is not on hold")
    })
}
