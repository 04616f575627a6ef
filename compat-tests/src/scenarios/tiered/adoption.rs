//! Adopts logs that have open transactions, or the producer ids of the adopting cluster.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::copies::copy_files;
use super::fixture::{Single, wait_for};
use crate::broker::Broker;
use crate::spoken;
use crate::wire::Outgoing;

const COORDINATOR: &str = "__transaction_state-0";

/// Copies a partition directory as a crash would have left it after its first `batches`.
fn copy_prefix(from: &Path, to: &Path, name: &str, batches: usize) -> Result<()> {
    let (from, to, segment) = (from.join(name), to.join(name), format!("{:020}.log", 0));
    let (mut bytes, mut end) = (fs::read(from.join(&segment))?, 0);
    for _ in 0..batches {
        let length = bytes.get(end + 8..end + 12).context("too few batches")?;
        end += 12 + u32::from_be_bytes(length.try_into()?) as usize;
    }
    bytes.truncate(end);
    fs::create_dir(&to)?;
    fs::write(to.join(segment), bytes)?;
    copy_files(&from.join("partition.metadata"), &to)
}

/// Returns the standard error.
fn run(node: &Broker, command: &str) -> Result<String> {
    let output = node
        .prepared_command(&command.split(' ').collect::<Vec<_>>())?
        .output()?;
    ensure!(output.status.success(), "{command}: {output:?}");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

pub fn orphaned_transactions() -> Result<()> {
    let mut single = Single::on_folder()?;
    let mut driver = single.driver("rdkafka")?;
    spoken::create(&single.broker.address, "t", &[1], &[])?;
    let record = Outgoing::without_key(0, None);
    driver.call("txn_open", json!({"producer": "p", "id": "p"}))?;
    driver.call("txn_begin", json!({"producer": "p"}))?;
    driver.call(
        "txn_send",
        json!({"producer": "p", "topic": "t", "records": [record]}),
    )?;
    driver.call("txn_end", json!({"producer": "p", "commit": true}))?;
    single.broker.end(Signal::TERM)?;

    // The coordinator's batches are Empty, Ongoing and PrepareCommit.
    for (batches, command, outcome) in [
        (1, "log adopt --yes", Some("aborted")),
        (2, "log adopt --yes", None),
        (3, "log adopt --yes --topic t", Some("committed")),
        (1, "standalone --yes", Some("aborted")),
    ] {
        let mut node = Broker::start(&[])?;
        node.end(Signal::TERM)?;
        let (from, to) = (single.broker.data_dir(), node.data_dir());
        copy_prefix(&from, &to, "t-0", 1)?;
        copy_prefix(&from, &to, COORDINATOR, batches)?;
        let report = run(&node, command)?;
        let found = report
            .lines()
            .find_map(|line| line.split_once("t-0: ")?.1.split(' ').next());
        ensure!(found == outcome, "{command}: {report}");
        if outcome.is_none() {
            // The metadata now has the topic, but a stale replica of the coordinator lacks the transaction.
            fs::remove_dir_all(to.join(COORDINATOR))?;
            copy_prefix(&from, &to, COORDINATOR, 1)?;
            let report = run(&node, "standalone --yes")?;
            ensure!(report.contains("t-0: aborted"), "{report}");
        }
        node.launch()?;
        wait_for("the last stable offset", 2, || {
            spoken::stable(&node.address, "t")
        })?;
    }
    Ok(())
}

/// Sends a producer's first batch in `epoch`, and returns whether it was acknowledged.
fn produce(node: &Broker, (id, epoch): (i64, i16), value: &str) -> Result<bool> {
    let records = json!([{"value": value, "timestamp": "now"}]);
    let batch =
        json!({"producer_id": id, "producer_epoch": epoch, "base_sequence": 0, "records": records});
    let data = json!([{"name": "t", "partition_data": [{"records": batch}]}]);
    let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": data});
    spoken::end(&node.address, "t")?;
    Ok(spoken::is_fine(&spoken::ask(
        &node.address,
        "Produce",
        9,
        &request,
    )?))
}

fn transactional_producer_id(node: &Broker) -> Result<String> {
    spoken::coordinator(&node.address, 1, "p")?;
    let request = json!({"transactional_id": "p", "transaction_timeout_ms": 60_000});
    let response = spoken::settled(&node.address, "InitProducerId", 2, &request)?;
    Ok(response["producer_id"].to_string())
}

pub fn colliding_producer_ids() -> Result<()> {
    let mut source = Broker::start(&[])?;
    spoken::create(&source.address, "t", &[1], &[])?;
    ensure!(produce(&source, (1, 0), "old")?);
    source.end(Signal::TERM)?;
    for command in ["log adopt --yes", "standalone --yes"] {
        let mut node = Broker::start(&[])?;
        // This allocates a block of ids that includes 1.
        let before = transactional_producer_id(&node)?;
        node.end(Signal::TERM)?;
        copy_prefix(&source.data_dir(), &node.data_dir(), "t-0", 1)?;
        run(&node, command)?;
        node.launch()?;
        ensure!(
            transactional_producer_id(&node)? != before,
            "{command} kept a producer id"
        );
        ensure!(
            !produce(&node, (1, 0), "new")?,
            "{command}: a new batch counts as a duplicate"
        );
        ensure!(produce(&node, (1, 1), "new")?);
        ensure!(spoken::read(&node.address, "t")? == ["old", "new"]);
    }
    Ok(())
}
