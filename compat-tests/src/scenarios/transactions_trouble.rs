//! Transaction edge cases that have caused bugs in other systems: millions of aborted records before a committed one, a transaction
//! whose only record was rejected, and a changelog whose end was removed by compaction.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dohle_testkit::wait;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message as _;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer as _};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::json;

use super::{OnBroker, Test};
use crate::broker::Broker;
use crate::client::CLIENTS;

fn producer(address: &str, id: &str) -> Result<BaseProducer> {
    let producer: BaseProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", address)
        .set("transactional.id", id)
        .set("message.max.bytes", "3000000")
        .set("queue.buffering.max.messages", "1000000")
        .set("linger.ms", "5")
        .create()?;
    producer.init_transactions(wait::SOON)?;
    Ok(producer)
}

/// One transaction of small records, or of one large one.
fn transact(
    producer: &BaseProducer,
    topic: &str,
    key: &str,
    values: &[&[u8]],
    commit: bool,
) -> Result<()> {
    producer.begin_transaction()?;
    for value in values {
        let record = BaseRecord::to(topic).partition(0).key(key).payload(*value);
        producer.send(record).map_err(|(error, _)| error)?;
    }
    // Flush first, because an abort would discard unsent records instead of writing them.
    producer.flush(wait::SOON)?;
    match commit {
        true => Ok(producer.commit_transaction(wait::SOON)?),
        false => Ok(producer.abort_transaction(wait::SOON)?),
    }
}

/// Reads the committed records by offset, up to the end offset that the client sees.
fn read_to_the_end(address: &str, topic: &str) -> Result<BTreeMap<i64, Vec<u8>>> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", address)
        .set("group.id", "reads-to-the-end")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .create()?;
    let mut from = TopicPartitionList::new();
    from.add_partition_offset(topic, 0, Offset::Beginning)?;
    consumer.assign(&from)?;
    let mut read = BTreeMap::new();
    let deadline = Instant::now() + wait::SOON;
    while Instant::now() < deadline {
        match consumer.poll(Duration::from_millis(500)) {
            Some(Ok(message)) => {
                let value = message.payload().unwrap_or_default().to_vec();
                read.insert(message.offset(), value);
            }
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(read),
            Some(Err(error)) => return Err(error.into()),
            None => {}
        }
    }
    bail!(
        "the end of {topic} is not reached, after {} records",
        read.len()
    )
}

fn broker(options: &[&str], topic: serde_json::Value) -> Result<Broker> {
    let broker = Broker::start(options)?;
    let client = CLIENTS.iter().find(|client| client.name == "rdkafka");
    let client = client.context("no such client")?;
    let mut driver = client.new_driver("trouble", &broker.address)?;
    driver.call("create_topic", topic)?;
    Ok(broker)
}

fn aborted_millions(_shared: &str) -> Result<()> {
    const ABORTED: usize = 2_000_000;
    const AT_ONCE: usize = 250_000;
    let broker = broker(&[], json!({"topic": "t", "partitions": 1}))?;
    let producer = producer(&broker.address, "millions")?;
    let values = vec![b"no".as_slice(); AT_ONCE];
    for _ in 0..ABORTED / AT_ONCE {
        transact(&producer, "t", "k", &values, false)?;
    }
    transact(&producer, "t", "k", &[b"yes"], true)?;
    let started = Instant::now();
    let read = read_to_the_end(&broker.address, "t")?;
    println!("read in {:?}", started.elapsed());
    let markers = ABORTED / AT_ONCE;
    let wanted = BTreeMap::from([(i64::try_from(ABORTED + markers)?, b"yes".to_vec())]);
    ensure!(read == wanted, "{} records are read", read.len());
    Ok(())
}

fn only_record_refused(_shared: &str) -> Result<()> {
    let broker = broker(
        &[],
        json!({"topic": "t", "partitions": 1, "configs": {"max.message.bytes": "1000000"}}),
    )?;
    let producer = producer(&broker.address, "refused")?;
    let refused = transact(&producer, "t", "k", &[&[b'x'; 2_000_000]], true);
    let refused = refused.err().context("2 MB were taken")?;
    let code = refused
        .downcast_ref::<KafkaError>()
        .and_then(KafkaError::rdkafka_error_code);
    ensure!(
        code != Some(RDKafkaErrorCode::OperationTimedOut),
        "{refused:#}"
    );
    producer.abort_transaction(wait::SOON)?;
    // librdkafka counts the rejected batch as sent, gets an error for that, and bumps its epoch at the next abort.
    wait::until("the next one is committed", wait::SOON, || {
        let next = transact(&producer, "t", "k", &[b"next"], true);
        if next.is_err() {
            producer.abort_transaction(wait::SOON)?;
        }
        Ok(next.ok())
    })?;
    let read = read_to_the_end(&broker.address, "t")?;
    let values: Vec<_> = read.into_values().collect();
    ensure!(values == [b"next"], "{values:?}");
    Ok(())
}

/// The log ends with a transaction marker, and compaction removes that too.
fn end_compacted(_shared: &str) -> Result<()> {
    let broker = broker(
        &[
            "log.cleaner.backoff.ms=100",
            "log.segment.delete.delay.ms=100",
        ],
        json!({"topic": "t", "partitions": 1, "configs": {
            "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0",
            "max.compaction.lag.ms": "300", "segment.ms": "300",
        }}),
    )?;
    let producer = producer(&broker.address, "changelog")?;
    for number in 0..30 {
        if number == 29 {
            // Let the segment roll, so that the earlier records can be compacted.
            std::thread::sleep(Duration::from_millis(400));
        }
        let value = number.to_string();
        transact(&producer, "t", "k", &[value.as_bytes()], number % 3 != 2)?;
        std::thread::sleep(Duration::from_millis(30));
    }
    // Transaction 28 is the last committed one. Its record is at offset 56.
    let last = BTreeMap::from([(56, b"28".to_vec())]);
    wait::soon("one record is left", || {
        let read = read_to_the_end(&broker.address, "t")?;
        ensure!(
            read.get(&56) == last.get(&56),
            "the last one is gone: {read:?}"
        );
        Ok(read == last)
    })?;
    // Markers are removed some time after their data.
    std::thread::sleep(Duration::from_secs(1));
    ensure!(read_to_the_end(&broker.address, "t")? == last, "it changed");
    Ok(())
}

pub fn listed() -> Vec<Test> {
    let scenarios: [(&str, OnBroker); 3] = [
        (
            "two_million_aborted_records_are_passed_over",
            aborted_millions,
        ),
        (
            "a_transaction_whose_only_record_was_refused",
            only_record_refused,
        ),
        ("a_changelog_whose_end_was_compacted", end_compacted),
    ];
    let tests = scenarios.into_iter();
    tests
        .map(|(name, scenario)| Test::new(format!("transactions::{name}"), scenario).ours_only())
        .collect()
}
