//! Kills Kafka Streams while it runs a word count and a join with `exactly_once_v2`. Each restart begins without local state and
//! restores it from the changelogs. With a streams group, the application is also scaled out and in.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::process::Process;
use dohle_testkit::wait;
use rustix::process::Signal;
use serde_json::json;

use super::tools::at;
use super::tools_groups::rows;
use super::{Test, only_when_long};
use crate::broker::Broker;
use crate::client::CLIENTS;
use crate::driver::Driver;
use crate::tools::{STREAMS_GROUPS, ok};
use crate::wire::{Incoming, Outgoing};
use crate::{paths, prepare};

/// Releases of Kafka Streams. Only the newer one reports its progress, and therefore gets warm-up tasks.
const OLDER: &str = "4.3.1";
const NEWER: &str = "4.4.0";
const LIVES: usize = 3;
/// The input for each run of the application: lines of two words, and pairs to join.
const LINES: usize = 300;
const PAIRS: usize = 100;
/// Enough time for the first run to create the topics of its state stores on a busy machine.
const LIVED: Duration = Duration::from_secs(90);

/// Short timeouts, so that a killed member is detected quickly.
const CLASSIC: [&str; 2] = ["session.timeout.ms=1500", "heartbeat.interval.ms=300"];
const STREAMS_GROUP: [&str; 4] = [
    "group.streams.session.timeout.ms=4000",
    "group.streams.heartbeat.interval.ms=300",
    "group.streams.initial.rebalance.delay.ms=0",
    "group.streams.num.standby.replicas=1",
];
/// The partition count of the input topics in the streams group tests.
const PARTITIONS: i32 = 2;

fn send(driver: &mut Driver, topic: &str, records: Vec<(Option<String>, String)>) -> Result<()> {
    send_to(driver, topic, 0, records)
}

fn send_to(
    driver: &mut Driver,
    topic: &str,
    partition: i32,
    records: Vec<(Option<String>, String)>,
) -> Result<()> {
    let records: Vec<Outgoing> = records
        .into_iter()
        .map(|(key, value)| Outgoing {
            partition: Some(partition),
            key: key.as_deref().map(Into::into),
            value: Some(value.as_str().into()),
            headers: Vec::new(),
            timestamp: None,
        })
        .collect();
    let request = json!({"topic": topic, "idempotent": true, "records": records});
    driver.call("produce", request).map(drop)
}

/// The first `count` committed records, as text.
fn read(driver: &mut Driver, topic: &str, count: usize) -> Result<Vec<(String, String)>> {
    let records = wait::until(&format!("{count} records of {topic}"), LIVED, || {
        let request = json!({
            "topic": topic, "partition": 0, "offset": 0, "count": count, "timeout_ms": 5_000, "committed": true,
        });
        let records: Vec<Incoming> = driver.get("consume", request, "records")?;
        Ok((records.len() >= count).then_some(records))
    })?;
    let text = records.into_iter().map(|record| {
        let (key, value) = (
            record.key.context("no key")?,
            record.value.context("no value")?,
        );
        Ok((String::from_utf8(key.0)?, String::from_utf8(value.0)?))
    });
    text.collect()
}

/// Each word's counts are 1, 2, 3, …
fn check_counts(counts: &[(String, String)]) -> Result<()> {
    let mut last: BTreeMap<&str, u64> = BTreeMap::new();
    for (word, count) in counts {
        let count: u64 = count.parse()?;
        let before = last.insert(word, count).unwrap_or(0);
        ensure!(count == before + 1, "{word}: {count} after {before}");
    }
    Ok(())
}

/// Checks that each pair appears once. Its `left` value was sent one run before its `right` value.
fn check_joined(joined: &[(String, String)]) -> Result<()> {
    let mut pairs: BTreeMap<&str, &str> = BTreeMap::new();
    for (key, value) in joined {
        ensure!(*value == format!("l{key}+r{key}"), "{key}: {value}");
        let before = pairs.insert(key, value);
        ensure!(before.is_none(), "{key} is joined twice");
    }
    Ok(())
}

fn live(driver: &mut Driver, life: usize) -> Result<()> {
    let lines = (0..LINES).map(|line| (None, format!("all w{}", line % 10)));
    send(driver, "lines", lines.collect())?;
    let side = |name: &str, life: usize| -> Vec<(Option<String>, String)> {
        let keys = life * PAIRS..(life + 1) * PAIRS;
        keys.map(|key| (Some(key.to_string()), format!("{name}{key}")))
            .collect()
    };
    send(driver, "left", side("l", life))?;
    if life > 0 {
        send(driver, "right", side("r", life - 1))?;
    }
    // The last run processes all its input. Earlier runs are killed partway through.
    let is_last = life + 1 == LIVES;
    let counted = 2 * life * LINES + if is_last { 2 * LINES } else { LINES / 2 };
    check_counts(&read(driver, "counts", counted)?)?;
    let joined = if is_last {
        life * PAIRS
    } else {
        life * PAIRS / 2
    };
    check_joined(&read(driver, "joined", joined)?)
}

fn counts_and_joins(version: &str) -> Result<()> {
    let client = CLIENTS.iter().find(|client| client.name == "rdkafka");
    let client = client.context("no such client")?;
    let broker = Broker::start(&["group.min.session.timeout.ms=500"])?;
    let mut driver = client.new_driver("streams-feeder", &broker.address)?;
    for topic in ["lines", "counts", "left", "right", "joined"] {
        driver.call("create_topic", json!({"topic": topic, "partitions": 1}))?;
    }
    let dir = application(version)?;
    let state = paths::work_dir().join("run").join(paths::unique("streams"));
    for life in 0..LIVES {
        let _process = start(
            &dir,
            &broker.address,
            &state.join(life.to_string()),
            &CLASSIC,
        )?;
        live(&mut driver, life).with_context(|| format!("life {life}"))?;
    }
    Ok(std::fs::remove_dir_all(&state)?)
}

