//! A slow, failing or damaging store causes no error, no reordering and no ISR change, and no object remains in it.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{
    CLIENT_ID, DELETES, FALLBACKS, GETS, LEADER, LONG_SESSIONS, LONG_TIMEOUT_MS, PRODUCED, PROXY,
    PUTS, SHORT_TIMEOUT_MS, TRANSPORT, VALUE_BYTES, Writer, Zones, fallbacks, produce_request,
    value,
};
use crate::object_stores::Store;
use crate::object_stores::proxy::Mode;
use crate::scenarios::tiered::fixture::{Resource, TOPIC, alter, wait_for};
use crate::spoken::{self, is_fine};

pub fn run() -> Result<()> {
    let mut zones = Zones::start(
        Store::minio()?,
        &[LONG_SESSIONS, "zone.bucket.mixed.producers.enable=false"],
    )?;
    zones.check(&[
        ("single upload", single_upload),
        ("late batch", late_batch),
        ("acks=0", acks_zero),
        ("deep pipeline", deep_pipeline),
        ("slow store", slow_store),
        ("mixed producer", mixed_producer),
        ("failing store", failing_store),
    ])?;
    ensure!(
        zones.total("dohle_isr_shrinks_total")? == 0,
        "an ISR shrank"
    );
    orphans(&mut zones).context("orphans")
}

/// A request for many partitions costs one upload, and one download per other replica. The leader does not upload again (AutoMQ 2642).
fn single_upload(zones: &Zones) -> Result<()> {
    const PARTITIONS: i32 = 8;
    let mut writer = zones.create("wide", PARTITIONS, &[])?;
    let mut request = produce_request("wide", value(0), LONG_TIMEOUT_MS);
    let partitions = &mut request["topic_data"][0]["partition_data"];
    let records = partitions[0]["records"].take();
    *partitions = (0..PARTITIONS)
        .map(|index| json!({"index": index, "records": records}))
        .collect();
    let response = writer.line.ask("Produce", 9, &request)?;
    ensure!(is_fine(&response), "{response}");
    zones.wait_for_empty_store()?;
    let requests = (zones.total(PUTS)?, zones.total(GETS)?);
    ensure!(requests == (1, 2), "uploads and downloads: {requests:?}");
    let uploaded = zones.store.proxy.counts().uploaded_bytes as usize;
    ensure!(
        uploaded / (PARTITIONS as usize * VALUE_BYTES) == 1,
        "{uploaded} bytes were uploaded"
    );
    Ok(())
}

/// Runs `action` once, and waits until a counter of the proxy has increased.
fn counted(zones: &Zones, prefix: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut action = Some(action);
    zones.repeat_until_counted(prefix, || action.take().map_or(Ok(()), |action| action()))
}

/// The batch of a disconnected producer is dropped. It could otherwise join the producer's next transaction, as in Jepsen's test of Bufstream 0.1.0.
fn late_batch(zones: &Zones) -> Result<()> {
    let mut writer = zones.create("late", 1, &[])?;
    let mut abandoned = zones.connect(PROXY, CLIENT_ID)?;
    let request = produce_request("late", "abandoned".to_owned(), LONG_TIMEOUT_MS);
    zones.store.proxy.set_mode(Mode::Hang);
    counted(zones, PUTS, || Ok(abandoned.send("Produce", 9, &request)?))?;
    // Metadata starts at once, and ListOffsets waits behind the batch. Neither may keep the batch alive.
    abandoned.send("Metadata", 12, &json!({"topics": []}))?;
    abandoned.send("ListOffsets", 7, &json!({"topics": []}))?;
    abandoned.close()?;
    ensure!(
        zones.total(FALLBACKS)? == 0,
        "the closed connection waited for its batch"
    );
    counted(zones, DELETES, || {
        zones.store.proxy.set_mode(Mode::Forward);
        Ok(())
    })?;
    writer.write(2)?;
    writer.read_back(12)
}

/// A Metadata request does not stop the connection's reads, and a disconnect drops no batch.
fn acks_zero(zones: &Zones) -> Result<()> {
    let mut line = zones.create("unacknowledged", 1, &[])?.line;
    let mut request = produce_request("unacknowledged", value(0), LONG_TIMEOUT_MS);
    request["acks"] = json!(0);
    zones.store.proxy.set_mode(Mode::Hang);
    for _ in 0..2 {
        counted(zones, PUTS, || Ok(line.send("Produce", 9, &request)?))?;
        line.send("Metadata", 12, &json!({"topics": []}))?;
    }
    drop(line);
    wait_for("the log end", 2, || {
        spoken::end(zones.address(LEADER), "unacknowledged")
    })?;
    ensure!(
        zones.total(FALLBACKS)? == 0,
        "a request waited for the transfer timeout"
    );
    zones.store.proxy.set_mode(Mode::Forward);
    Ok(())
}

