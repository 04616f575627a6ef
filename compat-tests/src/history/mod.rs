//! Tracks acknowledged and consumed records while faults are injected into a broker or cluster, and checks them against the final logs.
//!
//! Several idempotent producers write continuously and retry indefinitely. A consumer follows them, rereads its latest records after
//! each fault, and commits its offsets. At the end, each acknowledged record must exist exactly once, at its acknowledged offset and in
//! its producer's order. The logs must contain no record that was not sent, and the records that the consumer read must be unchanged.

mod driven;
pub mod judge;
pub mod load;
pub mod observer;
pub mod record;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use futures_executor::block_on;
use rand::{SeedableRng as _, rngs::StdRng};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::Consumer as _;
use rdkafka::message::Message as _;
use rdkafka::{Offset, TopicPartitionList};

use crate::client::Client;
use crate::paths;
use driven::Driven;
use judge::{Facts, Verdict, judge};
use load::{Load, Reports};
use observer::{Observed, Observer, places, topic_of};
use record::{Place, Record};

/// A topic of the workload.
#[derive(Debug, Clone)]
pub struct Topic {
    pub name: String,
    pub partitions: i32,
    pub configs: &'static [(&'static str, &'static str)],
    /// This topic's relative share of the workload.
    pub weight: u32,
    /// The maximum number of records sent to one partition at a time. `filler` is their maximum padding.
    pub burst: u32,
    pub filler: usize,
    pub compacted: bool,
    /// Whether old records are deleted during the run.
    pub shortened: bool,
}

impl Topic {
    pub fn plain(name: &str, partitions: i32, weight: u32, burst: u32, filler: usize) -> Self {
        Self {
            name: paths::unique(name),
            partitions,
            configs: &[],
            weight,
            burst,
            filler,
            compacted: false,
            shortened: false,
        }
    }
}

pub fn create_topic(
    client: &AdminClient<DefaultClientContext>,
    name: &str,
    partitions: i32,
    replicas: i32,
    configs: &[(&str, &str)],
    options: &AdminOptions,
) -> Result<()> {
    let mut topic = NewTopic::new(name, partitions, TopicReplication::Fixed(replicas));
    for (name, value) in configs {
        topic = topic.set(name, value);
    }
    let created = block_on(client.create_topics([&topic], options))?;
    let created = created.into_iter().next().context("no answer")?;
    created.map_err(|(_, error)| anyhow!("{name}: {error}"))?;
    Ok(())
}

/// The configuration of the workload's producers and consumer.
pub struct Clients<'a> {
    pub address: &'a str,
    pub topics: &'a [Topic],
    pub producers: u32,
    /// Additional producers, each in its own process.
    pub drivers: &'a [&'static Client],
    /// Records per second for each producer.
    pub rate: u32,
    pub seed: u64,
}

/// State shared between the clients and the code that injects faults.
#[derive(Default)]
pub struct Watch {
    pub reports: Reports,
    pub observed: Mutex<Observed>,
    /// Set after each fault, so that the consumer rereads its latest records.
    pub disturbed: AtomicBool,
}

/// The history against which the logs are checked at the end.
pub struct Promised {
    /// The number of records sent, by partition and producer.
    sent: BTreeMap<Place, BTreeMap<u32, u64>>,
    reports: Reports,
    observed: Observed,
}

/// The result of the final check.
#[derive(Debug, Default)]
pub struct Found {
    pub verdict: Verdict,
    /// Records whose delivery report was an error.
    pub unknown: u64,
    /// Records that the consumer read again.
    pub reread: u64,
    pub offset_commits: u64,
    pub complaints: Vec<String>,
}

