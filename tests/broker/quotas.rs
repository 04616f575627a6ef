//! Tests how quotas affect client connections.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use dohle_base::types::{Offset, TimestampMs};
use dohle_broker::Broker;
use dohle_controller::client_quotas::{AlterClientQuotas, AlterQuotaEntity};
use dohle_controller::security_changes::{SecurityCommand, SecurityReply};
use dohle_controller::{Command, Reply};
use dohle_protocol::compression::Compression;
use dohle_protocol::messages::{
    FetchRequest, FetchResponse, MetadataRequest, MetadataResponse, ProduceRequest,
    ProduceResponse, StrBytes, TopicName, fetch_request, metadata_request, produce_request,
};
use dohle_protocol::record_batch::BatchBuilder;
use dohle_security::quota::Limit;
use kafka_protocol::protocol::{Decodable, Encodable};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::TestNode;

async fn limit(broker: &Broker, kind: &str, name: &str, key: &str, value: f64) {
    let command = AlterClientQuotas {
        entries: vec![AlterQuotaEntity {
            entity: vec![(kind.to_owned(), Some(name.to_owned()))],
            ops: vec![(key.to_owned(), Some(Limit::new(value)))],
        }],
        validate_only: false,
    };
    let command = Command::Security(SecurityCommand::AlterQuotas(command));
    let reply = broker.node.submit(command).await.unwrap();
    let done = Reply::Security(SecurityReply::AlterQuotas(vec![Ok(())]));
    assert_eq!(reply, done);
}

async fn connect(broker: &Broker) -> TcpStream {
    let address = broker.listeners[0].address;
    TcpStream::connect(address).await.unwrap()
}

