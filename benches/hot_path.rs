//! Microbenchmarks of the broker's request path: Produce from frame to append, Fetch from request to socket, index lookups, request
//! validation, ACL checks, and Metadata for 10,000 partitions. The broker runs in this process, on its own threads.
//!
//! ```text
//! cargo bench --bench hot_path                # timings
//! python3 benches/instructions.py             # instruction counts under callgrind, which vary less than timings
//! ```

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::missing_panics_doc,
    clippy::print_stdout,
    missing_docs,
    reason = "a benchmark fails by panicking, and criterion's macros have no docs"
)]

use std::hint::black_box;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use criterion::{Criterion, Throughput};
use dohle::Embedded;
use dohle_base::types::{Offset, TimestampMs};
use dohle_broker::Broker;
use dohle_coordinator_driver::share_partitions::ShareConnection;
use dohle_data_plane::RequestContext;
use dohle_node::clients::client_activity::Activity;
use dohle_protocol::compression::Compression;
use dohle_protocol::header::RequestHeader;
use dohle_protocol::messages::create_topics_request::CreatableTopic;
use dohle_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use dohle_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use dohle_protocol::messages::metadata_request::MetadataRequestTopic;
use dohle_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use dohle_protocol::messages::{
    CreateTopicsRequest, FetchRequest, ListOffsetsRequest, MetadataRequest, ProduceRequest,
    StrBytes, TopicName,
};
use dohle_protocol::record_batch::BatchBuilder;
use dohle_protocol::{guard, schema};
use dohle_security::acl::{AccessRequest, Acl, AclSet, PatternType, Permission, Verdict};
use dohle_security::{Operation, Principal, ResourceType};
use kafka_protocol::protocol::Encodable;
use tokio::runtime::Runtime;

const PRODUCE: (i16, i16) = (0, 11);
const FETCH: (i16, i16) = (1, 12);
const LIST_OFFSETS: (i16, i16) = (2, 8);
const METADATA: (i16, i16) = (3, 12);
const CREATE_TOPICS: (i16, i16) = (19, 7);
/// The batch size of the log that the fetch cases read.
const BATCH_BYTES: usize = 16 << 10;
const BATCHES: i64 = 4_000;
const WIDE_PARTITIONS: i32 = 10_000;

fn topic(name: &str) -> TopicName {
    StrBytes::from_string(name.to_owned()).into()
}

/// Encodes a request frame without its length prefix.
fn frame((key, version): (i16, i16), request: &impl Encodable) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(key);
    out.put_i16(version);
    out.put_i32(1);
    out.put_i16(5);
    out.put_slice(b"bench");
    if schema::api(key).unwrap().request_header_version(version) == 2 {
        out.put_u8(0);
    }
    request.encode(&mut out, version).unwrap();
    out.freeze()
}

fn batch(records: usize, value_bytes: usize, time: i64) -> Bytes {
    let mut builder = BatchBuilder::new(Offset::ZERO, Compression::None);
    for _ in 0..records {
        builder.append(TimestampMs(time), None, Some(&vec![b'x'; value_bytes]), &[]);
    }
    builder.build().into()
}

fn produce(to: &str, records: Bytes) -> Bytes {
    let partition = PartitionProduceData::default()
        .with_index(0)
        .with_records(Some(records));
    let data = TopicProduceData::default()
        .with_name(topic(to))
        .with_partition_data(vec![partition]);
    frame(
        PRODUCE,
        &ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(1000)
            .with_topic_data(vec![data]),
    )
}

fn fetch(from: &str, offset: i64, max_bytes: i32) -> Bytes {
    let partition = FetchPartition::default()
        .with_partition(0)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(max_bytes);
    let asked = FetchTopic::default()
        .with_topic(topic(from))
        .with_partitions(vec![partition]);
    frame(
        FETCH,
        &FetchRequest::default()
            .with_max_bytes(max_bytes)
            .with_topics(vec![asked]),
    )
}

