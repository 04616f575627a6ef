//! `dohle restore`: rebuilds a cluster, or one topic, from the backup in a folder.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::{process, requests, wait};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::links_in_trouble::link;
use super::{OnBroker, Test};
use crate::broker::Broker;
use crate::client::CLIENTS;
use crate::driver::Driver;
use crate::ensemble::{Cluster, Nodes as _};
use crate::object_stores::Store;
use crate::swarm::pipeline::{self, Pipeline};
use crate::{binary, spoken};

const SECRET: &str = "swordfish-in-the-bucket";
const PLAIN_RECORDS: usize = 6;

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 4] = [
        ("whole_cluster", whole_cluster),
        ("one_topic", one_topic),
        ("exactly_once_pipeline", exactly_once_pipeline),
        ("one_setting", one_setting),
    ];
    let tests = scenarios
        .into_iter()
        .map(|(name, scenario)| Test::new(format!("restore::{name}"), scenario).ours_only());
    tests.collect()
}

fn node(store: &Store) -> Result<Broker> {
    let mut broker = Broker::unstarted(&[
        "remote.log.backup.interval.ms=200",
        "remote.log.manager.task.interval.ms=50",
        "offsets.topic.num.partitions=2",
        "transaction.state.log.num.partitions=1",
    ])?;
    broker.set("log.deletion.grace.ms=0");
    for (name, value) in store.broker_options() {
        broker.set(&format!("{name}={value}"));
    }
    Ok(broker)
}

fn run(broker: &Broker, line: &str) -> Result<String> {
    broker.client_command(&line.split(' ').collect::<Vec<_>>())
}

/// Large enough to fill a segment.
fn value(number: usize) -> String {
    format!("{number}{}", "x".repeat(700))
}

/// Leaves the transaction open unless `commit` is given.
fn transact(driver: &mut Driver, base64: &str, commit: Option<bool>) -> Result<()> {
    driver.call("txn_begin", json!({"producer": "p"}))?;
    let records = [json!({"partition": 0, "key": null, "value": base64, "timestamp": null})];
    driver.call(
        "txn_send",
        json!({"producer": "p", "topic": "events", "records": records}),
    )?;
    if let Some(commit) = commit {
        driver.call("txn_end", json!({"producer": "p", "commit": commit}))?;
    }
    Ok(())
}

/// Waits until the backup has everything that was written before the call.
pub(super) fn wait_for_backup(broker: &Broker) -> Result<()> {
    // Wait twice, because a partition that the backup has only just discovered appears to be up to date.
    for _ in 0..2 {
        let since = Instant::now();
        wait::soon("the backup is current", || {
            let elapsed = since.elapsed().as_secs_f64();
            let metrics = broker.http_get("/metrics")?;
            let lines = metrics
                .lines()
                .filter(|line| line.starts_with("dohle_remote_backup_age_seconds"));
            let ages = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            Ok(ages.filter(|age| *age < elapsed).count() == 3)
        })?;
    }
    Ok(())
}

/// Returns a broker with a complete backup, and the driver that keeps a transaction open.
fn original(store: &Store) -> Result<(Broker, Driver)> {
    let mut broker = node(store)?;
    broker.set(&format!(
        "scram.first.users=SCRAM-SHA-256=[name=alice,password={SECRET}]"
    ));
    broker.launch()?;
    run(
        &broker,
        "topics create events --partitions 1 --config remote.storage.enable=true --config internal.segment.bytes=1024",
    )?;
    run(
        &broker,
        "topics create table --partitions 1 --config cleanup.policy=compact",
    )?;
    run(&broker, "topics create local --partitions 1")?;
    for number in 0..PLAIN_RECORDS {
        run(&broker, &format!("produce events {}", value(number)))?;
    }
    run(&broker, "produce table --key bird jackdaw")?;
    run(&broker, "produce local kept")?;
    run(
        &broker,
        "groups reset readers --topic events --topic local --to end --yes",
    )?;
    let option = "listener.name.plaintext.ssl.key.password";
    let error = requests::set_broker_config(&broker.address, 1, option, SECRET, wait::SOON)?;
    ensure!(error == 0, "setting {option} failed with error {error}");
    let client = CLIENTS
        .iter()
        .find(|client| client.name == "rdkafka")
        .context("no rdkafka client")?;
    let mut driver = client.new_driver(&crate::paths::unique("restore"), &broker.address)?;
    driver.call(
        "txn_open",
        json!({"producer": "p", "id": "p", "timeout_ms": 600_000}),
    )?;
    // "yes", "no" and "open".
    transact(&mut driver, "eWVz", Some(true))?;
    transact(&mut driver, "bm8=", Some(false))?;
    transact(&mut driver, "b3Blbg==", None)?;
    wait::soon("a segment is tiered", || {
        let objects = store.objects().unwrap_or_default();
        Ok(objects.iter().any(|(key, _)| key.ends_with(".root")))
    })?;
    wait_for_backup(&broker)?;
    Ok((broker, driver))
}

