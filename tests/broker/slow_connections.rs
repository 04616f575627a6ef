//! Cluster links and commands read a batch whose transfer takes longer than their timeouts.

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dohle_base::types::{LeaderEpoch, PartitionId};
use dohle_client::{NewRecord, Producer, ProducerOptions};
use dohle_testkit::wait::until_some;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::TestNode;
use crate::http_names::create;
use crate::http_rights::ask;

const ONE_PARTITION: (&str, &str) = ("offsets.topic.num.partitions", "1");

async fn forward_requests(
    mut client: OwnedReadHalf,
    mut broker: OwnedWriteHalf,
    heartbeats: Arc<AtomicUsize>,
) -> io::Result<()> {
    const HEARTBEAT: [u8; 2] = 12_i16.to_be_bytes();
    loop {
        let length = client.read_u32().await?;
        let mut request = vec![0; length as usize];
        client.read_exact(&mut request).await?;
        heartbeats.fetch_add(
            usize::from(request.starts_with(&HEARTBEAT)),
            Ordering::SeqCst,
        );
        broker
            .write_all(&[&length.to_be_bytes(), &request[..]].concat())
            .await?;
    }
}

/// Forwards the responses of each connection at 200 KB/s at most.
async fn forward_slowly(listener: TcpListener, broker: SocketAddr, heartbeats: Arc<AtomicUsize>) {
    while let Ok((client, _)) = listener.accept().await {
        let Ok(broker) = TcpStream::connect(broker).await else {
            return;
        };
        let (from_client, mut to_client) = client.into_split();
        let (mut from_broker, to_broker) = broker.into_split();
        tokio::spawn(forward_requests(
            from_client,
            to_broker,
            Arc::clone(&heartbeats),
        ));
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

/// Starts a broker with one large record in the topic `t`, and returns its slow address too.
async fn start_source(record_bytes: usize, heartbeats: Arc<AtomicUsize>) -> (TestNode, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let from = listener.local_addr().unwrap();
    let advertised = format!("PLAINTEXT://{from}");
    let source = TestNode::start(&[
        ("advertised.listeners", &advertised),
        ("message.max.bytes", "3000000"),
        ("group.initial.rebalance.delay.ms", "0"),
        ONE_PARTITION,
    ]);
    tokio::spawn(forward_slowly(
        listener,
        source.listeners[0].address,
        heartbeats,
    ));
    create(&source, &["t"]).await;
    let client = source.node.client().unwrap();
    let producer = Producer::new(&client, "t", ProducerOptions::default());
    let mut producer = producer.await.unwrap();
    let value = vec![b'x'; record_bytes];
    let record = NewRecord {
        value: Some(&value),
        ..NewRecord::default()
    };
    producer.add(&record).unwrap();
    producer.flush(&mut Vec::new()).await.unwrap();
    drop(producer);
    (source, from)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_progresses_over_a_slow_connection() {
    let (_source, from) = start_source(900_000, Arc::default()).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("source.properties");
    let properties = format!("bootstrap.servers={from}\nrequest.timeout.ms=2000\n");
    std::fs::write(&file, properties).unwrap();
    let broker = TestNode::start(&[("http.listen", "127.0.0.1:0"), ONE_PARTITION]);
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

/// The fetch takes ten seconds. One that takes 45 would end the session of a member that sends no heartbeats meanwhile.
async fn assert_heartbeats_during_fetch(program: &'static str, arguments: &'static str) {
    let heartbeats = Arc::new(AtomicUsize::new(0));
    let (_source, from) = start_source(2_000_000, Arc::clone(&heartbeats)).await;
    let run = move || {
        Command::new(env!("CARGO_BIN_EXE_dohle"))
            .arg0(program)
            .args(arguments.split(' '))
            .args(["--group", "g", "--bootstrap-server", &from.to_string()])
            .output()
    };
    let output = tokio::task::spawn_blocking(run).await.unwrap().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert_eq!(output.stdout.len(), 2_000_001, "{stderr}");
    assert!(heartbeats.load(Ordering::SeqCst) >= 2, "{heartbeats:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn consume_stays_in_its_group_during_a_slow_fetch() {
    assert_heartbeats_during_fetch("dohle", "consume t --raw").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_consumer_stays_in_its_group_during_a_slow_fetch() {
    assert_heartbeats_during_fetch(
        "kafka-console-consumer",
        "--topic t --from-beginning --max-messages 1",
    )
    .await;
}
