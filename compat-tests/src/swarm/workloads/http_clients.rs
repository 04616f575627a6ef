//! Writes through the webhook route and the REST proxy of a random node, and reads through a consumer instance.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dohle_testkit::http;
use rand::{RngExt as _, rngs::StdRng};
use serde_json::{Value, json};

use super::{Shared, Workload};
use crate::ensemble::Nodes as _;
use crate::swarm::client::{Client, id_in_value};
use crate::swarm::cluster::HTTP_TOKEN;
use crate::swarm::model::{Place, Violation, Write};
use crate::swarm::now_ms;
use crate::swarm::topics::{PLAIN, Topic};

/// Longer than a node queues and retries a write, so that no write outlives its operation.
const TIMEOUT: Duration = Duration::from_secs(70);
const GROUP: &str = "/consumers/http-clients";

pub struct HttpClients;

fn call(address: &str, request: &str, body: &str) -> Result<Value> {
    let headers = format!(
        "Authorization: Bearer {HTTP_TOKEN}\r\nContent-Type: application/vnd.kafka.binary.v2+json\r\n"
    );
    let (status, response) = http::call(address, request, &headers, body, TIMEOUT)?;
    ensure!(status < 300, "{request} failed: {status} {response}");
    Ok(serde_json::from_str(&response).unwrap_or_default())
}

fn new_record(shared: &Shared, place: Place) -> u64 {
    let (mut model, timestamp_ms) = (shared.model(), now_ms());
    let write = Write {
        key: None,
        is_tombstone: false,
        timestamp_ms,
        transaction: None,
        sent: Instant::now(),
        acknowledged: None,
    };
    let id = model.new_id();
    model.partition(place).writes.insert(id, write);
    id
}

/// Returns the offset of the first record.
fn produce(shared: &Shared, address: &str, topic: &Topic, place: Place) -> Result<i64> {
    let acknowledge = |id, written: &Value| {
        let offset = written["offset"].as_i64().context("no offset")?;
        // The offset of a batch that was sent twice can be unknown.
        ensure!(offset >= 0, "unknown offset");
        shared
            .model()
            .acknowledge(place, id, offset, Instant::now())?;
        Ok(offset)
    };
    let (id, partition) = (new_record(shared, place), place.1);
    let request = format!("POST /topics/{PLAIN}/records?partition={partition}");
    let first = acknowledge(
        id,
        &call(address, &request, str::from_utf8(&topic.value(id))?)?,
    )?;
    let ids = [(); 3].map(|()| new_record(shared, place));
    let records = ids.map(|id| json!({"value": STANDARD.encode(topic.value(id))}));
    let request = format!("POST /topics/{PLAIN}/partitions/{partition}");
    let response = call(address, &request, &json!({"records": records}).to_string())?;
    for (index, id) in ids.into_iter().enumerate() {
        acknowledge(id, &response["offsets"][index])?;
    }
    Ok(first)
}

fn consume(shared: &Shared, address: &str, instance: &str, place: Place, from: i64) -> Result<()> {
    let topic = shared.topic(PLAIN).context("no such topic")?;
    let assignment = json!({"partitions": [{"topic": PLAIN, "partition": place.1}]});
    call(
        address,
        &format!("POST {instance}/assignments"),
        &assignment.to_string(),
    )?;
    let position = json!({"offsets": [{"topic": PLAIN, "partition": place.1, "offset": from}]});
    call(
        address,
        &format!("POST {instance}/positions"),
        &position.to_string(),
    )?;
    let records = call(address, &format!("GET {instance}/records?timeout=500"), "")?;
    for record in records.as_array().context("no records")? {
        let corrupt = || {
            Violation::new(
                "corrupt data served",
                format!("the REST proxy returned {record}"),
            )
        };
        let value = record["value"]
            .as_str()
            .and_then(|text| STANDARD.decode(text).ok());
        let value = value.ok_or_else(corrupt)?;
        let id = id_in_value(&value).filter(|id| value == topic.value(*id));
        let (id, offset) = id.zip(record["offset"].as_i64()).ok_or_else(corrupt)?;
        shared.model().consume(place, id, offset, Instant::now())?;
    }
    Ok(())
}

impl Workload for HttpClients {
    fn operate(&mut self, shared: &Shared, _: &mut Client, random: &mut StdRng) -> Result<()> {
        let topic = shared.topic(PLAIN).context("no such topic")?;
        let address = shared
            .cluster
            .http(random.random_range(1..=shared.cluster.nodes()));
        let place = (PLAIN, random.random_range(0..topic.partitions));
        let from = produce(shared, &address, topic, place)?;
        let settings = json!({"auto.commit.enable": false, "isolation.level": "read_committed"});
        let created = call(&address, &format!("POST {GROUP}"), &settings.to_string())?;
        let name = created["instance_id"].as_str().context("no instance")?;
        let instance = format!("{GROUP}/instances/{name}");
        let consumed = consume(shared, &address, &instance, place, from);
        consumed.and(call(&address, &format!("DELETE {instance}"), "").map(drop))
    }

    fn interval(&self, _: &Shared) -> Duration {
        Duration::from_millis(500)
    }
}
