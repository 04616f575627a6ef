//! Producers whose records have missing, old and future timestamps, beside retention, tiers, a compaction lag and trims by time.
//!
//! Each purpose has a topic with one partition and one writer, so the offset of every record is known in advance. No run lasts an hour, so a
//! limit of one hour may remove only records with old timestamps, and only those that precede all others.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::{BatchBuilder, Batches};
use dohle_testkit::kafka::succeeded;
use dohle_testkit::messages::text;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{CreateTopicsRequest, ProduceRequest, TopicName};
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, rngs::StdRng};

use super::{Producer, Shared, Workload};
use crate::swarm::client::{Client, EARLIEST, TIMEOUT};
use crate::swarm::model::{Place, Violation};
use crate::swarm::now_ms;
use crate::swarm::plan::Feature;

pub const PREFIX: &str = "timestamps-";
/// Each batch gets a segment. Otherwise, as in Kafka, a record without a timestamp would expire with an old one in its segment.
const SEGMENT_PER_BATCH: &str = "segment.index.bytes=12";
/// More than a log keeps of its idle producers when memory is short.
const RETRYING_PRODUCERS: usize = 100;
const RETRIES_PER_OPERATION: usize = 10;
/// Producers may expire after twice this time.
const RETRY_PERIOD: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Retention,
    Compaction,
    Trims,
    Retries,
}

pub const PURPOSES: [(&str, Purpose); 4] = [
    ("timestamps-retention", Purpose::Retention),
    ("timestamps-compaction", Purpose::Compaction),
    ("timestamps-trims", Purpose::Trims),
    ("timestamps-retries", Purpose::Retries),
];

