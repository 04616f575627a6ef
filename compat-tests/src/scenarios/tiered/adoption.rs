//! Adopts a log with an open transaction, together with more or less of its coordinator's state.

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

pub fn orphaned_transactions() -> Result<()> {
    let mut single = Single::on_folder()?;
    let mut driver = single.driver("rdkafka")?;
    spoken::create(&single.broker.address, "t", &[1], &[])?;
    let record = Outgoing {
        partition: Some(0),
        key: None,
        value: None,
        headers: Vec::new(),
        timestamp: None,
    };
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
        let output = node
            .prepared_command(&command.split(' ').collect::<Vec<_>>())?
            .output()?;
        ensure!(output.status.success(), "{command}: {output:?}");
        let report = String::from_utf8_lossy(&output.stderr);
        let found = report
            .lines()
            .find_map(|line| line.split_once("t-0: ")?.1.split(' ').next());
        ensure!(found == outcome, "{command}: {report}");
        if outcome.is_some() {
            node.launch()?;
            wait_for("the last stable offset", 2, || {
                spoken::stable(&node.address, "t")
            })?;
        }
    }
    Ok(())
}
