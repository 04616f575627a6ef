//! Clients that use the request versions which Kafka 4.0 removed: real libraries, and single requests for cases that Kafka 3.9 handles differently.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use conformance::script::Line;
use dohle_testkit::ports::free_port;
use dohle_testkit::process::Process;
use dohle_testkit::wait;
use serde_json::{Value, json};

use super::Test;
use super::tables::fixture::wait_for_text;
use crate::broker::Broker;
use crate::ensemble::{Cluster, Nodes as _};
use crate::paths;
use crate::prepare::{self, run};

fn create_topic(line: &mut Line, partitions: i32) -> Result<()> {
    let topic = json!({"name": "t", "num_partitions": partitions, "replication_factor": 1});
    let response = line.ask(
        "CreateTopics",
        2,
        &json!({"topics": [topic], "timeout_ms": 30_000}),
    )?;
    ensure!(response["topics"][0]["error_code"] == "NONE", "{response}");
    Ok(())
}

/// A broker with the topic `t`.
fn start(options: &[&str], partitions: i32) -> Result<(Broker, Line)> {
    let broker = Broker::start(options)?;
    let mut line = Line::to(&broker.address, wait::SOON)?.with_client_id("billing");
    create_topic(&mut line, partitions)?;
    Ok((broker, line))
}

fn produce_request(index: i32, acks: i16, records: &Value) -> Value {
    let topic = json!({"name": "t", "partition_data": [{"index": index, "records": records}]});
    json!({"acks": acks, "timeout_ms": 30_000, "topic_data": [topic]})
}

/// Returns the error code.
fn produce(line: &mut Line, version: i16, index: i32, records: &Value) -> Result<Value> {
    let response = line.ask("Produce", version, &produce_request(index, 1, records))?;
    Ok(response["responses"][0]["partition_responses"][0]["error_code"].clone())
}

/// Reads partitions 0, 1, … at these offsets.
fn fetch(line: &mut Line, offsets: &[i64], max_bytes: i32) -> Result<Value> {
    let partition = |(index, offset): (usize, &i64)| json!({"partition": index, "fetch_offset": offset, "partition_max_bytes": max_bytes});
    let partitions: Vec<Value> = offsets.iter().enumerate().map(partition).collect();
    let request = json!({"max_wait_ms": 300, "min_bytes": 1, "topics": [{"topic": "t", "partitions": partitions}]});
    Ok(line.ask("Fetch", 2, &request)?["responses"][0]["partitions"].clone())
}

fn fetches_continue_after_markers() -> Result<()> {
    let (_broker, mut line) = start(&[], 2)?;
    let marker = json!({"markers": [{"producer_id": 5, "topics": [{"name": "t", "partition_indexes": [0]}]}]});
    for _ in 0..3 {
        line.ask("WriteTxnMarkers", 0, &marker)?;
    }
    let started = Instant::now();
    let idle = fetch(&mut line, &[0], 100)?;
    ensure!(
        idle == json!([{"error_code": "NONE", "high_watermark": 3}]),
        "{idle}"
    );
    ensure!(
        started.elapsed() >= Duration::from_millis(300),
        "the fetch did not wait"
    );
    for index in 0..2 {
        produce(&mut line, 3, index, &json!({"records": ["v"]}))?;
    }
    let both = fetch(&mut line, &[0, 0], 100)?;
    ensure!(
        both[0]["records"] == json!(["3: v1, created 1, null=v"]) && both[1]["records"].is_array(),
        "{both}"
    );
    Ok(())
}

fn pipelined_requests_stay_in_order() -> Result<()> {
    let (broker, mut line) = start(&[], 1)?;
    for number in 0..50 {
        line.send(
            "Produce",
            2,
            &produce_request(0, 0, &json!({"magic": 1, "records": [number.to_string()]})),
        )?;
    }
    line.close()?;
    let read = fetch(&mut Line::to(&broker.address, wait::SOON)?, &[0], 10_000)?;
    let expected: Vec<String> = (0..50)
        .map(|number| format!("{number}: v1, created 1, null={number}"))
        .collect();
    ensure!(read[0]["records"] == json!(expected), "{read}");
    Ok(())
}

