//! A node that runs on a copy of another node's files reads the bucket, but writes to it only after an operator has requested a takeover.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{
    EARLIEST, EARLIEST_LOCAL, LATEST, Topic, is_stored_at, metric, new_producer, wait_for,
    with_options,
};
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::scenarios::restore::wait_for_backup;
use crate::spoken::{number, settled};

pub fn unstarted(store: &Store) -> Result<Broker> {
    let mut broker = with_options(store, Broker::unstarted)?;
    broker.set("remote.log.backup.interval.ms=200");
    broker.set("remote.log.owner.heartbeat.interval.ms=500");
    Ok(broker)
}

pub fn copy_files(from: &Path, to: &Path) -> Result<()> {
    let status = Command::new("cp").arg("-a").args([from, to]).status()?;
    ensure!(status.success(), "cp: {status}");
    Ok(())
}

/// Returns a stopped broker with the records 0 to 5, of which the last two are local, and a stopped copy of that broker.
pub(super) fn original_and_copy(store: &Store) -> Result<(Broker, Broker, Topic)> {
    let (mut original, copy) = (unstarted(store)?, unstarted(store)?);
    original.launch()?;
    let topic = Topic::create(&original.address, "t", &[1], &[])?;
    topic.write_and_offload(0..6)?;
    original.end(Signal::TERM)?;
    copy_files(&original.data_dir(), &copy.data_dir())?;
    Ok((original, copy, topic))
}

pub fn wait_until_read_only(broker: &Broker) -> Result<()> {
    wait_for("the bucket is read-only", 1.0, || {
        let metrics = broker.http_get("/metrics")?;
        Ok(metric(&metrics, "dohle_remote_read_only"))
    })
}

pub(super) fn expect_failure(broker: &Broker, words: &[&str], text: &str) -> Result<()> {
    let outcome = broker.command(words).map_err(|error| error.to_string());
    let is_expected = outcome.as_ref().is_err_and(|error| error.contains(text));
    ensure!(is_expected, "expected {text:?}, got {outcome:?}");
    Ok(())
}

/// The copy reads remote segments through a newer segment list. Its clients' writes and deletions affect only its local data.
pub fn beside_the_original() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, topic) = original_and_copy(&store)?;
    // Three heartbeat intervals are longer than the test, so the original always appears to be running, even on a slow machine.
    original.set("remote.log.owner.heartbeat.interval.ms=600000");
    original.launch()?;
    topic.wait_for_offset(LATEST, 6)?;
    topic.write_and_offload(6..8)?;
    let take_over = ["standalone", "--yes", "--take-over"];
    expect_failure(&copy, &take_over, "may still be running")?;
    let report = copy.command(&["standalone", "--yes"])?;
    ensure!(report.contains("dohle bucket take-over"), "{report}");
    topic.write_and_offload(8..12)?;
    topic.wait_for_objects(&store, || Ok(5))?;

    copy.launch()?;
    wait_until_read_only(&copy)?;
    let copied = topic.via(copy.address.clone());
    copied.wait_for_offset(LATEST, 6)?;
    copied.read(0..6)?;
    copied.write(6..12)?;
    copied.delete_records(4)?;
    let findings = copy.client_command(&["explain"]);
    let findings = findings.unwrap_or_else(|error| error.to_string());
    ensure!(findings.contains("the bucket is read-only"), "{findings}");
    let take_over = ["bucket", "take-over", "--yes"];
    expect_failure(&copy, &take_over, "may still be running")?;
    copy.client_command(&["topics", "delete", "t"])?;

    topic.write_and_offload(12..16)?;
    topic.wait_for_objects(&store, || Ok(7))?;
    let metrics = copy.http_get("/metrics")?;
    for operation in ["put", "delete"] {
        let name = format!("dohle_remote_requests_total{{operation=\"{operation}\"}}");
        ensure!(metrics.contains(&format!("{name} 0")), "{metrics}");
    }
    topic.read(0..16)
}

/// The operator has skipped `dohle standalone`, and the original is stopped, so the bucket is exactly in the state that the copy expects.
pub fn copied_files() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, topic) = original_and_copy(&store)?;
    // Skip the test if the file system has no creation times, because the copy then cannot be distinguished from a reboot.
    if copy.data_dir().metadata()?.created().is_err() {
        return Ok(());
    }
    let before = store.objects()?;
    copy.launch()?;
    wait_until_read_only(&copy)?;
    let copied = topic.via(copy.address.clone());
    copied.wait_for_offset(LATEST, 6)?;
    copied.read(0..6)?;
    copied.delete_records(2)?;
    ensure!(store.objects()? == before, "the copy changed the bucket");

    original.launch()?;
    topic.wait_for_offset(LATEST, 6)?;
    topic.write_and_offload(6..10)?;
    topic.read(0..10)?;
    original.end(Signal::KILL)?;

    // No client has written to the copy, so it adopts the records that the original has uploaded in the meantime.
    copy.command(&["bucket", "take-over", "--yes", "--force"])?;
    // The partition has no leader while its log restarts.
    wait_for("the log continues after the tier", true, || {
        Ok(copied.offset(LATEST).is_ok_and(|end| end == 8))
    })?;
    copied.expect_offset(EARLIEST, 2)?;
    wait_for("the restarted log accepts records", true, || {
        Ok(copied.write(8..9).is_ok())
    })?;
    copied.write_and_offload(9..12)?;
    copied.read(2..12)
}