/// librdkafka sends hundreds of requests during one transfer. They stop waiting for the store when their client may move to another broker.
fn deep_pipeline(zones: &Zones) -> Result<()> {
    const REQUESTS: usize = 100;
    let mut writer = zones.create("deep", 1, &[])?;
    let expected = zones.total(PRODUCED)? + (REQUESTS * VALUE_BYTES) as u64;
    zones.store.proxy.set_mode(Mode::Hang);
    (0..REQUESTS).try_for_each(|_| writer.send(LONG_TIMEOUT_MS))?;
    wait_for("the proxy has read all requests", true, || {
        Ok(zones.total(PRODUCED)? >= expected)
    })?;
    alter(
        zones.address(LEADER),
        Resource {
            kind: TOPIC,
            name: "deep",
        },
        &[(TRANSPORT, "direct")],
    )?;
    writer.flush()?;
    ensure!(
        zones.total(FALLBACKS)? == 0,
        "a request waited for the transfer timeout"
    );
    zones.store.proxy.set_mode(Mode::Forward);
    wait_for("all transfers have ended", true, || {
        Ok(zones.total(DELETES)? >= zones.total(PUTS)?)
    })
}

/// The response for a direct topic does not wait for the store behind an earlier batch of its connection.
fn mixed_producer(zones: &Zones) -> Result<()> {
    let mut writer = zones.create("mixed", 1, &[])?;
    spoken::create(zones.address(PROXY), "urgent", &[2, 1, 3], &[])?;
    spoken::end(zones.address(PROXY), "urgent")?;
    let urgent = produce_request("urgent", value(0), LONG_TIMEOUT_MS);
    zones.store.proxy.set_mode(Mode::Hang);
    counted(zones, PUTS, || writer.send(LONG_TIMEOUT_MS))?;
    writer.line.send("Produce", 9, &urgent)?;
    writer.flush()?;
    ensure!(is_fine(&writer.line.receive()?));
    ensure!(
        zones.total(&fallbacks("store"))? == 0,
        "a request waited for the transfer timeout"
    );
    ensure!(
        zones.total(&fallbacks("mixed"))? > 0,
        "no fallback was counted"
    );
    zones.store.proxy.set_mode(Mode::Forward);
    // The connection returns to the bucket.
    zones.repeat_until_counted(PUTS, || writer.write(1))
}

/// While an upload is delayed, other topics replicate, and a later batch on the direct path waits for its turn.
fn slow_store(zones: &Zones) -> Result<()> {
    let (mut writer, leader) = (zones.create("slow", 1, &[])?, zones.address(LEADER));
    spoken::create(leader, "direct", &[1, 2, 3], &[])?;
    zones.store.proxy.set_mode(Mode::Hang);
    counted(zones, PUTS, || writer.send(LONG_TIMEOUT_MS))?;
    // The proxy reads further requests meanwhile. Otherwise each batch would cost a whole transfer.
    counted(zones, PUTS, || writer.send(LONG_TIMEOUT_MS))?;
    counted(zones, &fallbacks("timeout"), || {
        writer.send(SHORT_TIMEOUT_MS)
    })?;
    spoken::write(leader, "direct", -1, &[value(0)])?;
    ensure!(
        spoken::end(leader, "slow")? == 0,
        "a batch overtook the upload"
    );
    zones.store.proxy.set_delay(Duration::from_millis(100));
    zones.store.proxy.set_mode(Mode::Forward);
    writer.write(5)?;
    zones.store.proxy.set_delay(Duration::ZERO);
    ensure!(
        zones.total(&fallbacks("store"))? == 0,
        "a delay caused a fallback"
    );
    writer.read_back(12)?;
    zones.wait_for_empty_store()
}

/// Writes until a batch reaches all replicas through the bucket.
fn wait_for_bucket_path(zones: &Zones, writer: &mut Writer) -> Result<()> {
    wait_for("the bytes on the direct path", 0, || {
        let before = zones.count(PROXY, FALLBACKS)?;
        writer.write(1)?;
        Ok(zones.count(PROXY, FALLBACKS)? - before)
    })
}

fn failing_store(zones: &Zones) -> Result<()> {
    let mut writer = zones.create("failing", 1, &[("min.insync.replicas", "3")])?;
    for mode in [Mode::Damage, Mode::Refuse, Mode::SlowDown] {
        zones.store.proxy.set_mode(mode);
        counted(zones, &fallbacks("store"), || writer.write(5))
            .with_context(|| format!("{mode:?}"))?;
        zones.store.proxy.set_mode(Mode::Forward);
        wait_for_bucket_path(zones, &mut writer).with_context(|| format!("after {mode:?}"))?;
    }
    zones.store.proxy.set_mode(Mode::Hang);
    zones.configure("zone.bucket.timeout.ms", "100")?;
    // These requests bypass the store until the new timeout is in effect.
    zones.repeat_until_counted(&fallbacks("store"), || {
        (0..5).try_for_each(|_| writer.send(SHORT_TIMEOUT_MS))?;
        writer.flush()
    })?;
    writer.read_back(12)?;
    zones.store.proxy.set_mode(Mode::Forward);
    zones.compare_replicas("failing", 0)
}

/// Another broker sweeps the objects that their uploader could not delete.
fn orphans(zones: &mut Zones) -> Result<()> {
    let mut writer = zones.create("orphans", 1, &[])?;
    zones.store.proxy.set_mode(Mode::RefuseDeletions);
    zones.repeat_until_counted(DELETES, || writer.write(1))?;
    wait_for("an orphan exists", true, || {
        Ok(!zones.store.objects()?.is_empty())
    })?;
    // The sweep interval is a multiple of the timeout, and the current interval began with the long one.
    let sweeper = zones.broker_mut(3);
    sweeper.end(Signal::TERM)?;
    sweeper.set("zone.bucket.timeout.ms=100");
    sweeper.launch()?;
    zones.store.proxy.set_mode(Mode::Forward);
    zones.wait_for_empty_store()
}
