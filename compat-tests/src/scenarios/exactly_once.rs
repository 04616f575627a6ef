//! A consume-transform-produce loop with three workers. Workers and brokers are killed, and each input must appear exactly once in the
//! output.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::Test;
use super::replication::{create, wait_until_in_sync};
use super::transactions_cluster::{TRANSACTIONS_ON_THREE, leader};
use crate::broker::Broker;
use crate::client::{CLIENTS, Client};
use crate::driver::Driver;
use crate::ensemble::{Cluster, Nodes as _};
use crate::wire::{Incoming, Outgoing};

const INPUTS: usize = 600;
const PARTITIONS: i32 = 3;
/// A dead worker's partitions are reassigned after this time.
const SESSION_MS: u32 = 1_000;

/// Copies the polled records and commits their offsets in one transaction. `dies_at` is the step at which the worker dies.
fn pass_on(driver: &mut Driver, worker: usize, dies_at: u32) -> Result<()> {
    let records: Vec<Incoming> = driver.get(
        "member_poll",
        json!({"member": "in", "timeout_ms": 200}),
        "records",
    )?;
    if records.is_empty() {
        return Ok(());
    }
    let mut step = 0;
    let mut ask = |op: &str, arguments: Value| {
        step += 1;
        ensure!(step != dies_at, "killed before {op}");
        driver.call(op, arguments).map(drop)
    };
    let producer = format!("worker-{worker}");
    let mut offsets: BTreeMap<i32, i64> = BTreeMap::new();
    let passed: Vec<Outgoing> = records
        .into_iter()
        .map(|record| {
            let next = offsets.entry(record.partition).or_default();
            *next = (*next).max(record.offset + 1);
            Outgoing::without_key(0, record.value)
        })
        .collect();
    let offsets: Vec<_> = offsets
        .into_iter()
        .map(|(p, offset)| ("in", p, offset))
        .collect();
    let named = json!({"producer": producer, "id": producer});
    let with = |more: Value| {
        let mut arguments = named.clone();
        if let (Some(all), Some(more)) = (arguments.as_object_mut(), more.as_object()) {
            all.extend(more.clone());
        }
        arguments
    };
    ask("txn_begin", with(json!({})))?;
    ask("txn_send", with(json!({"topic": "out", "records": passed})))?;
    ask(
        "txn_offsets",
        with(json!({"group": "workers", "member": "in", "offsets": offsets})),
    )?;
    ask("txn_end", with(json!({"commit": true})))
}

/// Runs one worker as a series of processes. Each is killed after an error or at a random step.
fn work(client: &'static Client, address: &str, worker: usize, is_done: &AtomicBool) -> usize {
    let mut random = StdRng::seed_from_u64(worker as u64);
    let mut lives = 0;
    while !is_done.load(Ordering::Relaxed) {
        lives += 1;
        let Ok(mut driver) = client.new_driver(&format!("worker-{worker}"), address) else {
            continue;
        };
        let id = format!("worker-{worker}");
        let group = json!({"member": "in", "group": "workers", "topics": ["in"], "session_timeout_ms": SESSION_MS});
        let opened = driver
            .call("txn_open", json!({"producer": id, "id": id}))
            .and_then(|_| driver.call("member_open", group));
        while opened.is_ok() && !is_done.load(Ordering::Relaxed) {
            // The worker always dies in its first transaction, and then in about one of ten.
            let dies_at = match lives {
                1 => worker as u32 + 2,
                _ => random.random_range(1..40),
            };
            if pass_on(&mut driver, worker, dies_at).is_err() {
                break;
            }
        }
        driver.kill();
    }
    lives
}

fn feed(driver: &mut Driver, from: usize, count: usize) -> Result<()> {
    let records: Vec<Outgoing> = (from..from + count)
        .map(|number| {
            Outgoing::without_key(
                number as i32 % PARTITIONS,
                Some(number.to_string().as_str().into()),
            )
        })
        .collect();
    let request = json!({"topic": "in", "idempotent": true, "records": records});
    driver.call("produce", request).map(drop)
}