pub fn restored_snapshot() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut restored, topic) = original_and_copy(&store)?;
    original.launch()?;
    topic.wait_for_offset(LATEST, 6)?;
    let producer = new_producer(&original.address)?;
    for (sequence, offset) in (0..).zip(6..10) {
        let result = topic.produce_as(&producer, sequence, offset)?;
        ensure!(is_stored_at(&result, offset), "{result}");
    }
    topic.write_and_offload(10..12)?;
    original.end(Signal::KILL)?;

    wait_for("the original counts as stopped", true, || {
        let take_over = restored.command(&["standalone", "--yes", "--take-over"]);
        Ok(take_over.is_ok())
    })?;
    restored.launch()?;
    let topic = topic.via(restored.address.clone());
    topic.wait_for_offset(LATEST, 10)?;
    topic.read(0..10)?;
    wait_for("a retried batch is recognized", true, || {
        Ok(is_stored_at(&topic.produce_as(&producer, 3, 9)?, 9))
    })?;
    topic.write_and_offload(10..14)?;
    topic.wait_for_objects(&store, || Ok(6))?;
    topic.read(0..14)
}

/// The two clusters have written different records at the same offsets, and the original keeps running.
pub fn forced_takeover() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, stale) = original_and_copy(&store)?;
    // Restart the original so that it has higher zxids than the copy. Zxids determine the order of backups.
    original.launch()?;
    original.end(Signal::TERM)?;
    original.launch()?;
    copy.launch()?;
    wait_until_read_only(&copy)?;
    let topic = stale.via(copy.address.clone());
    for one in [&stale, &topic] {
        one.wait_for_offset(LATEST, 6)?;
    }
    stale.write_at(6..12, &json!("now-60000"))?;
    stale.wait_for_offset(EARLIEST_LOCAL, 10)?;
    topic.write(6..8)?;
    let omitted = stale.segment_key(&store, 8)?;

    let unconfirmed = ["bucket", "take-over", "--force"];
    expect_failure(&copy, &unconfirmed, "confirm with --yes")?;
    copy.command(&["bucket", "take-over", "--force", "--yes"])?;
    wait_until_read_only(&original)?;
    original.client_command(&["topics", "delete", "t"])?;
    topic.wait_for_offset(EARLIEST_LOCAL, 6)?;
    topic.write_and_offload(8..14)?;
    topic.read(0..14)?;
    ensure!(topic.keys(&store)?.contains(&omitted), "{omitted} is gone");
    wait_for_backup(&copy)?;
    let status = copy.command(&["bucket", "status", "--json"])?;
    ensure!(status.contains(r#""state":"owner""#), "{status}");
    Ok(())
}

/// The copy has acknowledged records without ever accessing the bucket, so its metadata does not show that it has run.
pub fn diverged_snapshot() -> Result<()> {
    let store = Store::folder()?;
    let (mut original, mut copy, stale) = original_and_copy(&store)?;
    original.launch()?;
    stale.wait_for_offset(LATEST, 6)?;
    stale.write_at(6..12, &json!("now-60000"))?;
    stale.wait_for_offset(EARLIEST_LOCAL, 10)?;
    original.end(Signal::KILL)?;

    let mut offline = Broker::unstarted(&[])?;
    std::fs::rename(copy.data_dir(), offline.data_dir())?;
    offline.command(&["standalone", "--yes"])?;
    offline.launch()?;
    let topic = stale.via(offline.address.clone());
    topic.wait_for_offset(LATEST, 6)?;
    topic.write(6..14)?;
    offline.end(Signal::TERM)?;
    std::fs::rename(offline.data_dir(), copy.data_dir())?;

    let report = copy.command(&["standalone", "--yes", "--take-over", "--force"])?;
    ensure!(report.contains("than in the bucket: 1"), "{report}");
    copy.launch()?;
    let topic = stale.via(copy.address.clone());
    topic.wait_for_offset(EARLIEST_LOCAL, 12)?;
    topic.read(0..14)
}

/// The producer id and epoch of a new instance of a transactional application.
fn init_transactions(at: &str) -> Result<(String, i64)> {
    settled(
        at,
        "FindCoordinator",
        3,
        &json!({"key": "app", "key_type": 1}),
    )?;
    let request = json!({"transactional_id": "app", "transaction_timeout_ms": 60_000});
    let response = settled(at, "InitProducerId", 2, &request)?;
    Ok((
        response["producer_id"].to_string(),
        number(&response["producer_epoch"]),
    ))
}

/// A copy must not reuse the producer epochs that the original has issued since the copy was made. A remote tier or a running producer may know them.
pub fn producer_epochs() -> Result<()> {
    let mut broker = Broker::unstarted(&["transaction.state.log.num.partitions=1"])?;
    broker.launch()?;
    let (old, _) = init_transactions(&broker.address)?;
    broker.end(Signal::TERM)?;
    broker.command(&["standalone", "--yes"])?;
    broker.launch()?;
    let (new, epoch) = init_transactions(&broker.address)?;
    ensure!(
        new != old && epoch == 0,
        "{old} became {new}, epoch {epoch}"
    );
    Ok(())
}
