//! A topic that remembers its committed records, and compares its table with them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use dohle_testkit::wait::{self, eventually};
use dohle_testkit::{http, requests};
use serde_json::{Value, json};

use crate::broker::Broker;
use crate::client::CLIENTS;
use crate::driver::Driver;
use crate::ensemble::{Cluster, Nodes as _};
use crate::scenarios::tiered::fixture::{Resource, TOPIC, alter};
use crate::table_scanner::{Catalog, Row, Table};
use crate::wire::{Blob, Incoming, Outgoing};
use crate::{paths, spoken};

pub const ENABLE: (&str, &str) = ("iceberg.enable", "true");
pub const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
pub const OPTIONS: &[&str] = &[
    "iceberg.cleanup.interval.ms=300",
    "auto.create.topics.enable=false",
    "log.retention.check.interval.ms=100",
    "log.cleaner.backoff.ms=100",
    "log.cleaner.dedupe.buffer.size=2097152",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
];

pub fn wait_for_text(part: &str, text: impl Fn() -> Result<String>) -> Result<()> {
    eventually(&format!("the output contains {part:?}"), || {
        let text = text()?;
        ensure!(text.contains(part), text);
        Ok(())
    })
}

/// A record for partition 0.
pub fn record(key: &str, value: Option<Blob>) -> Outgoing {
    Outgoing {
        partition: Some(0),
        key: Some(key.into()),
        value,
        headers: vec![
            ("via".to_owned(), Some("test".into())),
            ("via".to_owned(), None),
        ],
        timestamp: SystemTime::UNIX_EPOCH
            .elapsed()
            .ok()
            .map(|since| since.as_millis() as i64),
    }
}

/// An Avro value for the schema of `Topic::register_schema`.
pub fn avro(schema_id: u32, region: &str) -> Blob {
    Blob(
        [
            &[0],
            &schema_id.to_be_bytes()[..],
            &[2 * region.len() as u8],
            region.as_bytes(),
        ]
        .concat(),
    )
}

pub struct Topic {
    pub name: &'static str,
    pub table: &'static str,
    pub catalog: Catalog,
    pub driver: Driver,
    /// The records that must have reached the table.
    pub committed: Vec<Incoming>,
    pub is_upsert: bool,
    address: String,
    partitions: i32,
}

impl Topic {
    /// A topic with one partition.
    pub fn on(broker: &Broker, name: &'static str, options: &[(&str, &str)]) -> Result<Self> {
        Self::create(&broker.address, broker.http_address()?, name, 1, options)
    }

    pub fn create(
        address: &str,
        http: &str,
        name: &'static str,
        partitions: i32,
        options: &[(&str, &str)],
    ) -> Result<Self> {
        let mut configs = vec![json!({"name": "iceberg.commit.interval.ms", "value": "100"})];
        configs.extend(
            options
                .iter()
                .map(|(name, value)| json!({"name": name, "value": value})),
        );
        let topic = json!({"name": name, "num_partitions": partitions, "replication_factor": -1, "configs": configs});
        spoken::settled(
            address,
            "CreateTopics",
            7,
            &json!({"topics": [topic], "timeout_ms": 30_000}),
        )?;
        Ok(Self {
            name,
            table: name,
            catalog: Catalog::at(http),
            driver: start_driver(address)?,
            committed: Vec::new(),
            is_upsert: options.contains(&COMPACT),
            address: address.to_owned(),
            partitions,
        })
    }

    pub fn set(&self, options: &[(&str, &str)]) -> Result<()> {
        alter(
            &self.address,
            Resource {
                kind: TOPIC,
                name: self.name,
            },
            options,
        )
    }

    pub fn connect(&mut self, address: &str, http: &str) -> Result<()> {
        self.address = address.to_owned();
        self.catalog = Catalog::at(http);
        self.driver = start_driver(address)?;
        Ok(())
    }

    /// Connects to `survivor`, and waits until `failed` leads no partition. A request to a paused leader would time out.
    pub fn fail_over(&mut self, cluster: &Cluster, failed: u16, survivor: u16) -> Result<()> {
        self.connect(&cluster.address(survivor), &cluster.http(survivor))?;
        eventually("other brokers lead the partitions", || {
            let leaders = requests::leaders(&self.address, self.name, wait::SOON)?;
            ensure!(
                leaders
                    .iter()
                    .all(|(leader, _)| *leader > 0 && *leader != i32::from(failed)),
                "{leaders:?}"
            );
            Ok(())
        })
    }

    /// Returns when the committer has stopped.
    pub fn disable(&self) -> Result<()> {
        self.set(&[("iceberg.enable", "false")])?;
        let sample = format!("dohle_table_failing{{topic=\"{}\"}}", self.name);
        wait::soon("the committer stops", || {
            Ok(!self.catalog.send("GET /metrics")?.1.contains(&sample))
        })
    }

