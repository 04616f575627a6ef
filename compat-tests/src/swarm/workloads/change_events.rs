//! Writes a database table's change events to random partitions, with changing key types, and compares the Iceberg table with that database table.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dohle_base::error::ErrorCode;
use dohle_base::types::{Offset, ProducerEpoch, ProducerId, TimestampMs};
use dohle_protocol::compression::Compression;
use dohle_protocol::record_batch::BatchBuilder;
use dohle_testkit::kafka::succeeded;
use dohle_testkit::messages::text;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use rand::{RngExt as _, rngs::StdRng};
use serde_json::Value;

use super::producer::Batch;
use super::{Producer, Shared, Workload, tables};
use crate::change_event;
use crate::swarm::client::Client;
use crate::swarm::model::Violation;
use crate::swarm::now_ms;
use crate::swarm::plan::{Action, Feature};

const TOPIC: &str = "changes";
const PARTITIONS: i32 = 3;
const KEYS: i32 = 20;
const EVENTS_PER_CHECK: usize = 30;

/// The topic is not in the model, so no step may lose its records or give its table another owner.
pub fn is_enabled(shared: &Shared) -> bool {
    let lossy = [
        Action::RestoreSnapshot,
        Action::RestoreSavedBackup,
        Action::RestoreBucket,
        Action::UncleanElection,
        Action::Adopt,
        Action::EraseRecords,
    ];
    shared.has(Feature::ChangeEvents)
        && !lossy
            .into_iter()
            .any(|action| shared.cluster.plan.includes(action))
}

#[derive(Default)]
pub struct Connector {
    producer: Option<Producer>,
    pending: Option<Batch>,
    /// The timestamp of each row's last event, by key.
    rows: BTreeMap<i32, i64>,
    last_ms: i64,
    unchecked: usize,
}

fn create_topic(client: &mut Client) -> Result<()> {
    let configs = tables::CONFIGS
        .into_iter()
        .chain(["retention.ms=-1"])
        .filter_map(|config| config.split_once('='))
        .map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
        });
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(TOPIC)))
        .with_configs(configs.collect())
        .with_num_partitions(PARTITIONS)
        .with_replication_factor(-1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(3000);
    let broker = client.any_broker()?;
    let response = client.send(&broker, 4, &request)?;
    match response
        .topics
        .first()
        .context("empty response")?
        .error_code
    {
        code if code == ErrorCode::TopicAlreadyExists.code() => Ok(()),
        code => succeeded(code),
    }
}

impl Connector {
    fn next_event(&mut self, producer: &mut Producer, random: &mut StdRng) -> Batch {
        self.last_ms = now_ms().max(self.last_ms + 1);
        self.unchecked += 1;
        let id = random.random_range(0..KEYS);
        let op = match random.random_range(0..40) {
            0 => {
                self.rows.clear();
                "t"
            }
            1..10 => {
                self.rows.remove(&id);
                "d"
            }
            _ => self.rows.insert(id, self.last_ms).map_or("c", |_| "u"),
        };
        let key_type = if random.random_bool(0.5) {
            "int32"
        } else {
            "int64"
        };
        let (key, value) = change_event::encode(key_type, op, id, "eu");
        let place = (TOPIC, random.random_range(0..PARTITIONS));
        let sequence = producer.sequences.entry(place).or_default();
        let mut builder = BatchBuilder::new(Offset(0), Compression::None).producer(
            ProducerId(producer.id),
            ProducerEpoch(producer.epoch),
            *sequence,
        );
        *sequence += 1;
        builder.append(TimestampMs(self.last_ms), key.as_deref(), Some(&value), &[]);
        Batch::untracked(place, builder.build())
    }

    fn check(&self, shared: &Shared, producer: &Producer) -> Result<()> {
        let table = tables::catalog(shared).load(TOPIC)?;
        let progress = table.metadata.properties.get("dohle.progress");
        let progress: Value = serde_json::from_str(progress.context("the table has no offsets")?)?;
        for ((_, partition), count) in &producer.sequences {
            ensure!(
                progress["positions"][partition.to_string()]["offset"] == *count,
                "the table is behind"
            );
        }
        let mut found = Vec::from_iter(table.rows()?.iter().map(|row| row.record.timestamp));
        let mut expected = Vec::from_iter(self.rows.values().copied());
        found.sort_unstable();
        expected.sort_unstable();
        ensure!(
            found == expected,
            Violation::new(
                "a table differs from its database",
                format!("expected {expected:?}, got {found:?}: {progress}")
            )
        );
        shared
            .cluster
            .note("  workload change-events: the table equals its database");
        Ok(())
    }

    fn step(
        &mut self,
        shared: &Shared,
        client: &mut Client,
        producer: &mut Producer,
        random: &mut StdRng,
    ) -> Result<()> {
        if self.pending.is_none() && self.unchecked >= EVENTS_PER_CHECK {
            self.check(shared, producer)?;
            self.unchecked = 0;
        }
        let batch = self
            .pending
            .take()
            .unwrap_or_else(|| self.next_event(producer, random));
        producer.send(shared, client, self.pending.insert(batch))?;
        self.pending = None;
        Ok(())
    }
}

impl Workload for Connector {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        let mut producer = match self.producer.take() {
            Some(producer) => producer,
            None => {
                create_topic(client)?;
                Producer::init(shared, client, None)?
            }
        };
        let outcome = self.step(shared, client, &mut producer, random);
        self.producer = Some(producer);
        outcome
    }

    fn interval(&self, _shared: &Shared) -> Duration {
        Duration::from_millis(100)
    }
}