/// 10,000 ACLs, each for a different user. Half are prefixed and half are literal.
fn acls() -> AclSet {
    let mut acls = AclSet::default();
    for number in 0..10_000 {
        acls.insert(Acl {
            resource: ResourceType::Topic,
            pattern: match number % 2 {
                0 => PatternType::Prefixed,
                _ => PatternType::Literal,
            },
            name: format!("t{number}"),
            principal: format!("User:{number}"),
            host: "*".to_owned(),
            operation: Operation::Write,
            permission: Permission::Allow,
        });
    }
    acls
}

/// A broker with a log to append to, one to read, and a topic of many partitions.
struct Bench {
    runtime: Runtime,
    embedded: Embedded,
    activity: Arc<Activity>,
}

impl Bench {
    fn start() -> Bench {
        let mut builder = Embedded::builder();
        for (name, value) in [
            ("log.durable.acks", "false"),
            // Limit the disk space that the append cases use.
            ("log.segment.bytes", "67108864"),
            ("log.retention.bytes", "268435456"),
            // The records have timestamps in 1970.
            ("log.retention.ms", "-1"),
            ("log.retention.check.interval.ms", "1000"),
            ("log.segment.delete.delay.ms", "1000"),
        ] {
            builder = builder.set(name, value);
        }
        let bench = Bench {
            runtime: Runtime::new().unwrap(),
            embedded: builder.start().unwrap(),
            activity: Activity::of(([127, 0, 0, 1], 50_000).into()),
        };
        for (name, partitions) in [("append", 1), ("read", 1), ("wide", WIDE_PARTITIONS)] {
            let made = CreatableTopic::default()
                .with_name(topic(name))
                .with_num_partitions(partitions)
                .with_replication_factor(1);
            bench.serve(frame(
                CREATE_TOPICS,
                &CreateTopicsRequest::default()
                    .with_timeout_ms(60_000)
                    .with_topics(vec![made]),
            ));
        }
        for at in 0..BATCHES {
            bench.serve(produce("read", batch(16, BATCH_BYTES / 16 - 16, at * 1000)));
        }
        bench
    }

    fn broker(&self) -> &Broker {
        self.embedded.broker(1).unwrap()
    }

    /// Handles a frame as a connection would, and returns the size of the response.
    fn serve(&self, frame: Bytes) -> usize {
        let (header, body) = RequestHeader::parse(frame).unwrap();
        let ctx = RequestContext {
            node: Arc::clone(&self.broker().node),
            version: header.api_version,
            correlation_id: header.correlation_id,
            client_id: None,
            client: ([127, 0, 0, 1], 50_000).into(),
            principal: Principal::anonymous(),
            may_have_tokens: false,
            listener: "PLAINTEXT".into(),
            broker_hosts: dohle_data_plane::BrokerHosts::default(),
            unsettled: dohle_data_plane::Unsettled::default(),
            refused: dohle_data_plane::RefusedBatches::default(),
            shares: ShareConnection::default(),
            pace: Arc::default(),
            activity: Arc::clone(&self.activity),
        };
        let (_, served) = dohle_api::start(header.api_key, ctx, body).unwrap();
        let reply = self.runtime.block_on(served).unwrap().unwrap();
        black_box(reply).len()
    }

