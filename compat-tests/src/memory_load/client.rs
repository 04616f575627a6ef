//! A minimal asynchronous client that sends prebuilt frames, so that one thread can run thousands of connections.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use bytes::Bytes;
use dohle_base::types::{Offset, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_testkit::kafka::{frame, succeeded};
use dohle_testkit::messages::{self, text};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{CreateTopicsRequest, ProduceResponse};
use kafka_protocol::protocol::{Decodable, Request};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

const PRODUCE_VERSION: i16 = 8;
const TIMEOUT: Duration = Duration::from_secs(600);
/// Keeps thousands of clients below the machine's limit for TCP memory, which they share with the brokers.
const SOCKET_BUFFER_BYTES: u32 = 64 << 10;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

pub struct Client(Box<dyn Stream>);

/// A batch with one record, which has about `bytes` bytes after compression.
pub fn batch(bytes: usize, codec: Compression) -> Result<Bytes> {
    let mut value = vec![
        0;
        if codec == Compression::None {
            bytes
        } else {
            2 * bytes
        }
    ];
    rand::fill(&mut value[..bytes]);
    let now = TimestampMs(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    Ok(BatchBuilder::new(Offset::ZERO, codec)
        .append(now, None, Some(&value), &[])
        .build()
        .into())
}

pub fn produce_frame(topic: &str, partitions: &[i32], batch: &Bytes) -> Result<Bytes> {
    let request = messages::produce(topic, partitions, batch);
    Ok(frame(PRODUCE_VERSION, 0, &request).into())
}

/// Fetches from offset 0.
pub fn fetch_frame(topic: &str, partitions: &[i32]) -> Result<Bytes> {
    Ok(frame(4, 0, &messages::fetch(topic, partitions, 0, 50 << 20)).into())
}

impl Client {
    pub async fn connect(address: &str, tls: Option<&TlsConnector>) -> Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
        socket.set_nodelay(true)?;
        let stream = socket.connect(address.parse()?).await?;
        Ok(Self(match tls {
            Some(tls) => Box::new(tls.connect("localhost".try_into()?, stream).await?),
            None => Box::new(stream),
        }))
    }

    pub async fn send(&mut self, frame: &[u8]) -> Result<()> {
        tokio::time::timeout(TIMEOUT, self.0.write_all(frame)).await??;
        Ok(self.0.flush().await?)
    }

    pub async fn receive<M: Decodable>(&mut self, version: i16) -> Result<M> {
        let mut frame = vec![0; tokio::time::timeout(TIMEOUT, self.0.read_u32()).await?? as usize];
        self.0.read_exact(&mut frame).await?;
        M::decode(&mut Bytes::from(frame).split_off(4), version)
    }

    pub async fn call<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.send(&frame(version, 0, request)).await?;
        self.receive(version).await
    }

    /// Returns the offset in the first partition.
    pub async fn produce(&mut self, frame: &[u8]) -> Result<i64> {
        self.send(frame).await?;
        let response: ProduceResponse = self.receive(PRODUCE_VERSION).await?;
        let partitions = &response.responses[0].partition_responses;
        for partition in partitions {
            ensure!(partition.error_code == 0, "{partition:?}");
        }
        Ok(partitions[0].base_offset)
    }

    /// Like `produce`, but retries until the leader of a new topic is ready.
    pub async fn produce_first(&mut self, frame: &[u8]) -> Result<i64> {
        for _ in 0..600 {
            if let Ok(offset) = self.produce(frame).await {
                return Ok(offset);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.produce(frame).await
    }

    /// Each partition has a replica on all brokers. Broker `1 + index % brokers` leads it.
    pub async fn create_topic(&mut self, name: &str, partitions: i32, brokers: i32) -> Result<()> {
        let assignment = |index: i32| {
            let replicas = (0..brokers).map(|at| (1 + (index + at) % brokers).into());
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(replicas.collect())
        };
        let topic = CreatableTopic::default()
            .with_name(text(name).into())
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments((0..partitions).map(assignment).collect());
        let request = CreateTopicsRequest::default()
            .with_timeout_ms(600_000)
            .with_topics(vec![topic]);
        succeeded(self.call(&request, 4).await?.topics[0].error_code)
    }
}
