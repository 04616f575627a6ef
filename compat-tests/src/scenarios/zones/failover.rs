//! An idempotent producer in zone b keeps writing while the transport is switched, the leader changes and the proxy is killed.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::{requests, wait};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseProducer, Producer as _};
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{
    BROKERS, CLIENT_ID, LEADER, LONG_SESSIONS, LONG_TIMEOUT_MS, PROXY, PUTS, TIMEOUT_FOR_CLIENTS,
    TRANSPORT, Zones, fetch, produce_request, produce_result, value,
};
use crate::object_stores::Store;
use crate::scenarios::load::{self, Acknowledged, PARTITIONS, TOPIC};
use crate::scenarios::tiered::fixture::wait_for;
use crate::spoken::{self, settled};

const NEW_LEADER: usize = 3;

pub fn run() -> Result<()> {
    let mut zones = Zones::start(Store::folder()?, &[TIMEOUT_FOR_CLIENTS, LONG_SESSIONS])?;
    zones.create(TOPIC, PARTITIONS, &[])?;
    let bootstrap = BROKERS.map(|id| zones.address(id)).join(",");
    let producer: BaseProducer<Acknowledged> = ClientConfig::new()
        .set("bootstrap.servers", &bootstrap)
        .set("client.id", CLIENT_ID)
        .set("enable.idempotence", "true")
        .set("topic.metadata.refresh.interval.ms", "300")
        .set("reconnect.backoff.max.ms", "300")
        .create_with_context(Acknowledged::default())?;
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| load::send_until(&producer, &stop));
        let outcome = disturb(&mut zones);
        stop.store(true, Ordering::Relaxed);
        outcome.and(sending.join().expect("the producer does not panic"))
    })?;
    producer.context().check_all_read(&bootstrap)?;
    for ((partition, offset), payload) in load::read_all(&bootstrap, TOPIC, 1)? {
        let expected = (offset * i64::from(PARTITIONS) + i64::from(partition)).to_string();
        ensure!(
            payload == expected.as_bytes(),
            "partition {partition} is reordered at offset {offset}"
        );
    }
    (0..PARTITIONS).try_for_each(|partition| zones.compare_replicas(TOPIC, partition))
}

fn disturb(zones: &mut Zones) -> Result<()> {
    wait_for_upload(zones)?;
    switch(zones, "direct", LEADER)?;
    switch(zones, "bucket", PROXY)?;
    wait_for_upload(zones).context("after the switch")?;
    move_leader(zones)?;
    leader_hints(zones)?;
    wait_for_upload(zones).context("after the leader change")?;
    zones.broker_mut(PROXY).end(Signal::KILL)?;
    spoken::shown(zones.address(NEW_LEADER), TOPIC, |state| state.in_sync == 2)?;
    wait_for_records(zones, NEW_LEADER).context("without the proxy")?;
    zones.broker_mut(PROXY).launch()?;
    zones.wait_for_leader(TOPIC, CLIENT_ID, PROXY)?;
    wait_for_upload(zones).context("after the proxy's restart")
}

fn wait_for_upload(zones: &Zones) -> Result<()> {
    zones.repeat_until_counted(PUTS, || Ok(()))
}

fn wait_for_records(zones: &Zones, leader: usize) -> Result<()> {
    let end = || spoken::end(zones.address(leader), TOPIC);
    let target = end()? + 50;
    wait_for("the producer continues", true, || Ok(end()? >= target))
}

fn switch(zones: &Zones, transport: &str, reported_leader: usize) -> Result<()> {
    let (code, message) = requests::set_topic_option(
        zones.address(LEADER),
        TOPIC,
        TRANSPORT,
        transport,
        wait::SOON,
    )?;
    ensure!(code == 0, "{transport}: {message:?}");
    zones.wait_for_leader(TOPIC, CLIENT_ID, reported_leader)?;
    wait_for_records(zones, LEADER)
}

/// Moves only the first partition, so that the proxy then forwards to two leaders.
fn move_leader(zones: &Zones) -> Result<()> {
    let address = zones.address(LEADER);
    let topics =
        json!([{"name": TOPIC, "partitions": [{"replicas": [NEW_LEADER, PROXY, LEADER]}]}]);
    settled(
        address,
        "AlterPartitionReassignments",
        0,
        &json!({"topics": topics, "timeout_ms": 30_000}),
    )?;
    let election =
        json!({"topic_partitions": [{"topic": TOPIC, "partitions": [0]}], "timeout_ms": 30_000});
    wait_for("the leader", Some(NEW_LEADER as u16), || {
        spoken::ask(address, "ElectLeaders", 2, &election)?;
        Ok(spoken::shown(address, TOPIC, |_| true)?.leader)
    })?;
    zones.wait_for_leader(TOPIC, "orders", NEW_LEADER)?;
    wait_for_records(zones, NEW_LEADER)
}

/// A hint (KIP-951) that contradicts the Metadata response sends franz-go into a loop (AutoMQ 3546).
fn leader_hints(zones: &Zones) -> Result<()> {
    let request = produce_request(TOPIC, value(0), LONG_TIMEOUT_MS);
    let hints = |client_id: &'static str| -> Result<Vec<i64>> {
        let mut results = vec![produce_result(
            zones
                .connect(LEADER, client_id)?
                .ask("Produce", 11, &request)?,
        )];
        // Fetch responses carry the endpoint of a hint from version 16, which names topics by id.
        let topic_id = spoken::shown(zones.address(LEADER), TOPIC, |_| true)?.topic_id;
        let stale = json!({"topics": [{"topic_id": topic_id, "partitions": [{"current_leader_epoch": 0}]}]});
        for id in BROKERS {
            let mut line = zones.connect(id, client_id)?;
            results.push(fetch(&mut line, 12, TOPIC, 0, 0)?);
            results.push(line.ask("Fetch", 16, &stale)?["responses"][0]["partitions"][0].take());
        }
        ensure!(
            !results.iter().any(spoken::is_fine),
            "a misdirected or stale request succeeded: {results:?}"
        );
        Ok(results
            .iter()
            .filter_map(|result| result["current_leader"]["leader_id"].as_i64())
            .collect())
    };
    let (without_zone, with_zone) = (hints("orders")?, hints(CLIENT_ID)?);
    ensure!(
        without_zone.contains(&(NEW_LEADER as i64)),
        "hints without a zone: {without_zone:?}"
    );
    ensure!(
        with_zone.iter().all(|id| *id == PROXY as i64),
        "hints in zone b: {with_zone:?}"
    );
    Ok(())
}
