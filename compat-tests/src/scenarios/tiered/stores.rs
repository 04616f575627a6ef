//! Uploads and downloads with real object stores.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::fixture::{
    EARLIEST_LOCAL, GROUP, KEEP_LOCAL, LARGE_SEGMENT_RECORDS, Resource, Single, Topic, alter,
    wait_for,
};
use crate::object_stores::Store;
use crate::wire::{Blob, Incoming};

/// A consumer and a share group read a topic whose records are all remote.
pub fn java_consumers() -> Result<()> {
    let single = Single::start(Store::minio()?)?;
    let topic = single.topic("t", &[KEEP_LOCAL, ("local.retention.ms", "100")])?;
    topic.write(0..10)?;
    topic.wait_for_offset(EARLIEST_LOCAL, 10)?;
    wait_for("the size of the local segments", 0, || {
        let segments = topic.local_segments(&single.broker.data_dir())?;
        Ok(segments.iter().map(|(_, bytes)| bytes).sum::<u64>())
    })?;

    let mut driver = single.driver("java-4.4.0")?;
    let request =
        json!({"topic": "t", "partition": 0, "offset": 0, "count": 10, "timeout_ms": 60_000});
    let records: Vec<Incoming> = driver.get("consume", request, "records")?;
    ensure!(records.len() == 10, "{records:?}");
    for (offset, record) in (0..).zip(records) {
        let value = Some(Blob(topic.value(offset).into_bytes()));
        ensure!(
            record.offset == offset && record.value == value,
            "{record:?}"
        );
    }

    let reset = [("share.auto.offset.reset", "earliest")];
    alter(
        &topic.at,
        Resource {
            kind: GROUP,
            name: "g",
        },
        &reset,
    )?;
    let request = json!({"member": "m", "group": "g", "topics": ["t"]});
    driver.call("share_open", request)?;
    let mut delivered = BTreeSet::new();
    let all: BTreeSet<i64> = (0..10).collect();
    wait_for("the share group's records", all, || {
        let request = json!({"member": "m", "timeout_ms": 200});
        let records: Vec<(i32, i64, i16)> = driver.get("share_poll", request, "records")?;
        if !records.is_empty() {
            let request = json!({"member": "m", "type": "ACCEPT"});
            driver.call("share_acknowledge", request)?;
        }
        delivered.extend(records.iter().map(|record| record.1));
        Ok(delivered.clone())
    })?;
    driver.call("share_close", json!({"member": "m"})).map(drop)
}

/// A segment is uploaded in parts. Many small fetches then download each byte only once, even though each download takes longer than a fetch waits.
pub fn large_segment(store: Store) -> Result<()> {
    let single = Single::start(store)?;
    let topic = Topic::create_large(&single.broker.address, &[1])?;
    topic.write(0..LARGE_SEGMENT_RECORDS + 1)?;
    // By the time the local segment is deleted, the broker has already read the uploaded segment back, so that download is not counted below.
    topic.wait_for_offset(EARLIEST_LOCAL, LARGE_SEGMENT_RECORDS)?;
    single.wait_for_segments(&topic, 1)?;

    let proxy = &single.store.proxy;
    proxy.set_delay(Duration::from_millis(150));
    let before = proxy.counts().downloaded_bytes;
    topic.read(0..LARGE_SEGMENT_RECORDS + 1)?;
    let downloaded = proxy.counts().downloaded_bytes - before;
    let size = LARGE_SEGMENT_RECORDS.unsigned_abs() * topic.value_bytes as u64;
    ensure!(
        (size..size + size / 25).contains(&downloaded),
        "downloaded {downloaded} bytes to read {size}"
    );
    proxy.set_delay(Duration::ZERO);
    topic.delete_records(LARGE_SEGMENT_RECORDS)?;
    single.wait_for_segments(&topic, 0)
}
