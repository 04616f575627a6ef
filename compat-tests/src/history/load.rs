//! Idempotent producers that retry indefinitely and keep running while the broker is killed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rdkafka::client::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka::message::{DeliveryResult, Message as _};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, ProducerContext};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::util::Timeout;

use super::Topic;
use super::judge::Acked;
use super::record::{Place, Record, Stamp, key_text, value};

/// The number of keys in a compacted topic.
const KEYS: u32 = 150;

/// The collected delivery reports.
#[derive(Clone, Default)]
pub struct Reports(Arc<ReportState>);

#[derive(Default)]
struct ReportState {
    count: AtomicU64,
    acked: Mutex<BTreeMap<Place, Vec<Acked>>>,
    failed: Mutex<Vec<String>>,
    stuck: Mutex<Vec<String>>,
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Reports {
    pub fn count(&self) -> u64 {
        self.0.count.load(Ordering::Relaxed)
    }

    pub fn take_acked(&self) -> BTreeMap<Place, Vec<Acked>> {
        std::mem::take(&mut *locked(&self.0.acked))
    }

    /// `offset` is `None` if the broker already had the record.
    pub(super) fn acked(&self, place: Place, record: Record, offset: Option<i64>) {
        let acked = Acked { record, offset };
        locked(&self.0.acked).entry(place).or_default().push(acked);
        self.0.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn failed(&self, line: String) {
        locked(&self.0.failed).push(line);
    }

    fn stuck(&self, line: String) {
        locked(&self.0.stuck).push(line);
    }

    /// Producers that are still missing delivery reports.
    pub fn stuck_producers(&self) -> Vec<String> {
        locked(&self.0.stuck).clone()
    }

    /// Records whose delivery failed. They may or may not have been written.
    pub fn failures(&self) -> Vec<String> {
        locked(&self.0.failed).clone()
    }
}

impl ClientContext for Reports {}

impl ProducerContext for Reports {
    type DeliveryOpaque = Box<(Place, Record)>;

    fn delivery(&self, result: &DeliveryResult<'_>, sent: Box<(Place, Record)>) {
        let (place, record) = *sent;
        match result {
            Ok(message) => {
                let offset = Some(message.offset()).filter(|offset| *offset >= 0);
                self.acked(place, record, offset);
            }
            Err((error, _)) => self.failed(format!("{record:?}: {error}")),
        }
    }
}

/// One producer of the workload. It numbers its records separately for each partition.
pub struct Load {
    pub id: u32,
    pub address: String,
    pub seed: u64,
    /// Average records per second.
    pub rate: u32,
}

/// The codec, linger time and batch size of each producer, so that batches vary.
const SHAPES: [(&str, &str, &str); 3] =
    [("none", "1", "20"), ("lz4", "0", "5"), ("zstd", "5", "200")];

impl Load {
    fn producer(&self, reports: &Reports) -> Result<BaseProducer<Reports>> {
        let (codec, linger, batch) = SHAPES[self.id as usize % SHAPES.len()];
        Ok(ClientConfig::new()
            .set("bootstrap.servers", &self.address)
            .set("client.id", format!("load-{}", self.id))
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("compression.codec", codec)
            .set("linger.ms", linger)
            .set("batch.num.messages", batch)
            .set("queue.buffering.max.messages", "1000")
            // Retry indefinitely. A record that has no delivery report at the end fails the test.
            .set("message.timeout.ms", "0")
            .set("reconnect.backoff.ms", "10")
            .set("reconnect.backoff.max.ms", "200")
            .set("retry.backoff.ms", "20")
            .set("log_level", "2")
            .create_with_context(reports.clone())?)
    }

    /// Produces until `stop` is set, then waits for the records in flight.
    pub fn run(
        &self,
        topics: &[Topic],
        reports: &Reports,
        stop: &AtomicBool,
    ) -> Result<BTreeMap<Place, u64>> {
        let producer = self.producer(reports)?;
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut sent = BTreeMap::new();
        let weights: u32 = topics.iter().map(|topic| topic.weight).sum();
        let mut due = Instant::now();
        while !stop.load(Ordering::Relaxed) {
            let mut drawn = random.random_range(0..weights);
            let (at, topic) = topics
                .iter()
                .enumerate()
                .find(|(_, topic)| {
                    let found = drawn < topic.weight;
                    drawn = drawn.wrapping_sub(topic.weight);
                    found
                })
                .context("no topic")?;
            let burst = random.random_range(1..=topic.burst);
            let place = (at, random.random_range(0..topic.partitions));
            for _ in 0..burst {
                self.send(&producer, topic, place, &mut sent, &mut random)?;
            }
            due += Duration::from_secs(1) * burst / self.rate;
            loop {
                let wait = due.saturating_duration_since(Instant::now());
                producer.poll(wait.min(Duration::from_millis(20)));
                if wait.is_zero() || stop.load(Ordering::Relaxed) {
                    break;
                }
            }
            // Do not make up for time lost in a stall.
            due = due.max(Instant::now() - Duration::from_millis(100));
        }
        if let Err(error) = producer.flush(Timeout::After(Duration::from_secs(60))) {
            let unanswered = producer.in_flight_count();
            reports.stuck(format!(
                "producer {}: {unanswered} records have no report at the end: {error}",
                self.id
            ));
        }
        Ok(sent)
    }

    fn send(
        &self,
        producer: &BaseProducer<Reports>,
        topic: &Topic,
        place: Place,
        sent: &mut BTreeMap<Place, u64>,
        random: &mut StdRng,
    ) -> Result<()> {
        let number = sent.entry(place).or_default();
        let record = Record {
            stamp: Stamp {
                producer: self.id,
                number: *number,
            },
            key: topic.compacted.then(|| random.random_range(0..KEYS)),
        };
        let value = value(place, record, random.random_range(0..=topic.filler));
        let key = record.key.map(key_text);
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let mut message = BaseRecord::with_opaque_to(&topic.name, Box::new((place, record)))
                .partition(place.1)
                .payload(&value);
            if let Some(key) = &key {
                message = message.key(key);
            }
            match producer.send(message) {
                Ok(()) => break,
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => {
                    producer.poll(Duration::from_millis(20));
                }
                Err((error, _)) => {
                    let fatal = producer.client().fatal_error();
                    bail!("producer {}: {error} {fatal:?}", self.id);
                }
            }
            if Instant::now() > deadline {
                bail!("producer {}: nothing gets through", self.id);
            }
        }
        *number += 1;
        Ok(())
    }
}
