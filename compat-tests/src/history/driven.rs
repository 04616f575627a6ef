//! A producer that runs in another language's driver. It sends a few records at a time and waits for their acknowledgment. Any error
//! fails the run, because the outcome of those records is unknown.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

use super::Topic;
use super::load::Reports;
use super::record::{Place, Record, Stamp, value};
use crate::client::Client;
use crate::wire::{Blob, Outgoing};

/// The maximum number of records per `produce` call.
const HELPING: u64 = 20;
const PAUSE: Duration = Duration::from_millis(20);

pub struct Driven {
    pub id: u32,
    pub client: &'static Client,
    pub address: String,
    pub seed: u64,
}

impl Driven {
    /// Produces until `stop`, to topics that are not compacted.
    pub fn run(
        &self,
        topics: &[Topic],
        reports: &Reports,
        stop: &AtomicBool,
    ) -> Result<BTreeMap<Place, u64>> {
        let name = format!("history-{}", self.client.name);
        let mut driver = self.client.new_driver(&name, &self.address)?;
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut sent = BTreeMap::new();
        let all = topics.iter().enumerate();
        let topics: Vec<_> = all.filter(|(_, topic)| !topic.compacted).collect();
        while !stop.load(Ordering::Relaxed) {
            let (at, topic) = topics[random.random_range(0..topics.len())];
            let place = (at, random.random_range(0..topic.partitions));
            let next = sent.entry(place).or_default();
            let numbers = *next..*next + random.random_range(1..=HELPING);
            *next = numbers.end;
            let records: Vec<Record> = numbers.map(|number| self.record(number)).collect();
            let values = records.iter().map(|record| Outgoing {
                partition: Some(place.1),
                key: None,
                value: Some(Blob(value(place, *record, topic.filler))),
                headers: Vec::new(),
                timestamp: None,
            });
            let values: Vec<_> = values.collect();
            // Use Kafka's default delivery timeout, because a single request to an unreachable broker takes 20 s.
            let request = json!({
                "topic": topic.name, "compression": "lz4", "idempotent": true, "delivery_ms": 120_000,
                "records": values,
            });
            let placed: Result<Vec<(i32, i64)>> = driver.get("produce", request, "placed");
            match placed {
                Ok(placed) => {
                    for (record, (_, offset)) in records.into_iter().zip(placed) {
                        reports.acked(place, record, Some(offset));
                    }
                }
                Err(error) => {
                    let first = records.first().context("no record")?;
                    reports.failed(format!("{}, {first:?}: {error:#}", self.client.name));
                }
            }
            thread::sleep(PAUSE);
        }
        Ok(sent)
    }

    fn record(&self, number: u64) -> Record {
        Record {
            stamp: Stamp {
                producer: self.id,
                number,
            },
            key: None,
        }
    }
}
