//! Brokers 1, 2 and 3 in the zones a, b and c. Broker 1 leads every partition, so broker 2 is the proxy of the clients in zone b.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use conformance::script::Line;
use dohle_testkit::ports::free_port;
use dohle_testkit::wait;
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::object_stores::Store;
use crate::object_stores::proxy::Proxy;
use crate::our_log;
use crate::scenarios::tiered::fixture::{ALL_BROKERS, alter, is_stored_at, metric, wait_for};
use crate::spoken::{self, each, number, settled};

pub const LEADER: usize = 1;
pub const PROXY: usize = 2;
pub const BROKERS: [usize; 3] = [1, 2, 3];
pub const CLIENT_ID: &str = "orders,zone=b";
pub const TRANSPORT: &str = "replication.transport";

pub const PUTS: &str = "dohle_zone_bucket_requests_total{operation=\"put\"}";
pub const GETS: &str = "dohle_zone_bucket_requests_total{operation=\"get\"}";
pub const DELETES: &str = "dohle_zone_bucket_requests_total{operation=\"delete\"}";
/// The bytes that the proxy has received from its clients.
pub const PRODUCED: &str = "dohle_zone_bytes_total{purpose=\"produce\",from=\"b\",to=\"b\"}";
pub const FALLBACKS: &str = "dohle_zone_fallback_bytes_total";

/// Keeps a broker on an overloaded machine from being fenced.
pub const LONG_SESSIONS: &str = "broker.session.timeout.ms=15000";
/// The produce timeout of some clients is 10 seconds, which must be at least twice the interval plus this timeout.
pub const TIMEOUT_FOR_CLIENTS: &str = "zone.bucket.timeout.ms=4900";
/// Produce timeouts that are long enough, and too short, for the bucket timeout in `OPTIONS`.
pub const LONG_TIMEOUT_MS: i32 = 60_000;
pub const SHORT_TIMEOUT_MS: i32 = 30_000;
pub const VALUE_BYTES: usize = 10_000;

const OPTIONS: &str = "zone.bucket.interval.ms=10 zone.bucket.timeout.ms=20000 zone.bucket.min.bytes.per.second=0
    ensemble.secret=the-secret-of-the-zone-tests auto.leader.rebalance.enable=false min.insync.replicas=2
    inter.broker.listener.name=REPLICATION listener.security.protocol.map=PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT
    offsets.topic.num.partitions=1 transaction.state.log.num.partitions=1 share.coordinator.state.topic.num.partitions=1
    group.share.min.heartbeat.interval.ms=200 group.share.heartbeat.interval.ms=200";

pub type Check = fn(&Zones) -> Result<()>;

/// The brokers are declared first, so that they stop first.
pub struct Zones {
    brokers: Vec<Broker>,
    /// These relays count the bytes of the inter-broker listeners, independently of the brokers' metrics.
    relays: Vec<Proxy>,
    pub store: Store,
}

impl Zones {
    pub fn start(store: Store, overrides: &[&str]) -> Result<Self> {
        let voters = BROKERS
            .iter()
            .map(|id| Ok(format!("{id}@127.0.0.1:{}", free_port()?)));
        let voters = voters.collect::<Result<Vec<_>>>()?.join(",");
        let options: Vec<&str> = OPTIONS
            .split_whitespace()
            .chain(overrides.iter().copied())
            .collect();
        let (mut brokers, mut relays) = (Vec::new(), Vec::new());
        for (id, zone) in BROKERS.into_iter().zip(["a", "b", "c"]) {
            let (mut broker, port) = (Broker::unstarted(&options)?, free_port()?);
            let relay = Proxy::start(port)?;
            let listeners = format!(
                "listeners=PLAINTEXT://{},REPLICATION://127.0.0.1",
                broker.address
            );
            broker.set(&format!("{listeners}:{port}"));
            broker.set(&format!("advertised.{listeners}:{}", relay.port));
            broker.set(&format!("node.id={id}"));
            broker.set(&format!("broker.rack={zone}"));
            broker.set(&format!("ensemble.voters={voters}"));
            for (name, value) in store.broker_options() {
                // Tiered storage stays off, so all of the store's traffic and objects belong to the transport.
                match name.as_str() {
                    "remote.log.storage.system.enable" => {}
                    "remote.log.storage.url" => broker.set(&format!("zone.bucket.url={value}")),
                    _ => broker.set(&format!("{name}={value}")),
                }
            }
            broker.spawn()?;
            brokers.push(broker);
            relays.push(relay);
        }
        for broker in &mut brokers {
            wait_for("the broker is ready", true, || {
                ensure!(
                    !broker.has_ended()?,
                    "the broker exited; see {}",
                    broker.log().display()
                );
                Ok(broker.http_get("/health/ready").is_ok())
            })?;
        }
        Ok(Self {
            brokers,
            relays,
            store,
        })
    }

