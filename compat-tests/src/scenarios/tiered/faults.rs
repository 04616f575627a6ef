//! A store that is down, slow, overloaded or damaged.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{
    EARLIEST, EARLIEST_LOCAL, KEEP_LOCAL, LATEST_TIERED, RELEASE_LOCAL, SEGMENT_BYTES, Single,
    metric, wait_for,
};
use crate::object_stores::Store;
use crate::object_stores::proxy::Mode;
use crate::scenarios::damage::flip_text;
use crate::spoken::{self, each, is_fine};

pub fn outage() -> Result<()> {
    let mut single = Single::on_folder()?;
    let topic = single.topic("t", &[])?;
    topic.write_and_offload(0..6)?;
    single.store.stop()?;
    topic.wait_for_fetch_error(0, "KAFKA_STORAGE_ERROR")?;
    let result = topic.list_offset(0, 30_000)?;
    ensure!(result["error_code"] == "KAFKA_STORAGE_ERROR", "{result}");
    topic.write(6..20)?;
    single.wait_for_log("Local segments are kept meanwhile, so disk usage can grow")?;
    topic.expect_offset(EARLIEST, 0)?;
    topic.expect_offset(EARLIEST_LOCAL, 4)?;
    topic.read(4..20)?;

    // Retention still limits the disk usage.
    let limit = (3 * SEGMENT_BYTES - 500).to_string();
    topic.set(&[("retention.bytes", limit.as_str())])?;
    wait_for("the number of local segments", 3, || {
        Ok(topic.local_segments(&single.broker.data_dir())?.len())
    })?;
    single.store.start()?;
    topic.wait_for_offset(EARLIEST_LOCAL, 18)?;
    topic.expect_offset(EARLIEST, 14)?;
    topic.read(14..20)?;
    single.wait_for_segments(&topic, 2)
}

/// The pending deletion survives a crash, and does not affect a new topic with the same name.
pub fn deletion() -> Result<()> {
    let mut single = Single::on_folder()?;
    let old = single.topic("t", &[])?;
    old.write_and_offload(0..10)?;
    let old_keys = old.keys(&single.store)?;
    single.store.stop()?;
    spoken::delete(&old.at, "t")?;
    single.wait_for_log("failed to delete the objects of a deleted topic")?;
    let new = single.topic("t", &[])?;
    new.write(0..4)?;
    single.broker.end(Signal::KILL)?;
    single.store.start()?;
    single.broker.launch()?;
    new.wait_for_offset(EARLIEST_LOCAL, 2)?;
    wait_for("the old objects remain", false, || {
        let keys = new.keys(&single.store)?;
        Ok(keys.iter().any(|key| old_keys.contains(key)))
    })?;
    single.wait_for_segments(&new, 1)?;
    new.read(0..4)
}

/// During the first half of the test, the store does not respond, so any request that waited for it would time out.
pub fn slow_store() -> Result<()> {
    let single = Single::start(Store::minio()?)?;
    let (old, tail) = (single.topic("old", &[])?, single.topic("tail", &[])?);
    old.write_and_offload(0..8)?;
    single.store.proxy.set_mode(Mode::Hang);
    let result = old.fetch(0)?;
    ensure!(
        is_fine(&result) && !result["records"].is_array(),
        "{result}"
    );
    let result = old.list_offset(0, 100)?;
    ensure!(result["error_code"] == "REQUEST_TIMED_OUT", "{result}");
    old.write(8..14)?;
    old.read(6..14)?;

    // One fetch for both tiers returns the local records.
    tail.write(0..2)?;
    let partitions = json!([{"partition_max_bytes": 1 << 20}]);
    let topics = ["old", "tail"].map(|name| json!({"topic": name, "partitions": partitions}));
    let request = json!({"max_wait_ms": 600_000, "min_bytes": 1, "topics": topics});
    let response = spoken::ask(&old.at, "Fetch", 11, &request)?;
    let batches: usize = each(&response["responses"])
        .map(|topic| each(&topic["partitions"][0]["records"]).count())
        .sum();
    ensure!(is_fine(&response) && batches == 2, "{response}");

    // Consumers make progress although each download outlasts their fetch.
    single.store.proxy.set_delay(Duration::from_millis(250));
    single.store.proxy.set_mode(Mode::Forward);
    old.read(0..14)
}

pub fn slow_down() -> Result<()> {
    let mut single = Single::start(Store::minio()?)?;
    let topic = single.topic("t", &[])?;
    topic.write_and_offload(0..6)?;
    single.broker.end(Signal::TERM)?;
    single.store.proxy.set_mode(Mode::SlowDown);
    single.broker.launch()?;
    topic.expect_offset(EARLIEST, 0)?;
    topic.write(6..10)?;
    topic.wait_for_fetch_error(0, "KAFKA_STORAGE_ERROR")?;
    single.store.proxy.set_mode(Mode::Forward);
    topic.wait_for_offset(EARLIEST_LOCAL, 8)?;
    topic.read(0..10)
}

/// The broker still has the segments when their objects are damaged.
pub fn repair() -> Result<()> {
    let single = Single::on_folder()?;
    let (topic, store) = (single.topic("t", &[KEEP_LOCAL])?, &single.store);
    topic.write(0..8)?;
    topic.wait_for_offset(LATEST_TIERED, 5)?;
    store.flip_bit(&topic.segment_key(store, 0)?)?;
    store.delete(&topic.segment_key(store, 4)?)?;
    topic.set(&[RELEASE_LOCAL])?;
    topic.wait_for_offset(EARLIEST_LOCAL, 6)?;
    topic.read(0..8)?;
    let metrics = single.broker.http_get("/metrics")?;
    let damaged = metric(&metrics, "dohle_remote_damaged_objects_total");
    ensure!(damaged >= 2.0, "{damaged} damaged objects were counted");
    single.wait_for_segments(&topic, 3)
}

/// A single broker's uploaded segments are damaged, first while the store is down.
pub fn local_damage() -> Result<()> {
    let mut single = Single::on_folder()?;
    let topic = single.topic("t", &[KEEP_LOCAL])?;
    topic.write(0..8)?;
    topic.wait_for_offset(LATEST_TIERED, 5)?;
    single.store.stop()?;
    let folder = single.broker.data_dir().join("t-0");
    let segment = flip_text(&folder, &topic.value(3))?;
    std::fs::remove_file(folder.join(format!("{:020}.log", 4)))?;
    let verify = || match single.broker.command(&["log", "verify"]) {
        Ok(text) => text,
        Err(error) => format!("{error:#}"),
    };
    let advice = verify();
    ensure!(
        advice.contains("the object store may have a good copy") && !advice.contains("skip"),
        "{advice}"
    );
    single.store.start()?;
    topic.read(0..8)?;
    wait_for("the repair ends", true, || {
        Ok(verify().contains("no damage found"))
    })?;
    ensure!(String::from_utf8_lossy(&std::fs::read(segment)?).contains(&topic.value(3)));
    Ok(())
}

/// The damaged object is the only copy.
pub fn damage() -> Result<()> {
    let single = Single::on_folder()?;
    let (topic, store) = (single.topic("t", &[])?, &single.store);
    topic.write_and_offload(0..8)?;
    store.flip_bit(&topic.segment_key(store, 2)?)?;
    topic.read(0..2)?;
    topic.wait_for_fetch_error(2, "CORRUPT_MESSAGE")?;
    single.wait_for_log("cannot read a damaged object in the remote tier")?;
    topic.read(4..8)?;
    topic.delete_records(4)?;
    single.wait_for_segments(&topic, 1)
}
