//! Overloads brokers that have little memory: with producers of large requests, stalled consumers, idle connections and many partitions.
//!
//! Every request must succeed, every offset must be acknowledged exactly once, no ISR may shrink, and no broker may exceed its limit. A separate
//! thread measures the latency of a producer of small records. `neighbors.rs` measures a whole application instead.

mod application;
pub mod brokers;
pub mod cgroup;
pub mod client;
pub mod neighbors;
mod recovery;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_protocol::compression::Compression;
use kafka_protocol::messages::ApiVersionsRequest;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use tokio::task::JoinSet;

use brokers::Brokers;
use client::{Client, batch, fetch_frame, produce_frame};

/// The topics: for the large requests, for the small records, with a few large partitions, and with many small ones.
const FLOOD: &str = "flood";
const PROBE: &str = "probe";
const DEEP: &str = "deep";
const WIDE: &str = "wide";
const FLOOD_PARTITIONS: i32 = 6;

/// Counts are totals for the cluster.
#[derive(Debug, Clone)]
pub struct Options {
    pub brokers: i32,
    /// The limit of each broker's cgroup in MiB, or 0 for no cgroup.
    pub limit_mb: u64,
    pub cgroup: Option<PathBuf>,
    /// Each producer sends at least one request, and starts no further one after this time.
    pub seconds: u64,
    pub producers: i32,
    pub request_bytes: usize,
    pub compression: Compression,
    pub tls: bool,
    pub partitions: i32,
    pub idle: i32,
    pub stalled: i32,
    /// If there are any, they run one at a time, each for `seconds`. The brokers are then killed, and one loses its disk.
    pub neighbors: Vec<String>,
    pub set: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            brokers: 1,
            limit_mb: 512,
            cgroup: None,
            seconds: 60,
            producers: 5000,
            request_bytes: 900_000,
            compression: Compression::None,
            tls: false,
            partitions: 100,
            idle: 0,
            stalled: 0,
            neighbors: Vec::new(),
            set: Vec::new(),
        }
    }
}

#[derive(Debug, Default, Serialize)]
pub struct Summary {
    pub seconds: u64,
    pub acknowledged: usize,
    /// The highest samples of any broker. Without cgroups, the heap is the resident memory, and sockets are not measured.
    pub peak_heap_mb: u64,
    pub peak_sockets_mb: u64,
    pub peak_sum_mb: u64,
    pub probe_p50_ms: u128,
    pub probe_p99_ms: u128,
    pub memory_waits: u64,
    pub closed_for_memory: u64,
    pub isr_shrinks: u64,
    pub broker_cpu_seconds: u64,
    pub neighbors: Vec<neighbors::Measurement>,
    pub restart_seconds: Option<u64>,
    pub disk_replacement_seconds: Option<u64>,
}

impl Summary {
    pub fn check(&self, limit_mb: u64) -> Result<()> {
        ensure!(self.isr_shrinks == 0, "an ISR shrank: {self:?}");
        ensure!(
            limit_mb == 0 || self.peak_sum_mb < limit_mb,
            "a broker exceeded {limit_mb} MiB: {self:?}"
        );
        let missed = self.neighbors.iter().filter(|result| !result.meets_goal());
        let missed: Vec<_> = missed.map(|result| &result.neighbor).collect();
        ensure!(
            missed.is_empty(),
            "the application missed its goal beside {missed:?}"
        );
        Ok(())
    }
}

pub fn raise_file_limit() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    Ok(setrlimit(Resource::Nofile, files)?)
}

pub fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

pub fn run(options: &Options) -> Result<Summary> {
    let mut brokers = Brokers::start(options)?;
    let summary = measure(&brokers, options);
    brokers.check_running()?;
    let mut summary = summary.with_context(|| brokers.warnings())?;
    if !options.neighbors.is_empty() {
        let restart = recovery::kill_all(&mut brokers)
            .with_context(|| format!("no recovery from kill -9; {}", brokers.warnings()))?;
        summary.restart_seconds = Some(restart.as_secs());
        if options.brokers >= 3 {
            let copy = recovery::replace_disk(&mut brokers)
                .with_context(|| format!("no recovery from a lost disk; {}", brokers.warnings()))?;
            summary.disk_replacement_seconds = Some(copy.as_secs());
        }
    }
    Ok(summary)
}

