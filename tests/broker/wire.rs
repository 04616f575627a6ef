//! Tests a complete node with raw protocol bytes: the order of responses, and which errors close a connection.

mod acks_zero;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dohle_base::types::{Offset, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, FetchRequest, FetchResponse, MetadataRequest,
    MetadataResponse, ProduceRequest, ProduceResponse, StrBytes, TopicName, fetch_request,
    metadata_request, produce_request,
};
use dohle_protocol::record_batch::BatchBuilder;
use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, FindCoordinatorRequest,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, JoinGroupRequest,
    JoinGroupResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse, describe_configs_request, incremental_alter_configs_request,
    join_group_request, offset_commit_request, offset_fetch_request,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::TestNode;

/// A test fails if it waits this long.
const DEADLINE: Duration = Duration::from_secs(20);

impl TestNode {
    fn stop_in_background(mut self) -> tokio::task::JoinHandle<()> {
        tokio::task::spawn_blocking(move || self.0.stop(1).unwrap())
    }

    async fn connect(&self) -> Client {
        Client(TcpStream::connect(self.listeners[0].address).await.unwrap())
    }
}

struct Client(TcpStream);

/// A request frame with its length prefix.
fn frame<R: Encodable>(key: i16, version: i16, correlation_id: i32, request: &R) -> BytesMut {
    let mut body = BytesMut::new();
    request.encode(&mut body, version).unwrap();
    let flexible = match key {
        0 => version >= 9,
        1 => version >= 12,
        3 => version >= 9,
        8 => version >= 8,
        9 => version >= 6,
        10 => version >= 3,
        11 => version >= 6,
        18 => version >= 3,
        32 => version >= 4,
        44 => version >= 1,
        _ => unreachable!(),
    };
    let mut frame = BytesMut::new();
    let head = 8 + 2 + usize::from(flexible);
    frame.extend(((head + body.len()) as i32).to_be_bytes());
    frame.extend(key.to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(correlation_id.to_be_bytes());
    frame.extend((-1i16).to_be_bytes());
    if flexible {
        frame.extend([0]);
    }
    frame.extend(body);
    frame
}

impl Client {
    async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// The next response's correlation id and remaining bytes.
    async fn reply(&mut self) -> (i32, Bytes) {
        let read = async {
            let len = self.0.read_i32().await.unwrap();
            let mut bytes = BytesMut::zeroed(len as usize);
            self.0.read_exact(&mut bytes).await.unwrap();
            bytes.freeze()
        };
        let mut bytes = tokio::time::timeout(DEADLINE, read)
            .await
            .expect("no reply");
        let head = bytes.split_to(4);
        (i32::from_be_bytes(head[..].try_into().unwrap()), bytes)
    }

    /// Whether the broker closes the connection without sending anything more.
    async fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        let end = tokio::time::timeout(DEADLINE, self.0.read_to_end(&mut rest));
        // A reset counts as a close. It happens if the broker has not read all of the client's bytes.
        end.await
            .expect("still open")
            .map_or(true, |_| rest.is_empty())
    }
}

fn produce(topic: &str, acks: i16, values: &[&str]) -> ProduceRequest {
    let mut batch = BatchBuilder::new(Offset::ZERO, Compression::None);
    for value in values {
        batch.append(TimestampMs(1), None, Some(value.as_bytes()), &[]);
    }
    produce_request_of(topic, acks, &batch)
}

/// Sends one batch on a new connection, and returns the error code and the base offset.
pub(crate) async fn produce_batch(
    node: &TestNode,
    topic: &str,
    batch: &BatchBuilder,
) -> (i16, i64) {
    let mut client = node.connect().await;
    client
        .send(&frame(0, 8, 1, &produce_request_of(topic, -1, batch)))
        .await;
    produced(client.reply().await.1)
}

fn produce_request_of(topic: &str, acks: i16, batch: &BatchBuilder) -> ProduceRequest {
    ProduceRequest::default()
        .with_acks(acks)
        .with_timeout_ms(10_000)
        .with_topic_data(vec![
            produce_request::TopicProduceData::default()
                .with_name(name(topic))
                .with_partition_data(vec![
                    produce_request::PartitionProduceData::default()
                        .with_index(0)
                        .with_records(Some(batch.build().into())),
                ]),
        ])
}

