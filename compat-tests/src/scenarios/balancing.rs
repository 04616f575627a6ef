//! Balancing by bytes and traffic. The results are read from the brokers' metrics and disks, not from the balancer's own estimates.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::ports::free_port;
use dohle_testkit::{http, wait};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::Value;

use super::Test;
use super::log_dirs::Mount;
use super::replication::create_with;
use super::spreading::dohle;
use crate::broker::Broker;
use crate::ensemble::{Cluster, Nodes as _};
use crate::paths;

const TOPIC: &str = "skewed";
const SMALL_DISK: [&str; 4] = [
    "auto.rebalance.window.ms=10000",
    "auto.rebalance.disk.percent=50",
    "log.segment.delete.delay.ms=100",
    "log.durable.journal.bytes=1048576",
];

pub fn listed() -> Vec<Test> {
    let mut tests = vec![Test::new(
        "balancing::a_new_broker_gets_its_share_of_bytes_and_traffic",
        new_broker,
    )];
    let probe = Mount::new(&paths::unique("probe"));
    for (name, scenario) in [
        (
            "balancing::a_filling_disk_is_relieved_by_another_broker",
            filling_broker as fn(&str) -> Result<()>,
        ),
        (
            "balancing::log_directories_are_used_by_size_and_relieve_each_other",
            filling_directory,
        ),
    ] {
        let forbidden = probe
            .as_ref()
            .err()
            .map(|error| format!("no file system can be mounted here ({error:#})"));
        tests.push(Test {
            forbidden,
            ..Test::new(name, scenario)
        });
    }
    tests.into_iter().map(Test::ours_only).collect()
}

fn producer(bootstrap: &str) -> Result<BaseProducer> {
    Ok(ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("enable.idempotence", "true")
        .create()?)
}

/// Writes one record of the given size to each partition.
fn produce(producer: &BaseProducer, sizes: impl IntoIterator<Item = (i32, usize)>) -> Result<()> {
    for (partition, bytes) in sizes {
        let value = vec![b'x'; bytes];
        let record = BaseRecord::<(), [u8]>::to(TOPIC)
            .partition(partition)
            .payload(&value);
        producer.send(record).map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(wait::SOON)?)
}

fn get(http: &str, path: &str) -> Result<String> {
    Ok(http::call(http, &format!("GET {path}"), "", "", wait::SOON)?.1)
}

fn metric(http: &str, name: &str) -> Result<f64> {
    let page = get(http, "/metrics")?;
    let lines = page
        .lines()
        .filter(|line| line.split(['{', ' ']).next() == Some(name));
    lines
        .map(|line| {
            Ok(line
                .rsplit(' ')
                .next()
                .context("no value")?
                .parse::<f64>()?)
        })
        .sum()
}

fn is_even(values: &[f64]) -> bool {
    let mean = values.iter().sum::<f64>() / values.len() as f64;
    values.iter().all(|value| (value / mean - 1.0).abs() <= 0.1)
}

fn new_broker(_shared: &str) -> Result<()> {
    // The controller is dedicated, so it knows the sizes only from reports.
    let cluster = Cluster::start_apart(
        3,
        1,
        &[
            "auto.rebalance.partitions.at.once=20",
            "leader.imbalance.check.interval.seconds=1",
        ],
    )?;
    cluster.wait_until_whole()?;
    create_with(&cluster.bootstrap(), TOPIC, 60, 3)?;
    let producer = producer(&cluster.bootstrap())?;
    let round = |scale: usize| {
        produce(
            &producer,
            (0..60).map(|partition| (partition, scale * (1 + partition as usize).pow(3) / 20)),
        )
    };
    round(80)?;
    dohle(&cluster, &["balance", "--pause"])?;
    let new = cluster.join(9, free_port()?, &[])?;
    let brokers = [
        cluster.http(1),
        cluster.http(2),
        cluster.http(3),
        new.http_address()?.to_owned(),
    ];
    let each = |name| {
        brokers
            .iter()
            .map(|http| metric(http, name))
            .collect::<Result<Vec<f64>>>()
    };
    let status = || -> Result<Value> { Ok(serde_json::from_str(&get(&brokers[0], "/balance")?)?) };

    let planned = wait::until("the plan is shown", wait::SOON, || {
        Ok(status()?["plan"]["total_bytes"].as_f64())
    })?;
    for shown in [
        dohle(&cluster, &["balance"])?,
        get(&brokers[0], "/console/balance")?,
    ] {
        ensure!(
            [
                "is due because a broker joined",
                TOPIC,
                "disk use",
                "pending"
            ]
            .iter()
            .all(|text| shown.contains(text)),
            "{shown}"
        );
    }
    let before = each("dohle_log_size_bytes")?;
    let necessary = before.iter().sum::<f64>() / 4.0;
    ensure!(
        before[3] == 0.0 && planned <= 1.3 * necessary,
        "{planned} bytes planned for {before:?}"
    );

    dohle(&cluster, &["balance", "--resume"])?;
    let (mut sizes, mut traffic) = (Vec::new(), Vec::new());
    let balanced = wait::until("bytes and traffic are even", wait::SOON, || {
        if !status()?["plan"].is_null() {
            return Ok(None);
        }
        let before = each("dohle_topic_bytes_in_total")?;
        round(1)?;
        let after = each("dohle_topic_bytes_in_total")?;
        traffic = after
            .iter()
            .zip(before)
            .map(|(after, before)| after - before)
            .collect();
        sizes = each("dohle_log_size_bytes")?;
        Ok((is_even(&sizes) && is_even(&traffic)).then_some(()))
    });
    println!(
        "bytes {sizes:?}, traffic {traffic:?}, planned / necessary {:.2}",
        planned / necessary
    );
    balanced
}

