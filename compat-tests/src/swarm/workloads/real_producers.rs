//! Long-lived idempotent producers of real client libraries, with their own retries, pipelining and leader epochs.
//!
//! They retry indefinitely. A delivery error, a reordering, or a stall on a healthy cluster fails the run.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dohle_testkit::wait;
use rand::{RngExt as _, rngs::StdRng};
use rdkafka::client::ClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::message::{DeliveryResult, Header, Message as _, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};
use serde::Serialize;
use serde_json::json;

use super::{Shared, Workload};
use crate::driver::LineProcess;
use crate::ensemble::Nodes as _;
use crate::swarm::client::Client;
use crate::swarm::model::{Violation, Write};
use crate::swarm::plan::Feature;
use crate::swarm::topics::{ID_HEADER, PLAIN};
use crate::swarm::{lock, now_ms};
use crate::wire::Blob;
use crate::{paths, prepare};

pub const FEATURES: [Feature; 4] = [
    Feature::Librdkafka,
    Feature::OldLibrdkafka,
    Feature::JavaProducer,
    Feature::FranzGo,
];

#[derive(Serialize)]
struct Record {
    id: u64,
    partition: i32,
    value: Blob,
}

/// A record's id, its offset, and the error. The offset is negative if the client does not know it.
type Report = (u64, i64, Option<String>);

#[derive(Default)]
struct Reports(Mutex<Vec<Report>>);

impl ClientContext for Reports {}

impl ProducerContext for Reports {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, id: usize) {
        lock(&self.0).push(match result {
            Ok(message) => (id as u64, message.offset(), None),
            Err((error, _)) => (id as u64, -1, Some(error.to_string())),
        });
    }
}

/// Installs the client of a feature, and returns its command. The current librdkafka is linked into this process instead.
pub fn command(feature: Feature) -> Result<Option<Command>> {
    let mut command;
    match feature {
        Feature::JavaProducer => {
            command = prepare::jvm(&prepare::java("java-4.4.0", "java", "4.4.0")?, "128m");
            command.arg("dohle.compat.SwarmProducer");
        }
        Feature::OldLibrdkafka => {
            // This old client has no wheel for a current Python.
            command = Command::new(prepare::python_of(
                "/usr/bin/python3",
                "python-old-confluent",
                "requirements-old-confluent.txt",
            )?);
            command.arg(paths::client_source("python").join("swarm_producer.py"));
        }
        Feature::FranzGo => command = Command::new(prepare::go()?.join("swarm-producer")),
        _ => return Ok(None),
    }
    Ok(Some(command))
}

enum Library {
    Linked(ThreadedProducer<Reports>),
    /// Reads a JSON list of records per line, responds at once with the new reports, and exits at the end of its input.
    Process(LineProcess),
}

impl Library {
    fn start(feature: Feature, shared: &Shared, random: &mut StdRng) -> Result<Self> {
        let (bootstrap, id) = (
            shared.cluster.bootstrap().join(","),
            shared.cluster.zoned_client(random).id,
        );
        let mut options = BTreeMap::from([
            ("bootstrap.servers", bootstrap.as_str()),
            ("client.id", &id),
            ("enable.idempotence", "true"),
            (
                "compression.type",
                ["none", "lz4", "zstd"][random.random_range(0..3)],
            ),
            ("linger.ms", ["0", "1", "5"][random.random_range(0..3)]),
            ("delivery.timeout.ms", "3600000"),
            ("request.timeout.ms", "8000"),
            ("reconnect.backoff.max.ms", "500"),
        ]);
        match feature {
            Feature::JavaProducer => options.extend([("max.block.ms", "100000")]),
            _ => options.extend([("socket.timeout.ms", "10000"), ("log_level", "2")]),
        }
        if let Some(mut command) = command(feature)? {
            command.args([PLAIN, ID_HEADER, &json!(options).to_string()]);
            let name = format!("swarm-{}-{}", shared.cluster.plan.seed, feature.name());
            return LineProcess::start(&name, command).map(Self::Process);
        }
        let config: ClientConfig = options
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        Ok(Self::Linked(
            config.create_with_context(Reports::default())?,
        ))
    }