fn application(version: &str) -> Result<PathBuf> {
    prepare::java(&format!("streams-{version}"), "streams", version)
}

fn start(dir: &Path, address: &str, state: &Path, options: &[&str]) -> Result<Process> {
    let mut command = prepare::jvm(dir, "256m");
    command.arg("dohle.compat.Streams").arg(address).arg(state);
    command.args(options);
    let name = format!("{}.log", paths::unique("streams"));
    Process::start(&mut command, &paths::work_dir().join("log").join(name))
}

/// Sends more lines to all partitions. With `is_awaited`, waits until the application has counted all words sent so far.
fn count_on(driver: &mut Driver, sent: &mut usize, is_awaited: bool) -> Result<()> {
    for partition in 0..PARTITIONS {
        let lines = (0..LINES).map(|line| (None, format!("all w{}", line % 10)));
        send_to(driver, "lines", partition, lines.collect())?;
        *sent += 2 * LINES;
    }
    match is_awaited {
        true => check_counts(&read(driver, "counts", *sent)?),
        false => Ok(()),
    }
}

fn in_a_streams_group(version: &str) -> Result<()> {
    let client = CLIENTS.iter().find(|client| client.name == "rdkafka");
    let client = client.context("no such client")?;
    let mut broker = Broker::start(&STREAMS_GROUP)?;
    let address = broker.address.clone();
    let mut driver = client.new_driver("streams-group-feeder", &address)?;
    for topic in ["lines", "counts", "left", "right", "joined"] {
        let partitions = if topic == "counts" { 1 } else { PARTITIONS };
        let request = json!({"topic": topic, "partitions": partitions});
        driver.call("create_topic", request)?;
    }
    let dir = application(version)?;
    let state = paths::work_dir().join("run").join(paths::unique("streams"));
    let start = |name: &str| {
        start(
            &dir,
            &address,
            &state.join(name),
            &["group.protocol=streams"],
        )
    };
    let tool = |args: &[&str]| ok(STREAMS_GROUPS, &at(&address, args), "");
    let is_stable_with = |members: &str| {
        wait::until(&format!("a stable group of {members}"), LIVED, || {
            let out = tool(&["--describe", "--state", "--group", "streams"])?;
            let row = rows(&out, "GROUP").pop().unwrap_or_default();
            Ok(row
                .ends_with(&["Stable".into(), members.into()])
                .then_some(()))
        })
    };
    let mut sent = 0;
    let first = start("first")?;
    count_on(&mut driver, &mut sent, true).context("alone")?;

    let mut second = start("second")?;
    count_on(&mut driver, &mut sent, false)?;
    is_stable_with("2")?;
    // The stores of the join are empty, so the second instance cannot report their lag.
    wait::until("the end of all warm-ups", LIVED, || {
        let members = tool(&["--describe", "--members", "--group", "streams"])?;
        let roles = ["ACTIVE: ", "STANDBY: ", "WARMUP: "];
        Ok((roles.map(|role| members.matches(role).count()) == [2, 2, 0]).then_some(()))
    })?;
    let offsets = tool(&["--describe", "--offsets", "--group", "streams"])?;
    ensure!(offsets.contains("-repartition"), "{offsets}");
    // The members may still be acknowledging the last assignment.
    let ours = wait::until("a stable group in dohle's own output", LIVED, || {
        let ours = broker.client_command(&["groups", "describe", "streams"])?;
        Ok(ours.contains("stable").then_some(ours))
    })?;
    ensure!(ours.contains("lines"), "{ours}");

    broker.end(Signal::TERM)?;
    broker.launch()?;
    count_on(&mut driver, &mut sent, false)?;
    drop(first);
    count_on(&mut driver, &mut sent, true).context("after a kill")?;

    let mut third = start("first")?;
    count_on(&mut driver, &mut sent, false)?;
    second.stop(Signal::TERM, LIVED)?;
    count_on(&mut driver, &mut sent, true).context("after a restart")?;
    third.stop(Signal::TERM, LIVED)?;

    let counts = read(&mut driver, "counts", sent)?;
    let all = counts.iter().rfind(|(word, _)| word == "all");
    ensure!(
        all.is_some_and(|(_, count)| *count == (sent / 2).to_string()),
        "{all:?}"
    );
    wait::until("an empty group", LIVED, || {
        Ok(tool(&["--list", "--state"])?
            .contains("Empty")
            .then_some(()))
    })?;
    let all_of_it = [
        "--delete",
        "--delete-all-internal-topics",
        "--group",
        "streams",
    ];
    let deleted = tool(&all_of_it)?;
    ensure!(deleted.contains("was successful"), "{deleted}");
    ensure!(!tool(&["--list"])?.contains("streams"));
    Ok(std::fs::remove_dir_all(&state)?)
}

/// The ordinary run has each scenario once and each release once. The long run adds the other combinations.
pub fn listed() -> Vec<Test> {
    let classic = |version: &'static str| {
        let name = format!("dohle::kafka_streams_is_exactly_once_{version}");
        Test::new(name, move |_| counts_and_joins(version))
    };
    let streams_group = |version: &'static str| {
        let name = format!("dohle::a_streams_group_is_scaled_and_restarted_{version}");
        Test::new(name, move |_| in_a_streams_group(version))
    };
    let tests = [
        classic(OLDER),
        streams_group(NEWER),
        only_when_long(classic(NEWER)),
        only_when_long(streams_group(OLDER)),
    ];
    let tests = tests.map(|test| test.needs(&["java", "javac", "mvn"]).ours_only());
    tests.into()
}
