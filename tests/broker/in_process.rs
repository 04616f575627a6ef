//! Tests that a broker reaches itself without connecting to its advertised address.

use std::io::ErrorKind;
use std::net::TcpListener;

use dohle_client::{NewRecord, Producer, ProducerOptions, To};
use dohle_protocol::messages::{self as m, StrBytes, TopicName};

use crate::TestNode;

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_never_dials_its_advertised_address() {
    // This socket never responds.
    let advertised = TcpListener::bind("127.0.0.1:0").unwrap();
    advertised.set_nonblocking(true).unwrap();
    let address = format!("PLAINTEXT://{}", advertised.local_addr().unwrap());
    // Without ACLs, only a client that has authenticated as a node has access.
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let broker = TestNode::start(&[
        ("advertised.listeners", &address),
        ("authorizer.class.name", authorizer),
        ("offsets.topic.num.partitions", "1"),
    ]);
    let node = &broker.node;
    let request = m::ListOffsetsRequest::default();
    node.call_broker(node.id, &request).await.unwrap();

    let client = node.client().unwrap();
    client.topic_soon("t").await.unwrap();
    assert_eq!(client.coordinator("g").await.unwrap(), node.id.0);
    // The record is larger than the connection's buffer, and the response contains it as a file range.
    let value = vec![b'x'; 700_000];
    let producer = Producer::new(&client, "t", ProducerOptions::default());
    let mut producer = producer.await.unwrap();
    let record = NewRecord {
        value: Some(&value),
        ..NewRecord::default()
    };
    producer.add(&record).unwrap();
    producer.flush(&mut Vec::new()).await.unwrap();
    let partition = m::fetch_request::FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = m::fetch_request::FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str("t")))
        .with_partitions(vec![partition]);
    let request = m::FetchRequest::default().with_topics(vec![topic]);
    let response = client.call(To::Broker(node.id.0), &request).await.unwrap();
    let records = response.responses[0].partitions[0].records.as_ref();
    assert!(records.unwrap().len() > value.len());

    assert_eq!(
        advertised.accept().unwrap_err().kind(),
        ErrorKind::WouldBlock
    );

    drop(broker);
    assert!(client.topic("t", false).await.is_err());
}