    /// Registers an Avro record with the string `region`, and returns its id.
    pub fn register_schema(&self) -> Result<u32> {
        let schema = json!({"type": "record", "name": "Order", "fields": [{"name": "region", "type": "string"}]});
        let request = format!("POST /subjects/{}-value/versions", self.name);
        let body = json!({"schema": schema.to_string()}).to_string();
        eventually("the registry accepts the schema", || {
            let (_, response) = http::call(
                &self.catalog.address,
                &request,
                &self.catalog.headers,
                &body,
                wait::SOON,
            )?;
            let id = serde_json::from_str::<Value>(&response)?["id"].as_u64();
            Ok(u32::try_from(id.context(response)?)?)
        })
    }

    /// Keys repeat after 11 records, and every seventh record is a tombstone.
    pub fn numbered(&self, numbers: Range<i32>) -> Vec<Outgoing> {
        let one = |number: i32| {
            let value = (number % 7 != 6).then(|| Blob(format!("value {number}").into_bytes()));
            Outgoing {
                partition: Some(number % self.partitions),
                ..record(&format!("key {}", number % 11), value)
            }
        };
        numbers.map(one).collect()
    }

    pub fn write(&mut self, numbers: Range<i32>) -> Result<()> {
        self.produce(self.numbered(numbers))
    }

    pub fn produce(&mut self, records: Vec<Outgoing>) -> Result<()> {
        let request = json!({"topic": self.name, "compression": "none", "idempotent": true, "records": records});
        let placed: Vec<(i32, i64)> = self.driver.get("produce", request, "placed")?;
        for (
            Outgoing {
                key,
                value,
                headers,
                timestamp,
                ..
            },
            (partition, offset),
        ) in records.into_iter().zip(placed)
        {
            let timestamp = timestamp.context("the record has no timestamp")?;
            self.committed.push(Incoming {
                partition,
                offset,
                timestamp,
                key,
                value,
                headers,
            });
        }
        Ok(())
    }

    /// Replaces `committed` with the first `count` records that a `read_committed` consumer receives from partition 0.
    pub fn consume(&mut self, count: usize) -> Result<()> {
        let request = json!({"topic": self.name, "partition": 0, "offset": 0, "count": count, "timeout_ms": 60_000, "committed": true});
        self.committed = self.driver.get("consume", request, "records")?;
        ensure!(
            self.committed.len() == count,
            "consumed {:?}",
            self.committed
        );
        Ok(())
    }

    pub fn load(&self) -> Result<Table> {
        self.catalog.load(self.table)
    }

    /// Waits until the table has exactly the committed records or, for upserts, the current record of each key.
    pub fn check(&self) -> Result<()> {
        let mut expected = self.committed.clone();
        if self.is_upsert {
            let mut current = BTreeMap::new();
            for record in expected {
                current.insert((record.partition, record.key.clone()), record);
            }
            expected = current
                .into_values()
                .filter(|record| record.value.is_some())
                .collect();
        }
        expected.sort_by_key(|record| (record.partition, record.offset));
        let outcome = eventually("the table has the topic's records", || {
            let rows = self.load()?.rows()?;
            for (row, record) in rows.iter().zip(&expected) {
                ensure!(is_row_of(row, record), "expected {record:?}, got {row:?}");
            }
            ensure!(
                rows.len() == expected.len(),
                "expected {} rows, got {}",
                expected.len(),
                rows.len()
            );
            Ok(())
        });
        outcome.with_context(|| {
            format!(
                "{}: {:?}",
                self.table,
                self.catalog
                    .status(self.name)
                    .map(|status| status.to_string())
            )
        })
    }

    /// Like `check`, for an append table in which offsets repeat after a takeover.
    pub fn check_unordered(&self) -> Result<()> {
        eventually("the table has the old and the new records", || {
            let rows = self.load()?.rows()?;
            let has_all = self
                .committed
                .iter()
                .all(|record| rows.iter().any(|row| is_row_of(row, record)));
            ensure!(has_all && rows.len() == self.committed.len(), "{rows:?}");
            Ok(())
        })
    }

    pub fn wait_for_status(&self, is_expected: &dyn Fn(&Value) -> bool) -> Result<Value> {
        eventually("the table has the expected status", || {
            let status = self.catalog.status(self.name)?;
            ensure!(is_expected(&status), "{status}");
            Ok(status)
        })
    }

    /// Waits for the error about a table that belongs to another topic or cluster.
    pub fn wait_for_ownership_error(&self) -> Result<()> {
        self.wait_for_status(&|status| {
            status["error"]
                .to_string()
                .contains("dohle tables take-over")
        })
        .map(drop)
    }
}

fn start_driver(address: &str) -> Result<Driver> {
    let client = CLIENTS.iter().find(|client| client.name == "rdkafka");
    client
        .context("no rdkafka client")?
        .new_driver(&paths::unique("tables"), address)
}

fn is_row_of(row: &Row, record: &Incoming) -> bool {
    match record.value.as_ref().map(|value| value.0.as_slice()) {
        // The magic byte, the schema id and the string's length.
        Some([0, _, _, _, _, _, region @ ..]) => {
            let is_decoded = row.columns.get("region").map(String::as_bytes) == Some(region);
            is_decoded
                && row.record
                    == Incoming {
                        value: None,
                        ..record.clone()
                    }
        }
        _ => row.record == *record && row.columns.is_empty(),
    }
}
