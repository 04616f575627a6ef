//! Tests with `kafka-reassign-partitions` on large partitions: throttling, listing, canceling and changing a reassignment in progress.

use std::fmt::Display;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use serde_json::json;
use tempfile::NamedTempFile;

use super::Test;
use super::replication::{create_with, partitions, replicas_are_equal};
use super::tools::{NEEDS, at};
use crate::ensemble::{Cluster, Nodes as _};
use crate::tools::{CONFIGS, PRODUCER_PERF, REASSIGN_PARTITIONS, TOPICS, ok, run};
use crate::workers::{Protocol, Workers, feed};

/// The size of the topic, in records of 1,000 bytes.
const RECORDS: usize = 16_000;
/// The replication throttle, in bytes per second.
const THROTTLE: u64 = 1_000_000;

pub fn listed() -> Vec<Test> {
    vec![
        Test::new("kafka-tools::a_throttled_reassignment", throttled)
            .needs(NEEDS)
            .ours_only(),
        Test::new(
            "kafka-tools::a_single_copy_gets_more_under_a_producer",
            grown,
        )
        .needs(NEEDS)
        .ours_only(),
    ]
}

fn throttled(_shared: &str) -> Result<()> {
    let cluster = Cluster::start(3, &["auto.rebalance.enable=false"])?;
    cluster.wait_until_whole()?;
    let address = cluster.bootstrap();
    let args = ["--create", "--topic", "big", "--replica-assignment", "1:2"];
    ok(TOPICS, &at(&address, &args), "")?;
    produce(&address, RECORDS)?;

    let tool = Tool { address: &address };
    let (_file, to_3) = plan(&[1, 3])?;
    let throttle = THROTTLE.to_string();
    let with = ["--throttle", &throttle];
    let told = tool.ok("--execute", &to_3, &with)?;
    let started = Instant::now();
    says(
        &told,
        "The inter-broker throttle limit was set to 1000000 B/s",
    )?;
    says(
        &told,
        "Successfully started partition reassignment for big-0",
    )?;

    // During the reassignment, in-sync replicas are not throttled, although their topic is.
    produce(&address, 100)?;
    let told = ok(REASSIGN_PARTITIONS, &at(&address, &["--list"]), "")?;
    says(&told, "big-0: replicas: 1,3,2. adding: 3. removing: 2.")?;
    let told = tool.ok("--verify", &to_3, &[])?;
    says(
        &told,
        "Reassignment of partition big-0 is still in progress.",
    )?;
    let (_other, to_2) = plan(&[2, 3])?;
    let refused = tool.run("--execute", &to_2, &[])?;
    ensure!(refused.exit != 0, "{}", refused.stdout);
    says(&refused.stdout, "there is an existing partition assignment")?;
    let copied = wait::until("the quota has been used", wait::SOON, || {
        let copied = fetched(&cluster, 3)?;
        Ok((copied > 3 * THROTTLE).then_some(copied))
    })?;
    // Allow for a 1 MB fetch at the end of the quota window.
    let most = (started.elapsed() + Duration::from_secs(2)).as_secs_f64() * THROTTLE as f64;
    ensure!(copied as f64 <= most, "{copied} bytes, at most {most}");

    let told = tool.ok("--cancel", &to_3, &["--preserve-throttles"])?;
    says(
        &told,
        "Successfully cancelled partition reassignment for: big-0",
    )?;
    ensure!(
        replicas(&address)?.contains("Replicas: 1,2\t"),
        "{}",
        replicas(&address)?
    );
    let told = ok(REASSIGN_PARTITIONS, &at(&address, &["--list"]), "")?;
    says(&told, "No partition reassignments found.")?;

    // Start another reassignment, then change its target and raise its throttle while it runs.
    tool.ok("--execute", &to_3, &with)?;
    let faster = ["--additional", "--throttle", "500000000"];
    let told = tool.ok("--execute", &to_2, &faster)?;
    says(
        &told,
        "The inter-broker throttle limit was set to 500000000 B/s",
    )?;
    wait::soon("the partition has moved", || {
        let told = tool.ok("--verify", &to_2, &[])?;
        let done = told.contains("Reassignment of partition big-0 is completed.");
        Ok(done && told.contains("Clearing broker-level throttles"))
    })?;
    ensure!(
        replicas(&address)?.contains("Replicas: 2,3\t"),
        "{}",
        replicas(&address)?
    );
    for (kind, name) in [("topics", "big"), ("brokers", "1"), ("brokers", "3")] {
        let args = ["--describe", "--entity-type", kind, "--entity-name", name];
        let told = ok(CONFIGS, &at(&address, &args), "")?;
        ensure!(!told.contains("throttled"), "{told}");
    }
    Ok(())
}

