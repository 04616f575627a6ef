//! Sends requests to a specific node, in the JSON format of the conformance scripts. Requests are not retried unless a function says
//! so, which lets tests see every error.

use anyhow::{Context as _, Result, ensure};
use conformance::script::Line;
use dohle_testkit::wait;
use serde_json::{Value, json};

pub fn line(address: &str) -> Result<Line> {
    Ok(Line::to(address, wait::SOON)?)
}

/// Sends one request on a new connection.
pub fn ask(address: &str, api: &str, version: i16, fields: &Value) -> Result<Value> {
    Ok(line(address)?.ask(api, version, fields)?)
}

/// Whether a response contains no errors.
pub fn is_fine(response: &Value) -> bool {
    match response {
        Value::Array(all) => all.iter().all(is_fine),
        Value::Object(fields) => {
            fields
                .iter()
                .all(|(name, value)| match name.ends_with("error_code") {
                    true => value == "NONE",
                    false => is_fine(value),
                })
        }
        _ => true,
    }
}

/// Retries the request until the response contains no errors.
pub fn settled(address: &str, api: &str, version: i16, fields: &Value) -> Result<Value> {
    let mut last = Value::Null;
    let response = wait::until(api, wait::SOON, || {
        last = ask(address, api, version, fields)?;
        Ok(is_fine(&last).then(|| last.clone()))
    });
    response.with_context(|| format!("{fields}: {last}"))
}

/// Defaults to 0, because decoded responses omit zero fields.
pub fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Defaults to no elements, because decoded responses omit empty arrays.
pub fn each(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Creates a topic with one partition on the nodes `on`. The first node is the leader.
pub fn create(address: &str, topic: &str, on: &[u16], options: &[(&str, &str)]) -> Result<()> {
    let options = options.iter();
    let options = options.map(|(name, value)| json!({"name": name, "value": value}));
    let topic = json!({
        "name": topic, "num_partitions": -1, "replication_factor": -1,
        "assignments": [{"broker_ids": on}], "configs": options.collect::<Vec<_>>(),
    });
    settled(address, "CreateTopics", 7, &json!({"topics": [topic]})).map(drop)
}

pub fn delete(address: &str, topic: &str) -> Result<()> {
    let request = json!({"topic_names": [topic], "timeout_ms": 30_000});
    settled(address, "DeleteTopics", 5, &request).map(drop)
}

/// One node's metadata for a topic's first partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown {
    pub topic_id: Value,
    pub leader: Option<u16>,
    pub epoch: i64,
    pub replicas: Vec<u16>,
    pub in_sync: usize,
}

/// Waits until a node's metadata satisfies `is_so`.
pub fn shown(address: &str, topic: &str, is_so: impl Fn(&Shown) -> bool) -> Result<Shown> {
    poll_metadata(address, topic, &is_so)
}

fn poll_metadata(address: &str, topic: &str, is_so: &dyn Fn(&Shown) -> bool) -> Result<Shown> {
    let request = json!({"topics": [{"name": topic}], "allow_auto_topic_creation": false});
    let node = |id: &Value| u16::try_from(number(id)).ok();
    let mut last = None;
    let found = wait::until("a partition is as it should be", wait::SOON, || {
        // The node may still be starting.
        let response = ask(address, "Metadata", 12, &request).unwrap_or_default();
        let topic = &response["topics"][0];
        let first = each(&topic["partitions"]).find(|one| number(&one["partition_index"]) == 0);
        last = first.map(|first| Shown {
            topic_id: topic["topic_id"].clone(),
            leader: node(&first["leader_id"]),
            epoch: number(&first["leader_epoch"]),
            replicas: each(&first["replica_nodes"]).filter_map(node).collect(),
            in_sync: each(&first["isr_nodes"]).count(),
        });
        Ok(last.clone().filter(is_so))
    });
    found.with_context(|| format!("{topic} at {address}: {last:?}"))
}

/// A Produce request with one batch for the first partition.
pub fn produce(topic: &str, acks: i16, values: &[String]) -> Value {
    let records = values.iter();
    let records = records.map(|value| json!({"value": value, "timestamp": "now"}));
    let data = json!([{"records": {"records": records.collect::<Vec<_>>()}}]);
    json!({"acks": acks, "timeout_ms": 30_000, "topic_data": [{"name": topic, "partition_data": data}]})
}

/// `name-0`, `name-1` and so on.
pub fn values(name: &str, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{name}-{at}")).collect()
}

/// Waits until the node leads, and writes a batch for each value.
pub fn write(address: &str, topic: &str, acks: i16, values: &[String]) -> Result<()> {
    end(address, topic)?;
    let mut line = line(address)?;
    for value in values.chunks(1) {
        let response = line.ask("Produce", 9, &produce(topic, acks, value))?;
        ensure!(is_fine(&response), "{value:?}: {response}");
    }
    Ok(())
}

fn offset(address: &str, topic: &str, timestamp: i64, isolation: i8) -> Result<i64> {
    let topics = json!([{"name": topic, "partitions": [{"timestamp": timestamp}]}]);
    let request = json!({"replica_id": -1, "isolation_level": isolation, "topics": topics});
    let response = settled(address, "ListOffsets", 7, &request)?;
    let found = &response["topics"][0]["partitions"][0]["offset"];
    found.as_i64().with_context(|| response.to_string())
}

pub fn start(address: &str, topic: &str) -> Result<i64> {
    offset(address, topic, -2, 0)
}

pub fn end(address: &str, topic: &str) -> Result<i64> {
    offset(address, topic, -1, 0)
}

/// The last stable offset.
pub fn stable(address: &str, topic: &str) -> Result<i64> {
    offset(address, topic, -1, 1)
}

/// All values that the leader has from offset 0 on.
pub fn read(address: &str, topic: &str) -> Result<Vec<String>> {
    end(address, topic)?;
    let partitions = json!([{"partition_max_bytes": 1 << 24}]);
    let request = json!({"topics": [{"topic": topic, "partitions": partitions}]});
    let response = settled(address, "Fetch", 11, &request)?;
    let batches = each(&response["responses"][0]["partitions"][0]["records"]);
    let records = batches.flat_map(|batch| each(&batch["records"]));
    let values = records.filter_map(|record| record["value"].as_str());
    Ok(values.map(str::to_owned).collect())
}

/// The node that coordinates a group (`key_type` 0) or a transactional id (`key_type` 1).
pub fn coordinator(address: &str, key_type: i8, key: &str) -> Result<u16> {
    let request = json!({"key": key, "key_type": key_type});
    let response = settled(address, "FindCoordinator", 3, &request)?;
    Ok(u16::try_from(number(&response["node_id"]))?)
}

/// Commits an offset in the first partition, for a group without members.
pub fn commit(address: &str, group: &str, topic: &str, offset: i64) -> Result<()> {
    let topics = json!([{"name": topic, "partitions": [{"committed_offset": offset}]}]);
    let request = json!({"group_id": group, "topics": topics});
    settled(address, "OffsetCommit", 8, &request).map(drop)
}

/// An OffsetFetch request, version 7.
pub fn offset_fetch(group: &str, topic: &str) -> Value {
    json!({"group_id": group, "topics": [{"name": topic, "partition_indexes": [0]}]})
}

pub fn committed_in(response: &Value) -> i64 {
    number(&response["topics"][0]["partitions"][0]["committed_offset"])
}