fn conversion_has_a_memory_limit() -> Result<()> {
    let (_broker, mut line) = start(&["memory.budget.bytes=64MiB"], 1)?;
    let zeros = |megabytes: usize| json!({"magic": 1, "compression": "lz4", "records": ["0".repeat(megabytes << 20)]});
    ensure!(produce(&mut line, 2, 0, &zeros(1))? == "NONE");
    ensure!(produce(&mut line, 2, 0, &zeros(9))? == "MESSAGE_TOO_LARGE");
    ensure!(
        produce(
            &mut line,
            3,
            0,
            &json!({"compression": "lz4", "records": zeros(9)["records"]})
        )? == "NONE"
    );
    ensure!(fetch(&mut line, &[0], 1 << 20)?[0]["records"].is_array());
    ensure!(fetch(&mut line, &[1], 1 << 20)?[0]["error_code"] == "MESSAGE_TOO_LARGE");
    Ok(())
}

fn small_batches_of_a_large_request_are_accepted() -> Result<()> {
    let (_broker, mut line) = start(&["memory.budget.bytes=64MiB"], 10)?;
    let records = json!({"magic": 1, "records": ["v".repeat(900_000)]});
    let mut request = produce_request(0, 1, &Value::Null);
    request["topic_data"][0]["partition_data"] = (0..10)
        .map(|index| json!({"index": index, "records": records}))
        .collect();
    let response = line.ask("Produce", 2, &request)?;
    ensure!(
        response["responses"][0]["partition_responses"][9]["error_code"] == "NONE",
        "{response}"
    );
    Ok(())
}

fn quotas_apply() -> Result<()> {
    let (_broker, mut line) = start(&[], 1)?;
    let entry = json!({"entity": [{"entity_type": "client-id", "entity_name": "billing"}], "ops": [{"key": "producer_byte_rate", "value": 100.0}]});
    line.ask("AlterClientQuotas", 0, &json!({"entries": [entry]}))?;
    let response = line.ask(
        "Produce",
        1,
        &produce_request(0, 1, &json!({"magic": 0, "records": vec![""; 100]})),
    )?;
    ensure!(
        response["throttle_time_ms"].as_i64() > Some(0),
        "{response}"
    );
    Ok(())
}

fn tiers_validation_and_audit_apply() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let store = format!(
        "remote.log.storage.url=file://{}/bucket",
        dir.path().display()
    );
    let audit = format!("audit.log.file={}/audit.log", dir.path().display());
    let (broker, mut line) = start(
        &["remote.log.storage.system.enable=true", &store, &audit],
        1,
    )?;
    broker.client_command(&[
        "configs",
        "set",
        "topic/t",
        "remote.storage.enable=true",
        "local.retention.ms=100",
    ])?;
    let record = json!({"magic": 0, "records": ["v"]});
    ensure!(produce(&mut line, 0, 0, &record)? == "NONE");
    let lookup = |timestamp: i64| json!({"replica_id": -1, "topics": [{"name": "t", "partitions": [{"timestamp": timestamp}]}]});
    wait::soon("the record has left the local disk", || {
        let local_start = line.ask("ListOffsets", 8, &lookup(-4))?;
        Ok(local_start["topics"][0]["partitions"][0]["offset"] == 1)
    })?;
    let offsets = line.ask("ListOffsets", 0, &lookup(5))?;
    ensure!(
        offsets["topics"][0]["partitions"][0]["old_style_offsets"] == json!([0]),
        "{offsets}"
    );
    wait::soon("the record is read from the store", || {
        Ok(fetch(&mut line, &[0], 1000)?[0]["records"] == json!(["0: v1, created -1, null=v"]))
    })?;

    broker.client_command(&[
        "configs",
        "set",
        "topic/t",
        "confluent.value.schema.validation=true",
    ])?;
    ensure!(produce(&mut line, 0, 0, &record)? == "INVALID_RECORD");

    line.ask(
        "DeleteTopics",
        0,
        &json!({"topic_names": ["t"], "timeout_ms": 30_000}),
    )?;
    wait::soon("the deletion is audited", || {
        Ok(std::fs::read_to_string(dir.path().join("audit.log"))?.contains("DeleteTopics"))
    })
}

