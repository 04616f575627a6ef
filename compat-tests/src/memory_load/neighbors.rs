//! Measures a well-behaved application alone, and then beside one neighbor at a time. The neighbors' stored state accumulates.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use dohle_protocol::compression::Compression;
use dohle_testkit::kafka::{self, succeeded};
use dohle_testkit::messages::text;
use dohle_testkit::wait;
use kafka_protocol::messages::CreateTopicsRequest;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use serde::Serialize;

use super::application::{self, Application, BULK};
use super::brokers::Brokers;
use super::client::{batch, produce_frame};
use super::{FLOOD, Options, WIDE, block_on, flood, wide_partitions};
use crate::paths;
use crate::swarm::client::Client;

/// `overload` is the first three together.
pub const ALL: &str = "idle,stalled,producers,overload,slow-senders,producer-ids,transactional-ids,group-ids,scrapers,topics";
const ALONE: &str = "none";
const THREADS_PER_BROKER: usize = 8;
const SLOW_SENDERS_PER_BROKER: usize = 100;
/// The partitions of each leaked id and of each new topic.
const PARTITIONS: usize = 50;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, Default, Serialize)]
pub struct Measurement {
    pub neighbor: String,
    /// The neighbor's successful operations.
    pub operations: usize,
    pub start_ms: u128,
    pub p50_ms: u128,
    pub p99_ms: u128,
    pub kb_per_second: u64,
    /// Of the application's throughput without a neighbor. The fair share of two applications is 50.
    pub throughput_percent: u64,
    pub error: Option<String>,
}

impl Measurement {
    pub fn meets_goal(&self) -> bool {
        self.error.is_none()
            && self.start_ms <= 2000
            && self.p99_ms < 100
            && self.throughput_percent >= 25
    }
}

pub fn measure_all(brokers: &Brokers, options: &Options) -> Result<Vec<Measurement>> {
    ensure!(!options.tls, "--neighbors does not support --tls");
    block_on(async {
        brokers
            .connect(0)
            .await?
            .create_topic(BULK, options.brokers, options.brokers)
            .await
    })?;
    // Creates the internal topics.
    application::start_time(brokers, wait::SOON)?;
    let mut all: Vec<Measurement> = Vec::new();
    for name in std::iter::once(ALONE).chain(options.neighbors.iter().map(String::as_str)) {
        let (is_ready, is_needed) = (AtomicBool::new(false), Arc::new(AtomicBool::new(true)));
        let mut result = Measurement {
            neighbor: name.to_owned(),
            ..Measurement::default()
        };
        thread::scope(|scope| {
            let neighbor = scope.spawn(|| run(name, brokers, options, &is_ready, &is_needed));
            while !is_ready.load(Ordering::Relaxed) && !neighbor.is_finished() {
                thread::sleep(RETRY_BACKOFF);
            }
            let measured = measure(brokers, options, &mut result);
            is_needed.store(false, Ordering::Relaxed);
            let ran = neighbor
                .join()
                .unwrap()
                .map(|operations| result.operations = operations);
            result.error = measured.and(ran).err().map(|error| format!("{error:#}"));
        });
        result.throughput_percent =
            100 * result.kb_per_second / all.first().unwrap_or(&result).kb_per_second.max(1);
        eprintln!("{}", serde_json::to_string(&result)?);
        all.push(result);
    }
    Ok(all)
}

/// The start comes last, when the neighbor has stored the most.
fn measure(brokers: &Brokers, options: &Options, result: &mut Measurement) -> Result<()> {
    let sixth = Duration::from_secs(options.seconds) / 6;
    thread::sleep(sixth);
    let latencies = application::latencies(brokers, 3 * sixth)?;
    [result.p50_ms, result.p99_ms] =
        [50, 99].map(|percent: usize| latencies[latencies.len() * percent / 100].as_millis());
    result.kb_per_second =
        application::bytes_per_second(brokers, options.request_bytes, 2 * sixth)? / 1000;
    result.start_ms = application::start_time(brokers, Duration::from_secs(10))?.as_millis();
    Ok(())
}