fn json_lines(text: &str) -> Result<Vec<Value>> {
    text.lines()
        .map(|line| Ok(serde_json::from_str(line)?))
        .collect()
}

/// The open transaction is invisible, and does not block later records.
fn check_events(broker: &Broker) -> Result<()> {
    run(broker, "produce events later")?;
    let mut expected: Vec<String> = (0..PLAIN_RECORDS).map(value).collect();
    expected.extend(["yes", "later"].map(str::to_owned));
    let read = run(broker, "consume events --committed --raw")?;
    ensure!(
        read.lines().eq(expected.iter().map(String::as_str)),
        "{read}"
    );
    Ok(())
}

fn committed_offsets(broker: &Broker) -> Result<Vec<Value>> {
    let rows = wait::until("the group is loaded", wait::SOON, || {
        Ok(run(broker, "groups describe readers --json").ok())
    })?;
    Ok(json_lines(&rows)?
        .iter()
        .filter(|row| row["committed"].is_number())
        .map(|row| json!([row["topic"], row["committed"]]))
        .collect())
}

fn check_no_secret(store: &Store) -> Result<()> {
    let options = store.broker_options();
    let folder = options
        .iter()
        .find_map(|(_, value)| value.strip_prefix("file://"))
        .context("no folder")?;
    for (key, _) in store.objects()? {
        let content = fs::read(Path::new(folder).join(&key))?;
        ensure!(
            !String::from_utf8_lossy(&content).contains(SECRET),
            "{key} contains a secret"
        );
    }
    Ok(())
}

/// Writes a record as an idempotent producer.
fn produce_as(broker: &Broker, producer: i64, sequence: i32) -> Result<()> {
    let record = json!({"key": "k", "value": "v", "timestamp": "now"});
    let batch = json!({"records": [record], "producer_id": producer, "base_sequence": sequence});
    let topic = json!({"name": "accounts", "partition_data": [{"records": batch}]});
    let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": [topic]});
    spoken::settled(&broker.address, "Produce", 9, &request).map(drop)
}

