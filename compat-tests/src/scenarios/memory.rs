//! Brokers with a small memory budget or few connection slots: clients wait or are refused, and others are still served.

use std::fs;

use anyhow::{Result, ensure};
use dohle_base::types::{Offset, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_testkit::kafka::frame;
use dohle_testkit::messages::text;
use dohle_testkit::{requests, wait};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest, MetadataResponse};
use rustix::process::Signal;

use super::Test;
use crate::memory_load::brokers::Brokers;
use crate::memory_load::client::{batch, fetch_frame, produce_frame};
use crate::memory_load::{self, Options, block_on};
use crate::swarm::client::Client;

const SMALLEST_BUDGET: &str = "memory.budget.bytes=16777216";

pub fn listed() -> Vec<Test> {
    let tests = [
        Test::new(
            "memory::producers_wait_and_idle_connections_keep_nothing",
            |_| flood(false, Compression::None),
        ),
        Test::new("memory::producers_wait_with_tls_and_zstd", |_| {
            flood(true, Compression::Zstd)
        }),
        Test::new("memory::a_stalled_consumer_releases_deleted_files", |_| {
            block_on(stalled_consumer())
        }),
        Test::new(
            "memory::unread_responses_do_not_block_other_clients",
            |_| block_on(unread_responses()),
        ),
        Test::new("memory::requests_that_expand_too_far_are_refused", |_| {
            block_on(expanding_requests())
        }),
        Test::new(
            "memory::a_follower_connects_at_the_connection_limit",
            |_| block_on(follower_at_the_limit()),
        ),
        Test::new(
            "memory::leaked_connections_do_not_lock_out_other_clients",
            |_| leaked_connections(),
        ),
    ];
    tests.into_iter().map(Test::ours_only).collect()
}

fn options(brokers: i32, set: &[&str]) -> Options {
    let set = set.iter().map(|&option| option.to_owned()).collect();
    Options {
        brokers,
        limit_mb: 0,
        set,
        ..Options::default()
    }
}

fn wait_for_metric(brokers: &Brokers, prefix: &str) -> Result<()> {
    wait::soon(prefix, || Ok(brokers.metric(prefix)? > 0))
}

fn metadata_of(names: impl Iterator<Item = String>) -> MetadataRequest {
    let topic = |name: String| MetadataRequestTopic::default().with_name(Some(text(&name).into()));
    MetadataRequest::default()
        .with_allow_auto_topic_creation(false)
        .with_topics(Some(names.map(topic).collect()))
}

/// The requests alone have 172 MiB.
fn flood(tls: bool, compression: Compression) -> Result<()> {
    let options = options(
        1,
        &[
            "memory.budget.bytes=67108864",
            "queued.max.request.bytes=2000000",
        ],
    );
    let summary = memory_load::run(&Options {
        seconds: 0,
        producers: 200,
        stalled: 4,
        partitions: 10,
        tls,
        compression,
        ..options
    })?;
    ensure!(
        summary.acknowledged == 200 && summary.memory_waits > 0,
        "{summary:?}"
    );
    summary.check(160)
}

async fn stalled_consumer() -> Result<()> {
    let brokers = Brokers::start(&options(
        1,
        &[SMALLEST_BUDGET, "connections.max.idle.ms=3000"],
    ))?;
    let (broker, records) = (
        &brokers.all[0],
        produce_frame("t", &[0, 1, 2], &batch(900_000, Compression::None)?)?,
    );
    let mut client = brokers.connect(0).await?;
    client.create_topic("t", 3, 1).await?;
    client.produce_first(&records).await?;
    client.send(&fetch_frame("t", &[0, 1, 2])?).await?;
    wait_for_metric(&brokers, "dohle_requests_total{api=\"Fetch\"}")?;
    ensure!(requests::delete_topic(&broker.address, "t", wait::SOON)? == 0);
    wait_for_metric(
        &brokers,
        "dohle_connections_closed_total{reason=\"unread\"}",
    )?;
    wait::soon("the topic's files are closed", || {
        let open = fs::read_dir(format!("/proc/{}/fd", broker.pid()?.as_raw_nonzero()))?;
        let mut paths = open.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        Ok(paths.all(|path| !path.to_string_lossy().contains("/t-")))
    })
}

