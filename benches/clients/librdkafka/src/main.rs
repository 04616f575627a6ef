//! The librdkafka load generator for the benchmarks: bulk produce and bulk consume on one topic.
//!
//! `librdkafka-load produce|consume BOOTSTRAP TOPIC RECORDS SIZE` prints its measurements as one line of JSON. The runner
//! (`benches/versus.py`) measures the broker and builds the table. The client uses librdkafka's defaults (acks=all, no compression,
//! linger 5 ms), except for the options set below.
//!
//! Both commands use partition 0, unless `produce` is followed by `PARTITIONS [KEY=VALUE]...`. The records then go to the
//! partitions in rotation, and each `KEY=VALUE` sets a librdkafka option. `schema.id=N` instead starts each value with a schema id.

use std::error::Error;
use std::ffi::CString;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rdkafka::bindings as c;
use rdkafka::client::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer, ProducerContext};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A run fails after this long without progress.
const STUCK: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, command, bootstrap, topic, records, size, rest @ ..] = args.as_slice() else {
        return Err("usage: librdkafka-load produce|consume BOOTSTRAP TOPIC RECORDS SIZE [PARTITIONS [KEY=VALUE]...]".into());
    };
    let (records, size) = (records.parse()?, size.parse()?);
    let seconds = match command.as_str() {
        "produce" => produce(bootstrap, topic, records, size, rest)?,
        "consume" => consume(bootstrap, topic, records, size)?,
        other => return Err(format!("{other}: neither produce nor consume").into()),
    }
    .as_secs_f64();
    let megabytes = records as f64 * size as f64 / 1e6;
    println!(
        r#"{{"seconds":{seconds},"records_per_s":{},"mb_per_s":{}}}"#,
        records as f64 / seconds,
        megabytes / seconds
    );
    Ok(())
}

#[derive(Default)]
struct Acknowledged {
    records: AtomicU64,
    failed: AtomicU64,
}

impl ClientContext for Acknowledged {}

impl ProducerContext for Acknowledged {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if result.is_ok() { &self.records } else { &self.failed }.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the time from the first send to the last acknowledgement.
fn produce(bootstrap: &str, topic: &str, records: u64, size: usize, rest: &[String]) -> Result<Duration> {
    let mut config = ClientConfig::new();
    // Use a queue that is large enough that the client never waits for the application between two batches.
    config.set("bootstrap.servers", bootstrap).set("queue.buffering.max.messages", "500000");
    let mut payload: Vec<u8> = incompressible(size);
    for option in rest.iter().skip(1) {
        let (key, value) = option.split_once('=').ok_or_else(|| format!("{option}: expected KEY=VALUE"))?;
        if key == "schema.id" {
            payload.splice(..size.min(5), [0].into_iter().chain(value.parse::<u32>()?.to_be_bytes()));
        } else {
            config.set(key, value);
        }
    }
    let producer: BaseProducer<Acknowledged> = config.create_with_context(Acknowledged::default())?;
    producer.client().fetch_metadata(Some(topic), STUCK)?;

    let partitions = rest.first().map(|count| count.parse()).transpose()?;
    if let Some(partitions) = partitions {
        // Connections, the producer id and the partitions' files must exist before the clock starts.
        send(&producer, topic, &payload, partitions, partitions)?;
    }
    let started = Instant::now();
    send(&producer, topic, &payload, records, partitions.unwrap_or(1))?;
    Ok(started.elapsed())
}

/// Sends records to the partitions in rotation, and waits until all are acknowledged.
fn send(producer: &BaseProducer<Acknowledged>, topic: &str, payload: &[u8], records: u64, partitions: u64) -> Result<()> {
    for sent in 0..records {
        let mut record = BaseRecord::<(), [u8]>::to(topic).partition(i32::try_from(sent % partitions)?).payload(payload);
        while let Err((error, back)) = producer.send(record) {
            let KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) = error else {
                return Err(error.into());
            };
            record = back;
            collect_acknowledgements(producer);
        }
        if sent % 1000 == 0 {
            producer.poll(Duration::ZERO);
        }
    }
    // `flush` polls in steps of 100 ms, which would distort a run of a few seconds.
    let deadline = Instant::now() + STUCK;
    while producer.in_flight_count() > 0 && Instant::now() < deadline {
        collect_acknowledgements(producer);
    }

    let outcome = producer.context();
    let (acknowledged, failed) = (outcome.records.swap(0, Ordering::Relaxed), outcome.failed.swap(0, Ordering::Relaxed));
    if acknowledged != records {
        return Err(format!("{acknowledged} of {records} records acknowledged, {failed} failed").into());
    }
    Ok(())
}

/// Sleeps briefly and then handles all delivery reports. `poll` with a timeout would spin during its last millisecond.
fn collect_acknowledgements(producer: &BaseProducer<Acknowledged>) {
    std::thread::sleep(Duration::from_millis(5));
    let mut before = i32::MAX;
    while producer.in_flight_count() < before {
        before = producer.in_flight_count();
        producer.poll(Duration::ZERO);
    }
}

/// Times the consumption of `records` records of `size` bytes, from the assignment at the start of the log.
///
/// Reads from librdkafka in bulk, because one call per record would make the client the bottleneck.
fn consume(bootstrap: &str, topic: &str, records: u64, size: usize) -> Result<Duration> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "bench")
        .set("enable.auto.commit", "false")
        .set("check.crcs", "false")
        .create()?;
    consumer.client().fetch_metadata(Some(topic), STUCK)?;
    let name = CString::new(topic)?;
    let mut batch: Vec<*mut c::rd_kafka_message_t> = vec![std::ptr::null_mut(); 10_000];

    let started = Instant::now();
    // SAFETY: the client outlives the queue and the list, and both are freed below. Each message that the call puts into `batch` is read first, and
    // then destroyed exactly once.
    unsafe {
        let client = consumer.client().native_ptr();
        let list = c::rd_kafka_topic_partition_list_new(1);
        (*c::rd_kafka_topic_partition_list_add(list, name.as_ptr(), 0)).offset = 0;
        let assigned = c::rd_kafka_assign(client, list);
        c::rd_kafka_topic_partition_list_destroy(list);
        if assigned != c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            return Err(format!("assign: {assigned:?}").into());
        }
        let queue = c::rd_kafka_queue_get_consumer(client);
        let (mut seen, mut last) = (0u64, Instant::now());
        while seen < records {
            let got = c::rd_kafka_consume_batch_queue(queue, 100, batch.as_mut_ptr(), batch.len());
            let got = usize::try_from(got).map_err(|_| "consume failed")?;
            for message in &batch[..got] {
                let error = (**message).err;
                if error == c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
                    if (**message).len != size {
                        return Err(format!("a record of {} bytes, not {size}", (**message).len).into());
                    }
                    seen += 1;
                }
                c::rd_kafka_message_destroy(*message);
            }
            match got {
                0 if last.elapsed() > STUCK => return Err(format!("{seen} of {records} records seen").into()),
                0 => {}
                _ => last = Instant::now(),
            }
        }
        let taken = started.elapsed();
        c::rd_kafka_queue_destroy(queue);
        Ok(taken)
    }
}

/// Deterministic incompressible bytes (xorshift).
fn incompressible(size: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    })
    .take(size)
    .collect()
}