/// Sends a Metadata request without topics. Returns the throttle time in milliseconds, or `None` if the connection has closed.
async fn ask(stream: &mut TcpStream) -> Option<i32> {
    let mut request = vec![0, 0, 0, 14, 0, 3, 0, 3, 0, 0, 0, 7, 0xff, 0xff];
    request.extend(0i32.to_be_bytes());
    stream.write_all(&request).await.ok()?;
    let len = stream.read_i32().await.ok()?;
    let mut response = vec![0; len as usize];
    stream.read_exact(&mut response).await.ok()?;
    Some(i32::from_be_bytes(response[4..8].try_into().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn exceeding_the_request_quota_throttles_the_client() {
    let broker = TestNode::start(&[]);
    let mut stream = connect(&broker).await;
    assert_eq!(ask(&mut stream).await, Some(0));
    limit(&broker, "user", "ANONYMOUS", "request_percentage", 1e-9).await;
    assert_eq!(ask(&mut stream).await, Some(1000));
    let told = Instant::now();
    assert_eq!(ask(&mut stream).await, Some(1000));
    assert!(
        told.elapsed() >= Duration::from_millis(900),
        "{:?}",
        told.elapsed()
    );
    limit(&broker, "user", "ANONYMOUS", "request_percentage", 1e9).await;
    assert_eq!(ask(&mut stream).await, Some(0));
}

/// Sends a request with a non-flexible header, and returns the response.
async fn call<A: Decodable>(
    stream: &mut TcpStream,
    key: i16,
    version: i16,
    body: &impl Encodable,
) -> A {
    let mut request = BytesMut::new();
    request.extend(key.to_be_bytes());
    request.extend(version.to_be_bytes());
    request.extend([0, 0, 0, 7, 0xff, 0xff]);
    body.encode(&mut request, version).unwrap();
    stream.write_i32(request.len() as i32).await.unwrap();
    stream.write_all(&request).await.unwrap();
    let len = stream.read_i32().await.unwrap();
    let mut response = BytesMut::zeroed(len as usize);
    stream.read_exact(&mut response).await.unwrap();
    A::decode(&mut response.freeze().split_off(4), version).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_beyond_a_quota_are_waited_for() {
    const LEN: usize = 30_000;
    let broker = TestNode::start(&[]);
    let topic = TopicName(StrBytes::from_static_str("t"));
    let mut stream = connect(&broker).await;
    let asked = metadata_request::MetadataRequestTopic::default().with_name(Some(topic.clone()));
    let asked = MetadataRequest::default().with_topics(Some(vec![asked]));
    let _: MetadataResponse = call(&mut stream, 3, 4, &asked).await;
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    batch.append(TimestampMs(1), None, Some(&[b'x'; LEN]), &[]);
    let partition = produce_request::PartitionProduceData::default();
    let partition = partition.with_records(Some(batch.build().into()));
    let data = produce_request::TopicProduceData::default().with_name(topic.clone());
    let produce = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![data.with_partition_data(vec![partition])]);
    let partition = fetch_request::FetchPartition::default().with_partition_max_bytes(1 << 20);
    let data = fetch_request::FetchTopic::default().with_topic(topic);
    let fetch = FetchRequest::default()
        .with_replica_id((-1).into())
        .with_max_bytes(1 << 20)
        .with_topics(vec![data.with_partitions(vec![partition])]);
    for key in ["producer_byte_rate", "consumer_byte_rate"] {
        limit(&broker, "user", "ANONYMOUS", key, 2900.0).await;
    }
    // 30 kB over a window of 10 to 11 seconds exceeds 2,900 bytes per second by at most 5%.
    for told in [false, true] {
        // Use a new connection for each request, because throttled connections are muted.
        let mut stream = connect(&broker).await;
        let produced: ProduceResponse = call(&mut stream, 0, 3, &produce).await;
        assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
        let mut stream = connect(&broker).await;
        let fetched: FetchResponse = call(&mut stream, 1, 4, &fetch).await;
        // The quota limits the response to its first batch.
        let records = fetched.responses[0].partitions[0].records.as_ref();
        assert_eq!(records.unwrap().len() / LEN, 1);
        for throttled_ms in [produced.throttle_time_ms, fetched.throttle_time_ms] {
            assert_eq!(throttled_ms > 1000, told, "{throttled_ms}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_above_the_rate_quota_are_eventually_rejected() {
    let broker = TestNode::start(&[]);
    let key = "connection_creation_rate";
    limit(&broker, "ip", "127.0.0.1", key, 1.0).await;
    let mut came_in = 0;
    for _ in 0..30 {
        let mut stream = connect(&broker).await;
        let asked = Instant::now();
        if ask(&mut stream).await.is_none() {
            assert!(
                asked.elapsed() > Duration::from_millis(20),
                "turned away at once"
            );
            break;
        }
        came_in += 1;
    }
    // The rate is measured over the last 10 or 11 seconds, in which there were no earlier connections.
    assert!((10..=12).contains(&came_in), "{came_in}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_takes_so_many_connections_a_second() {
    let broker = TestNode::start(&[("max.connection.creation.rate", "1")]);
    let started = Instant::now();
    for _ in 0..13 {
        assert_eq!(ask(&mut connect(&broker).await).await, Some(0));
    }
    assert!(
        started.elapsed() > Duration::from_millis(900),
        "{:?}",
        started.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_are_not_held_back_by_what_clients_may_do() {
    let options = [
        ("max.connection.creation.rate", "1"),
        ("max.connections", "1"),
        ("listeners", "IN://127.0.0.1:0,OUT://127.0.0.1:0"),
        (
            "listener.security.protocol.map",
            "IN:PLAINTEXT,OUT:PLAINTEXT",
        ),
        ("inter.broker.listener.name", "IN"),
    ];
    let broker = TestNode::start(&options);
    let started = Instant::now();
    let mut open = Vec::new();
    for _ in 0..30 {
        let mut stream = connect(&broker).await;
        assert_eq!(ask(&mut stream).await, Some(0));
        open.push(stream);
    }
    // If they were throttled like client connections, these connections would take 18 seconds.
    assert!(started.elapsed() < Duration::from_secs(9));
    let mut client = TcpStream::connect(broker.listeners[1].address)
        .await
        .unwrap();
    assert_eq!(ask(&mut client).await, None, "there are more than one");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_has_limits_of_its_own() {
    let options = [
        ("listeners", "FEW://127.0.0.1:0,SLOW://127.0.0.1:0"),
        (
            "listener.security.protocol.map",
            "FEW:PLAINTEXT,SLOW:PLAINTEXT",
        ),
        ("listener.name.few.max.connections", "2"),
        ("listener.name.slow.max.connection.creation.rate", "1"),
    ];
    let broker = TestNode::start(&options);
    let connect = async |listener: usize| {
        let address = broker.listeners[listener].address;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let response = ask(&mut stream).await;
        (stream, response)
    };
    let few = [connect(0).await, connect(0).await, connect(0).await];
    assert_eq!(few.each_ref().map(|few| few.1), [Some(0), Some(0), None]);
    let started = Instant::now();
    let mut slow = Vec::new();
    // The quota allows a burst of ten.
    for _ in 0..13 {
        slow.push(connect(1).await);
    }
    assert!(slow.iter().all(|slow| slow.1 == Some(0)));
    assert!(started.elapsed() > Duration::from_secs(1));
    // Closing a connection frees its slot.
    drop(few);
    let deadline = Instant::now() + Duration::from_secs(10);
    while connect(0).await.1.is_none() {
        assert!(Instant::now() < deadline);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_has_a_limit_by_its_name() {
    let overrides = ("max.connections.per.ip.overrides", "localhost:1");
    let broker = TestNode::start(&[overrides]);
    let (mut first, mut second) = (connect(&broker).await, connect(&broker).await);
    assert_eq!(ask(&mut first).await, Some(0));
    assert_eq!(ask(&mut second).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exhausted_mutation_quota_prevents_topic_auto_creation() {
    // The quota allows a burst of one second's worth per window, and the last request may slightly exceed it.
    for (windows, expected) in [("11", [0, 3]), ("30", [0, 0])] {
        let options = [
            ("num.partitions", "12"),
            ("controller.quota.window.num", windows),
        ];
        let told = topics_of_a_client_with_a_quota(&options).await;
        assert_eq!(told, expected, "{windows}");
    }
}

/// The error codes for the topics `a` and `b`, which the client requests one after the other.
async fn topics_of_a_client_with_a_quota(options: &[(&str, &str)]) -> Vec<i16> {
    let broker = TestNode::start(options);
    let key = "controller_mutation_rate";
    limit(&broker, "user", "ANONYMOUS", key, 1.0).await;
    let mut stream = connect(&broker).await;
    let mut codes = Vec::new();
    for name in ["a", "b"] {
        let topic = TopicName(StrBytes::from_static_str(name));
        let asked = metadata_request::MetadataRequestTopic::default().with_name(Some(topic));
        let asked = MetadataRequest::default().with_topics(Some(vec![asked]));
        let told: MetadataResponse = call(&mut stream, 3, 4, &asked).await;
        codes.push(told.topics[0].error_code);
    }
    let is_there = broker.node.metadata().topic("b").is_some();
    assert_eq!(is_there, codes[1] == 0);
    codes
}