impl Clients<'_> {
    fn seed(&self, what: u64) -> u64 {
        self.seed.wrapping_mul(1_000_003).wrapping_add(what)
    }

    /// Runs the clients until `disturb` returns.
    pub fn run<T>(&self, disturb: impl FnOnce(&Watch) -> Result<T>) -> Result<(T, Promised)> {
        let watch = Watch::default();
        let (stop_load, stop) = (AtomicBool::new(false), AtomicBool::new(false));
        let observer = Observer {
            address: self.address,
            topics: self.topics,
            observed: &watch.observed,
            crashed: &watch.disturbed,
            stop: &stop,
        };
        let (done, sent) = std::thread::scope(|scope| {
            let mut loads: Vec<_> = (0..self.producers)
                .map(|id| {
                    let load = Load {
                        id,
                        address: self.address.to_owned(),
                        seed: self.seed(u64::from(id)),
                        rate: self.rate,
                    };
                    let (topics, reports, stop) = (self.topics, &watch.reports, &stop_load);
                    scope.spawn(move || anyhow::Ok((load.id, load.run(topics, reports, stop)?)))
                })
                .collect();
            loads.extend(
                self.drivers
                    .iter()
                    .zip(self.producers..)
                    .map(|(client, id)| {
                        let load = Driven {
                            id,
                            client,
                            address: self.address.to_owned(),
                            seed: self.seed(u64::from(id)),
                        };
                        let (topics, reports, stop) = (self.topics, &watch.reports, &stop_load);
                        scope.spawn(move || anyhow::Ok((load.id, load.run(topics, reports, stop)?)))
                    }),
            );
            let observing = scope.spawn(|| observer.run(StdRng::seed_from_u64(self.seed(1000))));
            let done = disturb(&watch);
            stop_load.store(true, Ordering::Relaxed);
            let mut sent: BTreeMap<Place, BTreeMap<u32, u64>> = BTreeMap::new();
            let mut failed = None;
            for load in loads {
                match load
                    .join()
                    .map_err(|_| anyhow!("a producer's thread panicked"))
                    .flatten()
                {
                    Ok((id, numbers)) => {
                        for (place, number) in numbers {
                            sent.entry(place).or_default().insert(id, number);
                        }
                    }
                    Err(error) => failed = failed.or(Some(error)),
                }
            }
            stop.store(true, Ordering::Relaxed);
            let observing = observing
                .join()
                .map_err(|_| anyhow!("the consumer's thread panicked"))
                .flatten();
            let done = done?;
            failed.map_or(Ok(()), Err)?;
            observing?;
            anyhow::Ok((done, sent))
        })?;
        let Watch {
            reports, observed, ..
        } = watch;
        let observed = observed
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        let promised = Promised {
            sent,
            reports,
            observed,
        };
        Ok((done, promised))
    }
}

impl Promised {
    /// Producers that are still missing delivery reports.
    pub fn stuck_producers(&self) -> Vec<String> {
        self.reports.stuck_producers()
    }

    /// Reads all partitions and checks them against the history.
    pub fn compare(mut self, address: &str, topics: &[Topic]) -> Result<Found> {
        let mut acked = self.reports.take_acked();
        let mut all = read_all(address, topics)?;
        let mut complaints = std::mem::take(&mut self.observed.complaints);
        let mut verdict = Verdict::default();
        for place in places(topics) {
            let (log_start, found) = all.remove(&place).unwrap_or_default();
            let facts = Facts {
                compacted: topics[place.0].compacted,
                sent: self.sent.remove(&place).unwrap_or_default(),
                acked: acked.remove(&place).unwrap_or_default(),
                seen: self.observed.seen.remove(&place).unwrap_or_default(),
                log_start,
                found,
            };
            let name = &topics[place.0].name;
            verdict.add(&judge(&facts, &mut |line| {
                complaints.push(format!("{name}-{}: {line}", place.1));
            }));
        }
        complaints.extend(self.reports.stuck_producers());
        let failed = self.reports.failures();
        complaints.extend(failed.iter().take(3).cloned());
        Ok(Found {
            verdict,
            unknown: failed.len() as u64,
            reread: self.observed.reread,
            offset_commits: self.observed.commits,
            complaints,
        })
    }
}

/// A partition's log start offset and records.
type Contents = (i64, BTreeMap<i64, Record>);

fn read_all(address: &str, topics: &[Topic]) -> Result<BTreeMap<Place, Contents>> {
    const PATIENCE: Duration = Duration::from_secs(60);
    let consumer = observer::consumer(address)?;
    let mut list = TopicPartitionList::new();
    let (mut all, mut ends) = (BTreeMap::new(), BTreeMap::new());
    for place in places(topics) {
        let name = &topics[place.0].name;
        let (start, end) = consumer.fetch_watermarks(name, place.1, PATIENCE)?;
        list.add_partition_offset(name, place.1, Offset::Offset(start))?;
        all.insert(place, (start, BTreeMap::new()));
        if end > start {
            ends.insert(place, end);
        }
    }
    consumer.assign(&list)?;
    let mut deadline = Instant::now() + PATIENCE;
    while !ends.is_empty() {
        match consumer.poll(Duration::from_millis(200)) {
            Some(message) => {
                let message = message.context("reading everything back")?;
                let place = (topic_of(topics, message.topic())?, message.partition());
                let record = record::parse(place, &message)
                    .with_context(|| format!("{place:?} at {}", message.offset()))?;
                if let Some((_, found)) = all.get_mut(&place) {
                    found.insert(message.offset(), record);
                }
                if ends
                    .get(&place)
                    .is_some_and(|end| message.offset() + 1 >= *end)
                {
                    ends.remove(&place);
                }
                deadline = Instant::now() + PATIENCE;
            }
            None if Instant::now() > deadline => bail!("the ends {ends:?} are not reached"),
            None => {}
        }
    }
    Ok(all)
}
