//! Builds and sends batches, and runs the idempotent producer that each topic has.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::{BatchBuilder, Header};
use dohle_testkit::kafka::succeeded;
use dohle_testkit::messages::text;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, TopicName, TransactionalId};
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, rngs::StdRng};

use super::{Shared, Workload};
use crate::ensemble::Nodes as _;
use crate::swarm::checks::eventually;
use crate::swarm::client::Client;
use crate::swarm::cluster::LINK_SOURCE;
use crate::swarm::model::{Place, Violation, Write};
use crate::swarm::now_ms;
use crate::swarm::plan::Feature;
use crate::swarm::topics::{
    BULK, BULK_KEYS, BULK_VALUE_BYTES, COMPACTED, EXPIRING, ID_HEADER, MIRRORED, YOUNG,
};

const OLD_MS: i64 = 30 * 24 * 3600 * 1000;
/// The set of keys in use changes at this interval. Writing a key again would hide a bug that brings back its deleted value.
const KEY_LIFETIME_MS: i64 = 700;
const KEYS_IN_USE: u64 = 6;
const BULK_BATCH_RECORDS: i32 = 4;
const TRANSACTION_TIMEOUT_MS: i32 = 6000;

pub struct Batch {
    place: Place,
    ids: Vec<u64>,
    bytes: Vec<u8>,
}

impl Batch {
    /// A batch whose records are not in the model.
    pub(super) fn untracked(place: Place, bytes: Vec<u8>) -> Self {
        Self {
            place,
            ids: Vec::new(),
            bytes,
        }
    }
}

/// A producer id with its epoch and sequence numbers.
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
    pub sequences: BTreeMap<Place, i32>,
    /// Version 12 adds the partition to the transaction (KIP-890).
    pub produce_version: i16,
    /// How far the records' timestamps are behind the clock.
    pub lag_ms: i64,
    /// The key of all records in the compacted topic, and whether they are tombstones. By default, both are random.
    pub fixed_key: Option<(u64, bool)>,
    transactional_id: Option<&'static str>,
    generation: u64,
}

impl Producer {
    /// With a transactional id, this also aborts the transaction that the previous producer left open.
    pub fn init(
        shared: &Shared,
        client: &mut Client,
        transactional_id: Option<&'static str>,
    ) -> Result<Self> {
        let address = match transactional_id {
            Some(id) => client.coordinator(1, id)?,
            None => client.any_broker()?,
        };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(transactional_id.map(|id| TransactionalId(text(id))))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let response = client.send(&address, 4, &request)?;
        succeeded(response.error_code)?;
        Ok(Self {
            id: response.producer_id.0,
            epoch: response.producer_epoch,
            sequences: BTreeMap::new(),
            produce_version: 9,
            lag_ms: 0,
            fixed_key: None,
            transactional_id,
            generation: shared.generation.load(Ordering::Relaxed),
        })
    }

    pub fn is_current(&self, shared: &Shared) -> bool {
        self.generation == shared.generation.load(Ordering::Relaxed)
    }

    /// Builds a batch of a few new records, and adds them to the model.
    pub fn batch(
        &mut self,
        shared: &Shared,
        place: Place,
        transaction: Option<u64>,
        random: &mut StdRng,
    ) -> Result<Batch> {
        let topic = shared.topic(place.0).context("no such topic")?;
        let sequence = self.sequences.entry(place).or_default();
        let codec = [
            Compression::None,
            Compression::None,
            Compression::Lz4,
            Compression::Snappy,
        ]
        .choose(random)
        .filter(|_| place.0 != BULK);
        let mut builder = BatchBuilder::new(Offset(0), codec.copied().unwrap_or_default())
            .transactional(transaction.is_some())
            .producer(ProducerId(self.id), ProducerEpoch(self.epoch), *sequence);
        // Do not use old timestamps while draining. The final compaction needs a segment roll, and a record with an old timestamp never rolls a
        // segment that begins with a transaction marker.
        let is_draining = shared.is_draining.load(Ordering::Relaxed);
        let inherits_retention = place.0 == MIRRORED && shared.has(Feature::Reconciler);
        let is_old = (shared.has(Feature::OldTimestamps) || inherits_retention)
            && ![EXPIRING, YOUNG].contains(&place.0)
            && !is_draining;
        let timestamp_ms = now_ms() - if is_old { OLD_MS } else { self.lag_ms };
        let (mut model, mut ids) = (shared.model(), Vec::new());
        let count = match place.0 {
            // Every second batch has only the hot key, so compaction leaves many gaps between batches.
            BULK if *sequence % (BULK_BATCH_RECORDS + 1) == 0 => 1,
            BULK => BULK_BATCH_RECORDS,
            _ => random.random_range(1..=4),
        };
        for _ in 0..count {
            let id = model.new_id();
            let first_key = (now_ms() / KEY_LIFETIME_MS) as u64 % 100_000 * KEYS_IN_USE / 2;
            let key = match place.0 {
                COMPACTED => Some(first_key + random.random_range(0..KEYS_IN_USE)),
                BULK => {
                    shared
                        .bulk_bytes
                        .fetch_add(BULK_VALUE_BYTES as u64, Ordering::Relaxed);
                    Some(if count == 1 {
                        BULK_KEYS
                    } else {
                        id % BULK_KEYS
                    })
                }
                _ => None,
            };
            let is_tombstone = place.0 == COMPACTED
                && shared.has(Feature::Tombstones)
                && !is_draining
                && random.random_bool(0.35);
            let (key, is_tombstone) = match self.fixed_key {
                Some((key, is_tombstone)) => (Some(key), is_tombstone),
                None => (key, is_tombstone),
            };
            let (key_text, value) = (key.map(|key| key.to_string()), topic.value(id));
            let header = Header {
                key: ID_HEADER.as_bytes(),
                value: Some(&id.to_be_bytes()),
            };
            let value = (!is_tombstone).then_some(&value[..]);
            builder.append(
                TimestampMs(timestamp_ms),
                key_text.as_ref().map(String::as_bytes),
                value,
                &[header],
            );
            let write = Write {
                key,
                is_tombstone,
                timestamp_ms,
                transaction,
                sent: Instant::now(),
                acknowledged: None,
            };
            model.partition(place).writes.insert(id, write);
            ids.push(id);
        }
        *sequence += ids.len() as i32;
        Ok(Batch {
            place,
            ids,
            bytes: builder.build(),
        })
    }

