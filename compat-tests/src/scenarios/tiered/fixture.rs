//! A broker with a store, and a tiered topic with a predictable layout.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use dohle_testkit::wait;
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::client::CLIENTS;
use crate::driver::Driver;
use crate::object_stores::Store;
use crate::paths;
use crate::spoken::{self, ask, each, is_fine, number, settled};

/// The special timestamps of ListOffsets.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
pub const MAX_TIMESTAMP: i64 = -3;
pub const EARLIEST_LOCAL: i64 = -4;
pub const LATEST_TIERED: i64 = -5;
pub const EARLIEST_PENDING: i64 = -6;

/// Resources of IncrementalAlterConfigs.
pub const TOPIC: i8 = 2;
/// A resource that has configs.
#[derive(Clone, Copy)]
pub struct Resource<'a> {
    pub kind: i8,
    pub name: &'a str,
}

pub const ALL_BROKERS: Resource<'_> = Resource { kind: 4, name: "" };
pub const GROUP: i8 = 32;

pub const COPY_QUOTA: &str = "remote.log.manager.copy.max.bytes.per.second";
pub const KEEP_LOCAL: (&str, &str) = ("local.retention.bytes", "-2");
pub const RELEASE_LOCAL: (&str, &str) = ("local.retention.bytes", "1");
/// The size of a segment of `Topic::create`, which holds two records.
pub const SEGMENT_BYTES: u64 = 1340;
/// A topic of `Topic::create_large` closes its first segment, of 9 MB, after this many records.
pub const LARGE_SEGMENT_RECORDS: i64 = 18;

/// The number of segments in a page of a segment list.
const PAGE_SEGMENTS: usize = 256;
const BROKER_OPTIONS: [&str; 10] = [
    "log.deletion.grace.ms=0",
    "remote.log.manager.task.interval.ms=100",
    "remote.fetch.max.wait.ms=100",
    "log.retention.check.interval.ms=100",
    "log.segment.delete.delay.ms=100",
    "group.share.min.heartbeat.interval.ms=200",
    "group.share.heartbeat.interval.ms=200",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
];
/// The errors after which `Topic::read` retries.
const RETRIABLE: [&str; 3] = ["NONE", "NOT_LEADER_OR_FOLLOWER", "KAFKA_STORAGE_ERROR"];

/// Calls `start` with the broker options for `store`.
pub fn with_options<T>(store: &Store, start: impl FnOnce(&[&str]) -> Result<T>) -> Result<T> {
    let options = store.broker_options().into_iter();
    let options: Vec<String> = options
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let mut all = BROKER_OPTIONS.to_vec();
    all.extend(options.iter().map(String::as_str));
    start(&all)
}

/// Polls until `actual` returns `expected`.
pub fn wait_for<T: PartialEq + Debug>(
    what: &str,
    expected: T,
    mut actual: impl FnMut() -> Result<T>,
) -> Result<()> {
    poll_equal(what, expected, &mut actual)
}

/// Compiled once for each result type, not for each caller.
fn poll_equal<T: PartialEq + Debug>(
    what: &str,
    expected: T,
    actual: &mut dyn FnMut() -> Result<T>,
) -> Result<()> {
    let mut last = None;
    let outcome = wait::soon(what, || Ok(*last.insert(actual()?) == expected));
    outcome.with_context(|| format!("expected {expected:?}, last saw {last:?}"))
}

/// Sets options in one request, and returns the result for the resource.
pub fn try_alter(
    at: &str,
    Resource { kind, name }: Resource<'_>,
    options: &[(&str, &str)],
) -> Result<Value> {
    let configs: Vec<Value> = options
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}))
        .collect();
    let resource = json!({"resource_type": kind, "resource_name": name, "configs": configs});
    let request = json!({"resources": [resource]});
    Ok(ask(at, "IncrementalAlterConfigs", 1, &request)?["responses"][0].take())
}

pub fn alter(at: &str, resource: Resource<'_>, options: &[(&str, &str)]) -> Result<()> {
    let result = try_alter(at, resource, options)?;
    ensure!(is_fine(&result), "{options:?}: {result}");
    Ok(())
}

