//! A librdkafka producer that keeps running during faults and records the offset of each acknowledged record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dohle_testkit::wait;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::Message as _;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer as _, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

pub const TOPIC: &str = "by-rdkafka";
pub const PARTITIONS: i32 = 3;

/// A record's partition, offset, value and time of acknowledgement.
type Placed = (i32, i64, Vec<u8>, Instant);

/// Records the partition and offset of each acknowledged record.
#[derive(Default)]
pub struct Acknowledged {
    placed: Mutex<Vec<Placed>>,
    /// The failed deliveries, with their errors.
    failed: Mutex<Vec<String>>,
}

impl Acknowledged {
    /// Prints each gap in acknowledgements, with its time relative to the preceding fault.
    pub fn say_gaps(&self, disturbed: &[Instant]) {
        let acknowledged = self.placed.lock().expect("nobody has panicked");
        for partition in 0..PARTITIONS {
            let of_it = acknowledged.iter().filter(|placed| placed.0 == partition);
            let times: Vec<Instant> = of_it.map(|placed| placed.3).collect();
            let gaps = times.windows(2).map(|pair| (pair[1] - pair[0], pair[0]));
            let Some((gap, from)) = gaps.max() else {
                continue;
            };
            let before = disturbed.iter().rfind(|at| **at < from + gap);
            println!(
                "partition {partition}: {} records, the longest gap {gap:?} from {:?} after a kill or a restart on",
                times.len(),
                before.map(|at| from.saturating_duration_since(*at))
            );
        }
    }

    /// Checks that each record is at its acknowledged offset, and that there are no others.
    pub fn check_all_read(&self, bootstrap: &str) -> Result<()> {
        let acknowledged = self.placed.lock().expect("nobody has panicked");
        let failed = self.failed.lock().expect("nobody has panicked");
        ensure!(failed.is_empty(), "records were given up: {failed:?}");
        ensure!(!acknowledged.is_empty(), "nothing was acknowledged");
        let read = read_all(bootstrap, TOPIC, acknowledged.len())?;
        for (partition, offset, payload, _) in acknowledged.iter() {
            let found = read.get(&(*partition, *offset));
            ensure!(
                found == Some(payload),
                "partition {partition}, offset {offset}: {found:?}"
            );
        }
        ensure!(
            read.len() == acknowledged.len(),
            "{} records were repeated",
            read.len() - acknowledged.len()
        );
        Ok(())
    }
}

impl ClientContext for Acknowledged {}

impl ProducerContext for Acknowledged {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let message = match result {
            Ok(message) => message,
            Err((error, _)) => {
                let mut failed = self.failed.lock().expect("nobody has panicked");
                return failed.push(error.to_string());
            }
        };
        let payload = message.payload().unwrap_or_default().to_vec();
        let (partition, offset) = (message.partition(), message.offset());
        let mut placed = self.placed.lock().expect("nobody has panicked");
        placed.push((partition, offset, payload, Instant::now()));
    }
}

/// Idempotent, with the client's own retries.
pub fn producer(bootstrap: &str) -> Result<BaseProducer<Acknowledged>> {
    Ok(ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("enable.idempotence", "true")
        .set("linger.ms", "0")
        .create_with_context(Acknowledged::default())?)
}

pub fn send_until(producer: &BaseProducer<Acknowledged>, stop: &AtomicBool) -> Result<()> {
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let payload = number.to_string();
        let partition = i32::try_from(number % 3)?;
        let record = BaseRecord::<(), str>::to(TOPIC)
            .partition(partition)
            .payload(&payload);
        producer.send(record).map_err(|(error, _)| error)?;
        producer.poll(Duration::from_millis(1));
    }
    Ok(producer.flush(wait::SOON)?)
}

/// Reads all records, keyed by partition and offset.
pub fn read_all(
    bootstrap: &str,
    topic: &str,
    count: usize,
) -> Result<BTreeMap<(i32, i64), Vec<u8>>> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "reads-all")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .create()?;
    let mut all = TopicPartitionList::new();
    for partition in 0..3 {
        all.add_partition_offset(topic, partition, Offset::Beginning)?;
    }
    consumer.assign(&all)?;
    let (mut read, mut ended) = (BTreeMap::new(), BTreeSet::new());
    wait::until("every record came", wait::SOON, || {
        while ended.len() < 3 {
            match consumer.poll(Duration::from_millis(100)) {
                Some(Ok(message)) => {
                    let payload = message.payload().unwrap_or_default().to_vec();
                    read.insert((message.partition(), message.offset()), payload);
                }
                Some(Err(rdkafka::error::KafkaError::PartitionEOF(partition))) => {
                    ended.insert(partition);
                }
                Some(Err(error)) => return Err(error.into()),
                None => break,
            }
        }
        Ok((ended.len() == 3 && read.len() >= count).then_some(()))
    })?;
    Ok(read)
}