/// Each response has 800 KB, and the share for responses holds two.
async fn unread_responses() -> Result<()> {
    let brokers = Brokers::start(&options(1, &[SMALLEST_BUDGET]))?;
    let large = frame(
        4,
        0,
        &metadata_of((0..100).map(|number| format!("{number:08000}"))),
    );
    let mut stalled = [brokers.connect(0).await?, brokers.connect(0).await?];
    for client in &mut stalled {
        client.send(&large).await?;
    }
    wait::soon("both responses are charged", || {
        Ok(brokers.metric("dohle_memory_used_bytes{purpose=\"responses\"}")? > 1_600_000)
    })?;
    let mut reader = brokers.connect(0).await?;
    reader.send(&large).await?;
    ensure!(reader.receive::<MetadataResponse>(4).await?.topics.len() == 100);
    wait_for_metric(&brokers, "dohle_memory_waits_total{purpose=\"responses\"}")?;
    wait_for_metric(
        &brokers,
        "dohle_connections_closed_total{reason=\"memory\"}",
    )
}

async fn expanding_requests() -> Result<()> {
    let brokers = Brokers::start(&options(1, &[SMALLEST_BUDGET]))?;
    let mut client = brokers.connect(0).await?;
    client.create_topic("t", 1, 1).await?;
    let mut records = BatchBuilder::new(Offset::ZERO, Compression::Snappy)
        .append(TimestampMs(1), None, Some(&vec![0; 10 << 20]), &[])
        .build();
    // Turns the payload into one raw snappy block that declares 9 MiB.
    records[61..65].copy_from_slice(&[0x80, 0x80, 0xc0, 0x04]);
    let refused = client
        .produce(&produce_frame("t", &[0], &records.into())?)
        .await;
    ensure!(
        format!("{refused:?}").contains("memory.budget.bytes"),
        "{refused:?}"
    );

    let entries = |count| metadata_of(std::iter::repeat_n("t".to_owned(), count));
    client.call(&entries(25_000), 4).await?;
    ensure!(client.call(&entries(50_000), 4).await.is_err());
    wait_for_metric(
        &brokers,
        "dohle_connections_closed_total{reason=\"memory\"}",
    )
}

/// The smallest budget allows 1,310 connections.
fn leaked_connections() -> Result<()> {
    memory_load::raise_file_limit()?;
    let brokers = Brokers::start(&options(1, &[SMALLEST_BUDGET]))?;
    let address = &brokers.all[0].address;
    let call = |client: &mut Client| client.send(address, 0, &ApiVersionsRequest::default());
    let connect = |id: String| {
        let mut client = Client::new(Vec::new());
        client.id = id;
        wait::until("a new client is served", wait::SOON, || {
            Ok(call(&mut client).ok())
        })
        .map(|_| client)
    };
    let mut oldest = connect("shop".to_owned())?;
    let _leaked = (0..1350)
        .map(|number| connect(format!("producer-{number}")))
        .collect::<Result<Vec<_>>>()?;
    connect("billing".to_owned())?;
    call(&mut oldest)?;
    wait_for_metric(&brokers, "dohle_connections_closed_total{reason=\"limit\"}")
}

async fn follower_at_the_limit() -> Result<()> {
    let mut brokers = Brokers::start(&options(
        3,
        &["max.connections=10", "min.insync.replicas=3"],
    ))?;
    let mut producer = brokers.connect(0).await?;
    producer.create_topic("t", 1, 3).await?;
    let records = produce_frame("t", &[0], &batch(10, Compression::None)?)?;
    producer.produce_first(&records).await?;
    brokers.all[2].end(Signal::TERM)?;
    let (mut clients, mut served) = (Vec::new(), 0);
    for _ in 0..20 {
        let mut client = brokers.connect(0).await?;
        served += usize::from(client.call(&ApiVersionsRequest::default(), 0).await.is_ok());
        clients.push(client);
    }
    ensure!(served < 10, "{served} further clients were served");
    brokers.all[2].launch()?;
    producer.produce_first(&records).await?;
    wait_for_metric(
        &brokers,
        "dohle_connections_refused_total{limit=\"max.connections\"}",
    )
}