/// Each request is sent right behind a produce request with `acks=1`, so it arrives before the flush.
fn end_offsets_include_acknowledged_records() -> Result<()> {
    let (_broker, mut line) = start(&[], 1)?;
    let mut after_append = |api: &str, version: i16, request: Value| -> Result<Value> {
        line.send(
            "Produce",
            3,
            &produce_request(0, 1, &json!({"records": ["v"]})),
        )?;
        line.ask(api, version, &request)?;
        Ok(line.receive()?)
    };
    let topics = |partition: Value| json!([{"name": "t", "partitions": [partition]}]);
    let listed = after_append(
        "ListOffsets",
        1,
        json!({"replica_id": -1, "topics": topics(json!({"timestamp": -1}))}),
    )?;
    ensure!(
        listed["topics"][0]["partitions"][0]["offset"] == 1,
        "{listed}"
    );
    // The second fetch is at the end of the log, so the partition is idle in the third, which does not name it.
    let from = |offset: i64| json!([{"topic": "t", "partitions": [{"fetch_offset": offset, "partition_max_bytes": 1000}]}]);
    let mut session = json!(0);
    for (epoch, topics) in [from(1), from(3), json!([])].into_iter().enumerate() {
        let fetched = after_append(
            "Fetch",
            11,
            json!({"session_id": session, "session_epoch": epoch, "topics": topics}),
        )?;
        ensure!(
            fetched["responses"][0]["partitions"][0]["high_watermark"] == 2 + epoch,
            "{fetched}"
        );
        session = fetched["session_id"].clone();
    }
    // This comes last, because a session omits a partition while its trimmed records are being set aside.
    let deleted = after_append(
        "DeleteRecords",
        0,
        json!({"timeout_ms": 30_000, "topics": topics(json!({"offset": 5}))}),
    )?;
    ensure!(
        deleted["topics"][0]["partitions"][0]["low_watermark"] == 5,
        "{deleted}"
    );
    Ok(())
}

/// Burrow decodes only the value versions 0, 1 and 3.
fn lag_monitors_can_decode_commits() -> Result<()> {
    for (option, fetch_version, value_version) in [
        ("legacy.api.versions=accept", 2, 3),
        ("offsets.topic.compression.codec=1", 0, 3),
        ("legacy.api.versions=accept", 4, 4),
        ("legacy.api.versions=advertise", 4, 3),
    ] {
        let (_broker, mut line) = start(&[option, "offsets.topic.num.partitions=1"], 1)?;
        let topic = json!({"name": "t", "partitions": [{"committed_offset": 7}]});
        line.ask(
            "OffsetCommit",
            0,
            &json!({"group_id": "g", "topics": [topic]}),
        )?;
        let topic =
            json!({"topic": "__consumer_offsets", "partitions": [{"partition_max_bytes": 10_000}]});
        let read = line.ask("Fetch", fetch_version, &json!({"topics": [topic]}))?;
        let value_start = format!("{value_version:04x}{:016x}ffffffff", 7);
        ensure!(read.to_string().contains(&value_start), "{option}: {read}");
    }
    Ok(())
}

fn the_option_and_the_reports() -> Result<()> {
    for (mode, fetch_since) in [("accept", 4), ("advertise", 0), ("reject", 4)] {
        let (broker, mut line) = start(&[&format!("legacy.api.versions={mode}")], 1)?;
        let versions = line.ask("ApiVersions", 0, &json!({}))?;
        ensure!(
            versions["api_keys"][1]["min_version"].as_i64().unwrap_or(0) == fetch_since,
            "{mode}"
        );
        ensure!(
            produce(&mut line, 2, 0, &json!({"magic": 1, "records": ["v"]})).is_err()
                == (mode == "reject"),
            "{mode}"
        );
        drop(line);
        let series =
            r#"dohle_legacy_requests_total{client_id="billing",api="Produce",version="2"} 1"#;
        ensure!(broker.http_get("/metrics")?.contains(series), "{mode}");
        let explained = broker.client_command(&["explain"])?;
        // Other programs may have filled the machine's disk, which adds a finding.
        let is_healthy = mode != "reject" && explained.matches("next: ").count() == 1;
        ensure!(
            explained.contains("no problems found") == is_healthy,
            "{explained}"
        );
        for report in [explained, broker.http_get("/console/clients")?] {
            ensure!(
                report.contains("billing (ANONYMOUS at 127.0.0.1) sent Produce v2"),
                "{report}"
            );
        }
    }
    Ok(())
}

