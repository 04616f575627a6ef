//! Client transactions that are committed, aborted, abandoned or fenced, or interrupted by killing the broker.

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Run, Test};
use crate::broker::Broker;
use crate::client::{CLIENTS, Client, Feature};
use crate::driver::Driver;
use crate::paths;
use crate::wire::{Blob, Incoming, Outgoing, PartitionOffset};

/// A transactional producer of a driver.
pub(super) struct Producer<'a> {
    pub(super) driver: &'a mut Driver,
    pub(super) name: &'static str,
    pub(super) id: String,
}

impl Producer<'_> {
    fn call(&mut self, op: &str, mut arguments: Value) -> Result<Value> {
        arguments["producer"] = json!(self.name);
        arguments["id"] = json!(self.id);
        self.driver.call(op, arguments)
    }

    pub(super) fn open(&mut self) -> Result<()> {
        self.call("txn_open", json!({})).map(drop)
    }

    pub(super) fn begin(&mut self) -> Result<()> {
        self.call("txn_begin", json!({})).map(drop)
    }

    pub(super) fn send(&mut self, topic: &str, values: &[&str]) -> Result<()> {
        let records: Vec<Outgoing> = values.iter().map(|value| record(value)).collect();
        self.call("txn_send", json!({"topic": topic, "records": records}))
            .map(drop)
    }

    /// Adds a group's offset to the transaction.
    pub(super) fn offset(&mut self, group: &str, topic: &str, offset: i64) -> Result<()> {
        let offsets = [(topic, 0, offset)];
        self.call("txn_offsets", json!({"group": group, "offsets": offsets}))
            .map(drop)
    }

    pub(super) fn end(&mut self, commit: bool) -> Result<()> {
        self.call("txn_end", json!({"commit": commit})).map(drop)
    }
}

fn record(value: &str) -> Outgoing {
    Outgoing::without_key(0, Some(value.into()))
}

/// The first `count` values of the topic's only partition.
pub(super) fn read(
    driver: &mut Driver,
    topic: &str,
    committed: bool,
    count: usize,
) -> Result<Vec<String>> {
    let request = json!({
        "topic": topic, "partition": 0, "offset": 0, "count": count, "timeout_ms": 30_000, "committed": committed,
    });
    let records: Vec<Incoming> = driver.get("consume", request, "records")?;
    let values = records.into_iter().map(|record| {
        let Blob(value) = record.value.context("a record without a value")?;
        Ok(String::from_utf8(value)?)
    });
    values.collect()
}

/// Only committed records are read, offsets commit with their transaction, and an older producer is fenced.
fn commit_abort_and_fence(run: &mut Run<'_>) -> Result<()> {
    let topic = run.create_topic("transactions", 1)?;
    let (id, group) = (paths::unique("id"), paths::unique("in-transaction"));
    let mut elder = Producer {
        driver: run.driver,
        name: "elder",
        id: id.clone(),
    };
    elder.open()?;
    for (values, commit) in [(&["a1", "a2"][..], true), (&["b1"], false), (&["c1"], true)] {
        elder.begin()?;
        elder.send(&topic, values)?;
        let offset = i64::from(values[0].as_bytes()[0]);
        elder.offset(&group, &topic, offset)?;
        elder.end(commit)?;
    }
    let all = read(run.driver, &topic, false, 4)?;
    ensure!(all == ["a1", "a2", "b1", "c1"], "uncommitted: {all:?}");
    let committed = read(run.driver, &topic, true, 3)?;
    ensure!(committed == ["a1", "a2", "c1"], "committed: {committed:?}");

    // A new producer with the same transactional id aborts the open transaction and fences the old producer.
    let mut elder = Producer {
        driver: run.driver,
        name: "elder",
        id: id.clone(),
    };
    elder.begin()?;
    elder.send(&topic, &["late"])?;
    let mut younger = Producer {
        driver: run.driver,
        name: "younger",
        id: id.clone(),
    };
    younger.open()?;
    younger.begin()?;
    younger.send(&topic, &["d1"])?;
    younger.end(true)?;
    let mut elder = Producer {
        driver: run.driver,
        name: "elder",
        id,
    };
    ensure!(elder.end(true).is_err(), "a fenced producer has committed");
    let committed = read(run.driver, &topic, true, 4)?;
    ensure!(committed == ["a1", "a2", "c1", "d1"], "{committed:?}");
    let request = json!({"group": group, "topic": topic});
    let offsets: Vec<PartitionOffset> = run.driver.get("committed", request, "offsets")?;
    let wanted = [(topic, 0, i64::from(b'c'))];
    ensure!(offsets == wanted, "offsets: {offsets:?}");
    for name in ["elder", "younger"] {
        run.driver.call("txn_close", json!({"producer": name}))?;
    }
    Ok(())
}

/// Transactions stay atomic when the broker is killed between any two steps.
fn killed_in_the_middle(client: &'static Client) -> Result<()> {
    let mut broker = Broker::start(&[])?;
    let mut driver = client.new_driver("transactions", &broker.address)?;
    let topic = "killed";
    driver.call("create_topic", json!({"topic": topic, "partitions": 1}))?;
    let mut producer = Producer {
        driver: &mut driver,
        name: "p",
        id: "tx".to_owned(),
    };
    producer.open()?;
    let (mut all, mut committed) = (Vec::new(), Vec::new());
    // The four kill points: at the start, after the first records, after the last records, and after the transaction ends.
    for round in 0..8 {
        let (killed_after, commit) = (round / 2, round % 2 == 0);
        let values = [format!("{round}-first"), format!("{round}-last")];
        let mut kill = |step| match step == killed_after {
            true => broker.end(Signal::KILL).and_then(|_| broker.launch()),
            false => Ok(()),
        };
        producer.begin()?;
        kill(0)?;
        producer.send(topic, &[&values[0]])?;
        kill(1)?;
        producer.send(topic, &[&values[1]])?;
        kill(2)?;
        producer.end(commit)?;
        kill(3)?;
        if commit {
            committed.extend(values.clone());
        }
        all.extend(values);
    }
    producer.begin()?;
    producer.send(topic, &["end"])?;
    producer.end(true)?;
    for (only_committed, mut wanted) in [(false, all), (true, committed)] {
        wanted.push("end".to_owned());
        let found = read(&mut driver, topic, only_committed, wanted.len())?;
        ensure!(found == wanted, "committed: {only_committed}: {found:?}");
    }
    Ok(())
}

pub fn listed() -> Vec<Test> {
    let clients = CLIENTS.iter();
    let mut tests: Vec<Test> = clients
        .filter(|client| client.has(Feature::Transactions))
        .map(|client| super::of_client(client, "transactions", commit_abort_and_fence))
        .collect();
    for client in CLIENTS.iter().filter(|client| client.name == "java-4.4.0") {
        let name = "dohle::transactions_are_whole_whenever_the_broker_is_killed";
        let test = Test::new(name, |_| killed_in_the_middle(client));
        tests.push(test.needs(client.needs).ours_only());
    }
    tests
}
