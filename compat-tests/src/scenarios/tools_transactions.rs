//! Tests with `kafka-transactions`: finding open transactions and ending them.

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait;
use serde_json::json;

use super::tools::{at, create};
use crate::client::CLIENTS;
use crate::driver::Driver;
use crate::paths;
use crate::tools::{TRANSACTIONS, ok};

fn begin(driver: &mut Driver, id: &str, topic: &str) -> Result<()> {
    let producer = json!({"producer": id, "id": id});
    driver.call("txn_open", producer.clone())?;
    driver.call("txn_begin", producer)?;
    let records = [json!({"partition": 0, "key": null, "value": "eA==", "timestamp": null})];
    let request = json!({"producer": id, "topic": topic, "records": records});
    driver.call("txn_send", request).map(drop)
}

pub(super) fn transactions(address: &str) -> Result<()> {
    let client = CLIENTS.iter().find(|client| client.name == "rdkafka");
    let client = client.context("no such client")?;
    let mut driver = client.new_driver("kafka-transactions", address)?;
    let topic = create(address, "tool-transactions", "1")?;
    let tool = |args: &[&str]| ok(TRANSACTIONS, &at(address, args), "");
    let id = paths::unique("open");
    begin(&mut driver, &id, &topic)?;

    let line = |text: &str, word: &str| -> Option<Vec<String>> {
        let line = text.lines().find(|line| line.contains(word))?;
        Some(line.split_whitespace().map(str::to_owned).collect())
    };
    let listed = tool(&["list"])?;
    let found = line(&listed, &id).with_context(|| listed.clone())?;
    ensure!(found.contains(&"Ongoing".to_owned()), "{listed}");
    let described = tool(&["describe", "--transactional-id", &id])?;
    let found = line(&described, &id).with_context(|| described.clone())?;
    ensure!(found.contains(&format!("{topic}-0")), "{described}");
    let of_topic = ["--topic", &topic, "--partition", "0"];
    let producers = tool(&[&["describe-producers"][..], &of_topic].concat())?;
    ensure!(producers.lines().count() == 2, "{producers}");
    let hanging = tool(&[&["find-hanging"][..], &of_topic].concat())?;
    ensure!(!hanging.contains(&topic), "{hanging}");

    // Abort one transaction at its partition, and the other through its coordinator.
    tool(&[&["abort", "--start-offset", "0"][..], &of_topic].concat())?;
    let producers = tool(&[&["describe-producers"][..], &of_topic].concat())?;
    ensure!(producers.contains("None"), "{producers}");
    let other = paths::unique("terminated");
    begin(&mut driver, &other, &topic)?;
    tool(&["forceTerminateTransaction", "--transactionalId", &other])?;
    wait::soon("the transaction is over", || {
        let described = tool(&["describe", "--transactional-id", &other])?;
        let is_over = !described.contains("Ongoing") && !described.contains("Prepare");
        Ok(is_over)
    })
}
