//! The produced batches, and the checks of responses, logs, cleanup and cost.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::world::{Faults, INTERVAL_MS, TIMEOUT_MS, World};
use dohle_base::error::ErrorCode;
use dohle_zones_logic::forwarder::{Forwarder, Path, UNRESOLVED};

/// After its object settles, a batch waits for the preceding round and for its own. The last term covers both, with repeated fetches.
const MAX_DELAY_MS: u64 = INTERVAL_MS + TIMEOUT_MS + 80;

pub(super) struct Produced {
    pub(super) producer: usize,
    /// The number of the producer's markers that must precede the batch.
    pub(super) transaction: usize,
    pub(super) records: Bytes,
    pub(super) created: u64,
    pub(super) is_acknowledged: bool,
    /// The batches that a plain producer had in flight to other brokers when it sent this one.
    pub(super) may_overtake: Vec<usize>,
}

#[derive(Default)]
pub(super) struct History {
    /// In order of creation.
    pub(super) batches: Vec<Produced>,
    pub(super) cross_zone_bytes: usize,
    pub(super) uploaded_batches: usize,
    pub(super) violation: Option<String>,
}

impl History {
    pub(super) fn fail(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }
}

impl World {
    pub(super) fn check_response(&mut self, batch: usize, error: ErrorCode) {
        let produced = &mut self.history.batches[batch];
        produced.is_acknowledged |= error == ErrorCode::None;
        let (delay_ms, is_cluster_healthy) =
            (self.now - produced.created, self.faults != Faults::All);
        if error == UNRESOLVED || (is_cluster_healthy && error != ErrorCode::None) {
            self.history
                .fail(format!("batch {batch} failed with {error:?}"));
        }
        if is_cluster_healthy && delay_ms > MAX_DELAY_MS {
            self.history
                .fail(format!("batch {batch} was delayed by {delay_ms} ms"));
        }
    }

    /// Checks the invariants of `services/zones/logic/routing.rs`.
    pub(super) fn check_staged(&mut self, connection: usize) {
        let connection = &self.connections[connection];
        let metadata = self.brokers[connection.node.0 as usize].metadata;
        for staged in connection.forwarder.iter().flat_map(Forwarder::staged) {
            let (batch, partition) = (staged.request.batch, staged.request.partition);
            let shown =
                self.shown_leader(metadata, partition, self.history.batches[batch].producer);
            if shown != connection.node {
                self.history.fail(format!(
                    "staged batch {batch} can be overtaken through broker {shown}"
                ));
            }
            if let Path::Staged(_, receivers) = &staged.path
                && !receivers.contains(&metadata.leaders[partition])
            {
                self.history
                    .fail(format!("batch {batch} is uploaded, but not for its leader"));
            }
        }
    }

    pub(super) fn check_end(&self) -> Result<(), String> {
        self.check_logs()?;
        self.check_cleanup()?;
        match self.faults {
            Faults::None => self.check_cost(),
            Faults::Store | Faults::All => Ok(()),
        }
    }

    /// A producer commits only acknowledged batches. Its transactions are therefore whole unless a batch is lost or follows its marker.
    fn check_logs(&self) -> Result<(), String> {
        let mut appended = BTreeSet::new();
        for (index, partition) in self.partitions.iter().enumerate() {
            if partition.high_watermark(&partition.replicas) != partition.log.len() {
                return Err(format!("a follower of partition {index} has not caught up"));
            }
            let mut markers = vec![0_usize; self.producers.len()];
            let mut acknowledged = vec![BTreeSet::<usize>::new(); self.producers.len()];
            for stored in &partition.log {
                let Some(batch) = stored.batch else {
                    markers[stored.producer] += 1;
                    continue;
                };
                let produced = &self.history.batches[batch];
                if !appended.insert(batch) {
                    return Err(format!("batch {batch} is duplicated"));
                }
                if produced.transaction != markers[stored.producer] {
                    return Err(format!(
                        "a transaction is torn: batch {batch} follows its marker"
                    ));
                }
                if produced.is_acknowledged {
                    acknowledged[stored.producer].insert(batch);
                    let mut overtaking = acknowledged[stored.producer].range(batch + 1..);
                    if let Some(previous) = overtaking
                        .find(|later| !self.history.batches[**later].may_overtake.contains(&batch))
                    {
                        return Err(format!(
                            "batch {batch} is reordered: it follows batch {previous}"
                        ));
                    }
                }
            }
        }
        let mut batches = self.history.batches.iter().enumerate();
        match batches
            .find(|(batch, produced)| produced.is_acknowledged && !appended.contains(batch))
        {
            Some((batch, _)) => Err(format!("acknowledged batch {batch} is lost")),
            None => Ok(()),
        }
    }

    fn check_cleanup(&self) -> Result<(), String> {
        if let Some(name) = self.store.objects.keys().chain(&self.store.foreign).next() {
            return Err(format!("object {name} remains in the store"));
        }
        for (node, broker) in self.brokers.iter().enumerate() {
            if !broker.cache.is_empty() {
                return Err(format!("a batch remains in the cache of broker {node}"));
            }
            if !broker.uploader.is_idle() || !broker.sessions.is_empty() {
                return Err(format!("a transfer of broker {node} has not ended"));
            }
        }
        Ok(())
    }

    fn check_cost(&self) -> Result<(), String> {
        let History {
            batches,
            cross_zone_bytes,
            uploaded_batches,
            ..
        } = &self.history;
        if *uploaded_batches != batches.len() {
            return Err(format!(
                "{} batches were produced, but {uploaded_batches} were uploaded",
                batches.len()
            ));
        }
        let produced_bytes: usize = batches.iter().map(|batch| batch.records.len()).sum();
        if cross_zone_bytes * 50 >= produced_bytes {
            return Err(format!(
                "{cross_zone_bytes} of {produced_bytes} bytes crossed zones"
            ));
        }
        Ok(())
    }
}
