//! Switches topics between the two transports, and injects faults into the store of the transport objects.
//!
//! Brokers reach the store through a symbolic link. A moved directory could not always be moved back, because a broker's first upload creates it again.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::kafka::succeeded;
use dohle_testkit::requests::set_topic_option;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{Producer, Shared, Workload};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::eventually;
use crate::swarm::client::{Client, TIMEOUT};
use crate::swarm::cluster::Cluster;
use crate::swarm::node::files;
use crate::swarm::topics::{MIRRORED, PLAIN};

const LINK: &str = "zone-store";
const AVAILABLE: &str = "zone-store.data";
/// A regular file, so that every path below it is invalid.
const UNAVAILABLE: &str = "zone-store.down";

pub fn create_store(cluster: &Cluster) -> Result<()> {
    fs::create_dir_all(cluster.dir.join(AVAILABLE).join("bucket"))?;
    fs::write(cluster.dir.join(UNAVAILABLE), "")?;
    link_store(cluster, AVAILABLE)
}

fn link_store(cluster: &Cluster, target: &str) -> Result<()> {
    let new = cluster.dir.join("zone-store.new");
    symlink(target, &new)?;
    Ok(fs::rename(new, cluster.dir.join(LINK))?)
}

pub fn options(cluster: &Cluster) -> [String; 4] {
    [
        format!(
            "zone.bucket.url=file://{}/{LINK}/bucket",
            cluster.dir.display()
        ),
        "zone.bucket.interval.ms=10".to_owned(),
        "zone.bucket.timeout.ms=300".to_owned(),
        "zone.bucket.min.bytes.per.second=0".to_owned(),
    ]
}

fn objects(cluster: &Cluster) -> Vec<PathBuf> {
    files(&cluster.dir.join(AVAILABLE))
}

fn switch(client: &mut Client, topic: &str, transport: &str) -> Result<()> {
    let (code, message) = set_topic_option(
        &client.any_broker()?,
        topic,
        "replication.transport",
        transport,
        TIMEOUT,
    )?;
    succeeded(code).with_context(|| format!("{topic}: {message:?}"))
}

/// An object exists for milliseconds, so this function polls, and ignores objects that are already deleted.
fn damage_objects(cluster: &Cluster, random: &mut StdRng) {
    for _ in 0..200 {
        for object in objects(cluster) {
            let file = File::options().write(true).open(&object);
            let _ = match random.random_range(0..3) {
                0 => fs::remove_file(&object),
                1 => file.and_then(|file| file.set_len(40)),
                _ => file.and_then(|file| file.write_all_at(b"damage", 100)),
            };
        }
        thread::sleep(Duration::from_millis(1));
    }
}

pub struct Transports;

impl Workload for Transports {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        let cluster = &shared.cluster;
        match random.random_range(0..25) {
            0 => {
                cluster.note("  transport store outage");
                link_store(cluster, UNAVAILABLE)?;
                thread::sleep(Duration::from_millis(400));
                link_store(cluster, AVAILABLE)?;
            }
            1 => {
                cluster.note("  damaging transport objects");
                damage_objects(cluster, random);
            }
            _ => {}
        }
        let topics: Vec<_> = shared
            .topics
            .iter()
            .filter(|topic| topic.name != MIRRORED)
            .collect();
        let topic = topics.choose(random).context("no topic")?;
        switch(
            client,
            topic.name,
            if random.random_bool(0.8) {
                "bucket"
            } else {
                "direct"
            },
        )
    }
}

/// Checks that the bucket is used after the faults have ended, and that no object remains. The writing workloads must have stopped.
pub fn check(shared: &Shared) -> Result<()> {
    const DOWNLOADS: &str = "dohle_zone_bucket_requests_total{operation=\"get\"} ";
    let cluster = &shared.cluster;
    let downloads = || -> Result<f64> {
        let mut sum = 0.0;
        for node in 1..=cluster.nodes() {
            let metrics = cluster.http_get(node, "/metrics")?;
            let value = metrics
                .lines()
                .find_map(|line| line.strip_prefix(DOWNLOADS));
            sum += value.unwrap_or("0").parse::<f64>()?;
        }
        Ok(sum)
    };
    let (before, mut random) = (downloads()?, StdRng::seed_from_u64(cluster.plan.seed));
    eventually(shared, "the bucket transport is not used", || {
        let client = &mut cluster.zoned_client(&mut random);
        switch(client, PLAIN, "bucket")?;
        let mut producer = Producer::init(shared, client, None)?;
        let batch = producer.batch(shared, (PLAIN, 0), None, &mut random)?;
        producer.send(shared, client, &batch)?;
        ensure!(
            cluster.replication_factor() == 1 || downloads()? > before,
            "no broker downloads an object"
        );
        Ok(())
    })?;
    eventually(shared, "transport objects are left behind", || {
        let remaining = objects(cluster);
        ensure!(remaining.is_empty(), "{remaining:?}");
        Ok(())
    })
}
