//! Kafka's semantics of tiered storage, on one broker.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{
    ALL_BROKERS, COPY_QUOTA, EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING, KEEP_LOCAL, LATEST,
    LATEST_TIERED, MAX_TIMESTAMP, RELEASE_LOCAL, SEGMENT_BYTES, Single, alter, wait_for,
};
use crate::broker::Broker;
use crate::spoken;
use crate::wire::{Blob, Incoming, Outgoing};

const HOUR_MS: &str = "3600000";
const TWO_HOURS_AGO: &str = "now-7200000";

pub fn validation() -> Result<()> {
    let single = Single::on_folder()?;
    let topic = single.topic("t", &[("retention.ms", HOUR_MS)])?;
    let cases = [
        ("cleanup.policy", "compact", "cleanup.policy=delete"),
        ("local.retention.ms", "3600001", "must not be more than"),
        ("local.retention.ms", "-1", "must not be -1"),
        ("retention.bytes", "0", "must not be more than"),
        ("remote.copy.lag.ms", "3600001", "must not exceed"),
        ("remote.copy.lag.bytes", "2", "must not exceed"),
        ("remote.log.copy.disable", "true", "identical value"),
        ("remote.storage.enable", "false", "delete.on.disable"),
    ];
    for (name, value, reason) in cases {
        let result = topic.try_set(&[(name, value)])?;
        let message = result["error_message"].as_str().unwrap_or_default();
        ensure!(
            result["error_code"] == "INVALID_CONFIG" && message.contains(reason),
            "{name}={value}: {result}"
        );
    }
    let without_store = Broker::start(&[])?;
    let configs = json!([{"name": "remote.storage.enable", "value": "true"}]);
    let new =
        json!({"name": "t", "num_partitions": 1, "replication_factor": 1, "configs": configs});
    let request = json!({"topics": [new], "timeout_ms": 30_000});
    let response = spoken::ask(&without_store.address, "CreateTopics", 7, &request)?;
    ensure!(
        response["topics"][0]["error_code"] == "INVALID_CONFIG",
        "{response}"
    );
    Ok(())
}

pub fn copy_lags() -> Result<()> {
    let single = Single::on_folder()?;
    let (lag_ms, lag_bytes) = (
        ("remote.copy.lag.ms", HOUR_MS),
        (2 * SEGMENT_BYTES - 100).to_string(),
    );
    let by_time = single.topic("time", &[KEEP_LOCAL, lag_ms])?;
    by_time.write_at(0..4, &json!(TWO_HOURS_AGO))?;
    by_time.write(4..10)?;
    let options = [
        KEEP_LOCAL,
        lag_ms,
        ("remote.copy.lag.bytes", lag_bytes.as_str()),
    ];
    let by_size = single.topic("size", &options)?;
    by_size.write(0..10)?;
    for (topic, last_due) in [(by_time, 3), (by_size, 5)] {
        topic.wait_for_offset(LATEST_TIERED, last_due)?;
        single.wait_for_a_round()?;
        topic.expect_offset(LATEST_TIERED, last_due)?;
        topic.set(&[("remote.copy.lag.ms", "0")])?;
        topic.wait_for_offset(LATEST_TIERED, 7)?;
        topic.expect_offset(EARLIEST_LOCAL, 0)?;
    }
    Ok(())
}

pub fn freezing() -> Result<()> {
    let single = Single::on_folder()?;
    let topic = single.topic("t", &[])?;
    topic.write_and_offload(0..6)?;
    topic.set(&[KEEP_LOCAL, ("remote.log.copy.disable", "true")])?;
    topic.write(6..12)?;
    single.wait_for_a_round()?;
    topic.expect_offset(LATEST_TIERED, 3)?;
    topic.expect_offset(EARLIEST_LOCAL, 4)?;
    topic.read(0..12)?;
    topic.set(&[RELEASE_LOCAL, ("remote.log.copy.disable", "false")])?;
    topic.wait_for_offset(EARLIEST_LOCAL, 10)?;
    topic.read(0..12)
}