    /// Sends a batch with `acks=all`, and records its offsets in the model.
    pub fn send(&self, shared: &Shared, client: &mut Client, batch: &Batch) -> Result<()> {
        let partition = PartitionProduceData::default()
            .with_index(batch.place.1)
            .with_records(Some(batch.bytes.clone().into()));
        let topic = TopicProduceData::default()
            .with_name(TopicName(text(batch.place.0)))
            .with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_transactional_id(self.transactional_id.map(|id| TransactionalId(text(id))))
            .with_acks(-1)
            .with_timeout_ms(3000)
            .with_topic_data(vec![topic]);
        let leader = client.leader(batch.place)?;
        let response = client.send(&leader, self.produce_version, &request)?;
        let response = response
            .responses
            .first()
            .and_then(|topic| topic.partition_responses.first())
            .context("empty response")?;
        // Each earlier batch of an idempotent producer was acknowledged, so a gap in the sequence means that the broker lost one.
        ensure!(
            response.error_code != ErrorCode::OutOfOrderSequenceNumber.code()
                || self.transactional_id.is_some(),
            Violation::new(
                "producer state lost",
                format!(
                    "{:?} at {leader}: {:?}",
                    batch.place, response.error_message
                )
            )
        );
        succeeded(response.error_code)?;
        let mut model = shared.model();
        for (offset, id) in (response.base_offset..).zip(&batch.ids) {
            model.acknowledge(batch.place, *id, offset, Instant::now())?;
        }
        Ok(())
    }
}

/// Writes most keys of the bulk topic once.
pub fn fill_bulk_topic(shared: &Shared, random: &mut StdRng) -> Result<()> {
    let (mut producer, mut client) = (Idempotent::new(BULK), shared.cluster.client());
    for _ in 0..2 * BULK_KEYS / BULK_BATCH_RECORDS as u64 {
        eventually(shared, "records rejected", || {
            producer
                .operate(shared, &mut client, random)
                .inspect_err(|_| client.refresh())
        })?;
    }
    Ok(())
}

/// Retries each batch until it is acknowledged.
pub struct Idempotent {
    topic: &'static str,
    producer: Option<Producer>,
    pending: Option<Batch>,
}

impl Idempotent {
    pub fn new(topic: &'static str) -> Self {
        Self {
            topic,
            producer: None,
            pending: None,
        }
    }
}

impl Workload for Idempotent {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        let topic = shared.topic(self.topic).context("no such topic")?;
        if topic.stops_producers.load(Ordering::Relaxed) {
            // A restored topic does not recognize the retry of a batch that the original has stored.
            if self.pending.take().is_some() {
                self.producer = None;
            }
            return Ok(());
        }
        let producer = match self
            .producer
            .take_if(|producer| producer.is_current(shared))
        {
            Some(producer) => producer,
            None => {
                let writes_to_source =
                    self.topic == MIRRORED && !shared.is_promoted.load(Ordering::Relaxed);
                *client = match writes_to_source {
                    true => Client::new(vec![shared.cluster.address(LINK_SOURCE)]),
                    false => shared.cluster.zoned_client(random),
                };
                self.pending = None;
                Producer::init(shared, client, None)?
            }
        };
        let producer = self.producer.insert(producer);
        let batch = match self.pending.take() {
            Some(batch) => batch,
            None => {
                let place = (self.topic, random.random_range(0..topic.partitions));
                producer.batch(shared, place, None, random)?
            }
        };
        let sent = producer.send(shared, client, self.pending.insert(batch));
        // A restored topic rejects a batch that conflicts with its producer state. A client library would raise its epoch.
        let is_conflict =
            |error: &anyhow::Error| error.to_string() == ErrorCode::UnknownProducerId.name();
        let restores = shared.has(Feature::GracePeriod) || shared.has(Feature::KeptFiles);
        if restores && sent.as_ref().is_err_and(is_conflict) {
            self.producer = None;
        }
        sent?;
        self.pending = None;
        Ok(())
    }

    fn interval(&self, shared: &Shared) -> Duration {
        match (shared.is_busy.load(Ordering::Relaxed), self.topic) {
            (_, BULK) if shared.has_bulk_burst.load(Ordering::Relaxed) => Duration::from_millis(5),
            (_, BULK) => Duration::from_millis(300),
            (true, _) => Duration::ZERO,
            (false, COMPACTED) => Duration::from_millis(60),
            (false, _) => Duration::from_millis(150),
        }
    }
}
