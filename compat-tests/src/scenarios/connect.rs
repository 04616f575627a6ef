//! Kills Kafka Connect while it runs exactly-once sources. A distributed worker copies the lines of a file. MirrorMaker 2 copies a
//! topic and a group's offsets between two brokers, either of which may be Apache Kafka.

use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::process::Process;
use dohle_testkit::{http, wait};
use serde_json::{Value, json};

use super::transactions::{Producer, read};
use super::{Test, only_when_long};
use crate::apache_kafka::ApacheKafka;
use crate::broker::Broker;
use crate::client::{CLIENTS, Client};
use crate::driver::Driver;
use crate::wire::PartitionOffset;
use crate::{paths, prepare};

type Scenario = fn(&'static Client) -> Result<()>;

const KAFKA: &str = "4.3.1";
const LINES: usize = 600;
/// Enough time for a worker to start, join its group and create its topics on a busy machine.
const STARTED: Duration = Duration::from_secs(180);

/// The properties that Connect and MirrorMaker share.
const WORKER: &str = "\
exactly.once.source.support=enabled
offset.storage.replication.factor=1
config.storage.replication.factor=1
status.storage.replication.factor=1
offset.storage.partitions=1
status.storage.partitions=1
offset.flush.interval.ms=200
session.timeout.ms=2000
heartbeat.interval.ms=400
scheduled.rebalance.max.delay.ms=0
plugin.discovery=service_load
";

fn start_worker(class: &str, dir: &Path, properties: &str) -> Result<Process> {
    let jars = prepare::java("connect-4.3.1", "connect", KAFKA)?;
    let file = dir.join("worker.properties");
    fs::write(&file, properties)?;
    let mut command = prepare::jvm(&jars, "256m");
    command.arg(class).arg(&file).current_dir(dir);
    Process::start(&mut command, &dir.join("log"))
}

fn work_dir() -> Result<PathBuf> {
    let dir = paths::work_dir().join("run").join(paths::unique("connect"));
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

/// Returns whether the worker accepted the connector, which it does only when it is ready.
fn put_connector(port: u16, name: &str, config: &Value) -> Result<bool> {
    let (address, body) = (format!("127.0.0.1:{port}"), config.to_string());
    let request = format!("PUT /connectors/{name}/config");
    let (status, body) =
        http::call(&address, &request, "", &body, wait::SOON / 2).unwrap_or_default();
    ensure!(status != 400, "{body}");
    Ok(status / 100 == 2)
}

fn write_lines(file: &Path, from: usize) -> Result<Vec<String>> {
    let lines: Vec<String> = (from..from + LINES).map(|n| format!("line {n}")).collect();
    let text = lines.iter().fold(String::new(), |mut text, line| {
        let _ = writeln!(text, "{line}");
        text
    });
    let mut file = OpenOptions::new().create(true).append(true).open(file)?;
    file.write_all(text.as_bytes())?;
    Ok(lines)
}

fn wait_for(driver: &mut Driver, topic: &str, count: usize) -> Result<Vec<String>> {
    wait::until(&format!("{count} records of {topic}"), STARTED, || {
        let found = read(driver, topic, true, count)?;
        Ok((found.len() >= count).then_some(found))
    })
}

/// Checks that every value is present exactly once and in order.
fn check(found: &[String], wanted: &[String]) -> Result<()> {
    let differs = found
        .iter()
        .zip(wanted)
        .position(|(one, other)| one != other);
    if let Some(at) = differs {
        bail!("{} is {}, not {}", at, found[at], wanted[at]);
    }
    ensure!(found.len() == wanted.len(), "only {}", found.len());
    Ok(())
}

/// Each line of a file is copied exactly once and in order, although the worker is killed during the copy.
fn file_source(client: &'static Client) -> Result<()> {
    let broker = Broker::start(&["group.min.session.timeout.ms=500"])?;
    let mut driver = client.new_driver("connect", &broker.address)?;
    driver.call("create_topic", json!({"topic": "lines", "partitions": 1}))?;
    let dir = work_dir()?;
    let file = dir.join("lines.txt");
    let port = free_port()?;
    let properties = format!(
        "bootstrap.servers={}\ngroup.id=connect\nlisteners=http://127.0.0.1:{port}\n\
         config.storage.topic=connect-configs\noffset.storage.topic=connect-offsets\nstatus.storage.topic=connect-status\n\
         key.converter=org.apache.kafka.connect.storage.StringConverter\n\
         value.converter=org.apache.kafka.connect.storage.StringConverter\n{WORKER}",
        broker.address
    );
    let connector = json!({
        "connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector",
        "tasks.max": "1", "file": file, "topic": "lines", "batch.size": "20",
        "exactly.once.support": "required",
    });
    let mut all = Vec::new();
    for life in 0..2 {
        all.extend(write_lines(&file, life * LINES)?);
        if life == 1 {
            // The connector holds back the last lines of a file until more arrive, so the test does not wait for these.
            write_lines(&file, 2 * LINES)?;
        }
        let class = "org.apache.kafka.connect.cli.ConnectDistributed";
        let _worker = start_worker(class, &dir, &properties)?;
        if life == 0 {
            wait::until("the connector is taken", STARTED, || {
                Ok(put_connector(port, "lines", &connector)?.then_some(()))
            })?;
            wait_for(&mut driver, "lines", LINES / 4)?;
        } else {
            wait_for(&mut driver, "lines", all.len())?;
        }
    }
    check(&read(&mut driver, "lines", true, all.len())?, &all)?;
    Ok(fs::remove_dir_all(dir)?)
}

fn feed(driver: &mut Driver, from: usize) -> Result<Vec<String>> {
    let mut producer = Producer {
        driver,
        name: "feeds",
        id: "feeds".to_owned(),
    };
    let values: Vec<String> = (from..from + LINES).map(|n| n.to_string()).collect();
    let sent: Vec<&str> = values.iter().map(String::as_str).collect();
    producer.begin()?;
    producer.send("mirrored", &["aborted"])?;
    producer.end(false)?;
    producer.begin()?;
    producer.send("mirrored", &sent)?;
    producer.offset("readers", "mirrored", i64::try_from(from)? + 10)?;
    producer.end(true)?;
    Ok(values)
}

const OPTIONS: [&str; 1] = ["group.min.session.timeout.ms=500"];

fn mirror(client: &'static Client) -> Result<()> {
    let (one, two) = (Broker::start(&OPTIONS)?, Broker::start(&OPTIONS)?);
    mirror_between(client, &one.address, &two.address)
}

fn mirror_from_kafka(client: &'static Client) -> Result<()> {
    let (one, two) = (ApacheKafka::start(&OPTIONS)?, Broker::start(&OPTIONS)?);
    mirror_between(client, &one.address, &two.address)
}

fn mirror_to_kafka(client: &'static Client) -> Result<()> {
    let (one, two) = (Broker::start(&OPTIONS)?, ApacheKafka::start(&OPTIONS)?);
    mirror_between(client, &one.address, &two.address)
}

/// Committed records and a group's offsets are mirrored to another broker exactly once.
fn mirror_between(client: &'static Client, one: &str, two: &str) -> Result<()> {
    let mut source = client.new_driver("mirrored", one)?;
    let mut target = client.new_driver("mirror", two)?;
    source.call(
        "create_topic",
        json!({"topic": "mirrored", "partitions": 1}),
    )?;
    source.call("txn_open", json!({"producer": "feeds", "id": "feeds"}))?;
    let dir = work_dir()?;
    let properties = format!(
        "clusters=one,two\none.bootstrap.servers={one}\ntwo.bootstrap.servers={two}\n\
         one->two.enabled=true\none->two.topics=mirrored\none->two.groups=readers\ntwo->one.enabled=false\n\
         one->two.emit.heartbeats.enabled=false\ntwo->one.emit.heartbeats.enabled=false\n\
         one.consumer.isolation.level=read_committed\nlisteners=http://127.0.0.1:{}\ndedicated.mode.enable.internal.rest=true\n\
         replication.factor=1\ncheckpoints.topic.replication.factor=1\nheartbeats.topic.replication.factor=1\n\
         offset-syncs.topic.replication.factor=1\noffset.lag.max=0\n\
         emit.checkpoints.interval.seconds=1\nsync.group.offsets.enabled=true\nsync.group.offsets.interval.seconds=1\n\
         refresh.topics.interval.seconds=1\nrefresh.groups.interval.seconds=1\n{WORKER}",
        free_port()?,
    );
    // MirrorMaker reads options other than client options only with a cluster prefix.
    let of_target = WORKER.lines().map(|line| format!("two.{line}\n"));
    let properties: String = std::iter::once(properties).chain(of_target).collect();
    let mut all = Vec::new();
    for life in 0..2 {
        all.extend(feed(&mut source, life * LINES)?);
        let class = "org.apache.kafka.connect.mirror.MirrorMaker";
        let _worker = start_worker(class, &dir, &properties)?;
        let wanted = if life == 0 { LINES / 4 } else { all.len() };
        wait_for(&mut target, "one.mirrored", wanted)?;
        if life == 1 {
            wait::until("the group's offset comes after", STARTED, || {
                let request = json!({"group": "readers", "topic": "one.mirrored"});
                let offsets: Vec<PartitionOffset> = target.get("committed", request, "offsets")?;
                Ok(offsets
                    .iter()
                    .any(|(_, _, offset)| *offset > 0)
                    .then_some(()))
            })?;
        }
    }
    check(&read(&mut target, "one.mirrored", true, all.len())?, &all)?;
    Ok(fs::remove_dir_all(dir)?)
}

pub fn listed() -> Vec<Test> {
    let mut tests = Vec::new();
    for client in CLIENTS.iter().filter(|client| client.name == "rdkafka") {
        let scenarios: [(&str, Scenario); 4] = [
            ("dohle::kafka_connect_is_exactly_once", file_source),
            ("dohle::mirror_maker_is_exactly_once", mirror),
            ("dohle::mirror_maker_from_kafka", mirror_from_kafka),
            ("dohle::mirror_maker_to_kafka", mirror_to_kafka),
        ];
        for (name, scenario) in scenarios {
            let test = Test::new(name, move |_| scenario(client))
                .needs(&["java", "mvn"])
                .ours_only();
            tests.push(only_when_long(test));
        }
    }
    tests
}
