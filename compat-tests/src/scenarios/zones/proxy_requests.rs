//! A proxy responds like a leader, and applies ACLs, quotas, schema validation and the audit log to the real client.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Result, ensure};
use dohle_testkit::{http, wait};
use serde_json::{Value, json};

use super::fixture::{
    BROKERS, CLIENT_ID, LEADER, LONG_SESSIONS, LONG_TIMEOUT_MS, PRODUCED, PROXY, PUTS, TRANSPORT,
    VALUE_BYTES, Zones, fallbacks, fetch, produce_request, produce_result, value,
};
use crate::object_stores::Store;
use crate::scenarios::tiered::fixture::{
    EARLIEST, LATEST, Resource, TOPIC, alter, is_stored_at, new_producer, wait_for,
};
use crate::spoken::{self, is_fine, number, settled};

const HTTP_TOKEN: &str = "a-token-for-the-zone-tests";

pub fn run() -> Result<()> {
    let token = format!("http.token={HTTP_TOKEN}");
    let options = [
        LONG_SESSIONS,
        token.as_str(),
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found=true",
        "audit.log.file=audit.log",
        "zone.bucket.min.bytes.per.second=1000000",
    ];
    let zones = Zones::start(Store::folder()?, &options)?;
    zones.check(&[
        ("quiet broker", quiet_broker),
        ("consumer requests", consumer_requests),
        ("retried batch", retried_batch),
        ("unknown producers", unknown_producers),
        ("rewritten batches", rewritten_batches),
        ("ACLs and audit log", acls_and_audit_log),
        ("quotas", quotas),
        ("schema validation", schema_validation),
        ("client zones", client_zones),
        ("one leader per epoch", one_leader_per_epoch),
    ])?;
    zones.wait_for_empty_store()
}

fn consumer_requests(zones: &Zones) -> Result<()> {
    let mut writer = zones.create("read", 1, &[])?;
    writer.write(4)?;
    let result = fetch(&mut writer.line, 12, "read", 4, -1)?;
    ensure!(result["error_code"] != "OFFSET_OUT_OF_RANGE", "{result}");
    // Before version 11, only a leader serves consumers.
    (4..=12).try_for_each(|version| writer.read_back(version))?;
    let epoch = spoken::shown(zones.address(LEADER), "read", |_| true)?.epoch;
    let list = |timestamp: i64| json!({"replica_id": -1, "topics": [{"name": "read", "partitions": [{"timestamp": timestamp}]}]});
    let epoch_end = json!({"replica_id": -1, "topics": [{"topic": "read", "partitions": [{"leader_epoch": epoch}]}]});
    let delete =
        json!({"timeout_ms": 30_000, "topics": [{"name": "read", "partitions": [{"offset": 2}]}]});
    for (api, version, request, field, expected) in [
        ("ListOffsets", 1, list(LATEST), "offset", 4),
        ("ListOffsets", 9, list(LATEST), "offset", 4),
        ("OffsetForLeaderEpoch", 4, epoch_end, "end_offset", 4),
        ("DeleteRecords", 2, delete, "low_watermark", 2),
        ("ListOffsets", 9, list(EARLIEST), "offset", 2),
        ("ListOffsets", 9, list(1), "offset", 2),
    ] {
        let response = writer.line.ask(api, version, &request)?;
        let found = number(&response["topics"][0]["partitions"][0][field]);
        ensure!(
            is_fine(&response) && found == expected,
            "{api} v{version} {request}: {response}"
        );
    }
    for offset in [0, 100] {
        let result = fetch(&mut writer.line, 12, "read", offset, -1)?;
        ensure!(
            result["error_code"] == "OFFSET_OUT_OF_RANGE",
            "offset {offset}: {result}"
        );
    }
    Ok(())
}

