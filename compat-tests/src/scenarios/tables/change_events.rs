//! Keys that move between partitions, Debezium's events, and the sources of schemas. `change_capture.py` runs the real connector.

use anyhow::{Result, ensure};
use dohle_testkit::wait::eventually;
use serde_json::json;

use super::fixture::{COMPACT, ENABLE, OPTIONS, Topic, avro, record, wait_for_text};
use crate::broker::Broker;
use crate::wire::{Blob, Outgoing};
use crate::{change_event, spoken};

const PLACEHOLDER: &str = "__debezium_unavailable_value";
const UNLIMITED: (&str, &str) = ("retention.ms", "-1");

fn at(partition: i32, timestamp: i64, record: Outgoing) -> Outgoing {
    Outgoing {
        partition: Some(partition),
        timestamp: Some(timestamp),
        ..record
    }
}

fn event(key_type: &str, op: &str, id: i32, region: &str) -> Outgoing {
    let (key, value) = change_event::encode(key_type, op, id, region);
    Outgoing {
        key: key.map(Blob),
        ..record("", Some(Blob(value)))
    }
}

/// `expected` has each row's timestamp and region.
fn expect(topic: &Topic, expected: &[(i64, &str)]) -> Result<()> {
    eventually("the table has the expected rows", || {
        let rows = topic.load()?.rows()?;
        let mut found = Vec::from_iter(rows.iter().map(|row| {
            (
                row.record.timestamp,
                row.columns.get("region").map_or("", String::as_str),
            )
        }));
        found.sort_unstable();
        ensure!(found == expected, "expected {expected:?}, got {found:?}");
        Ok(())
    })
}

pub fn across_partitions() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::create(
        &broker.address,
        broker.http_address()?,
        "shop",
        2,
        &[ENABLE, UNLIMITED],
    )?;
    // Neither record may select append mode.
    let wrapped_null = record("k", Some(r#"{"schema":null,"payload":null}"#.into()));
    topic.produce(vec![
        at(0, 1, event("int32", "t", 0, "")),
        at(0, 1, wrapped_null),
    ])?;
    topic.wait_for_status(&|status| status["warnings"].to_string().contains("only tombstones"))?;
    topic.produce(vec![
        at(0, 1, event("int32", "c", 1, "eu")),
        at(0, 2, event("int32", "c", 2, "us")),
    ])?;
    expect(&topic, &[(1, "eu"), (2, "us")])?;
    topic.produce(vec![
        at(1, 4, event("int64", "d", 2, "")),
        at(1, 5, event("int64", "u", 1, PLACEHOLDER)),
        at(1, 6, event("int64", "u", 1, PLACEHOLDER)),
    ])?;
    expect(&topic, &[(6, "eu")])?;
    topic.produce(vec![
        at(0, 3, event("int32", "u", 2, "late")),
        at(0, 7, event("int64", "c", 3, PLACEHOLDER)),
    ])?;
    expect(&topic, &[(6, "eu"), (7, PLACEHOLDER)])?;
    let differences =
        |topic: &Topic| Ok(topic.catalog.status(topic.name)?["differences"].to_string());
    wait_for_text("REPLICA IDENTITY", || differences(&topic))?;
    topic.produce(vec![
        at(0, 9, event("int64", "c", 4, "new")),
        at(1, 8, event("int64", "t", 0, "")),
    ])?;
    expect(&topic, &[(9, "new")])?;
    wait_for_text("null", || differences(&topic))?;
    // The truncated row of this key must not supply the value.
    topic.produce(vec![at(1, 10, event("int64", "c", 1, PLACEHOLDER))])?;
    expect(&topic, &[(9, "new"), (10, PLACEHOLDER)])
}

fn grow(broker: &Broker, topic: &mut Topic) -> Result<()> {
    let request = json!({"topics": [{"name": topic.name, "count": 2, "assignments": null}], "timeout_ms": 30_000});
    spoken::settled(&broker.address, "CreatePartitions", 3, &request)?;
    topic.wait_for_status(&|status| status["offsets"]["1"] == 0)?;
    topic.connect(&broker.address, broker.http_address()?)
}

/// A value of Connect's `JsonConverter` without an envelope.
fn flat(key: &str, region: &str) -> Outgoing {
    let schema = json!({"type": "struct", "fields": [{"field": "region", "type": "string"}]});
    let value = json!({"schema": schema, "payload": {"region": region}});
    record(key, Some(Blob(value.to_string().into_bytes())))
}

pub fn chosen_partitions() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(&broker, "stock", &[ENABLE, COMPACT])?;
    // The name alone must not make these keys Debezium's.
    let fields = json!([{"field": "id", "type": "int32"}]);
    let schema = json!({"type": "struct", "name": "com.acme.stock.Key", "fields": fields});
    let key = |id: i32| json!({"schema": schema, "payload": {"id": id}}).to_string();
    let all = |partition, timestamp| {
        Vec::from_iter((0..16).map(|id| at(partition, timestamp, flat(&key(id), "eu"))))
    };
    topic.produce(all(0, 1))?;
    expect(&topic, &[(1, "eu"); 16])?;
    grow(&broker, &mut topic)?;
    topic.produce(all(1, 2))?;
    expect(&topic, &[[(1, "eu"); 16], [(2, "eu"); 16]].concat())?;
    topic
        .wait_for_status(&|status| {
            status["differences"]
                .to_string()
                .contains("iceberg.key.scope")
        })
        .map(drop)
}

