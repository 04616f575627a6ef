//! An application with its own client id. It measures its start time, latency and throughput, and its requests also serve the neighbors that leak ids.

use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_testkit::kafka::succeeded;
use dohle_testkit::messages::{self, text};
use dohle_testkit::wait;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, OffsetCommitRequest,
};

use super::PROBE;
use super::brokers::Brokers;
use super::client::batch;
use crate::paths;
use crate::swarm::client::Client;
use crate::swarm::now_ms;

/// The topic for the application's large requests. It has one partition per broker.
pub const BULK: &str = "bulk";
const CLIENT_ID: &str = "shop";
const PRODUCERS_PER_BROKER: usize = 4;

pub struct Application {
    client: Client,
    address: String,
}

impl Application {
    /// Uses the leader of partition `index`.
    pub fn new(brokers: &Brokers, index: usize, client_id: &str) -> Self {
        let mut client = Client::new(Vec::new());
        client.id = client_id.to_owned();
        let address = brokers.all[index % brokers.all.len()].address.clone();
        Self { client, address }
    }

    /// Returns the offset in the first partition.
    pub fn produce(&mut self, topic: &str, partitions: &[i32], batch: &Bytes) -> Result<i64> {
        let response = self.client.send(
            &self.address,
            8,
            &messages::produce(topic, partitions, batch),
        )?;
        let first = &response.responses[0].partition_responses[0];
        succeeded(first.error_code).map(|()| first.base_offset)
    }

    fn coordinator(&mut self, key_type: i8, key: &str) -> Result<String> {
        let request = FindCoordinatorRequest::default()
            .with_key_type(key_type)
            .with_key(text(key));
        let found = self.client.send(&self.address, 3, &request)?;
        succeeded(found.error_code).map(|()| format!("{}:{}", found.host, found.port))
    }

    pub fn use_new_producer_id(&mut self, topic: &str, partitions: &[i32]) -> Result<()> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let producer = self.client.send(&self.address, 4, &request)?;
        succeeded(producer.error_code)?;
        let batch = BatchBuilder::new(Offset::ZERO, Compression::None)
            .producer(
                ProducerId(producer.producer_id.0),
                ProducerEpoch(producer.producer_epoch),
                0,
            )
            .append(TimestampMs(now_ms()), None, None, &[])
            .build();
        self.produce(topic, partitions, &batch.into()).map(drop)
    }

    pub fn use_new_transactional_id(&mut self) -> Result<()> {
        let id = paths::unique(&self.client.id);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(&id).into()))
            .with_transaction_timeout_ms(60_000);
        let coordinator = self.coordinator(1, &id)?;
        succeeded(self.client.send(&coordinator, 4, &request)?.error_code)
    }

    pub fn use_new_group(&mut self, topic: &str, partitions: &[i32]) -> Result<()> {
        let id = paths::unique(&self.client.id);
        let offset =
            |index: &i32| OffsetCommitRequestPartition::default().with_partition_index(*index);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(text(topic).into())
            .with_partitions(partitions.iter().map(offset).collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(text(&id).into())
            .with_topics(vec![topic]);
        let coordinator = self.coordinator(0, &id)?;
        succeeded(self.client.send(&coordinator, 8, &request)?.topics[0].partitions[0].error_code)
    }
}

/// The time to connect, and to use a new producer id, transactional id and group.
pub fn start_time(brokers: &Brokers, within: Duration) -> Result<Duration> {
    let started = Instant::now();
    let mut application = Application::new(brokers, 0, CLIENT_ID);
    let mut start = || {
        application.use_new_producer_id(PROBE, &[0])?;
        application.use_new_transactional_id()?;
        application.use_new_group(PROBE, &[0])
    };
    wait::until("the application starts", within, || Ok(start().ok())).or_else(|_| start())?;
    Ok(started.elapsed())
}

/// The sorted latencies of small records. There is at least one.
pub fn latencies(brokers: &Brokers, duration: Duration) -> Result<Vec<Duration>> {
    let (mut application, batch) = (
        Application::new(brokers, 0, CLIENT_ID),
        batch(1000, Compression::None)?,
    );
    let (end, mut latencies) = (Instant::now() + duration, Vec::new());
    while latencies.is_empty() || Instant::now() < end {
        let started = Instant::now();
        application.produce(PROBE, &[0], &batch)?;
        latencies.push(started.elapsed());
        std::thread::sleep(Duration::from_millis(5));
    }
    latencies.sort();
    Ok(latencies)
}

pub fn bytes_per_second(
    brokers: &Brokers,
    request_bytes: usize,
    duration: Duration,
) -> Result<u64> {
    let (batch, started) = (&batch(request_bytes, Compression::None)?, Instant::now());
    let produce = move |index: usize| {
        let (mut application, mut bytes) = (Application::new(brokers, index, CLIENT_ID), 0);
        while bytes == 0 || started.elapsed() < duration {
            application.produce(BULK, &[(index % brokers.all.len()) as i32], batch)?;
            bytes += batch.len();
        }
        anyhow::Ok(bytes)
    };
    let bytes: Result<usize> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..brokers.all.len() * PRODUCERS_PER_BROKER)
            .map(|index| scope.spawn(move || produce(index)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .sum()
    });
    Ok((bytes? as f64 / started.elapsed().as_secs_f64()) as u64)
}