pub fn disabling() -> Result<()> {
    let single = Single::on_folder()?;
    let topic = single.topic("t", &[])?;
    topic.write_and_offload(0..8)?;
    topic.set(&[
        ("remote.storage.enable", "false"),
        ("remote.log.delete.on.disable", "true"),
    ])?;
    topic.wait_for_offset(EARLIEST, 6)?;
    topic.wait_for_fetch_error(0, "OFFSET_OUT_OF_RANGE")?;
    wait_for("the objects are deleted", Vec::new(), || {
        topic.keys(&single.store)
    })?;
    topic.write(8..12)?;
    topic.set(&[("remote.storage.enable", "true")])?;
    topic.wait_for_offset(EARLIEST_LOCAL, 10)?;
    topic.expect_offset(EARLIEST, 6)?;
    topic.read(6..12)?;
    single.wait_for_segments(&topic, 2)
}

/// At one segment per second, with a burst of one second, the fourth segment starts after two seconds. Load can only make that longer.
pub fn quotas() -> Result<()> {
    let least = Duration::from_millis(1500);
    let single = Single::on_folder()?;
    let (topic, rate) = (single.topic("t", &[])?, SEGMENT_BYTES.to_string());
    let fetch_quota = "remote.log.manager.fetch.max.bytes.per.second";
    let quotas = [(COPY_QUOTA, rate.as_str()), (fetch_quota, rate.as_str())];
    alter(&topic.at, ALL_BROKERS, &quotas)?;
    let started = Instant::now();
    topic.write_and_offload(0..10)?;
    ensure!(started.elapsed() >= least, "uploads exceeded the quota");
    let started = Instant::now();
    topic.read(0..10)?;
    ensure!(started.elapsed() >= least, "downloads exceeded the quota");
    // Uploads that wait for a quota resume when it is raised.
    alter(&topic.at, ALL_BROKERS, &[(COPY_QUOTA, "1")])?;
    topic.write(10..18)?;
    ensure!(topic.offset(LATEST_TIERED)? < 15, "the quota was ignored");
    alter(&topic.at, ALL_BROKERS, &[(COPY_QUOTA, "1000000000")])?;
    topic.wait_for_offset(EARLIEST_LOCAL, 16)
}

pub fn list_offsets() -> Result<()> {
    let single = Single::on_folder()?;
    let topic = single.topic("t", &[("retention.ms", "-1")])?;
    topic.expect_offset(LATEST_TIERED, -1)?;
    topic.expect_offset(EARLIEST_PENDING, -1)?;
    let write = |first: i64, timestamps: &[i64]| {
        let mut records = (first..).zip(timestamps);
        records.try_for_each(|(offset, time)| topic.write_at(offset..offset + 1, &json!(time)))
    };
    write(0, &[100, 200, 400, 300, 500, 900, 600, 700])?;
    topic.wait_for_offset(EARLIEST_LOCAL, 6)?;
    let special = [
        (LATEST, 8),
        (EARLIEST, 0),
        (MAX_TIMESTAMP, 5),
        (LATEST_TIERED, 5),
        (EARLIEST_PENDING, 6),
    ];
    let by_time = [(0, 0), (101, 1), (300, 2), (401, 4), (650, 5), (901, -1)];
    for (timestamp, offset) in special.into_iter().chain(by_time) {
        topic.expect_offset(timestamp, offset)?;
    }
    write(8, &[950, 1000])?;
    topic.wait_for_offset(EARLIEST_LOCAL, 8)?;
    topic.expect_offset(901, 8)?;
    topic.expect_offset(MAX_TIMESTAMP, 9)
}

/// Local retention by time also rolls and offloads the active segment.
pub fn future_time() -> Result<()> {
    let single = Single::on_folder()?;
    let topic = single.topic("t", &[KEEP_LOCAL, ("local.retention.ms", "1")])?;
    topic.write_at(0..1, &json!("now+3000000"))?;
    topic.write(1..6)?;
    topic.wait_for_offset(EARLIEST_LOCAL, 6)?;
    topic.read(0..6)
}