impl Purpose {
    fn configs(self, shared: &Shared) -> Vec<&'static str> {
        let mut configs = match self {
            Self::Retention => vec!["retention.ms=3600000", SEGMENT_PER_BATCH],
            Self::Compaction => vec![
                "cleanup.policy=compact",
                "min.compaction.lag.ms=3600000",
                "min.cleanable.dirty.ratio=0",
                SEGMENT_PER_BATCH,
            ],
            Self::Trims => vec!["retention.ms=-1", SEGMENT_PER_BATCH],
            Self::Retries => vec!["retention.ms=-1", "segment.ms=31536000000"],
        };
        if shared.has(Feature::Tiered) && matches!(self, Self::Retention | Self::Trims) {
            configs.extend(["remote.storage.enable=true", "local.retention.ms=500"]);
        }
        configs
    }

    /// The name of the violation if a young record is missing.
    fn loss(self) -> &'static str {
        match self {
            Self::Retention | Self::Retries => "young record expired",
            Self::Compaction => "young record compacted",
            Self::Trims => "young record trimmed",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Claim {
    Missing,
    Old,
    Current,
    Future,
}

impl Claim {
    /// A current or future timestamp protects all later records, and would hide their loss. So these appear only further into a log.
    fn choose(position: i64, random: &mut StdRng) -> Self {
        let all = [Self::Missing, Self::Old, Self::Current, Self::Future];
        let count = if position < 16 { 2 } else { all.len() };
        *all[..count].choose(random).unwrap_or(&Self::Missing)
    }

    fn timestamp(self) -> TimestampMs {
        TimestampMs(match self {
            Self::Missing => -1,
            Self::Old => now_ms() - 30 * 86_400_000,
            Self::Current => now_ms(),
            Self::Future => now_ms() + 1_800_000,
        })
    }
}

/// A producer's last batch, which has one record.
struct Sent {
    producer: ProducerId,
    sequence: i32,
    bytes: Vec<u8>,
    offset: i64,
    is_acknowledged: bool,
    at: Instant,
}

pub struct Writer {
    purpose: Purpose,
    /// The topic, and the generation in which it was named.
    topic: Option<(Place, u64)>,
    is_created: bool,
    /// The producer that has waited longest comes first. Only the last one can lack an acknowledgment.
    producers: VecDeque<Sent>,
    end: i64,
    /// The end of the log when it was last emptied.
    emptied_at: i64,
    /// The first record that is not old. It must stay, with all later ones.
    first_young: Option<i64>,
}

fn send(client: &mut Client, place: Place, sent: &mut Sent) -> Result<()> {
    let partition = PartitionProduceData::default().with_records(Some(sent.bytes.clone().into()));
    let topic = TopicProduceData::default()
        .with_name(TopicName(text(place.0)))
        .with_partition_data(vec![partition]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(3000)
        .with_topic_data(vec![topic]);
    let leader = client.leader(place)?;
    let topics = client.send(&leader, 9, &request)?.responses;
    let response = topics
        .first()
        .and_then(|topic| topic.partition_responses.first())
        .context("empty response")?;
    succeeded(response.error_code)?;
    ensure!(
        response.base_offset == sent.offset,
        Violation::new(
            if response.base_offset > sent.offset {
                "retry stored twice"
            } else {
                "acknowledged record lost"
            },
            format!(
                "{place:?}: producer {} got offset {} instead of {}",
                sent.producer, response.base_offset, sent.offset
            )
        )
    );
    sent.is_acknowledged = true;
    Ok(())
}

impl Writer {
    pub fn new(purpose: Purpose) -> Self {
        Self {
            purpose,
            topic: None,
            is_created: false,
            producers: VecDeque::new(),
            end: 0,
            emptied_at: 0,
            first_young: None,
        }
    }

    /// Starts with a new topic after each procedure that may lose records.
    fn place(&mut self, shared: &Shared, client: &mut Client) -> Result<Place> {
        let generation = shared.generation.load(Ordering::Relaxed);
        let place = match self.topic {
            Some((place, named_in)) if named_in == generation => place,
            _ => {
                let name = format!("{PREFIX}{:?}-{generation}", self.purpose).to_lowercase();
                let place: Place = (&*name.leak(), 0);
                *self = Self::new(self.purpose);
                self.topic = Some((place, generation));
                place
            }
        };
        if !self.is_created {
            let configs = self
                .purpose
                .configs(shared)
                .into_iter()
                .filter_map(|config| config.split_once('='));
            let configs = configs.map(|(name, value)| {
                CreatableTopicConfig::default()
                    .with_name(text(name))
                    .with_value(Some(text(value)))
            });
            let topic = CreatableTopic::default()
                .with_name(TopicName(text(place.0)))
                .with_num_partitions(1)
                .with_replication_factor(-1)
                .with_configs(configs.collect());
            let request = CreateTopicsRequest::default()
                .with_topics(vec![topic])
                .with_timeout_ms(3000);
            let broker = client.any_broker()?;
            let code = client
                .send(&broker, 4, &request)?
                .topics
                .first()
                .context("empty response")?
                .error_code;
            if code != ErrorCode::TopicAlreadyExists.code() {
                succeeded(code)?;
            }
            self.is_created = true;
            client.refresh();
        }
        Ok(place)
    }

    /// Completes an unacknowledged write. Otherwise some producer repeats its last batch, as after a lost response, and the next one writes.
    fn write(
        &mut self,
        shared: &Shared,
        client: &mut Client,
        place: Place,
        random: &mut StdRng,
    ) -> Result<()> {
        if let Some(last) = self
            .producers
            .back_mut()
            .filter(|last| !last.is_acknowledged)
        {
            return send(client, place, last);
        }
        let is_retrying = self.purpose == Purpose::Retries;
        if is_retrying
            && let Some(earlier) = self.producers.iter_mut().choose(random)
            && earlier.at.elapsed() < RETRY_PERIOD
        {
            send(client, place, earlier)?;
        }
        let is_complete = self.producers.len() >= if is_retrying { RETRYING_PRODUCERS } else { 1 };
        let (producer, sequence) = match self.producers.front().filter(|_| is_complete) {
            Some(previous) => {
                let next = (previous.producer, previous.sequence + 1);
                self.producers.pop_front();
                next
            }
            None => (ProducerId(Producer::init(shared, client, None)?.id), 0),
        };
        let claim = Claim::choose(self.end - self.emptied_at, random);
        let mut batch = BatchBuilder::new(Offset(0), Compression::None).producer(
            producer,
            ProducerEpoch(0),
            sequence,
        );
        batch.append(
            claim.timestamp(),
            Some(b"key"),
            Some(&self.end.to_be_bytes()),
            &[],
        );
        // A segment of its own, or a share of the producer snapshots.
        shared.bulk_bytes.fetch_add(2000, Ordering::Relaxed);
        if claim != Claim::Old {
            self.first_young.get_or_insert(self.end);
        }
        self.producers.push_back(Sent {
            producer,
            sequence,
            bytes: batch.build(),
            offset: self.end,
            is_acknowledged: false,
            at: Instant::now(),
        });
        self.end += 1;
        send(
            client,
            place,
            self.producers.back_mut().context("no batch")?,
        )
    }

    fn trim(
        &mut self,
        shared: &Shared,
        client: &mut Client,
        place: Place,
        random: &mut StdRng,
    ) -> Result<()> {
        // An explicit offset, because a request that times out can still take effect later.
        let before = match self.first_young.is_some() && random.random_bool(0.1) {
            true => {
                (self.first_young, self.emptied_at) = (None, self.end);
                self.end.to_string()
            }
            false => "1h".to_owned(),
        };
        let line = format!("log trim {} --before {before} --yes", place.0);
        let output = shared
            .cluster
            .client_command(&client.any_broker()?, &line, 2 * TIMEOUT)?;
        ensure!(output.succeeded, output.text);
        Ok(())
    }

    /// Checks the log start offset, and one of the records that must remain.
    fn check(&self, client: &mut Client, place: Place, random: &mut StdRng) -> Result<()> {
        let Some(first) = self.first_young else {
            return Ok(());
        };
        let lost = |offset| {
            Violation::new(
                self.purpose.loss(),
                format!("{place:?} lacks offset {offset}"),
            )
        };
        ensure!(client.offset(place, EARLIEST, false)? <= first, lost(first));
        let (offset, leader) = (random.random_range(first..self.end), client.leader(place)?);
        let records = client
            .fetch(&leader, place, offset, "")?
            .records
            .unwrap_or_default();
        // The response is empty while a segment is downloaded.
        if let Some(Ok((header, _))) = Batches::new(&records).next() {
            ensure!(
                header.base_offset.0 == offset && header.records_count == 1,
                lost(offset)
            );
        }
        Ok(())
    }
}

impl Workload for Writer {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        let place = self.place(shared, client)?;
        let writes = match self.purpose {
            Purpose::Retries => RETRIES_PER_OPERATION,
            _ => random.random_range(1..=2),
        };
        for _ in 0..writes {
            self.write(shared, client, place, random)?;
        }
        if self.purpose == Purpose::Trims {
            self.trim(shared, client, place, random)?;
        }
        self.check(client, place, random)
    }

    fn interval(&self, _: &Shared) -> Duration {
        Duration::from_secs(if self.purpose == Purpose::Trims { 2 } else { 1 })
    }
}