/// The consumers send no Fetch request until `advertise` is set, so the broker must recognize them by their other requests.
fn java_0_10_2() -> Result<()> {
    let project = prepare::java("old-java", "old-java", "0.10.2.2")?;
    let options = [
        "group.initial.rebalance.delay.ms=0",
        "offsets.topic.num.partitions=1",
    ];
    let (broker, mut line) = start(&options, 1)?;
    produce(&mut line, 2, 0, &json!({"magic": 1, "records": ["v"]}))?;
    let (mut consumers, directory) = (prepare::jvm(&project, "64m"), tempfile::tempdir()?);
    consumers.args(["dohle.compat.OldConsumer", &broker.address, "t"]);
    let starved = Process::start(&mut consumers, &directory.path().join("log"))?;
    let explain = || broker.client_command(&["explain"]);
    for client_id in ["member", "assigned"] {
        wait_for_text(&format!("{client_id} (ANONYMOUS at 127.0.0.1)"), explain)?;
    }
    let explained = explain()?;
    ensure!(
        explained.contains("old consumers receive no records")
            && !explained.contains("no problems found"),
        "{explained}"
    );
    wait_for_text("such consumers receive no records", || {
        Ok(std::fs::read_to_string(broker.log())?)
    })?;
    drop(starved);
    broker.client_command(&["configs", "set", "broker", "legacy.api.versions=advertise"])?;
    run(&mut consumers)?;
    let explained = explain()?;
    ensure!(
        explained.contains("sent Fetch v3") && !explained.contains("receive no records"),
        "{explained}"
    );
    Ok(())
}

fn sarama() -> Result<()> {
    let (program, (broker, _)) = (prepare::old_sarama()?, start(&[], 1)?);
    run(Command::new(program).arg(&broker.address).arg("t"))
}

fn kafka_node() -> Result<()> {
    let script = prepare::node("node-kafka-node", None)?.join("driver.js");
    let cluster = Cluster::start(
        3,
        &[
            "group.initial.rebalance.delay.ms=0",
            "offsets.topic.num.partitions=3",
        ],
    )?;
    create_topic(&mut Line::to(&cluster.address(1), wait::SOON)?, 1)?;
    run(Command::new("node")
        .arg(script)
        .arg(cluster.address(1))
        .arg("t"))
}

fn kafka_python() -> Result<()> {
    let python = prepare::python("python-old-kafka", "requirements-old-kafka-python.txt")?;
    let script = paths::client_source("python").join("pinned_versions.py");
    let (mut broker, secured) = (
        Broker::unstarted(&["sasl.enabled.mechanisms=PLAIN"])?,
        format!("127.0.0.1:{}", free_port()?),
    );
    let plain = broker.address.clone();
    broker.set(&format!(
        "listeners=PLAINTEXT://{plain},SASL_PLAINTEXT://{secured}"
    ));
    broker.set("listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"secret\";");
    broker.launch()?;
    for (address, topic, password) in [(&plain, "plain", ""), (&secured, "secured", "secret")] {
        broker.client_command(&["topics", "create", topic])?;
        run(Command::new(&python)
            .arg(&script)
            .arg(address)
            .args([topic, password]))?;
    }
    Ok(())
}

pub fn listed() -> Vec<Test> {
    let test = |name: &str, scenario: fn() -> Result<()>| {
        Test::new(format!("old_clients::{name}"), move |_| scenario()).ours_only()
    };
    vec![
        test(
            "fetches_continue_after_markers",
            fetches_continue_after_markers,
        ),
        test(
            "pipelined_requests_stay_in_order",
            pipelined_requests_stay_in_order,
        ),
        test(
            "conversion_has_a_memory_limit",
            conversion_has_a_memory_limit,
        ),
        test(
            "lag_monitors_can_decode_commits",
            lag_monitors_can_decode_commits,
        ),
        test(
            "small_batches_of_a_large_request_are_accepted",
            small_batches_of_a_large_request_are_accepted,
        ),
        test("quotas_apply", quotas_apply),
        test("the_option_and_the_reports", the_option_and_the_reports),
        test(
            "tiers_validation_and_audit_apply",
            tiers_validation_and_audit_apply,
        ),
        test(
            "end_offsets_include_acknowledged_records",
            end_offsets_include_acknowledged_records,
        ),
        test("java_0_10_2", java_0_10_2).needs(&["java", "javac", "mvn"]),
        test("sarama", sarama).needs(&["go"]),
        test("kafka_node", kafka_node).needs(&["node", "npm"]),
        test("kafka_python", kafka_python).needs(&["python3"]),
    ]
}