/// The leader recognizes a duplicate, whichever broker receives it.
fn retried_batch(zones: &Zones) -> Result<()> {
    zones.create("retried", 1, &[])?;
    let mut request = produce_request("retried", value(0), LONG_TIMEOUT_MS);
    request["topic_data"][0]["partition_data"][0]["records"]["producer_id"] =
        new_producer(zones.address(PROXY))?;
    for (id, client_id) in [(PROXY, CLIENT_ID), (3, "zone=c"), (LEADER, "zone=a")] {
        let result = produce_result(zones.connect(id, client_id)?.ask("Produce", 9, &request)?);
        ensure!(is_stored_at(&result, 0), "broker {id}: {result}");
    }
    ensure!(spoken::end(zones.address(LEADER), "retried")? == 1);
    Ok(())
}

/// A new producer's second batch cannot overtake its first, and an expired producer needs one retry.
fn unknown_producers(zones: &Zones) -> Result<()> {
    zones.create("unknown", 1, &[])?;
    let new = new_producer(zones.address(PROXY))?;
    let expired = new_producer(zones.address(PROXY))?;
    for (producer, sequence, id, offset) in [
        (&new, 1, LEADER, None),
        (&new, 0, PROXY, Some(0)),
        (&new, 1, LEADER, Some(1)),
        (&expired, 7, PROXY, None),
        (&expired, 7, PROXY, Some(2)),
    ] {
        let mut request = produce_request("unknown", value(0), LONG_TIMEOUT_MS);
        let records = &mut request["topic_data"][0]["partition_data"][0]["records"];
        records["producer_id"] = producer.clone();
        records["base_sequence"] = json!(sequence);
        let result = produce_result(zones.connect(id, CLIENT_ID)?.ask("Produce", 9, &request)?);
        let is_expected = match offset {
            Some(offset) => is_stored_at(&result, offset),
            None => result["error_code"] == "NOT_ENOUGH_REPLICAS",
        };
        ensure!(is_expected, "sequence {sequence} at broker {id}: {result}");
    }
    Ok(())
}

/// Followers store the leader's version of a batch, and not the uploaded one.
fn rewritten_batches(zones: &Zones) -> Result<()> {
    let topics = [
        ("stamped", ("message.timestamp.type", "LogAppendTime")),
        ("recompressed", ("compression.type", "lz4")),
    ];
    for (topic, option) in topics {
        let mut writer = zones.create(topic, 1, &[option])?;
        writer.write(3)?;
        writer.read_back(12)?;
    }
    topics
        .iter()
        .try_for_each(|(topic, _)| zones.compare_replicas(topic, 0))
}

/// The proxy's own privileges at the leader must not extend to its clients.
fn acls_and_audit_log(zones: &Zones) -> Result<()> {
    const DENIED: &str = "TOPIC_AUTHORIZATION_FAILED";
    let mut writer = zones.create("private", 1, &[])?;
    writer.write(1)?;
    let only_alice = json!({
        "resource_type": 2, "resource_name": "private", "resource_pattern_type": 3,
        "principal": "User:alice", "host": "*", "operation": 2, "permission_type": 3,
    });
    settled(
        zones.address(PROXY),
        "CreateAcls",
        3,
        &json!({"creations": [only_alice]}),
    )?;
    wait_for("the fetch error", json!(DENIED), || {
        Ok(fetch(&mut writer.line, 12, "private", 0, -1)?["error_code"].take())
    })?;
    let puts = zones.total(PUTS)?;
    let by_name = json!({"topics": [{"name": "private", "partitions": [{}]}]});
    let mut list = by_name.clone();
    list["replica_id"] = json!(-1);
    for (api, version, request) in [
        (
            "Produce",
            9,
            produce_request("private", value(1), LONG_TIMEOUT_MS),
        ),
        ("ListOffsets", 7, list),
        ("DeleteRecords", 2, by_name),
    ] {
        let response = writer.line.ask(api, version, &request)?.to_string();
        ensure!(response.contains(DENIED), "{api}: {response}");
    }
    ensure!(zones.total(PUTS)? == puts, "a denied batch was uploaded");
    let audited_writes = |id: usize| -> Result<Vec<Value>> {
        let text = fs::read_to_string(zones.broker(id).log().with_file_name("audit.log"))?;
        let events = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let writes = events.filter(|event| {
            event["resource"]["name"] == "private" && event["operation"] == "WRITE"
        });
        Ok(writes
            .map(|event| json!([event["event"], event["principal"], event["client_id"]]))
            .collect())
    };
    for kind in ["access", "denial"] {
        let event = json!([kind, "User:ANONYMOUS", CLIENT_ID]);
        wait_for(&format!("the audit log has {event}"), true, || {
            Ok(audited_writes(PROXY)?.contains(&event))
        })?;
    }
    let at_leader = audited_writes(LEADER)?;
    ensure!(at_leader.is_empty(), "the leader audited {at_leader:?}");
    Ok(())
}