/// The sum of the samples that start with `prefix`.
pub fn metric(metrics: &str, prefix: &str) -> f64 {
    let samples = metrics.lines().filter(|line| line.starts_with(prefix));
    samples
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

/// The id of a new idempotent producer.
pub fn new_producer(at: &str) -> Result<Value> {
    let request = json!({"transactional_id": null, "transaction_timeout_ms": 60_000});
    Ok(settled(at, "InitProducerId", 4, &request)?["producer_id"].take())
}

/// A topic with one partition. Each record is a batch, and its value is its padded offset. Only the active segment stays local.
#[derive(Clone)]
pub struct Topic {
    /// The broker that gets the requests.
    pub at: String,
    pub name: String,
    pub value_bytes: usize,
}

impl Topic {
    pub fn create(at: &str, name: &str, on: &[u16], overrides: &[(&str, &str)]) -> Result<Self> {
        let mut options = vec![
            ("remote.storage.enable", "true"),
            ("internal.segment.bytes", "1500"),
            RELEASE_LOCAL,
        ];
        options.retain(|(name, _)| overrides.iter().all(|(other, _)| other != name));
        options.extend(overrides);
        spoken::create(at, name, on, &options)?;
        spoken::end(at, name)?;
        Ok(Self {
            at: at.to_owned(),
            name: name.to_owned(),
            value_bytes: 600,
        })
    }

    /// The segments of this topic are uploaded in two parts.
    pub fn create_large(at: &str, on: &[u16]) -> Result<Self> {
        let options = [("internal.segment.bytes", "9250000")];
        Ok(Self {
            value_bytes: 500_000,
            ..Self::create(at, "large", on, &options)?
        })
    }

    pub fn via(&self, at: String) -> Self {
        Self { at, ..self.clone() }
    }

    pub fn value(&self, offset: i64) -> String {
        let digits = offset.to_string();
        "0".repeat(self.value_bytes - digits.len()) + &digits
    }

    pub fn try_set(&self, options: &[(&str, &str)]) -> Result<Value> {
        try_alter(
            &self.at,
            Resource {
                kind: TOPIC,
                name: &self.name,
            },
            options,
        )
    }

    pub fn set(&self, options: &[(&str, &str)]) -> Result<()> {
        alter(
            &self.at,
            Resource {
                kind: TOPIC,
                name: &self.name,
            },
            options,
        )
    }

    fn produce(&self, batch: &Value) -> Result<Value> {
        let data = json!([{"name": self.name, "partition_data": [{"records": batch}]}]);
        let request = json!({"acks": -1, "timeout_ms": 30_000, "topic_data": data});
        let mut response = ask(&self.at, "Produce", 9, &request)?;
        Ok(response["responses"][0]["partition_responses"][0].take())
    }

    /// Sends the record for `offset` once, and returns the partition's result.
    pub fn produce_as(&self, producer: &Value, sequence: i64, offset: i64) -> Result<Value> {
        let records = json!([{"value": self.value(offset), "timestamp": "now"}]);
        self.produce(
            &json!({"producer_id": producer, "base_sequence": sequence, "records": records}),
        )
    }

    pub fn write(&self, offsets: Range<i64>) -> Result<()> {
        self.write_at(offsets, &json!("now"))
    }

    /// `timestamp` is a number, or a string such as `now-1000`.
    pub fn write_at(&self, offsets: Range<i64>, timestamp: &Value) -> Result<()> {
        for offset in offsets {
            let record = json!({"value": self.value(offset), "timestamp": timestamp});
            // A leader pauses while it reconciles its log with the tier, and after its lease has expired. It then stores nothing.
            let result = wait::until("the leader accepts the record", wait::SOON, || {
                let result = self.produce(&json!({"records": [record]}))?;
                Ok((result["error_code"] != "NOT_LEADER_OR_FOLLOWER").then_some(result))
            })?;
            ensure!(is_stored_at(&result, offset), "offset {offset}: {result}");
        }
        Ok(())
    }

    /// Writes an even number of records, and waits until only the last two are local.
    pub fn write_and_offload(&self, offsets: Range<i64>) -> Result<()> {
        let local_start = offsets.end - 2;
        self.write(offsets)?;
        self.wait_for_offset(EARLIEST_LOCAL, local_start)
    }

    /// Sends one fetch, and returns the partition's result.
    pub fn fetch(&self, offset: i64) -> Result<Value> {
        let partitions = json!([{"fetch_offset": offset, "partition_max_bytes": 1 << 20}]);
        let topics = json!([{"topic": self.name, "partitions": partitions}]);
        let request = json!({"max_wait_ms": 100, "min_bytes": 1, "topics": topics});
        Ok(ask(&self.at, "Fetch", 11, &request)?["responses"][0]["partitions"][0].take())
    }

    /// Checks every record. Fails on any error that would make a consumer stop or reset its offset.
    pub fn read(&self, offsets: Range<i64>) -> Result<()> {
        let mut next = offsets.start;
        while next < offsets.end {
            let what = format!("{} returns offset {next}", self.name);
            let result = wait::until(&what, wait::SOON, || {
                let result = self.fetch(next)?;
                let is_retriable = RETRIABLE.iter().any(|code| result["error_code"] == *code);
                ensure!(is_retriable, "offset {next}: {result}");
                Ok(result["records"].is_array().then_some(result))
            })?;
            for batch in each(&result["records"]).filter(|batch| batch.is_object()) {
                let offset = number(&batch["base_offset"]);
                ensure!(offset == next, "expected offset {next}, got {offset}");
                let is_intact = batch["records"][0]["value"] == self.value(offset);
                ensure!(is_intact, "offset {offset} has the wrong value");
                next += 1;
            }
        }
        Ok(())
    }

    /// Fetches until the broker returns `code`. Until then, responses must be empty.
    pub fn wait_for_fetch_error(&self, offset: i64, code: &str) -> Result<()> {
        wait::until(code, wait::SOON, || match self.fetch(offset)? {
            result if result["error_code"] == code => Ok(Some(())),
            result if is_fine(&result) && !result["records"].is_array() => Ok(None),
            result => bail!("offset {offset}: expected {code}, got {result}"),
        })
    }

    /// Sends one ListOffsets request, and returns the partition's result.
    pub fn list_offset(&self, timestamp: i64, timeout_ms: i32) -> Result<Value> {
        let topics = json!([{"name": self.name, "partitions": [{"timestamp": timestamp}]}]);
        let request = json!({"replica_id": -1, "timeout_ms": timeout_ms, "topics": topics});
        Ok(ask(&self.at, "ListOffsets", 11, &request)?["topics"][0]["partitions"][0].take())
    }

    /// Returns -1 if there is no such offset.
    pub fn offset(&self, timestamp: i64) -> Result<i64> {
        spoken::end(&self.at, &self.name)?;
        let result = self.list_offset(timestamp, 30_000)?;
        ensure!(is_fine(&result), "timestamp {timestamp}: {result}");
        Ok(result["offset"].as_i64().unwrap_or(-1))
    }

    pub fn expect_offset(&self, timestamp: i64, expected: i64) -> Result<()> {
        let (name, actual) = (&self.name, self.offset(timestamp)?);
        ensure!(
            actual == expected,
            "{name}, timestamp {timestamp}: expected offset {expected}, got {actual}"
        );
        Ok(())
    }

    pub fn wait_for_offset(&self, timestamp: i64, expected: i64) -> Result<()> {
        let what = format!("the offset of {} for timestamp {timestamp}", self.name);
        wait_for(&what, expected, || self.offset(timestamp))
    }

    pub fn delete_records(&self, before: i64) -> Result<()> {
        let topics = json!([{"name": self.name, "partitions": [{"offset": before}]}]);
        let request = json!({"topics": topics, "timeout_ms": 30_000});
        let response = settled(&self.at, "DeleteRecords", 2, &request)?;
        let low_watermark = number(&response["topics"][0]["partitions"][0]["low_watermark"]);
        ensure!(low_watermark == before, "{response}");
        Ok(())
    }

    /// The base offsets and sizes of a replica's segment files, in order.
    pub fn local_segments(&self, data_dir: &Path) -> Result<Vec<(i64, u64)>> {
        let entries = fs::read_dir(data_dir.join(format!("{}-0", self.name)))?;
        let segments = entries.flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let base_offset = name.strip_suffix(".log")?.parse().ok()?;
            Some((base_offset, entry.metadata().ok()?.len()))
        });
        let mut segments: Vec<(i64, u64)> = segments.collect();
        segments.sort_unstable();
        Ok(segments)
    }

    /// The keys of the objects of all topics that have had this name, in order.
    pub fn keys(&self, store: &Store) -> Result<Vec<String>> {
        let prefix = format!("{}-", self.name);
        let is_own = |key: &String| {
            let directory = key.split('/').nth(1);
            directory.is_some_and(|name| name.starts_with(&prefix))
        };
        let keys = store.objects()?.into_iter().map(|(key, _)| key);
        Ok(keys.filter(is_own).collect())
    }

    /// The key of the records of the remote segment that starts at `offset`.
    pub fn segment_key(&self, store: &Store, offset: i64) -> Result<String> {
        let start = format!("/{offset:020}-");
        let mut keys = self.keys(store)?.into_iter();
        keys.find(|key| key.contains(&start) && key.ends_with(".log"))
            .with_context(|| format!("no remote segment starts at {offset}"))
    }

    /// Waits until the store has three objects for each of `segments()` segments, at most one list, and nothing else but the lists of previous owners.
    pub fn wait_for_objects(
        &self,
        store: &Store,
        segments: impl Fn() -> Result<usize>,
    ) -> Result<()> {
        let (mut keys, mut expected) = (Vec::<String>::new(), 0usize);
        let outcome = wait::soon("no orphaned object remains", || {
            (keys, expected) = (self.keys(store)?, segments()?);
            keys.retain(|key| !key.contains("/previous-"));
            let (lists, others): (Vec<&String>, Vec<&String>) =
                keys.iter().partition(|key| key.contains("/list-"));
            let stems: BTreeSet<&str> = others
                .iter()
                .filter_map(|key| Some(key.rsplit_once('.')?.0))
                .collect();
            let roots = lists.iter().filter(|key| key.contains(".root")).count();
            let is_exact = stems.len() == expected && others.len() == 3 * expected;
            let is_finished = !keys.iter().any(|key| key.ends_with(".upload"));
            // Each object of a segment list is stored twice.
            let is_one_list =
                roots <= 2 && lists.len() - roots <= 2 * expected.div_ceil(PAGE_SEGMENTS);
            Ok(is_exact && is_finished && is_one_list)
        });
        outcome.with_context(|| format!("expected {expected} segments, found {keys:#?}"))
    }
}