/// An aborted and a committed transaction each have one record, and their marker three segments later.
pub fn read_committed() -> Result<()> {
    let single = Single::on_folder()?;
    let (topic, mut driver) = (single.topic("t", &[])?, single.driver("rdkafka")?);
    let record = Outgoing::without_key(0, Some(Blob::from("transactional")));
    driver.call("txn_open", json!({"producer": "p", "id": "p"}))?;
    for (first, commit) in [(0, false), (8, true)] {
        driver.call("txn_begin", json!({"producer": "p"}))?;
        let request = json!({"producer": "p", "topic": "t", "records": [record]});
        driver.call("txn_send", request)?;
        topic.write(first + 1..first + 7)?;
        single.wait_for_a_round()?;
        let tiered = topic.offset(LATEST_TIERED)?;
        ensure!(tiered < first, "an open transaction was uploaded");
        driver.call("txn_end", json!({"producer": "p", "commit": commit}))?;
        wait_for("the last stable offset", first + 8, || {
            spoken::stable(&topic.at, "t")
        })?;
    }
    topic.write_and_offload(16..20)?;
    let expected: Vec<i64> = (1..7).chain(8..15).chain(16..20).collect();
    let request = json!({"topic": "t", "partition": 0, "offset": 0, "count": expected.len(), "timeout_ms": 60_000, "committed": true});
    let records: Vec<Incoming> = driver.get("consume", request, "records")?;
    let offsets: Vec<i64> = records.iter().map(|record| record.offset).collect();
    ensure!(offsets == expected, "{offsets:?}");
    Ok(())
}

pub fn delete_records() -> Result<()> {
    let single = Single::on_folder()?;
    let topic = single.topic("t", &[])?;
    topic.write_and_offload(0..10)?;
    // The first offset is inside a remote segment, and the second is inside the local one.
    for (start, segments) in [(3, 3), (9, 0)] {
        topic.delete_records(start)?;
        topic.expect_offset(EARLIEST, start)?;
        topic.expect_offset(0, start)?;
        topic.wait_for_fetch_error(start - 1, "OFFSET_OUT_OF_RANGE")?;
        single.wait_for_segments(&topic, segments)?;
        topic.read(start..10)?;
    }
    Ok(())
}

pub fn retention_by_time() -> Result<()> {
    let single = Single::on_folder()?;
    let topic = single.topic("t", &[])?;
    topic.write_at(0..4, &json!(TWO_HOURS_AGO))?;
    topic.write_and_offload(4..10)?;
    topic.set(&[("retention.ms", HOUR_MS)])?;
    topic.wait_for_offset(EARLIEST, 4)?;
    single.wait_for_segments(&topic, 2)?;
    topic.read(4..10)?;
    topic.set(&[("retention.ms", "1")])?;
    topic.wait_for_offset(EARLIEST, 10)?;
    single.wait_for_segments(&topic, 0)
}

/// A segment that is in both tiers counts once.
pub fn retention_by_size() -> Result<()> {
    let single = Single::on_folder()?;
    let limit = (3 * SEGMENT_BYTES - 500).to_string();
    for (name, local, local_start) in [("released", RELEASE_LOCAL, 10), ("kept", KEEP_LOCAL, 0)] {
        let topic = single.topic(name, &[local])?;
        topic.write(0..12)?;
        topic.wait_for_offset(LATEST_TIERED, 9)?;
        topic.wait_for_offset(EARLIEST_LOCAL, local_start)?;
        topic.set(&[("retention.bytes", limit.as_str())])?;
        topic.wait_for_offset(EARLIEST, 6)?;
        single.wait_for_segments(&topic, 2)?;
        topic.read(6..12)?;
    }
    Ok(())
}

pub fn restarts() -> Result<()> {
    let mut single = Single::on_folder()?;
    let topic = single.topic("t", &[])?;
    topic.write(0..2)?;
    topic.delete_records(1)?;
    for (signal, end) in [(Signal::TERM, 8), (Signal::KILL, 14)] {
        topic.write_and_offload(end - 6..end)?;
        single.broker.end(signal)?;
        single.broker.launch()?;
        topic.expect_offset(EARLIEST, 1)?;
        topic.expect_offset(LATEST_TIERED, end - 3)?;
        topic.read(1..end)?;
    }
    single.wait_for_segments(&topic, 6)
}