fn whole_cluster(_shared: &str) -> Result<()> {
    let store = Store::folder()?;
    let (mut lost, driver) = original(&store)?;
    let (_, old_producer) = requests::new_producer_id(&lost.address, wait::SOON)?;
    run(
        &lost,
        "topics create accounts --partitions 1 --config cleanup.policy=compact",
    )?;
    produce_as(&lost, old_producer, 0)?;
    wait_for_backup(&lost)?;
    lost.end_anyhow(Signal::KILL)?;
    driver.kill();
    check_no_secret(&store)?;

    let mut restored = node(&store)?;
    let report = restored.command(&["restore", "--dry-run"])?;
    for expected in [
        "group offsets",
        "tiered topics",
        "user alice",
        "scram.first.users",
        "last heartbeat",
        "ssl.key.password",
    ] {
        ensure!(report.contains(expected), "{expected}: {report}");
    }
    ensure!(
        !restored.data_dir().exists(),
        "the dry run created the log directory"
    );
    let report =
        json_lines(&restored.command(&["restore", "--take-over", "--force", "--json"])?)?;
    let is_summary =
        |row: &Value| row["aborted_transactions"] == 1 && row["lowered_group_offsets"] == 0;
    ensure!(report.iter().any(is_summary), "{report:?}");
    restored.launch()?;
    check_events(&restored)?;
    let table = run(&restored, "consume table --raw")?;
    ensure!(table.trim() == "jackdaw", "{table}");
    let offsets = committed_offsets(&restored)?;
    ensure!(
        offsets == [json!(["events", PLAIN_RECORDS]), json!(["local", 1])],
        "{offsets:?}"
    );
    let producer = wait::until("a producer id is issued", wait::SOON, || {
        let (error, id) = requests::new_producer_id(&restored.address, wait::SOON)?;
        Ok((error == 0).then_some(id))
    })?;
    ensure!(
        producer > old_producer,
        "producer id {producer} after {old_producer}"
    );
    // The running producer has written batches that the backup lacks.
    produce_as(&restored, old_producer, 5)?;
    ensure!(spoken::end(&restored.address, "accounts")? == 2);
    Ok(())
}

/// All brokers fail in the middle of the pipeline's transactions. Cuts must complete although each transaction ends with a trim.
fn exactly_once_pipeline(_shared: &str) -> Result<()> {
    let store = Store::folder()?;
    let options = store.broker_options().into_iter();
    let options = Vec::from_iter(options.map(|(name, value)| format!("{name}={value}")));
    let mut options = Vec::from_iter(options.iter().map(String::as_str));
    options.extend([
        "remote.log.backup.interval.ms=500",
        "remote.log.manager.task.interval.ms=50",
        "log.cleaner.backoff.ms=100",
        "offsets.topic.num.partitions=2",
        "transaction.state.log.num.partitions=3",
    ]);
    let cluster = Cluster::start(3, &options)?;
    cluster.wait_until_whole()?;
    let bootstrap = [1, 2, 3].map(|node| cluster.address(node));
    for name in pipeline::TOPICS {
        let line = format!(
            "{} --bootstrap-server {}",
            pipeline::creation(name),
            bootstrap[0]
        );
        process::run(Command::new(binary::dohle()?).args(line.split(' ')))?;
    }
    Pipeline::run(&bootstrap, 1, |pipeline| {
        pipeline.wait_for_cut(&cluster)?;
        pipeline.wait_for_commits(rand::random_range(0..30))?;
        cluster.kill_all()
    })?;
    let mut restored = node(&store)?;
    let report = restored.command(&["restore", "--newest", "--dry-run", "--json"])?;
    ensure!(report.contains("ignores the consistent cut"), "{report}");
    let report = restored.command(&["restore"])?;
    ensure!(report.contains("up to the consistent cut"), "{report}");
    restored.launch()?;
    pipeline::check_restored(&restored.address)
}

