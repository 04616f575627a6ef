//! Group members that run in this process, each a thread with a librdkafka consumer. They share one history of the records that were
//! delivered, committed, or redelivered after a commit.
//!
//! A member commits every few hundred records, before it gives up a partition, and when it leaves.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dohle_testkit::wait;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext, Rebalance};
use rdkafka::message::Message as _;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer as _, ProducerContext};
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};

const COMMIT_EVERY: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Classic,
    /// The consumer protocol (KIP-848).
    Consumer,
}

/// A group's deliveries and commits for one topic.
#[derive(Default)]
pub struct History {
    /// How often each record was delivered, by partition and offset.
    delivered: BTreeMap<i32, Vec<u32>>,
    committed: BTreeMap<i32, i64>,
    last_commit: Option<Instant>,
    /// The longest time between two commits since this value was last read.
    longest_gap: Duration,
    faults: Vec<String>,
}

impl History {
    fn deliver(&mut self, member: &str, partition: i32, offset: i64) {
        let committed = self.committed.get(&partition).copied().unwrap_or(0);
        if offset < committed {
            self.faults.push(format!(
                "{member} got {partition}/{offset} although {committed} was committed"
            ));
        }
        let offsets = self.delivered.entry(partition).or_default();
        let at = usize::try_from(offset).unwrap_or(0);
        if offsets.len() <= at {
            offsets.resize(at + 1, 0);
        }
        offsets[at] += 1;
    }

    fn commit(&mut self, positions: &BTreeMap<i32, i64>) {
        let now = Instant::now();
        if let Some(last) = self.last_commit.replace(now) {
            self.longest_gap = self.longest_gap.max(now - last);
        }
        for (partition, offset) in positions {
            self.committed.insert(*partition, *offset);
        }
    }

    pub fn delivered(&self) -> usize {
        let offsets = self.delivered.values().flatten();
        offsets.filter(|times| **times > 0).count()
    }

    /// The number of redeliveries.
    pub fn repeated(&self) -> u32 {
        let offsets = self.delivered.values().flatten();
        offsets.map(|times| times.saturating_sub(1)).sum()
    }
}

/// A member's uncommitted positions.
struct Reading {
    topic: String,
    positions: Mutex<BTreeMap<i32, i64>>,
    history: Arc<Mutex<History>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Reading {
    /// After a timeout, the positions are kept for the next commit.
    fn commit(&self, consumer: &BaseConsumer<Reading>) {
        let positions = locked(&self.positions).clone();
        if positions.is_empty() {
            return;
        }
        let mut offsets = TopicPartitionList::new();
        for (partition, offset) in &positions {
            let _ = offsets.add_partition_offset(&self.topic, *partition, Offset::Offset(*offset));
        }
        match consumer.commit(&offsets, CommitMode::Sync) {
            Ok(()) => {
                locked(&self.history).commit(&positions);
                locked(&self.positions)
                    .retain(|partition, at| positions.get(partition) != Some(at));
            }
            Err(error) => eprintln!("{positions:?} are not committed: {error}"),
        }
    }
}

impl ClientContext for Reading {}

impl ConsumerContext for Reading {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Revoke(partitions) = rebalance {
            self.commit(consumer);
            // The next owner resumes from the last commit.
            let mut positions = locked(&self.positions);
            for gone in partitions.elements() {
                positions.remove(&gone.partition());
            }
        }
    }
}

struct Worker {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<()>>,
}

/// A group that consumes one topic.
pub struct Workers {
    pub group: String,
    bootstrap: String,
    topic: String,
    history: Arc<Mutex<History>>,
    running: Vec<Worker>,
    opened: usize,
}

impl Workers {
    pub fn new(bootstrap: &str, topic: &str, group: String) -> Self {
        Self {
            group,
            bootstrap: bootstrap.to_owned(),
            topic: topic.to_owned(),
            history: Arc::default(),
            running: Vec::new(),
            opened: 0,
        }
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        locked(&self.history)
    }

