//! Ordinary applications that keep creating state beside a leak: a service that is deployed again and again, a backfill, and a job like Flink's sink.
//!
//! An operation succeeds only if its new state is admitted, and a run fails unless each workload succeeds again after every step. Every batch is sent a
//! second time, as after a lost response, and the model reports a record that was stored twice.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;

use super::neighbors::init_transactions;
use super::producer::Batch;
use super::{Producer, Shared, Workload};
use crate::swarm::client::Client;
use crate::swarm::topics::PLAIN;

/// Longer than producers stay idle while memory is short.
const BACKFILL_LAG_MS: i64 = 30 * 60_000;
const SUBTASKS: usize = 4;
/// Only ids older than a day expire early, so a long run must reuse them to stay small.
const CHECKPOINT_IDS: usize = 50;

/// Replaces its producer in each operation.
pub struct Deployments {
    name: &'static str,
    lag_ms: i64,
    /// The last producer and its batches, which the next operation repeats.
    last: Option<(Producer, Vec<Batch>)>,
}

impl Deployments {
    pub fn service() -> Self {
        Self {
            name: "service",
            lag_ms: 0,
            last: None,
        }
    }

    pub fn backfill() -> Self {
        Self {
            name: "backfill",
            lag_ms: BACKFILL_LAG_MS,
            last: None,
        }
    }

    fn send_last(&self, shared: &Shared, client: &mut Client) -> Result<()> {
        let last = self
            .last
            .iter()
            .filter(|(producer, _)| producer.is_current(shared));
        for (producer, batches) in last {
            batches
                .iter()
                .try_for_each(|batch| producer.send(shared, client, batch))?;
        }
        Ok(())
    }
}

impl Workload for Deployments {
    fn operate(&mut self, shared: &Shared, client: &mut Client, random: &mut StdRng) -> Result<()> {
        self.send_last(shared, client)?;
        let mut producer = Producer::init(shared, client, None)?;
        (client.id, producer.lag_ms) = (format!("{}-{}", self.name, producer.id), self.lag_ms);
        let partitions = 0..shared.topic(PLAIN).context("no such topic")?.partitions;
        let batches = partitions.map(|index| producer.batch(shared, (PLAIN, index), None, random));
        let batches = batches.collect::<Result<_>>()?;
        self.last = Some((producer, batches));
        self.send_last(shared, client)
    }

    fn interval(&self, _: &Shared) -> Duration {
        Duration::from_secs(1)
    }
}

/// Takes a new transactional id for each subtask and checkpoint.
#[derive(Default)]
pub struct Checkpoints(usize);

impl Workload for Checkpoints {
    fn operate(&mut self, _: &Shared, client: &mut Client, _: &mut StdRng) -> Result<()> {
        let checkpoint = self.0 % CHECKPOINT_IDS;
        (0..SUBTASKS).try_for_each(|subtask| {
            init_transactions(client, &format!("sink-{subtask}-{checkpoint}"))
        })?;
        self.0 += 1;
        Ok(())
    }

    fn interval(&self, _: &Shared) -> Duration {
        Duration::from_secs(1)
    }
}