/// The store's URL is the only option, and the store has a directory of another program.
fn one_setting(_shared: &str) -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let foreign = bucket.path().join("lost+found/backup");
    fs::create_dir_all(&foreign)?;
    // Nobody can list this, not even root.
    std::os::unix::fs::symlink("metadata", foreign.join("metadata"))?;
    let url = format!("remote.log.storage.url=file://{}", bucket.path().display());
    let node = || {
        Broker::unstarted(&[
            &url,
            "remote.log.backup.interval.ms=200",
            "log.deletion.grace.ms=0",
            "log.retention.check.interval.ms=100",
        ])
    };
    let has_text = |text: &str| -> Result<bool> {
        let mut grep = Command::new("grep");
        Ok(grep
            .args(["-rqs", text])
            .arg(bucket.path())
            .status()?
            .success())
    };
    let mut lost = node()?;
    lost.launch()?;
    run(
        &lost,
        "topics create cache --partitions 1 --config remote.backup.enable=false",
    )?;
    for topic in ["orders", "expiring"] {
        run(&lost, &format!("topics create {topic} --partitions 1"))?;
    }
    run(&lost, "produce expiring old-record")?;
    wait::soon("the record is in the bucket", || has_text("old-record"))?;
    run(&lost, "configs set topic/expiring retention.ms=1ms --yes")?;
    wait::soon("the expired record leaves the bucket", || {
        // The previous generation stays until the next change.
        run(&lost, "produce cache omitted-record")?;
        Ok(!has_text("old-record")?)
    })?;
    run(&lost, "produce orders first")?;
    wait_for_backup(&lost)?;
    ensure!(!has_text("omitted-record")?);
    run(&lost, "topics restore orders --as copy")?;
    ensure!(run(&lost, "consume copy --raw")?.trim() == "first");
    run(&lost, "backup now")?;
    let end = spoken::end(&lost.address, "cache")?;
    lost.end_anyhow(Signal::KILL)?;

    let mut restored = node()?;
    let report = restored.command(&["restore"])?;
    ensure!(report.contains("topic cache is restored empty"), "{report}");
    restored.launch()?;
    ensure!(run(&restored, "consume copy --raw")?.trim() == "first");
    run(&restored, "produce orders second")?;
    ensure!(
        run(&restored, "consume orders --raw")?
            .lines()
            .eq(["first", "second"])
    );
    run(&restored, "produce cache new")?;
    ensure!(run(&restored, "consume cache --raw")?.trim() == "new");
    ensure!(spoken::end(&restored.address, "cache")? == end + 1);
    Ok(())
}

/// The copy does not depend on the original, which keeps running and then deletes the topic.
fn one_topic(_shared: &str) -> Result<()> {
    let store = Store::folder()?;
    let (running, driver) = original(&store)?;
    let (first, _) = store
        .objects()?
        .into_iter()
        .next()
        .context("the bucket is empty")?;
    let cluster = first.split('/').next().unwrap_or_default();
    let mut mistyped = node(&store)?;
    let missing = mistyped.data_dir().with_file_name("no-such-bucket");
    mistyped.set(&format!(
        "remote.log.storage.url=file://{}",
        missing.display()
    ));
    ensure!(mistyped.command(&["restore", "--dry-run"]).is_err());
    ensure!(!missing.exists(), "the dry run created the bucket");
    let mut copy = node(&store)?;
    let unknown = copy
        .command(&["restore", "--topic", "event"])
        .err()
        .context("an unknown topic was restored")?;
    ensure!(
        unknown.to_string().contains("topics events, local, table"),
        "{unknown}"
    );
    let refused = copy
        .command(&["restore", "--take-over"])
        .err()
        .context("a running cluster was taken over")?;
    ensure!(
        refused.to_string().contains("may still be running"),
        "{refused}"
    );
    copy.command(&["restore", "--topic", "events"])?;
    driver.kill();

    // The deleted topic's log start offset must not apply to the copy.
    run(&running, "topics truncate events --yes")?;
    run(&running, "topics delete events")?;
    let prefix = format!("{cluster}/events-");
    wait::until("the original segments are deleted", wait::SOON, || {
        let objects = store.objects().ok();
        Ok(objects.filter(|objects| objects.iter().all(|(key, _)| !key.starts_with(&prefix))))
    })?;
    copy.launch()?;
    check_events(&copy)?;
    ensure!(!requests::topics(&copy.address, wait::SOON)?.contains("table"));
    let offsets = committed_offsets(&copy)?;
    ensure!(offsets == [json!(["events", PLAIN_RECORDS])], "{offsets:?}");

    link(
        &running,
        &format!(
            "create restored --from {} --topics events --without-access",
            copy.address
        ),
    )?;
    link(&running, "promote restored")?;
    run(
        &running,
        "topics alter events --config remote.storage.enable=true",
    )?;
    let events = |broker| run(broker, "consume events --committed --raw");
    ensure!(
        events(&running)? == events(&copy)?,
        "the copy lacks records"
    );

    wait_for_backup(&copy)?;
    let ambiguous = node(&store)?
        .command(&["restore", "--dry-run"])
        .err()
        .context("a cluster was chosen")?;
    ensure!(ambiguous.to_string().contains(cluster), "{ambiguous}");
    Ok(())
}