    fn exchange(&mut self, records: &[Record]) -> Result<Vec<Report>> {
        let producer = match self {
            Self::Process(process) => {
                return Ok(serde_json::from_str(&process.ask(&json!(records))?)?);
            }
            Self::Linked(producer) => producer,
        };
        if let Some((_, error)) = producer.client().fatal_error() {
            bail!(error);
        }
        for record in records {
            let header = Header {
                key: ID_HEADER,
                value: Some(&record.id.to_be_bytes()),
            };
            let message = BaseRecord::<(), _, _>::with_opaque_to(PLAIN, record.id as usize)
                .partition(record.partition)
                .payload(&record.value.0)
                .headers(OwnedHeaders::new().insert(header));
            producer.send(message).map_err(|(error, _)| error)?;
        }
        Ok(std::mem::take(&mut lock(&producer.context().0)))
    }
}

pub struct RealProducer {
    feature: Feature,
    /// The client, and the generation in which it started.
    library: Option<(u64, Library)>,
}

impl RealProducer {
    pub fn new(feature: Feature) -> Self {
        Self {
            feature,
            library: None,
        }
    }
}

fn new_record(shared: &Shared, partition: i32) -> Result<Record> {
    let (topic, mut model) = (
        shared.topic(PLAIN).context("no such topic")?,
        shared.model(),
    );
    let id = model.new_id();
    let write = Write {
        key: None,
        is_tombstone: false,
        timestamp_ms: now_ms(),
        transaction: None,
        sent: Instant::now(),
        acknowledged: None,
    };
    model.partition((PLAIN, partition)).writes.insert(id, write);
    Ok(Record {
        id,
        partition,
        value: Blob(topic.value(id)),
    })
}

fn is_healthy(shared: &Shared) -> bool {
    let cluster = &shared.cluster;
    (1..=cluster.nodes()).all(|node| cluster.http_get(node, "/health/in-sync").is_ok())
}

impl Workload for RealProducer {
    /// Sends several batches to one partition without waiting, and then waits for all of them.
    fn operate(&mut self, shared: &Shared, _: &mut Client, random: &mut StdRng) -> Result<()> {
        let current = || shared.generation.load(Ordering::Relaxed);
        let (generation, mut library) = match self
            .library
            .take()
            .filter(|(generation, _)| *generation == current())
        {
            Some(library) => library,
            None => (current(), Library::start(self.feature, shared, random)?),
        };
        let partition =
            random.random_range(0..shared.topic(PLAIN).context("no such topic")?.partitions);
        let violation = |kind, detail: String| {
            Violation::new(
                kind,
                format!("{}, partition {partition}: {detail}", self.feature.name()),
            )
        };
        let (count, mut sent, mut offsets) = (random.random_range(1..=6), 0, BTreeMap::new());
        let (mut last_look, mut healthy_since) = (Instant::now(), Instant::now());
        while offsets.len() < count {
            let record = (sent < count)
                .then(|| new_record(shared, partition))
                .transpose()?;
            sent += 1;
            let reports = library.exchange(record.as_slice());
            ensure!(
                generation == current() && !shared.is_finished.load(Ordering::Relaxed),
                "the client is stopped"
            );
            for (id, offset, error) in
                reports.map_err(|error| violation("client failed", format!("{error:#}")))?
            {
                if let Some(error) = error {
                    bail!(violation("client failed", error));
                }
                offsets.insert(id, offset);
                if offset >= 0 {
                    shared
                        .model()
                        .acknowledge((PLAIN, partition), id, offset, Instant::now())?;
                }
            }
            sleep(Duration::from_millis(if sent < count { 1 } else { 20 }));
            if last_look.elapsed() > Duration::from_secs(2) {
                if !is_healthy(shared) {
                    // A step that pauses the workloads during its fault would wait for these records forever.
                    ensure!(
                        !shared.is_pausing.load(Ordering::Relaxed),
                        "the client is stopped"
                    );
                    healthy_since = Instant::now();
                }
                ensure!(
                    healthy_since.elapsed() < wait::SOON,
                    violation(
                        "client stalled",
                        format!("{} of {count} records are delivered", offsets.len())
                    )
                );
                last_look = Instant::now();
            }
        }
        ensure!(
            offsets.values().filter(|offset| **offset >= 0).is_sorted(),
            violation("records reordered", format!("{offsets:?}"))
        );
        self.library = Some((generation, library));
        Ok(())
    }

    fn interval(&self, shared: &Shared) -> Duration {
        Duration::from_millis(if shared.is_busy.load(Ordering::Relaxed) {
            0
        } else {
            150
        })
    }
}