fn measure(brokers: &Brokers, options: &Options) -> Result<Summary> {
    block_on(create_data(brokers, options)).context("cannot create the data")?;
    let (is_done, is_flooding) = (AtomicBool::new(false), AtomicBool::new(false));
    let (flooded, neighbors, peaks, latencies) = std::thread::scope(|scope| {
        let peaks = scope.spawn(|| sample_memory(brokers, &is_done));
        let latencies = scope.spawn(|| block_on(probe(brokers, &is_flooding, &is_done)));
        let (flooded, neighbors) = match options.neighbors.is_empty() {
            true => (
                block_on(flood(brokers, options, &is_flooding, &Arc::default())),
                Ok(Vec::new()),
            ),
            false => (
                Ok(Default::default()),
                neighbors::measure_all(brokers, options),
            ),
        };
        is_done.store(true, Ordering::Relaxed);
        (
            flooded,
            neighbors,
            peaks.join().unwrap(),
            latencies.join().unwrap(),
        )
    });
    let ((acknowledged, elapsed), mut latencies) = (flooded?, latencies?);
    latencies.sort();
    let percentile = |percent| {
        latencies
            .get(latencies.len() * percent / 100_usize)
            .map_or(0, Duration::as_millis)
    };
    Ok(Summary {
        seconds: elapsed.as_secs(),
        acknowledged,
        probe_p50_ms: percentile(50_usize),
        probe_p99_ms: percentile(99),
        memory_waits: brokers.metric("dohle_memory_waits_total")?,
        closed_for_memory: brokers.metric("dohle_connections_closed_total{reason=\"memory\"}")?,
        isr_shrinks: brokers.metric("dohle_isr_shrinks_total")?,
        broker_cpu_seconds: brokers.metric("process_cpu_seconds_total")?,
        neighbors: neighbors?,
        ..peaks?
    })
}

/// The partitions of `WIDE` that have the same leader as partition `index`.
fn wide_partitions(options: &Options, index: i32) -> Vec<i32> {
    (index % options.brokers..options.partitions)
        .step_by(options.brokers as usize)
        .collect()
}

async fn create_data(brokers: &Brokers, options: &Options) -> Result<()> {
    let mut admin = brokers.connect(0).await?;
    for (name, partitions) in [
        (FLOOD, FLOOD_PARTITIONS),
        (PROBE, 1),
        (DEEP, options.brokers),
        (WIDE, options.partitions),
    ] {
        admin
            .create_topic(name, partitions, options.brokers)
            .await?;
    }
    let (small, large) = (
        batch(4000, Compression::None)?,
        batch(900_000, Compression::None)?,
    );
    for index in 0..options.brokers {
        let mut client = brokers.connect(index).await?;
        for partitions in wide_partitions(options, index).chunks(200) {
            client
                .produce_first(&produce_frame(WIDE, partitions, &small)?)
                .await?;
        }
        for _ in 0..8 {
            client
                .produce_first(&produce_frame(DEEP, &[index], &large)?)
                .await?;
        }
    }
    Ok(())
}

async fn connect_all(
    brokers: &Brokers,
    leaders_of: impl Iterator<Item = i32>,
) -> Result<Vec<(i32, Client)>> {
    let mut clients = Vec::new();
    for index in leaders_of {
        let mut client = brokers.connect(index).await?;
        client
            .call(&ApiVersionsRequest::default(), 0)
            .await
            .context("the broker refused a connection")?;
        clients.push((index, client));
    }
    Ok(clients)
}