    fn cases(&self) -> Vec<Case<'_>> {
        let acls = acls();
        let mut next = 0;
        // A fixed order that defeats read-ahead.
        let mut somewhere = move || {
            next = (next + 7_919) % BATCHES;
            next
        };
        let mut elsewhere = somewhere;
        let small = produce("append", batch(1, 100, 0));
        let large = produce("append", batch(16, BATCH_BYTES / 16 - 16, 0));
        let find = |time: i64| {
            let asked = ListOffsetsPartition {
                timestamp: time,
                ..Default::default()
            };
            let asked = ListOffsetsTopic {
                name: topic("read"),
                partitions: vec![asked],
                ..Default::default()
            };
            let request = ListOffsetsRequest {
                replica_id: (-1).into(),
                topics: vec![asked],
                ..Default::default()
            };
            frame(LIST_OFFSETS, &request)
        };
        let wide = MetadataRequestTopic::default().with_name(Some(topic("wide")));
        let wide = frame(
            METADATA,
            &MetadataRequest::default().with_topics(Some(vec![wide])),
        );
        let names: Vec<_> = (0..100)
            .map(|at| {
                MetadataRequestTopic::default().with_name(Some(topic(&format!("topic-{at}"))))
            })
            .collect();
        let (_, guarded) = RequestHeader::parse(frame(
            METADATA,
            &MetadataRequest::default().with_topics(Some(names)),
        ))
        .unwrap();
        let mut socket = TcpStream::connect(self.broker().listeners[0].address).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut into = vec![0; 2 << 20];
        vec![
            (
                "frame to append, 1 record of 100 B",
                0,
                Box::new(move || assert!(self.serve(small.clone()) > 0)),
            ),
            (
                "frame to append, 16 KiB",
                BATCH_BYTES,
                Box::new(move || assert!(self.serve(large.clone()) > 0)),
            ),
            (
                "fetch to reply, somewhere in 64 MB",
                0,
                Box::new(move || {
                    let offset = somewhere() * 16;
                    assert!(self.serve(fetch("read", offset, 1 << 20)) > BATCH_BYTES);
                }),
            ),
            (
                "fetch to socket, 1 MiB",
                1 << 20,
                Box::new(move || {
                    let asked = fetch("read", 0, 1 << 20);
                    socket
                        .write_all(&(asked.len() as u32).to_be_bytes())
                        .unwrap();
                    socket.write_all(&asked).unwrap();
                    let mut length = [0; 4];
                    socket.read_exact(&mut length).unwrap();
                    let length = u32::from_be_bytes(length) as usize;
                    // The response has only whole batches, so it may be slightly below the limit.
                    assert!(length > (1 << 20) - 2 * BATCH_BYTES);
                    socket.read_exact(&mut into[..length]).unwrap();
                }),
            ),
            (
                "index look-up by time, somewhere in 64 MB",
                0,
                Box::new(move || assert!(self.serve(find(elsewhere() * 1000)) > 0)),
            ),
            (
                "Metadata of 10,000 partitions",
                0,
                Box::new(move || assert!(self.serve(wide.clone()) > 200_000)),
            ),
            (
                "ACL decision, 10,000 entries",
                0,
                Box::new(move || {
                    let asked = AccessRequest {
                        principal: "User:7000",
                        host: [127, 0, 0, 1].into(),
                        operation: Operation::Write,
                    };
                    let verdict = acls.verdict(black_box(&asked), ResourceType::Topic, "t7000-x");
                    assert_eq!(verdict, Verdict::Allowed);
                }),
            ),
            (
                "guard, Metadata of 100 names",
                0,
                Box::new(move || {
                    let metadata = &schema::api(METADATA.0).unwrap().request;
                    assert!(guard::check(metadata, METADATA.1, black_box(&guarded)).is_ok());
                }),
            ),
        ]
    }
}

/// The name, the number of bytes processed, and the code to measure.
type Case<'b> = (&'static str, usize, Box<dyn FnMut() + 'b>);

/// Callgrind finds the code to measure by this function's name.
#[inline(never)]
fn measured(times: usize, work: &mut dyn FnMut()) {
    (0..times).for_each(|_| work());
}

fn main() {
    let bench = Bench::start();
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().position(|word| word == "--times") {
        // For callgrind: run one case the given number of times.
        Some(at) => {
            let times: usize = words[at + 1].parse().unwrap();
            let (_, _, mut work) = bench.cases().swap_remove(words[at + 2].parse().unwrap());
            measured(times, &mut work);
        }
        None if words.iter().any(|word| word == "--names") => {
            bench
                .cases()
                .iter()
                .for_each(|(name, ..)| println!("{name}"));
        }
        None => {
            let mut criterion = Criterion::default()
                .measurement_time(Duration::from_secs(2))
                .configure_from_args();
            let mut group = criterion.benchmark_group("hot path");
            for (name, bytes, mut work) in bench.cases() {
                match bytes {
                    0 => group.throughput(Throughput::Elements(1)),
                    bytes => group.throughput(Throughput::Bytes(bytes as u64)),
                };
                group.bench_function(name, |b| b.iter(&mut work));
            }
            group.finish();
            criterion.final_summary();
        }
    }
}