/// Runs a neighbor while it is needed, and returns its successful operations.
fn run(
    name: &str,
    brokers: &Brokers,
    options: &Options,
    is_ready: &AtomicBool,
    is_needed: &Arc<AtomicBool>,
) -> Result<usize> {
    let repeat =
        |threads: usize, operate: &(dyn Fn(usize, &mut Application) -> Result<()> + Sync)| {
            is_ready.store(true, Ordering::Relaxed);
            let work = |index: usize| {
                let (mut application, mut operations) = (Application::new(brokers, index, name), 0);
                while is_needed.load(Ordering::Relaxed) {
                    match operate(index % brokers.all.len(), &mut application) {
                        Ok(()) => operations += 1,
                        // The brokers may refuse the neighbor.
                        Err(_) => thread::sleep(RETRY_BACKOFF),
                    }
                }
                operations
            };
            thread::scope(|scope| {
                let threads: Vec<_> = (0..threads * brokers.all.len())
                    .map(|index| scope.spawn(move || work(index)))
                    .collect();
                threads
                    .into_iter()
                    .map(|thread| thread.join().unwrap())
                    .sum::<usize>()
            })
        };
    let partitions = |at: usize| {
        Vec::from_iter(
            wide_partitions(options, at as i32)
                .into_iter()
                .take(PARTITIONS),
        )
    };
    Ok(match name {
        ALONE => 0,
        "idle" | "stalled" | "producers" | "overload" => {
            let count = |kind: &str, count: i32| {
                if name == kind || name == "overload" {
                    count
                } else {
                    0
                }
            };
            let options = Options {
                seconds: 0,
                idle: count("idle", options.idle),
                stalled: count("stalled", options.stalled),
                producers: count("producers", options.producers),
                ..options.clone()
            };
            block_on(flood(brokers, &options, is_ready, is_needed))?.0
        }
        "slow-senders" => {
            let frame = produce_frame(
                FLOOD,
                &[0],
                &batch(options.request_bytes, Compression::None)?,
            )?;
            repeat(SLOW_SENDERS_PER_BROKER, &|at, _| {
                stall(&brokers.all[at].address, &frame, is_needed)
            })
        }
        "producer-ids" => repeat(THREADS_PER_BROKER, &|at, leaker| {
            leaker.use_new_producer_id(WIDE, &partitions(at))
        }),
        "transactional-ids" => repeat(THREADS_PER_BROKER, &|_, leaker| {
            leaker.use_new_transactional_id()
        }),
        "group-ids" => repeat(THREADS_PER_BROKER, &|at, leaker| {
            leaker.use_new_group(WIDE, &partitions(at))
        }),
        "scrapers" => repeat(THREADS_PER_BROKER, &|at, _| {
            brokers.all[at].http_get("/metrics").map(drop)
        }),
        "topics" => repeat(1, &|at, _| {
            create_topic(&brokers.all[at].address, options.brokers)
        }),
        _ => bail!("unknown neighbor {name}; choose from {ALL}"),
    })
}

/// Sends all but the last byte of a request.
fn stall(address: &str, frame: &[u8], is_needed: &AtomicBool) -> Result<()> {
    let mut stream = kafka::connect(address, wait::SOON)?;
    stream.set_write_timeout(Some(RETRY_BACKOFF))?;
    let mut unsent = &frame[..frame.len() - 1];
    while is_needed.load(Ordering::Relaxed) {
        unsent = &unsent[stream.write(unsent).unwrap_or(0)..];
        thread::sleep(RETRY_BACKOFF);
    }
    Ok(())
}

fn create_topic(address: &str, replicas: i32) -> Result<()> {
    let topic = CreatableTopic::default()
        .with_name(text(&paths::unique("topic")).into())
        .with_num_partitions(PARTITIONS as i32)
        .with_replication_factor(replicas as i16);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    succeeded(Client::new(Vec::new()).send(address, 4, &request)?.topics[0].error_code)
}
