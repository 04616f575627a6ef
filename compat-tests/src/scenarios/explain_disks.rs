//! Fills a file system of 48 MiB. `dohle explain` must name the cause, and its advice must free the disk.

use anyhow::{Context as _, Result};
use dohle_testkit::ports::free_port;
use dohle_testkit::wait;
use serde_json::{Value, json};

use super::Test;
use super::explain::{Asker, DAY_MS, dated};
use super::log_dirs::Mount;
use crate::broker::Broker;
use crate::paths;

const CAUSE: &str = "% full: the largest topic is large";
const RECORD_BYTES: usize = 100_000;

pub fn listed() -> impl Iterator<Item = Test> {
    let obstacle = Mount::new(&paths::unique("probe")).err();
    let tests = [
        Test::new("dohle::explain_names_what_fills_a_disk", |_| other_files()),
        Test::new("dohle::explain_frees_a_disk_of_old_records", |_| {
            old_records()
        }),
        Test::new("dohle::explain_frees_a_disk_of_new_records", |_| {
            new_records()
        }),
        Test::new("dohle::explain_frees_a_disk_of_compacted_records", |_| {
            compacted_records()
        }),
    ];
    tests.into_iter().map(move |mut test| {
        let reason = |error| format!("no file system can be mounted here ({error:#})");
        test.forbidden = obstacle.as_ref().map(reason);
        test
    })
}

/// Broker 1 has the small disk.
struct Scene {
    asker: Asker,
    broker: Broker,
    /// The options of all brokers.
    options: Vec<String>,
    mount: Mount,
}

fn start(options: &[String], own: &str) -> Result<Broker> {
    Broker::start(&Vec::from_iter(
        options.iter().map(String::as_str).chain([own]),
    ))
}

impl Scene {
    fn new() -> Result<Self> {
        let mount = Mount::new(&paths::unique("explain"))?;
        let options = format!(
            "ensemble.voters=1@127.0.0.1:{} log.dirs.min.free.bytes=1048576 log.durable.acks=false log.retention.check.interval.ms=200 \
             log.segment.delete.delay.ms=200 auto.rebalance.enable=false auto.rebalance.disk.percent=100",
            free_port()?
        );
        let options = Vec::from_iter(options.split(' ').map(str::to_owned));
        let broker = start(
            &options,
            &format!("log.dirs={}", mount.0.join("data").display()),
        )?;
        let asker = Asker {
            address: broker.address.clone(),
        };
        asker.hears("disk", "no disk is nearly full")?;
        Ok(Self {
            asker,
            broker,
            options,
            mount,
        })
    }

    fn room(&self) -> Result<usize> {
        let dirs: Value = serde_json::from_str(&self.broker.http_get("/brokers")?)?;
        let free = dirs[0]["disks"][0]["free_bytes"].as_u64();
        Ok(usize::try_from(free.context("no free bytes")?)? - (5 << 20))
    }

    /// Creates the topic, and fills the disk with records of this age, which have different keys.
    fn fill(&self, policy: &str, age_ms: i64) -> Result<()> {
        let creation = format!(
            "topics create large --partitions 1 --replicas 1 --config cleanup.policy={policy}"
        );
        self.asker.types(&creation)?;
        let mut record: Value = serde_json::from_str(&dated(&"x".repeat(RECORD_BYTES), age_ms)?)?;
        let lines = String::from_iter((0..self.room()? / RECORD_BYTES).map(|key| {
            record["key"] = json!(key.to_string());
            format!("{record}\n")
        }));
        self.asker
            .types_with("produce large --json --keep-timestamps", &lines)?;
        self.asker.hears("", CAUSE)
    }

    fn move_to_new_broker(&self) -> Result<()> {
        let _second = start(&self.options, "node.id=2")?;
        let command = self.asker.advised("disk", CAUSE, "reassign move")?;
        let command = command.replace("BROKERS", "2");
        wait::eventually(&command, || self.asker.types(&command))?;
        self.await_free_disk()
    }

    /// Kept files would fill the disk under another cause.
    fn await_free_disk(&self) -> Result<()> {
        self.asker.await_end("disk", "on broker 1 is")
    }
}

fn other_files() -> Result<()> {
    let scene = Scene::new()?;
    let other = scene.mount.0.join("other");
    std::fs::write(&other, vec![1; scene.room()?])?;
    let cause = "the disk of…% full…is used by files other than partition logs";
    scene.asker.hears("disk", cause)?;
    std::fs::remove_file(other)?;
    scene.await_free_disk()
}

fn old_records() -> Result<()> {
    let scene = Scene::new()?;
    scene.fill("delete", 5 * DAY_MS)?;
    let command = scene.asker.advised("disk", CAUSE, "configs set")?;
    scene.asker.types(&format!("{command} --yes"))?;
    scene.await_free_disk()
}

fn new_records() -> Result<()> {
    let scene = Scene::new()?;
    scene.fill("delete", 0)?;
    scene.move_to_new_broker()
}

fn compacted_records() -> Result<()> {
    let scene = Scene::new()?;
    scene.fill("compact", 0)?;
    scene.move_to_new_broker()
}