/// Returns the number of acknowledged requests, and the time that they took. Continues after `options.seconds` while `is_needed` is set.
async fn flood(
    brokers: &Brokers,
    options: &Options,
    is_flooding: &AtomicBool,
    is_needed: &Arc<AtomicBool>,
) -> Result<(usize, Duration)> {
    let records = batch(options.request_bytes, options.compression)?;
    let frames = (0..FLOOD_PARTITIONS)
        .map(|index| produce_frame(FLOOD, &[index], &records))
        .collect::<Result<Vec<_>>>()?;
    let mut starts = Vec::new();
    for (index, frame) in (0..).zip(&frames) {
        starts.push(brokers.connect(index).await?.produce(frame).await? + 1);
    }
    let mut stalled = connect_all(brokers, 0..options.stalled).await?;
    let producers = connect_all(
        brokers,
        (0..options.producers).map(|number| number % FLOOD_PARTITIONS),
    )
    .await?;
    let _idle = connect_all(brokers, 0..options.idle).await?;
    for (index, client) in &mut stalled {
        let fetch = match *index < options.stalled / 2 {
            true => fetch_frame(DEEP, &[*index % options.brokers])?,
            false => fetch_frame(WIDE, &wide_partitions(options, *index))?,
        };
        client.send(&fetch).await?;
    }
    is_flooding.store(true, Ordering::Relaxed);
    let (started, seconds, mut tasks) = (Instant::now(), options.seconds, JoinSet::new());
    for (index, mut client) in producers {
        let (frame, is_needed) = (frames[index as usize].clone(), Arc::clone(is_needed));
        tasks.spawn(async move {
            let mut offsets = Vec::new();
            while offsets.is_empty()
                || started.elapsed().as_secs() < seconds
                || is_needed.load(Ordering::Relaxed)
            {
                offsets.push(client.produce(&frame).await.context("a producer failed")?);
            }
            anyhow::Ok((index, offsets, client))
        });
        // Starting all producers in one step would leave the first ones silent in the middle of a request.
        tokio::task::yield_now().await;
    }
    let (mut acknowledged, mut connected) = (vec![Vec::new(); frames.len()], Vec::new());
    while let Some(outcome) = tasks.join_next().await {
        let (index, offsets, client) = outcome??;
        acknowledged[index as usize].extend(offsets);
        connected.push(client);
    }
    while is_needed.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let result = (acknowledged.iter().map(Vec::len).sum(), started.elapsed());
    for ((index, mut offsets), frame) in (0..).zip(acknowledged).zip(&frames) {
        let start = starts[index as usize];
        let end = brokers.connect(index).await?.produce(frame).await?;
        offsets.sort_unstable();
        ensure!(
            offsets.into_iter().eq(start..end),
            "the acknowledged offsets of partition {index} are not {start}..{end}"
        );
    }
    Ok(result)
}

async fn probe(
    brokers: &Brokers,
    is_flooding: &AtomicBool,
    is_done: &AtomicBool,
) -> Result<Vec<Duration>> {
    let frame = produce_frame(PROBE, &[0], &batch(1000, Compression::None)?)?;
    let (mut client, mut latencies) = (brokers.connect(0).await?, Vec::new());
    while !is_done.load(Ordering::Relaxed) {
        if is_flooding.load(Ordering::Relaxed) {
            let started = Instant::now();
            client.produce(&frame).await.context("the probe failed")?;
            latencies.push(started.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(latencies)
}

fn sample_memory(brokers: &Brokers, is_done: &AtomicBool) -> Result<Summary> {
    let mut peaks = Summary::default();
    while !is_done.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(50));
        for (at, broker) in brokers.all.iter().enumerate() {
            let (heap, sockets) = match brokers.cgroups.get(at) {
                Some(cgroup) => cgroup.usage()?,
                None => (broker.resident_bytes()?, 0),
            };
            peaks.peak_heap_mb = peaks.peak_heap_mb.max(heap >> 20);
            peaks.peak_sockets_mb = peaks.peak_sockets_mb.max(sockets >> 20);
            peaks.peak_sum_mb = peaks.peak_sum_mb.max((heap + sockets) >> 20);
        }
    }
    Ok(peaks)
}