pub fn is_stored_at(result: &Value, offset: i64) -> bool {
    is_fine(result) && number(&result["base_offset"]) == offset
}

/// One broker and its store. The broker is declared first, so that it stops first.
pub struct Single {
    pub broker: Broker,
    pub store: Store,
}

impl Single {
    pub fn start(store: Store) -> Result<Self> {
        let broker = with_options(&store, Broker::start)?;
        Ok(Self { broker, store })
    }

    pub fn on_folder() -> Result<Self> {
        Self::start(Store::folder()?)
    }

    pub fn topic(&self, name: &str, overrides: &[(&str, &str)]) -> Result<Topic> {
        Topic::create(&self.broker.address, name, &[1], overrides)
    }

    pub fn driver(&self, client: &str) -> Result<Driver> {
        let found = CLIENTS.iter().find(|one| one.name == client);
        let found = found.with_context(|| format!("unknown client {client}"))?;
        found.new_driver(&paths::unique("tiered"), &self.broker.address)
    }

    /// Offloads a segment of a new topic. Once that is done, all uploads that were due before the call have been attempted.
    pub fn wait_for_a_round(&self) -> Result<()> {
        self.topic(&paths::unique("witness"), &[])?
            .write_and_offload(0..4)
    }

    pub fn wait_for_segments(&self, topic: &Topic, count: usize) -> Result<()> {
        topic.wait_for_objects(&self.store, || Ok(count))
    }

    pub fn wait_for_log(&self, text: &str) -> Result<()> {
        wait_for(&format!("the log contains {text:?}"), true, || {
            Ok(fs::read_to_string(self.broker.log())?.contains(text))
        })
    }
}
