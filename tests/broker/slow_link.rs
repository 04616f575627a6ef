//! A cluster link copies a batch whose transfer takes longer than the request timeout.

use std::net::SocketAddr;
use std::time::Duration;

use dohle_base::types::{LeaderEpoch, PartitionId};
use dohle_client::{NewRecord, Producer, ProducerOptions};
use dohle_testkit::wait::until_some;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::TestNode;
use crate::http_names::create;
use crate::http_rights::ask;

/// Forwards the responses of each connection at 200 KB/s at most.
async fn forward_slowly(listener: TcpListener, broker: SocketAddr) {
    while let Ok((client, _)) = listener.accept().await {
        let Ok(broker) = TcpStream::connect(broker).await else {
            return;
        };
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_broker, mut to_broker) = broker.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_broker).await });
        tokio::spawn(async move {
            let mut buffer = vec![0; 10_000];
            while let Ok(length @ 1..) = from_broker.read(&mut buffer).await
                && to_client.write_all(&buffer[..length]).await.is_ok()
            {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_progresses_over_a_slow_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let from = listener.local_addr().unwrap();
    let one_partition = ("offsets.topic.num.partitions", "1");
    let advertised = format!("PLAINTEXT://{from}");
    let source = TestNode::start(&[("advertised.listeners", &advertised), one_partition]);
    tokio::spawn(forward_slowly(listener, source.listeners[0].address));
    create(&source, &["t"]).await;
    let client = source.node.client().unwrap();
    let producer = Producer::new(&client, "t", ProducerOptions::default());
    let mut producer = producer.await.unwrap();
    let value = vec![7; 900_000];
    let record = NewRecord {
        value: Some(&value),
        ..NewRecord::default()
    };
    producer.add(&record).unwrap();
    producer.flush(&mut Vec::new()).await.unwrap();

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("source.properties");
    let properties = format!("bootstrap.servers={from}\nrequest.timeout.ms=2000\n");
    std::fs::write(&file, properties).unwrap();
    let broker = TestNode::start(&[("http.listen", "127.0.0.1:0"), one_partition]);
    let request = format!("PUT /links/l?from={from}&command_config={}", file.display());
    let (status, response) = ask(&broker, &request, "", "").await;
    assert_eq!(status, 200, "{response}");

    until_some("the record to be copied", async || {
        let partition = broker.node.partition_by_name("t", PartitionId(0)).ok()?;
        let end = partition.with_leader_log(LeaderEpoch::UNKNOWN, |view| view.high_watermark.0);
        (end == Ok(1)).then_some(())
    })
    .await;
}