/// Two partitions grow from one replica to three, while a producer writes with `acks=all` and a group reads.
fn grown(_shared: &str) -> Result<()> {
    const RECORDS: usize = 30_000;
    let cluster = Cluster::start(3, &["auto.rebalance.enable=false"])?;
    cluster.wait_until_whole()?;
    let address = cluster.bootstrap();
    create_with(&address, "single", 2, 1)?;
    let mut readers = Workers::new(&address, "single", "readers".to_owned());
    readers.open(Protocol::Consumer)?;
    std::thread::scope(|scope| {
        let feeding = scope.spawn(|| feed(&address, "single", 2, RECORDS, 5_000));
        let grown = readers
            .wait_for(1, wait::SOON)
            .and_then(|()| grow(&address));
        let fed = feeding.join().expect("the producer's thread");
        grown.and(fed)
    })?;
    readers.wait_for(RECORDS, wait::SOON)?;
    readers.close()?;
    readers.check(RECORDS)?;
    replicas_are_equal(&cluster, "single", 2)
}

fn grow(address: &str) -> Result<()> {
    let all = partitions(address, "single")?;
    let moves = all.iter().enumerate().map(|(partition, (leader, _))| {
        let others = (1..=3).filter(|node| node != leader);
        let replicas: Vec<i32> = [*leader].into_iter().chain(others).collect();
        json!({"topic": "single", "partition": partition, "replicas": replicas})
    });
    let (_file, plan) = in_file(moves.collect())?;
    let tool = Tool { address };
    tool.ok("--execute", &plan, &[])?;
    wait::soon("there are three copies", || {
        let told = tool.ok("--verify", &plan, &[])?;
        let done = |n| {
            told.contains(&format!(
                "Reassignment of partition single-{n} is completed."
            ))
        };
        Ok(done(0) && done(1))
    })?;
    let in_sync = partitions(address, "single")?;
    ensure!(in_sync.iter().all(|(_, isr)| *isr == 3), "{in_sync:?}");
    Ok(())
}

struct Tool<'a> {
    address: &'a str,
}

impl Tool<'_> {
    fn run(&self, how: &str, plan: &str, more: &[&str]) -> Result<crate::tools::Output> {
        let args = [&[how, "--reassignment-json-file", plan], more].concat();
        run(REASSIGN_PARTITIONS, &at(self.address, &args), "")
    }

    fn ok(&self, how: &str, plan: &str, more: &[&str]) -> Result<String> {
        let told = self.run(how, plan, more)?;
        ensure!(told.exit == 0, "{how}: {}{}", told.stdout, told.stderr);
        Ok(told.stdout)
    }
}

fn says(told: &str, what: impl Display) -> Result<()> {
    ensure!(
        told.contains(&what.to_string()),
        "not {what:?}, but:\n{told}",
        what = what.to_string()
    );
    Ok(())
}

fn plan(replicas: &[i32]) -> Result<(NamedTempFile, String)> {
    in_file(vec![
        json!({"topic": "big", "partition": 0, "replicas": replicas}),
    ])
}

fn in_file(partitions: Vec<serde_json::Value>) -> Result<(NamedTempFile, String)> {
    let mut file = NamedTempFile::new()?;
    let plan = json!({"version": 1, "partitions": partitions});
    file.write_all(plan.to_string().as_bytes())?;
    let path = file.path().to_string_lossy().into_owned();
    Ok((file, path))
}

fn replicas(address: &str) -> Result<String> {
    ok(TOPICS, &at(address, &["--describe", "--topic", "big"]), "")
}

fn produce(address: &str, records: usize) -> Result<()> {
    let (server, records) = (format!("bootstrap.servers={address}"), records.to_string());
    let args = [
        "--topic",
        "big",
        "--record-size",
        "1000",
        "--throughput",
        "-1",
    ];
    let count = ["--num-records", &records];
    let properties = ["--command-property", &server, "acks=all"];
    let told = ok(
        PRODUCER_PERF,
        &[&args[..], &count, &properties].concat(),
        "",
    )?;
    says(&told, format_args!("{records} records sent"))
}

/// Bytes of throttled replicas that a node has fetched.
fn fetched(cluster: &Cluster, node: u16) -> Result<u64> {
    let metrics = cluster.http_get(node, "/metrics")?;
    let name = "dohle_throttled_replication_bytes_total{side=\"follower\"} ";
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix(name));
    Ok(value.context("no such metric")?.parse()?)
}