fn fetch(topic: &str, offset: i64, max_wait_ms: i32) -> FetchRequest {
    FetchRequest::default()
        .with_replica_id((-1).into())
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![
            fetch_request::FetchTopic::default()
                .with_topic(name(topic))
                .with_partitions(vec![
                    fetch_request::FetchPartition::default()
                        .with_partition(0)
                        .with_fetch_offset(offset)
                        .with_partition_max_bytes(1 << 20),
                ]),
        ])
}

fn metadata(topic: &str) -> MetadataRequest {
    MetadataRequest::default()
        .with_allow_auto_topic_creation(true)
        .with_topics(Some(vec![
            metadata_request::MetadataRequestTopic::default().with_name(Some(name(topic))),
        ]))
}

fn name(topic: &str) -> TopicName {
    TopicName(StrBytes::from_string(topic.to_owned()))
}

async fn create(node: &TestNode, topic: &str) {
    let mut client = node.connect().await;
    client.send(&frame(3, 4, 1, &metadata(topic))).await;
    let (_, mut body) = client.reply().await;
    let response = MetadataResponse::decode(&mut body, 4).unwrap();
    assert_eq!(response.topics[0].error_code, 0);
    assert_eq!(response.topics[0].partitions.len(), 1);
}

fn produced(mut body: Bytes) -> (i16, i64) {
    let response = ProduceResponse::decode(&mut body, 8).unwrap();
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

fn fetched(mut body: Bytes) -> (i16, Bytes) {
    let response = FetchResponse::decode(&mut body, 11).unwrap();
    let partition = &response.responses[0].partitions[0];
    (partition.error_code, partition.records.clone().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_come_in_the_order_of_their_requests() {
    let node = TestNode::start(&[]);
    create(&node, "t").await;
    let mut client = node.connect().await;
    let mut pipeline = BytesMut::new();
    for n in 0..20 {
        // Durable appends wait for the disk, but the requests pipelined after them do not.
        pipeline.extend(frame(0, 8, 2 * n, &produce("t", -1, &["a", "b"])));
        pipeline.extend(frame(18, 0, 2 * n + 1, &ApiVersionsRequest::default()));
    }
    client.send(&pipeline).await;
    for n in 0..20 {
        let (id, body) = client.reply().await;
        assert_eq!((id, produced(body)), (2 * n, (0, 2 * i64::from(n))));
        assert_eq!(client.reply().await.0, 2 * n + 1);
    }
}

/// A request that sets `retention.ms` of the topic `t`.
fn alter(retention_ms: i32) -> IncrementalAlterConfigsRequest {
    let config = incremental_alter_configs_request::AlterableConfig::default()
        .with_name(StrBytes::from_static_str("retention.ms"))
        .with_value(Some(StrBytes::from_string(retention_ms.to_string())));
    IncrementalAlterConfigsRequest::default().with_resources(vec![
        incremental_alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(StrBytes::from_static_str("t"))
            .with_configs(vec![config]),
    ])
}

fn describe() -> DescribeConfigsRequest {
    DescribeConfigsRequest::default().with_resources(vec![
        describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(StrBytes::from_static_str("t"))
            .with_configuration_keys(Some(vec![StrBytes::from_static_str("retention.ms")])),
    ])
}

/// The `retention.ms` value in a DescribeConfigs response.
fn described(mut body: Bytes) -> String {
    let response = DescribeConfigsResponse::decode(&mut body, 1).unwrap();
    let value = &response.results[0].configs[0].value;
    value.as_ref().unwrap().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_overlap_are_made_in_order_and_seen_by_what_is_asked_behind_them() {
    let node = TestNode::start(&[]);
    create(&node, "t").await;
    let mut client = node.connect().await;
    let mut pipeline = BytesMut::new();
    // Send more requests than may be in progress at once.
    for n in 0..400 {
        pipeline.extend(match n % 100 {
            99 => frame(32, 1, n, &describe()),
            _ => frame(44, 0, n, &alter(1000 + n)),
        });
    }
    client.send(&pipeline).await;
    for n in 0..400 {
        let (id, mut body) = client.reply().await;
        assert_eq!(id, n);
        if n % 100 == 99 {
            assert_eq!(described(body), (1000 + n - 1).to_string());
        } else {
            let response = IncrementalAlterConfigsResponse::decode(&mut body, 0).unwrap();
            assert_eq!(response.responses[0].error_code, 0);
        }
    }
}

/// A request that commits an offset for the group `g` in the first partition of `t`.
fn commit(offset: i64) -> OffsetCommitRequest {
    let partition = offset_commit_request::OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(None);
    OffsetCommitRequest::default()
        .with_group_id(StrBytes::from_static_str("g").into())
        .with_generation_id_or_member_epoch(-1)
        .with_retention_time_ms(-1)
        .with_topics(vec![
            offset_commit_request::OffsetCommitRequestTopic::default()
                .with_name(name("t"))
                .with_partitions(vec![partition]),
        ])
}

fn committed(mut body: Bytes) -> i16 {
    let response = OffsetCommitResponse::decode(&mut body, 2).unwrap();
    response.topics[0].partitions[0].error_code
}

/// Waits until the group's coordinator has loaded.
async fn coordinate(client: &mut Client) {
    let find = FindCoordinatorRequest::default().with_key(StrBytes::from_static_str("g"));
    let serves = async {
        loop {
            client.send(&frame(10, 0, 1, &find)).await;
            client.reply().await;
            client.send(&frame(8, 2, 2, &commit(0))).await;
            if committed(client.reply().await.1) == 0 {
                return;
            }
        }
    };
    tokio::time::timeout(DEADLINE, serves)
        .await
        .expect("no coordinator");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_of_offsets_that_overlap_are_made_in_order() {
    let node = TestNode::start(&[("offsets.topic.replication.factor", "1")]);
    create(&node, "t").await;
    let mut client = node.connect().await;
    coordinate(&mut client).await;
    let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(name("t"))
        .with_partition_indexes(vec![0]);
    let fetch = OffsetFetchRequest::default()
        .with_group_id(StrBytes::from_static_str("g").into())
        .with_topics(Some(vec![topic]));
    let mut pipeline = BytesMut::new();
    for n in 0..100 {
        pipeline.extend(frame(8, 2, n, &commit(i64::from(n) + 1)));
    }
    pipeline.extend(frame(9, 1, 100, &fetch));
    client.send(&pipeline).await;
    for n in 0..100 {
        let (id, body) = client.reply().await;
        assert_eq!((id, committed(body)), (n, 0));
    }
    let (id, mut body) = client.reply().await;
    let response = OffsetFetchResponse::decode(&mut body, 1).unwrap();
    let offset = response.topics[0].partitions[0].committed_offset;
    assert_eq!((id, offset), (100, 100));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_fetch_is_woken_by_an_append_and_holds_up_its_own_connection_only() {
    let node = TestNode::start(&[]);
    create(&node, "t").await;
    let mut reader = node.connect().await;
    let mut both = frame(1, 11, 1, &fetch("t", 0, 60_000));
    both.extend(frame(18, 0, 2, &ApiVersionsRequest::default()));
    reader.send(&both).await;
    let mut writer = node.connect().await;
    writer.send(&frame(0, 8, 7, &produce("t", 1, &["x"]))).await;
    assert_eq!(produced(writer.reply().await.1), (0, 0));
    let (id, body) = reader.reply().await;
    let (code, records) = fetched(body);
    assert_eq!((id, code), (1, 0));
    assert!(!records.is_empty());
    assert_eq!(reader.reply().await.0, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_written_comes_back_to_the_byte_across_a_restart() {
    let mut node = TestNode::start(&[]);
    create(&node, "t").await;
    let mut client = node.connect().await;
    client
        .send(&frame(0, 8, 1, &produce("t", -1, &["one", "two"])))
        .await;
    assert_eq!(produced(client.reply().await.1), (0, 0));
    client.send(&frame(1, 11, 2, &fetch("t", 0, 0))).await;
    let before = fetched(client.reply().await.1).1;
    assert!(!before.is_empty());
    let metrics = node.node.metrics.render();
    for line in [
        "dohle_topic_messages_in_total{topic=\"t\"} 2",
        "dohle_topic_messages_out_total{topic=\"t\"} 2",
        "dohle_high_watermark{topic=\"t\",partition=\"0\"} 2",
    ] {
        assert!(metrics.contains(line), "{line}\n{metrics}");
    }
    node.0.restart(1).unwrap();
    let mut client = node.connect().await;
    client.send(&frame(1, 11, 2, &fetch("t", 0, 0))).await;
    assert_eq!(fetched(client.reply().await.1).1, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produces_without_a_reply_are_carried_out_after_the_client_has_left() {
    let node = TestNode::start(&[]);
    drop(produce_without_replies(&node, 50).await);
    read_batches(&node, 50).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produces_without_acks_are_processed_while_the_client_is_idle() {
    let node = TestNode::start(&[("max.pipelined.requests.per.connection", "4")]);
    let _silent = produce_without_replies(&node, 50).await;
    read_batches(&node, 50).await;
}

async fn produce_without_replies(node: &TestNode, count: i32) -> Client {
    create(node, "t").await;
    let mut client = node.connect().await;
    let mut pipeline = BytesMut::new();
    for n in 0..count {
        pipeline.extend(frame(0, 8, n, &produce("t", 0, &["x"])));
    }
    client.send(&pipeline).await;
    client
}

/// Each fetch has a maximum wait that is longer than the test's deadline.
async fn read_batches(node: &TestNode, count: i64) {
    let mut reader = node.connect().await;
    let mut records = 0;
    while records < count {
        let request = fetch("t", records, 60_000);
        reader.send(&frame(1, 11, 1, &request)).await;
        let (code, bytes) = fetched(reader.reply().await.1);
        assert_eq!(code, 0);
        records += dohle_protocol::record_batch::Batches::new(&bytes).count() as i64;
    }
    assert_eq!(records, count);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_produce_without_a_reply_ends_the_connection_after_the_replies_before_it() {
    let node = TestNode::start(&[("auto.create.topics.enable", "false")]);
    let mut client = node.connect().await;
    let mut pipeline = frame(18, 0, 1, &ApiVersionsRequest::default());
    pipeline.extend(frame(0, 8, 2, &produce("nowhere", 0, &["x"])));
    client.send(&pipeline).await;
    assert_eq!(client.reply().await.0, 1);
    assert!(client.is_closed().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_from_the_future_is_answered_in_the_oldest_form() {
    let node = TestNode::start(&[]);
    let mut client = node.connect().await;
    let future = [
        0, 0, 0, 14, 0, 18, 0, 99, 0, 0, 0, 5, 0xff, 0xff, 0, 9, 9, 9,
    ];
    client.send(&future).await;
    let (id, mut body) = client.reply().await;
    let response = ApiVersionsResponse::decode(&mut body, 0).unwrap();
    assert_eq!((id, response.error_code), (5, 35));
    assert_eq!(response.api_keys[0].api_key, 18);
    // The connection stays usable.
    client.send(&frame(18, 4, 6, &software())).await;
    let (id, mut body) = client.reply().await;
    let response = ApiVersionsResponse::decode(&mut body, 4).unwrap();
    assert_eq!((id, response.error_code), (6, 0));
    assert!(response.api_keys.len() > 25);
    // The telemetry APIs are advertised although no subscription exists.
    for key in [71, 72] {
        assert!(response.api_keys.iter().any(|api| api.api_key == key));
    }
}

fn software() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: StrBytes::from_static_str("wire"),
        client_software_version: StrBytes::from_static_str("1"),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_that_are_no_requests_end_their_connection_after_the_replies_before_them_and_nothing_else()
 {
    let node = TestNode::start(&[("socket.request.max.bytes", "1000000")]);
    create(&node, "t").await;
    let mut whole = frame(3, 4, 1, &metadata("t")).to_vec();
    // Set the topic count to about two billion.
    whole[14..18].copy_from_slice(&i32::MAX.to_be_bytes());
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("a negative length", (-1i32).to_be_bytes().to_vec()),
        (
            "a length beyond the limit",
            1_000_001i32.to_be_bytes().to_vec(),
        ),
        ("TLS", vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3]),
        ("HTTP", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("an empty frame", vec![0, 0, 0, 0]),
        ("a short header", vec![0, 0, 0, 3, 0, 3, 0]),
        (
            "an unknown API",
            vec![0, 0, 0, 10, 0x7f, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff],
        ),
        (
            "a version not served",
            vec![0, 0, 0, 11, 0, 3, 0, 99, 0, 0, 0, 1, 0xff, 0xff, 0],
        ),
        (
            "a body that ends early",
            vec![0, 0, 0, 10, 0, 3, 0, 4, 0, 0, 0, 1, 0xff, 0xff],
        ),
        ("an absurd count", whole),
        (
            "acks=0 to no topic",
            frame(0, 8, 1, &produce("nowhere", 0, &["x"])).to_vec(),
        ),
    ];
    let mut bystander = node.connect().await;
    for (what, bytes) in cases {
        let mut client = node.connect().await;
        client.send(&bytes).await;
        assert!(client.is_closed().await, "{what}");
        // Repeat this behind a request that waits for the disk.
        let mut client = node.connect().await;
        let mut pipeline = frame(0, 8, 7, &produce("t", -1, &["x"]));
        pipeline.extend(bytes);
        client.send(&pipeline).await;
        assert_eq!(client.reply().await.0, 7, "{what}");
        assert!(client.is_closed().await, "{what}");
        bystander
            .send(&frame(18, 0, 9, &ApiVersionsRequest::default()))
            .await;
        assert_eq!(bystander.reply().await.0, 9, "{what}");
    }
    for line in [
        "dohle_connections_closed_total{reason=\"frame\"} 8",
        "dohle_connections_closed_total{reason=\"header\"} 6",
        "dohle_connections_closed_total{reason=\"request\"} 8",
    ] {
        // The connection's task updates the metric after the client has seen the close.
        let counted = async {
            while !node.node.metrics.render().contains(line) {
                tokio::task::yield_now().await;
            }
        };
        let counted = tokio::time::timeout(DEADLINE, counted).await;
        assert!(counted.is_ok(), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_has_left_is_not_waited_for_because_of_bytes_that_are_no_request() {
    let node = TestNode::start(&[]);
    create(&node, "t").await;
    let mut client = node.connect().await;
    let hello = frame(18, 0, 1, &ApiVersionsRequest::default());
    client.send(&hello).await;
    // After the first response, the connection is counted.
    client.reply().await;
    let mut pipeline = frame(1, 11, 2, &fetch("t", 0, i32::MAX));
    pipeline.extend((-1i32).to_be_bytes());
    client.send(&pipeline).await;
    drop(client);
    let alone = async {
        let metrics = &node.node.metrics;
        while !metrics.render().contains("dohle_connections 0\n") {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, alone)
        .await
        .expect("its fetch is still waited for");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frame_in_pieces_is_one_request() {
    let node = TestNode::start(&[]);
    let mut client = node.connect().await;
    client.0.set_nodelay(true).unwrap();
    for byte in frame(18, 0, 3, &ApiVersionsRequest::default()) {
        client.send(&[byte]).await;
        tokio::task::yield_now().await;
    }
    assert_eq!(client.reply().await.0, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_beyond_the_limit_are_refused_and_the_place_is_given_back() {
    let node = TestNode::start(&[("max.connections.per.ip", "1")]);
    let mut first = node.connect().await;
    first
        .send(&frame(18, 0, 1, &ApiVersionsRequest::default()))
        .await;
    first.reply().await;
    assert!(node.connect().await.is_closed().await);
    drop(first);
    // Retry, because the first connection's task may not have noticed the close yet.
    let served = async {
        loop {
            let mut next = node.connect().await;
            let ask = frame(18, 0, 2, &ApiVersionsRequest::default());
            if next.0.write_all(&ask).await.is_ok() && next.0.read_i32().await.is_ok() {
                return;
            }
        }
    };
    tokio::time::timeout(DEADLINE, served)
        .await
        .expect("no place was given back");
}

/// One socket serves both IP versions, and an IPv4 client is counted under its IPv4 address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_host_is_every_address_of_both_kinds() {
    let limits = ("max.connections.per.ip.overrides", "127.0.0.1:1");
    let node = TestNode::start(&[("listeners", "PLAINTEXT://:0"), limits]);
    let port = node.listeners[0].address.port();
    let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    let hosts = ["127.0.0.1", "::1"]
        .into_iter()
        .take(1 + usize::from(has_ipv6));
    let mut clients = Vec::new();
    for host in hosts {
        let mut client = Client(TcpStream::connect((host, port)).await.unwrap());
        client
            .send(&frame(18, 0, 1, &ApiVersionsRequest::default()))
            .await;
        assert_eq!(client.reply().await.0, 1, "{host}");
        clients.push(client);
    }
    let mut second = Client(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
    assert!(second.is_closed().await, "its address has a limit");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_answers_what_is_due_first() {
    let node = TestNode::start(&[]);
    create(&node, "t").await;
    let mut client = node.connect().await;
    client
        .send(&frame(0, 8, 1, &produce("t", -1, &["x"])))
        .await;
    client.send(&frame(1, 11, 2, &fetch("t", 1, 300))).await;
    assert_eq!(client.reply().await.0, 1);
    let stopped = node.stop_in_background();
    assert_eq!(client.reply().await.0, 2);
    assert!(client.is_closed().await);
    tokio::time::timeout(DEADLINE, stopped)
        .await
        .expect("it does not stop")
        .unwrap();
}

/// A shutdown aborts requests that are only waiting, with errors that redirect the client. It must not wait for them, because a container is killed
/// after 10 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_does_not_wait_for_long_polls() {
    const NOT_COORDINATOR: i16 = 16;
    let node = TestNode::start(&[("group.initial.rebalance.delay.ms", "60000")]);
    create(&node, "t").await;
    let [mut reader, mut member, mut idle] = [
        node.connect().await,
        node.connect().await,
        node.connect().await,
    ];
    coordinate(&mut member).await;
    let value = "x".repeat(900_000);
    idle.send(&frame(0, 8, 3, &produce("t", 1, &[&value])))
        .await;
    idle.reply().await;
    let protocol = join_group_request::JoinGroupRequestProtocol::default()
        .with_name(StrBytes::from_static_str("range"));
    let join = JoinGroupRequest::default()
        .with_group_id(StrBytes::from_static_str("members").into())
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(StrBytes::from_static_str("consumer"))
        .with_protocols(vec![protocol]);
    member.send(&frame(11, 1, 2, &join)).await;
    reader.send(&frame(1, 11, 4, &fetch("t", 1, 60_000))).await;
    // Once these other requests have completed, the earlier ones are waiting.
    for _ in 0..20 {
        create(&node, "t").await;
    }
    // This client requests megabytes of responses and reads none.
    for id in 0..30 {
        idle.send(&frame(1, 11, id, &fetch("t", 0, 0))).await;
    }

    let stopped = tokio::time::timeout(Duration::from_secs(5), node.stop_in_background());
    let stopped = tokio::spawn(stopped);
    let (id, mut joined) = member.reply().await;
    let joined = JoinGroupResponse::decode(&mut joined, 1).unwrap();
    assert_eq!((id, joined.error_code), (2, NOT_COORDINATOR));
    let (id, body) = reader.reply().await;
    assert_eq!((id, fetched(body).0), (4, 0));
    assert!(reader.is_closed().await && member.is_closed().await);
    stopped.await.unwrap().expect("it waits").unwrap();
}