pub fn transformed() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut typed = Topic::on(&broker, "typed", &[ENABLE, COMPACT])?;
    typed.produce(vec![
        at(0, 1, flat("a", "eu")),
        at(0, 2, flat("a", PLACEHOLDER)),
    ])?;
    expect(&typed, &[(2, "eu")])?;
    let mut plain = Topic::on(&broker, "plain", &[ENABLE, COMPACT])?;
    let value = json!({"region": PLACEHOLDER}).to_string();
    plain.produce(vec![record("a", Some(Blob(value.into_bytes())))])?;
    plain
        .wait_for_status(&|status| status["differences"].to_string().contains("placeholder"))
        .map(drop)
}

pub fn added_partition() -> Result<()> {
    let broker = Broker::start(OPTIONS)?;
    let mut topic = Topic::on(&broker, "accounts", &[ENABLE, COMPACT])?;
    let put = |key: &str| record(key, Some("value".into()));
    topic.produce(vec![at(0, 1, put("a")), at(0, 2, put("b"))])?;
    expect(&topic, &[(1, ""), (2, "")])?;
    // librdkafka's partitioner moves both keys to the new partition.
    grow(&broker, &mut topic)?;
    topic.produce(vec![at(1, 3, put("a")), at(1, 4, record("b", None))])?;
    expect(&topic, &[(3, "")])?;
    // The added partition does not explain this move, so both rows remain.
    topic.produce(vec![at(0, 5, put("a"))])?;
    expect(&topic, &[(3, ""), (5, "")])
}

pub fn fallback_registry() -> Result<()> {
    let registry = Broker::start(OPTIONS)?;
    let schema = Topic::on(&registry, "orders", &[])?.register_schema()?;
    let broker = Broker::start(&[&format!(
        "schema.registry.url=http://{}",
        registry.http_address()?
    )])?;
    let mut topic = Topic::on(&broker, "orders", &[ENABLE, UNLIMITED])?;
    topic.produce(vec![at(0, 1, record("a", Some(avro(schema, "eu"))))])?;
    expect(&topic, &[(1, "eu")])?;
    topic.disable()?;
    topic.set(&[ENABLE, ("iceberg.value.format", "latest")])?;
    topic.produce(vec![at(
        0,
        2,
        record("b", Some(r#"{"region": "us"}"#.into())),
    )])?;
    expect(&topic, &[(1, "eu"), (2, "us")])
}
