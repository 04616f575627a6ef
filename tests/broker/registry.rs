//! The schema registry on real brokers.

use dohle::Embedded;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_broker::Broker;
use dohle_client::{NewRecord, Producer, ProducerOptions};
use dohle_controller::command::{Command, ConfigEntry, CreatableTopic};
use dohle_protocol::compression::Compression;
use dohle_protocol::record::Header;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_testkit::{http, wait};

use crate::TestNode;
use crate::http_names::create;
use crate::http_rights::{AUTHORIZER, LOGINS, ask, bob};
use crate::wire::produce_batch;

const INT: &str = r#"{"schema":"\"int\""}"#;

async fn expect(broker: &Broker, request: &str, body: &str, expected: &str) {
    let (_, response) = ask(broker, request, "", body).await;
    assert!(response.contains(expected), "{request}: {response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_serves_the_writes_of_the_others_and_validates_records() {
    let builder = Embedded::builder()
        .brokers(3)
        .set("http.listen", "127.0.0.1:0");
    let cluster = builder
        .set("offsets.topic.replication.factor", 2)
        .start()
        .unwrap();
    let broker = |id| cluster.broker(id).unwrap();
    expect(broker(1), "GET /subjects", "", "[]").await;
    assert!(broker(1).node.metadata().topic("_schemas").is_none());
    for (id, name) in [(1, "int"), (2, "long"), (3, "double")] {
        expect(
            broker(id),
            "POST /subjects/t-value/versions",
            &INT.replace("int", name),
            &format!(r#""id":{id}"#),
        )
        .await;
        expect(
            broker(id % 3 + 1),
            "GET /subjects/t-value/versions/latest",
            "",
            name,
        )
        .await;
    }
    let mut topic = CreatableTopic::with_defaults("t");
    topic.configs.push(ConfigEntry {
        name: "confluent.value.schema.validation".into(),
        value: Some("true".into()),
    });
    crate::create_topics(broker(1), vec![topic]).await;
    let client = broker(1).node.client().unwrap();
    for (value, is_valid) in [
        (Some(&b"\0\0\0\0\x01\x02"[..]), true),
        (None, true),
        (Some(&b"\0\0\0\0\x09\x02"[..]), false),
        (Some(&b"text"[..]), false),
    ] {
        let mut producer = Producer::new(&client, "t", ProducerOptions::default())
            .await
            .unwrap();
        producer
            .add(&NewRecord {
                value,
                ..NewRecord::default()
            })
            .unwrap();
        assert_eq!(
            producer.flush(&mut Vec::new()).await.is_ok(),
            is_valid,
            "{value:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_topic_is_read_only_until_the_hand_over() {
    let broker = TestNode::start(&[
        ("http.listen", "127.0.0.1:0"),
        ("log.cleanup.policy", "compact"),
    ]);
    create(&broker, &["_schemas"]).await;
    expect(
        &broker,
        "POST /subjects/s/versions",
        INT,
        "dohle schemas take-over",
    )
    .await;
    expect(&broker, "PUT /registry/owner", "", r#""writable":true"#).await;
    expect(&broker, "POST /subjects/s/versions", INT, r#""id":1"#).await;
}

async fn delete_schemas_topic(broker: &Broker) {
    let id = broker.node.metadata().topic_id("_schemas").unwrap();
    let deleted = broker.node.submit(Command::DeleteTopics(vec![id]));
    deleted.await.unwrap();
    assert!(broker.node.metadata().topic("_schemas").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_continue_after_the_topic_is_deleted() {
    let broker = TestNode::start(&[("http.listen", "127.0.0.1:0")]);
    for (id, name) in [(1, "int"), (2, "long"), (3, "double")] {
        let (schema, id) = (INT.replace("int", name), format!(r#""id":{id},"#));
        for subject in ["s", ":.other:s"] {
            let request = format!("POST /subjects/{subject}/versions");
            expect(&broker, &request, &schema, &id).await;
        }
        delete_schemas_topic(&broker).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ids_of_another_writer_are_stored_at_startup() {
    let mut broker = TestNode::start(&[("http.listen", "127.0.0.1:0")]);
    create(&broker, &["_schemas"]).await;
    let key = r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#;
    let value = r#"{"subject":"s","version":1,"id":41,"schema":"\"long\"","deleted":false}"#;
    let line = serde_json::json!({"key": key, "value": value}).to_string();
    expect(&broker, "POST /topics/_schemas/messages", &line, "200 OK").await;
    broker.0.restart(1).unwrap();
    wait::assert_within("the id is in the metadata", wait::SOON, &|| {
        let image = broker.node.metadata();
        let mut records = image.stored_service_records();
        records.any(|record| format!("{record:?}").contains("schema.highest.id"))
    });
    delete_schemas_topic(&broker).await;
    expect(&broker, "POST /subjects/s/versions", INT, r#""id":42"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acls_hide_subjects() {
    let options = LOGINS
        .iter()
        .chain(&[AUTHORIZER, "http.listen=127.0.0.1:0", "http.token=hush"]);
    let broker = TestNode::start(
        &options
            .map(|pair| pair.split_once('=').unwrap())
            .collect::<Vec<_>>(),
    );
    let register = "POST /subjects/merger-value/versions";
    for (head, status) in [
        ("", 401),
        (bob().as_str(), 403),
        ("Authorization: Bearer hush\r\n", 200),
    ] {
        assert_eq!(ask(&broker, register, head, INT).await.0, status);
    }
    for path in [
        "/subjects",
        "/schemas",
        "/schemas/ids/1",
        "/schemas/ids/1/subjects",
    ] {
        let (_, response) = ask(&broker, &format!("GET {path}"), &bob(), "").await;
        assert!(!response.contains("merger"), "{response}");
    }
}

const INVALID_RECORD: i16 = 87;
const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
const PAYLOADS: (&str, &str) = ("schema.payload.validation", "true");
/// The schema id 1, and the Avro int 1.
const ONE: &[u8] = b"\0\0\0\0\x01\x02";

/// Starts a broker, registers `schema` as id 1, and creates the topic `t`, which validates values.
async fn validating(subject: &str, schema: &str, options: &[(&str, &str)]) -> TestNode {
    let broker = TestNode::start(&[("http.listen", "127.0.0.1:0")]);
    let register = format!("POST /subjects/{subject}/versions");
    expect(&broker, &register, schema, r#""id":1"#).await;
    let mut topic = CreatableTopic::with_defaults("t");
    for (name, value) in options
        .iter()
        .chain(&[("confluent.value.schema.validation", "true")])
    {
        topic.configs.push(ConfigEntry {
            name: (*name).into(),
            value: Some((*value).into()),
        });
    }
    crate::create_topics(&broker, vec![topic]).await;
    // Waits for the leader with a batch that is never appended.
    wait::assert_within("the topic validates records", wait::SOON / 2, &|| {
        error_of(&broker, &[&b"text"[..]]) == INVALID_RECORD
    });
    broker
}

fn batch(compression: Compression, values: &[&[u8]]) -> BatchBuilder {
    let mut batch = BatchBuilder::new(Offset::ZERO, compression);
    for value in values {
        batch.append(TimestampMs(1), None, Some(*value), &[]);
    }
    batch
}

fn error_of(broker: &TestNode, values: &[&[u8]]) -> i16 {
    produce_batch(broker, "t", &batch(Compression::None, values)).0
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_batches_guids_and_payloads_are_validated() {
    let broker = validating("t-value", INT, &[PAYLOADS]).await;
    for compression in [
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ] {
        for (last, code) in [(ONE, 0), (&ONE[..5], INVALID_RECORD)] {
            let (found, _) = produce_batch(&broker, "t", &batch(compression, &[ONE, last]));
            assert_eq!(found, code, "{compression:?}");
        }
    }
    let guid_of_int = 0xef52_4ea1_b91e_7317_3d93_8ade_36c1_db32_u128;
    for (guid, code) in [(guid_of_int, 0), (guid_of_int + 1, INVALID_RECORD)] {
        let value = [&[1_u8][..], &guid.to_be_bytes()[..]].concat();
        let header = Header {
            key: b"__value_schema_id",
            value: Some(value.as_slice()),
        };
        let mut batch = batch(Compression::None, &[]);
        batch.append(TimestampMs(1), None, Some(&ONE[5..]), &[header]);
        assert_eq!(produce_batch(&broker, "t", &batch).0, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn record_name_strategies_need_the_full_name_of_a_message() {
    let schema = r#"{"schemaType":"PROTOBUF","schema":"syntax = \"proto3\"; package shop; message A {} message B {}"}"#;
    for (strategy, prefix) in [
        ("RecordNameStrategy", ""),
        ("TopicRecordNameStrategy", "t-"),
    ] {
        let options = [("confluent.value.subject.name.strategy", strategy)];
        let broker = validating(&format!("{prefix}shopping.B"), schema, &options).await;
        assert_eq!(error_of(&broker, &[ONE]), INVALID_RECORD);
        let register = format!("POST /subjects/{prefix}shop.B/versions");
        expect(&broker, &register, schema, r#""id":1"#).await;
        assert_eq!(error_of(&broker, &[ONE]), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_batch_does_not_use_its_sequence_numbers() {
    let broker = validating("t-value", INT, &[]).await;
    for (sequence, value, expected) in [
        (0, ONE, (0, 0)),
        (1, &b"text"[..], (INVALID_RECORD, -1)),
        (2, ONE, (OUT_OF_ORDER_SEQUENCE_NUMBER, -1)),
        (1, ONE, (0, 1)),
    ] {
        let batch =
            batch(Compression::None, &[value]).producer(ProducerId(7), ProducerEpoch(0), sequence);
        assert_eq!(produce_batch(&broker, "t", &batch), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_costly_values_is_rejected() {
    let schema = r#"{"schema":"{\"type\":\"array\",\"items\":\"null\"}"}"#;
    let broker = validating("t-value", schema, &[PAYLOADS]).await;
    // An array of 2^20 nulls.
    let value: &[u8] = b"\0\0\0\0\x01\x80\x80\x80\x01\0";
    assert_eq!(error_of(&broker, &[value]), 0);
    assert_eq!(error_of(&broker, &vec![value; 40_000]), INVALID_RECORD);
}

#[test]
fn the_second_port_serves_only_the_registry() {
    let address = crate::process::free_address();
    let _broker = TestNode::start(&[("schema.registry.listen", address.as_str())]);
    for (path, status) in [
        ("/subjects", "200"),
        ("/metrics", "404"),
        ("/console", "404"),
    ] {
        let request = http::encode(&format!("GET {path}"), "", "");
        let response = http::exchange(&address, &request, wait::SOON).unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_still_checks_validated_batches() {
    let options = [
        ("cleanup.policy", "compact"),
        ("max.decompressed.message.bytes", "100"),
    ];
    let broker = validating("t-value", INT, &options).await;
    let (key, large) = (Some(&b"k"[..]), [ONE, &[0_u8; 200][..]].concat());
    for (timestamp, key, value, is_accepted) in [
        (1, key, ONE, true),
        (1, None, ONE, false),
        (i64::MAX / 2, key, ONE, false),
        (1, key, large.as_slice(), false),
        (1, key, &b"\0\0\0\0\x09\x02"[..], false),
    ] {
        let mut batch = batch(Compression::Lz4, &[]);
        batch.append(TimestampMs(1), Some(&b"first"[..]), Some(ONE), &[]);
        batch.append(TimestampMs(timestamp), key, Some(value), &[]);
        let (code, _) = produce_batch(&broker, "t", &batch);
        assert_eq!(code == 0, is_accepted, "{timestamp} {key:?} {value:?}");
    }
}