fn committed(driver: &mut Driver, count: usize, timeout_ms: u32) -> Result<Vec<Incoming>> {
    let request = json!({
        "topic": "out", "partition": 0, "offset": 0, "count": count, "timeout_ms": timeout_ms, "committed": true,
    });
    driver.get("consume", request, "records")
}

/// Feeds three workers, injects a fault after each batch of input, and counts the output.
fn every_input_once(
    client: &'static Client,
    bootstrap: &str,
    mut disturb: impl FnMut(usize) -> Result<()>,
) -> Result<()> {
    const ROUNDS: usize = 4;
    let mut driver = client.new_driver("feeder", bootstrap)?;
    let (is_done, lives) = (AtomicBool::new(false), AtomicUsize::new(0));
    let outcome = thread::scope(|scope| {
        for worker in 0..3 {
            let (is_done, lives) = (&is_done, &lives);
            scope.spawn(move || {
                let lived = work(client, bootstrap, worker, is_done);
                lives.fetch_add(lived, Ordering::Relaxed);
            });
        }
        let mut see_through = || -> Result<Vec<Incoming>> {
            for round in 0..ROUNDS {
                feed(&mut driver, round * INPUTS / ROUNDS, INPUTS / ROUNDS)?;
                thread::sleep(Duration::from_millis(1_500));
                disturb(round)?;
            }
            committed(&mut driver, INPUTS, 60_000)
        };
        let outcome = see_through();
        is_done.store(true, Ordering::Relaxed);
        outcome
    });
    let passed = outcome?;
    let more = committed(&mut driver, INPUTS + 1, 2_000)?;
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for record in &more {
        let value = record.value.as_ref().context("a record without a value")?;
        *seen.entry(String::from_utf8(value.0.clone())?).or_default() += 1;
    }
    ensure!(
        passed.len() == INPUTS && more.len() == INPUTS && seen.len() == INPUTS,
        "of {INPUTS} inputs {} came out in time, then {}, {} of them different; again: {:?}",
        passed.len(),
        more.len(),
        seen.len(),
        seen.iter()
            .filter(|(_, times)| **times > 1)
            .collect::<Vec<_>>(),
    );
    ensure!(lives.into_inner() > 3, "no worker was killed");
    Ok(())
}

fn broker_killed(client: &'static Client) -> Result<()> {
    let mut broker = Broker::start(&["group.min.session.timeout.ms=500"])?;
    let address = broker.address.clone();
    let mut driver = client.new_driver("creates-topics", &address)?;
    for (topic, partitions) in [("in", PARTITIONS), ("out", 1)] {
        driver.call(
            "create_topic",
            json!({"topic": topic, "partitions": partitions}),
        )?;
    }
    every_input_once(client, &address, |_| {
        broker.end(Signal::KILL)?;
        broker.launch()
    })
}

/// The same scenario on three nodes. Kills the transaction coordinator, the group coordinator and the leader of the output topic in turn. The last
/// node hands over its leaderships and stops cleanly.
fn nodes_killed(client: &'static Client) -> Result<()> {
    let cluster = Cluster::start(3, &TRANSACTIONS_ON_THREE)?;
    cluster.wait_until_whole()?;
    let bootstrap = cluster.bootstrap();
    create(&bootstrap, "in", PARTITIONS)?;
    create(&bootstrap, "out", 1)?;
    let topics = ["in", "out", "__consumer_offsets", "__transaction_state"];
    every_input_once(client, &bootstrap, |round| {
        for topic in topics {
            wait_until_in_sync(&cluster, topic)?;
        }
        let topic = ["__transaction_state", "__consumer_offsets", "out", "out"][round];
        let leader = leader(&bootstrap, topic)?;
        if round < 3 {
            cluster.kill(leader)?;
            thread::sleep(Duration::from_millis(700));
        }
        cluster.restart(leader)
    })
}

pub fn listed() -> Vec<Test> {
    let mut tests = Vec::new();
    for client in CLIENTS.iter().filter(|client| client.name == "rdkafka") {
        let name = "dohle::a_loop_of_three_workers_is_exactly_once";
        tests.push(Test::new(name, |_| broker_killed(client)).ours_only());
        let name = "cluster::a_loop_of_three_workers_is_exactly_once";
        tests.push(Test::new(name, |_| nodes_killed(client)).ours_only());
    }
    tests
}