    pub fn check(&self, checks: &[(&'static str, Check)]) -> Result<()> {
        checks
            .iter()
            .try_for_each(|(name, check)| check(self).context(*name))
    }

    pub fn broker(&self, id: usize) -> &Broker {
        &self.brokers[id - 1]
    }

    pub fn broker_mut(&mut self, id: usize) -> &mut Broker {
        &mut self.brokers[id - 1]
    }

    pub fn address(&self, id: usize) -> &str {
        &self.broker(id).address
    }

    pub fn connect(&self, id: usize, client_id: &'static str) -> Result<Line> {
        Ok(spoken::line(self.address(id))?.with_client_id(client_id))
    }

    pub fn configure(&self, name: &str, value: &str) -> Result<()> {
        alter(self.address(PROXY), ALL_BROKERS, &[(name, value)])
    }

    /// Creates a topic that uses the bucket, and waits until every broker names the proxy.
    pub fn create(&self, name: &str, partitions: i32, options: &[(&str, &str)]) -> Result<Writer> {
        let mut configs = vec![json!({"name": TRANSPORT, "value": "bucket"})];
        configs.extend(
            options
                .iter()
                .map(|(name, value)| json!({"name": name, "value": value})),
        );
        let assignments: Vec<Value> = (0..partitions)
            .map(|index| json!({"partition_index": index, "broker_ids": BROKERS}))
            .collect();
        let topic = json!({
            "name": name, "num_partitions": -1, "replication_factor": -1,
            "assignments": assignments, "configs": configs,
        });
        settled(
            self.address(LEADER),
            "CreateTopics",
            7,
            &json!({"topics": [topic]}),
        )?;
        spoken::shown(self.address(PROXY), name, |state| state.in_sync == 3)?;
        self.wait_for_leader(name, CLIENT_ID, PROXY)?;
        spoken::end(self.address(LEADER), name)?;
        Ok(Writer {
            topic: name.to_owned(),
            line: self.connect(PROXY, CLIENT_ID)?,
            sent: 0,
            acknowledged: 0,
        })
    }

    /// Waits until every broker reports `expected` to this client as the leader of the first partition.
    pub fn wait_for_leader(
        &self,
        topic: &str,
        client_id: &'static str,
        expected: usize,
    ) -> Result<()> {
        let request = json!({"topics": [{"name": topic}], "allow_auto_topic_creation": false});
        BROKERS.into_iter().try_for_each(|id| {
            let what = format!("the leader of {topic} for {client_id} on broker {id}");
            wait_for(&what, expected as i64, || {
                let response = self.connect(id, client_id)?.ask("Metadata", 12, &request)?;
                Ok(number(&response["topics"][0]["partitions"][0]["leader_id"]))
            })
        })
    }

    /// The sum of a broker's samples that start with `prefix`.
    pub fn count(&self, id: usize, prefix: &str) -> Result<u64> {
        Ok(metric(&self.broker(id).http_get("/metrics")?, prefix) as u64)
    }

    pub fn total(&self, prefix: &str) -> Result<u64> {
        BROKERS.into_iter().map(|id| self.count(id, prefix)).sum()
    }

    /// Repeats `action` until a counter of the proxy has increased.
    pub fn repeat_until_counted(
        &self,
        prefix: &str,
        mut action: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let before = self.count(PROXY, prefix)?;
        wait_for(&format!("{prefix} increases"), true, || {
            action()?;
            Ok(self.count(PROXY, prefix)? > before)
        })
    }

    pub fn bytes_between_brokers(&self) -> u64 {
        let counts = self.relays.iter().map(Proxy::counts);
        counts
            .map(|counts| counts.uploaded_bytes + counts.downloaded_bytes)
            .sum()
    }

    pub fn wait_for_empty_store(&self) -> Result<()> {
        wait_for("all objects are deleted", Vec::new(), || {
            self.store.objects()
        })
    }

    /// Waits until the replicas' segment files are equal byte for byte. The producers must be idle.
    pub fn compare_replicas(&self, topic: &str, partition: i32) -> Result<()> {
        let name = format!("{topic}-{partition}");
        let read = |broker: &Broker| -> Result<Vec<u8>> {
            broker.wait_for_segment_files()?;
            let mut bytes = Vec::new();
            for file in our_log::files(&broker.data_dir().join(&name), ".log")? {
                bytes.append(&mut fs::read(file)?);
            }
            Ok(bytes)
        };
        wait::soon(&format!("the replicas of {name} are equal"), || {
            let logs = self.brokers.iter().map(read).collect::<Result<Vec<_>>>()?;
            Ok(logs.iter().all(|log| !log.is_empty() && *log == logs[0]))
        })
    }
}

pub fn fallbacks(reason: &str) -> String {
    format!("{FALLBACKS}{{reason=\"{reason}\"}}")
}

/// The value of a `Writer`'s record.
pub fn value(offset: i64) -> String {
    format!("{offset:-<VALUE_BYTES$}")
}

pub fn produce_request(topic: &str, value: String, timeout_ms: i32) -> Value {
    let mut request = spoken::produce(topic, -1, &[value]);
    request["timeout_ms"] = json!(timeout_ms);
    request
}

pub fn produce_result(mut response: Value) -> Value {
    response["responses"][0]["partition_responses"][0].take()
}

/// Fetches the first partition, and returns its result. An `epoch` of -1 is not checked.
pub fn fetch(line: &mut Line, version: i16, topic: &str, offset: i64, epoch: i64) -> Result<Value> {
    let mut partition = json!({"fetch_offset": offset, "partition_max_bytes": 1 << 24});
    if epoch >= 0 {
        partition["current_leader_epoch"] = json!(epoch);
    }
    let request = json!({"topics": [{"topic": topic, "partitions": [partition]}]});
    Ok(line.ask("Fetch", version, &request)?["responses"][0]["partitions"][0].take())
}

/// A producer at the proxy that neither retries nor uses sequence numbers, so that nothing hides an error or a reordering.
pub struct Writer {
    pub topic: String,
    pub line: Line,
    sent: i64,
    acknowledged: i64,
}

impl Writer {
    pub fn send(&mut self, timeout_ms: i32) -> Result<()> {
        let request = produce_request(&self.topic, value(self.sent), timeout_ms);
        self.sent += 1;
        Ok(self.line.send("Produce", 9, &request)?)
    }

    /// Checks that all records were appended in the order in which they were sent.
    pub fn flush(&mut self) -> Result<()> {
        for offset in self.acknowledged..self.sent {
            let result = produce_result(self.line.receive()?);
            ensure!(is_stored_at(&result, offset), "record {offset}: {result}");
        }
        self.acknowledged = self.sent;
        Ok(())
    }

    /// Pipelines `count` requests, and waits for the responses.
    pub fn write(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| self.send(LONG_TIMEOUT_MS))?;
        self.flush()
    }

    /// Checks that the proxy returns exactly the records that were sent.
    pub fn read_back(&mut self, fetch_version: i16) -> Result<()> {
        let mut next = 0;
        wait_for("the number of fetched records", self.sent, || {
            let result = fetch(&mut self.line, fetch_version, &self.topic, next, -1)?;
            ensure!(spoken::is_fine(&result), "Fetch v{fetch_version}: {result}");
            for record in each(&result["records"]).flat_map(|batch| each(&batch["records"])) {
                ensure!(
                    record["value"] == value(next),
                    "wrong value at offset {next}"
                );
                next += 1;
            }
            Ok(next)
        })
    }
}