fn partitions_in(dir: &Path) -> Vec<i32> {
    (0..24)
        .filter(|partition| dir.join(format!("{TOPIC}-{partition}")).exists())
        .collect()
}

/// Writes 36 MB to the partitions that start on a disk of 32 MiB. Waits for relief whenever the disk is half full.
fn overfill(broker: &Broker, disk: &Path) -> Result<()> {
    let (producer, partitions) = (producer(&broker.address)?, partitions_in(disk));
    for _ in 0..12 {
        produce(
            &producer,
            partitions
                .iter()
                .cycle()
                .take(12)
                .map(|partition| (*partition, 250_000)),
        )?;
        wait::soon("the disk is relieved", || {
            let space = rustix::fs::statvfs(disk)?;
            Ok(space.f_bavail > space.f_blocks / 2)
        })?;
    }
    ensure!(
        metric(
            broker.http_address()?,
            "dohle_log_dir_refused_appends_total"
        )? == 0.0
    );
    let records = broker.client_command(&["consume", TOPIC, "--raw"])?;
    ensure!(
        records.matches('x').count() == 36_000_000,
        "{} bytes were read",
        records.len()
    );
    Ok(())
}

fn filling_broker(_shared: &str) -> Result<()> {
    let disk = Mount::of_size(&paths::unique("filling"), 32)?;
    let other = Mount::of_size(&paths::unique("larger"), 160)?;
    let cluster = Cluster::start(1, &SMALL_DISK)?;
    cluster.wait_until_whole()?;
    let join = |id, disk: &Mount| {
        let dirs = format!("log.dirs={}", disk.0.display());
        cluster.join(id, free_port()?, &[&SMALL_DISK[..], &[&dirs]].concat())
    };
    let small = join(2, &disk)?;
    // The size of the first broker's disk is unknown, so that broker must not take part.
    dohle(&cluster, &["drain", "1"])?;
    let _large = join(3, &other)?;
    wait::until("the disks' sizes are known", wait::SOON, || {
        let status: Value = serde_json::from_str(&get(&cluster.http(1), "/balance")?)?;
        Ok(status["loads"].get(2).map(drop))
    })?;
    create_by_size(&small, &disk, &other)?;
    overfill(&small, &disk.0)
}

fn filling_directory(_shared: &str) -> Result<()> {
    let disk = Mount::of_size(&paths::unique("filling"), 32)?;
    let other = Mount::of_size(&paths::unique("larger"), 160)?;
    let dirs = format!("log.dirs={},{}", other.0.display(), disk.0.display());
    let broker = Broker::start(&[&SMALL_DISK[..], &[&dirs]].concat())?;
    create_by_size(&broker, &disk, &other)?;
    overfill(&broker, &disk.0)
}

/// Creates the topic, of which the small disk must get about a sixth.
fn create_by_size(broker: &Broker, small: &Mount, large: &Mount) -> Result<()> {
    create_with(&broker.address, TOPIC, 24, 1)?;
    let counts = wait::until("the logs exist", wait::SOON, || {
        let counts = [small, large].map(|disk| partitions_in(&disk.0).len());
        Ok((counts[0] + counts[1] == 24).then_some(counts))
    })?;
    ensure!((3..=5).contains(&counts[0]), "{counts:?}");
    Ok(())
}