    pub fn open(&mut self, protocol: Protocol) -> Result<()> {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &self.bootstrap)
            .set("group.id", &self.group)
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "earliest");
        match protocol {
            Protocol::Consumer => config.set("group.protocol", "consumer"),
            Protocol::Classic => config
                .set("session.timeout.ms", "10000")
                .set("heartbeat.interval.ms", "300"),
        };
        self.opened += 1;
        let name = format!("member {} ({protocol:?})", self.opened);
        let context = Reading {
            topic: self.topic.clone(),
            positions: Mutex::default(),
            history: Arc::clone(&self.history),
        };
        let consumer: BaseConsumer<Reading> = config.create_with_context(context)?;
        consumer.subscribe(&[&self.topic])?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || read(&consumer, &name, &stopped));
        self.running.push(Worker { stop, thread });
        Ok(())
    }

    /// The oldest member commits and leaves.
    pub fn close_first(&mut self) -> Result<()> {
        ensure!(!self.running.is_empty(), "nobody is there");
        let worker = self.running.remove(0);
        worker.stop.store(true, Ordering::Relaxed);
        let ended = worker.thread.join();
        ended.map_err(|_| anyhow!("a member panicked"))?
    }

    pub fn close(&mut self) -> Result<()> {
        while !self.running.is_empty() {
            self.close_first()?;
        }
        Ok(())
    }

    /// Waits until `records` distinct records have been delivered.
    pub fn wait_for(&self, records: usize, within: Duration) -> Result<()> {
        let reached = wait::until("the group has read on", within, || {
            Ok((self.history().delivered() >= records).then_some(()))
        });
        reached.with_context(|| format!("{} of {records} came", self.history().delivered()))
    }

    /// The longest time between two commits since the previous call.
    pub fn longest_gap(&self) -> Duration {
        std::mem::take(&mut self.history().longest_gap)
    }

    /// Checks that every record was delivered, and none after it was committed.
    pub fn check(&self, records: usize) -> Result<()> {
        let history = self.history();
        ensure!(
            history.faults.is_empty(),
            "{} came again, the first: {}",
            history.faults.len(),
            history.faults[0]
        );
        ensure!(
            history.delivered() == records,
            "{} of {records} records came",
            history.delivered()
        );
        Ok(())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        let _ = self.close();
    }
}

fn read(consumer: &BaseConsumer<Reading>, name: &str, stop: &AtomicBool) -> Result<()> {
    let reading = consumer.context();
    let mut since_commit = 0;
    while !stop.load(Ordering::Relaxed) {
        match consumer.poll(Duration::from_millis(50)) {
            Some(Ok(message)) => {
                let (partition, offset) = (message.partition(), message.offset());
                locked(&reading.history).deliver(name, partition, offset);
                locked(&reading.positions).insert(partition, offset + 1);
                since_commit += 1;
            }
            // The client also reports errors that it retries by itself.
            Some(Err(error)) => eprintln!("{name}: {error}"),
            None => since_commit = COMMIT_EVERY,
        }
        if since_commit >= COMMIT_EVERY {
            reading.commit(consumer);
            since_commit = 0;
        }
    }
    reading.commit(consumer);
    Ok(())
}

/// Counts acknowledged and failed records.
#[derive(Default)]
struct Counted {
    acknowledged: AtomicU64,
    failed: AtomicU64,
}

impl ClientContext for Counted {}

impl ProducerContext for Counted {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let count = match result {
            Ok(_) => &self.acknowledged,
            Err(_) => &self.failed,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Sends `records` records to the partitions in turn, at about `rate` per second. The producer is idempotent, so there are no duplicates.
pub fn feed(
    bootstrap: &str,
    topic: &str,
    partitions: i32,
    records: usize,
    rate: usize,
) -> Result<()> {
    let producer: BaseProducer<Counted> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("enable.idempotence", "true")
        .set("linger.ms", "5")
        .create_with_context(Counted::default())?;
    let turn = rate.div_ceil(50).max(1);
    let (started, mut sent) = (Instant::now(), 0);
    while sent < records {
        for number in sent..records.min(sent + turn) {
            let partition = i32::try_from(number)? % partitions;
            let payload = number.to_string();
            let record = BaseRecord::<(), str>::to(topic)
                .partition(partition)
                .payload(&payload);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        sent = records.min(sent + turn);
        let due = Duration::from_secs_f64(sent as f64 / rate as f64);
        producer.poll(due.saturating_sub(started.elapsed()));
        thread::sleep(due.saturating_sub(started.elapsed()));
    }
    producer.flush(wait::SOON)?;
    let counted = producer.context();
    let acknowledged = usize::try_from(counted.acknowledged.load(Ordering::Relaxed))?;
    ensure!(
        acknowledged == records,
        "{acknowledged} of {records} records were acknowledged, {} were not",
        counted.failed.load(Ordering::Relaxed)
    );
    Ok(())
}