/// The whole client id selects the quota, and other clients of the proxy are not throttled.
fn quotas(zones: &Zones) -> Result<()> {
    const LIMITED: &str = "limited,zone=b";
    zones.create("quotas", 1, &[])?;
    let entity = json!([{"entity_type": "client-id", "entity_name": LIMITED}]);
    let entry = json!({"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 500.0}]});
    settled(
        zones.address(PROXY),
        "AlterClientQuotas",
        1,
        &json!({"entries": [entry]}),
    )?;
    let request = produce_request("quotas", value(0), LONG_TIMEOUT_MS);
    let is_throttled = |client_id: &'static str| -> Result<bool> {
        let response = zones
            .connect(PROXY, client_id)?
            .ask("Produce", 9, &request)?;
        ensure!(is_fine(&response), "{response}");
        Ok(number(&response["throttle_time_ms"]) > 0)
    };
    wait_for("the client is throttled", true, || is_throttled(LIMITED))?;
    ensure!(!is_throttled(CLIENT_ID)?, "another client is throttled");
    // Requests behind a throttled one must not start while that one waits for the store.
    let (before, mut line) = (zones.total(PRODUCED)?, zones.connect(PROXY, LIMITED)?);
    (0..3).try_for_each(|_| line.send("Produce", 9, &request))?;
    line.receive()?;
    let started = (zones.total(PRODUCED)? - before) as usize / VALUE_BYTES;
    ensure!(
        started < 3,
        "{started} requests of a throttled client overlapped"
    );
    Ok(())
}

fn schema_validation(zones: &Zones) -> Result<()> {
    let (http, schema) = (
        zones.broker(PROXY).http_address()?,
        json!({"schema": "\"string\""}).to_string(),
    );
    let login = format!("Authorization: Bearer {HTTP_TOKEN}\r\n");
    let mut body = String::new();
    wait_for("the status of the registration", 200, || {
        let response = http::call(
            http,
            "POST /subjects/typed-value/versions",
            &login,
            &schema,
            wait::SOON,
        )?;
        body = response.1;
        Ok(response.0)
    })?;
    let id = number(&serde_json::from_str::<Value>(&body)?["id"]);
    let mut writer = zones.create("typed", 1, &[("confluent.value.schema.validation", "true")])?;
    let mut produce = |value: String| -> Result<Value> {
        let request = produce_request("typed", value, LONG_TIMEOUT_MS);
        Ok(produce_result(writer.line.ask("Produce", 9, &request)?)["error_code"].take())
    };
    // The registry's framing, and the Avro string "a".
    wait_for("the result of a valid record", json!("NONE"), || {
        produce(format!("0x00{id:08x}0261"))
    })?;
    let error = produce("no schema id".to_owned())?;
    ensure!(error == "INVALID_RECORD", "{error}");
    ensure!(spoken::end(zones.address(LEADER), "typed")? == 1);
    Ok(())
}

fn client_zones(zones: &Zones) -> Result<()> {
    zones.create("zoned", 1, &[])?;
    spoken::create(zones.address(LEADER), "direct", &[1, 2, 3], &[])?;
    zones.wait_for_leader("direct", CLIENT_ID, LEADER)?;
    zones.wait_for_leader("zoned", "orders", LEADER)?;
    zones.wait_for_leader("zoned", "orders,zone=elsewhere", LEADER)?;
    // The longest prefix wins, and a client id wins over all ranges.
    zones.configure(
        "zone.client.address.ranges",
        "b=127.0.0.0/8,c=127.0.0.0/24,a=127.0.0.0/16",
    )?;
    zones.wait_for_leader("zoned", "orders", 3)?;
    for client_id in [CLIENT_ID, "ws_az=b", "orders,diskless_az=b", "automq_az=b"] {
        zones.wait_for_leader("zoned", client_id, PROXY)?;
    }
    Ok(())
}

fn one_leader_per_epoch(zones: &Zones) -> Result<()> {
    const NAME: &str = "epochs";
    zones.create(NAME, 1, &[])?;
    let (named, all) = (json!({"topics": [{"name": NAME}]}), json!({"topics": null}));
    let mut leaders = BTreeMap::new();
    let mut wait_for_leader = |expected: usize| -> Result<()> {
        for (api, version, request) in [
            ("Metadata", 12, &named),
            ("Metadata", 12, &all),
            ("DescribeTopicPartitions", 0, &named),
        ] {
            for id in BROKERS {
                wait_for(
                    &format!("the leader in {api} of broker {id}"),
                    expected as i64,
                    || {
                        let response = zones.connect(id, "orders")?.ask(api, version, request)?;
                        let topic =
                            spoken::each(&response["topics"]).find(|topic| topic["name"] == NAME);
                        let shown = &topic.unwrap_or(&Value::Null)["partitions"][0];
                        let leader = number(&shown["leader_id"]);
                        // An omitted epoch is unknown.
                        if let Some(epoch) = shown["leader_epoch"].as_i64().filter(|_| leader >= 0)
                        {
                            let first = *leaders.entry(epoch).or_insert(leader);
                            ensure!(
                                first == leader,
                                "epoch {epoch} has the leaders {first} and {leader}"
                            );
                        }
                        Ok(leader)
                    },
                )?;
            }
        }
        Ok(())
    };
    for (ranges, leader) in [
        ("c=127.0.0.0/8", 3),
        ("c=10.0.0.0/8", LEADER),
        ("b=127.0.0.0/8", PROXY),
    ] {
        zones.configure("zone.client.address.ranges", ranges)?;
        wait_for_leader(leader)?;
    }
    for (transport, leader) in [("direct", LEADER), ("bucket", PROXY)] {
        let topic = Resource {
            kind: TOPIC,
            name: NAME,
        };
        alter(zones.address(LEADER), topic, &[(TRANSPORT, transport)])?;
        wait_for_leader(leader)?;
    }
    for (replicas, leader) in [(json!([1, 3]), LEADER), (json!(BROKERS), PROXY)] {
        let request = json!({"topics": [{"name": NAME, "partitions": [{"replicas": replicas}]}], "timeout_ms": 30_000});
        settled(
            zones.address(LEADER),
            "AlterPartitionReassignments",
            0,
            &request,
        )?;
        wait_for_leader(leader)?;
    }
    Ok(())
}

/// This check is the first one, and removes the minimum rate for the others.
fn quiet_broker(zones: &Zones) -> Result<()> {
    let mut writer = zones.create("quiet", 1, &[])?;
    writer.write(3)?;
    ensure!(zones.total(PUTS)? == 0, "a quiet broker uploaded an object");
    ensure!(
        zones.count(PROXY, &fallbacks("quiet"))? > 0,
        "no fallback was counted"
    );
    zones.configure("zone.bucket.min.bytes.per.second", "0")?;
    zones.repeat_until_counted(PUTS, || writer.write(1))?;
    writer.read_back(12)
}
